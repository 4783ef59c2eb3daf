//! The preparation of an interface for `net_af_packet`.

use super::*;

#[test]
fn dedicated_interface_comes_up_with_a_queue_and_keeps_the_operators_own() {
    sys::enter_new_network();
    sh("ip link add eth0 type veth peer wire; tc qdisc add dev wire root bfifo");

    for name in ["eth0", "wire", "eth0"] {
        prepare_dedicated(name).unwrap();
    }

    assert!(sh("ip link show eth0 up").contains("qdisc pfifo "));
    assert!(sh("ip link show wire up").contains("qdisc bfifo "));
    assert!(prepare_dedicated("absent0").is_err());
}

#[test]
fn gro_is_turned_off_on_a_dedicated_interface_but_not_on_a_shared_one() {
    sys::enter_new_network();
    sh("ip link add merging0 type veth peer wire; ethtool --offload merging0 gro on");
    let has_gro = || sh("ethtool --show-offload merging0").contains("generic-receive-offload: on");

    assert!(Offloads::shared().turn_off(&["merging0"]).is_empty());
    assert!(has_gro());

    let mut offloads = Offloads::dedicated();
    assert_eq!(offloads.turn_off(&["merging0"]), ["merging0"]);
    assert!(!has_gro() && offloads.refusing.is_empty());
}
