//! `holdfast sa`: lists, closes and rekeys security associations. All three subcommands select SAs
//! in the same way.

use super::refusals::of_established;
use crate::cli::answer::{Answer, Exit, Fault, Outcome};
use crate::cli::lists::{
    ListOptions, SaRows, Screen, add_peers, keep_related_sas, no_match_message,
};
use crate::cli::render::{
    Column, Table, Width, byte_count, dash, or_dash, row_count, shown_value, yes_no,
};
use crate::cli::request::{call, unexpected_response};
use crate::cli::shards::{Coverage, Row, Shards};
use crate::common::plural::counted;
use crate::common::programs::examples;
use clap::{Args, Subcommand};
use holdfast_api::{
    ChangeSas, ChangedSas, ChildSa, IkeSa, RequestKind, ResponseKind, SaChange, SaListRequest,
    Traffic,
};
use holdfast_ike::Identity;
use holdfast_member::selects_peer;
use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;

#[derive(Debug, Subcommand)]
pub(super) enum SaCommand {
    /// List the IKE SAs and Child SAs.
    ///
    /// Each Child SA row stands for an inbound and outbound pair. READY shows whether a standby
    /// could continue the SA after a failover. SEQUENCE shows the state of its sequence numbers
    /// since the last failover. Only the owner knows identities and traffic counters, which
    /// `holdfast peer list` shows on any full member.
    ///
    /// With --wide, MISSING counts packets from the peer that were lost or late, REPLAYED counts
    /// anti-replay drops, and BAD ICV counts failed integrity checks. OUT SEQ LIMIT is the end of
    /// the reserved outbound sequence numbers. Inbound sequence numbers must be above IN SEQ FLOOR.
    /// IN SEQ MARK is the highest one so far.
    #[command(after_help = examples![
        "holdfast sa list --connection people",
        "holdfast sa list --sort -bytes_in --limit 10",
    ])]
    List {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        view: ListOptions,
    },
    /// Close SAs and notify the peer, which may reconnect.
    ///
    /// Select the SAs by SPI, --peer or --connection. To preview the selection, run
    /// `holdfast sa list` with the same arguments.
    #[command(after_help = examples!["holdfast sa close --peer client@example.org", "holdfast sa close c0de0001"])]
    Close(Selection),
    /// Rekey SAs now, without interrupting their traffic.
    ///
    /// Select the SAs by SPI, --peer or --connection. To preview the selection, run
    /// `holdfast sa list` with the same arguments.
    #[command(after_help = examples!["holdfast sa rekey --connection people"])]
    Rekey(Selection),
}

/// A filter for SAs. An SA must match every argument that is given.
#[derive(Debug, Clone, Args)]
pub(super) struct Selection {
    /// The SPI of an IKE SA (16 hex digits), or the inbound SPI of a Child SA (8 hex digits).
    #[arg(value_name = "SPI")]
    spi: Option<SaSpi>,
    /// Select the SAs of the peer with this address or IKE identity.
    #[arg(long, value_name = "ADDRESS|IDENTITY")]
    peer: Option<String>,
    /// Select the SAs of this connection.
    #[arg(long, value_name = "NAME")]
    connection: Option<String>,
}

/// An SPI as shown by `holdfast sa list`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SaSpi {
    Ike(u64),
    Child(u32),
}

impl FromStr for SaSpi {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.trim_start_matches("0x");
        // Require exactly 8 or 16 digits, so that a name is not mistaken for an SPI.
        let spi = match digits.len() {
            8 => u32::from_str_radix(digits, 16).ok().map(Self::Child),
            16 => u64::from_str_radix(digits, 16).ok().map(Self::Ike),
            _ => None,
        };
        spi.ok_or("expected an SPI of 8 or 16 hex digits, as shown by `holdfast sa list`")
    }
}

