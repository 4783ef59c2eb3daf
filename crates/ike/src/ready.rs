//! The output of the state machine: changes to commit, and datagrams to send after the commit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use holdfast_crypto::SecretBytes;
use holdfast_eap::Question;
use holdfast_ipsec::{ChildSaParameters, Encapsulation, Selectors, Spi};

use crate::codec::Header;
use crate::{IkeSpi, Refusal, RefusedPeer, SessionEvent, SessionFact};

/// One UDP datagram with an IKE message or a NAT keepalive, from or to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// The gateway's address in an IKE datagram, or `None` for the default [cluster
    /// VIP](crate::IkeConfig::local) of the peer's IP version.
    pub local: Option<IpAddr>,
    /// The local port: 500 or
    /// [`IkeConfig::nat_traversal_port`](crate::IkeConfig::nat_traversal_port). On the NAT
    /// traversal port, a non-ESP marker of four zero bytes precedes the payload on the wire (RFC
    /// 7296 section 2.23).
    pub local_port: u16,
    /// The address and port of the peer that sent or will receive an IKE datagram.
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

    /// Returns the SPI by which the receiver knows this message's IKE SA.
    #[must_use]
    pub fn receiver_spi(&self) -> Option<IkeSpi> {
        Header::parse(&self.payload).ok().map(|(header, _)| header.own_spi())
    }
}

/// A change to the replicated records of IKE SAs and Child SAs.
#[derive(Clone, Debug)]
pub enum Change {
    /// Creates or replaces the record of an IKE SA.
    PutIkeSa {
        /// The local SPI of the IKE SA whose replicated record is written.
        spi: IkeSpi,
        /// The name of the IKE SA's connection in the configuration.
        connection: String,
        /// The complete serialized state of the IKE SA, as input for [`crate::Ike::restore`].
        state: SecretBytes,
    },
    /// Removes the replicated record of an IKE SA.
    DeleteIkeSa {
        /// The local SPI of the IKE SA whose replicated record is removed.
        spi: IkeSpi,
    },
    /// Installs a Child SA, or moves one to the IKE SA that inherits it (RFC 7296 section 2.8).
    PutChildSa {
        /// The IKE SA that owns the Child SA.
        ike: IkeSpi,
        /// The SPIs, keys, algorithms and traffic selectors of both directions of a Child SA.
        parameters: Box<ChildSaParameters>,
        /// The old Child SA, if the peer initiated a rekey and may not have installed the new SA
        /// yet, or the SA that stays if the new one is redundant. Outbound traffic must use that SA
        /// until it is deleted or a packet arrives on the new SA (RFC 7296 sections 2.8 and 2.8.1).
        replaces: Option<Spi>,
    },
    /// Updates the peer address or port of a Child SA (RFC 7296 section 2.23). The keys and
    /// sequence numbers are unchanged.
    RedirectChildSa {
        /// The inbound SPI of the Child SA whose peer has a new address or port.
        inbound_spi: Spi,
        /// The new local address of the Child SA, if that has changed too.
        local: Option<IpAddr>,
        /// The peer's new outer address, to which the Child SA's ESP packets are sent from now on.
        remote: IpAddr,
        /// The ESP encapsulation to use from now on.
        encapsulation: Encapsulation,
    },
    /// Removes both directions of a Child SA.
    DeleteChildSa {
        /// The inbound SPI of the Child SA to remove.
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
    /// The facts for the VPN session log, each with the local SPI of its IKE SA. Commit them
    /// together with `changes`.
    pub sessions: Vec<(IkeSpi, SessionFact)>,
    /// The IKE datagrams to send once the record changes of the same batch are committed.
    pub datagrams: Vec<Datagram>,
}

/// An event that the IKE state machine reports to its caller and that is not visible in the
/// [`Change`]s to SA records, such as the result of an operation that we started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A login needs a query to a RADIUS server. Pass the reply to
    /// [`Ike::server_answered`](crate::Ike::server_answered).
    AskServer {
        /// The local SPI of the half-open IKE SA whose EAP login needs the server's answer.
        ike: IkeSpi,
        /// The address of the peer that is logging in, at which the peer has been shown to receive
        /// packets.
        peer: SocketAddr,
        /// The IKE peer's EAP response, to be passed on to the RADIUS or EAP-TLS server.
        question: Box<Question>,
    },
    /// An accounting event for the session of a RADIUS-authenticated user.
    Session(Box<SessionEvent>),
    /// This peer has not answered an IKE request recently. If its Child SAs have received new
    /// packets, report that with [`Ike::report_alive_since`](crate::Ike::report_alive_since).
    Silent(IkeSpi),
    /// The SAs have followed the peer of this Child SA to an address that it did not announce.
    PeerMoved(Spi, SocketAddr),
    /// A peer authenticated on a connection that accepts several pre-shared keys, such as the
    /// literal text and its hexadecimal decoding, or the current and the previous key. Reported
    /// once for each connection and key.
    PskInterpretationUsed {
        /// The name of the connection with whose pre-shared key the peer authenticated.
        connection: String,
        /// The interpretation of the configured pre-shared key's text with which the peer
        /// authenticated, such as "as hexadecimal"; see [`crate::OtherKey::reading`].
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
    /// The peer has established an IKE SA that the gateway had abandoned and now deletes. The peer
    /// may have silently dropped this IKE SA or its Child SAs in favor of it, so this IKE SA should
    /// be replaced. DPD is not enough, because Libreswan drops only the Child SA.
    MayBeDisplaced(IkeSpi),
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
        /// The inbound SPI of the Child SA whose outbound sequence number must be advanced.
        spi: Spi,
        /// The number of outbound ESP sequence numbers that the peer asks us to skip.
        packets: u64,
    },
    /// An IKE SA that the gateway initiated with a full handshake has replaced an old IKE SA.
    Reestablished {
        /// The local SPI of the IKE SA that was replaced by a new handshake, and is being deleted.
        old: IkeSpi,
        /// The local SPI of the IKE SA that the gateway established to replace an old one.
        new: IkeSpi,
    },
    /// An IKE SA that we initiated with
    /// [`Ike::initiate_connection`](crate::Ike::initiate_connection) is established.
    Initiated {
        /// The name of the connection for which the gateway has established an IKE SA as the
        /// initiator.
        connection: String,
        /// The local SPI of the IKE SA that the gateway initiated.
        ike: IkeSpi,
    },
    /// An attempt to initiate an IKE SA has failed.
    InitiationFailed {
        /// The name of the connection whose IKE SA could not be initiated.
        connection: String,
        /// The reason why initiating the IKE SA failed.
        reason: Refusal,
        /// The values of both sides, or `None` if only the first Child SA failed.
        phase_1: Option<Box<RefusedPeer>>,
    },
    /// An unauthenticated response refuses an IKE SA that we are initiating. The response may be
    /// forged, so the attempt continues.
    UnconfirmedRefusal(Box<RefusedPeer>),
    /// The peer refused a new Child SA, such as one that was requested by
    /// [`Ike::request_pairs`](crate::Ike::request_pairs).
    ChildRefused {
        /// The name of the connection for which the peer refused an additional Child SA.
        connection: String,
        /// The traffic selectors of the Child SA that the peer refused.
        selectors: Selectors,
        /// The reason why the peer refused the Child SA.
        reason: Refusal,
        /// Whether the peer created a duplicate of another Child SA instead, which we delete.
        is_redundant: bool,
    },
    /// An attempt to replace an IKE SA through a new handshake has failed. The old IKE SA is
    /// unchanged.
    NotReestablished {
        /// The local SPI of the IKE SA that could not be replaced.
        old: IkeSpi,
        /// The reason why no replacement IKE SA was established.
        reason: Refusal,
    },
}

