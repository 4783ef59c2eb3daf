//! The size limits of the replicated state, with the reason for each.

/// The maximum number of IKE SAs: 100,000 peers plus some headroom.
pub const IKE_SAS_MAX: usize = 131_072;

/// The maximum number of Child SAs: two per IKE SA, because both exist during a rekey.
pub const CHILD_SAS_MAX: usize = 262_144;

/// The maximum size in bytes of one IKE SA's serialized state. The largest parts are the last
/// response and the outstanding request, each at most one UDP datagram's worth of IKE message.
pub const IKE_STATE_BYTES_MAX: usize = 256 * 1024;

/// The maximum total bytes of all exported IKE SAs, so that they fit into one snapshot.
pub const IKE_STATE_BYTES_TOTAL_MAX: usize = 160 * 1024 * 1024;

/// The maximum bytes of the patch of an IKE SA's state. It has room for a liveness check in each
/// direction.
pub const IKE_PATCH_BYTES_MAX: usize = 256;

/// The maximum bytes of all patches in a snapshot, with their encryption and framing.
pub const IKE_PATCHES_BYTES_MAX: usize = IKE_SAS_MAX * (IKE_PATCH_BYTES_MAX + 64);

/// The maximum bytes of a connection name, so that it fits on one line of a table.
pub const CONNECTION_NAME_BYTES_MAX: usize = 255;

/// The maximum number of traffic selectors per direction. RFC 7296 section 3.13 encodes the count
/// in one byte.
pub const SELECTORS_MAX: usize = 255;

/// The maximum total number of traffic selectors: an average of eight per Child SA.
pub const SELECTORS_TOTAL_MAX: usize = 8 * CHILD_SAS_MAX;

/// The maximum number of changes in one `Ike` command. An exchange makes only a few; the limit
/// guards against a faulty proposer.
pub const CHANGES_MAX: usize = 4_096;

/// The maximum number of sequence number requests in one `Grant` command: both directions of 8192
/// Child SAs.
pub const GRANTS_MAX: usize = 16_384;

/// The maximum number of draining targets. This is more than a Maglev table can balance well.
pub const DRAINING_TARGETS_MAX: usize = 4_096;

/// The maximum number of targets that are recorded as having an agent. This is more than a
/// configuration can have.
pub const AGENTS_MAX: usize = 4_096;

/// The maximum number of voters. More voters do not benefit Raft.
pub const MEMBERS_MAX: usize = 7;

/// The maximum number of removed member IDs: enough to replace a member every day for eleven years.
pub const RETIRED_MEMBERS_MAX: usize = 4_096;

/// The maximum number of different members and targets that can be revoked.
pub const REVOKED_MAX: usize = 1_024;

/// The number of a revoked target's latest public keys that are remembered.
pub const REVOKED_KEYS_MAX: usize = 4;

/// The maximum number of keys for which a restricted CA vouches.
pub const ACCEPTED_KEYS_MAX: usize = 8_192;

/// The maximum number of members' keys among them, which must fit into one message to an agent.
pub const ACCEPTED_MEMBER_KEYS_MAX: usize = 32;

/// The maximum number of the cluster's own CAs that the log records.
pub const CLUSTER_CAS_MAX: usize = 256;

/// The number of closed sessions that a revocation lists. The session log has the others.
pub const LISTED_CLOSED_MAX: usize = 100;

/// The maximum bytes of a member's address. An IPv6 address with scope and port is shorter.
pub const MEMBER_ADDRESS_BYTES_MAX: usize = 255;

/// The maximum number of invitations that are valid at the same time. It lets a whole group of
/// targets be set up at once.
pub const INVITATIONS_MAX: usize = 128;
/// The maximum number of API tokens. Each request compares its token with all of them.
pub const API_TOKENS_MAX: usize = 256;

/// The maximum bytes of the name, key or certificate in one change of an invitation.
pub const INVITATION_STEP_BYTES_MAX: usize = 2_048;

/// The time after an invitation's expiry in which the machine that has claimed it may still finish.
pub const INVITATION_RETRY_S: u64 = 3_600;

/// The maximum bytes of an encoded command, which must fit into one log entry, one message and one
/// write.
pub const COMMAND_BYTES_MAX: usize = 1024 * 1024;

