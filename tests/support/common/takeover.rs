//! Helpers that cause a failover, wait for the new owner (active node) and check the packet
//! captures.

use super::{TIMEOUT, TestSetup};
use holdfast_testbed::fetch::short_connections;
use holdfast_testbed::frame::Ike;
use holdfast_testbed::links::{FinishedLinkCaptures, InnerPacket, Network};
use holdfast_testbed::peer::StrongSwan;
use holdfast_testbed::peers::{inner, outer};
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::wait::wait_until;
use holdfast_testbed::wire::{IkeMessage, OutsideAnalysis, Sender};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;

/// The time after a failover in which the captures are searched for IKE messages, in milliseconds.
const AFTER_MS: u64 = 600_000;

/// The time of one failover, with the previous and the new owner (active node).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Takeover {
    /// The time at which the previous owner (active node) failed.
    pub(crate) at: Timestamp,
    /// The ID of the cluster node that was active before the failover.
    pub(crate) from: u8,
    /// The ID of the cluster node that is active after the failover.
    pub(crate) to: u8,
}

impl TestSetup {
    /// Returns the owner (active node) that the running members agree on, and its epoch.
    pub(crate) fn owner(&mut self) -> (u8, u64) {
        let owner = self.cluster.wait_for_owner(TIMEOUT).expect("an owner");
        let status = self.cluster.status(owner).expect("a status");
        let epoch = status.0.pointer("/cluster/owner/epoch").and_then(Value::as_u64);
        (owner, epoch.expect("an epoch"))
    }

    /// Simulates a power failure: kills a cluster member and takes its three links down.
    pub(crate) fn power_off(&mut self, member: u8) -> Timestamp {
        let at = self.cluster.kill(member).expect("the member is killed");
        self.plug(member, false);
        self.cluster.reap(member).expect("the killed member is reaped");
        at
    }

    /// Restarts a powered-off member with its existing data directory.
    pub(crate) fn power_on(&mut self, member: u8) {
        self.plug(member, true);
        self.cluster.start(&self.testbed, member).expect("the member starts");
    }

    /// Sets the outside, inside and management links of a cluster node up or down.
    pub(crate) fn plug(&self, member: u8, plugged: bool) {
        let state = if plugged { "up" } else { "down" };
        let links =
            ["outside", "inside", "mgmt"].map(|link| format!("link set {link} {state}\n")).concat();
        let host = self.testbed.topology.member(member).expect("a member");
        host.ip_batch(&links).expect("the links change state");
    }

    /// Waits until the other running members agree on an owner (active node) other than `before`,
    /// and returns it.
    pub(crate) fn wait_for_new_owner(&self, before: u8) -> u8 {
        let next = wait_until("another owner", TIMEOUT, || {
            let others = self.cluster.running().into_iter().filter(|member| *member != before);
            let owners: BTreeSet<Option<u8>> = others
                .map(|member| self.cluster.status(member).ok().and_then(|status| status.owner()))
                .collect();
            let agreed = owners.first().copied().flatten().filter(|_| owners.len() == 1);
            Ok(agreed.filter(|owner| *owner != before))
        });
        next.inspect_err(|_| self.print_logs()).expect("another member is the owner")
    }

    /// Powers the owner (active node) off and waits for the new owner.
    pub(crate) fn fail_over_from(&mut self, owner: u8) -> Takeover {
        let at = self.power_off(owner);
        let to = self.wait_for_new_owner(owner);
        println!(
            "member {owner} off, member {to} owns {:.0} ms later",
            Timestamp::now().ms_since(at)
        );
        Takeover { at, from: owner, to }
    }

    /// Returns the text of the log file of the test cluster's `member`.
    pub(crate) fn log_of(&self, member: u8) -> String {
        fs::read_to_string(self.cluster.log(member)).unwrap_or_default()
    }

    /// Returns the last line in which `member` logged the failure of the owner (active node)
    /// `failed`.
    pub(crate) fn failure_log_line(&self, member: u8, failed: u8) -> String {
        let log = self.log_of(member);
        let of_it = format!(" member={failed} ");
        let output = log.lines().rev();
        let mut output = output.filter(|line| line.contains("event=\"owner_failed\""));
        let line = output.find(|line| format!("{line} ").contains(&of_it));
        if line.is_none() {
            self.print_logs();
        }
        let line = line.expect("the failure is logged").to_owned();
        println!("{line}");
        line
    }

