//! Serialization of an IKE SA for the replicated record. The record has everything a new owner (the
//! active node after a failover) needs to resume each exchange at the same point. Its first two
//! bytes are the format version.
//!
//! Deadlines are stored as milliseconds from now, because each member has its own clock. A failover
//! can therefore extend a lifetime by the time since the last change, but never shortens it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use holdfast_crypto::{
    AeadAlgorithm, BlockMode, Composition, Group, IntegrityAlgorithm, Kem, PrfAlgorithm,
    PrivateKey, SecretBytes,
};
use holdfast_ipsec::{
    AddressRange, ChildSaParameters, Encapsulation, Mode, SaKey, Selectors, Spi, TrafficSelector,
};
use holdfast_packet::Nanos;

use crate::IkeSpi;
use crate::addressing::nat::Nat;
use crate::codec::{Cursor, Malformed, Writer};
use crate::exchanges::auth::Authenticated;
use crate::exchanges::initiate::Initiation;
use crate::exchanges::rekey_child::{ChildRekey, is_closing};
use crate::exchanges::rekey_ike::IkeRekey;
use crate::failover::counter_sync::{MessageIdSync, SyncState};
use crate::failover::stale_records::{MessageIdState, Recovery};
use crate::policy::algorithm::{ChildSuite, IkeEncryption, IkeSuite};
use crate::policy::config::Identity;
use crate::sa::encryption::IvCounter;
use crate::sa::half_open::HalfOpen;
use crate::sa::keys::IkeKeys;
use crate::sa::lifetime::Lifetime;
use crate::sa::window::Window;
use crate::sa::{
    Child, ChildPhase, Collision, IkeSa, IkeSaParams, Outstanding, Path, Pending, Phase, Task,
};

pub(crate) use crate::persist::eap_login::encode_eap_login;
pub(crate) use crate::persist::initiation::encode_initiation;

/// The oldest version of the record format. Initiations and EAP logins still have it. Version 3 adds
/// a request type, and is read in the same way.
pub(crate) const VERSION: u16 = 2;
/// The version that appends the mode of each Child SA.
const VERSION_4: u16 = 4;
/// The version that also appends the fingerprint of the peer's key.
const VERSION_5: u16 = 5;
/// The version that has the layout of version 5, and marks an IKE SA whose peer may send requests with
/// higher Message IDs than the record expects.
const VERSION_6: u16 = 6;
/// The current version for established IKE SAs, which appends optional fields to version 5.
const VERSION_7: u16 = 7;
/// The version that has the layout of version 7, and marks an IKE SA whose peer is unresponsive.
const VERSION_8: u16 = 8;
/// A marker in a serialized IKE SA that stands in place of an IPv4 range and means that an IPv6
/// range follows. It is unambiguous because it is an empty range, and empty ranges are never
/// written.
const IPV6_FOLLOWS: (Ipv4Addr, Ipv4Addr) = (Ipv4Addr::BROADCAST, Ipv4Addr::UNSPECIFIED);
/// A marker in a serialized IKE SA that stands in place of an IPv4 host address and means that an
/// IPv6 address follows. No host has this address.
const IPV6_HOST_FOLLOWS: Ipv4Addr = Ipv4Addr::BROADCAST;
/// The maximum number of items in any list of a serialized IKE SA record, far more than a real IKE
/// SA has.
const ITEMS_MAX: u32 = 4096;

pub(crate) type Read<T> = Result<T, Malformed>;

