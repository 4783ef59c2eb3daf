//! The lists of pools, certificates and users, to which connections refer.

section! {
    /// Defines an address pool (virtual IPs) for remote access clients. There can be 256 pools. See
    /// [remote access](remote-access.md#address-pools).
    pool => name: "pool", is_list: true, scope: Cluster;

    /// The name that a connection's `pool` option refers to.
    NAME => name: "name", kind: Text, values: "", default: Required, content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// The IPv4 and IPv6 addresses to lease, as prefixes or as ranges such as
    /// `"10.9.0.10-10.9.0.99"`. The network and broadcast addresses of a prefix are not leased.
    ADDRESSES => name: "addresses", kind: Texts, values: "at most 65536", default: Required,
        content: Public, access: Ranges, omission: Harmless, change: Review;

    /// Divides `addresses` among the experimental [shards](shards.md), as in
    /// `[["10.9.0.0/24"], ["10.9.1.0/24"]]`. Use it to keep leased addresses in their shard when
    /// you add a shard.
    SHARD_ADDRESSES => name: "shard_addresses", kind: List,
        values: "one list of at most 16 prefixes or ranges for each shard",
        default: Derived("equal parts, or everything for the shard of a pinned connection"),
        content: Public, access: Neutral, omission: Harmless, change: NextLogin;

    /// The DNS servers that are sent to clients.
    DNS => name: "dns", kind: Texts, values: "at most 16 IP addresses", default: Empty,
        content: Public, access: Neutral, omission: Harmless, change: NextLogin;

    /// The split DNS domains, which split tunnel clients resolve through those servers.
    DOMAINS => name: "domains", kind: Texts, values: "at most 16", default: Empty, content: Public,
        access: Neutral, omission: Harmless, change: NextLogin;

    /// Static addresses by identity, such as `{ "ann@example.org" = "10.9.0.7" }`. A value can be a
    /// list with an IPv4 and an IPv6 address.
    FIXED => name: "fixed", kind: Table, values: "", default: Empty, content: Public,
        access: Ranges, omission: Widens, change: Review;

    /// Prefixes or ranges within the pool that only a RADIUS server or `fixed` assigns.
    RESERVED => name: "reserved", kind: Texts, values: "at most 64", default: Empty,
        content: Public, access: Neutral, omission: Widens, change: NextLogin;

    /// Limits the number of simultaneously connected devices per identity. 0 means no limit.
    DEVICES_PER_USER => name: "devices_per_user", kind: Integer(0, 256), values: "",
        default: Number(0), content: Public, access: Admission, omission: Widens, change: NextLogin;
}

section! {
    /// Defines a server certificate with which the gateway authenticates itself to peers. There can
    /// be 16 credentials. See [authentication](authentication.md).
    credential => name: "credential", is_list: true, scope: Cluster;

    /// The name of the credential.
    NAME => name: "name", kind: Text, values: "", default: Required, content: Public,
        access: Neutral, omission: Harmless, change: NextLogin;

    /// The file with the X.509 certificate and any intermediate CAs. Set either this option or
    /// `certificate`.
    CERTIFICATE_FILE => name: "certificate_file", kind: Text, values: "PEM, DER, PKCS#7 or PKCS#12",
        default: Unset, content: FileOf(CERTIFICATE), access: Neutral, omission: Harmless,
        change: NextLogin;

    /// The certificate and any intermediate CAs, inline.
    CERTIFICATE => name: "certificate", kind: Pem, values: "",
        default: RequiredIf("without certificate_file"), content: Public, access: Neutral,
        omission: Harmless, change: NextLogin;

    /// The file with the RSA, ECDSA or Ed25519 private key. It may be the same file as
    /// `certificate_file`. Set either this option or `key`.
    KEY_FILE => name: "key_file", kind: Text, values: "PEM, DER or PKCS#12", default: Unset,
        content: FileOf(KEY), access: Neutral, omission: Harmless, change: NextLogin;

    /// The private key, inline.
    KEY => name: "key", kind: Pem, values: "", default: RequiredIf("without key_file"),
        content: Secret, access: Neutral, omission: Harmless, change: NextLogin;

    /// The file whose first line is the passphrase of an encrypted key or PKCS#12 bundle. The
    /// passphrase is not replicated.
    PASSPHRASE_FILE => name: "passphrase_file", kind: Text, values: "", default: Unset,
        content: FileOf(PASSPHRASE), access: Neutral, omission: Harmless, change: NextLogin;

    /// The passphrase, inline.
    PASSPHRASE => name: "passphrase", kind: Text, values: "", default: Unset, content: Secret,
        access: Neutral, omission: Harmless, change: NextLogin;
}

