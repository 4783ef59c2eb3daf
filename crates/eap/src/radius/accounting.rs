//! The contents of an Accounting-Request (RFC 2866 section 5).

use std::net::{Ipv4Addr, Ipv6Addr};

use super::packet::{
    ACCT_SESSION_ID, Builder, CALLING_STATION_ID, CLASS, FRAMED_IP_ADDRESS, FRAMED_IPV6_ADDRESS,
    USER_NAME,
};

const ACCT_STATUS_TYPE: u8 = 40;
const ACCT_DELAY_TIME: u8 = 41;
const ACCT_INPUT_OCTETS: u8 = 42;
const ACCT_OUTPUT_OCTETS: u8 = 43;
const ACCT_SESSION_TIME: u8 = 46;
const ACCT_INPUT_PACKETS: u8 = 47;
const ACCT_OUTPUT_PACKETS: u8 = 48;
const ACCT_TERMINATE_CAUSE: u8 = 49;
const ACCT_INPUT_GIGAWORDS: u8 = 52;
const ACCT_OUTPUT_GIGAWORDS: u8 = 53;

/// A RADIUS accounting message about a user's session. After a failover, the session continues with
/// [`Status::Interim`] and the same session ID, because Accounting-On would end all other sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accounting {
    /// Whether the RADIUS accounting message is a Start, an Interim-Update or a Stop.
    pub status: Status,
    /// The RADIUS accounting session ID (Acct-Session-Id), which is the same for the whole session.
    pub session_id: String,
    /// The name of the user whose session is reported to RADIUS accounting.
    pub user_name: String,
    /// The user's outer address, as reported to RADIUS accounting (Calling-Station-Id).
    pub calling_station: String,
    /// The Class attributes from the RADIUS Access-Accept, which accounting messages repeat.
    pub class: Vec<Vec<u8>>,
    /// The user's inner IPv4 address, as reported to RADIUS accounting.
    pub address: Option<Ipv4Addr>,
    /// The user's inner IPv6 address, as reported to RADIUS accounting.
    pub address_v6: Option<Ipv6Addr>,
    /// The bytes and packets of the user's session so far, as reported to RADIUS accounting.
    pub traffic: Traffic,
    /// The number of seconds since the accounting event, if its RADIUS message is sent late.
    pub delay_s: u32,
}

/// The kind of an accounting event (Acct-Status-Type).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The user's RADIUS accounting session has started.
    Start,
    /// The user's RADIUS accounting session is still active after this many seconds.
    Interim(u32),
    /// The user's RADIUS accounting session ended after this many seconds.
    Stop(u32, Cause),
}

/// The reason why a RADIUS accounting session ended (RFC 2866 section 5.10).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The user closed the VPN session.
    UserRequest = 1,
    /// The VPN session ended because the user's client stopped responding.
    LostCarrier = 2,
    /// The user's VPN session ended because its RADIUS idle timeout expired.
    IdleTimeout = 4,
    /// The user's VPN session ended because its RADIUS session timeout expired.
    SessionTimeout = 5,
    /// An operator closed the user's VPN session.
    AdminReset = 6,
}

/// The traffic counters of a user's session, for RADIUS accounting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The number of bytes received from the user, for RADIUS accounting.
    pub octets_in: u64,
    /// The number of bytes sent to the user, for RADIUS accounting.
    pub octets_out: u64,
    /// The number of packets received from the user, for RADIUS accounting.
    pub packets_in: u64,
    /// The number of packets sent to the user, for RADIUS accounting.
    pub packets_out: u64,
}

impl Accounting {
    pub(super) fn put(&self, builder: &mut Builder) {
        let (status, time_s) = match self.status {
            Status::Start => (1, None),
            Status::Stop(time_s, _) => (2, Some(time_s)),
            Status::Interim(time_s) => (3, Some(time_s)),
        };
        builder.number(ACCT_STATUS_TYPE, status).put(ACCT_SESSION_ID, self.session_id.as_bytes());
        builder.put(USER_NAME, self.user_name.as_bytes());
        builder.put(CALLING_STATION_ID, self.calling_station.as_bytes());
        for class in &self.class {
            builder.put(CLASS, class);
        }
        if let Some(address) = self.address {
            builder.put(FRAMED_IP_ADDRESS, &address.octets());
        }
        if let Some(address) = self.address_v6 {
            builder.put(FRAMED_IPV6_ADDRESS, &address.octets());
        }
        if self.delay_s > 0 {
            builder.number(ACCT_DELAY_TIME, self.delay_s);
        }
        let Some(time_s) = time_s else { return };
        let Traffic { octets_in, octets_out, packets_in, packets_out } = self.traffic;
        for (bytes, low, high) in [
            (octets_in, ACCT_INPUT_OCTETS, ACCT_INPUT_GIGAWORDS),
            (octets_out, ACCT_OUTPUT_OCTETS, ACCT_OUTPUT_GIGAWORDS),
        ] {
            // The 64-bit counter is split into two 32-bit attributes (RFC 2869 section 5.1).
            let [a, b, c, d, e, f, g, h] = bytes.to_be_bytes();
            builder.put(low, &[e, f, g, h]).put(high, &[a, b, c, d]);
        }
        let packets = |packets| u32::try_from(packets).unwrap_or(u32::MAX);
        builder.number(ACCT_INPUT_PACKETS, packets(packets_in));
        builder.number(ACCT_OUTPUT_PACKETS, packets(packets_out));
        builder.number(ACCT_SESSION_TIME, time_s);
        if let Status::Stop(_, cause) = self.status {
            builder.number(ACCT_TERMINATE_CAUSE, cause as u32);
        }
    }
}
