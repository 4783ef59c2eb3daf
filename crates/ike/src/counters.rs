//! Why input was not acted upon, counted by name.

holdfast_packet::counted! {
    /// Why a datagram, or a request in it, was not acted upon.
    pub enum Refusal {
        Malformed, "malformed", "The octets are no IKE message.";
        Version, "version", "Another major version of the protocol.";
        UnknownSpi, "unknown_spi", "No IKE SA has the SPI it is addressed to.";
        NotAuthentic, "not_authentic", "The message does not authenticate.";
        InvalidSyntax, "invalid_syntax", "An authentic message is malformed inside; the IKE SA is closed (RFC 7296 section 2.21.3).";
        UnknownCritical, "unknown_critical", "An unknown payload was marked critical.";
        UnexpectedExchange, "unexpected_exchange", "The exchange type does not fit the state of the IKE SA.";
        MessageId, "message_id", "The Message ID is outside the window of one.";
        UnexpectedResponse, "unexpected_response", "A response nobody waits for.";
        BadResponse, "bad_response", "A response that cannot be used; what it answered counts as failed.";
        Fragment, "fragment", "A fragment that does not fit the ones before it, or exceeds the bounds (RFC 7383 section 2.6).";
        PublicValue, "public_value", "The key exchange's public value is no legal element of the group.";
        NoProposal, "no_proposal", "No proposal was acceptable.";
        InvalidKe, "invalid_ke", "The key exchange was in another group than the one chosen.";
        UnknownIdentity, "unknown_identity", "No connection is for this identity.";
        SuiteForbidden, "suite_forbidden", "The peer's key is right, and its connection forbids the algorithms of the IKE SA, which were chosen before it was known.";
        AuthenticationFailed, "authentication_failed", "The peer did not prove that it knows the key, or has that of its certificate.";
        AuthenticationMethod, "authentication_method", "The peer proves itself in another way than its connection wants.";
        SelectorsUnacceptable, "selectors_unacceptable", "No part of the proposed traffic selectors is allowed.";
        AddressTaken, "address_taken", "All inner addresses it asked for are another peer's.";
        AddressNotRequested, "address_not_requested", "Peers of this connection get an address from its pool, and this one asked for none.";
        PoolExhausted, "pool_exhausted", "Every address of the pool is leased.";
        CookieDemanded, "cookie_demanded", "A cookie was demanded instead of beginning an IKE SA.";
        HalfOpenLimit, "half_open_limit", "The source has too many half-open IKE SAs. Its retransmission is answered when there is room.";
        HalfOpenTimeout, "half_open_timeout", "A half-open IKE SA was not completed in time.";
        SaLimit, "sa_limit", "Too many IKE SAs, or Child SAs on one IKE SA.";
        TemporaryFailure, "temporary_failure", "Refused for the moment: an exchange under way concerns the same SA (section 2.25).";
        ChildSaNotFound, "child_sa_not_found", "A request about a Child SA that is not here.";
        PeerUnresponsive, "peer_unresponsive", "The peer did not answer a request; the IKE SA was closed.";
        CertificateMissing, "certificate_missing", "The peer sent no certificate.";
        CertificateUntrusted, "certificate_untrusted", "No trusted authority stands behind the peer's certificate, or it sent too few in between.";
        CertificateExpired, "certificate_expired", "The time of the peer's certificate is over, or that of one above it.";
        CertificateNotYetValid, "certificate_not_yet_valid", "The time of the peer's certificate has not come, or a clock is wrong.";
        CertificateRevoked, "certificate_revoked", "The authority has revoked the peer's certificate.";
        RevocationUnknown, "revocation_unknown", "The revocation list of the peer's authority is out of date, or does not cover its certificate.";
        CertificateUsage, "certificate_usage", "The peer's certificate is for something else than this.";
        CertificateIdentity, "certificate_identity", "The peer's certificate does not bear the name that the peer gives.";
        CertificateUnusable, "certificate_unusable", "The peer's certificate is malformed, its key weak, its algorithm unsupported or its chain too long.";
        NoCredential, "no_credential", "No certificate of ours serves: there is none, or none that the peer can check.";
        NoServerAnswer, "no_server_answer", "No RADIUS server answered in time, and the client got an EAP-Failure.";
        NatForbidden, "nat_forbidden", "The peer wants no NAT on its way, and there is one (RFC 4555 section 3.9).";
        GatewayUntrusted, "gateway_untrusted", "The peer left after the gateway had authenticated itself. Most often it does not trust the CA of our certificate.";
        TlsFailed, "tls_failed", "EAP-TLS came to no end that either side takes; the log says more.";
        LoginInterrupted, "login_interrupted", "The owner changed during a login that the new owner cannot continue. The peer has to connect again.";
        PasswordsGuessed, "passwords_guessed", "So many passwords for this name or from this source were wrong that the next one was refused unchecked.";
        HalfOpenEvicted, "half_open_evicted", "The table of half-open IKE SAs was full, and the source with the most entries lost one.";
        RequestRateLimit, "request_rate_limit", "An authenticated peer sent more requests in a second than its share. Its retransmission is answered later.";
        DeviceLimit, "device_limit", "The user already has as many devices as the pool allows.";
        LoginAbandoned, "login_abandoned", "The client ended its login before the gateway had accepted or refused it.";
        AddressContested, "address_contested", "The login ended while it waited for an inner address that another IKE SA holds.";
        ServerAnswerInvalid, "server_answer_invalid", "The RADIUS server's answers did not verify: the shared secret differs, or they lack a Message-Authenticator.";
        NameUnproven, "name_unproven", "A RADIUS server accepted the peer without confirming its name, and a connection's remote_id relies on that name.";
        AddressOutsidePool, "address_outside_pool", "The RADIUS server assigned an address that is not in the pool of the connection.";
    }
}

/// How often each thing happened since this [`crate::Ike`] was made.
#[derive(Clone, Debug)]
pub struct IkeCounters {
    refusals: [u64; Refusal::ALL.len()],
    /// IKE SAs established by IKE_AUTH, begun by either side.
    pub established: u64,
    /// IKE SAs begun by us.
    pub begun: u64,
    /// Synchronisations of ours that were answered (RFC 6311).
    pub synchronised: u64,
    /// Child SAs rekeyed, by either side.
    pub child_rekeys: u64,
    /// IKE SAs rekeyed, by either side.
    pub ike_rekeys: u64,
    /// Peers told that nothing has the SPI they send to.
    pub disowned: u64,
    /// Responses repeated for a repeated request.
    pub repeated_responses: u64,
    /// Requests of our own sent again.
    pub retransmissions: u64,
}

/// Nothing has happened.
impl Default for IkeCounters {
    fn default() -> Self {
        Self {
            refusals: [0; Refusal::ALL.len()],
            established: 0,
            begun: 0,
            synchronised: 0,
            child_rekeys: 0,
            ike_rekeys: 0,
            disowned: 0,
            repeated_responses: 0,
            retransmissions: 0,
        }
    }
}

impl IkeCounters {
    /// How often `reason` occurred.
    #[must_use]
    pub fn refused(&self, reason: Refusal) -> u64 {
        self.refusals.get(reason as usize).copied().unwrap_or_default()
    }

    /// Every reason with its count.
    pub fn refusals(&self) -> impl Iterator<Item = (Refusal, u64)> + '_ {
        Refusal::ALL.iter().map(|reason| (*reason, self.refused(*reason)))
    }

    pub(crate) fn count(&mut self, reason: Refusal) {
        if let Some(count) = self.refusals.get_mut(reason as usize) {
            *count = count.saturating_add(1);
        }
    }
}