impl Selection {
    const fn is_empty(&self) -> bool {
        self.spi.is_none() && self.peer.is_none() && self.connection.is_none()
    }

    /// Returns whether the shard that has refused a change with `fault` has none of these SAs.
    pub(super) fn matches_nothing(&self, socket: &Path, fault: &Fault) -> Result<bool, Fault> {
        let (mut list, _) = fetch(&Shards::one(socket, 0), 0)?;
        // Only an owner that serves its SAs knows the identities of the peers.
        let knows_peers =
            fault.exit == Exit::Failure && list.ike_sas.iter().all(|sa| !sa.identity.is_empty());
        Self { peer: self.peer.clone().filter(|_| knows_peers), ..self.clone() }.pick(&mut list);
        Ok(list.ike_sas.is_empty())
    }

    /// Builds the request to close or rekey the selected SAs. An empty selection is a usage error.
    fn request(self, change: SaChange) -> Result<RequestKind, Fault> {
        if self.is_empty() {
            return Err(Fault::usage(
                "no SAs were selected",
                "give an SPI, --peer or --connection",
            ));
        }
        let (ike_spi, child_spi) = match self.spi {
            None => (None, None),
            Some(SaSpi::Ike(spi)) => (Some(spi), None),
            Some(SaSpi::Child(spi)) => (None, Some(spi)),
        };
        Ok(RequestKind::ChangeSas(ChangeSas {
            change: change.into(),
            ike_spi,
            child_spi,
            peer: self.peer.unwrap_or_default(),
            connection: self.connection.unwrap_or_default(),
        }))
    }

    /// Removes from `list` the SAs that do not match the SPI, peer and connection filters. Returns
    /// a message if no SA matches.
    fn pick(&self, list: &mut SaRows) -> Option<String> {
        if self.is_empty() {
            return None;
        }
        let all = list.ike_sas.len();
        add_peers(list);
        list.ike_sas.retain(|sa| {
            let spis = [sa.initiator_spi, sa.responder_spi];
            self.connection.as_ref().is_none_or(|name| *name == sa.connection)
                && self.peer.as_ref().is_none_or(|name| is_peer(name, sa))
                && !matches!(self.spi, Some(SaSpi::Ike(spi)) if !spis.contains(&spi))
        });
        if let Some(SaSpi::Child(spi)) = self.spi {
            list.child_sas.retain(|child| child.inbound_spi == spi);
        }
        keep_related_sas(list, matches!(self.spi, Some(SaSpi::Child(_))));
        no_match_message(all, list.ike_sas.len(), "IKE SA")
    }
}

fn is_peer(name: &str, sa: &IkeSa) -> bool {
    let Ok(identity) = sa.identity.parse::<Identity>();
    // A standby may know the peer's address without its port.
    name == sa.peer || selects_peer(name, sa.peer.parse().ok(), &sa.identity, identity.has_domain())
}

/// Runs a `holdfast sa` subcommand.
pub(super) fn run(shards: &Shards, command: SaCommand, screen: &mut Screen<'_>) -> Outcome {
    let socket = &shards.first();
    match command {
        SaCommand::List { selection, view } => {
            view.show(screen, |width| list(shards, &selection, &view, width))
        }
        SaCommand::Close(selection) => change_sas(socket, selection, SaChange::Close),
        SaCommand::Rekey(selection) => change_sas(socket, selection, SaChange::Rekey),
    }
}

fn change_sas(socket: &Path, selection: Selection, change: SaChange) -> Outcome {
    let ResponseKind::ChangedSas(changed) = call(socket, selection.request(change)?)? else {
        return Err(unexpected_response());
    };
    Answer::new(changed_sas(&changed), &changed)
}

