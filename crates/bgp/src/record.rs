//! The state from which a successor resumes a session. `docs/contributing/formats.md` has the
//! layout.

use crate::message::{self, open::Terms};
use crate::session::connection::{Connection, MAX_QUEUE, Phase};
use crate::step::Families;
use crate::tcp::{Handshake, Tcp, Volatile};
use holdfast_packet::Nanos;
use std::net::{IpAddr, SocketAddr};

const VERSION: u8 = 1;
/// A session has a second connection only until an OPEN decides between the two.
const MAX_CONNECTIONS: usize = 2;
/// The length of the longest record. Only one connection can have more than an OPEN to send.
pub const MAX_RECORD_LEN: usize = MAX_QUEUE + MAX_CONNECTIONS * (message::MAX_LEN + 256);

/// The error for a record that cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the record of the BGP session is damaged, or was written by a later release")]
pub struct BadRecord;

#[derive(Debug, Default)]
pub(crate) struct Record {
    /// The value of `Config::fingerprint` for the connections.
    pub(crate) fingerprint: [u8; 8],
    /// No segment has a higher TCP timestamp.
    pub(crate) timestamp_ceiling: u32,
    /// The families with routes from before the neighbour's restart.
    pub(crate) stale: Families,
    pub(crate) stale_until: Nanos,
    pub(crate) connections: Vec<Connection>,
}

impl Record {
    pub(crate) fn encode(&self, now: Nanos) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.extend(self.fingerprint);
        out.extend(self.timestamp_ceiling.to_be_bytes());
        out.push(self.stale.0);
        out.extend((self.stale_until.ms_since(now) as u32).to_be_bytes());
        for connection in self.connections.iter().filter(|connection| connection.is_recorded()) {
            encode_connection(connection, &mut out);
        }
        out
    }

    pub(crate) fn decode(now: Nanos, bytes: &[u8]) -> Result<Self, BadRecord> {
        let mut reader = Reader(bytes);
        if reader.u8()? != VERSION {
            return Err(BadRecord);
        }
        let mut record = Self {
            fingerprint: reader.array()?,
            timestamp_ceiling: reader.u32()?,
            stale: Families(reader.u8()?),
            stale_until: now.plus_ms(reader.u32()?.into()),
            connections: Vec::new(),
        };
        while !reader.0.is_empty() && record.connections.len() < MAX_CONNECTIONS {
            record.connections.push(reader.connection(now)?);
        }
        if reader.0.is_empty() { Ok(record) } else { Err(BadRecord) }
    }
}

fn encode_connection(connection: &Connection, out: &mut Vec<u8>) {
    out.push(match connection.phase {
        Phase::Connect => 0,
        Phase::OpenSent => 1,
        Phase::OpenConfirm(_) => 2,
        Phase::Established { has_sent_end_of_rib, .. } => 3 + u8::from(has_sent_end_of_rib),
    });
    if let Some(terms) = connection.terms() {
        out.extend(terms.asn.to_be_bytes());
        out.extend(terms.id.octets());
        out.extend([terms.families.0, terms.has_long_asns.into(), terms.has_refresh.into()]);
        out.extend(terms.restart_time_s.to_be_bytes());
        out.extend([terms.graceful.0, terms.preserved.0]);
    }
    let tcp = &connection.tcp;
    for endpoint in [tcp.local, tcp.remote] {
        match endpoint.ip() {
            IpAddr::V4(address) => out.extend([4].into_iter().chain(address.octets())),
            IpAddr::V6(address) => out.extend([6].into_iter().chain(address.octets())),
        }
        out.extend(endpoint.port().to_be_bytes());
    }
    out.extend(tcp.unacknowledged.to_be_bytes());
    out.extend(tcp.expected.to_be_bytes());
    out.extend(tcp.remote_window.to_be_bytes());
    out.extend(tcp.remote_mss.to_be_bytes());
    out.push(tcp.echo.is_some().into());
    out.extend(tcp.echo.unwrap_or_default().to_be_bytes());
    for bytes in [&tcp.queue, &connection.input] {
        out.extend((bytes.len() as u16).to_be_bytes());
        out.extend(bytes);
    }
    out.extend(connection.hold_time_s.to_be_bytes());
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn connection(&mut self, now: Nanos) -> Result<Connection, BadRecord> {
        let phase = match self.u8()? {
            0 => Phase::Connect,
            1 => Phase::OpenSent,
            2 => Phase::OpenConfirm(self.terms()?),
            3 => Phase::Established { terms: self.terms()?, has_sent_end_of_rib: false },
            4 => Phase::Established { terms: self.terms()?, has_sent_end_of_rib: true },
            _ => return Err(BadRecord),
        };
        let tcp = Tcp {
            handshake: match phase {
                Phase::Connect => Handshake::SynReceived,
                _ => Handshake::Done,
            },
            local: self.endpoint()?,
            remote: self.endpoint()?,
            unacknowledged: self.u32()?,
            expected: self.u32()?,
            remote_window: self.u16()?,
            remote_mss: self.u16()?,
            echo: (self.u8()? != 0).then_some(self.u32()?),
            queue: self.bytes(MAX_QUEUE)?,
            volatile: Volatile::default(),
        };
        let (input, hold_time_s) = (self.bytes(message::MAX_LEN)?, self.u16()?);
        Ok(Connection { phase, input, hold_time_s, ..Connection::new(now, tcp) })
    }

    fn terms(&mut self) -> Result<Terms, BadRecord> {
        Ok(Terms {
            asn: self.u32()?,
            id: self.u32()?.into(),
            families: Families(self.u8()?),
            has_long_asns: self.u8()? != 0,
            has_refresh: self.u8()? != 0,
            restart_time_s: self.u16()?,
            graceful: Families(self.u8()?),
            preserved: Families(self.u8()?),
        })
    }

    fn endpoint(&mut self) -> Result<SocketAddr, BadRecord> {
        match self.u8()? {
            4 => Ok((self.array::<4>()?, self.u16()?).into()),
            6 => Ok((self.array::<16>()?, self.u16()?).into()),
            _ => Err(BadRecord),
        }
    }

    fn bytes(&mut self, limit: usize) -> Result<Vec<u8>, BadRecord> {
        let bytes = message::take_value(&mut self.0, true);
        Ok(bytes.filter(|bytes| bytes.len() <= limit).ok_or(BadRecord)?.to_vec())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], BadRecord> {
        self.0.split_off(..N).and_then(|bytes| bytes.try_into().ok()).ok_or(BadRecord)
    }

    fn u8(&mut self) -> Result<u8, BadRecord> {
        self.array().map(u8::from_be_bytes)
    }

    fn u16(&mut self) -> Result<u16, BadRecord> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Result<u32, BadRecord> {
        self.array().map(u32::from_be_bytes)
    }
}
