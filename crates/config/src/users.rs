//! Parses `[[user]]` and `[[radius]]`: local users with passwords, and the RADIUS servers that
//! authenticate other users.

use super::encoding;
use super::files::{SECRET_BYTES_MAX, read_secret};
use super::groups::{self, UserGroups};
use super::read::{At, Section, parsed, text};
use super::sections::{Origin, path_in};
use super::{Check, RADIUS_MAX, USERS_MAX, Users};
use holdfast_api::quoted;
use holdfast_crypto::SecretBytes;
use holdfast_eap::radius::Server;
use holdfast_eap::{Account, PasswordHash, normal_name};
use holdfast_member::parse_expiry;
use holdfast_options::Declaration;
use holdfast_options::daemon as options;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use toml::de::DeValue;
use zeroize::Zeroizing;

/// The maximum length of a user name in bytes, which is what EAP peers and RADIUS servers accept.
pub const NAME_BYTES_MAX: usize = 253;
/// The maximum length of a password in characters (RFC 2759 section 4).
pub const PASSWORD_CHARS_MAX: usize = PasswordHash::PASSWORD_CHARS_MAX;
/// The default RADIUS authentication port. Accounting uses the authentication port + 1.
const PORT_ACCESS: u16 = 1_812;

/// Reads all local users from the configuration with their groups, and hashes their passwords.
pub(super) fn users(file: &Section<'_, '_>, origin: Origin<'_>) -> Option<(Users, UserGroups)> {
    let mut memberships = UserGroups::new();
    let mut users = Users::new();
    let mut spellings = BTreeMap::new();
    let mut is_whole = true;
    for section in file.tables(options::user::SECTION, USERS_MAX) {
        let (offset, problems) = (section.offset(), section.problems());
        let groups = groups::of_user(&section);
        match user(section, origin) {
            Some((name, account)) => {
                memberships.extend((!groups.is_empty()).then(|| (name.clone(), groups)));
                if users.insert(name.clone(), account).is_some() {
                    let remedy = "remove or rename one of the [[user]] entries";
                    problems.add(
                        offset,
                        format!("the user {} is defined twice", quoted(&name)),
                        remedy,
                    );
                } else if let Some(other) = spellings.insert(normal_name(&name), name.clone()) {
                    let what = format!(
                        "the users {} and {} count as the same name",
                        quoted(&other),
                        quoted(&name)
                    );
                    let remedy = "remove or rename one of the users, because case and surrounding spaces are ignored";
                    problems.fault(Check::NameRepeated, offset, what, remedy);
                }
            }
            None => is_whole = false,
        }
    }
    is_whole.then_some((users, memberships))
}

fn user(s: Section<'_, '_>, origin: Origin<'_>) -> Option<(String, Account)> {
    let name = s.required(options::user::NAME, |value| match text(value)? {
        name if name.contains('\\') => {
            Err("must not contain a Windows domain; write only the user name, because the \
            DOMAIN\\ prefix that a client sends is ignored"
                .to_owned())
        }
        name if name.len() > NAME_BYTES_MAX => {
            Err(format!("is longer than {NAME_BYTES_MAX} bytes"))
        }
        name => Ok(name),
    });
    let password = password(&s, origin, name.as_ref().map_or("", |it| &it.value));
    let disabled = s.flag(options::user::DISABLED);
    let expires = s.optional(options::user::EXPIRES, |value| parse_expiry(&text(value)?));
    s.finish();

    let expires_unix_s = expires.map(|at| at.value);
    Some((name?.value, Account { password: password?, disabled, expires_unix_s }))
}

/// Reads the password of the user `name`, in any of its forms.
fn password(s: &Section<'_, '_>, origin: Origin<'_>, name: &str) -> Option<PasswordHash> {
    use options::user::{NT_HASH, PASSWORD, PASSWORD_FILE};

    let hash = s.optional(NT_HASH, |value| {
        let digits = Zeroizing::new(text(value)?);
        PasswordHash::from_hex(&digits).ok_or_else(|| format!("must be {}", NT_HASH.values))
    });
    if s.has(NT_HASH) {
        for offset in [PASSWORD, PASSWORD_FILE].into_iter().filter_map(|it| s.place_of(it)) {
            let what = format!("user {} has both a password and {NT_HASH}", quoted(&name));
            s.problems().add(offset, what, "remove one of the two options");
        }
        return hash.map(|at| at.value);
    }

    let At { value: password, offset } = line(s, origin, [PASSWORD, PASSWORD_FILE])?;
    if password.chars().count() > PASSWORD_CHARS_MAX {
        let what = format!(
            "user {}: the password is longer than {PASSWORD_CHARS_MAX} characters",
            quoted(&name)
        );
        s.problems().add(offset, what, "choose a shorter password");
        return None;
    }
    Some(PasswordHash::of(&password))
}

