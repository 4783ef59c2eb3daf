//! Generates the values to enter in Android's built-in VPN client, which cannot import a file.

use super::Unusable;
use super::access::{AuthMethod, ClientSettings};
use super::algorithms::{GCM_128, GCM_256, SupportedAlgorithms, cbc};
use holdfast_crypto::{AeadAlgorithm, BlockMode, Group, IntegrityAlgorithm, PrfAlgorithm};
use holdfast_ike::IkeEncryption;
use std::fmt::Write;
use zeroize::Zeroizing;

/// The algorithms that Android's built-in VPN client offers. They are not configurable.
const SUPPORTED: SupportedAlgorithms = SupportedAlgorithms {
    encryption: &[
        (GCM_256, ""),
        (GCM_128, ""),
        (IkeEncryption::Cbc256, ""),
        (IkeEncryption::Cbc128, ""),
    ],
    hashes: &[
        (PrfAlgorithm::HmacSha256, ""),
        (PrfAlgorithm::HmacSha384, ""),
        (PrfAlgorithm::HmacSha512, ""),
    ],
    groups: &[
        (Group::Modp4096, ""),
        (Group::Curve25519, ""),
        (Group::Modp3072, ""),
        (Group::Modp2048, ""),
    ],
    esp: &[
        (AeadAlgorithm::Aes256Gcm16, ["", ""]),
        (AeadAlgorithm::Aes192Gcm16, ["", ""]),
        (AeadAlgorithm::Aes128Gcm16, ["", ""]),
        (AeadAlgorithm::ChaCha20Poly1305, ["", ""]),
        (cbc(BlockMode::Cbc256, IntegrityAlgorithm::HmacSha256_128), ["", ""]),
        (cbc(BlockMode::Cbc128, IntegrityAlgorithm::HmacSha256_128), ["", ""]),
        (cbc(BlockMode::Cbc256, IntegrityAlgorithm::HmacSha512_256), ["", ""]),
        (cbc(BlockMode::Cbc256, IntegrityAlgorithm::HmacSha384_192), ["", ""]),
        (cbc(BlockMode::Ctr256, IntegrityAlgorithm::HmacSha256_128), ["", ""]),
        (cbc(BlockMode::Ctr128, IntegrityAlgorithm::HmacSha256_128), ["", ""]),
    ],
};

/// Returns the VPN setup instructions and values, in the order of Android's settings form.
pub(super) fn form(access: &ClientSettings) -> Result<Zeroizing<String>, Unusable> {
    SUPPORTED.shared_with(&access.connection)?;
    let server = access.only_name()?;
    let user = access.user_text()?;
    let kind = match access.method {
        AuthMethod::Key => "IKEv2/IPSec PSK",
        AuthMethod::Certificate | AuthMethod::Tls => "IKEv2/IPSec RSA",
        AuthMethod::Password | AuthMethod::Mixed => "IKEv2/IPSec MSCHAPv2",
    };
    let identifier = match (access.method, user) {
        (_, Some(user)) => user,
        (AuthMethod::Certificate, None) => "(a name in your certificate)",
        (AuthMethod::Key, None) => "(any name that identifies you)",
        (_, None) => "(your user name)",
    };
    let mut fields = vec![
        ("Name", access.connection.name.as_str()),
        ("Type", kind),
        ("Server address", server),
        ("IPSec identifier", identifier),
    ];
    match access.method {
        AuthMethod::Key => {
            let key = access.typed_key()?;
            fields.push((
                "IPSec pre-shared key",
                key.unwrap_or("(the key that you received separately)"),
            ));
        }
        AuthMethod::Certificate | AuthMethod::Tls => {
            fields.push(("IPSec user certificate", "(your certificate)"))
        }
        AuthMethod::Password | AuthMethod::Mixed => {}
    }
    if access.gateway_uses_certificate() {
        // A root CA that the configuration lacks may be private, so the system's CAs may not do.
        fields.push(("IPSec CA certificate", "(the CA certificate that you installed)"));
        fields.push(("IPSec server certificate", "(received from server)"));
    }
    if access.method == AuthMethod::Password {
        fields.push(("Username", user.unwrap_or("(your user name)")));
        fields.push(("Password", "(your password)"));
    }
    let mut text = Zeroizing::new(String::new());
    if access.gateway_uses_certificate() {
        let ca = match access.anchors().next() {
            Some(_) => "the CA certificate that came with this file",
            None => "the gateway's root CA certificate (ask your administrator)",
        };
        let _infallible = writeln!(
            text,
            "First install {ca}: Settings > Security >\n\
             Encryption & credentials > Install a certificate > VPN & app user certificate.\n"
        );
    }
    text.push_str("Open Settings > Network & internet > VPN, tap +, and enter:\n\n");
    for (field, value) in fields {
        let _infallible = writeln!(text, "{field:<26}{value}");
    }
    Ok(text)
}