/// Serializes an established IKE SA.
pub(crate) fn encode(now: Nanos, sa: &IkeSa) -> SecretBytes {
    let mut out = RecordWriter { now, writer: Writer::with_capacity(size_estimate(sa)) };
    let version = if sa.is_unresponsive() { VERSION_8 } else { VERSION_7 };
    out.writer.u16(version).u8(KIND_SA);
    out.identity(sa);
    out.suite(&sa.suite);
    out.keys(&sa.keys);
    sa.iv_counter.write(&mut out);
    out.writer.u32(sa.window.expected_request()).u32(sa.window.next_request());
    out.messages(sa.window.last_response());
    out.writer.u8(match sa.phase {
        Phase::Established => 0,
        Phase::Replaced => 1,
        Phase::Closing => 2,
    });
    sa.lifetime
        .write(&mut out, sa.phase == Phase::Established && sa.tasks.contains(&Task::RekeyIke));
    out.writer.u32(u32::try_from(sa.children.len()).unwrap_or(u32::MAX));
    for (spi, child) in &sa.children {
        out.child(child, sa.tasks.contains(&Task::RekeyChild(*spi)));
    }
    // A Message ID search is stored with the optional fields at the end.
    out.outstanding(sa.outstanding.as_deref().filter(|_| !sa.recovery.is_lost()));
    sa.sync.write(&mut out);
    out.modes(sa);
    out.bytes(sa.authenticated.key_fingerprint.as_ref().map_or(&[][..], SecretBytes::as_bytes));
    out.extras(sa);
    SecretBytes::new(out.writer.into_bytes())
}

/// Returns whether the record of an IKE SA says that its peer has stopped answering.
#[must_use]
pub fn is_unresponsive(record: &[u8]) -> bool {
    record.starts_with(&VERSION_8.to_be_bytes())
}

/// Returns whether the record of an IKE SA says that the gateway is deleting that SA.
#[must_use]
pub fn is_being_deleted(record: &[u8]) -> bool {
    peek(record).is_some_and(|sa| sa.phase == Phase::Closing)
}

/// Returns whether the record of an IKE SA says that the gateway is deleting the Child SA `inbound`.
#[must_use]
pub fn is_child_being_deleted(record: &[u8], inbound: Spi) -> bool {
    peek(record).is_some_and(|sa| is_closing(&sa, inbound))
}

/// Decodes an established IKE SA up to its outstanding request, whose private key is slow to restore.
fn peek(record: &[u8]) -> Option<IkeSa> {
    let mut cursor = Cursor::new(record);
    let (Ok(VERSION..=VERSION_8), Ok(KIND_SA)) = (cursor.u16(), cursor.u8()) else { return None };
    RecordReader { now: Nanos::ZERO, cursor }.sa_before_request(IkeSpi(0)).ok()
}

/// Deserializes the replicated record of an IKE SA. Any outstanding request is due for
/// retransmission immediately.
///
/// # Errors
/// Returns a sentence fragment for the operator if the record is empty, damaged or in an unknown
/// format.
pub(crate) fn decode(now: Nanos, spi: IkeSpi, bytes: &[u8]) -> Result<Record, &'static str> {
    let mut cursor = Cursor::new(bytes);
    let version = match cursor.u16() {
        Ok(version @ VERSION..=VERSION_8) => version,
        Ok(_) => return Err("in the format of another Holdfast version"),
        Err(_) => return Err("empty"),
    };
    let mut input = RecordReader { now, cursor };
    let record = input.record(spi, version).map_err(|_| "damaged")?;
    input.cursor.finish().map_err(|_| "damaged")?;
    Ok(record)
}

/// The content of a decoded IKE SA record: an established SA, an SA being initiated or an EAP
/// login.
#[derive(Debug)]
pub(crate) enum Record {
    /// The decoded record holds an established IKE SA.
    Sa(Box<IkeSa>),
    /// The decoded replicated record holds an IKE SA that the gateway is still initiating.
    Initiation(Box<Initiation>),
    /// The decoded record holds a half-open IKE SA whose peer is authenticating with EAP.
    EapLogin(Box<HalfOpen>),
}

impl Record {
    fn of_sa(sa: IkeSa) -> Self {
        #[cfg(any(test, feature = "testing"))]
        let sa = crate::testing::mutation::falsify(sa);
        Self::Sa(Box::new(sa))
    }
}

pub(crate) const KIND_SA: u8 = 0;
pub(crate) const KIND_INITIATION: u8 = 1;
pub(crate) const KIND_EAP: u8 = 2;

