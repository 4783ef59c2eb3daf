//! Transport mode (RFC 7296 section 1.3.1), in which a Child SA protects the traffic between two
//! hosts and its selectors are their two addresses.
//!
//! A NAT rewrites these addresses in IP headers, but not in Traffic Selector payloads. Each end
//! therefore substitutes the addresses that it observes for the addresses in the payloads (section
//! 2.23.1), and stores the resulting checksum correction for inbound packets.
//!
//! ```text
//!   client IP1 --- NAT --- IPN1 ----------------- IP2 server
//!
//!   TSi = IP1, TSr = IP2       ------->           IPN1, IP2: looked up, recorded, and answered
//!   IP1, IP2: recorded         <-------           TSi = IPN1, TSr = IP2
//! ```

use std::net::IpAddr;

use holdfast_ipsec::{AddressRange, Mode, Selectors, TrafficSelector, narrow};

use crate::codec::{Chain, Malformed, Notify, NotifyType, Payloads, parse_selectors};
use crate::context::Settings;
use crate::exchanges::rekey_child::accepted_selectors;
use crate::persist::record::{Read, RecordReader, RecordWriter};
use crate::policy::config::Connection;
use crate::sa::{IkeSa, Path, SaTable};

/// The mode (tunnel or transport) and the traffic selectors of a Child SA.
pub(crate) type ModeAndSelectors = (Mode, Selectors);

/// The traffic selectors of one end of a transport mode SA after NAT address substitution, and the
/// original address that the peer sent for that end.
struct Side {
    selectors: Vec<TrafficSelector>,
    original: IpAddr,
}

impl Side {
    /// Maps the transport mode selectors that the peer sent for one host to that host's observed
    /// address `seen`. Returns `None` if the selectors do not describe that host.
    fn of(offered: &[TrafficSelector], translated: bool, seen: IpAddr) -> Option<Self> {
        if !translated {
            let host = TrafficSelector::any_of(AddressRange::only(seen));
            let selectors: Vec<_> = offered.iter().filter_map(|own| own.intersect(&host)).collect();
            return (!selectors.is_empty()).then_some(Self { selectors, original: seen });
        }
        let original = offered.first()?.addresses.first();
        // "It MUST use exactly one IP address in the TSi and TSr payloads."
        let is_it = |selector: &TrafficSelector| selector.addresses == AddressRange::only(original);
        if original.is_ipv4() != seen.is_ipv4() || !offered.iter().all(is_it) {
            return None;
        }
        let addresses = AddressRange::only(seen);
        let here = |offered: &TrafficSelector| TrafficSelector { addresses, ..*offered };
        Some(Self { selectors: offered.iter().map(here).collect(), original })
    }
}

impl IkeSa {
    /// Negotiates transport mode if the peer requests it, the connection allows it, and the
    /// selectors match the two hosts. Returns `None` if tunnel mode must be used instead.
    pub(crate) fn agree_transport(
        &self,
        settings: &Settings,
        sas: &SaTable,
        connection: &Connection,
        contents: &Payloads<'_>,
    ) -> Result<Option<ModeAndSelectors>, Malformed> {
        if !connection.transport || !asks_for_transport(contents) {
            return Ok(None);
        }
        let (ts_i, ts_r) = contents.selectors()?;
        let sides = self.sides(settings, &parse_selectors(ts_r)?, &parse_selectors(ts_i)?);
        let Some((mode, offered)) = sides else { return Ok(None) };
        let selectors = Selectors {
            local: narrow(&offered.local, &connection.local_ts),
            remote: narrow(&offered.remote, &connection.remote_ts),
        };
        let nothing = selectors.local.is_empty() || selectors.remote.is_empty();
        let agreed = !nothing && !sas.conflicts_behind_nat(self, &selectors);
        Ok(agreed.then_some((mode, selectors)))
    }

