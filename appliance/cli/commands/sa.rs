//! `holdfast sa`: lists, closes and rekeys security associations. All three subcommands select SAs
//! in the same way.

use crate::cli::answer::{Answer, Exit, Fault};
use crate::cli::lists::{Screen, View, add_peers, nothing, relate};
use crate::cli::render::Width;
use crate::cli::request;
use crate::common::programs::examples;
use clap::{Args, Subcommand};
use holdfast_api::{ChangeSas, IkeSa, RequestKind, ResponseKind, SaChange, SaList, SaListRequest};
use std::net::SocketAddr;
use std::path::Path;
use std::str::FromStr;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SaCommand {
    /// List the IKE SAs and Child SAs.
    ///
    /// Each Child SA row stands for an inbound and outbound pair. READY shows whether a standby
    /// could continue the SA after a failover. SEQUENCE shows the state of its sequence numbers
    /// since the last failover. Only the owner knows identities and traffic counters.
    ///
    /// With --wide, MISSING counts packets from the peer that were lost or late, REPLAYED counts
    /// anti-replay drops, and BAD ICV counts failed integrity checks. OUT SEQ LIMIT is the end of
    /// the reserved outbound sequence numbers. Inbound sequence numbers must be above IN SEQ FLOOR
    /// and at most IN SEQ LIMIT.
    #[command(after_help = examples![
        "holdfast sa list --connection road",
        "holdfast sa list --sort -bytes_in --limit 10",
    ])]
    List {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        view: View,
    },
    /// Close SAs and notify the peer, which may reconnect.
    ///
    /// Select the SAs by SPI, --peer or --connection, and run this command on the owner. To preview
    /// the selection, run `holdfast sa list` with the same arguments.
    #[command(after_help = examples!["holdfast sa close --peer client@example.org", "holdfast sa close c0de0001"])]
    Close(Selection),
    /// Rekey SAs now, without interrupting their traffic.
    ///
    /// Select the SAs by SPI, --peer or --connection, and run this command on the owner. To preview
    /// the selection, run `holdfast sa list` with the same arguments.
    #[command(after_help = examples!["holdfast sa rekey --connection road"])]
    Rekey(Selection),
}

/// Which SAs are meant: those of which all that is said is true.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Selection {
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

    /// Builds the request to close or rekey the selected SAs. An empty selection is a usage error.
    fn order(self, change: SaChange) -> Result<RequestKind, Fault> {
        if self.is_empty() {
            return Err(Fault {
                exit: Exit::Usage,
                message: "no SAs were selected".to_owned(),
                next_action: "give an SPI, --peer or --connection".to_owned(),
            });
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

    /// Removes the SAs that are not selected from `list`. Returns a message if no SA matches.
    fn pick(&self, list: &mut SaList) -> Option<String> {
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
        relate(list, matches!(self.spi, Some(SaSpi::Child(_))));
        nothing(all, list.ike_sas.len(), "IKE SA")
    }
}

fn is_peer(name: &str, sa: &IkeSa) -> bool {
    let address = sa.peer.parse().map(|end: SocketAddr| end.ip());
    name == sa.identity || name == sa.peer || address.is_ok_and(|it| name.parse() == Ok(it))
}

/// Runs a `holdfast sa` subcommand.
pub(in crate::cli) fn run(
    socket: &Path,
    command: SaCommand,
    width: Width,
    screen: &mut Screen<'_>,
) -> Result<Answer, Fault> {
    match command {
        SaCommand::Close(selection) => {
            request::member(socket, selection.order(SaChange::Close)?, width)
        }
        SaCommand::Rekey(selection) => {
            request::member(socket, selection.order(SaChange::Rekey)?, width)
        }
        SaCommand::List { selection, view } => {
            let limit = if selection.is_empty() { view.daemon_limit() } else { 0 };
            let request = SaListRequest { limit, ..SaListRequest::default() };
            let pick = |answer: &mut ResponseKind| {
                let nothing = match answer {
                    ResponseKind::SaList(list) => selection.pick(list),
                    _ => None,
                };
                let mut picked = view.pick(answer);
                picked.nothing = nothing.or(picked.nothing);
                picked
            };
            let kind = RequestKind::SaList(request);
            view.show(screen, || request::list(socket, kind.clone(), width, pick))
        }
    }
}