/// Returns an upper bound for the size of a serialized IKE SA, so that the buffer never reallocates
/// and leaves copies of keys in freed memory.
fn size_estimate(sa: &IkeSa) -> usize {
    let messages = |messages: &[Vec<u8>]| messages.iter().map(|m| m.len() + 8).sum::<usize>();
    let outstanding = sa.outstanding.as_ref().map_or(0, |o| messages(&o.messages));
    let selectors = |child: &Child| {
        let selectors = &child.parameters.selectors;
        selectors.local.len() + selectors.remote.len()
    };
    let children: usize = sa.children.values().map(|child| 512 + 48 * selectors(child)).sum();
    let login = sa.authenticated.login.as_ref().map_or(0, |login| login.evidence.variable_len());
    let plan = sa.requested_replacement().map_or(0, |it| 48 * it.selector_count());
    8192 + messages(sa.window.last_response()) + outstanding + children + login + plan
}

pub(crate) struct RecordWriter {
    pub(crate) now: Nanos,
    pub(crate) writer: Writer,
}

impl RecordWriter {
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.writer.u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX)).bytes(bytes);
    }

    pub(crate) fn messages(&mut self, messages: &[Vec<u8>]) {
        self.writer.u32(u32::try_from(messages.len()).unwrap_or(u32::MAX));
        for message in messages {
            self.bytes(message);
        }
    }

    /// Writes an optional field of an IKE SA record: a presence flag, and then the value if there
    /// is one.
    pub(crate) fn optional<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.writer.u8(value.is_some().into());
        if let Some(value) = value {
            write(self, value);
        }
    }

    pub(crate) fn deadline(&mut self, at: Option<Nanos>) {
        match at {
            None => self.writer.u8(0),
            Some(at) => self.writer.u8(1).u64(at.ms_since(self.now)),
        };
    }

    /// Writes the time of an SA's rekey. The queue of requests is not recorded, so a rekey that waits
    /// there counts as due. The next owner would otherwise let the SA expire.
    pub(crate) fn rekey_time(&mut self, at: Option<Nanos>, is_queued: bool) {
        self.deadline(if is_queued { Some(self.now) } else { at });
    }

    fn identity(&mut self, sa: &IkeSa) {
        self.writer.u64(sa.remote_spi()).u8(sa.is_original_initiator().into());
        self.bytes(&sa.authenticated.recorded_identity());
        self.bytes(sa.authenticated.connection().as_bytes());
        self.writer.u16(sa.path.local_port);
        self.endpoint(sa.path.remote);
        self.writer.u8(sa.nat.local.into()).u8(sa.nat.remote.into()).u8(sa.fragmentation.into());
    }

    pub(crate) fn host(&mut self, host: IpAddr) {
        match host {
            IpAddr::V4(address) => self.writer.bytes(&address.octets()),
            IpAddr::V6(address) => {
                self.writer.bytes(&IPV6_HOST_FOLLOWS.octets()).bytes(&address.octets())
            }
        };
    }

    pub(crate) fn endpoint(&mut self, endpoint: SocketAddr) {
        self.host(endpoint.ip());
        self.writer.u16(endpoint.port());
    }

    pub(crate) fn suite(&mut self, suite: &IkeSuite) {
        self.writer.u8(match suite.encryption {
            IkeEncryption::Gcm(algorithm) => cipher_number(algorithm),
            IkeEncryption::Cbc128 => 3,
            IkeEncryption::Cbc256 => 4,
        });
        self.writer.u8(suite.integrity.map_or(0, integrity_number));
        self.writer.u8(match suite.prf {
            PrfAlgorithm::HmacSha256 => 1,
            PrfAlgorithm::HmacSha384 => 2,
            PrfAlgorithm::HmacSha512 => 3,
            PrfAlgorithm::HmacSha1 => 4,
        });
        self.exchanges(Some(suite.group), suite.additional);
    }

    pub(crate) fn keys(&mut self, keys: &IkeKeys) {
        for key in keys.in_order() {
            self.bytes(key.as_bytes());
        }
    }

    /// Writes the transform IDs of an SA's key exchanges as two bytes: the Diffie-Hellman group in
    /// the low byte, into which all group IDs fit, and the additional key exchange in the high
    /// byte.
    fn exchanges(&mut self, group: Option<Group>, additional: Option<Kem>) {
        let additional = additional.map_or(0, Kem::transform_id);
        self.writer.u16(group.map_or(0, Group::transform_id) | additional << 8);
    }

    fn private(&mut self, private: &PrivateKey) {
        self.bytes(private.to_bytes().as_bytes());
    }

    fn child(&mut self, child: &Child, is_rekey_queued: bool) {
        let parameters = &child.parameters;
        self.writer.u32(parameters.inbound_spi.get()).u32(parameters.outbound_spi.get());
        self.writer.u8(cipher_number(parameters.inbound_key.algorithm()));
        self.bytes(parameters.inbound_key.key_and_salt().as_bytes());
        self.bytes(parameters.outbound_key.key_and_salt().as_bytes());
        self.writer.u8(parameters.esn.into()).u32(parameters.window_packets);
        self.host(parameters.local);
        self.host(parameters.remote);
        match parameters.encapsulation {
            Encapsulation::Esp => self.writer.u8(0),
            Encapsulation::Udp { local_port, remote_port } => {
                self.writer.u8(1).u16(local_port).u16(remote_port)
            }
        };
        self.selectors(&parameters.selectors.local);
        self.selectors(&parameters.selectors.remote);
        self.bytes(parameters.connection.as_bytes());
        self.exchanges(child.group, child.additional);
        self.writer.u8(match child.phase {
            ChildPhase::Installed => 0,
            ChildPhase::Closing => 1,
            ChildPhase::Replaced => 2,
        });
        self.rekey_time(child.rekey_at, is_rekey_queued);
        self.deadline(child.expire_at);
    }

    pub(crate) fn selectors(&mut self, selectors: &[TrafficSelector]) {
        self.writer.u32(u32::try_from(selectors.len()).unwrap_or(u32::MAX));
        for selector in selectors {
            self.writer.u8(selector.protocol).u16(selector.ports.0).u16(selector.ports.1);
            let (first, last) = match selector.addresses {
                AddressRange::V4(first, last) => (first, last),
                AddressRange::V6(..) => IPV6_FOLLOWS,
            };
            self.writer.bytes(&first.octets()).bytes(&last.octets());
            if let AddressRange::V6(first, last) = selector.addresses {
                self.writer.bytes(&first.octets()).bytes(&last.octets());
            }
        }
    }

    fn outstanding(&mut self, outstanding: Option<&Outstanding>) {
        let Some(outstanding) = outstanding else {
            self.writer.u8(0);
            return;
        };
        let number = match &outstanding.pending {
            Pending::Synchronise { sync, .. } => {
                self.writer.u8(7).bytes(&sync.emit());
                return;
            }
            Pending::CounterSync => 6,
            Pending::Liveness | Pending::Search => 1,
            Pending::CloseIke => 2,
            Pending::CloseChildren(_) => 3,
            Pending::RekeyChild(_) => 4,
            Pending::RekeyIke(_) => 5,
            Pending::FollowUp(_) => 8,
            Pending::FollowUpChild(_) => 9,
        };
        self.writer.u8(number).u32(outstanding.message_id);
        self.messages(&outstanding.messages);
        match &outstanding.pending {
            Pending::Liveness
            | Pending::Search
            | Pending::CloseIke
            | Pending::CounterSync
            | Pending::Synchronise { .. } => {}
            Pending::CloseChildren(spis) => {
                self.writer.u32(u32::try_from(spis.len()).unwrap_or(u32::MAX));
                for spi in spis {
                    self.writer.u32(spi.get());
                }
            }
            Pending::RekeyChild(asked) => self.child_rekey(asked),
            Pending::RekeyIke(IkeRekey { spi, nonce, suite, private, collision }) => {
                self.writer.u64(spi.0);
                self.bytes(nonce);
                self.suite(suite);
                self.private(private);
                self.collision(collision.as_ref().map(|c| (c.made.0, &c.lowest)));
            }
            Pending::FollowUp(under_way) => self.follow_up(under_way),
            Pending::FollowUpChild(under_way) => self.child_follow_up(under_way),
        }
    }

    /// Writes the state of our outstanding CREATE_CHILD_SA request for a Child SA.
    pub(crate) fn child_rekey(&mut self, asked: &ChildRekey) {
        let ChildRekey { old, inbound, nonce, suite, private, collision } = asked;
        self.writer.u32(old.get()).u32(inbound.get());
        self.bytes(nonce);
        self.writer.u8(cipher_number(suite.cipher)).u8(suite.esn.into());
        self.exchanges(suite.group, suite.additional);
        if let Some(private) = private {
            self.private(private);
        }
        self.collision(collision.as_ref().map(|it| (it.made.get().into(), &it.lowest)));
    }

    fn collision(&mut self, collision: Option<(u64, &Vec<u8>)>) {
        self.optional(collision, |out, (made, lowest)| {
            out.writer.u64(made);
            out.bytes(lowest);
        });
    }
}

