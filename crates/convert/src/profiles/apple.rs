//! Generates a configuration profile for iPhone, iPad and Mac.
//!
//! The keys and values follow Apple's schema for `com.apple.vpn.managed`. The device proposes all
//! addresses and derives its routes from the traffic selectors that the gateway narrows them to, so
//! the profile has no routes. The device offers only the algorithms in the profile.

use super::access::{AuthMethod, ClientSettings};
use super::quote::{base64, certificate, plain, uuid, xml};
use super::{Client, Unusable};
use holdfast_api::quoted;
use std::fmt::Write;
use zeroize::Zeroizing;

/// The maximum bytes of the name of a Wi-Fi network (IEEE 802.11).
const SSID_BYTES_MAX: usize = 32;
/// The name of the Apple VPN profile's payload that holds the user's certificate and private key.
const IDENTITY: &str = "identity";

/// Returns the VPN profile (`.mobileconfig`) for Apple devices, with the CA certificates embedded
/// as payloads.
pub(super) fn profile(access: &ClientSettings) -> Result<Zeroizing<String>, Unusable> {
    let name = &access.display_name();
    let mut plist = Plist::new();
    plist.open("dict");
    plist.payload(access, "Configuration", "profile");
    plist.text("PayloadDisplayName", name);
    plist.key("PayloadContent").open("array");
    plist.open("dict");
    plist.payload(access, "com.apple.vpn.managed", "vpn");
    plist.text("PayloadDisplayName", name).text("UserDefinedName", name).text("VPNType", "IKEv2");
    plist.key("IKEv2").open("dict");
    gateway(access, &mut plist)?;
    user_authentication(access, &mut plist)?;
    algorithms(access, &mut plist)?;
    on_demand(access, &mut plist)?;
    plist.close("dict").close("dict");
    identity(access, &mut plist)?;
    for (number, der) in (1..).zip(access.anchors()) {
        plist.open("dict");
        plist.payload(access, "com.apple.security.root", &format!("authority {number}"));
        plist.key("PayloadContent").line(&format!("<data>\n{}\n</data>", certificate(der)));
        plist.close("dict");
    }
    plist.close("array").close("dict");
    Ok(plist.finish())
}

fn gateway(access: &ClientSettings, plist: &mut Plist) -> Result<(), Unusable> {
    plist.text("RemoteAddress", &access.server);
    plist.text("RemoteIdentifier", &access.identity.to_string());
    // With an empty identifier, the device uses its IP address as its identity.
    plist.text("LocalIdentifier", access.user_text()?.unwrap_or_default());
    Ok(())
}

fn user_authentication(access: &ClientSettings, plist: &mut Plist) -> Result<(), Unusable> {
    match access.method {
        AuthMethod::Key => {
            plist.text("AuthenticationMethod", "SharedSecret");
            if let Some(key) = access.typed_key()? {
                plist.text("SharedSecret", key);
            }
        }
        AuthMethod::Password => {
            // "Certificate" is the gateway's method. iOS asks for missing credentials, but macOS
            // may not.
            plist.text("AuthenticationMethod", "Certificate").number("ExtendedAuthEnabled", "1");
            if let Some(user) = access.user_text()? {
                plist.text("AuthName", user);
            }
            if let Some(password) = access.typed_password()? {
                plist.text("AuthPassword", password);
            }
        }
        // The common checks have refused mixed methods.
        AuthMethod::Tls | AuthMethod::Certificate | AuthMethod::Mixed => {
            user_certificate(access, plist)?
        }
    }
    // The device accepts only RSA certificates unless the profile names another type.
    let shown = access.certificate_for_old_clients();
    if let Some((bits, issuer)) =
        shown.and_then(|it| Some((it.curve_bits()?, it.issuer_common_name()?)))
    {
        plist.text("CertificateType", &format!("ECDSA{bits}"));
        plist.text("ServerCertificateIssuerCommonName", &issuer);
    }
    Ok(())
}

fn user_certificate(access: &ClientSettings, plist: &mut Plist) -> Result<(), Unusable> {
    if access.user_certificate.is_none() {
        return Err(Unusable::new(
            "an Apple profile can use only a certificate and private key in the same profile",
            "add --user-certificate with the user's PKCS#12 bundle, or have the user install the \
             certificate and add the VPN in the device's settings",
        ));
    }

    // With extended authentication, the device uses the certificate for EAP-TLS.
    let is_extended = access.method == AuthMethod::Tls;
    if !is_extended && access.user.is_none() {
        return Err(Unusable::new(
            "an Apple device would send its IP address as its identity, which its certificate lacks",
            "add --user with a DNS name or an e-mail address from the certificate's subjectAltName",
        ));
    }

    plist.text("AuthenticationMethod", "Certificate");
    plist.number("ExtendedAuthEnabled", if is_extended { "1" } else { "0" });
    plist.text("PayloadCertificateUUID", &payload_id(access, IDENTITY));
    Ok(())
}

