//! Describes the logins that a change affects, and decides which of the effects are hazards.

use super::reach::{Gain, Reach};
use super::report::Consequence;
use super::{Change, Consequences, subject_of};
use holdfast_api::{FindingCode, Severity, quoted};
use holdfast_config::edit::setting_name;
use holdfast_ike::{Forecast, LoginChange, Party};
use holdfast_member::Connection;
use holdfast_options::daemon::{group, user};
use std::mem::discriminant;

/// The cost of recording one login, in the work units of [`holdfast_member::limits::SWEEP_STEPS`].
const RECORDING_STEPS: usize = 4;

const CHECK_SELECTION: &str =
    "check remote_id, groups, allowed_sources, ike_proposals and the order of the connections";
const KEEP_RESTRICTED: &str = "restrict or remove the connection that these peers get instead, or disable their own connection and keep it";

impl Consequences {
    pub(super) fn add_configured_logins(&mut self, forecast: &Forecast) {
        let (logins, is_complete) = forecast.of_configured_peers();
        for login in &logins {
            self.add_login(forecast, login);
        }

        if !is_complete {
            // A withdrawal, such as a new CRL or password, must not wait for consent.
            let mut enabled = self.change.after.connections().iter().filter(|it| !it.disabled);
            let may_admit =
                enabled.any(|it| self.change.names(it)) || self.change.names_any(group::SECTION);
            self.report.add(Consequence {
                code: FindingCode::LoginMoves,
                severity: if may_admit { Severity::Hazard } else { Severity::Warning },
                subject: "further peers".to_owned(),
                predicate:
                    "get another connection or none, because there are too many cases to try"
                        .to_owned(),
                is_certain: false,
                remedy: "change fewer connections at once, or give each an exact remote_id",
            });
        }

        // Removing a connection can tip the vote too, but a withdrawal needs no consent.
        let outvoted = forecast.outvoted();
        let is_withdrawal = !outvoted.is_empty()
            && !self.change.after.connections().iter().any(|it| self.change.names(it));
        for name in outvoted {
            self.report.add(Consequence {
                code: FindingCode::LoginLost,
                severity: if is_withdrawal { Severity::Warning } else { Severity::Hazard },
                subject: subject_of(name),
                predicate: "be refused at the next login if they also offer another connection's IKE algorithms".to_owned(),
                is_certain: false,
                remedy: "set allowed_sources or remote_addresses in the connections that have their own ike_proposals",
            });
        }
    }

