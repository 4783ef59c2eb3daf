//! Ports that repair themselves, on a mock NIC.

use crate::common::{TIMEOUT, TestPlan, TestSetup};
use crate::{change_settings, start_first_wrapped, start_with_bond};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::Cluster;
use holdfast_testbed::mock_nic::{Fault, MockNic, Quirk};
use holdfast_testbed::process::Process;

const OUTSIDE: &str = "net_af_packet0";
const INSIDE: &str = "net_af_packet1";
const BOND: &str = "net_bonding0";
/// The link that a bond uses at first.
const PRIMARY: &str = "net_tap0";
const BACKUP: &str = "net_tap1";

/// Returns whether the status of member 2, whose own ports work, contains `text`.
fn status_has(setup: &TestSetup, text: &str) -> bool {
    setup.cluster.status(2).is_ok_and(|status| status.0.to_string().contains(text))
}

fn serve_through_first(setup: &mut TestSetup) -> Result<(), TestbedError> {
    let owner = setup.cluster.wait_until_warm(TIMEOUT)?;
    setup.ask_to_hand_over(owner, 1);
    setup.expect_traffic();
    Ok(())
}

/// Starts a cluster whose first member has a bond on the mock NIC. The process is the bond's hub.
fn bonded_cluster(
    prepare: impl Fn(&Cluster, &MockNic) -> Result<(), TestbedError>,
) -> Result<(TestSetup, MockNic, Process), TestbedError> {
    let mut parts = None;
    let setup = TestPlan::default().build_with(|cluster, testbed| {
        let nic = MockNic::build(&testbed.dir("nic"))?;
        prepare(cluster, &nic)?;
        let hub = start_with_bond(cluster, testbed, &nic.wrapper())?;
        parts = Some((nic, hub));
        Ok(())
    });
    let setup = setup?;
    let (nic, hub) = parts.expect("the members have started");

    setup.connect_all()?;
    Ok((setup, nic, hub))
}

#[test]
fn dead_queues_and_resets_are_repaired_without_a_restart_on_the_owner_and_on_a_standby() {
    let mut nic = None;
    let setup = TestPlan::default().build_with(|cluster, testbed| {
        let two_workers =
            [(",iface=", ",qpairs=2,iface="), ("side]\ndevice", "side]\nqueues = 2\ndevice")];
        change_settings(cluster, 1, &two_workers)?;
        let nic = nic.insert(MockNic::build(&testbed.dir("nic"))?);
        start_first_wrapped(cluster, testbed, &nic.wrapper())
    });
    let (mut setup, nic) = (setup.unwrap(), nic.unwrap());
    setup.connect_all().unwrap();
    serve_through_first(&mut setup).unwrap();

    nic.inject(OUTSIDE, Fault::Reset).unwrap();
    setup.wait_for_new_owner(1);
    // No counter shows this fault, and a standby has no traffic.
    nic.inject(INSIDE, Fault::SilentTx(1)).unwrap();
    setup.wait_for("the verdict", |it| status_has(it, "a queue of the inside NIC is stuck"));

    let starts = || [OUTSIDE, INSIDE].map(|port| nic.starts(port));
    setup.wait_for("both repairs", |_| starts() == [2, 2]);
    serve_through_first(&mut setup).unwrap();
    assert_eq!(starts(), [2, 2]);
}

#[test]
fn bond_keeps_serving_while_a_link_is_reset_and_any_member_names_a_lost_link() {
    let (mut setup, nic, _hub) = bonded_cluster(|_, _| Ok(())).unwrap();
    serve_through_first(&mut setup).unwrap();
    let owner = setup.owner();
    assert_eq!(owner.0, 1);

    nic.inject(PRIMARY, Fault::Reset).unwrap();
    setup.wait_for("the link's return", |it| {
        nic.starts(PRIMARY) == 2 && !status_has(it, "bond_degraded")
    });
    setup.expect_traffic();

    // Unlike a NIC's driver, DPDK's TAP driver would not tell the bond of a lost link.
    nic.inject(BACKUP, Fault::LinkDown).unwrap();
    setup.wait_for("the notice", |it| status_has(it, "member 1 has lost its link net_tap1"));
    setup.expect_traffic();
    assert_eq!((setup.owner(), nic.starts(BACKUP)), (owner, 1));
}