/// The changes to replicated SA records, and the datagrams to send, that the IKE state machine
/// collects while it processes one input.
#[derive(Debug, Default)]
pub(crate) struct Step {
    /// The IKE SAs whose records must be serialized once the IKE state machine has processed its
    /// current input.
    pub(crate) dirty: BTreeSet<IkeSpi>,
    pub(crate) deleted: BTreeSet<IkeSpi>,
    /// The ends of the VPN sessions of the deleted IKE SAs.
    pub(crate) ended: Vec<(IkeSpi, SessionFact)>,
    pub(crate) installed: Vec<(IkeSpi, ChildSaParameters, Option<Spi>)>,
    /// The Child SAs whose peer has changed its address or port.
    pub(crate) redirected: BTreeMap<Spi, (Option<IpAddr>, IpAddr, Encapsulation)>,
    pub(crate) removed: Vec<Spi>,
    /// The old and the new SPI of each rekeyed IKE SA. If a new handshake is under way to replace
    /// the old SA, `Ike::flush` points it at the new SA. The state of our handshakes is outdated
    /// until then, and must not be read.
    pub(crate) rekeyed: Vec<(IkeSpi, IkeSpi)>,
    /// The IKE SAs whose peers have reconnected or lost access. `Ike::flush` cancels any new
    /// handshake that is under way to replace one of them. The state of our handshakes is outdated
    /// until then, and must not be read.
    pub(crate) needs_no_replacement: Vec<IkeSpi>,
    pub(crate) datagrams: Vec<Datagram>,
}
