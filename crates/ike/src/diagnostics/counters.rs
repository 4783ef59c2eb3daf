//! Counters for IKE events and for the reasons why input was refused.

holdfast_packet::counter_enum! {
    /// The reason why an IKE datagram, or a request in it, was dropped or refused.
    pub enum Refusal {
        Malformed, "malformed", "The datagram is not a well-formed IKE message.";
        Version, "version", "The message has an IKE major version other than 2, such as IKEv1.";
        UnknownSpi, "unknown_spi", "The SPI of the message does not belong to any IKE SA.";
        NotAuthentic, "not_authentic", "The IKE message failed its integrity check.";
        InvalidSyntax, "invalid_syntax", "An authenticated IKE message has malformed contents, so the IKE SA was closed (RFC 7296 section 2.21.3).";
        UnknownCritical, "unknown_critical", "The IKE message contains an unsupported payload that is marked as critical.";
        UnexpectedExchange, "unexpected_exchange", "The exchange type of the message is not allowed in the current state of the IKE SA.";
        MessageId, "message_id", "The IKE request does not have the expected Message ID (the window size is 1).";
        UnexpectedResponse, "unexpected_response", "The IKE response does not match any outstanding request.";
        BadResponse, "bad_response", "The peer's IKE response is invalid, so the gateway's request failed.";
        Fragment, "fragment", "An IKE fragment is inconsistent with the previous fragments or exceeds the reassembly limits (RFC 7383 section 2.6).";
        PublicValue, "public_value", "The peer's public value in the key exchange is not valid for the Diffie-Hellman group.";
        NoProposal, "no_proposal", "The peer and the gateway have no proposal (set of algorithms) in common.";
        InvalidKe, "invalid_ke", "The key exchange payload uses a different Diffie-Hellman group than the selected proposal.";
        UnknownIdentity, "unknown_identity", "No connection accepts the peer's identity.";
        SuiteForbidden, "suite_forbidden", "The peer authenticated, but its IKE SA uses algorithms that ike_proposals of its connection does not allow. The algorithms are negotiated before the peer's identity, and so its connection, is known.";
        AuthenticationFailed, "authentication_failed", "The peer failed to authenticate, for example with a wrong pre-shared key, password or signature.";
        AuthenticationMethod, "authentication_method", "The peer used a different authentication method than its connection requires.";
        SelectorsUnacceptable, "selectors_unacceptable", "The proposed traffic selectors do not overlap with the selectors that the connection allows.";
        AddressTaken, "address_taken", "Another peer already has the inner address that this peer requested, or that RADIUS or the pool's `fixed` option assigns to this peer.";
        AddressNotRequested, "address_not_requested", "The connection assigns addresses from a pool, but the peer did not request a virtual IP address.";
        PoolExhausted, "pool_exhausted", "The address pool has no free address, so a login got none or displaced a device of an account with many addresses.";
        CookieDemanded, "cookie_demanded", "The gateway has many half-open IKE SAs, so it asked the initiator to repeat its request with a cookie.";
        HalfOpenLimit, "half_open_limit", "The source address has too many half-open IKE SAs. A retransmitted request is answered when there is room again.";
        HalfOpenTimeout, "half_open_timeout", "A half-open IKE SA timed out before the peer completed authentication.";
        SaLimit, "sa_limit", "The limit on IKE SAs, or on Child SAs per IKE SA, has been reached, or an account holds more than its share of a nearly full table of SAs.";
        TemporaryFailure, "temporary_failure", "A request was refused temporarily because another exchange for the same SA is in progress (RFC 7296 section 2.25).";
        ChildSaNotFound, "child_sa_not_found", "A request refers to a Child SA that its receiver does not have.";
        PeerUnresponsive, "peer_unresponsive", "The peer did not answer a DPD check or another IKE request, so the IKE SA was closed.";
        CertificateMissing, "certificate_missing", "The peer sent no certificate.";
        CertificateUntrusted, "certificate_untrusted", "The peer's certificate was not issued by a trusted CA, or an intermediate certificate is missing.";
        CertificateExpired, "certificate_expired", "The peer's certificate, or a CA certificate in its chain, has expired.";
        CertificateNotYetValid, "certificate_not_yet_valid", "The peer's certificate is not valid yet, or the owner's clock is wrong.";
        CertificateRevoked, "certificate_revoked", "The CA has revoked the peer's certificate.";
        RevocationUnknown, "revocation_unknown", "The CRL of the peer's CA is missing, has expired or does not cover the peer's certificate.";
        CertificateUsage, "certificate_usage", "The key usage or other constraints of the peer's certificate do not allow IKE authentication.";
        CertificateIdentity, "certificate_identity", "The peer's certificate does not contain the IKE identity that the peer sent.";
        CertificateUnusable, "certificate_unusable", "The peer's certificate is malformed, has a weak key or an unsupported algorithm, or has a chain that is too long.";
        NoCredential, "no_credential", "The gateway has no certificate, or none with a signature algorithm that the peer supports.";
        NoServerAnswer, "no_server_answer", "No RADIUS server answered before the timeout, so the client received an EAP-Failure.";
        NatForbidden, "nat_forbidden", "The peer sent NO_NATS_ALLOWED, but there is a NAT on the path (RFC 4555 section 3.9).";
        GatewayUntrusted, "gateway_untrusted", "The peer gave up or went silent after the gateway authenticated itself. Usually the peer does not trust the CA of the gateway's certificate or expects another identity.";
        TlsFailed, "tls_failed", "The TLS handshake of an EAP-TLS login failed. The log has the details.";
        LoginInterrupted, "login_interrupted", "A failover or switchover interrupted the peer's login, and the new owner cannot continue that login. The peer has to connect again.";
        PasswordsGuessed, "passwords_guessed", "A password was refused without being checked, after too many wrong passwords for this user name or from this source address.";
        HalfOpenEvicted, "half_open_evicted", "The table of half-open IKE SAs was full, so an entry of the source address with the most entries was evicted.";
        RequestRateLimit, "request_rate_limit", "An authenticated peer exceeded its rate limit for IKE requests. A retransmitted request is answered later.";
        DeviceLimit, "device_limit", "The user already has as many devices connected as devices_per_user of the pool allows.";
        LoginAbandoned, "login_abandoned", "The client cancelled its login before the gateway had accepted or refused the login.";
        AddressContested, "address_contested", "The client's login ended while the gateway was checking whether another IKE SA still uses the inner address that the client was to get.";
        ServerAnswerInvalid, "server_answer_invalid", "The RADIUS server's responses failed verification: the shared secret differs, or the Message-Authenticator attribute is missing.";
        NameUnproven, "name_unproven", "A RADIUS server accepted the login without confirming the user name that the peer claimed, but the connection's remote_id matches only confirmed names (see trust_user_name in [[radius]]).";
        AddressOutsidePool, "address_outside_pool", "The RADIUS server assigned an address that is not in the connection's pool.";
        GroupMissing, "group_missing", "The peer authenticated, but is not in any group that a connection for it requires.";
        SourceForbidden, "source_forbidden", "The peer logged in from, or tried to move to, an outer address that allowed_sources of its connection does not list.";
        WrongShard, "wrong_shard", "The peer's connection is pinned to another shard than the one that the peer reached.";
        CommonAddressForbidden, "common_address_forbidden", "The connection that selects the peer accepts it only at another common address (cluster VIP).";
        RekeyRefused, "rekey_refused", "The peer refused or ignored the gateway's request to rekey a Child SA.";
        PpkMissing, "ppk_missing", "The peer did not use the post-quantum pre-shared key (PPK) that its connection requires.";
        PpkUnknown, "ppk_unknown", "The peer requires a post-quantum pre-shared key (PPK) whose ID is not the ppk_id of any connection for this peer.";
        DuplicateSa, "duplicate_sa", "The peer initiated again after the gateway had closed its redundant IKE SA, as strongSwan does with close_action = start. Its other IKE SA carries the traffic.";
        ConnectionDisabled, "connection_disabled", "The peer's connection is disabled.";
        UserDisabled, "user_disabled", "The user gave the right password, but is disabled.";
        UserExpired, "user_expired", "The user gave the right password, but the account has expired.";
    }
}