#[test]
fn link_that_is_reset_again_during_its_repair_is_repaired_again() {
    let (mut setup, nic, _hub) = bonded_cluster(|_, _| Ok(())).unwrap();
    setup.cluster.wait_until_warm(TIMEOUT).unwrap();

    // Nothing but the event shows a fault of the backup link. It recurs while the link starts.
    nic.inject_lasting(BACKUP, Fault::Reset).unwrap();
    setup.wait_for("the first repair", |_| nic.starts(BACKUP) >= 2);
    nic.mend().unwrap();

    setup.wait_for("the second repair", |it| {
        nic.starts(BACKUP) >= 3 && !status_has(it, "bond_degraded")
    });
}

#[test]
fn link_returns_from_its_reset_although_the_other_link_was_lost_meanwhile() {
    let prepare = |_: &Cluster, nic: &MockNic| {
        nic.set_quirk(PRIMARY, Quirk::HangsInReset)?;
        nic.set_quirk(BACKUP, Quirk::HangsInReset)
    };
    let (mut setup, nic, _hub) = bonded_cluster(prepare).unwrap();
    setup.cluster.wait_until_warm(TIMEOUT).unwrap();

    nic.inject(PRIMARY, Fault::Reset).unwrap();
    setup.wait_for("the reset", |_| nic.resets(PRIMARY) == 1);
    nic.inject(BACKUP, Fault::Reset).unwrap();
    nic.finish_reset(PRIMARY).unwrap();
    setup.wait_for("the first link's return", |_| nic.starts(PRIMARY) == 2);

    nic.finish_reset(BACKUP).unwrap();
    setup.wait_for("the second link's return", |_| nic.starts(BACKUP) == 2);
}

#[test]
fn new_owner_gets_its_virtual_mac_filter_while_a_link_of_its_bond_is_being_reset() {
    let prepare = |cluster: &Cluster, nic: &MockNic| {
        // A bond needs filters if one of its links is a virtual function.
        nic.set_quirk(BACKUP, Quirk::IntelVf)?;
        nic.set_quirk(BACKUP, Quirk::HangsInReset)?;
        let virtual_mac = "[addresses]\nvirtual_router_id = 51\n";
        cluster.change_settings(|text| text.replace("[addresses]\n", virtual_mac))
    };
    let (mut setup, nic, _hub) = bonded_cluster(prepare).unwrap();
    let owner = setup.cluster.wait_until_warm(TIMEOUT).unwrap();
    setup.ask_to_hand_over(owner, 2);

    nic.inject(BACKUP, Fault::Reset).unwrap();
    setup.wait_for("the reset", |_| nic.resets(BACKUP) == 1);
    let filters = nic.added_filters(BOND);
    setup.ask_to_hand_over(2, 1);
    setup.wait_for("the filter", |_| nic.added_filters(BOND) > filters);

    nic.finish_reset(BACKUP).unwrap();
    setup.wait_for("the link's return", |_| nic.starts(BACKUP) == 2);
}

#[test]
fn workers_do_not_poll_a_link_during_its_reset_when_the_bond_loses_its_other_link() {
    let (mut setup, nic, _hub) =
        bonded_cluster(|_, nic| nic.set_quirk(PRIMARY, Quirk::HangsInReset)).unwrap();
    serve_through_first(&mut setup).unwrap();

    nic.inject(PRIMARY, Fault::Reset).unwrap();
    setup.wait_for("the reset", |_| nic.resets(PRIMARY) == 1);

    // Without a link that is up, DPDK falls back to the link that the bond prefers.
    nic.inject(BACKUP, Fault::LinkDown).unwrap();
    setup.wait_for_new_owner(1);
    setup.expect_traffic();

    assert!(!nic.was_polled_during_reset(PRIMARY));
    nic.finish_reset(PRIMARY).unwrap();
}