/// The maximum size of a log entry: a command, and at most 256 bytes that encryption adds to each of
/// its changes.
pub const ENTRY_BYTES_MAX: usize = COMMAND_BYTES_MAX + 256 * CHANGES_MAX;

/// The length in bytes of the secret for GUE delivery. It equals the output size of the PRF that
/// derives keys from it.
pub const MARK_SECRET_BYTES: usize = 32;

/// The maximum number of SA records that one `AdoptRecords` log command reassigns to a new active
/// node: a few tens of kilobytes, which are applied within a millisecond.
pub const ADOPTED_MAX: usize = 4_096;

/// The maximum number of configured IKE connections, enough for more than 10000 branch offices.
pub const CONNECTIONS_MAX: usize = 16_384;

/// The maximum bytes of a connection's recorded failure.
pub const CONNECTION_FAILURE_BYTES_MAX: usize = 160;

/// The maximum bytes of all connection records in a snapshot, with their numbers and framing.
pub const CONNECTION_RECORDS_BYTES_MAX: usize =
    CONNECTIONS_MAX * (CONNECTION_NAME_BYTES_MAX + CONNECTION_FAILURE_BYTES_MAX + 48);

/// The maximum number of local users: more than 50000 employees.
pub const USERS_MAX: usize = 65_536;

/// The maximum number of settings in the replicated configuration: enough for the maximum number of
/// connections, users and targets, plus every option of the other sections.
pub const SETTINGS_MAX: usize = 98_304;

/// The maximum bytes of a configuration setting's name: the longest connection name plus its
/// section prefix.
pub const SETTING_NAME_BYTES_MAX: usize = 300;

/// The maximum total bytes of all configuration settings: 500 for each connection and 100 for each
/// user. Every snapshot contains them.
pub const SETTINGS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum bytes of one setting with its name. It must fit into one command together with the
/// note and the owner.
pub const SETTING_BYTES_MAX: usize = COMMAND_BYTES_MAX - 512;

/// The number of VPN users for whom the cluster remembers which configuration change last revoked
/// their logins. One change affects at most half as many, and the SAs of users revoked earlier were
/// closed within seconds.
pub const REVOCATIONS_MAX: usize = 2 * USERS_MAX;

/// The maximum bytes of the operator's one-line note on a configuration change.
pub const SETTINGS_NOTE_BYTES_MAX: usize = 255;

/// The maximum number of configuration revisions in the history. It bounds the notes and authors,
/// which [`REVISIONS_BYTES_MAX`] does not count, and the time of a pass over the history.
pub const REVISIONS_MAX: usize = 4_096;

/// The maximum total bytes of the revisions' rollback data, which every snapshot contains.
pub const REVISIONS_BYTES_MAX: usize = SETTINGS_BYTES_MAX;

/// The size limits of the replicated configuration. They are a part of the log's format, because all
/// members must reject the same changes and trim their history alike.
#[derive(Debug, PartialEq, Eq)]
pub struct SettingsLimits {
    pub(crate) connections: usize,
    pub(crate) users: usize,
    pub(crate) settings: usize,
    /// The maximum number of settings that one configuration change may set or remove.
    pub(crate) edits: usize,
    pub(crate) bytes: usize,
    pub(crate) revocations: usize,
    pub(crate) revisions: usize,
    pub(crate) revisions_bytes: usize,
}

impl SettingsLimits {
    /// The limits of every configuration change.
    pub const MAX: Self = Self {
        connections: CONNECTIONS_MAX,
        users: USERS_MAX,
        settings: SETTINGS_MAX,
        // One change may remove every setting and add as many.
        edits: 2 * SETTINGS_MAX,
        bytes: SETTINGS_BYTES_MAX,
        revocations: REVOCATIONS_MAX,
        revisions: REVISIONS_MAX,
        revisions_bytes: REVISIONS_BYTES_MAX,
    };
}

/// The maximum bytes of the one-line reason why an SA is inactive.
pub const HOLD_REASON_BYTES_MAX: usize = 255;

