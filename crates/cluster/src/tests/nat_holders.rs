//! Tests of the holders under which the sessions of a site have their NAT ports.

use super::*;

/// A cluster in which each session has the number of its IKE SA as its identity.
struct Gateway {
    log: Log,
    owner: Owner,
}

impl Gateway {
    fn at(level: u32) -> Self {
        let (log, owner) = with_children();
        let mut gateway = Self { log, owner };
        gateway.raise(level);
        gateway
    }

    fn apply(&mut self, command: &Command) -> Vec<Effect> {
        let effects = self.log.apply(command);
        assert_eq!(State::restore(&self.log.0.snapshot()).unwrap(), self.log.0);
        effects
    }

    fn raise(&mut self, level: u32) {
        self.apply(&Command::Members(MemberCommand::RaiseLevel(level)));
    }

    fn step(&mut self, ike: u64, step: SessionStep) -> Vec<Effect> {
        let change = SessionChange { ike, unix_s: 1, step: Some(step) };
        let changes = vec![StateChange::Session(Box::new(change))];
        self.apply(&Command::Ike { owner: self.owner, changes })
    }

    /// Starts a session, or changes its site.
    fn report(&mut self, ike: u64, site: u64) -> Vec<Effect> {
        let peer = SessionPeer { identity: ike.to_string(), site, ..SessionPeer::default() };
        self.step(ike, SessionStep::Peer(peer))
    }

    fn end(&mut self, ike: u64) {
        self.step(ike, SessionStep::Ended(String::new()));
        let traffic = vec![SessionTraffic { id: ike, is_final: true, ..<_>::default() }];
        self.apply(&Command::CountSessions { owner: self.owner, unix_s: 1, traffic });
    }

    fn holder(&self, ike: u64) -> u64 {
        self.log.0.sessions().holder_of(IkeSpi(ike)).unwrap()
    }

    fn set_block(&mut self, ike: u64, first_block: u32, is_retired: bool) {
        let ranges = vec![PortRange { address: 1, first_block, blocks: 1, is_retired }];
        let holdings = vec![NatHolding { holder: self.holder(ike), ranges, ..<_>::default() }];
        self.apply(&Command::SetNatPorts { owner: self.owner, unix_s: 1, holdings });
    }

    /// Returns the block in each record of a session.
    fn logged(&self, ike: u64) -> Vec<Option<u32>> {
        let records = self.log.0.sessions().log().after(SessionPosition::default());
        let own = records.filter(|(_, it)| it.usage.ike == ike);
        own.map(|(_, it)| it.usage.nat.first().map(|it| it.first_block)).collect()
    }
}

#[test]
fn site_keeps_its_nat_ports_through_a_configuration_change_and_a_time_without_tunnels() {
    let mut gateway = Gateway::at(33);
    gateway.report(1, 70);
    gateway.set_block(1, 20, false);
    let holder = gateway.holder(1);

    gateway.report(1, 71);
    assert_eq!(gateway.logged(1), [None, Some(20)]);
    gateway.end(1);
    gateway.report(2, 70);
    gateway.report(3, 71);

    assert_ne!(gateway.holder(2), holder);
    assert_eq!((gateway.holder(3), gateway.logged(3)), (holder, vec![Some(20)]));
}

#[test]
fn upgraded_sessions_keep_their_nat_ports_and_join_their_site_once_they_have_none() {
    let mut gateway = Gateway::at(32);
    for ike in 1..=3 {
        gateway.report(ike, 0);
    }
    gateway.set_block(2, 20, false);
    gateway.set_block(3, 30, false);
    let [first, second, third] = [1, 2, 3].map(|ike| gateway.holder(ike));

    gateway.raise(33);
    gateway.report(1, 70);
    assert_eq!(gateway.report(2, 70), [Effect::NatPortsChanged { holder: first }]);
    gateway.report(3, 70);
    assert_eq!([1, 2, 3].map(|ike| gateway.holder(ike)), [second, second, third]);

    gateway.set_block(3, 30, true);
    assert_eq!(gateway.holder(3), second);
    assert_eq!(gateway.logged(3), [None, Some(30), None, Some(20)]);
}

#[test]
fn peer_that_is_away_during_the_upgrade_gets_its_nat_ports_back() {
    for named_site in [0, 70] {
        let mut gateway = Gateway::at(32);
        gateway.report(1, named_site);
        gateway.set_block(1, 20, false);
        let holder = gateway.holder(1);
        gateway.end(1);

        gateway.raise(33);
        gateway.report(1, 70);
        assert_eq!(gateway.holder(1), holder);
    }
}

#[test]
fn separated_tunnels_stop_sharing_nat_ports_at_the_next_login() {
    let mut gateway = Gateway::at(33);
    gateway.report(1, 70);
    gateway.report(2, 70);
    gateway.set_block(1, 20, false);
    assert_eq!(gateway.logged(2), [None, Some(20)]);

    gateway.report(2, 71);
    gateway.end(1);
    gateway.report(1, 70);
    assert_ne!(gateway.holder(1), gateway.holder(2));
}
