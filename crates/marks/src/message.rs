//! The messages between replicators. After the first byte, every field is a protobuf varint.
//!
//! ```text
//!   message  'M' term serial kind body
//!   body     0 (probe) | 1 (read) version | 2 (update) process delta | 3 (reply) process version [delta]
//!   version  term batch
//!   delta    base version, new version, changes up to the end of the message
//!   change   2 * slot, mark | 2 * slot + 1, SA, mark
//! ```

use crate::table::{Change, Delta, SLOTS_MAX, Version};
use holdfast_ipsec::SaId;
use prost::encoding::{decode_varint, encode_varint};

const FIRST_BYTE: u8 = b'M';

/// The length of the longest message, which has a full table.
pub const MESSAGE_BYTES_MAX: usize = 128 + 24 * SLOTS_MAX;

/// Returns whether a message from another member is meant for the replicator.
pub fn is_message(bytes: &[u8]) -> bool {
    bytes.first() == Some(&FIRST_BYTE)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    /// The leader's term.
    pub(crate) term: u64,
    /// The number of the request, which its reply repeats.
    pub(crate) serial: u64,
    pub(crate) body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    /// Asks only for a reply.
    Probe,
    /// Asks for the receiver's table if it is newer than this version.
    Read(Version),
    /// Changes the table of the given process. A later process of that member must not use it,
    /// because it may be older than what the earlier process has acknowledged.
    Update(u64, Delta),
    Reply {
        process: u64,
        version: Version,
        delta: Option<Delta>,
    },
}

impl Message {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(64);
        bytes.push(FIRST_BYTE);
        let mut put =
            |numbers: &[u64]| numbers.iter().for_each(|it| encode_varint(*it, &mut bytes));
        put(&[self.term, self.serial]);
        let (fields, delta): (&[u64], _) = match &self.body {
            Body::Probe => (&[0], None),
            Body::Read(version) => (&[1, version.term, version.batch], None),
            Body::Update(process, delta) => (&[2, *process], Some(delta)),
            Body::Reply { process, version, delta } => {
                (&[3, *process, version.term, version.batch], delta.as_ref())
            }
        };
        put(fields);
        if let Some(Delta { base, version, changes }) = delta {
            put(&[base.term, base.batch, version.term, version.batch]);
            for &Change { slot, sa, mark } in changes {
                match sa {
                    None => put(&[2 * slot as u64, mark]),
                    Some(sa) => put(&[2 * slot as u64 + 1, sa.0, mark]),
                }
            }
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes.strip_prefix(&[FIRST_BYTE])?);
        let (term, serial) = (reader.number()?, reader.number()?);
        let body = match reader.number()? {
            0 => Body::Probe,
            1 => Body::Read(reader.version()?),
            2 => {
                Body::Update(reader.number()?, reader.delta().filter(|it| it.version.term == term)?)
            }
            3 => Body::Reply {
                process: reader.number()?,
                version: reader.version()?,
                delta: if reader.0.is_empty() { None } else { Some(reader.delta()?) },
            },
            _ => return None,
        };
        Some(Self { term, serial, body })
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn number(&mut self) -> Option<u64> {
        decode_varint(&mut self.0).ok()
    }

    fn version(&mut self) -> Option<Version> {
        Some(Version { term: self.number()?, batch: self.number()? })
    }

    fn delta(&mut self) -> Option<Delta> {
        let (base, version, mut changes) = (self.version()?, self.version()?, Vec::new());
        while !self.0.is_empty() {
            let head = self.number()?;
            let slot = usize::try_from(head / 2).ok().filter(|slot| *slot < SLOTS_MAX)?;
            let sa = if head % 2 == 1 { Some(SaId(self.number()?)) } else { None };
            changes.push(Change { slot, sa, mark: self.number()? });
        }
        Some(Delta { base, version, changes })
    }
}
