//! The observation and repair of a port that DPDK drives.

use super::port_monitor::{LinkState, PortCondition};
use super::steering;
use super::thread::PortUsers;
use crate::common::{clock, log};
use holdfast_dpdk_wrap::{
    DpdkError, Mempool, Port, PortStatistics, QueuePair, ResetScope, SocketDrops, Started,
};
use holdfast_ike::EspSteering;
use holdfast_member::steering::{CleartextSteerer, CleartextSteering};
use holdfast_packet::Nanos;
use holdfast_worker::AnyQueue;
use std::task::Poll;

/// The pause before a bond's lost link is first reset. Each failure doubles it.
const REJOIN_MS: u64 = 1_000;
const REJOIN_DOUBLINGS_MAX: u32 = 6;

/// A started DPDK port.
#[derive(Debug)]
pub(super) struct DedicatedPort {
    pub(super) port: Port<Started>,
    socket_drops: SocketDrops,
    long: Mempool,
    /// The number of workers and the UDP port for which ESP is steered, on the outside port.
    steering: Option<(u16, u16)>,
    /// The steering of the inside port, if its NIC has any.
    cleartext: Option<CleartextSteerer>,
    /// Whether the last attempt to reopen the port has failed. Its driver must then be left alone.
    has_failed: bool,
    rejoin_at: Nanos,
    rejoin_doublings: u32,
}

impl DedicatedPort {
    pub(super) fn new(port: Port<Started>, links: &[String], long: Mempool) -> Self {
        Self {
            socket_drops: SocketDrops::of(&port, links),
            port,
            long,
            steering: None,
            cleartext: None,
            has_failed: false,
            rejoin_at: Nanos::ZERO,
            rejoin_doublings: 0,
        }
    }

    /// Steers ESP to the workers, now and after every reopening.
    pub(super) fn steer_esp(&mut self, workers: u16, udp_port: u16) -> EspSteering {
        self.steering = Some((workers, udp_port));
        steering::steer_esp(&mut self.port, workers, udp_port)
    }

    /// Prepares to steer cleartext to the workers, and returns whether the NIC can.
    pub(super) fn steer_cleartext(&mut self, workers: u16) -> bool {
        self.cleartext = steering::steer_cleartext(&mut self.port, workers);
        self.cleartext.is_some()
    }

    /// Takes one step towards the steering that was last wanted.
    pub(super) fn advance_steering(
        &mut self,
        wanted: Option<CleartextSteering>,
        users: &PortUsers,
    ) {
        let is_usable = self.is_usable();
        let Some(steerer) = &mut self.cleartext else { return };
        if let Some(wanted) = wanted {
            steerer.follow(wanted);
        }
        if !is_usable || steerer.is_settled() {
            return;
        }

        let needs_idle_queues = steerer.needs_idle_queues();
        if needs_idle_queues {
            drop(users.withdraw());
        }
        self.step_steering();
        if needs_idle_queues {
            self.renew_queues(users);
        }
    }

    fn step_steering(&mut self) {
        if let Some(steerer) = &mut self.cleartext
            && let Err(refusal) = steerer.step(&mut steering::Nic(&mut self.port))
        {
            steering::warn_of_refused_key(&self.port, &refusal);
        }
    }

    fn renew_queues(&mut self, users: &PortUsers) {
        match self.port.renew_queues() {
            Ok(queues) => self.hand_out(queues, users),
            Err(_) => self.has_failed = true,
        }
    }

    fn is_usable(&self) -> bool {
        !self.has_failed && !self.port.is_lost()
    }

    pub(super) fn review_links(&mut self, now: Nanos, users: &PortUsers) -> LinkState {
        // A link that returns from its reset can replace one that was lost in the meantime.
        let awaits_link = !self.has_failed && self.port.is_rejoining_links();
        if self.is_usable() || awaits_link {
            self.repair_bond(now, users);
        }

        let mut state = LinkState::default();
        if self.is_usable() {
            state.bond = self.port.bond_links();
            // A bond refuses all frames until LACP has agreed, which is no fault of its queues.
            let has_link = state.bond.is_empty() || state.bond.iter().any(|(_, works)| *works);
            state.is_up = has_link && self.port.link().is_ok_and(|link| link.up);
        } else {
            state.condition = PortCondition::Closed;
        }
        if self.port.needs_new_process() {
            state.condition = PortCondition::Gone;
        }
        state
    }

    /// Repairs a bond's lost links while its other links carry the traffic.
    fn repair_bond(&mut self, now: Nanos, users: &PortUsers) {
        if self.port.detach_lost_links() {
            drop(users.withdraw());
            self.renew_queues(users);
            self.rejoin_doublings = 0;
        } else if self.port.has_detached_links() && now >= self.rejoin_at {
            let Poll::Ready(outcome) = self.port.rejoin_links() else { return };
            if let Err(error) = outcome {
                log::warn!(port = self.port.name(), %error, "cannot return a link to its bond after a reset");
            }
            self.rejoin_doublings = REJOIN_DOUBLINGS_MAX.min(self.rejoin_doublings + 1);
        } else {
            return;
        }
        // The driver may have taken longer than the pause.
        self.rejoin_at = clock::now().plus_ms(REJOIN_MS << self.rejoin_doublings);
    }

    pub(super) fn statistics(&self) -> Option<PortStatistics> {
        if !self.is_usable() {
            return None;
        }
        self.socket_drops.statistics(&self.port).ok()
    }

    /// Sets the filters for the virtual MAC addresses. A closed port gets them when it is reopened.
    pub(super) fn set_owner(&self, is_owner: bool) -> Result<(), DpdkError> {
        if self.is_usable() { self.port.set_unicast_filters(is_owner) } else { Ok(()) }
    }

    pub(super) fn reopen(&mut self, scope: ResetScope, users: &PortUsers) -> Result<(), DpdkError> {
        drop(users.withdraw());
        let queues = self.port.reopen(scope);
        self.has_failed = queues.is_err();
        let queues = queues?;

        if let Some((workers, udp_port)) = self.steering {
            self.steer_esp(workers, udp_port);
        }
        // The queues are idle now, which saves a later pause for the key.
        self.cleartext.iter_mut().for_each(CleartextSteerer::on_reopened);
        self.step_steering();
        self.hand_out(queues, users);
        Ok(())
    }

    fn hand_out(&self, queues: Vec<QueuePair>, users: &PortUsers) {
        users.replace(queues.into_iter().map(|it| AnyQueue::Dpdk(it.with_long_buffers(self.long))));
    }
}