    /// Returns the mode and selectors that the peer accepted for a Child SA that we requested with
    /// the remote selectors `asked`. A peer that declines transport mode creates the SA in tunnel
    /// mode.
    pub(crate) fn accepted_coverage(
        &self,
        settings: &Settings,
        sas: &SaTable,
        connection: &Connection,
        contents: &Payloads<'_>,
        asked: &[TrafficSelector],
    ) -> Result<ModeAndSelectors, Malformed> {
        let coverage = if asks_for_transport(contents) {
            let (ts_i, ts_r) = contents.selectors()?;
            let sides = self.sides(settings, &parse_selectors(ts_i)?, &parse_selectors(ts_r)?);
            let is_allowed = |(_, selectors): &ModeAndSelectors| connection.covers(selectors);
            sides.filter(is_allowed).ok_or(Malformed::Value)?
        } else {
            (Mode::Tunnel, accepted_selectors(connection, contents)?)
        };
        // A response with wider or different selectors must not claim another peer's addresses.
        let remote = &coverage.1.remote;
        let left = sas.available_selectors(settings, self, connection, remote.clone(), asked);
        if left == *remote { Ok(coverage) } else { Err(Malformed::Value) }
    }

    /// Returns the transport mode selectors of both hosts after NAT address substitution, or `None`
    /// if a side cannot be mapped to a single host.
    fn sides(
        &self,
        settings: &Settings,
        local: &[TrafficSelector],
        remote: &[TrafficSelector],
    ) -> Option<ModeAndSelectors> {
        let peer = self.path.remote.ip();
        let seen = [peer, settings.config.local_end(self.path).ip()];
        let remote = Side::of(remote, self.nat.remote, seen[0])?;
        let local = Side::of(local, self.nat.local, seen[1])?;
        let mode = Mode::transport([remote.original, local.original], seen);
        Some((mode, Selectors { local: local.selectors, remote: remote.selectors }))
    }
}

impl SaTable {
    /// Returns whether another peer behind the same NAT has a transport mode Child SA that overlaps
    /// `wanted`. One of the two peers would then receive the other's replies (RFC 3948 section
    /// 5.2).
    fn conflicts_behind_nat(&self, sa: &IkeSa, wanted: &Selectors) -> bool {
        let overlap = |a: &[TrafficSelector], b: &[TrafficSelector]| {
            a.iter().any(|a| b.iter().any(|b| a.intersect(b).is_some()))
        };
        sa.nat.remote
            && self
                .at(sa.path.remote.ip())
                .filter(|other| other.authenticated.identity() != sa.authenticated.identity())
                .flat_map(|other| other.children.values())
                .filter(|child| child.parameters.mode.is_transport())
                .map(|child| &child.parameters.selectors)
                .any(|theirs| {
                    overlap(&theirs.local, &wanted.local) && overlap(&theirs.remote, &wanted.remote)
                })
    }
}

impl Settings {
    /// Returns whether the selectors cover only the two endpoints of `path`, so that transport mode
    /// can be used.
    pub(crate) fn is_between_hosts(&self, selectors: &Selectors, path: Path) -> bool {
        let all = |side: &[TrafficSelector], host| {
            side.iter().all(|selector| selector.addresses == AddressRange::only(host))
        };
        all(&selectors.local, self.config.local_end(path).ip())
            && all(&selectors.remote, path.remote.ip())
    }
}

/// Returns whether a Child SA request asks for transport mode, or a response accepts it.
pub(crate) fn asks_for_transport(contents: &Payloads<'_>) -> bool {
    contents.notify(NotifyType::USE_TRANSPORT_MODE).is_some()
}

/// Appends a USE_TRANSPORT_MODE notification, which requests or accepts transport mode.
pub(crate) fn use_transport(chain: &mut Chain) {
    chain.notify(&Notify::new(NotifyType::USE_TRANSPORT_MODE, &[]));
}

impl RecordWriter {
    /// Writes the mode (tunnel or transport) of each Child SA to an IKE SA's record, in SPI order.
    pub(crate) fn modes(&mut self, sa: &IkeSa) {
        for child in sa.children.values() {
            match child.parameters.mode {
                Mode::Tunnel => self.writer.u8(0),
                Mode::Transport { checksum_change } => self.writer.u8(1).u16(checksum_change),
            };
        }
    }
}

impl RecordReader<'_> {
    /// Reads the mode (tunnel or transport) of each Child SA from an IKE SA's record, as
    /// [`RecordWriter::modes`] wrote them.
    pub(crate) fn modes(&mut self, sa: &mut IkeSa) -> Read<()> {
        for child in sa.children.values_mut() {
            child.parameters.mode = if self.flag()? {
                Mode::Transport { checksum_change: self.cursor.u16()? }
            } else {
                Mode::Tunnel
            };
        }
        Ok(())
    }
}