    /// Waits until charon has logged `words` at least `times` times.
    pub(crate) fn wait_for_log(&self, swan: &StrongSwan, words: &str, times: usize) {
        self.wait_for(words, |_| {
            let log = fs::read_to_string(swan.log()).unwrap_or_default();
            log.matches(words).count() >= times
        });
    }

    /// Returns the strongSwan daemon of client `number`.
    pub(crate) fn swan(&self, number: u8) -> &StrongSwan {
        let peer = self.peers.iter().find(|peer| peer.number == number);
        peer.map_or(&self.client, |peer| &peer.swan)
    }

    /// Returns the `swanctl` output line of each IKE SA of a client, keyed by the SA's name.
    pub(crate) fn ike_sas(&self, number: u8) -> BTreeMap<String, String> {
        let list = self.swan(number).list().expect("swanctl lists");
        let named = |line: &str| {
            let (name, _) = line.split_once(',')?;
            (line.starts_with("home: #")).then(|| (name.to_owned(), line.trim_end().to_owned()))
        };
        list.lines().filter_map(named).collect()
    }

    /// Returns the current IKE SAs of these clients that are also in the replicated store. If an
    /// owner (active node) died during a negotiation, a client may have an SA that no member knows.
    pub(crate) fn stored_ike_sas(&self, clients: &[u8]) -> IkeSaNames {
        let member = self.cluster.running().first().copied();
        let store = member.map(|member| self.store(member).expect("a store"));
        let known: BTreeSet<String> = store
            .iter()
            .flat_map(|store| store.of("ike_sa"))
            .map(|record| record.ike_spi.clone())
            .collect();
        let is_known =
            |line: &String| member.is_none() || known.iter().any(|spi| line.contains(spi));
        let named = |number: &u8| {
            let all = self.ike_sas(*number).into_iter();
            (*number, all.filter(|(_, line)| is_known(line)).map(|(name, _)| name).collect())
        };
        clients.iter().map(named).collect()
    }

    /// Waits until each client has an IKE SA that the cluster initiated and none of the SAs in
    /// `before`. This shows that the `reestablish` failover policy has renegotiated the tunnels.
    pub(crate) fn wait_until_reestablished(&self, before: &IkeSaNames) {
        for (number, old) in before {
            self.wait_for("a new IKE SA in place of the old one", |setup| {
                let now = setup.ike_sas(*number);
                let ours = |line: &String| line.contains("ESTABLISHED") && line.ends_with("_r*");
                now.keys().all(|name| !old.contains(name)) && now.values().any(ours)
            });
        }
    }

    /// Returns the number of packets that `member` dropped with the drop reason `name`.
    pub(crate) fn dropped(&self, member: u8, name: &str) -> u64 {
        let reasons = self.cluster.run_cli(member, &["drop-reasons"]).expect("reasons");
        let reasons = reasons["reasons"].as_array().cloned().unwrap_or_default();
        let of_it = reasons.iter().find(|reason| reason["name"] == name);
        of_it.and_then(|reason| reason["packets"].as_u64()).unwrap_or(0)
    }

    /// Asserts that client `number` can open new TCP connections through its tunnel.
    pub(crate) fn expect_traffic_of(&self, number: u8) {
        let peer = self.peers.iter().find(|peer| peer.number == number);
        let host = peer.map_or(&self.testbed.topology.client, |peer| &peer.host);
        let connections = short_connections(host, 5).expect("threads start");
        if !connections.failures.is_empty() {
            self.print_logs();
        }
        assert_eq!(connections.failures, Vec::<String>::new(), "client {number}");
    }
}

/// The names of IKE SAs, by client number.
pub(crate) type IkeSaNames = BTreeMap<u8, BTreeSet<String>>;

