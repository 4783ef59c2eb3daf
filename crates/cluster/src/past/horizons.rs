//! The replay protection of a state that does not [use marks](crate::Membership::uses_marks).
//!
//! An owner accepted inbound numbers only up to a committed *horizon*, which the record keeps as
//! `inbound_high`. A takeover made all numbers up to the horizon ambiguous.

use super::Rules;
use crate::records::ChildRecord;
use crate::{Direction, numbers, small};
use holdfast_ipsec::ReplaySnapshot;

/// The distance to the horizon after a Child SA's creation or a takeover.
const INITIAL_PACKETS: u64 = 128;

/// The same distance in simulations with small limits.
const SMALL_INITIAL_PACKETS: u64 = 16;

/// The distance that owners kept between a Child SA's traffic and its horizon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum HorizonKind {
    /// The horizon lay as far ahead as the SA's packet rate needed.
    #[default]
    Ordinary = 0,
    /// The horizon lay one number ahead.
    Exact = 1,
    /// The horizon lay a million numbers ahead.
    Far = 2,
}

impl HorizonKind {
    /// Returns the horizon of a new owner that starts at the number `start`.
    pub(crate) fn begin(self, start: u64, esn: bool) -> u64 {
        let usual = small(INITIAL_PACKETS, SMALL_INITIAL_PACKETS);
        numbers::extend_inbound(start, if self == Self::Exact { 1 } else { usual }, esn)
    }
}

/// The horizon that an earlier release gave a new Child SA. This release writes only the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FirstHorizon {
    pub(crate) kind: HorizonKind,
    /// The numbers beyond the initial distance.
    pub(crate) extra_packets: u32,
}

impl ChildRecord {
    pub(crate) fn set_first_horizon(&mut self, horizon: FirstHorizon, rules: Rules) {
        let most = rules.grant_max(Direction::Inbound, self.esn);
        let extra = u64::from(horizon.extra_packets).min(most);
        self.inbound_high =
            numbers::extend_inbound(horizon.kind.begin(0, self.esn), extra, self.esn);
        self.horizon_kind = horizon.kind;
    }

    /// Applies a takeover after a crash.
    pub(super) fn take_over_at_horizon(&mut self) {
        let was_retired = self.has_retired_keys();
        self.take_over_with(self.outbound_reserve);
        if was_retired {
            return;
        }

        self.ambiguous_up_to = self.inbound_high;
        self.inherited_window = ReplaySnapshot::at(self.ambiguous_up_to);
        self.inbound_high = self.horizon_kind.begin(self.inbound_high, self.esn);
    }

    /// Returns whether the SA's ambiguous numbers, if it has any, are too many for the peer to send
    /// its way past them.
    #[must_use]
    pub fn has_wide_ambiguous_zone(&self) -> bool {
        self.is_cut_off() || self.horizon_kind == HorizonKind::Far
    }
}