/// Reads the RADIUS servers, in the order in which they are tried, and their `default_domain`.
pub(super) fn radius(
    file: &Section<'_, '_>,
    origin: Origin<'_>,
) -> Option<(Vec<Server>, Option<String>)> {
    let (mut servers, mut default_domain) = (Vec::new(), None);
    for section in file.tables(options::radius::SECTION, RADIUS_MAX) {
        let own = section.optional(options::radius::DEFAULT_DOMAIN, domain).map(|at| at.value);
        // Either server may answer a login, and a name must mean the same person at both.
        if !servers.is_empty() && own != default_domain {
            let what = "this RADIUS server's default_domain differs from that of the first server";
            let remedy = "set the same default_domain in every [[radius]] entry";
            section.problems().add(section.offset(), what, remedy);
        }
        default_domain = own;
        servers.push(server(section, origin)?);
    }
    Some((servers, default_domain))
}

fn domain(value: &DeValue<'_>) -> Result<String, String> {
    let domain = text(value)?.trim().to_lowercase();
    if domain.is_empty() || domain.contains(['\\', '@', '=', '*']) {
        return Err("must be the name of a Windows domain, such as \"OFFICE\"".to_owned());
    }
    Ok(domain)
}

fn server(s: Section<'_, '_>, origin: Origin<'_>) -> Option<Server> {
    let name = s.required(options::radius::NAME, text);
    let address = s.required(options::radius::ADDRESS, with_port);
    let secret = line(&s, origin, [options::radius::SECRET, options::radius::SECRET_FILE]);
    let accounts = s.flag(options::radius::ACCOUNTING);
    let timeout_s = s.number(options::radius::TIMEOUT_S).value;
    let trust_user_name = s.flag(options::radius::TRUST_USER_NAME);
    let disconnect_port = s.optional_number(options::radius::DISCONNECT_PORT).map(|at| at.value);
    let nas_address =
        s.optional(options::radius::NAS_IP_ADDRESS, parsed("an IP address such as 10.99.0.1"));
    let nas_address = nas_address.map(|at| at.value);
    s.finish();
    let (_name, access) = (name?, address?.value);
    let accounting =
        accounts.then(|| SocketAddr::new(access.ip(), access.port().saturating_add(1)));
    let secret = SecretBytes::from(secret?.value.as_bytes());
    Some(Server {
        access,
        accounting,
        secret,
        timeout_s,
        trust_user_name,
        disconnect_port,
        nas_address,
    })
}

fn with_port(value: &DeValue<'_>) -> Result<SocketAddr, String> {
    let text = text(value)?;
    let without = text.parse::<IpAddr>().map(|address| SocketAddr::new(address, PORT_ACCESS));
    let form = "is not an IP address such as 10.99.0.20 or 10.99.0.20:1812";
    without.or_else(|_| text.parse()).map_err(|_| format!("{} {form}", quoted(&text)))
}

/// Reads a required one-line secret.
fn line(
    s: &Section<'_, '_>,
    origin: Origin<'_>,
    options @ [as_text, in_file]: [&Declaration; 2],
) -> Option<At<Zeroizing<String>>> {
    if !s.has(as_text) && !s.has(in_file) {
        let remedy = format!("set either {as_text} or {in_file}");
        s.problems().add(s.offset(), format!("this entry has no {as_text}"), remedy);
    }
    optional_line(s, origin, options)
}