fn fetch(shards: &Shards, limit: u64) -> Result<(SaRows, Coverage), Fault> {
    let request = RequestKind::SaList(SaListRequest { limit, ..SaListRequest::default() });
    let (lists, coverage) = shards.rows(|socket| match call(socket, request.clone())? {
        ResponseKind::SaList(list) => Ok(vec![list]),
        _ => Err(unexpected_response()),
    })?;
    let mut all = SaRows::default();
    for Row { shard, fields: list } in lists {
        all.ike_sas.extend(Row::all(shard, list.ike_sas));
        all.child_sas.extend(Row::all(shard, list.child_sas));
        all.ike_sas_total = all.ike_sas_total.saturating_add(list.ike_sas_total);
        all.child_sas_total = all.child_sas_total.saturating_add(list.child_sas_total);
    }
    Ok((all, coverage))
}

fn list(shards: &Shards, selection: &Selection, view: &ListOptions, width: Width) -> Outcome {
    let limit = if selection.is_empty() { view.daemon_limit() } else { 0 };
    let (mut list, coverage) = fetch(shards, limit)?;
    let nothing = selection.pick(&mut list);
    let mut picked = view.pick_sas(&mut list);
    picked.no_match = nothing.or(picked.no_match);
    Ok(picked.complete(coverage.answer(sa_list(&list, width), &list)?))
}

/// Renders the tables of IKE SAs and Child SAs.
fn sa_list(list: &SaRows, width: Width) -> String {
    let ike = Table::new(width, &list.ike_sas)
        .shard_column(|row| row.shard)
        .column(Column::Key("IKE SPI"), |sa| format!("{:016x}", sa.responder_spi))
        .column(Column::WideText("INITIATOR SPI"), |sa| format!("{:016x}", sa.initiator_spi))
        .column(Column::Text("CONNECTION"), |sa| &sa.connection)
        .column(Column::Text("PEER"), |sa| dash(&sa.peer))
        .optional()
        .column(Column::Text("IDENTITY"), |sa| dash(&sa.identity))
        .column(Column::Text("STATE"), |sa| dash(&sa.state))
        .column(Column::WideText("POLICY"), |sa| dash(shown_value("policy", &sa.policy)))
        .column(Column::Key("READY"), |sa| yes_no(sa.takeover_ready))
        .optional();
    let ike = match list.ike_sas.iter().any(|sa| !sa.groups.is_empty()) {
        true => ike.column(Column::Text("GROUPS"), |sa| sa.groups.join(", ")).optional(),
        false => ike,
    };
    let post_quantum = |sa: &IkeSa| {
        let kem = sa.proposal.split_once("ke1_").map(|(_, kem)| kem);
        kem.into_iter().chain(sa.ppk.then_some("ppk")).collect::<Vec<_>>().join("+")
    };
    let ike = match list.ike_sas.iter().any(|sa| !post_quantum(sa).is_empty()) {
        true => ike.column(Column::Text("PQ"), |sa| dash(&post_quantum(sa))),
        false => ike,
    };
    let children = child_table(list, width);
    let ready = list.child_sas.iter().filter(|sa| sa.takeover_ready).count();
    let summary = format!(
        "{}, {}, {ready} ready for failover.",
        row_count(list.ike_sas.len(), list.ike_sas_total, "IKE SA"),
        row_count(list.child_sas.len(), list.child_sas_total, "Child SA"),
    );
    let summary = summary + &of_established(&list.ike_sas, width);
    match (list.ike_sas.is_empty(), list.child_sas.is_empty()) {
        (true, true) => "No security associations.".to_owned(),
        (false, true) => format!("{}\n{summary}", ike.render()),
        (true, false) => format!("{children}\n{summary}"),
        (false, false) => format!("{}\n{children}\n{summary}", ike.render()),
    }
}

/// Renders the number of SAs that `sa close` or `sa rekey` has started to change.
fn changed_sas(changed: &ChangedSas) -> String {
    let verb = match SaChange::try_from(changed.change) {
        Ok(SaChange::Close) => "Closing",
        Ok(SaChange::Rekey) => "Rekeying",
        Err(_) => "Changing",
    };
    let counts = [(changed.ike_sas, "IKE SA"), (changed.child_sas, "Child SA")];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let counts: Vec<String> = counts.map(|(count, noun)| counted(count, noun)).collect();
    format!("{verb} {}.", counts.join(" and "))
}

