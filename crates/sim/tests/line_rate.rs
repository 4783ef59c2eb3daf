//! Replication costs no packets at line rate. `holdfast-sim --line-rate` runs the same scenarios at
//! full size.

use holdfast_sim::line_rate::{DISKS_US, ManySas, OneTunnel, Row};

fn assert_clean(rows: &[Row]) {
    let table: Vec<String> = rows.iter().map(Row::to_string).collect();
    let is_clean = rows.iter().all(|row| row.faults.is_empty());
    assert!(is_clean, "\n{}\n{}", Row::HEADING, table.join("\n"));
    for row in rows.iter().filter(|row| row.outage_ms.is_none()) {
        assert!(row.packets >= 1_000_000 && row.grants_per_s > 0, "too little traffic: {row}");
    }
}

/// Runs a single-tunnel line-rate scenario with the fastest and the slowest simulated disk.
fn assert_clean_tunnel(scenario: OneTunnel) {
    let [fastest, .., slowest] = DISKS_US;
    assert_clean(&[fastest, slowest].map(|disk_us| scenario.run(disk_us)));
}

fn assert_clean_switchovers(disks_us: [u64; 2]) {
    let scenarios = [OneTunnel::Switchover, OneTunnel::TwoWaySwitchover];
    assert_clean(scenarios.map(|it| disks_us.map(|disk_us| it.run(disk_us))).as_flattened());
}

#[test]
fn a_tunnel_that_starts_at_10_mpps_loses_no_packet() {
    assert_clean_tunnel(OneTunnel::FromIdle);
}

#[test]
fn a_rekey_by_the_peer_at_10_mpps_loses_no_packet() {
    assert_clean_tunnel(OneTunnel::RekeyByPeer);
}

#[test]
fn a_rekey_by_the_cluster_at_10_mpps_loses_no_packet() {
    assert_clean_tunnel(OneTunnel::RekeyByCluster);
}

#[test]
fn a_switchover_at_10_mpps_loses_no_packet() {
    assert_clean_switchovers([500, 2_000]);
}

#[test]
fn a_switchover_at_10_mpps_with_slow_disks_loses_no_packet() {
    assert_clean_switchovers([10_000, 25_000]);
}

#[test]
fn a_tunnel_that_starts_at_10_mpps_after_a_failover_loses_no_packet() {
    assert_clean_tunnel(OneTunnel::IdleAfterFailover);
    assert_clean_tunnel(OneTunnel::IdleAfterStrictFailover);
}

#[test]
fn the_outage_after_a_kill_at_10_mpps_is_close_to_an_idle_clusters() {
    assert_clean_tunnel(OneTunnel::Kill);
}

#[test]
fn many_busy_sas_lose_no_packet_and_do_not_saturate_the_control_thread() {
    // A frame must stand for much less than the smallest grant, or it waits for its numbers where
    // packets would not.
    let small = ManySas { sas: 4_000, workers: 4, frame_packets: 16, ramp_ms: 300, steady_ms: 300 };
    let mut rows = Vec::new();
    small.run(2_000, |row| rows.push(row));
    assert_clean(&rows);
}