/// The maximum bytes of one downloaded CRL as DER: about 400,000 revoked certificates.
pub const CRL_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum total bytes of all downloaded CRLs, which every snapshot contains.
pub const CRLS_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The maximum number of downloaded CRLs: 16 for each of the 64 CAs of a configuration, and a delta
/// CRL for each of those.
pub const CRLS_MAX: usize = 2_048;

/// The number of bytes of a CRL that one Raft log entry carries. The entry is small, so that it
/// delays an allocation of ESP sequence numbers by at most a few milliseconds. The value is part of
/// the log's format.
pub const CRL_PART_BYTES: usize = 128 * 1024;

/// The maximum bytes of the URL of a CRL. The URLs of real CAs have fewer than 200.
pub const CRL_URL_BYTES_MAX: usize = 512;

/// The maximum bytes of the name of a configuration change's author.
pub const AUTHOR_BYTES_MAX: usize = 96;

/// The maximum bytes of the VPN session records that are kept for members that are down: about
/// 25000 records. Every snapshot contains them.
pub const SESSION_RECORDS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The bytes that count towards the session log's size limits for the ID, times and counters of one
/// VPN session.
pub const SESSION_FRAME_BYTES: usize = 96;

/// The maximum bytes of a peer's identity in the VPN session log, which is also IKE's limit.
pub const SESSION_IDENTITY_BYTES_MAX: usize = 1_024;

/// The maximum number of a peer's inner addresses and networks in the VPN session log.
pub const SESSION_NETWORKS_MAX: usize = SELECTORS_MAX;

/// The total size of the open VPN sessions from which further sessions are stored in a shortened
/// form, so that all fit into a snapshot. It allows an average of 320 bytes for each IKE SA.
pub const OPEN_SESSIONS_BYTES: usize = 40 * 1024 * 1024;

/// The bytes of a peer's identity that a shortened VPN session keeps.
pub const SHORT_IDENTITY_BYTES: usize = 64;

/// The number of inner addresses that a shortened VPN session keeps.
pub const SHORT_SESSION_NETWORKS: usize = 2;

/// The maximum bytes of the VPN session log in a snapshot. A shortened session has at most 640.
pub const SESSIONS_BYTES_MAX: usize =
    SESSION_RECORDS_BYTES_MAX + OPEN_SESSIONS_BYTES + 640 * IKE_SAS_MAX;

/// The number of ports in a block, which is the unit in which peers get the ports of a NAT address.
pub const NAT_BLOCK_PORTS: u16 = 64;

/// The maximum number of committed NAT port blocks, which is all ports of 64 addresses.
pub const NAT_BLOCKS_MAX: u32 = 65_536;

/// The maximum number of separate NAT port ranges of one peer. Its session records list them all.
pub const NAT_RANGES_MAX: usize = 128;

/// The maximum number of VPN sessions without a site that share their NAT ports. A peer has several
/// during a reauthentication, and each gets a record when the ports change.
pub const SESSIONS_PER_HOLDER_MAX: usize = 4;

/// The maximum number of VPN sessions of one site that share their NAT ports.
pub const SESSIONS_PER_SITE_MAX: usize = 32;

/// The maximum number of BGP sessions: four tunnels for each of 1000 spokes.
pub const BGP_SESSIONS_MAX: usize = 4_096;

/// The maximum bytes of a BGP session's record, which are mostly unacknowledged and incomplete
/// messages.
pub const BGP_RECORD_BYTES_MAX: usize = 20 * 1024;

/// The maximum number of received routes of all BGP sessions.
pub const BGP_PATHS_MAX: usize = 131_072;

/// The maximum number of AS numbers in a received route.
pub const BGP_AS_PATH_MAX: usize = 64;

/// The maximum number of announced routes of all BGP sessions: every received route and the network
/// of every tunnel for eight inside neighbours.
pub const BGP_ANNOUNCED_MAX: usize = 8 * (BGP_PATHS_MAX + IKE_SAS_MAX);

/// The maximum bytes of the BGP sessions in a snapshot.
pub const BGP_BYTES_MAX: usize = BGP_SESSIONS_MAX * (BGP_RECORD_BYTES_MAX + 32)
    + BGP_PATHS_MAX * (5 * BGP_AS_PATH_MAX + 48)
    + BGP_ANNOUNCED_MAX * 32;
