//! Test certificates, valid for a hundred years, and the time at which tests validate them. They
//! use only Ed25519 and RSA, whose signatures are deterministic.

use std::sync::Arc;

use holdfast_pki::{Credential, PkiError, Trust};

/// The initial Unix time of test clocks, in seconds: a day at the end of 2026.
pub const UNIX_S: u64 = 1_798_000_000;

/// The test CA that issued all end-entity test certificates except [`UNTRUSTED_CLIENT`] and [`STAFF`].
pub const CA: &str = include_str!("certificates/authority.pem");
/// The test CA that issued the certificate [`UNTRUSTED_CLIENT`].
pub const OTHER_CA: &str = include_str!("certificates/other-authority.pem");
/// A test CA that has revoked one certificate.
pub const REVOKING_CA: &str = include_str!("certificates/revoking-authority.pem");
/// The CRL of [`REVOKING_CA`].
pub const CRL: &str = include_str!("certificates/revoking-authority-crl.pem");
/// A test certificate for `gateway.example.org` and 198.51.100.100.
pub const GATEWAY: &str = include_str!("certificates/gateway.pem");
/// A test RSA certificate for `gateway.example.org` and `vpn.example.org`.
pub const GATEWAY_RSA: &str = include_str!("certificates/gateway-rsa.pem");
/// A test certificate for `client@example.org`, `client.example.org` and `O=Example, CN=client`.
pub const CLIENT: &str = include_str!("certificates/client.pem");
/// A test RSA certificate for `client@example.org`.
pub const CLIENT_RSA: &str = include_str!("certificates/client-rsa.pem");
/// A test certificate for `client@example.org`, issued by [`OTHER_CA`].
pub const UNTRUSTED_CLIENT: &str = include_str!("certificates/stranger.pem");
/// The CA that issued [`STAFF`].
pub const STAFF_CA: &str = include_str!("certificates/staff-authority.pem");
/// A test certificate for `dana@admins.example.org`, `dana.example.org` and
/// `O=Example, OU=IT, OU=Staff, CN=dana`, which is valid only until 600 s after [`UNIX_S`].
pub const STAFF: &str = include_str!("certificates/staff.pem");

/// Parses a certificate and its private key from one PEM text.
///
/// # Errors
/// Fails if `pem` lacks a valid certificate or key.
pub fn credential(pem: &str) -> Result<Arc<Credential>, PkiError> {
    Credential::from_pem(pem.as_bytes(), pem.as_bytes()).map(Arc::new)
}

/// Creates a trust store with the CA in `pem`.
///
/// # Errors
/// Fails if `pem` is not a valid CA certificate.
pub fn trust(pem: &str) -> Result<Arc<Trust>, PkiError> {
    Trust::new(&[pem.as_bytes()], &[]).map(Arc::new)
}