fn child_table<'a>(list: &'a SaRows, width: Width) -> String {
    let count = |sa: &ChildSa, of: fn(&Traffic) -> u64| or_dash(sa.traffic.as_ref().map(of));
    let bytes = |sa: &ChildSa, of: fn(&Traffic) -> u64| {
        or_dash(sa.traffic.as_ref().map(of).map(byte_count))
    };
    // A Child SA names its parent by the local SPI, which can be either of the two.
    let parents =
        list.ike_sas.iter().flat_map(|sa| [(sa.initiator_spi, sa), (sa.responder_spi, sa)]);
    let parents: BTreeMap<_, _> = parents.map(|(spi, sa)| ((&sa.connection, spi), sa)).collect();
    let parent = |sa: &'a ChildSa| parents.get(&(&sa.connection, sa.ike_spi));

    Table::new(width, &list.child_sas)
        .shard_column(|row| row.shard)
        .column(Column::Key("SPI IN"), |sa| format!("{:08x}", sa.inbound_spi))
        .column(Column::Key("SPI OUT"), |sa| format!("{:08x}", sa.outbound_spi))
        .optional()
        .column(Column::WideText("IKE SPI"), |sa| {
            format!("{:016x}", parent(sa).map_or(sa.ike_spi, |it| it.responder_spi))
        })
        .column(Column::Text("CONNECTION"), |sa| &sa.connection)
        .column(Column::Text("PEER"), |sa| &sa.peer)
        .column(Column::Text("IDENTITY"), |sa| {
            dash(parent(sa).map_or("", |it| it.identity.as_str()))
        })
        .column(Column::Text("CIPHER"), |sa| &sa.suite)
        .optional()
        .column(Column::WideText("MODE"), |sa| dash(&sa.mode))
        .column(Column::Number("IN"), |sa| bytes(sa, |traffic| traffic.octets_in))
        .column(Column::Number("OUT"), |sa| bytes(sa, |traffic| traffic.octets_out))
        .column(Column::WideText("LOCAL TS"), |sa| sa.local_ts.join(" "))
        .column(Column::WideText("REMOTE TS"), |sa| sa.remote_ts.join(" "))
        .column(Column::WideNumber("PACKETS IN"), |sa| count(sa, |traffic| traffic.packets_in))
        .column(Column::WideNumber("PACKETS OUT"), |sa| count(sa, |traffic| traffic.packets_out))
        .column(Column::WideNumber("MISSING"), |sa| count(sa, |traffic| traffic.missing))
        .column(Column::WideNumber("REPLAYED"), |sa| count(sa, |traffic| traffic.replayed.into()))
        .column(Column::WideNumber("BAD ICV"), |sa| count(sa, |traffic| traffic.forged.into()))
        .column(Column::WideNumber("OTHER DROPS"), |sa| count(sa, |traffic| traffic.refused.into()))
        .column(Column::WideNumber("OUT SEQ LIMIT"), |sa| sa.outbound_granted_end)
        .column(Column::WideNumber("IN SEQ FLOOR"), |sa| sa.inbound_floor)
        .column(Column::WideNumber("IN SEQ MARK"), |sa| sa.inbound_horizon)
        .column(Column::WideText("POLICY"), |sa| dash(shown_value("policy", &sa.policy)))
        .column(Column::Text("SEQUENCE"), |sa| dash(&sa.continuity))
        .optional()
        .column(Column::Key("READY"), |sa| yes_no(sa.takeover_ready))
        .optional()
        .column(Column::WideText("NOT READY BECAUSE"), |sa| &sa.takeover_reason)
        .render()
}