/// Reads a one-line secret, if it is given inline or in a file.
pub(super) fn optional_line(
    s: &Section<'_, '_>,
    origin: Origin<'_>,
    [as_text, in_file]: [&Declaration; 2],
) -> Option<At<Zeroizing<String>>> {
    let direct = s.optional(as_text, |value| text(value).map(Zeroizing::new));
    let from_file = s.optional(in_file, |value| of_file(&path_in(origin.directory)(value)?));
    match (s.has(as_text), s.has(in_file)) {
        (true, true) => {
            let remedy = format!("set either {as_text} or {in_file}");
            s.problems().add(s.offset(), format!("both {as_text} and {in_file} are set"), remedy);
            return None;
        }
        (true, false) if origin.is_world_accessible => {
            let what = format!(
                "this file contains a {as_text} and is readable by every user of this machine"
            );
            let remedy = format!(
                "run `chmod 600` on this file, or move the {as_text} to a separate file and set {in_file}"
            );
            s.problems().warn(Check::SecretReadable, s.offset(), what, remedy);
        }
        _ => {}
    }
    let place = if from_file.is_some() { format!(" in {in_file}") } else { String::new() };
    let line = direct.or(from_file);
    if let Some(line) = line.as_ref().filter(|line| line.value.trim() != *line.value) {
        let what = format!(
            "the {as_text}{place} begins or ends with whitespace, which counts as part of the {as_text}"
        );
        s.problems().warn(
            Check::SecretFormat,
            line.offset,
            what,
            "delete the whitespace unless it is intended",
        );
    }
    line
}

fn of_file(path: &Path) -> Result<Zeroizing<String>, String> {
    let bytes = read_secret(path, SECRET_BYTES_MAX)?;
    only_line(&bytes).map_err(|what| format!("{}: {what}", path.display()))
}