/// The counts of IKE events, such as established SAs, rekeys and refusals, since the [`crate::Ike`]
/// was created.
#[derive(Clone, Debug, Default)]
pub struct IkeCounters {
    refusals: RefusalCounts,
    /// IKE SAs established by IKE_AUTH, whichever side initiated.
    pub established: u64,
    /// The number of IKE SAs that the gateway has started to initiate.
    pub begun: u64,
    /// Child SAs rekeyed, by either side.
    pub child_rekeys: u64,
    /// IKE SAs rekeyed, by either side.
    pub ike_rekeys: u64,
    /// Messages that notified a peer that it is sending to an unknown SPI.
    pub disowned: u64,
    /// IKE responses that were retransmitted because the request was retransmitted.
    pub repeated_responses: u64,
    /// Retransmissions of our own IKE requests.
    pub retransmissions: u64,
}

/// The number of refused IKE messages for each reason, indexed by [`Refusal`].
#[derive(Clone, Debug)]
struct RefusalCounts([u64; Refusal::ALL.len()]);

impl Default for RefusalCounts {
    fn default() -> Self {
        Self([0; Refusal::ALL.len()])
    }
}

impl IkeCounters {
    /// Returns the number of IKE messages that were dropped or refused for `reason`.
    #[must_use]
    pub fn refused(&self, reason: Refusal) -> u64 {
        self.refusals.0.get(reason as usize).copied().unwrap_or_default()
    }

    /// Returns every reason for dropping or refusing an IKE message, with its count.
    pub fn refusals(&self) -> impl Iterator<Item = (Refusal, u64)> + '_ {
        Refusal::ALL.iter().map(|reason| (*reason, self.refused(*reason)))
    }

    pub(crate) fn count(&mut self, reason: Refusal) {
        if let Some(count) = self.refusals.0.get_mut(reason as usize) {
            *count = count.saturating_add(1);
        }
    }
}
