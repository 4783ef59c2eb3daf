//! Generates a Windows PowerShell script that sets up the connection, with the equivalent manual
//! steps.
//!
//! Windows does not learn routes from the gateway, and offers only weak algorithms unless others
//! are configured.

use super::Unusable;
use super::access::{AuthMethod, ClientSettings, is_everything};
use super::algorithms::{GCM_128, GCM_256, SupportedAlgorithms, cbc};
use super::quote::{certificate, powershell};
use holdfast_crypto::{AeadAlgorithm, BlockMode, Group, IntegrityAlgorithm, PrfAlgorithm};
use holdfast_ike::{Identity, IkeEncryption};
use holdfast_ipsec::AddressRange;
use std::fmt::Write;
use zeroize::Zeroizing;

const SUPPORTED: SupportedAlgorithms = SupportedAlgorithms {
    encryption: &[
        (GCM_256, "GCMAES256"),
        (GCM_128, "GCMAES128"),
        (IkeEncryption::Cbc256, "AES256"),
        (IkeEncryption::Cbc128, "AES128"),
    ],
    hashes: &[
        (PrfAlgorithm::HmacSha256, "SHA256"),
        (PrfAlgorithm::HmacSha384, "SHA384"),
        (PrfAlgorithm::HmacSha1, "SHA1"),
    ],
    groups: &[
        (Group::Ecp256, "ECP256"),
        (Group::Ecp384, "ECP384"),
        (Group::Modp2048, "Group14"),
        (Group::Modp1024, "Group2"),
    ],
    esp: &[
        (AeadAlgorithm::Aes256Gcm16, ["GCMAES256", "GCMAES256"]),
        (AeadAlgorithm::Aes192Gcm16, ["GCMAES192", "GCMAES192"]),
        (AeadAlgorithm::Aes128Gcm16, ["GCMAES128", "GCMAES128"]),
        (cbc(BlockMode::Cbc256, IntegrityAlgorithm::HmacSha256_128), ["AES256", "SHA256128"]),
        (cbc(BlockMode::Cbc192, IntegrityAlgorithm::HmacSha256_128), ["AES192", "SHA256128"]),
        (cbc(BlockMode::Cbc128, IntegrityAlgorithm::HmacSha256_128), ["AES128", "SHA256128"]),
        (cbc(BlockMode::Cbc256, IntegrityAlgorithm::HmacSha1_96), ["AES256", "SHA196"]),
        (cbc(BlockMode::Cbc128, IntegrityAlgorithm::HmacSha1_96), ["AES128", "SHA196"]),
    ],
};

/// The prefix of all global IPv6 addresses, because Windows does not accept a route for `::/0`.
const GLOBAL_V6: &str = "2000::/3";

/// The parameter for EAP-TLS with a certificate from the user's store; without it, Windows asks for
/// a password.
const EAP_TLS: &str = " `\n  -EapConfigXmlStream (New-EapConfiguration -Tls -UserCertificate -VerifyServerIdentity).EapConfigXmlStream";

/// Checks that the connection meets the requirements that only the Windows VPN client has.
fn check(access: &ClientSettings) -> Result<(), Unusable> {
    if !access.is_server_named() {
        let what = format!(
            "Windows requires the gateway's certificate to have {:?} as a DNS subjectAltName",
            access.server
        );
        return Err(Unusable::new(
            what,
            "issue a certificate with that DNS subjectAltName, even if it is an IP address",
        ));
    }
    let is_for_subjects = matches!(access.user_identity, None | Some(Identity::Distinguished(_)));
    if access.method == AuthMethod::Certificate && !is_for_subjects {
        return Err(Unusable::new(
            "Windows sends the full subject of its certificate as its identity, but the \
             connection's remote_id or --user is not a certificate subject (distinguished name)",
            "set remote_id to the subject, such as \"O=Example, CN=laptop\", or omit it",
        ));
    }
    Ok(())
}

