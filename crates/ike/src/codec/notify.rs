//! Notify and Delete payloads (RFC 7296 sections 3.10 and 3.11).

use super::{Cursor, Malformed, Protocol, Writer};

/// A notify message type. Types below 16384 report errors (RFC 7296 section 3.10.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NotifyType(pub(crate) u16);

impl NotifyType {
    pub(crate) const UNSUPPORTED_CRITICAL_PAYLOAD: Self = Self(1);
    pub(crate) const INVALID_MAJOR_VERSION: Self = Self(5);
    pub(crate) const INVALID_SYNTAX: Self = Self(7);
    pub(crate) const INVALID_SPI: Self = Self(11);
    pub(crate) const NO_PROPOSAL_CHOSEN: Self = Self(14);
    pub(crate) const INVALID_KE_PAYLOAD: Self = Self(17);
    pub(crate) const AUTHENTICATION_FAILED: Self = Self(24);
    pub(crate) const NO_ADDITIONAL_SAS: Self = Self(35);
    pub(crate) const INTERNAL_ADDRESS_FAILURE: Self = Self(36);
    pub(crate) const FAILED_CP_REQUIRED: Self = Self(37);
    pub(crate) const TS_UNACCEPTABLE: Self = Self(38);
    /// The MOBIKE error for a move to an address that the policy forbids (RFC 4555 section 4.1.1).
    pub(crate) const UNACCEPTABLE_ADDRESSES: Self = Self(40);
    /// The MOBIKE error for a NAT on a path on which the peer forbids one (RFC 4555 section 4.1.2).
    pub(crate) const UNEXPECTED_NAT_DETECTED: Self = Self(41);
    pub(crate) const TEMPORARY_FAILURE: Self = Self(43);
    pub(crate) const CHILD_SA_NOT_FOUND: Self = Self(44);
    /// The error for an IKE_FOLLOWUP_KE request that matches no key exchange in progress (RFC 9370
    /// section 2.2.4).
    pub(crate) const STATE_NOT_FOUND: Self = Self(47);
    /// The error that refuses a further per-CPU Child SA for the same selectors (RFC 9611 section
    /// 5.2).
    pub(crate) const TS_MAX_QUEUE: Self = Self(48);
    pub(crate) const INITIAL_CONTACT: Self = Self(16384);
    pub(crate) const NAT_DETECTION_SOURCE_IP: Self = Self(16388);
    pub(crate) const NAT_DETECTION_DESTINATION_IP: Self = Self(16389);
    pub(crate) const COOKIE: Self = Self(16390);
    pub(crate) const USE_TRANSPORT_MODE: Self = Self(16391);
    pub(crate) const REKEY_SA: Self = Self(16393);
    /// The notification that announces support for MOBIKE (RFC 4555 section 4.2).
    pub(crate) const MOBIKE_SUPPORTED: Self = Self(16396);
    pub(crate) const UPDATE_SA_ADDRESSES: Self = Self(16400);
    pub(crate) const COOKIE2: Self = Self(16401);
    pub(crate) const NO_NATS_ALLOWED: Self = Self(16402);
    /// The notification that tells a client how soon it must authenticate again (RFC 4478).
    pub(crate) const AUTH_LIFETIME: Self = Self(16403);
    /// The notification with which a client lets the gateway authenticate by EAP alone (RFC 5998).
    pub(crate) const EAP_ONLY_AUTHENTICATION: Self = Self(16417);
    /// The notification that announces support for Message ID synchronization (RFC 6311 section
    /// 6.1).
    pub(crate) const IKEV2_MESSAGE_ID_SYNC_SUPPORTED: Self = Self(16420);
    /// The notification that announces support for synchronizing ESP sequence numbers (RFC 6311
    /// section 6.2).
    pub(crate) const IPSEC_REPLAY_COUNTER_SYNC_SUPPORTED: Self = Self(16421);
    /// The notification that synchronizes IKE Message IDs after a failover (RFC 6311 section 6.3).
    pub(crate) const IKEV2_MESSAGE_ID_SYNC: Self = Self(16422);
    /// The notification that asks the peer to advance its ESP sequence numbers after a failover
    /// (RFC 6311 section 6.4).
    pub(crate) const IPSEC_REPLAY_COUNTER_SYNC: Self = Self(16423);
    /// The notification that announces support for IKE fragmentation (RFC 7383 section 2.3).
    pub(crate) const FRAGMENTATION_SUPPORTED: Self = Self(16430);
    /// The notification that lists the hash algorithms accepted in signatures (RFC 7427 section 4).
    pub(crate) const SIGNATURE_HASH_ALGORITHMS: Self = Self(16431);
    /// The notification that announces post-quantum pre-shared keys (RFC 8784 section 3).
    pub(crate) const USE_PPK: Self = Self(16435);
    /// The notification with which an initiator names its PPK, and a responder confirms its use.
    pub(crate) const PPK_IDENTITY: Self = Self(16436);
    /// The notification with the AUTH data for a responder that lacks the initiator's PPK.
    pub(crate) const NO_PPK_AUTH: Self = Self(16437);
    /// The notification that announces support for IKE_INTERMEDIATE exchanges (RFC 9242 section
    /// 3.1).
    pub(crate) const INTERMEDIATE_EXCHANGE_SUPPORTED: Self = Self(16438);
    /// The notification that links an IKE_FOLLOWUP_KE exchange to the exchange before it (RFC 9370
    /// section 2.2.4).
    pub(crate) const ADDITIONAL_KEY_EXCHANGE: Self = Self(16441);
    /// The notification that marks a Child SA as one of several per-CPU SAs (RFC 9611 section 5.1).
    pub(crate) const SA_RESOURCE_INFO: Self = Self(16444);

