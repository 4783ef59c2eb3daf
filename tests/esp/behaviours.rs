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

/// The file or directory of a test, the behavior, and the test's name.
type Row = (&'static str, &'static str, &'static str);

const ESP: &str = "tests/esp/main.rs";
const WINDOWS: &str = "tests/esp/windows.rs";
const EXTENDED: &str = "tests/esp/extended.rs";
const KERNEL: &str = "tests/kernel.rs";
const INTEROP: &str = "tests/interop.rs";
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
        "scapy_opens_what_we_seal",
    ),
    (
        ESP,
        "and what that writes is read, as long as ours, up to 4020 octets",
        "we_open_what_scapy_seals_and_pad_no_more_than_it_does",
    ),
    (
        ESP,
        "padding is the least there can be, 1, 2, 3, ...",
        "padding_is_as_short_as_the_algorithm_allows_and_counts_up",
    ),
    (
        KERNEL,
        "a real kernel is the peer, with every kind of cipher",
        "a_kernel_understands_us_over_either_version_of_ip_in_every_shape",
    ),
    (
        INTEROP,
        "every cipher is negotiated and carries traffic",
        "every_kind_of_cipher_of_esp_connects",
    ),
    (
        WORKER,
        "SAs of all algorithms share one burst",
        "sas_of_every_kind_of_algorithm_share_one_burst",
    ),
    (
        WORKER,
        "bursts of 257 packets, both ways, at every level of the processor",
        "bursts_of_every_algorithm_pass_both_ways_at_every_level_of_the_processor",
    ),
    // Replay protection and sequence numbers.
    (WINDOWS, "windows of 64 to 131072, exact", "every_window_says_what_a_set_of_numbers_says"),
    (WINDOWS, "the same with every algorithm", "every_window_says_so_of_every_algorithm"),
    (
        WINDOWS,
        "replays before the window is full",
        "what_comes_again_before_the_window_is_full_is_a_replay_each_time",
    ),
    (
        REPLAY,
        "a jump, and old numbers behind it",
        "a_jump_leaves_the_old_numbers_of_the_window_open",
    ),
    (
        REPLAY,
        "the high half of ESN is inferred (RFC 4303, A2.2)",
        "the_upper_half_is_inferred_as_appendix_a2_says",
    ),
    (
        EXTENDED,
        "and what an SA makes of numbers around each window",
        "numbers_around_every_window_of_appendix_a2_are_judged_as_what_they_are",
    ),
    (
        EXTENDED,
        "the window moves within a burst",
        "a_burst_that_moves_the_window_over_a_wrap_is_judged_by_where_the_window_is",
    ),
    (
        REPLAY,
        "the window moves over a wrap of the low half",
        "the_window_moves_from_one_subspace_to_the_next_and_judges_both",
    ),
    (
        INBOUND,
        "a wrong high half is a forgery, not a replay",
        "a_composition_refuses_copies_changed_bits_and_the_wrong_high_half",
    ),
    (WORKER, "copies in one burst pass once", "of_copies_in_one_burst_only_the_first_passes"),
    (
        WORKER,
        "a forged number does not move the window",
        "a_forged_number_does_not_move_the_window",
    ),
    (
        WORKER,
        "an early failure harms no later packet",
        "early_failures_do_not_harm_later_packets_of_the_burst",
    ),
    (OUTBOUND, "numbers of 32 bits stop at their end", "thirty_two_bits_stop_at_their_last_number"),
    (OUTBOUND, "extended ones go on", "extended_numbers_go_on_past_thirty_two_bits"),
    (WINDOWS, "lost packets are counted", "lost_packets_are_counted_until_they_come"),
    (
        INBOUND,
        "by a successor from where it begins",
        "what_a_peer_sent_and_did_not_arrive_is_known_until_it_does",
    ),
    // Corrupt and hostile input.
    (ESP, "one flipped bit anywhere is refused", "one_flipped_bit_anywhere_is_refused_by_both"),
    (
        WORKER,
        "runts, pad lengths, next headers, dummy packets, unknown SPIs",
        "each_cause_is_counted_under_its_reason_alone",
    ),
    (
        INBOUND,
        "authentic nonsense",
        "authentic_nonsense_is_refused_and_wiped_but_its_number_is_spent",
    ),
    (
        WORKER,
        "traffic flow confidentiality padding",
        "traffic_flow_padding_behind_the_inner_packet_is_cut_off",
    ),
    (WORKER, "keepalives of NATs", "keepalives_are_swallowed"),
    (WORKER, "UDP on any port", "esp_goes_both_ways_over_the_port_we_chose"),
    (
        WORKER,
        "a NAT gives a peer another port",
        "a_peer_that_sends_from_elsewhere_is_told_of_until_its_sa_is_replaced",
    ),
    (WORKER, "no hops left", "a_target_is_told_where_its_packet_ended"),
    (WORKER, "buffers without room", "a_buffer_without_room_is_dropped_and_uses_no_number"),
    (WORKER, "extension headers before ESP", "extension_headers_may_stand_before_esp"),
    // Fragments and sizes.
    (WORKER, "ESP in fragments, IPv4", "esp_in_fragments_is_opened_in_any_order"),
    (WORKER, "ESP in fragments, IPv6", "outer_fragments_are_put_together_in_any_order"),
    (
        WORKER,
        "what is too long is cut first",
        "a_packet_too_long_for_the_tunnel_is_cut_if_its_sender_allows_it",
    ),
    (
        WORKER,
        "or its sender is told",
        "a_packet_that_just_fits_passes_and_one_byte_more_is_reported",
    ),
    (WORKER, "paths become narrow", "a_narrow_path_makes_packets_shorter"),
    (WORKER, "TCP is told to fit", "connections_are_told_to_fit_the_tunnel_in_both_directions"),
    // Headers.
    (WORKER, "four combinations of IPv4 and IPv6", "both_versions_of_ip_go_both_ways"),
    (WORKER, "DSCP, ECN, DF by the rules", "outer_headers_are_copied_unless_told_otherwise"),
    (WORKER, "flow label", "the_outer_header_follows_the_rules"),
    (
        WORKER,
        "fixed DSCP and ECN off over either version of IP",
        "a_fixed_code_point_and_no_congestion_marks_are_obeyed_over_either_version_of_ip",
    ),
    (WORKER, "outer TTL and hop limit", "the_way_through_the_tunnel_has_hops_of_its_own"),
    (
        WORKER,
        "congestion comes out of the tunnel",
        "service_class_and_congestion_cross_the_tunnel_both_ways",
    ),
    (
        WORKER,
        "checksums left to hardware",
        "checksums_that_targets_left_to_hardware_are_finished_where_there_is_none",
    ),
    (WORKER, "transport mode behind a NAT", "a_checksum_from_behind_a_nat_is_right_for_the_target"),
    // Many SAs, many workers, policies.
    (WORKER, "many SAs in one burst", "several_sas_share_one_burst"),
    (
        WORKER,
        "packets cross to the worker of their SA",
        "esp_crosses_to_the_worker_of_its_spi_in_order",
    ),
    (WORKER, "an SA that was removed is gone at once", "a_removed_sa_is_unknown_at_once"),
    (
        SPD,
        "after a rekey the newest policy wins",
        "of_equal_policies_the_newest_wins_in_whatever_order_they_are_put",
    ),
    (SPD, "what no policy takes stays inside", "a_packet_no_policy_takes_stays_inside"),
];

/// Returns the text of a file, or of all files in a directory.
fn text(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    let Ok(folder) = std::fs::read_dir(&path) else {
        return std::fs::read_to_string(path).expect("a file named here");
    };
    let files = folder.map(|entry| entry.expect("an entry").path());
    files.map(|file| std::fs::read_to_string(file).expect("a file of tests")).collect()
}

#[test]
fn every_behaviour_has_its_test() {
    for (place, behaviour, test) in BEHAVIOURS {
        let is_there = text(place).contains(&format!("fn {test}("));
        assert!(is_there, "{behaviour}: there is no test {test} in {place}");
    }
}
