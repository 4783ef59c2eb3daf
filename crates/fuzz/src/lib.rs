//! Fuzz targets for the code that parses untrusted input.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! A harness is a function that takes bytes and panics if an invariant is violated. No call affects
//! another, and it opens no socket. A target is a group of harnesses. `scripts/fuzz` runs the
//! targets under libFuzzer, and the tests replay the inputs in `corpus/`, which those runs produced.
//! docs/contributing/tests.md lists the parsers of each target.
//!
//! # Example
//!
//! Run a target on one input, as when reproducing a crash:
//!
//! ```
//! holdfast_fuzz::run("streams", b"any bytes"); // This panics if an invariant is violated.
//! ```
#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a target reports by panicking, and only the tests and the fuzzer call it"
)]

mod aead;
mod api;
mod bgp;
mod certificates;
mod crl_client;
mod eap;
mod eap_tls;
mod files;
mod frames;
mod ike;
mod input;
mod listeners;
mod marks;
mod member;
mod member_messages;
mod protobuf;
mod radius;
mod records;
mod streams;
mod traffic;

/// Runs a target on one input, whose first byte selects the harness. Before you add a harness to a
/// target, reduce the first byte of each input in its corpus modulo the present number of harnesses.
pub fn run(target: &str, input: &[u8]) {
    let harnesses: &[fn(&[u8])] = match target {
        "aead" => &[aead::aead, aead::encrypt_then_mac],
        "files" => {
            &[files::configuration, files::import, certificates::containers, files::revisions]
        }
        "ike" => &[ike::ike, ike::established],
        "login" => &[eap::eap, eap_tls::eap_tls, radius::radius, certificates::certificates],
        "member" => &[
            member::member,
            api::api,
            member_messages::member_messages,
            listeners::joins,
            listeners::agents,
            member::control,
        ],
        "packets" => {
            &[frames::frames, frames::offloads, bgp::bgp_tcp, bgp::bgp_messages, frames::capture]
        }
        "streams" => &[
            streams::health_checks,
            streams::exporter,
            streams::framing,
            streams::join,
            records::records,
            crl_client::crl_client,
            marks::marks,
        ],
        _ => panic!("there is no fuzz target {target:?}"),
    };
    if let Some((choice, rest)) = input.split_first() {
        harnesses[usize::from(*choice) % harnesses.len()](rest);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    fn replay(target: &str) {
        let corpus = fs::read_to_string(format!("corpus/{target}")).unwrap();
        assert!(!corpus.is_empty(), "{target} has no corpus");
        for (line, number) in corpus.lines().zip(1..) {
            eprintln!("corpus/{target}:{number}");
            super::run(target, &openssl::base64::decode_block(line).unwrap());
        }
    }

    #[test]
    fn fuzz_corpus_causes_no_panic() {
        for file in fs::read_dir("corpus").unwrap() {
            replay(file.unwrap().file_name().to_str().unwrap());
        }
    }

    /// Runs the `ike` target without the sanitizer and without coverage feedback, which is much faster.
    #[test]
    fn random_ike_conversations_cause_no_panic() {
        let setting =
            |name, default: usize| std::env::var(name).map_or(default, |it| it.parse().unwrap());
        let (first, count) =
            (setting("HOLDFAST_FIRST_SEED", 0), setting("HOLDFAST_FUZZ_INPUTS", 1_000));
        let corpus = fs::read_to_string("corpus/ike").unwrap();
        let corpus: Vec<_> =
            corpus.lines().map(|it| openssl::base64::decode_block(it).unwrap()).collect();
        for seed in first..first + count {
            let random = openssl::sha::sha512(&seed.to_be_bytes());
            let input = match seed % 64 {
                0 => crate::input::Input::new(&random).vary(&corpus[seed / 64 % corpus.len()]),
                1..=4 => [&[0], &random[..]].concat(),
                _ => [&[1], &random[..]].concat(),
            };
            let result = std::panic::catch_unwind(|| super::run("ike", &input));
            assert!(result.is_ok(), "seed {seed}: {}", openssl::base64::encode_block(&input));
        }
        eprintln!("{count} inputs from seed {first}");
    }

    #[test]
    #[should_panic(expected = "the planted panic")]
    fn fuzz_corpus_finds_a_panic_that_is_planted_after_ike_authentication() {
        holdfast_ike::set_mutation(Some(holdfast_ike::Mutation::PanicOnDelete));
        replay("ike");
    }
}
