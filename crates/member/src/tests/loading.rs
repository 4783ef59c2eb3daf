//! What a new owner does for one peer while thousands of other SAs are still loading.

use super::*;
use crate::OperatorRequest;
use crate::testing::{disk_after, new_sas};
use holdfast_api::{ChangeSas, SaChange};
use holdfast_cluster::{
    ChangeMetadata, Command, Setting, SettingEdit, SettingsCommand, State, StateChange,
};
use holdfast_crypto::SecretBytes;
use holdfast_datapath::WorkerEvent;
use holdfast_eap::testing::Peer;
use holdfast_eap::{Account, Offer};
use holdfast_ike::testing::{ClientConfig, Pair};
use holdfast_ike::{Connection, Datagram, IkeSpi, RemoteAuth};
use holdfast_ipsec::TrafficSelector;
use holdfast_replica::{Recovered, SnapshotImage};

const OTHER_SAS: u32 = 4_000;
const CLIENT: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);

/// Returns a gateway at which the user alice has logged in.
fn logged_in() -> Pair {
    let psk = SecretBytes::from(&b"a key of the tests"[..]);
    let mut connection = Connection::new("road", psk.clone());
    connection.remote_auth = RemoteAuth::Eap(Offer::Passwords);
    connection.local_ts = vec![TrafficSelector::host(COMMON)];
    connection.remote_ts = vec![TrafficSelector::host(CLIENT)];

    let mut gateway = IkeConfig::new(COMMON, Identity::Ipv4(COMMON));
    gateway.connections.push(connection);
    gateway.users = [("alice".to_owned(), Account::with_password("wonderland"))].into();

    let eap = Some(Peer::new("alice", &["wonderland"]));
    let mut pair =
        Pair::new(gateway, ClientConfig { eap, ..ClientConfig::new(CLIENT, COMMON, psk) }, 1);
    assert!(pair.connect());
    pair
}

/// Returns the stored state of the gateway's SAs and of many others.
fn disk(pair: &Pair) -> Recovered {
    let mut changes = new_sas(0..OTHER_SAS);
    for (spi, state) in &pair.committed.ike_sas {
        changes.push(StateChange::PutIkeSa {
            spi: holdfast_cluster::IkeSpi(spi.0),
            connection: "road".into(),
            state: state.clone(),
            login_revision: 0,
        });
    }

    for (ike, parameters) in pair.committed.children.values() {
        changes.push(StateChange::PutChildSa {
            ike: holdfast_cluster::IkeSpi(ike.0),
            parameters: Box::new(parameters.clone()),
            replaces: None,
            encrypted_keys: None,
        });
    }
    disk_after(&changes)
}

/// Adds alice in the first revision, and removes her in the second.
fn remove_alice(disk: &mut Recovered) {
    let mut state = State::restore(&disk.snapshot.as_ref().unwrap().data).unwrap();
    let owner = state.owner().unwrap();

    for (generation, to) in [(1, Some(Setting::new(1, b"password"[..].into()))), (2, None)] {
        let edits = vec![SettingEdit { name: "user.alice".to_owned(), to }];
        let metadata = ChangeMetadata { is_tracked: true, ..ChangeMetadata::default() };
        let proposal = SettingsCommand::Propose { generation, edits, is_last: true, metadata };
        for command in [proposal, SettingsCommand::Activate(generation)] {
            state.apply(state.applied() + 1, &Command::Settings { owner, command });
        }
    }

    let index = state.applied();
    disk.hard_state.commit = index;
    disk.snapshot = Some(SnapshotImage { index, term: 1, data: state.snapshot().into() });
}

/// A member whose calls each take a millisecond, so that its loading takes time.
struct NewOwner {
    member: Member,
    now: Nanos,
}

impl NewOwner {
    fn new(config: MemberConfig, disk: Recovered) -> Self {
        let now = Nanos::from_secs(1);
        let mut owner = Self { member: Member::new(config, disk, [3; 32], now).unwrap(), now };
        while !owner.member.is_active_owner(owner.now) {
            owner.step();
        }
        owner
    }

