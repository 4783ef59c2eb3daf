//! The messages between replicators. After the first byte, every field is a protobuf varint.
//!
//! ```text
//!   message  'M' term serial kind body
//!   body     0 (probe) | 1 (read) version | 2 (update) process delta | 3 (reply) process version [delta]
//!            | 4 (update) process base version, new version, length, increments, changes
//!   version  term batch
//!   delta    base version, new version, changes up to the end of the message
//!   change   2 * slot, mark | 2 * slot + 1, SA, mark
//! ```

use crate::increments::Increments;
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
    /// Reports the sender's version. The delta answers a read, and has no increments.
    Reply { process: u64, version: Version, delta: Option<Delta> },
}

impl Message {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(64);
        bytes.push(FIRST_BYTE);
        put(&mut bytes, &[self.term, self.serial]);
        let (fields, delta): (&[u64], _) = match &self.body {
            Body::Probe => (&[0], None),
            Body::Read(version) => (&[1, version.term, version.batch], None),
            Body::Update(process, delta) if delta.increments.is_empty() => {
                (&[2, *process], Some(delta))
            }
            Body::Update(process, delta) => (&[4, *process], Some(delta)),
            Body::Reply { process, version, delta } => {
                (&[3, *process, version.term, version.batch], delta.as_ref())
            }
        };
        put(&mut bytes, fields);
        delta.into_iter().for_each(|delta| put_delta(&mut bytes, delta));
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes.strip_prefix(&[FIRST_BYTE])?);
        let (term, serial) = (reader.number()?, reader.number()?);
        let body = match reader.number()? {
            0 => Body::Probe,
            1 => Body::Read(reader.version()?),
            kind @ (2 | 4) => {
                let (process, delta) = (reader.number()?, reader.delta(kind == 4)?);
                (delta.version.term == term).then_some(Body::Update(process, delta))?
            }
            3 => Body::Reply {
                process: reader.number()?,
                version: reader.version()?,
                delta: if reader.0.is_empty() { None } else { Some(reader.delta(false)?) },
            },
            _ => return None,
        };
        Some(Self { term, serial, body })
    }
}

fn put(bytes: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|number| encode_varint(*number, bytes));
}

fn put_delta(bytes: &mut Vec<u8>, Delta { base, version, changes, increments }: &Delta) {
    put(bytes, &[base.term, base.batch, version.term, version.batch]);

    if !increments.is_empty() {
        put(bytes, &[increments.bytes().len() as u64]);
        bytes.extend_from_slice(increments.bytes());
    }

    for &Change { slot, sa, mark } in changes {
        match sa {
            None => put(bytes, &[2 * slot as u64, mark]),
            Some(sa) => put(bytes, &[2 * slot as u64 + 1, sa.0, mark]),
        }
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

    fn increments(&mut self) -> Option<Increments> {
        let length = usize::try_from(self.number()?).ok()?;
        Increments::parse(self.0.split_off(..length)?)
    }

    fn delta(&mut self, has_increments: bool) -> Option<Delta> {
        let (base, version) = (self.version()?, self.version()?);
        let increments = if has_increments { self.increments()? } else { Increments::default() };

        let mut changes = Vec::new();
        while !self.0.is_empty() {
            let head = self.number()?;
            let slot = usize::try_from(head / 2).ok().filter(|slot| *slot < SLOTS_MAX)?;
            let sa = if head % 2 == 1 { Some(SaId(self.number()?)) } else { None };
            changes.push(Change { slot, sa, mark: self.number()? });
        }
        Some(Delta { base, version, changes, increments })
    }
}
