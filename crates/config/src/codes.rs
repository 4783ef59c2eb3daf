//! The codes of the faults and warnings that a configuration can have.

holdfast_api::finding_codes! {
    /// The check that has found a fault or a warning. A released code never changes its meaning.
    Check {
        /// The member cannot start or join with this file on this machine.
        MachineUnfit = "machine_unfit";
        /// An address does not fit the network that the machine is in.
        MachineNetwork = "machine_network";
        /// The configuration is too large to replicate.
        TooLarge = "too_large";
        /// A name or an identity is longer than its limit. No change can add such a value.
        ValueTooLong = "value_too_long";
        /// The list of members allows no failover, or lacks a member that a target names.
        MemberList = "member_list";
        /// Two listeners of the member have the same port.
        PortInUse = "port_in_use";
        /// Every user of the machine can read a secret.
        SecretReadable = "secret_readable";
        /// A key or a password has quotes, whitespace or an encoding that may be unintended.
        SecretFormat = "secret_format";
        /// A post-quantum pre-shared key is too short.
        PpkShort = "ppk_short";
        /// Peers can impersonate each other or the gateway, because they know the same key.
        KeyShared = "key_shared";
        /// A value contains a control character.
        ControlCharacter = "control_character";
        /// A value is an IPv4-mapped IPv6 address.
        MappedAddress = "mapped_address";
        /// Two entries count as having the same name.
        NameRepeated = "name_repeated";
        /// An option has no effect.
        OptionUnused = "option_unused";
        /// A certificate is not valid yet.
        CertificateEarly = "certificate_early";
        /// A certificate expires soon.
        CertificateExpiring = "certificate_expiring";
        /// A certificate has expired.
        CertificateExpired = "certificate_expired";
        /// No certificate has an identity of the gateway.
        CertificateName = "certificate_name";
        /// The chain of a gateway certificate has a gap.
        CertificateChain = "certificate_chain";
        /// A certificate or a CRL is not used, because it is not in plain PEM or does not start a line.
        CertificateUnused = "certificate_unused";
        /// A certificate revocation list is out of date.
        CrlOutdated = "crl_outdated";
        /// A certificate revocation list lacks its delta CRL.
        CrlIncomplete = "crl_incomplete";
        /// A CA is revoked, or its certificate or its CRL cannot be used.
        CaUnusable = "ca_unusable";
        /// Some VPN clients cannot log in to a connection.
        ClientUnsupported = "client_unsupported";
        /// An identity is not understood, or no peer can prove it.
        IdentityInvalid = "identity_invalid";
        /// A connection accepts any identity.
        IdentityOpen = "identity_open";
        /// A partner's connection accepts any certificate of its CAs from any address. Adding such a
        /// connection is a hazard.
        RemoteIdMissing = "remote_id_missing";
        /// A user name may match in the wrong Windows domain.
        IdentityDomain = "identity_domain";
        /// The options of a connection prevent its tunnel.
        ConnectionUnusable = "connection_unusable";
        /// Another connection gets all peers of a connection.
        ConnectionShadowed = "connection_shadowed";
        /// Another connection matches the peers of a restricted connection.
        ConnectionsOverlap = "connections_overlap";
        /// Nobody can log in to a connection until a user is added.
        UserMissing = "user_missing";
        /// No user is in any group of a connection.
        GroupEmpty = "group_empty";
        /// A peer may get IKE algorithms that only another connection allows.
        ProposalsDiffer = "proposals_differ";
        /// A connection allows a weak algorithm.
        AlgorithmWeak = "algorithm_weak";
        /// An access rule has no effect.
        RuleUnused = "rule_unused";
        /// A deny entry has no effect, because an earlier entry allows its packets. Adding such an entry
        /// is a hazard.
        DenyUnused = "deny_unused";
        /// An allow list has only deny entries, so it denies everything. Adding such a list is a hazard.
        OnlyDenyRules = "only_deny_rules";
        /// The peers of a connection can reach nothing.
        NothingReachable = "nothing_reachable";
        /// Peers cannot reach the DNS server that they are given.
        DnsUnreachable = "dns_unreachable";
        /// Phones and Windows clients cannot reach a service at the common address.
        ServiceUnreachable = "service_unreachable";
        /// A pool contains the address of a local host.
        PoolHasHost = "pool_has_host";
        /// Two pools have addresses in common.
        PoolsOverlap = "pools_overlap";
        /// A remote network contains the address of a local host.
        RemoteHasHost = "remote_has_host";
        /// A pool, a remote network or a link overlaps a local network.
        LocalOverlap = "local_overlap";
        /// A connection loses addresses to the narrower network of another connection.
        NetworkNested = "network_nested";
        /// Two partners claim the same addresses.
        NetworkContested = "network_contested";
        /// The peers of a connection can take each other's routes.
        RoutesShared = "routes_shared";
        /// A connection announces a route that it may not be meant to, or cannot, serve.
        Announcement = "announcement";
        /// A connection announces a default route that `announce` does not list. Adding such a route is
        /// a hazard.
        DefaultRouteAnnounced = "default_route_announced";
        /// The tunnels of one site differ in an option.
        SiteInconsistent = "site_inconsistent";
        /// A target behind a router has no health check.
        TargetUnchecked = "target_unchecked";
        /// The network cannot deliver packets to a target.
        TargetUnreachable = "target_unreachable";
        /// A target is in no service.
        TargetUnused = "target_unused";
        /// An entry does not fit the shards.
        ShardMismatch = "shard_mismatch";
        /// There are more findings than are listed.
        MoreFindings = "more_findings";
    }
}

impl Check {
    /// Returns whether the passing of time is enough to cause this finding.
    #[must_use]
    pub const fn depends_on_time(self) -> bool {
        matches!(
            self,
            Self::CertificateEarly
                | Self::CertificateExpiring
                | Self::CertificateExpired
                | Self::CrlOutdated
        )
    }
}
