//! Measures the replicated state alone: its memory, its snapshots and the time to apply commands.

use crate::member::COMMON;
use crate::support::report::Row;
use crate::{cpu_ms, result_row};
use holdfast_cluster::{
    Command, Epoch, IkeSpi, Incarnation, Keyring, MemberId, Owner, RecipientKey, State,
    StateChange, limits,
};
use holdfast_crypto::{AeadAlgorithm, Random, SecretBytes};
use holdfast_ike::testing::{ClientConfig, Pair};
use holdfast_ike::{Connection, Identity, IkeConfig};
use holdfast_ipsec::{
    ChildSaParameters, Encapsulation, Mode, SaKey, Selectors, Spi, TrafficSelector,
};
use std::net::Ipv4Addr;

const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);
const PSK: &[u8] = b"a pre-shared key of the bench";

pub(crate) fn owner(epoch: u64) -> Owner {
    Owner { member: MemberId(9), incarnation: Incarnation(1), epoch: Epoch(epoch) }
}

/// Performs one handshake and returns the resulting IKE SA as the `ike` crate serializes it.
fn exported_ike_sa() -> Vec<u8> {
    let mut config = IkeConfig::new(COMMON, Identity::Ipv4(COMMON));
    let connection = Connection::new("road", SecretBytes::new(PSK.to_vec()));
    config.connections.push(connection);
    let client = ClientConfig::new(CLIENT, COMMON, SecretBytes::new(PSK.to_vec()));
    let mut pair = Pair::new(config, client, 1);
    assert!(pair.connect(), "a handshake");
    let exported = pair.committed.ike_sas.values().next().expect("an IKE SA");
    exported.as_bytes().to_vec()
}

/// Returns the SPI for SA `number`. The SPIs are spread over the whole range, like those that the
/// owner (active node) chooses.
pub(crate) fn spi(number: u32) -> Spi {
    Spi::new(0x0001_0000 + number.wrapping_mul(0x9e37)).expect("an SPI")
}

fn child(number: u32) -> ChildSaParameters {
    let key = || SaKey::new(AeadAlgorithm::Aes256Gcm16, &[7; 36]).expect("a key");
    ChildSaParameters {
        inbound_spi: spi(number),
        outbound_spi: spi(number + 1),
        inbound_key: key(),
        outbound_key: key(),
        esn: true,
        window_packets: 128,
        local: COMMON.into(),
        remote: Ipv4Addr::from_bits(0xcb00_7100 + number).into(),
        encapsulation: Encapsulation::Udp { local_port: 4500, remote_port: 4500 },
        mode: Mode::Tunnel,
        selectors: Selectors {
            local: vec![TrafficSelector::host(COMMON)],
            remote: vec![TrafficSelector::host(Ipv4Addr::from_bits(0x0a00_0000 + number))],
        },
        connection: "road".into(),
    }
}

/// Returns a replicated cluster state with `sas` IKE SAs that have one Child SA each, and the index
/// of its last log entry.
pub(crate) fn state(sas: u32) -> (State, u64) {
    let exported = exported_ike_sa();
    let (mut state, mut index) = (State::new(), 1);
    state.apply(index, &Command::TakeOwnership { owner: owner(1) });
    let numbers: Vec<u32> = (0..sas).collect();
    for numbers in numbers.chunks(limits::CHANGES_MAX / 2) {
        let changes = numbers.iter().flat_map(|number| {
            let ike = IkeSpi(u64::from(*number).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
            let state = SecretBytes::new(exported.clone());
            let parameters = Box::new(child(*number));
            [
                StateChange::PutIkeSa {
                    login_revision: 0,
                    spi: ike,
                    connection: "road".into(),
                    state,
                },
                StateChange::PutChildSa { ike, parameters, replaces: None, encrypted_keys: None },
            ]
        });
        index += 1;
        state.apply(index, &Command::Ike { owner: owner(1), changes: changes.collect() });
    }
    assert_eq!(state.children().len(), sas as usize, "every SA has its SPI");
    (state, index)
}

/// Returns the resident memory of this process in bytes.
pub(crate) fn resident_bytes() -> f64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = text.split(' ').nth(1).and_then(|pages| pages.parse::<f64>().ok());
    pages.unwrap_or(0.0) * 4_096.0
}

pub(crate) fn measure(sas: u32) -> Vec<Row> {
    let row = |name, value, unit| result_row("records", sas, name, value, unit);
    let before = resident_bytes();
    let (mut state, index) = state(sas);
    let memory = resident_bytes() - before;
    let mut rows = vec![row("memory per SA", memory / f64::from(sas), "bytes")];
    let mut time = |name, work: &mut dyn FnMut() -> f64| {
        let begin = cpu_ms();
        let found = work();
        rows.push(row(name, cpu_ms() - begin, "ms"));
        found
    };
    time("apply TakeOwnership", &mut || {
        state.apply(index + 1, &Command::TakeOwnership { owner: owner(2) });
        0.0
    });
    time("hash", &mut || state.hash() as f64);
    let mut frozen = None;
    time("freeze for a snapshot (controller)", &mut || {
        frozen = Some(state.freeze());
        0.0
    });
    time("apply TakeOwnership while a snapshot is encoded", &mut || {
        state.apply(index + 2, &Command::TakeOwnership { owner: owner(3) });
        0.0
    });
    let mut snapshot = None;
    let size = time("encode snapshot (storage thread)", &mut || {
        snapshot = frozen.take().map(|frozen| frozen.encode());
        snapshot.as_ref().map_or(0.0, |bytes| bytes.len() as f64)
    });
    time("restore snapshot", &mut || {
        let bytes = snapshot.as_ref().expect("encoded above");
        State::restore(bytes).expect("its own snapshot").records() as f64
    });
    let (own, random) = (RecipientKey::new(&[1; 32]), &mut Random::from_seed(&mut [2; 32]));
    let (ring, transition) = Keyring::first(random).expect("log keys");
    let keys = ring.wrap([(MemberId(1), own.public_key())], random).expect("wrapped keys").into();
    let command = Command::SetLogKeys { keys, transition };
    let mut witness = State::restore(&state.snapshot()).expect("its own snapshot");
    for (name, state, own) in [
        ("apply the first log key", &mut state, Some(&own)),
        ("apply the first log key on a witness", &mut witness, None),
    ] {
        time(name, &mut || state.apply_as(own, index + 3, &command).map_or(0.0, |_| 1.0));
    }
    time("encode snapshot with a log key", &mut || snapshot.insert(state.snapshot()).len() as f64);
    time("restore snapshot with a log key", &mut || {
        let bytes = snapshot.as_ref().expect("encoded above");
        State::restore_as(Some(&own), bytes).expect("its own snapshot").records() as f64
    });
    rows.push(row("disk per SA (snapshot)", size / f64::from(sas), "bytes"));
    rows
}