    fn step(&mut self) {
        let outputs = std::iter::from_fn(|| self.member.poll_output());
        let written = outputs.fold(None, |last, output| match output {
            Output::Persist(batch) => Some(batch.number),
            _ => last,
        });

        if let Some(number) = written {
            return self.member.handle(self.now, Input::Persisted(number));
        }
        self.now = next_moment(&self.member, self.now.plus_ms(1));
        self.member.handle_timeout(self.now);
    }

    /// Passes on the client's last message again.
    fn receive_from(&mut self, pair: &Pair) {
        let (_, sent) = pair.sent.iter().rfind(|(is_from_gateway, _)| !is_from_gateway).unwrap();
        let (remote, payload) = ((CLIENT, 500).into(), sent.payload.clone());
        let datagram = Datagram { local: None, local_port: 500, remote, payload };
        self.member.on_ike(self.now, &datagram, MacAddr([2, 0, 0, 0, 0, 9]));
    }

    fn restored(&self) -> Vec<IkeSpi> {
        assert!(!self.member.ike_is_complete());
        self.member.ike.sas().map(|sa| sa.spi).collect()
    }
}

fn recorded(pair: &Pair) -> Vec<IkeSpi> {
    pair.committed.ike_sas.keys().copied().collect()
}

#[test]
fn message_restores_its_ike_sa_at_once() {
    let pair = logged_in();
    let mut owner = NewOwner::new(config(), disk(&pair));
    assert_eq!(owner.restored(), []);

    owner.receive_from(&pair);
    assert_eq!(owner.restored(), recorded(&pair));
}

#[test]
fn possible_replay_gets_its_ike_sa_into_a_slice_that_does_not_wait_for_the_workers() {
    let pair = logged_in();
    let mut owner = NewOwner::new(config(), disk(&pair));

    let spi = *pair.committed.children.keys().next().unwrap();
    let event = WorkerEvent::Ambiguous { spi, sequence: 1 };
    owner.member.handle(owner.now, Input::Worker { worker: spi.worker(1), event });
    owner.member.handle_timeout(owner.now);
    assert_eq!(owner.restored(), recorded(&pair));
}

/// Without the peer's new IKE SA, the Child SAs could go to the redundant one, or be deleted.
#[test]
fn message_restores_both_ike_sas_of_a_simultaneous_rekey() {
    let mut pair = logged_in();
    let (now, ours) = (pair.now, recorded(&pair)[0]);
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.gateway.rekey_ike(now, ours).unwrap();
    pair.client.ike().rekey_ike(now, theirs).unwrap();
    while recorded(&pair).len() < 2 {
        pair.step();
    }

    // The response to the gateway's own request makes a third IKE SA.
    let mut owner = NewOwner::new(config(), disk(&pair));
    owner.receive_from(&pair);
    let restored = owner.restored();
    assert_eq!(restored.len(), 3);
    assert!(recorded(&pair).iter().all(|spi| restored.contains(spi)));
}

#[test]
fn withdrawn_user_loses_the_tunnel_before_the_other_sas_are_loaded() {
    let pair = logged_in();
    let mut disk = disk(&pair);
    remove_alice(&mut disk);
    let mut owner = NewOwner::new(MemberConfig { settings_generation: 2, ..config() }, disk);

    let spi = *pair.committed.children.keys().next().unwrap();
    while owner.member.state().child(spi).is_some() {
        assert!(!owner.member.ike_is_complete());
        owner.step();
    }
}

#[test]
fn command_to_close_an_sa_is_accepted_during_the_loading_and_speeds_it_up() {
    let pair = logged_in();
    let mut undisturbed = NewOwner::new(config(), disk(&pair));
    while !undisturbed.member.ike_is_complete() {
        undisturbed.step();
    }

    let mut owner = NewOwner::new(config(), disk(&pair));
    let selection = ChangeSas { peer: "alice".to_owned(), ..ChangeSas::default() };
    let request = OperatorRequest::change_sas(SaChange::Close, selection);
    owner.member.handle(owner.now, Input::Operator { id: 1, request });

    let spi = *pair.committed.children.keys().next().unwrap();
    while owner.member.state().child(spi).is_some() {
        assert!(owner.now < undisturbed.now);
        owner.step();
    }
}