section! {
    /// Defines a certificate authority (CA) that issues the peers' certificates. There can be 64
    /// CAs. See [authentication](authentication.md).
    ca => name: "ca", is_list: true, scope: Cluster;

    /// The name that a connection's `cas` option refers to.
    NAME => name: "name", kind: Text, values: "", default: Required, content: Public,
        access: Admission, omission: Harmless, change: Review;

    /// The file with one or more CA certificates. Set either this option or `certificate`.
    CERTIFICATE_FILE => name: "certificate_file", kind: Text, values: "PEM, DER or PKCS#7",
        default: Unset, content: FileOf(CERTIFICATE), access: Admission, omission: Harmless,
        change: Review;

    /// The CA certificates, inline.
    CERTIFICATE => name: "certificate", kind: Pem, values: "",
        default: RequiredIf("without certificate_file"), content: Public, access: Admission,
        omission: Harmless, change: Review;

    /// The file with the certificate revocation lists (CRLs), including any delta CRLs.
    CRL_FILE => name: "crl_file", kind: Text, values: "PEM or DER", default: Unset,
        content: FileOf(CRL), access: Admission, omission: Harmless, change: Review;

    /// The CRLs, inline.
    CRL => name: "crl", kind: Pem, values: "", default: Unset, content: Public, access: Admission,
        omission: Depends, change: Review;

    /// The URLs from which the owner downloads CRLs, one for each CA in this entry. The owner also
    /// downloads the delta CRLs that these CRLs announce. An empty list turns off the use of the URLs
    /// in certificates. See [authentication](authentication.md#certificate-revocation-lists-crl).
    CRL_URL => name: "crl_url", kind: TextOrTexts, values: "at most 16 URLs, each http or https",
        default: Derived("without `crl_file` or `crl`, the URLs in the peers' certificates"),
        content: Public, access: Admission, omission: Depends, change: Review;

    /// The interval between two downloads of each CRL. The owner downloads sooner if the CRL is
    /// about to expire.
    CRL_REFRESH_S => name: "crl_refresh_s", kind: Integer(60, 604_800), values: "",
        default: Number(3_600), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// Admits peers whose issuing CA has no CRL, although this entry has CRLs of other CAs or a
    /// `crl_url` that has not been downloaded yet.
    ALLOW_MISSING_CRL => name: "allow_missing_crl", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Admission, omission: Harmless, change: Review;
}

section! {
    /// Defines a local user for connections with `auth = "eap"`. There can be 65536 users. See
    /// [users](users.md).
    user => name: "user", is_list: true, scope: Cluster;

    /// The user name, without a Windows domain. Case and surrounding spaces are ignored.
    NAME => name: "name", kind: Text, values: "at most 253 bytes", default: Required,
        content: Public, access: Admission, omission: Harmless, change: Logout;

    /// The password, inline.
    PASSWORD => name: "password", kind: Text, values: "at most 256 characters",
        default: RequiredIf("without password_file or nt_hash"), content: Secret, access: Admission,
        omission: Harmless, change: Logout;

    /// The file with the password on a single line.
    PASSWORD_FILE => name: "password_file", kind: Text, values: "", default: Unset,
        content: FileOf(PASSWORD), access: Admission, omission: Harmless, change: Logout;

    /// The NT hash of the password, which is all that a login needs. See `ike.hash_passwords`.
    NT_HASH => name: "nt_hash", kind: Text, values: "32 hexadecimal digits", default: Unset,
        content: HashOf(PASSWORD), access: Admission, omission: Harmless, change: Logout;

    /// Disconnects and refuses the user. No RADIUS server is asked instead.
    DISABLED => name: "disabled", kind: Boolean, values: "", default: Flag(false), content: Public,
        access: Admission, omission: Widens, change: Review;

    /// The time from which the user counts as disabled. A date means the end of that day in UTC.
    EXPIRES => name: "expires", kind: Text,
        values: "a date such as `\"2030-06-30\"`, or an RFC 3339 time", default: Unset,
        content: Public, access: Admission, omission: Widens, change: Review;

    /// The user's [groups](access.md#groups), which need no `[[group]]` entry.
    GROUPS => name: "groups", kind: Texts, values: "at most 256 names", default: Empty,
        content: Public, access: Admission, omission: Depends, change: Review;
}

