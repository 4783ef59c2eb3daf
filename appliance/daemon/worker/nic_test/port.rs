//! A port under test, whose control calls are timed.

use super::super::steering::{Nic, rss_limits};
use super::{report, wait_for};
use crate::common::nic_test::Verdict;
use holdfast_dpdk_wrap::{
    DpdkError, MacFilters, Mempool, Port, PortOptions, QueuePair, ResetScope, SocketDrops, Started,
    Stopped,
};
use holdfast_ike::EspSteering;
use holdfast_member::steering::{Network, RssLimits, SteeredNic, steer};
use holdfast_packet::{MacAddr, Port as _, VlanId, udp};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The address of a solicited-node group, through which IPv6 neighbors find a member.
pub(super) const GROUP: MacAddr = MacAddr([0x33, 0x33, 0xff, 0, 0, 1]);

/// The calls for which a failover may have to wait.
const FAILOVER_CALLS: [&str; 3] = ["MAC filter", "link", "statistics"];
/// The time from which such a call matters, because it is about as long as the failover itself.
const SLOW_CALL: Duration = Duration::from_millis(25);

/// The longest time that each control call has taken.
#[derive(Default)]
struct Timings(BTreeMap<&'static str, Duration>);

impl Timings {
    fn of<T>(&mut self, name: &'static str, call: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = call();

        let longest = self.0.entry(name).or_default();
        *longest = began.elapsed().max(*longest);
        result
    }
}

pub(super) struct TestedPort {
    /// The port as the operator has named it.
    pub(super) name: String,
    pub(super) mac: MacAddr,
    pub(super) virtual_mac: MacAddr,
    pub(super) mtu: u16,
    pub(super) queues: Vec<QueuePair>,
    pub(super) steering: EspSteering,
    port: Port<Started>,
    socket_drops: SocketDrops,
    timings: Timings,
}

impl TestedPort {
    pub(super) fn start(
        name: &str,
        mut port: Port<Stopped>,
        vlans: &[u16],
        options: &PortOptions,
        pool: Mempool,
    ) -> Result<Self, DpdkError> {
        // An address of VRRP could take the traffic of a real router on the same switch.
        let mac @ MacAddr([_, _, c, d, e, f]) = port.mac()?;
        let virtual_mac = MacAddr([0x02, 0x68, !c, d, e, f]);
        let vlans = vlans.iter().copied().filter_map(VlanId::new).collect();
        port.set_filters(MacFilters { unicast: vec![virtual_mac], multicast: vec![GROUP], vlans });

        let mut timings = Timings::default();
        let (port, queues) = timings.of("start", || port.start(options, pool))?;
        let mut tested = Self {
            name: name.to_owned(),
            mac,
            virtual_mac,
            mtu: queues.first().map_or(0, QueuePair::mtu),
            queues,
            steering: EspSteering::default(),
            socket_drops: SocketDrops::of(&port, &[]),
            port,
            timings,
        };

        let settings = format!("queues = {}, mtu = {}", options.queues, tested.mtu);
        tested.report("settings", Verdict::Info, settings);
        for refusal in tested.steer().iter().chain(tested.port.refusals()) {
            tested.report("settings", Verdict::Advice, refusal.to_string());
        }
        Ok(tested)
    }

    pub(super) fn report(&self, check: &str, verdict: Verdict, what: String) {
        report(Some(&self.name), check, verdict, what);
    }

    /// Programs the steering of ESP, and returns the driver's refusal of RSS.
    fn steer(&mut self) -> Option<DpdkError> {
        let queues = self.queues.len() as u16;
        let (steering, refusal) = steer(self, queues, udp::PORT_NAT_TRAVERSAL);
        self.steering = steering;
        refusal
    }

    /// Waits for the link, and returns whether it is up.
    pub(super) fn check_link(&mut self, check: &str, wait: Duration) -> bool {
        let mut link = None;
        let is_up = wait_for(wait, || {
            link = self.timings.of("link", || self.port.link()).ok().filter(|link| link.up);
            link.is_some()
        });

        let what = match link.map(|link| link.speed_mbps) {
            None => "down; check the cable and the transceiver".to_owned(),
            Some(0 | u32::MAX) => "up".to_owned(),
            Some(speed) => format!("up at {speed} Mbit/s"),
        };
        self.report(check, if is_up { Verdict::Ok } else { Verdict::Fault }, what);
        is_up
    }

    pub(super) fn set_virtual_mac(&mut self, on: bool) -> Result<(), DpdkError> {
        self.timings.of("MAC filter", || self.port.set_unicast_filters(on))
    }

    /// Returns the losses that a member would count.
    pub(super) fn losses(&mut self) -> u64 {
        let statistics = self.timings.of("statistics", || self.socket_drops.statistics(&self.port));
        let statistics = statistics.unwrap_or_default();
        statistics.rx_missed.saturating_add(statistics.rx_no_buffer)
    }

    /// Reopens the port as a member does to repair it, and returns whether the port runs.
    pub(super) fn restart(&mut self) -> bool {
        // Reopening would hide the reset from `conclude`.
        if self.port.is_lost() {
            return false;
        }

        self.queues.clear();
        match self.timings.of("restart", || self.port.reopen(ResetScope::Requested)) {
            Ok(queues) => {
                self.queues = queues;
                let _reported_at_the_start = self.steer();
                true
            }
            Err(error) => {
                let what = format!("{error}; only a restart of holdfastd can repair a dead queue");
                self.report("restart", Verdict::Fault, what);
                false
            }
        }
    }

    /// Reports what was observed during the whole test.
    pub(super) fn conclude(&self) {
        if self.port.is_lost() {
            let what = "the NIC was reset or removed during the test; check its host's kernel log";
            self.report("reset", Verdict::Fault, what.to_owned());
        }

        for (call, time) in &self.timings.0 {
            let is_slow = *time >= SLOW_CALL && FAILOVER_CALLS.contains(call);
            let (verdict, remark) = match is_slow {
                true => (Verdict::Advice, ", which can delay a failover"),
                false => (Verdict::Info, ""),
            };
            let what = format!("{:.1} ms{remark}", time.as_secs_f64() * 1e3);
            self.report(&format!("time for {call}"), verdict, what);
        }
    }
}

impl SteeredNic for TestedPort {
    type Error = DpdkError;

    fn rss_limits(&self) -> RssLimits {
        rss_limits(&self.port)
    }

    fn set_rss_key(&mut self, key: &[u8]) -> Result<(), DpdkError> {
        self.timings.of("RSS key", || Nic(&mut self.port).set_rss_key(key))
    }

    fn set_rss_table(&mut self, queues: &[u16]) -> Result<(), DpdkError> {
        self.timings.of("RSS table", || Nic(&mut self.port).set_rss_table(queues))
    }

    fn match_spi(&mut self, queues: u16, ipv6: bool, in_udp: bool, udp_port: Option<u16>) -> bool {
        self.timings
            .of("flow rules", || Nic(&mut self.port).match_spi(queues, ipv6, in_udp, udp_port))
    }

    fn match_destination(&mut self, network: Network, queue: u16) -> bool {
        self.timings.of("flow rules", || Nic(&mut self.port).match_destination(network, queue))
    }

    fn unmatch_destination(&mut self, network: Network) {
        self.timings.of("flow rules", || Nic(&mut self.port).unmatch_destination(network));
    }
}
