//! The budget of a turn while several walks over many SAs and routes run at once.

use super::*;
use holdfast_cluster::Revoked;
use holdfast_member::{Walk, limits};
use std::net::{IpAddr, Ipv4Addr};

const SAS_PER_ENTRY: usize = 1_000;

/// The connection of [`testing::new_sas`].
const PEERS: &str = "[[connection]]
name = 'peers'
psk = 'the pre-shared key of the many peers'
local_ts = ['198.51.100.100/32']
remote_ts = ['10.0.0.0/12']
[bgp]";

#[test]
fn no_turn_exceeds_its_budget_when_a_change_a_revocation_and_many_routes_arrive_together() {
    let many: u32 = if is_long() { 100_000 } else { 5_000 };
    let edits = [("[bgp]", PEERS), ("name = 'a'", "name = 'a'\nmax_prefixes = 100000")];
    let mut site = Site::up(Setup::default(), &edits);
    for first in (0..many).step_by(SAS_PER_ENTRY) {
        site.world.propose_records(testing::new_sas((first..many).take(SAS_PER_ENTRY))).unwrap();
        site.run(20);
    }
    // The inside router gets a route for each SA.
    site.wait_for_routes(many as usize + 2);
    site.wait("a stable revision", |site| site.world.revision().is_some());
    let first = owner(&site.world);
    let work = |site: &Site, id| testing::work(site.world.node(id).unwrap().member()).clone();
    let (before, ownership) = (work(&site, first), site.state().owner());

    let lost = MEMBERS.into_iter().find(|id| *id != first).unwrap();
    site.world.allow_exit(lost);
    let revocation = Revoked { id: lost.0, ..Revoked::default() };
    site.world.ask(first, OperatorRequest::Revoke { revocation, force: false });
    site.wait("the revocation", |site| site.state().exposed_ike_sas() > many as usize);
    for number in 2..many {
        let host = IpAddr::V4(Ipv4Addr::from_bits(0x0a38_0000 + 2 * number));
        site.routers[A].announce(host.into(), Path::default());
    }
    site.run(2);
    site.edit("remote_ts = ['10.0.0.0/12']", "remote_ts = ['10.0.0.0/11']\nmetric = 1");

    for walk in [Walk::Sweep, Walk::Policies, Walk::ExposedSas, Walk::Bgp, Walk::Routes] {
        let all = before.steps.get(&walk).unwrap_or(&0) + many as usize - 2;
        site.wait(&format!("{walk:?}"), |site| work(site, first).steps.get(&walk) >= Some(&all));
    }
    site.wait_for_routes(2 * many as usize);
    for id in MEMBERS.into_iter().filter(|id| *id != lost) {
        let work = work(&site, id);
        println!("member {id}: {work:?}");
        assert!(work.turn_work_max <= limits::TURN_WORK_MAX, "member {id}: {work:?}");
    }
    assert_eq!(site.state().owner(), ownership);
    site.assert_resets([0; 3]);
}