section! {
    /// Puts peers into a group by the names in their certificates. See [groups](access.md#groups).
    group => name: "group", is_list: true, scope: Cluster;

    /// The name that a connection's `groups` option refers to. Case is ignored.
    NAME => name: "name", kind: Text, values: "", default: Required, content: Public,
        access: Admission, omission: Harmless, change: Review;

    /// The names and patterns, written as in `remote_id`, of which one must match the subject or a
    /// subjectAltName of the peer's certificate.
    CERTIFICATE_NAMES => name: "certificate_names", kind: Texts,
        values: "at most 1024 in all groups together", default: Required, content: Public,
        access: Admission, omission: Harmless, change: Review;
}

section! {
    /// Defines a RADIUS server. A second entry is the backup, which is used when the first server
    /// does not answer. See [RADIUS](users.md#radius).
    radius => name: "radius", is_list: true, scope: Cluster;

    /// The name of the server.
    NAME => name: "name", kind: Text, values: "", default: Required, content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// The server's address. The authentication port defaults to 1812.
    ADDRESS => name: "address", kind: Text, values: "IP address with an optional port",
        default: Required, content: Public, access: Admission, omission: Harmless,
        change: NextLogin;

    /// The RADIUS shared secret, inline.
    SECRET => name: "secret", kind: Text, values: "", default: RequiredIf("without secret_file"),
        content: Secret, access: Admission, omission: Harmless, change: NextLogin;

    /// The file with the shared secret on a single line.
    SECRET_FILE => name: "secret_file", kind: Text, values: "", default: Unset,
        content: FileOf(SECRET), access: Admission, omission: Harmless, change: NextLogin;

    /// Sends RADIUS accounting to the authentication port + 1, which is 1813 by default.
    ACCOUNTING => name: "accounting", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Neutral, omission: Harmless, change: NextLogin;

    /// Once the server has answered in a login, it has this many seconds for each further answer.
    /// This leaves time for multi-factor authentication (MFA), such as a push notification.
    TIMEOUT_S => name: "timeout_s", kind: Integer(1, 300), values: "", default: Number(60),
        content: Public, access: Neutral, omission: Harmless, change: NextLogin;

    /// Treats the user name that a client sends as proven. Set it only if the server accepts a
    /// login under no name other than the user's real one.
    TRUST_USER_NAME => name: "trust_user_name", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Admission, omission: Harmless, change: NextLogin;

    /// The UDP port on which every full member accepts Disconnect-Requests (RFC 5176) from this
    /// server. The standard port is 3799.
    DISCONNECT_PORT => name: "disconnect_port", kind: Integer(1, 65_535), values: "",
        default: Unset, content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The Windows domain of users who log in without one, and of a `remote_id`, a `fixed` name or
    /// a Disconnect-Request without one. If it is not set, such a name matches that user name in
    /// every domain. All servers must have the same value.
    DEFAULT_DOMAIN => name: "default_domain", kind: Text, values: "", default: Unset,
        content: Public, access: Admission, omission: Harmless, change: Review;

    /// The NAS-IP-Address, or NAS-IPv6-Address, in every request to this server. It is the same on
    /// all members, so the server recognizes a session after a failover.
    NAS_IP_ADDRESS => name: "nas_ip_address", kind: Text, values: "IP address",
        default: Derived("the common address"), content: Public, access: Neutral,
        omission: Harmless, change: Immediate;
}
