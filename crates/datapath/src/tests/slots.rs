//! SA slots, through which the lookup tables reach the SAs.

use super::bench::*;
use crate::{DropReason, WorkerCommand};
use holdfast_ipsec::{
    ChildSaParameters, Encapsulation, InboundSa, OutboundSa, SaSlot, SequenceRange, Spi,
};

/// Installs a pair for the traffic of the first test tunnel in `slot`, and returns its peer and its ID.
fn install_in(bench: &Bench, n: u32, slot: SaSlot) -> (Peer, Spi) {
    let selectors = parameters(0, Encapsulation::Esp).selectors;
    let pair = ChildSaParameters { selectors, ..parameters(n, Encapsulation::Esp) };
    let mut inbound = Box::new(InboundSa::new(&pair, 0, HORIZON));
    let mut outbound = Box::new(OutboundSa::new(&pair, SequenceRange::new(1, RANGE)));
    inbound.set_slot(slot);
    outbound.set_slot(slot);
    bench.command(WorkerCommand::InstallInbound(inbound));
    bench.command(WorkerCommand::InstallOutbound { id: pair.inbound_spi, sa: outbound });
    (Peer::new(&pair), pair.inbound_spi)
}

fn remove(bench: &Bench, id: Spi) {
    bench.command(WorkerCommand::RemoveOutbound(id));
    bench.command(WorkerCommand::RemoveInbound(id));
}

#[test]
fn replacement_receives_at_once_and_sends_once_it_is_activated_without_new_tables() {
    let mut bench = Bench::new();
    let old = bench.spi();
    let (mut peer, new) = install_in(&bench, 4, old.into());
    assert_eq!(bench.inbound(&[peer.seal(&request(1))]).len(), 1);
    let before = bench.outbound(&[reply(1)]);
    assert!(bench.peer.open(&before[0]).is_ok());

    bench.command(WorkerCommand::Activate(new));
    assert!(peer.open(&bench.outbound(&[reply(1)])[0]).is_ok());
    let late = bench.peer.seal(&request(1));
    assert_eq!(bench.inbound(&[late]).len(), 1);
    remove(&bench, old);
    assert!(peer.open(&bench.outbound(&[reply(1)])[0]).is_ok());
}

#[test]
fn outdated_policy_does_not_lead_to_the_next_sa_with_its_slots_index_or_table_position() {
    let mut bench = Bench::new();
    remove(&bench, bench.spi());
    install_in(&bench, 4, SaSlot::first_at(7));
    assert!(bench.outbound(&[reply(1)]).is_empty());
    install_in(&bench, 8, SaSlot::from(bench.spi()).next());
    assert!(bench.outbound(&[reply(1)]).is_empty());
    assert_eq!(bench.drops(), [(DropReason::NoSa, 2)].into());
}

#[test]
fn sa_that_is_installed_again_in_another_slot_leaves_its_first_slot() {
    let mut bench = Bench::new();
    install_in(&bench, 0, SaSlot::first_at(7));
    assert!(bench.outbound(&[reply(1)]).is_empty());
    assert_eq!(bench.drops(), [(DropReason::NoSa, 1)].into());
}