/// Returns the PowerShell script that sets up the VPN connection on Windows.
pub(super) fn script(access: &ClientSettings) -> Result<Zeroizing<String>, Unusable> {
    check(access)?;
    let selected = SUPPORTED.shared_with(&access.connection)?;
    let method =
        if access.method == AuthMethod::Certificate { "MachineCertificate" } else { "Eap" };
    let is_split = !access.is_for_everything();
    let mut text = manual_steps(access, is_split);
    let _infallible = write!(
        text,
        "#Requires -RunAsAdministrator\n$ErrorActionPreference = 'Stop'\n$name = {}\n$server = {}\n",
        powershell(&access.connection.name),
        powershell(&access.server)
    );
    authorities(access, &mut text);
    let _infallible = write!(
        text,
        "
Get-VpnConnection -AllUserConnection | Where-Object {{ $_.Name -eq $name }} |
  ForEach-Object {{ Remove-VpnConnection -AllUserConnection -Name $name -Force }}
Add-VpnConnection -AllUserConnection -Name $name -ServerAddress $server -TunnelType Ikev2 `
  -AuthenticationMethod {method} -EncryptionLevel Required{}{}

# Select algorithms that the gateway accepts. By default, Windows offers only weak ones.
Set-VpnConnectionIPsecConfiguration -AllUserConnection -ConnectionName $name -Force `
  -EncryptionMethod {} -IntegrityCheckMethod {} -DHGroup {} `
  -CipherTransformConstants {} -AuthenticationTransformConstants {} -PfsGroup {}
",
        if is_split { " -SplitTunneling" } else { "" },
        match access.method {
            AuthMethod::Password => " -RememberCredential",
            AuthMethod::Tls => EAP_TLS,
            _ => "",
        },
        selected.encryption,
        selected.hash,
        selected.group,
        selected.esp[0],
        selected.esp[1],
        pfs_group(selected.rekey_group),
    );
    routes(access, &mut text);
    Ok(Zeroizing::new(text))
}

/// Returns the header comment of the PowerShell script, with the steps for a manual VPN setup on
/// Windows.
fn manual_steps(access: &ClientSettings, is_split: bool) -> String {
    let sign_in =
        if access.user_has_certificate() { "Certificate" } else { "User name and password" };
    let mut text = "\
# Adds a VPN connection for all users of this computer. Run in PowerShell as an administrator:
#   powershell -ExecutionPolicy Bypass -File THIS-FILE
#
# To set up the connection manually instead:
"
    .to_owned();
    let mut steps = Vec::new();
    if access.anchors().next().is_some() {
        steps.push(
            "As an administrator, install the CA certificate that came with this file: certutil \
             -addstore Root FILE"
                .to_owned(),
        );
    }
    if access.method == AuthMethod::Certificate {
        steps.push(
            "Import this computer's certificate and private key into the Local Machine store."
                .to_owned(),
        );
    }
    if access.method == AuthMethod::Tls {
        steps.push(
            "As the user, import the user's certificate and private key into the Current User store."
                .to_owned(),
        );
    }
    // A non-ASCII character could act as a line break in some code page.
    let server: String =
        access.server.chars().map(|c| if c.is_ascii() { c } else { '?' }).collect();
    steps.push(format!(
        "Open Settings > Network & internet > VPN > Add VPN. Choose the provider Windows \
         (built-in), the server {server}, the VPN type IKEv2 and the sign-in info {sign_in}."
    ));
    let routes = if is_split { " and routes" } else { "" };
    steps.push(format!(
        "Algorithms{routes} cannot be set in Settings. Run the commands from \
         Set-VpnConnectionIPsecConfiguration onwards, without -AllUserConnection and with the \
         connection's name in place of $name."
    ));
    for (number, step) in (1..).zip(steps) {
        let _infallible = writeln!(text, "#   {number}. {step}");
    }
    text.push('\n');
    text
}

fn authorities(access: &ClientSettings, text: &mut String) {
    if access.anchors().next().is_none() {
        return;
    }
    text.push_str(
        "\n# Add the CA that issued the gateway's certificate to this computer's trusted \
         root CAs.\n\
         $root = New-Object Security.Cryptography.X509Certificates.X509Store 'Root', 'LocalMachine'\n\
         $root.Open('ReadWrite')\n",
    );
    for der in access.anchors() {
        let _infallible = write!(
            text,
            "$octets = [Convert]::FromBase64String('\n{}\n')\n\
             $root.Add([Security.Cryptography.X509Certificates.X509Certificate2]::new($octets))\n",
            certificate(der)
        );
    }
    text.push_str("$root.Close()\n");
}

const fn pfs_group(group: Option<Group>) -> &'static str {
    match group {
        Some(Group::Ecp256) => "ECP256",
        Some(Group::Ecp384) => "ECP384",
        Some(Group::Modp2048) => "PFS2048",
        Some(Group::Modp1024) => "PFS2",
        _ => "None",
    }
}

fn routes(access: &ClientSettings, text: &mut String) {
    let is_split = !access.is_for_everything();
    let routes: Vec<String> = access
        .networks()
        .filter_map(|range| match range {
            AddressRange::V6(..) if is_everything(&range) => Some(GLOBAL_V6.to_owned()),
            AddressRange::V4(..) if !is_split => None,
            _ => Some(format!("{}/{}", range.first(), range.prefix_length()?)),
        })
        .collect();
    if !routes.is_empty() {
        text.push_str("\n# Route the networks behind the gateway through the tunnel.\n");
        if access.follows_services {
            text.push_str("# A service with a new address needs a new version of this script.\n");
        }
    }
    for route in routes {
        let _infallible = writeln!(
            text,
            "Add-VpnConnectionRoute -AllUserConnection -ConnectionName $name -DestinationPrefix {route}"
        );
    }
}
