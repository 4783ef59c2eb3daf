//! Cross-checks ESP against scapy, an independent implementation, over a matrix of algorithm, ESN,
//! replay window, mode and IP version.
//!
//! ```text
//!   Case { algorithm x esn x window x mode and IP version }
//!      Holdfast encrypts, scapy decrypts            this file
//!      scapy encrypts, Holdfast decrypts            this file
//!      reordered, replayed and forged packets       replay_window.rs
//!      extended (64-bit) sequence numbers           esn.rs
//! ```
//!
//! `behaviours.rs` lists the test for each ESP behavior, across all crates.
//!
//! `scripts/test` installs Debian's `python3-scapy`. `tests/interop/kernel.rs` tests against
//! Linux's ESP.

#![allow(clippy::expect_used, clippy::panic, reason = "a test reports by panicking")]

mod behaviours;
mod case;
mod esn;
mod replay_window;
#[path = "../../support/scapy/mod.rs"]
mod scapy;

use case::{Case, ModeAndFamily};
use holdfast_crypto::AeadAlgorithm;
use holdfast_ipsec::{DropReason, InboundSa};
use scapy::Scapy;

/// Returns the packet lengths under test. 48 to 63 cover every padding length. The others are a
/// typical packet, a full-size packet, and packets that need jumbo frames.
fn lengths() -> impl Iterator<Item = usize> {
    (48..64).chain([576, 1_400, 1_970, 2_004, 4_010, 4_020])
}

/// Returns two ESP sequence numbers to test: a low one, and one near the end of 32 bits, or beyond
/// 32 bits with ESN.
fn numbers(case: &Case) -> [u64; 2] {
    if case.esn { [7, (5 << 32) + 7] } else { [7, 0xffff_fff0] }
}

/// Returns an inbound SA whose anti-replay window ends just below `sequence`, so that the SA infers
/// the right upper 32 bits of that extended sequence number.
fn inbound(case: &Case, sequence: u64) -> InboundSa {
    InboundSa::new(&case.parameters(), sequence - 1, sequence + 1_000)
}

#[test]
fn scapy_decrypts_our_esp_packets() {
    let mut scapy = Scapy::start();
    for case in Case::senders() {
        for (sequence, len) in
            numbers(&case).into_iter().flat_map(|n| lengths().map(move |l| (n, l)))
        {
            let inner = case.inner(len, false);
            let sealed = case.seal(sequence, &inner);
            let opened = case.opened_by(&mut scapy, sequence, &sealed, &inner);
            assert_eq!(opened.as_ref(), Some(&inner), "{case:?}, {len} bytes, number {sequence}");
        }
    }
}

#[test]
fn esp_packets_from_scapy_decrypt_and_are_as_long_as_ours() {
    let mut scapy = Scapy::start();
    for sender in Case::senders() {
        for (sequence, len) in
            numbers(&sender).into_iter().flat_map(|n| lengths().map(move |l| (n, l)))
        {
            let inner = sender.inner(len, true);
            let sealed = sender.sealed_by(&mut scapy, sequence, &inner);
            let ours = sender.seal(sequence, &inner);
            assert_eq!(ours.len(), sealed.len(), "{sender:?}, {len} bytes");
            for case in sender.with_every_window() {
                let opened = case.open(&mut inbound(&case, sequence), &sealed, &inner);
                assert_eq!(
                    opened.as_ref(),
                    Ok(&(sequence, inner.clone())),
                    "{case:?}, {len} bytes"
                );
            }
        }
    }
}

#[test]
fn esp_padding_is_minimal_and_its_bytes_count_up() {
    // GMAC does not encrypt, so the padding is visible.
    let case = Case {
        algorithm: AeadAlgorithm::Aes128Gmac,
        esn: true,
        window_packets: 64,
        mode: ModeAndFamily::TunnelV4,
    };
    for len in lengths() {
        let sealed = case.seal(7, &case.inner(len, false));
        let trailer = &sealed[16 + len..sealed.len() - 16];
        let padding = u8::try_from(trailer.len() - 2).expect("short");
        let expected: Vec<u8> = (1..=padding).chain([padding, 4]).collect();
        assert_eq!(trailer, expected, "{len} bytes");
        assert!(padding < 4 && (len + trailer.len()).is_multiple_of(4), "{len} bytes");
    }
}

#[test]
fn esp_with_any_flipped_bit_is_refused_by_holdfast_and_scapy() {
    let mut scapy = Scapy::start();
    let case = Case {
        algorithm: AeadAlgorithm::Aes256Gcm16,
        esn: true,
        window_packets: 64,
        mode: ModeAndFamily::TunnelV4,
    };
    let sequence = (5 << 32) + 9;
    let inner = case.inner(61, true);
    let sealed = case.sealed_by(&mut scapy, sequence, &inner);
    for bit in (64..sealed.len() * 8).step_by(7) {
        let mut forged = sealed.clone();
        forged[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(case.opened_by(&mut scapy, sequence, &forged, &inner), None, "bit {bit}");
        let ours = case.open(&mut inbound(&case, sequence), &forged, &inner);
        assert_eq!(ours, Err(DropReason::IcvMismatch), "bit {bit}");
    }
}