impl Takeover {
    /// Checks that the new active node renegotiates its tunnels (claim 1 (c)): for each client, the
    /// first IKE message after the failure is an `IKE_SA_INIT` request from that node.
    pub(crate) fn expect_restarted(&self, outside: &OutsideAnalysis, clients: &[u8]) {
        for number in clients {
            let first = self.first_ike(outside, outer(*number)).expect("IKE after the failure");
            println!(
                "client {number}: {} of member {} {:.0} ms after the failure",
                first.header.exchange_name(),
                self.to,
                first.at.ms_since(self.at)
            );
            assert_eq!(first.sender, Sender::Member(self.to), "not the client begins: {first:?}");
            let header = first.header;
            assert!(header.exchange == Ike::SA_INIT && !header.response, "{first:?}");
        }
    }

    /// Returns the first captured IKE message to or from a client after the active node failed.
    pub(crate) fn first_ike<'a>(
        &self,
        outside: &'a OutsideAnalysis,
        client: Ipv4Addr,
    ) -> Option<&'a IkeMessage> {
        let mut behind = outside.window(self.at, self.at.plus_ms(AFTER_MS));
        behind.find(|message| message.peer == client)
    }

    /// Checks in the capture that the new owner (active node) sends ESP (claim 1 (e)).
    pub(crate) fn expect_esp(&self, outside: &OutsideAnalysis) {
        let first = outside.first_esp_after(self.to, self.at).expect("ESP of the new owner");
        println!("ESP {:.0} ms after the failure", first.ms_since(self.at));
    }

    /// Checks the routing (claim 1 (d)): after the failover, all traffic between client `number`
    /// and its services passes through the new owner in both directions, and none appears on
    /// another network.
    pub(crate) fn expect_routed(&self, links: &FinishedLinkCaptures, number: u8, members: u8) {
        let of_client = |packet: &InnerPacket| packet.client == inner(number);
        let inside = links.inner_packets(Network::Inside).expect("captures");
        let inside: Vec<InnerPacket> = inside.into_iter().filter(of_client).collect();
        let own =
            |packet: &&InnerPacket| packet.sender == Sender::Member(self.to) && packet.at > self.at;
        let since = inside.iter().filter(own).map(|packet| packet.at).next();
        let since = since.expect("the new owner forwards");
        let behind = || inside.iter().filter(|packet| packet.at >= since);
        let inbound: BTreeSet<Sender> =
            behind().filter(|packet| packet.from_client).map(|packet| packet.sender).collect();
        assert_eq!(inbound, BTreeSet::from([Sender::Member(self.to)]), "inbound through it only");
        // Replies that a target sent before it learned of the new owner went to the old owner and
        // were lost.
        let outbound: Vec<Option<u8>> = behind()
            .filter(|packet| !packet.from_client)
            .map(|packet| packet.to_member(members))
            .collect();
        let settled = outbound.iter().rev().take_while(|to| **to == Some(self.to)).count();
        println!("client {number}: {settled} of {} answers through it", outbound.len());
        assert!(settled > 0 && outbound.iter().all(Option::is_some), "never around the members");
        let strays = outbound.len() - settled;
        assert!(outbound[..strays].iter().all(|to| *to == Some(self.from)), "then to the new one");
        let elsewhere = links.inner_packets(Network::Management).expect("captures");
        let elsewhere = elsewhere.iter().filter(|packet| of_client(packet)).count();
        assert_eq!(elsewhere, 0, "nothing of it on the management wire");
    }
}

/// Asserts the invariants of every outside capture: no reused sequence number or IV, no cleartext,
/// no packet that bypasses the cluster members, and no ESP or IKE from a non-owner.
pub(crate) fn assert_wire_invariants(outside: &OutsideAnalysis) {
    let repeats = &outside.repeats;
    let output = repeats.details(Timestamp::default());
    assert_eq!((repeats.duplicate_numbers, repeats.duplicate_ivs), (0, 0), "{output:#?}");
    assert_eq!(outside.clear_packets, 0, "in clear");
    assert_eq!(outside.target_packets, 0, "around the members");
    assert_eq!(outside.esp_from_non_owner(), 0, "ESP from a member that is not the owner");
    assert_eq!(outside.ike_from_non_owner(), 0, "IKE from a member that is not the owner");
}
