//! The output of the state machine: changes to commit, and datagrams to send after the commit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use holdfast_crypto::SecretBytes;
use holdfast_eap::Question;
use holdfast_ipsec::{ChildSaParameters, Encapsulation, Selectors, Spi};

use crate::{IkeSpi, Refusal, SessionEvent};

/// One UDP datagram from or to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// The local address, or `None` for the default [cluster VIP](crate::IkeConfig::local) of the
    /// peer's IP version.
    pub local: Option<IpAddr>,
    /// The local port: 500 or
    /// [`IkeConfig::nat_traversal_port`](crate::IkeConfig::nat_traversal_port). On the NAT
    /// traversal port, a non-ESP marker of four zero bytes precedes the payload on the wire (RFC
    /// 7296 section 2.23).
    pub local_port: u16,
    /// The peer's address and port.
    pub remote: SocketAddr,
    /// The IKE message without the non-ESP marker, or the single byte 0xff of a NAT keepalive,
    /// which is sent unchanged.
    pub payload: Vec<u8>,
}

/// The payload of a NAT keepalive (RFC 3948 section 2.3).
pub(crate) const KEEPALIVE: u8 = 0xff;

impl Datagram {
    /// Returns whether this is a NAT keepalive, which is sent without the non-ESP marker.
    #[must_use]
    pub fn is_keepalive(&self) -> bool {
        self.payload == [KEEPALIVE]
    }
}

/// A change to the replicated records.
#[derive(Clone, Debug)]
pub enum Change {
    /// Creates or replaces the record of an IKE SA.
    PutIkeSa {
        /// The local SPI of the IKE SA.
        spi: IkeSpi,
        /// The name of the IKE SA's connection.
        connection: String,
        /// The complete serialized state, as input for [`crate::Ike::restore`].
        state: SecretBytes,
    },
    /// Removes an IKE SA.
    DeleteIkeSa {
        /// The local SPI of the IKE SA.
        spi: IkeSpi,
    },
    /// Installs a Child SA, or moves one to the IKE SA that inherits it (RFC 7296 section 2.8).
    PutChildSa {
        /// The IKE SA that owns the Child SA.
        ike: IkeSpi,
        /// The parameters of both directions.
        parameters: Box<ChildSaParameters>,
        /// The old Child SA, if the peer initiated a rekey and may not have installed the new SA
        /// yet. Outbound traffic must use the old SA until it is deleted or a packet arrives on the
        /// new SA (RFC 7296 section 2.8).
        replaces: Option<Spi>,
    },
    /// Updates the peer address or port of a Child SA (RFC 7296 section 2.23). The keys and
    /// sequence numbers are unchanged.
    RedirectChildSa {
        /// The inbound SPI of the Child SA.
        inbound_spi: Spi,
        /// The peer's new address.
        remote: IpAddr,
        /// The ESP encapsulation to use from now on.
        encapsulation: Encapsulation,
    },
    /// Removes both directions of a Child SA.
    DeleteChildSa {
        /// The inbound SPI of the Child SA.
        inbound_spi: Spi,
    },
}

/// One batch of output from the IKE state machine: commit `changes` atomically, then send
/// `datagrams`.
///
/// Steps must be processed strictly in the order of their `id`, including steps without changes.
/// Otherwise a retransmitted response could be sent before the step that created it is committed.
#[derive(Clone, Debug)]
pub struct Ready {
    /// The sequence number of this batch of record changes and datagrams, starting at 1.
    pub id: u64,
    /// The changes to IKE SA and Child SA records to commit before any datagram is sent. May be
    /// empty.
    pub changes: Vec<Change>,
    /// The datagrams to send after the commit.
    pub datagrams: Vec<Datagram>,
}

