//! The stored forms of settlements and horizons.

use super::horizons::HorizonKind;
use super::settlement::{SettleItem, Settled, Settlement};
use crate::codec::parameters::spi_from_wire;
use crate::codec::{CodecError, edge_from_wire, edge_to_wire, owner_to_wire, required_owner};
use crate::{Command, Owner, wire};
use holdfast_ipsec::ReplaySnapshot;

pub(crate) fn settle_to_wire(owner: Owner, items: &[SettleItem], last: bool) -> wire::Body {
    wire::Body::Settle(wire::Settle {
        owner: Some(owner_to_wire(owner)),
        items: items.iter().map(settle_item_to_wire).collect(),
        last,
    })
}

pub(crate) fn settle_from_wire(settle: wire::Settle) -> Result<Command, CodecError> {
    Ok(Command::Settle {
        owner: required_owner(settle.owner)?,
        items: settle.items.into_iter().map(settle_item_from_wire).collect::<Result<_, _>>()?,
        last: settle.last,
    })
}

fn settle_item_to_wire(item: &SettleItem) -> wire::SettleItem {
    wire::SettleItem {
        spi: item.spi.get(),
        settled: Some(settled_to_wire(item.outbound_next, &item.edge)),
    }
}

fn settle_item_from_wire(item: wire::SettleItem) -> Result<SettleItem, CodecError> {
    let settled = item
        .settled
        .ok_or(CodecError::Invalid("the sequence number state of an SA in a switchover"))?;
    let Settled { outbound_next, edge } = settled_from_wire(settled)?;
    Ok(SettleItem { spi: spi_from_wire(item.spi)?, outbound_next, edge })
}

pub(crate) fn settled_to_wire(outbound_next: u64, edge: &ReplaySnapshot) -> wire::Settled {
    wire::Settled { outbound_next, edge: Some(edge_to_wire(edge)) }
}

pub(crate) fn settled_from_wire(settled: wire::Settled) -> Result<Settled, CodecError> {
    let edge = settled.edge.ok_or(CodecError::Invalid("the replay window"))?;
    Ok(Settled { outbound_next: settled.outbound_next, edge: edge_from_wire(&edge)? })
}

pub(crate) fn settlement_to_wire(settlement: Settlement) -> u32 {
    match settlement {
        Settlement::Open => 0,
        Settlement::Begun => 1,
        Settlement::Complete => 2,
        Settlement::Void => 3,
    }
}

pub(crate) fn settlement_from_wire(settlement: u32) -> Result<Settlement, CodecError> {
    Ok(match settlement {
        0 => Settlement::Open,
        1 => Settlement::Begun,
        2 => Settlement::Complete,
        3 => Settlement::Void,
        _ => return Err(CodecError::Invalid("the switchover state")),
    })
}

pub(crate) fn horizon_kind_from_wire(kind: u32) -> Result<HorizonKind, CodecError> {
    use HorizonKind::{Exact, Far, Ordinary};
    let known = [Ordinary, Exact, Far].into_iter().find(|known| *known as u32 == kind);
    known.ok_or(CodecError::Invalid("the kind of a Child SA's horizon"))
}