const fn cipher_number(algorithm: AeadAlgorithm) -> u8 {
    match algorithm {
        AeadAlgorithm::Aes128Gcm16 => 1,
        AeadAlgorithm::Aes256Gcm16 => 2,
        // 3 and 4 are the CBC ciphers of IKE SAs.
        AeadAlgorithm::Aes192Gcm16 => 5,
        AeadAlgorithm::ChaCha20Poly1305 => 6,
        AeadAlgorithm::Aes128Gmac => 7,
        AeadAlgorithm::Aes192Gmac => 8,
        AeadAlgorithm::Aes256Gmac => 9,
        AeadAlgorithm::Composed(Composition { mode, integrity }) => {
            let mode = match mode {
                BlockMode::Cbc128 => 0x10,
                BlockMode::Cbc192 => 0x20,
                BlockMode::Cbc256 => 0x30,
                BlockMode::Ctr128 => 0x40,
                BlockMode::Ctr192 => 0x50,
                BlockMode::Ctr256 => 0x60,
            };
            mode + integrity_number(integrity)
        }
    }
}

const fn integrity_number(integrity: IntegrityAlgorithm) -> u8 {
    match integrity {
        IntegrityAlgorithm::HmacSha256_128 => 1,
        IntegrityAlgorithm::HmacSha384_192 => 2,
        IntegrityAlgorithm::HmacSha512_256 => 3,
        IntegrityAlgorithm::HmacSha1_96 => 4,
    }
}

