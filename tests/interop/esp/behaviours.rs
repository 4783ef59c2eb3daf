//! An index of the behaviors that ESP data planes are commonly tested for, with the test for each.
//! A test checks that every listed name exists. The index covers only ESP; IKE, targets and
//! failover have their own tests.
//!
//! Other implementations are also tested for these features, which Holdfast does not have:
//!
//! - AH (RFC 4302). ESP with AES-GMAC authenticates without encrypting.
//! - 3DES, MD5, and ESP without authentication. No connection can be configured with them.
//! - SAs without a replay window. The smallest window has 64 packets.
//! - Counting lost packets only after the window has filled. Holdfast counts from the first packet.
//! - Multi-segment packets. A packet that fits no single buffer is dropped and counted.
//! - Switching the crypto engine of active SAs, or running ciphers on other threads. The
//!   CPU-specific implementation is chosen at startup, and an SA stays on its worker.
//! - Changing the address or port of an active SA. A peer that has moved gets new SAs.
//! - Bypass and discard policies. A packet that no policy protects is dropped.
//! - GRE, MPLS or Ethernet in a tunnel. Tunnels carry IPv4 and IPv6.
//! - Tunnel interfaces, routing tables and policers. Traffic selectors choose the SA.

use std::path::Path;

/// An entry of the ESP test index: the file or directory of a test, the behavior, and the test's
/// name.
type Row = (&'static str, &'static str, &'static str);

const ESP: &str = "tests/interop/esp/main.rs";
const WINDOWS: &str = "tests/interop/esp/replay_window.rs";
const EXTENDED: &str = "tests/interop/esp/esn.rs";
const KERNEL: &str = "tests/interop/kernel.rs";
const INTEROP: &str = "tests/interop/strongswan/main.rs";
const INBOUND: &str = "crates/ipsec/src/inbound/tests.rs";
const OUTBOUND: &str = "crates/ipsec/src/outbound/tests.rs";
const REPLAY: &str = "crates/ipsec/src/replay/tests.rs";
const SPD: &str = "crates/ipsec/src/spd/tests.rs";
const WORKER: &str = "crates/datapath/src/tests";

const BEHAVIOURS: &[Row] = &[
    // Algorithms, sizes, padding.
    (
        ESP,
        "every algorithm, ESN, mode and family is read by another implementation",
        "scapy_decrypts_our_esp_packets",
    ),
    (
        ESP,
        "and what that writes is read, as long as ours, up to 4020 octets",
        "esp_packets_from_scapy_decrypt_and_are_as_long_as_ours",
    ),
    (
        ESP,
        "padding is the least there can be, 1, 2, 3, ...",
        "esp_padding_is_minimal_and_its_bytes_count_up",
    ),
    (
        KERNEL,
        "a real kernel is the peer, with every kind of cipher",
        "linux_esp_interoperates_in_every_mode_ip_version_and_cipher_family",
    ),
    (INTEROP, "every cipher is negotiated and carries traffic", "every_esp_cipher_family_connects"),
    (
        WORKER,
        "SAs of all algorithms share one burst",
        "burst_that_mixes_all_kinds_of_algorithm_is_forwarded",
    ),
    (
        WORKER,
        "bursts of 257 packets, both ways, at every level of the processor",
        "bursts_of_every_algorithm_pass_both_ways_with_every_cipher_implementation",
    ),
    // Replay protection and sequence numbers.
    (
        WINDOWS,
        "windows of 64 to 131072, exact",
        "replay_window_matches_the_model_for_packets_from_scapy",
    ),
    (
        WINDOWS,
        "the same with every algorithm",
        "replay_window_matches_the_model_for_every_algorithm",
    ),
    (
        WINDOWS,
        "replays before the window is full",
        "esp_replays_are_detected_before_the_replay_window_is_full",
    ),
    (
        REPLAY,
        "a jump, and old numbers behind it",
        "replay_window_accepts_skipped_sequence_numbers_after_a_jump",
    ),
    (
        REPLAY,
        "the high half of ESN is inferred (RFC 4303, A2.2)",
        "esn_high_bits_are_inferred_as_in_rfc_4303_appendix_a2",
    ),
    (
        EXTENDED,
        "and what an SA makes of numbers around each window",
        "esn_high_bits_are_inferred_in_every_window_case_of_rfc_4303_appendix_a2",
    ),
    (
        EXTENDED,
        "the window moves within a burst",
        "each_esp_packet_in_a_burst_across_an_esn_wrap_is_checked_against_the_updated_replay_window",
    ),
    (
        REPLAY,
        "the window moves over a wrap of the low half",
        "replays_are_detected_on_both_sides_of_a_32_bit_wrap",
    ),
    (
        INBOUND,
        "a wrong high half is a forgery, not a replay",
        "encrypt_then_mac_esp_rejects_replays_bit_flips_and_wrong_esn_high_bits",
    ),
    (WORKER, "copies in one burst pass once", "duplicates_within_one_burst_are_dropped_as_replays"),
    (
        WORKER,
        "a forged number does not move the window",
        "forged_sequence_number_does_not_advance_the_replay_window",
    ),
    (
        WORKER,
        "an early failure harms no later packet",
        "dropped_packets_do_not_affect_later_packets_of_the_burst",
    ),
    (OUTBOUND, "numbers of 32 bits stop at their end", "sequence_numbers_do_not_wrap_without_esn"),
    (OUTBOUND, "extended ones go on", "esn_sequence_numbers_continue_past_32_bits"),
    (
        WINDOWS,
        "lost packets are counted",
        "missing_esp_sequence_numbers_count_as_lost_until_they_arrive",
    ),
    (
        INBOUND,
        "by a successor from where it begins",
        "inbound_sa_counts_lost_and_reordered_packets_as_missing",
    ),
    // Corrupt and hostile input.
    (
        ESP,
        "one flipped bit anywhere is refused",
        "esp_with_any_flipped_bit_is_refused_by_holdfast_and_scapy",
    ),
    (
        WORKER,
        "runts, pad lengths, next headers, dummy packets, unknown SPIs",
        "each_drop_is_counted_under_exactly_one_reason",
    ),
    (
        INBOUND,
        "authentic nonsense",
        "authentic_malformed_packet_is_rejected_but_consumes_its_sequence_number",
    ),
    (
        WORKER,
        "traffic flow confidentiality padding",
        "tfc_padding_after_the_inner_packet_is_removed",
    ),
    (WORKER, "keepalives of NATs", "nat_keepalives_are_dropped_without_an_event"),
    (WORKER, "UDP on any port", "esp_passes_in_both_directions_on_a_custom_nat_t_port"),
    (
        WORKER,
        "a NAT gives a peer another port",
        "nat_rebinding_is_reported_repeatedly_with_a_rate_limit",
    ),
    (WORKER, "no hops left", "expired_ttl_sends_time_exceeded_to_the_target"),
    (
        WORKER,
        "buffers without room",
        "buffer_without_room_for_esp_is_dropped_and_uses_no_sequence_number",
    ),
    (WORKER, "extension headers before ESP", "extension_headers_before_esp_are_accepted"),
    // Fragments and sizes.
    (WORKER, "ESP in fragments, IPv4", "fragmented_esp_is_reassembled_and_decrypted_in_any_order"),
    (WORKER, "ESP in fragments, IPv6", "outer_fragments_are_reassembled_in_any_order"),
    (
        WORKER,
        "what is too long is cut first",
        "packet_over_the_tunnel_mtu_is_fragmented_if_df_is_clear",
    ),
    (
        WORKER,
        "or its sender is told",
        "packet_at_tunnel_mtu_passes_and_one_byte_more_gets_fragmentation_needed",
    ),
    (WORKER, "paths become narrow", "low_path_mtu_causes_fragmentation_and_lowers_the_mss"),
    (WORKER, "TCP is told to fit", "tcp_mss_is_clamped_in_both_directions"),
    // Headers.
    (
        WORKER,
        "four combinations of IPv4 and IPv6",
        "ipv6_tunnel_carries_ipv4_and_ipv6_in_both_directions",
    ),
    (
        WORKER,
        "DSCP, ECN, DF by the rules",
        "dscp_ecn_and_df_are_copied_to_the_outer_header_unless_overridden",
    ),
    (WORKER, "flow label", "outer_ipv6_flow_label_follows_the_configured_policy"),
    (
        WORKER,
        "fixed DSCP and ECN off over either version of IP",
        "fixed_dscp_and_disabled_ecn_apply_over_ipv4_and_ipv6",
    ),
    (WORKER, "outer TTL and hop limit", "outer_ttl_is_independent_of_inner_ttl"),
    (WORKER, "congestion comes out of the tunnel", "dscp_and_ecn_propagate_through_the_tunnel"),
    (
        WORKER,
        "checksums left to hardware",
        "partial_offload_checksums_from_targets_are_completed_in_software",
    ),
    (WORKER, "transport mode behind a NAT", "udp_checksum_is_corrected_for_a_peer_behind_nat"),
    // Many SAs, many workers, policies.
    (WORKER, "many SAs in one burst", "burst_with_packets_of_several_sas_is_forwarded"),
    (
        WORKER,
        "packets cross to the worker of their SA",
        "esp_is_handed_off_in_order_to_the_worker_of_its_spi",
    ),
    (
        WORKER,
        "an SA that was removed is gone at once",
        "esp_for_a_removed_sa_is_dropped_as_unknown_spi_immediately",
    ),
    (
        SPD,
        "after a rekey the newest policy wins",
        "newest_of_equal_spd_policies_wins_regardless_of_insertion_order",
    ),
    (SPD, "what no policy takes stays inside", "spd_lookup_returns_none_if_no_policy_matches"),
];

/// Returns the text of a file, or of all files in a directory.
fn text(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    let Ok(dir) = std::fs::read_dir(&path) else {
        return std::fs::read_to_string(path).expect("a file named here");
    };
    let files = dir.map(|entry| entry.expect("an entry").path());
    files.map(|file| std::fs::read_to_string(file).expect("a file of tests")).collect()
}

#[test]
fn every_entry_in_the_esp_test_index_names_an_existing_test() {
    for (place, behaviour, test) in BEHAVIOURS {
        let is_there = text(place).contains(&format!("fn {test}("));
        assert!(is_there, "{behaviour}: there is no test {test} in {place}");
    }
}