    /// Records a login that differs, and returns the work units that this took.
    pub(crate) fn add_login(&mut self, forecast: &Forecast, login: &LoginChange<'_>) -> usize {
        let Self { change, report, gains } = self;
        let from = login.from.and_then(|name| change.before.connection(name));
        let to = login.to.and_then(|name| change.after.connection(name));
        let edited = login.from.and_then(|name| change.after.connection(name));
        let subject = match &login.party {
            Party::User(name) => setting_name(user::SECTION, name),
            Party::PeersOf(name) => subject_of(name),
            Party::Peer(identity) => format!("peer.{identity}"),
        };

        // A peer that has its own connection is not named by a second one with its identity.
        let has_own = from.is_some_and(|it| it.fixed_identity().is_some());
        let is_user = matches!(login.party, Party::User(_));
        let is_named_user = is_user && change.named.contains(&subject);
        let is_named = is_named_user || login.is_singled_out && !has_own;
        let is_regrouped = !is_user && change.names_any(group::SECTION);

        let mut add = |code, is_hazard, predicate, is_certain: bool| {
            report.add(Consequence {
                code,
                severity: if is_hazard { Severity::Hazard } else { Severity::Note },
                subject: subject.clone(),
                predicate,
                is_certain: is_certain && login.is_certain,
                remedy: if code == FindingCode::AccessWidened {
                    KEEP_RESTRICTED
                } else {
                    CHECK_SELECTION
                },
            });
        };
        let mut steps = RECORDING_STEPS;
        match (from, to) {
            (None, None) => {}
            (Some(from), None) => {
                let is_entry = has_own || matches!(login.party, Party::PeersOf(_));
                let is_withdrawn = match forecast.may_withdraw(&from.name) {
                    true => {
                        is_entry
                            || edited.is_none_or(|new| {
                                new.disabled
                                    || only_withdraws(from, new) && suits_devices(from, new)
                            })
                    }
                    false => is_regrouped && !from.admission.groups.is_empty(),
                };
                let predicate = match login.party {
                    _ if edited.is_some_and(|it| it.disabled) => {
                        format!("be refused while connection {} is disabled", quoted(&from.name))
                    }
                    Party::PeersOf(_) => {
                        "be refused at the next login with their present settings".to_owned()
                    }
                    _ => format!(
                        "be refused at the next login, instead of getting connection {}",
                        quoted(&from.name)
                    ),
                };
                add(FindingCode::LoginLost, !is_named && !is_withdrawn, predicate, true);
            }
            (None, Some(to)) => {
                let predicate =
                    format!("get connection {} at a login that is refused today", quoted(&to.name));
                match is_named_user || is_regrouped || forecast.changes(&to.name) {
                    true => add(FindingCode::LoginMoves, false, predicate, true),
                    false => add(FindingCode::AccessWidened, true, predicate, true),
                }
            }
            (Some(from), Some(to)) => {
                let moves = format!(
                    "get connection {} instead of {} at the next login",
                    quoted(&to.name),
                    quoted(&from.name)
                );
                let is_stranded = !is_named
                    && !forecast.changes(&from.name)
                    && (has_own || login.is_certain)
                    && !has_addresses_for(to, from);
                let loss =
                    if is_stranded { ", which does not have their inner addresses" } else { "" };
                add(FindingCode::LoginMoves, is_stranded, moves + loss, true);

                let gain = *gains
                    .entry([from.name.clone(), to.name.clone()])
                    .or_insert_with(|| gain_of_move(change, [from, to], &mut steps));
                let is_written_for_peer =
                    change.names(to) && invites(change.before.connection(&to.name), to);
                let is_granted = edited.is_some() && is_written_for_peer
                    || is_regrouped && !to.admission.groups.is_empty();
                if gain != Gain::None {
                    let predicate = format!(
                        "get more access, because connection {} allows more than {}",
                        quoted(&to.name),
                        quoted(&from.name)
                    );
                    add(
                        FindingCode::AccessWidened,
                        !is_named_user && !is_granted,
                        predicate,
                        gain == Gain::Certain,
                    );
                }
            }
        }
        steps
    }
}

/// Returns the access that a peer gains by moving between two connections, and adds the work to `steps`.
fn gain_of_move(change: &Change, [from, to]: [&Connection; 2], steps: &mut usize) -> Gain {
    let old = Reach::of(&change.before, from);
    match Reach::of(&change.after, to).gain_over(&old, steps) {
        // Without source NAT, every host that has a route to the peer can send to it.
        Gain::None if from.source_nat.is_on() && !to.source_nat.is_on() => Gain::Possible,
        gain => gain,
    }
}

/// Returns whether an edit says whom it locks out, as the removal of a group, a source or a CA does.
/// A new way of selecting peers also locks out those whom the operator has forgotten.
fn only_withdraws(old: &Connection, new: &Connection) -> bool {
    old.remote_identity == new.remote_identity
        && old.default_domain == new.default_domain
        && discriminant(&old.remote_auth) == discriminant(&new.remote_auth)
        && new.admission.groups.iter().all(|group| old.admission.groups.contains(group))
}

/// Returns whether the devices that are set up for `old` need no other settings for `new`.
fn suits_devices(old: &Connection, new: &Connection) -> bool {
    (&old.ike_proposals, &old.ppk, old.common) == (&new.ike_proposals, &new.ppk, new.common)
}

/// Returns whether a new or edited connection says which further peers it is for. A connection can
/// also win peers by losing a condition, or by getting the narrowest `allowed_sources`.
fn invites(old: Option<&Connection>, new: &Connection) -> bool {
    let is_selective = new.remote_identity.is_some()
        || new.common.is_some()
        || !new.admission.groups.is_empty()
        || !new.admission.allowed_sources.is_empty();
    let is_narrowed = |old: &Connection| {
        only_withdraws(old, new) && old.admission.includes_sources(&new.admission)
    };
    is_selective && !old.is_some_and(is_narrowed)
}

/// Returns whether a peer that is set up for `from` gets inner addresses in `to`.
fn has_addresses_for(to: &Connection, from: &Connection) -> bool {
    match (&from.pool, &to.pool) {
        (None, None) => from
            .remote_ts
            .iter()
            .any(|old| to.remote_ts.iter().any(|new| new.intersect(old).is_some())),
        (old, new) => old.is_some() == new.is_some(),
    }
}