    /// Returns whether the IKE notify message type reports an error.
    pub(crate) const fn is_error(self) -> bool {
        self.0 < 16384
    }
}

/// One Notify payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notify<'a> {
    /// The protocol of the SA that the notification refers to. It is meaningful only if there is an
    /// SPI.
    pub(crate) protocol: u8,
    /// The SPI of the SA that the notification refers to, or empty.
    pub(crate) spi: &'a [u8],
    /// The message type of an IKE Notify payload, which is an error or a status.
    pub(crate) kind: NotifyType,
    /// The data of an IKE Notify payload, whose format depends on the type.
    pub(crate) data: &'a [u8],
}

impl<'a> Notify<'a> {
    /// Creates a notification that does not refer to a Child SA.
    pub(crate) const fn new(kind: NotifyType, data: &'a [u8]) -> Self {
        Self { protocol: 0, spi: &[], kind, data }
    }

    /// Creates a notification that refers to the ESP SA with this SPI.
    pub(crate) const fn about_esp(kind: NotifyType, spi: &'a [u8]) -> Self {
        Self { protocol: Protocol::Esp.to_wire(), spi, kind, data: &[] }
    }

    pub(crate) fn parse(body: &'a [u8]) -> Result<Self, Malformed> {
        let mut cursor = Cursor::new(body);
        let protocol = cursor.u8()?;
        let spi_len = cursor.u8()?;
        let kind = NotifyType(cursor.u16()?);
        let spi = cursor.take(spi_len.into())?;
        Ok(Self { protocol, spi, kind, data: cursor.rest() })
    }

    pub(crate) fn emit(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.u8(self.protocol).u8(u8::try_from(self.spi.len()).unwrap_or(u8::MAX));
        writer.u16(self.kind.0).bytes(self.spi).bytes(self.data);
        writer.into_bytes()
    }

    /// Returns the SPI if the notification refers to an ESP SA.
    pub(crate) fn esp_spi(&self) -> Option<u32> {
        let spi = self.spi.try_into().map(u32::from_be_bytes).ok()?;
        (self.protocol == Protocol::Esp.to_wire()).then_some(spi)
    }
}

/// The maximum number of SPIs that are read from one Delete payload. An IKE SA never has more Child
/// SAs, so further SPIs are ignored.
const DELETE_SPIS_MAX: usize = 256;

/// A parsed IKEv2 Delete payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Delete {
    /// A Delete payload for the IKE SA on which it is sent.
    Ike,
    /// Deletes the ESP SAs with these SPIs, which are the sender's inbound SPIs.
    Esp(Vec<u32>),
    /// A Delete payload for SAs of AH or an unknown protocol, which the gateway never has.
    Other,
}

impl Delete {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, Malformed> {
        let mut cursor = Cursor::new(body);
        let protocol = Protocol::from_wire(cursor.u8()?);
        let spi_len = usize::from(cursor.u8()?);
        let count = usize::from(cursor.u16()?);
        if cursor.remaining() != spi_len.saturating_mul(count) {
            return Err(Malformed::Length);
        }
        match (protocol, spi_len) {
            (Some(Protocol::Ike), 0) => Ok(Self::Ike),
            (Some(Protocol::Esp), 4) => {
                let count = count.min(DELETE_SPIS_MAX);
                (0..count).map(|_| cursor.u32()).collect::<Result<_, _>>().map(Self::Esp)
            }
            (Some(Protocol::Ike | Protocol::Esp), _) => Err(Malformed::Length),
            _ => Ok(Self::Other),
        }
    }

    pub(crate) fn emit(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        match self {
            Self::Ike | Self::Other => writer.u8(Protocol::Ike.to_wire()).u8(0).u16(0),
            Self::Esp(spis) => {
                writer.u8(Protocol::Esp.to_wire()).u8(4).len16(spis.len());
                for spi in spis {
                    writer.u32(*spi);
                }
                &mut writer
            }
        };
        writer.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notify_payload_round_trips() {
        let notify = Notify::about_esp(NotifyType::REKEY_SA, &[1, 2, 3, 4]);
        let bytes = notify.emit();
        assert_eq!(Notify::parse(&bytes), Ok(notify.clone()));
        assert_eq!(notify.esp_spi(), Some(0x0102_0304));
        assert_eq!(Notify::parse(&bytes[..7]), Err(Malformed::Truncated));
    }

    #[test]
    fn delete_payload_round_trips() {
        for delete in [Delete::Ike, Delete::Esp(vec![0x1234_5678, 9])] {
            assert_eq!(Delete::parse(&delete.emit()), Ok(delete));
        }
    }

    #[test]
    fn delete_payload_with_inconsistent_spi_count_or_size_is_rejected() {
        let mut bytes = Delete::Esp(vec![1, 2]).emit();
        bytes[3] = 3;
        assert_eq!(Delete::parse(&bytes), Err(Malformed::Length));
        assert_eq!(Delete::parse(&[1, 4, 0, 1, 0, 0, 0, 1]), Err(Malformed::Length));
    }
}
