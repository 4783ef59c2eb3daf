//! Generates a Windows PowerShell script that sets up the connection, with the equivalent manual
//! steps.
//!
//! Windows does not learn routes from the gateway, and offers only weak algorithms unless others
//! are configured.

use super::access::{AuthMethod, ClientSettings, is_everything};
use super::quote::{certificate, powershell};
use super::{Client, Unusable};
use holdfast_api::quoted;
use holdfast_crypto::Group;
use holdfast_ipsec::AddressRange;
use std::fmt::Write;
use zeroize::Zeroizing;

/// The prefix of all global IPv6 addresses, because Windows does not accept a route for `::/0`.
const GLOBAL_V6: &str = "2000::/3";

/// The parameter for EAP-TLS with a certificate from the user's store; without it, Windows asks for
/// a password.
const EAP_TLS: &str = " `\n  -EapConfigXmlStream (New-EapConfiguration -Tls -UserCertificate -VerifyServerIdentity).EapConfigXmlStream";

/// The commands that edit the VPN's entry in the phone book, because no cmdlet sets these options.
/// Latin-1 maps each byte to one character, so that other entries stay exactly as they are.
const RECONNECT: &str = r#"
# Resume the session after up to an hour without a network, and redial if the tunnel fails.
$wanted = @{ NetworkOutageTime = 3600; RedialOnLinkFailure = 1; RedialAttempts = 99; RedialSeconds = 60 }
$book = "$env:ProgramData/Microsoft/Network/Connections/Pbk/rasphone.pbk"
if (Test-Path -LiteralPath $book) {
  $latin1 = [Text.Encoding]::GetEncoding(28591)
  $header = $latin1.GetString([Text.Encoding]::UTF8.GetBytes("[$name]"))
  $isOurs = $false
  $lines = foreach ($line in ($latin1.GetString([IO.File]::ReadAllBytes($book)) -split "`r`n")) {
    if ($line.StartsWith('[')) { $isOurs = $line.Equals($header) }
    $key = $line.Split('=')[0]
    if ($isOurs -and $wanted.ContainsKey($key)) { $key + '=' + $wanted[$key] } else { $line }
  }
  [IO.File]::WriteAllBytes($book, $latin1.GetBytes($lines -join "`r`n"))
}
"#;

/// Checks that the connection meets the requirements that only the Windows VPN client has.
fn check(access: &ClientSettings) -> Result<(), Unusable> {
    if !access.is_server_named() {
        let what = format!(
            "Windows requires the gateway's certificate to have {} as a DNS subjectAltName",
            quoted(&access.server)
        );
        return Err(Unusable::new(
            what,
            "issue a certificate with that DNS subjectAltName, even if it is an IP address",
        ));
    }
    Ok(())
}

/// Returns the PowerShell script that sets up the VPN connection on Windows.
pub(super) fn script(access: &ClientSettings) -> Result<Zeroizing<String>, Unusable> {
    check(access)?;
    let selected = Client::Windows.select(access)?;
    let [encryption, hash, group] = selected.ike;
    let method =
        if access.method == AuthMethod::Certificate { "MachineCertificate" } else { "Eap" };
    let is_split = !access.is_for_everything();
    let mut text = manual_steps(access, is_split);
    let _infallible = write!(
        text,
        "#Requires -RunAsAdministrator\n$ErrorActionPreference = 'Stop'\n$name = {}\n$server = {}\n",
        powershell(&access.display_name()),
        powershell(&access.server)
    );
    authorities(access, &mut text);
    let _infallible = write!(
        text,
        "
# Replace this gateway's VPN, even if an earlier script left the server out of its name.
Get-VpnConnection -AllUserConnection |
  Where-Object {{ $_.Name -eq $name -or ($_.Name + '@' + $_.ServerAddress) -eq $name }} |
  ForEach-Object {{ Remove-VpnConnection -AllUserConnection -Name $_.Name -Force }}
Add-VpnConnection -AllUserConnection -Name $name -ServerAddress $server -TunnelType Ikev2 `
  -AuthenticationMethod {method} -EncryptionLevel Required{}{}

# Select algorithms that the gateway accepts. By default, Windows offers only weak ones.
Set-VpnConnectionIPsecConfiguration -AllUserConnection -ConnectionName $name -Force `
  -EncryptionMethod {encryption} -IntegrityCheckMethod {hash} -DHGroup {group} `
  -CipherTransformConstants {} -AuthenticationTransformConstants {} -PfsGroup {}
",
        if is_split { " -SplitTunneling" } else { "" },
        match access.method {
            AuthMethod::Password => " -RememberCredential",
            AuthMethod::Tls => EAP_TLS,
            _ => "",
        },
        selected.esp[0],
        selected.esp[1],
        pfs_group(selected.pfs.map(|(group, _)| group)),
    );
    routes(access, &mut text);
    text.push_str(RECONNECT);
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