pub(crate) struct RecordReader<'a> {
    pub(crate) now: Nanos,
    pub(crate) cursor: Cursor<'a>,
}

impl<'a> RecordReader<'a> {
    pub(crate) fn bytes(&mut self) -> Read<&'a [u8]> {
        let len = self.cursor.u32()?;
        self.cursor.take(usize::try_from(len).map_err(|_| Malformed::Length)?)
    }

    pub(crate) fn text(&mut self) -> Read<String> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| Malformed::Value)
    }

    pub(crate) fn flag(&mut self) -> Read<bool> {
        match self.cursor.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed::Value),
        }
    }

    pub(crate) fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Read<T>) -> Read<Vec<T>> {
        let count = self.cursor.u32()?;
        if count > ITEMS_MAX {
            return Err(Malformed::TooMany);
        }
        (0..count).map(|_| item(self)).collect()
    }

    pub(crate) fn messages(&mut self) -> Read<Vec<Vec<u8>>> {
        self.list(|input| input.bytes().map(<[u8]>::to_vec))
    }

    pub(crate) fn deadline(&mut self) -> Read<Option<Nanos>> {
        let present = self.flag()?;
        Ok(if present { Some(self.now.plus_ms(self.cursor.u64()?)) } else { None })
    }

    fn address(&mut self) -> Read<Ipv4Addr> {
        self.cursor.u32().map(Ipv4Addr::from)
    }

    pub(crate) fn host(&mut self) -> Read<IpAddr> {
        let address = self.address()?;
        if address != IPV6_HOST_FOLLOWS {
            return Ok(address.into());
        }
        Ok(Ipv6Addr::from(self.cursor.array::<16>()?).into())
    }

    pub(crate) fn endpoint(&mut self) -> Read<SocketAddr> {
        Ok(SocketAddr::new(self.host()?, self.cursor.u16()?))
    }

    fn record(&mut self, spi: IkeSpi, version: u16) -> Read<Record> {
        match self.cursor.u8()? {
            KIND_SA => {
                let mut sa = self.sa(spi)?;
                sa.sync = SyncState::read(self)?;
                if version >= VERSION_4 {
                    self.modes(&mut sa)?;
                }
                if version >= VERSION_5 {
                    let mark = self.bytes()?;
                    sa.authenticated.key_fingerprint = (!mark.is_empty()).then(|| mark.into());
                }
                if version == VERSION_6 {
                    sa.recovery = Recovery::new(MessageIdState::Recovered);
                }
                if version >= VERSION_7 {
                    self.extras(&mut sa)?;
                }
                if version == VERSION_8 {
                    sa.liveness.mark_unresponsive();
                }
                Ok(Record::of_sa(sa))
            }
            KIND_INITIATION => Ok(Record::Initiation(Box::new(self.begun()?))),
            KIND_EAP => Ok(Record::EapLogin(Box::new(self.rounds(spi)?))),
            _ => Err(Malformed::Value),
        }
    }

    /// Reads the peer's SPI, the original initiator flag and the peer's identity from an IKE SA
    /// record.
    pub(crate) fn peer(&mut self) -> Read<((u64, bool), Identity)> {
        Ok(((self.cursor.u64()?, self.flag()?), Identity::parse(self.bytes()?)?))
    }

    fn sa(&mut self, local_spi: IkeSpi) -> Read<IkeSa> {
        let mut sa = self.sa_before_request(local_spi)?;
        sa.outstanding = self.outstanding()?.map(Box::new);
        resume_tasks(&mut sa);
        Ok(sa)
    }

    fn sa_before_request(&mut self, local_spi: IkeSpi) -> Read<IkeSa> {
        let ((remote_spi, original_initiator), identity) = self.peer()?;
        let authenticated = Authenticated::from_committed_record(identity, self.text()?);
        let seed = IkeSaParams {
            local_spi,
            remote_spi,
            original_initiator,
            path: Path { local: None, local_port: self.cursor.u16()?, remote: self.endpoint()? },
            nat: Nat { local: self.flag()?, remote: self.flag()? },
            fragmentation: self.flag()?,
            suite: self.suite()?,
            keys: self.keys()?,
        };
        let mut sa = IkeSa::establish(authenticated, seed);
        sa.iv_counter = IvCounter::read(self)?;
        sa.window = Window::new(self.cursor.u32()?, self.cursor.u32()?, self.messages()?);
        sa.phase = match self.cursor.u8()? {
            0 => Phase::Established,
            1 => Phase::Replaced,
            2 => Phase::Closing,
            _ => return Err(Malformed::Value),
        };
        sa.lifetime = Lifetime::read(self)?;
        let children = self.list(Self::child)?;
        sa.children =
            children.into_iter().map(|c| (c.parameters.inbound_spi, Box::new(c))).collect();
        Ok(sa)
    }

    pub(crate) fn suite(&mut self) -> Read<IkeSuite> {
        let encryption = match self.cursor.u8()? {
            1 => IkeEncryption::Gcm(AeadAlgorithm::Aes128Gcm16),
            2 => IkeEncryption::Gcm(AeadAlgorithm::Aes256Gcm16),
            3 => IkeEncryption::Cbc128,
            4 => IkeEncryption::Cbc256,
            _ => return Err(Malformed::Value),
        };
        let integrity = match self.cursor.u8()? {
            0 => None,
            1 => Some(IntegrityAlgorithm::HmacSha256_128),
            2 => Some(IntegrityAlgorithm::HmacSha384_192),
            3 => Some(IntegrityAlgorithm::HmacSha512_256),
            4 => Some(IntegrityAlgorithm::HmacSha1_96),
            _ => return Err(Malformed::Value),
        };
        let prf = match self.cursor.u8()? {
            1 => PrfAlgorithm::HmacSha256,
            2 => PrfAlgorithm::HmacSha384,
            3 => PrfAlgorithm::HmacSha512,
            4 => PrfAlgorithm::HmacSha1,
            _ => return Err(Malformed::Value),
        };
        let (group, additional) = self.exchanges()?;
        Ok(IkeSuite {
            encryption,
            integrity,
            prf,
            group: group.ok_or(Malformed::Value)?,
            additional,
        })
    }

    fn exchanges(&mut self) -> Read<(Option<Group>, Option<Kem>)> {
        let numbers = self.cursor.u16()?;
        let group = match numbers & 0xff {
            0 => None,
            id => Some(Group::from_transform_id(id).ok_or(Malformed::Value)?),
        };
        match numbers >> 8 {
            0 => Ok((group, None)),
            id => Ok((group, Some(Kem::from_transform_id(id).ok_or(Malformed::Value)?))),
        }
    }

    fn private(&mut self, group: Group) -> Read<PrivateKey> {
        PrivateKey::from_bytes(group, self.bytes()?).map_err(|_| Malformed::Value)
    }

    fn cipher(&mut self) -> Read<AeadAlgorithm> {
        let number = self.cursor.u8()?;
        AeadAlgorithm::every()
            .find(|cipher| cipher_number(*cipher) == number)
            .ok_or(Malformed::Value)
    }

    pub(crate) fn spi(&mut self) -> Read<Spi> {
        Spi::new(self.cursor.u32()?).map_err(|_| Malformed::Value)
    }

    fn child(&mut self) -> Read<Child> {
        let (inbound_spi, outbound_spi) = (self.spi()?, self.spi()?);
        let cipher = self.cipher()?;
        let mut key = || SaKey::new(cipher, self.bytes()?).map_err(|_| Malformed::Value);
        let parameters = ChildSaParameters {
            inbound_spi,
            outbound_spi,
            inbound_key: key()?,
            outbound_key: key()?,
            esn: self.flag()?,
            window_packets: self.cursor.u32()?,
            local: self.host()?,
            remote: self.host()?,
            encapsulation: if self.flag()? {
                Encapsulation::Udp {
                    local_port: self.cursor.u16()?,
                    remote_port: self.cursor.u16()?,
                }
            } else {
                Encapsulation::Esp
            },
            mode: Mode::Tunnel,
            selectors: self.selectors()?,
            connection: self.text()?,
        };
        let (group, additional) = self.exchanges()?;
        let phase = match self.cursor.u8()? {
            0 => ChildPhase::Installed,
            1 => ChildPhase::Closing,
            2 => ChildPhase::Replaced,
            _ => return Err(Malformed::Value),
        };
        let (rekey_at, expire_at) = (self.deadline()?, self.deadline()?);
        Ok(Child { phase, rekey_at, expire_at, ..Child::new(parameters, group, additional) })
    }

    pub(crate) fn selectors(&mut self) -> Read<Selectors> {
        Ok(Selectors { local: self.list(Self::selector)?, remote: self.list(Self::selector)? })
    }

    fn selector(&mut self) -> Read<TrafficSelector> {
        Ok(TrafficSelector {
            protocol: self.cursor.u8()?,
            ports: (self.cursor.u16()?, self.cursor.u16()?),
            addresses: self.addresses()?,
        })
    }

    fn addresses(&mut self) -> Read<AddressRange> {
        let (first, last) = (self.address()?, self.address()?);
        if (first, last) != IPV6_FOLLOWS {
            return Ok(AddressRange::V4(first, last));
        }
        let mut address = || self.cursor.array::<16>().map(Ipv6Addr::from);
        Ok(AddressRange::V6(address()?, address()?))
    }

    fn outstanding(&mut self) -> Read<Option<Outstanding>> {
        let number = self.cursor.u8()?;
        if number == 0 {
            return Ok(None);
        }
        if number == 7 {
            return Ok(Some(self.synchronisation()?));
        }
        let message_id = self.cursor.u32()?;
        let messages = self.messages()?;
        let pending = match number {
            1 => Pending::Liveness,
            2 => Pending::CloseIke,
            3 => Pending::CloseChildren(self.list(Self::spi)?),
            4 => Pending::RekeyChild(self.child_rekey()?),
            5 => self.ike_rekey()?,
            6 => Pending::CounterSync,
            8 => self.follow_up()?,
            9 => self.child_follow_up()?,
            _ => return Err(Malformed::Value),
        };
        // The request may never have been sent, so send it now and restart the retransmission
        // schedule.
        Ok(Some(Outstanding { message_id, messages, attempt: 0, deadline: self.now, pending }))
    }

    /// Reads an outstanding RFC 6311 synchronization request from an IKE SA record.
    ///
    /// Message IDs are out of sync until the peer answers, and the peer may process the request at
    /// any later time. The new owner (active node) therefore sends a new request with a higher
    /// proposed Message ID (M1), and chooses the sequence number delta itself.
    fn synchronisation(&mut self) -> Read<Outstanding> {
        let sync = MessageIdSync::parse(self.cursor.take(MessageIdSync::LEN)?)?;
        let pending = Pending::Synchronise { sync, delta: None };
        let messages = Vec::new();
        Ok(Outstanding { message_id: 0, messages, attempt: 0, deadline: self.now, pending })
    }

    pub(crate) fn child_rekey(&mut self) -> Read<ChildRekey> {
        let (old, inbound) = (self.spi()?, self.spi()?);
        let nonce = self.bytes()?.to_vec();
        let (cipher, esn) = (self.cipher()?, self.flag()?);
        let (group, additional) = self.exchanges()?;
        let private = group.map(|group| self.private(group)).transpose()?.map(Into::into);
        let collision = match self.collision()? {
            None => None,
            Some((made, lowest)) => {
                let made = u32::try_from(made).map_err(|_| Malformed::Value)?;
                Some(Collision { made: Spi::new(made).map_err(|_| Malformed::Value)?, lowest })
            }
        };
        let suite = ChildSuite { cipher, esn, group, additional };
        Ok(ChildRekey { old, inbound, nonce, suite, private, collision })
    }

    fn ike_rekey(&mut self) -> Read<Pending> {
        let spi = IkeSpi(self.cursor.u64()?);
        let nonce = self.bytes()?.to_vec();
        let suite = self.suite()?;
        let private = self.private(suite.group)?.into();
        let collision = self.collision()?;
        let collision = collision.map(|(made, lowest)| Collision { made: IkeSpi(made), lowest });
        Ok(Pending::RekeyIke(IkeRekey { spi, nonce, suite, private, collision }))
    }

    fn collision(&mut self) -> Read<Option<(u64, Vec<u8>)>> {
        if !self.flag()? {
            return Ok(None);
        }
        Ok(Some((self.cursor.u64()?, self.bytes()?.to_vec())))
    }
}

/// Rebuilds the queue of IKE requests that the previous active node still had to send, from the
/// lifecycle states of the restored SAs.
fn resume_tasks(sa: &mut IkeSa) {
    // A rekey without any Child SA means that the old SA expired during the rekey.
    if sa.pending().and_then(Pending::child_request).is_some() && sa.children.is_empty() {
        sa.rekey_failures.has_child_expired = true;
    }
    let under_way = match sa.pending() {
        Some(Pending::CloseChildren(spis)) => spis.clone(),
        _ => Vec::new(),
    };
    let closing = sa.children.iter().filter(|(_, child)| child.phase == ChildPhase::Closing);
    let closing = closing.map(|(spi, _)| *spi).filter(|spi| !under_way.contains(spi));
    sa.tasks.extend(closing.map(Task::CloseChild));
    let closing_ike = matches!(sa.pending(), Some(Pending::CloseIke));
    let wants_close = match sa.phase {
        Phase::Established => false,
        Phase::Closing => true,
        // The side that initiated the rekey deletes the old SA. If no timer is set, that side is
        // us.
        Phase::Replaced => !sa.lifetime.is_rekey_scheduled(),
    };
    if wants_close && !closing_ike {
        sa.tasks.insert(Task::CloseIke);
    }
}