/// Writes the rules for connecting on demand. The device applies the first rule that matches.
fn on_demand(access: &ClientSettings, plist: &mut Plist) -> Result<(), Unusable> {
    let Some(trusted) = &access.on_demand else { return Ok(()) };
    plist.number("OnDemandEnabled", "1").key("OnDemandRules").open("array");
    if !trusted.is_empty() {
        plist.open("dict").text("Action", "Disconnect").text("InterfaceTypeMatch", "WiFi");
        plist.key("SSIDMatch").open("array");
        for name in trusted {
            plain(name)?;
            if !(1..=SSID_BYTES_MAX).contains(&name.len()) {
                let what = format!(
                    "the Wi-Fi name {} does not have 1 to {SSID_BYTES_MAX} bytes",
                    quoted(&name)
                );
                return Err(Unusable::new(what, "give each name its own --trusted-wifi"));
            }
            plist.line(&format!("<string>{}</string>", *xml(name)));
        }
        plist.close("array").close("dict");
    }
    plist.open("dict").text("Action", "Connect").close("dict").close("array");
    Ok(())
}

/// Writes the payload with the user's PKCS#12 bundle. The password is left out, because a profile
/// is not encrypted, so the device asks for it.
fn identity(access: &ClientSettings, plist: &mut Plist) -> Result<(), Unusable> {
    let Some(bundle) = access.user_certificate.as_ref().map(|it| it.as_bytes()) else {
        return Ok(());
    };
    // A bundle is a SEQUENCE that starts with the version 3 (RFC 7292 section 4). The length of the
    // SEQUENCE takes one to five bytes, and the rest cannot be read without the password.
    let has_version = (2..=6).any(|at| bundle.get(at..at + 4) == Some(&[2, 1, 3, 0x30][..]));
    if bundle.first() != Some(&0x30) || !has_version {
        return Err(Unusable::new(
            "the file of --user-certificate is not a PKCS#12 bundle",
            "create one with `openssl pkcs12 -export -legacy -in user.pem -inkey user.key -out user.p12`",
        ));
    }
    plist.open("dict");
    plist.payload(access, "com.apple.security.pkcs12", IDENTITY);
    let data = Zeroizing::new(base64(bundle));
    plist.key("PayloadContent").open("data").line(&data).close("data").close("dict");
    Ok(())
}

fn payload_id(access: &ClientSettings, part: &str) -> String {
    uuid(&["apple", part, &access.server, &access.connection.name])
}

fn algorithms(access: &ClientSettings, plist: &mut Plist) -> Result<(), Unusable> {
    let selected = Client::Apple.select(access)?;
    let [encryption, hash, group] = selected.ike;
    let mut set = |key: &str, [cipher, integrity]: [&str; 2], group: &str| {
        plist.key(key).open("dict");
        plist.text("EncryptionAlgorithm", cipher).text("IntegrityAlgorithm", integrity);
        plist.number("DiffieHellmanGroup", group).close("dict");
    };
    let pfs_group = selected.pfs.map_or(group, |(_, word)| word);
    set("IKESecurityAssociationParameters", [encryption, hash], group);
    set("ChildSecurityAssociationParameters", selected.esp, pfs_group);
    plist.number("EnablePFS", if selected.pfs.is_some() { "1" } else { "0" });
    Ok(())
}

/// A writer for an XML property list.
struct Plist {
    text: Zeroizing<String>,
    depth: usize,
}

impl Plist {
    fn new() -> Self {
        let start = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
            <!DOCTYPE plist PUBLIC \"-//Apple//DTD PLIST 1.0//EN\" \"http://www.apple.com/DTDs/PropertyList-1.0.dtd\">\n\
            <plist version=\"1.0\">\n";
        Self { text: Zeroizing::new(start.to_owned()), depth: 0 }
    }

    fn line(&mut self, line: &str) -> &mut Self {
        let _infallible = writeln!(self.text, "{:indent$}{line}", "", indent = self.depth * 2);
        self
    }

    fn open(&mut self, tag: &str) -> &mut Self {
        self.line(&format!("<{tag}>"));
        self.depth = self.depth.saturating_add(1);
        self
    }

    fn close(&mut self, tag: &str) -> &mut Self {
        self.depth = self.depth.saturating_sub(1);
        self.line(&format!("</{tag}>"))
    }

    fn key(&mut self, key: &str) -> &mut Self {
        self.line(&format!("<key>{key}</key>"))
    }

    fn text(&mut self, key: &str, value: &str) -> &mut Self {
        let line = Zeroizing::new(format!("<string>{}</string>", *xml(value)));
        self.key(key).line(&line)
    }

    fn number(&mut self, key: &str, value: &str) -> &mut Self {
        self.key(key).line(&format!("<integer>{value}</integer>"))
    }

    /// Writes the keys that every payload of an Apple configuration profile starts with.
    fn payload(&mut self, access: &ClientSettings, kind: &str, part: &str) {
        let id = payload_id(access, part);
        self.text("PayloadType", kind).number("PayloadVersion", "1");
        self.text("PayloadIdentifier", &format!("holdfast.{id}")).text("PayloadUUID", &id);
    }

    fn finish(mut self) -> Zeroizing<String> {
        self.line("</plist>");
        self.text
    }
}