/// Returns the only line of a file, without its line ending.
///
/// # Errors
/// Returns a message, meant to follow the file name, if the file is empty, is not text or has
/// several lines.
pub fn only_line(bytes: &[u8]) -> Result<Zeroizing<String>, String> {
    let text =
        encoding::decode(bytes, None).map_err(|it| format!("{it}; save the file as UTF-8"))?;
    let mut lines = text.lines();
    let line = lines.next().unwrap_or_default();
    // Trailing blank lines, which editors add, are ignored.
    let is_alone = lines.all(|line| line.trim().is_empty()) && !line.contains('\r');
    match line {
        _ if !is_alone => Err("the file has more than one line".to_owned()),
        "" => Err("the file is empty".to_owned()),
        line => Ok(Zeroizing::new(line.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::{Document, text_of};
    use crate::{Config, Problem};
    use holdfast_eap::Offer;
    use holdfast_ike::RemoteAuth;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    const ALICE: &str = "[[user]]\nname = \"alice\"\npassword = \"hush\"\n";
    const SERVER: &str = "[[radius]]\nname = \"one\"\naddress = \"10.0.0.2\"\nsecret = \"s3\"\n";

    /// Parses the example configuration with the given `auth` method and with `more` appended.
    fn parse(auth: &str, more: &str) -> Result<Config, Vec<Problem>> {
        let example =
            include_str!("example.toml").replace("psk_file = \"road.psk\"", "psk = \"x\"");
        let text = example.replace("\nauth = \"psk\"", &format!("\nauth = \"{auth}\"")) + more;
        Config::parse(&text, Path::new("/"))
    }

    #[test]
    fn eap_uses_local_passwords_or_radius_depending_on_the_configuration() {
        let config = parse("eap", ALICE).unwrap();
        assert_eq!(
            config.expect_traffic().users,
            [("alice".to_owned(), Account::with_password("hush"))].into()
        );
        let way = |auth, more: &str| {
            parse(auth, more).unwrap().traffic.unwrap().connections[0].options().remote_auth
        };
        assert_eq!(way("psk", ALICE), RemoteAuth::Psk);
        assert_eq!(way("eap", ALICE), RemoteAuth::Eap(Offer::Passwords));
        assert_eq!(way("eap", SERVER), RemoteAuth::Eap(Offer::PasswordsOrRelay));
        assert_eq!(way("radius", SERVER), RemoteAuth::Eap(Offer::Relay));
        let server = parse("radius", SERVER).unwrap().traffic.unwrap().radius.remove(0);
        assert_eq!(
            (server.access.to_string(), server.accounting),
            ("10.0.0.2:1812".to_owned(), None)
        );
        let accounting = format!("{SERVER}accounting = true\n");
        let server = parse("radius", &accounting).unwrap().traffic.unwrap().radius.remove(0);
        assert_eq!(server.accounting, "10.0.0.2:1813".parse().ok());
        let warnings = parse("eap", "").unwrap().warnings;
        assert!(warnings.iter().any(|it| it.to_string().contains("nobody can log in")));
    }

    #[test]
    fn user_can_have_an_nt_hash_be_disabled_and_expire_at_the_end_of_a_day() {
        for expires in ["1970-01-02", "1970-01-03T02:00:00+02:00"] {
            let entry = format!(
                "[[user]]\nname = 'a'\nnt_hash = '8846F7EAEE8FB117AD06BDD830B7586C'\n\
                 disabled = true\nexpires = '{expires}'"
            );
            let password = PasswordHash::of("password");
            let expected = Account { password, disabled: true, expires_unix_s: Some(2 * 86_400) };
            assert_eq!(parse("eap", &entry).unwrap().expect_traffic().users["a"], expected);
        }
    }

    #[test]
    fn radius_server_config_sets_a_timeout_and_whether_its_user_names_are_trusted() {
        let options = |more: &str| {
            let config = parse("radius", &format!("{SERVER}{more}")).ok()?;
            let server = config.traffic?.radius.remove(0);
            Some((server.timeout_s, server.trust_user_name))
        };
        assert_eq!(options(""), Some((60, false)));
        assert_eq!(options("timeout_s = 300\ntrust_user_name = true"), Some((300, true)));
        assert_eq!([options("timeout_s = 0"), options("timeout_s = 301")], [None; 2]);
    }

    #[test]
    fn radius_disconnect_port_is_optional_and_must_be_a_port() {
        let port = |more: &str| {
            let config = parse("radius", &format!("{SERVER}{more}")).ok()?;
            Some(config.traffic?.radius.remove(0).disconnect_port)
        };
        assert_eq!([port(""), port("disconnect_port = 3799")], [Some(None), Some(Some(3799))]);
        assert_eq!([port("disconnect_port = 0"), port("disconnect_port = 65536")], [None; 2]);
    }

    #[test]
    fn radius_nas_address_defaults_to_the_common_address() {
        let addresses = |more: &str| {
            let traffic = parse("radius", &format!("{SERVER}{more}")).ok()?.traffic?;
            Some((traffic.radius[0].nas_address?, IpAddr::from(traffic.addresses.common)))
        };
        let (default, common) = addresses("").unwrap();
        assert_eq!(default, common);
        assert_eq!(addresses("nas_ip_address = 'fd00::1'").unwrap().0.to_string(), "fd00::1");
        assert_eq!(addresses("nas_ip_address = 'gateway'"), None);
    }

    #[test]
    fn radius_default_domain_must_be_a_domain_and_the_same_for_all_servers() {
        let domain = |first: &str, second: &str| {
            let backup = SERVER.replace("one", "two").replace(".2", ".3");
            let config = parse("radius", &format!("{SERVER}{first}\n{backup}{second}")).ok()?;
            Some(config.traffic?.connections[0].options().default_domain)
        };
        let [eu, us, bad] = ["EU", "US", r"EU\"].map(|it| format!("default_domain = '{it}'"));
        assert_eq!(domain("", ""), Some(None));
        assert_eq!(domain(&eu, &eu.to_lowercase()), Some(Some("eu".to_owned())));
        assert_eq!([domain(&eu, &us), domain(&eu, ""), domain(&bad, &bad)], [None, None, None]);
    }

    #[test]
    fn config_check_warns_of_remote_ids_that_may_match_the_wrong_domain() {
        let default = format!("{SERVER}default_domain = 'EU'\n");
        for (auth, id, servers, wanted) in [
            ("radius", "bob", SERVER, Some("in every domain")),
            ("radius", r"EU\bob", SERVER, Some("not users who log in without a domain")),
            ("radius", "bob", &default, None),
            ("radius", r"EU\*", &default, None),
            ("eap", "alice", SERVER, None),
            ("eap", r"EU\alice", &default, Some("not local users")),
            ("eap", r"EU\alice", "", None),
        ] {
            let connection = format!(
                "[[connection]]\nname = 'named'\nauth = '{auth}'\npsk = 'x'\nremote_id = '{id}'\n\
                 remote_ts = ['10.200.0.0/24']\n"
            );
            let warnings = parse("psk", &format!("{connection}{ALICE}{servers}")).unwrap().warnings;
            let about_id = |text: &String| text.contains("\"named\": remote_id");
            let found = warnings.iter().map(ToString::to_string).find(about_id);
            assert_eq!(found.is_some(), wanted.is_some(), "{auth} {id}: {found:?}");
            assert!(found.zip(wanted).is_none_or(|(found, wanted)| found.contains(wanted)), "{id}");
        }
    }

    #[test]
    fn config_with_two_spellings_of_one_user_name_loads_but_is_reported() {
        let config = parse("eap", &(ALICE.to_owned() + &ALICE.replace("alice", "Alice"))).unwrap();
        assert_eq!(config.expect_traffic().users.len(), 2);
        assert!(config.warnings.iter().any(|it| it.to_string().contains("count as the same name")));
    }

    /// Checks that EAP gets a warning if the gateway authenticates with a pre-shared key, as it
    /// does in the example file.
    #[test]
    fn eap_with_a_gateway_psk_gets_an_impersonation_warning() {
        let warned = |auth| {
            let warnings = parse(auth, ALICE).unwrap().warnings;
            warnings.iter().any(|it| it.to_string().contains("can impersonate the gateway"))
        };
        assert!(warned("eap") && !warned("psk"));
    }

    #[test]
    fn invalid_user_and_radius_entries_are_refused() {
        for (auth, more, message) in [
            ("eap", ALICE.repeat(2), "the user \"alice\" is defined twice"),
            ("eap", ALICE.replace("alice", "OFFICE\\\\alice"), "must not contain a Windows domain"),
            ("eap", ALICE.replace("password", "# password"), "this entry has no password"),
            ("eap", format!("{ALICE}password_file = \"a\""), "both password and password_file"),
            ("eap", ALICE.replace("hush", &"x".repeat(257)), "longer than 256 characters"),
            ("eap", ALICE.replace("password", "nt_hash"), "must be 32 hexadecimal digits"),
            ("eap", format!("{ALICE}nt_hash = '{:032}'", 0), "both a password and nt_hash"),
            ("eap", format!("{ALICE}expires = '2030-02-30'"), "is not a date such as"),
            ("eap", format!("{ALICE}expires = '2030-06-30T17:00:00'"), "is not a date such as"),
            ("radius", String::new(), "no RADIUS server is configured"),
            ("radius", SERVER.replace("10.0.0.2", "directory"), "is not an IP address such as"),
        ] {
            let problems = parse(auth, &more).unwrap_err();
            assert!(problems.iter().any(|it| it.to_string().contains(message)), "{problems:?}");
        }
    }

    #[test]
    fn user_password_from_a_private_file_is_embedded_in_the_cluster_wide_config() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("alice.password");
        fs::write(&file, "hush hush\n").unwrap();
        let text = ALICE.replace("password = \"hush\"", "password_file = \"alice.password\"");
        let document = Document::parse(&text, directory.path()).unwrap();
        let shown = text_of(&document.settings()["user.alice"]);
        assert_eq!(shown, "name = \"alice\"\npassword = \"hush hush\"\n");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(of_file(&file).unwrap_err().contains("chmod 600"));
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        assert_eq!(of_file(&file).map(|line| line.to_string()), Ok("hush hush".to_owned()));
    }

    #[test]
    fn user_password_file_must_have_one_line_and_keeps_its_spaces() {
        let read = |bytes: &[u8]| only_line(bytes).map(|line| line.to_string());
        assert_eq!(read(b"hush"), Ok("hush".to_owned()));
        assert_eq!(read(b" hush \r\n"), Ok(" hush ".to_owned()));
        let wide = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        for bytes in [&b"\xef\xbb\xbfhush\r\n"[..], b"hush\n\n  \n", &wide("\u{feff}hush\r\n")] {
            assert_eq!(read(bytes), Ok("hush".to_owned()), "{bytes:?}");
        }
        for bytes in [&b"\n"[..], b"", b"a\nb\n", b"\xff", b"h\0u\0"] {
            assert!(read(bytes).is_err(), "{bytes:?}");
        }
    }
}