/// An event for the caller that is not visible in the [`Change`]s, such as the result of an
/// operation that we started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A login needs a query to a RADIUS server. Pass the reply to
    /// [`Ike::server_answered`](crate::Ike::server_answered).
    AskServer {
        /// The local SPI of the half-open IKE SA.
        ike: IkeSpi,
        /// The peer's address, at which it has been shown to receive packets.
        peer: SocketAddr,
        /// The EAP response to send to the RADIUS or TLS server.
        question: Box<Question>,
    },
    /// An accounting event for the session of a RADIUS-authenticated user.
    Session(Box<SessionEvent>),
    /// No IKE message has arrived from this peer recently, and a liveness check (DPD) is about to
    /// be sent. If its Child SAs have received new packets, report that with
    /// [`Ike::report_alive`](crate::Ike::report_alive).
    Silent(IkeSpi),
    /// A peer authenticated with one of several possible interpretations of the connection's
    /// pre-shared key. Reported once.
    PskInterpretationUsed {
        /// The name of the connection.
        connection: String,
        /// The reading of the pre-shared key's text that matched, such as "as hexadecimal"; see
        /// [`crate::OtherKey::reading`].
        reading: &'static str,
    },
    /// The peer refused to rekey this Child SA, or sent an unusable response. The rekey is retried
    /// later.
    ChildNotRekeyed(Spi),
    /// The peer is a remote access client that refuses our rekey of this Child SA. The SA stays in
    /// use until the client rekeys it.
    LeftToPeer(Spi),
    /// The peer refused a Child SA rekey with every Diffie-Hellman group that we allow. A new IKE
    /// SA can still create a Child SA, because its first Child SA needs no separate key exchange.
    /// See [`Ike::reestablish`](crate::Ike::reestablish).
    NoCommonGroup(IkeSpi),
    /// The peer answers neither at the recorded Message ID of this IKE SA nor at slightly higher
    /// IDs, so the IKE SA should be replaced. See
    /// [`Ike::restore_stale`](crate::Ike::restore_stale).
    MessageIdsLost(IkeSpi),
    /// The peer answered an RFC 6311 synchronization request.
    Synchronised {
        /// The local SPI of the IKE SA whose counters were synchronized.
        ike: IkeSpi,
        /// Whether the ESP sequence numbers were advanced. If not, only the Message IDs were
        /// synchronized.
        counters: bool,
    },
    /// The peer is a cluster and asks us to advance the outbound sequence number of a Child SA (RFC
    /// 6311 section 5.2).
    AdvanceSequence {
        /// The inbound SPI of the Child SA.
        spi: Spi,
        /// The number of sequence numbers to skip.
        packets: u64,
    },
    /// A new IKE SA has replaced an old IKE SA.
    Reestablished {
        /// The old IKE SA, which is being deleted.
        old: IkeSpi,
        /// The new IKE SA.
        new: IkeSpi,
    },
    /// An IKE SA that we initiated with
    /// [`Ike::initiate_connection`](crate::Ike::initiate_connection) is established.
    Initiated {
        /// The name of the connection.
        connection: String,
        /// The local SPI of the IKE SA that the gateway initiated.
        ike: IkeSpi,
    },
    /// An attempt to initiate an IKE SA has failed.
    InitiationFailed {
        /// The name of the connection.
        connection: String,
        /// The reason why initiating the IKE SA failed.
        reason: Refusal,
    },
    /// The peer refused an additional Child SA that was requested by
    /// [`Ike::create_missing_children`](crate::Ike::create_missing_children).
    ChildRefused {
        /// The name of the connection.
        connection: String,
        /// The requested traffic selectors.
        selectors: Selectors,
        /// The reason why the peer refused the Child SA.
        reason: Refusal,
    },
    /// An attempt to replace an IKE SA has failed. The old IKE SA is unchanged.
    NotReestablished {
        /// The local SPI of the IKE SA that could not be replaced.
        old: IkeSpi,
        /// The reason why no replacement IKE SA was established.
        reason: Refusal,
    },
}

/// The output that is collected while one input is processed.
#[derive(Debug, Default)]
pub(crate) struct Step {
    /// The IKE SAs to serialize once the input has been processed.
    pub(crate) dirty: BTreeSet<IkeSpi>,
    pub(crate) deleted: BTreeSet<IkeSpi>,
    pub(crate) installed: Vec<(IkeSpi, ChildSaParameters, Option<Spi>)>,
    /// The Child SAs whose peer has changed its address or port.
    pub(crate) redirected: BTreeMap<Spi, (IpAddr, Encapsulation)>,
    pub(crate) removed: Vec<Spi>,
    /// The old and the new SPI of each rekeyed IKE SA. `Ike::flush` makes an attempt to replace the
    /// old IKE SA replace the new one, so initiations must not be read before the flush.
    pub(crate) rekeyed: Vec<(IkeSpi, IkeSpi)>,
    /// The IKE SAs whose peers have reconnected or lost access. `Ike::flush` abandons the attempts
    /// to replace them, so initiations must not be read before the flush.
    pub(crate) needs_no_replacement: Vec<IkeSpi>,
    pub(crate) datagrams: Vec<Datagram>,
}
