//! TLS between a member and a machine that has no certificate of the cluster yet.
//!
//! The client knows only the pin of the CA. The member sends its certificate, followed by the CA's
//! bare public key. It does not send the CA's certificate, because the hash seeds derive from it.
//!
//! The client presents a self-signed certificate. That proves only that the client has the private
//! key, and the request decides what that key may do.

use super::ca_key::{Pin, pin_of, public_key_of};
use super::{Credentials, PkiError, long_lived_params, provider};
use crate::common::tls_signatures::signature_methods;
use rcgen::KeyPair;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, Resumption,
    verify_server_cert_signed_by_trust_anchor,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DistinguishedName, Error, RootCertStore,
    ServerConfig, ServerConnection,
};
use std::sync::Arc;
use x509_parser::der_parser::asn1_rs::{Any, FromDer};

/// The end of the TLS server name by which a member recognizes such a client on the cluster port.
const SERVER_NAME_SUFFIX: &str = ".join.holdfast";

/// A size at which the session cache of rustls keeps the entry of one server.
const HINT_CACHE_SESSIONS: usize = 32;

/// The error for a member whose CA does not match the pin.
pub(crate) const OTHER_CA: Error = Error::InvalidCertificate(CertificateError::UnknownIssuer);

/// Returns whether the first bytes of a connection are the hello of [`connect`].
pub(crate) fn is_hello(bytes: &[u8]) -> bool {
    bytes.windows(SERVER_NAME_SUFFIX.len()).any(|it| it == SERVER_NAME_SUFFIX.as_bytes())
}

/// Returns the server name that asks for a certificate from the CA with this pin.
fn server_name(pin: &Pin) -> String {
    hex::encode(&pin[..8]) + SERVER_NAME_SUFFIX
}

/// Creates a client that proves `key`, and accepts only a member of the CA with this pin.
pub(crate) fn connect(pin: Pin, key: &KeyPair) -> Result<ClientConnection, PkiError> {
    let certificate = long_lived_params("Holdfast").self_signed(key)?.der().clone();
    let name = ServerName::try_from(server_name(&pin)).map_err(super::credentials::tls)?;
    let connect = || {
        let provider = provider();
        let private = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let own = CertifiedKey::from_der(vec![certificate], private, &provider)?;
        let verifier = PinVerifier { pin, provider: Arc::clone(&provider) };
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        // A member recognizes this client by its first segment, which a hybrid key share would
        // overflow. The first hello therefore has an X25519 share, and the member asks for the other.
        let hints = ClientSessionMemoryCache::new(HINT_CACHE_SESSIONS);
        hints.set_kx_hint(name.clone(), rustls::NamedGroup::X25519);
        config.resumption = Resumption::store(Arc::new(hints));
        ClientConnection::new(Arc::new(config), name)
    };
    connect().map_err(super::credentials::tls)
}

/// Creates the member's end of a connection from [`connect`].
pub(crate) fn accept(credentials: &Credentials) -> Result<ServerConnection, Error> {
    let chains = credentials.with_issuers().filter_map(|(own, ca)| {
        let public_key = public_key_of(ca)?;
        let name = server_name(&pin_of(&public_key));
        let mut own = own.clone();
        own.cert.push(public_key.into());
        Some((name, Arc::new(own)))
    });
    let provider = provider();
    let verifier = AnyKey { provider: Arc::clone(&provider) };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(Chains(chains.collect())));
    config.send_tls13_tickets = 0;
    ServerConnection::new(Arc::new(config))
}

/// The member's certificates, each with the server name that selects it.
#[derive(Debug)]
struct Chains(Vec<(String, Arc<CertifiedKey>)>);

impl ResolvesServerCert for Chains {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let wanted = self.0.iter().find(|(name, _)| Some(name.as_str()) == hello.server_name());
        // Any certificate shows the client that it has reached another cluster.
        wanted.or_else(|| self.0.first()).map(|(_, chain)| Arc::clone(chain))
    }
}

/// The verifier that accepts every member of one CA. A target's certificate is not valid for a TLS
/// server.
#[derive(Debug)]
struct PinVerifier {
    pin: Pin,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let public_key = rest.first().ok_or(OTHER_CA)?;
        if pin_of(public_key) != self.pin {
            return Err(OTHER_CA);
        }
        let content = |der: &[u8]| Some(Any::from_der(der).ok()?.1.data.to_vec().into());
        let anchor = || {
            let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
            Some(TrustAnchor {
                subject: content(parsed.issuer().as_raw())?,
                subject_public_key_info: content(public_key)?,
                name_constraints: None,
            })
        };
        let roots = RootCertStore { roots: vec![anchor().ok_or(CertificateError::BadEncoding)?] };
        let certificate = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

/// The verifier that accepts every client that has the private key of its certificate.
#[derive(Debug)]
struct AnyKey {
    provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod tests {
    use super::super::{CaKey, generate_key, init, issue_target};
    use super::*;
    use rcgen::PublicKeyData;

    #[test]
    fn join_begins_with_a_small_hello_and_ends_with_the_hybrid_key_exchange() {
        let dir = tempfile::tempdir().unwrap();
        init(dir.path(), "test", &[1]).unwrap();
        let [ca, own, key] =
            ["ca.pem", "member-1.pem", "member-1.key"].map(|it| dir.path().join(it));
        let credentials = Credentials::load(&ca, &own, &key).unwrap();
        let client = connect(credentials.trusted_pins()[0], &generate_key().unwrap());
        let mut ends: [rustls::Connection; 2] =
            [client.unwrap().into(), accept(&credentials).unwrap().into()];
        for flight in 0..5 {
            let mut bytes = Vec::new();
            ends[0].write_tls(&mut bytes).unwrap();
            assert!(flight > 0 || is_hello(&bytes) && bytes.len() < 400, "{}", bytes.len());
            ends[1].read_tls(&mut bytes.as_slice()).unwrap();
            ends[1].process_new_packets().unwrap();
            ends.reverse();
        }
        assert!(!ends.iter().any(|end| end.is_handshaking()));
        assert_eq!(
            ends[0].negotiated_key_exchange_group().unwrap().name(),
            rustls::NamedGroup::X25519MLKEM768
        );
    }

    #[test]
    fn pin_accepts_only_a_member_certificate_that_the_pinned_ca_has_signed() {
        let [home, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [home, other] = [home.path(), other.path()];
        for dir in [home, other] {
            init(dir, "same name", &[1]).unwrap();
        }
        issue_target(home, "same name", "web1").unwrap();
        let ca = CaKey::load_all(&home.join("ca.pem")).unwrap().remove(0);
        let verify = |file: std::path::PathBuf, pin: Pin| {
            use rustls::pki_types::pem::PemObject;
            let certificate = CertificateDer::from_pem_file(file).unwrap();
            let rest = [ca.key().subject_public_key_info().into()];
            let name = ServerName::try_from("a").unwrap();
            let verifier = PinVerifier { pin, provider: provider() };
            verifier.verify_server_cert(&certificate, &rest, &name, &[], UnixTime::now()).err()
        };
        assert_eq!(verify(home.join("member-1.pem"), ca.pin()), None);
        assert_eq!(verify(home.join("member-1.pem"), [0; 32]), Some(OTHER_CA));
        assert!(verify(other.join("member-1.pem"), ca.pin()).is_some());
        assert!(verify(home.join("target-web1.pem"), ca.pin()).is_some());
    }
}
