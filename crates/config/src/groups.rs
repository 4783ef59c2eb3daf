//! Parses and checks `[[group]]`, the `groups` of users, and the conditions that a connection puts
//! on its peers: `groups`, `allowed_sources` and `disconnect_at_expiry`.

use super::Traffic;
use super::read::{At, Problems, Section, list, text};
use crate::Check;
use holdfast_api::quoted;
use holdfast_ike::{
    Admission, Groups, Identity, Overlap, RemoteAuth, alternatives_of_restricted, normal_group,
};
use holdfast_ipsec::AddressRange;
use holdfast_member::Connection;
use holdfast_options::daemon as options;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use toml::de::DeValue;

/// The maximum number of `[[group]]` entries, and of certificate names in all of them together. A
/// login compares each of these names with the peer's certificate.
pub(super) const CERTIFICATE_NAMES_MAX: usize = 1_024;
/// The maximum number of groups of one user or connection, and of `allowed_sources` of one
/// connection. A login searches these lists.
const ITEMS_MAX: usize = 256;
/// The maximum length of a group name in bytes, which is the capacity of a RADIUS attribute.
const NAME_BYTES_MAX: usize = 253;

/// The groups of the local users, by user name.
pub(super) type UserGroups = BTreeMap<String, Vec<String>>;

/// Reads the `[[group]]` entries, and combines them with the groups of the users.
pub(super) fn groups(file: &Section<'_, '_>, of_users: UserGroups) -> Arc<Groups> {
    let (mut groups, mut count) = (BTreeMap::new(), 0_usize);
    for s in file.tables(options::group::SECTION, CERTIFICATE_NAMES_MAX) {
        let name = s.required(options::group::NAME, group_name);
        let names =
            s.required(options::group::CERTIFICATE_NAMES, not_empty(list(certificate_name)));
        s.finish();
        let Some((At { value: name, offset }, names)) = name.zip(names) else { continue };
        count = count.saturating_add(names.value.len());
        if count > CERTIFICATE_NAMES_MAX {
            let what = format!(
                "this group and those above it together have more than {CERTIFICATE_NAMES_MAX} certificate_names"
            );
            file.problems().exceed(names.offset, what, "use patterns such as \"*@example.org\"");
            break;
        }
        if groups.insert(name.clone(), names.value).is_some() {
            let remedy = "merge the [[group]] entries; the case of a group name is ignored";
            file.problems().add(
                offset,
                format!("the group {} is defined twice", quoted(&name)),
                remedy,
            );
        }
    }
    Arc::new(Groups::new(of_users, groups))
}

/// Reads the option `groups` of a user.
pub(super) fn of_user(s: &Section<'_, '_>) -> Vec<String> {
    s.get(options::user::GROUPS, short_list(group_name)).value
}

/// Reads a connection's restrictions on its peers, such as the allowed groups and source addresses.
/// An empty list is refused, because it could mean either everybody or nobody.
pub(super) fn admission(s: &Section<'_, '_>) -> Admission {
    Admission {
        groups: s.get(options::connection::GROUPS, not_empty(short_list(group_name))).value,
        allowed_sources: s
            .get(options::connection::ALLOWED_SOURCES, not_empty(short_list(source)))
            .value,
        disconnect_at_expiry: s.flag(options::connection::DISCONNECT_AT_EXPIRY),
    }
}

/// Warns if the peers of a connection with `allowed_sources` or `common` get more access outside
/// the restriction.
fn check_restrictions(connections: &[Connection], places: &[usize], problems: &Problems<'_>) {
    for Overlap { restricted, other } in alternatives_of_restricted(connections) {
        let (Some(own), Some(next), Some(offset)) =
            (connections.get(restricted), connections.get(other), places.get(restricted))
        else {
            continue;
        };
        let place = match (own.admission.allowed_sources.is_empty(), own.common) {
            (true, _) => "at another common address",
            (false, None) => "outside its allowed_sources",
            (false, Some(_)) => "outside its allowed_sources or at another common address",
        };
        let other = &next.name;
        let reached = own.inside_ts();
        let reaches_more =
            next.inside_ts().iter().any(|more| !reached.iter().any(|it| it.covers(more)));
        let allows_more = reaches_more || own.allow.is_some() && next.allow != own.allow;
        if allows_more && next.admission.includes_sources(&own.admission) {
            let what = format!(
                "connection {}: its peers get connection {} {place}, which may allow them more",
                quoted(&own.name),
                quoted(&other)
            );
            let remedy = "if that is not intended, select the peers of this connection by remote_id or groups";
            problems.warn(Check::ConnectionsOverlap, *offset, what, remedy);
        }
    }
}

/// Reports conditions that no peer of a connection can meet, or that have no effect.
pub(super) fn check(config: &Traffic, places: &[usize], problems: &Problems<'_>) {
    check_restrictions(&config.connections, places, problems);
    let local = LazyCell::new(|| config.groups.with_local_users());
    for (connection, offset) in config.connections.iter().zip(places) {
        let holdfast_ike::ConnectionOptions { name, admission, remote_auth, .. } = &*connection.ike;
        let has_groups = !admission.groups.is_empty();
        let has_member = admission.groups.iter().any(|group| local.contains(group.as_str()));
        match remote_auth {
            RemoteAuth::Psk if has_groups => problems.add(
                *offset,
                format!("connection {} requires a group, but peers with a pre-shared key are in no group", quoted(&name)),
                "remove groups, or set auth to a method with certificates or users",
            ),
            RemoteAuth::Eap(_) if has_groups && !has_member && config.radius.is_empty() => problems.warn(
                Check::GroupEmpty,
                *offset,
                format!("connection {}: nobody can log in, because no user is in any of its groups", quoted(&name)),
                "add one of these groups to a [[user]], or correct the connection's groups",
            ),
            _ => {}
        }
        if admission.disconnect_at_expiry
            && matches!(remote_auth, RemoteAuth::Psk | RemoteAuth::Eap(_))
        {
            let what = format!(
                "connection {}: disconnect_at_expiry has no effect, because the gateway verifies no certificate of its peers",
                quoted(&name)
            );
            problems.warn(Check::OptionUnused, *offset, what, "remove disconnect_at_expiry");
        }
    }
}

fn group_name(value: &DeValue<'_>) -> Result<String, String> {
    match normal_group(&text(value)?) {
        name if name.is_empty() => Err("a group name must not be blank".to_owned()),
        name if name.len() > NAME_BYTES_MAX => {
            Err(format!("a group name must not be longer than {NAME_BYTES_MAX} bytes"))
        }
        // The replicated log compares the settings of users line by line.
        _ if value.as_str().is_some_and(|name| name.contains(char::is_control)) => {
            Err("a group name must not contain a control character".to_owned())
        }
        name => Ok(name),
    }
}

fn certificate_name(value: &DeValue<'_>) -> Result<Identity, String> {
    let text = text(value)?;
    let why = match Identity::parse_remote(&text) {
        None => "a connection without groups already admits every certificate",
        Some(Identity::KeyId(_) | Identity::Other(..)) => "certificates contain no key IDs",
        Some(name) => match super::peers::unsupported_notation(&name, false) {
            Some((_, why)) => why,
            None => return Ok(name),
        },
    };
    Err(format!("{} is not a certificate name or pattern; {why}", quoted(&text)))
}

fn source(value: &DeValue<'_>) -> Result<AddressRange, String> {
    super::prefix::addresses(&text(value)?)
}

fn short_list<'i, T>(
    item: impl Fn(&DeValue<'i>) -> Result<T, String>,
) -> impl Fn(&DeValue<'i>) -> Result<Vec<T>, String> {
    let items = list(item);
    move |value| match value.as_array().map_or(0, |array| array.len()) {
        ..=ITEMS_MAX => items(value),
        count => Err(format!("has {count} entries, but at most {ITEMS_MAX} are allowed")),
    }
}

fn not_empty<'i, T>(
    items: impl Fn(&DeValue<'i>) -> Result<Vec<T>, String>,
) -> impl Fn(&DeValue<'i>) -> Result<Vec<T>, String> {
    move |value| match items(value)? {
        none if none.is_empty() => Err("must not be an empty list".to_owned()),
        items => Ok(items),
    }
}

#[cfg(test)]
mod tests {
    use crate::shared::Document;
    use crate::{Config, Problem};
    use std::path::Path;

    const ANN: &str = "[[user]]\nname = 'ann'\npassword = 'hush'\ngroups = ['Staff']\n";
    const SERVER: &str = "[[radius]]\nname = 'one'\naddress = '10.0.0.2'\nsecret = 's3'\n";
    const GROUP: &str = "[[group]]\nname = 'IT'\ncertificate_names = ['*@it.example.org']\n";

    fn file(more: &str) -> String {
        include_str!("example.toml").replace("psk_file = \"road.psk\"", "psk = \"x\"") + more
    }

    fn parse(more: &str) -> Result<Config, Vec<Problem>> {
        Config::parse(&file(more), Path::new("/"))
    }

    fn connection(name: &str, auth: &str, options: &str) -> String {
        format!(
            "[[connection]]\nname = '{name}'\nauth = '{auth}'\npsk = 'a key'\nremote_ts = ['10.9.0.0/24']\n{options}\n"
        )
    }

    fn is_reported(more: &str, finding: &str) -> bool {
        parse(more).unwrap().warnings.iter().any(|it| it.to_string().contains(finding))
    }

    #[test]
    fn user_groups_and_allowed_peer_addresses_in_the_config_are_parsed_and_replicated() {
        let options =
            "groups = [' STAFF', 'it']\nallowed_sources = ['203.0.113.0/24', '2001:db8::9']";
        let text = file(&[ANN, GROUP, &connection("a", "eap", options)].concat());
        let document = Document::parse(&text, Path::new("/")).unwrap();
        assert!(document.settings().contains_key("group.IT"));
        let config = document.config(document.settings()).unwrap();
        let traffic = config.expect_traffic();
        let admission = &traffic.connections[1].admission;
        assert_eq!(admission.groups, ["staff", "it"]);
        let sources = ["203.0.113.77", "2001:db8::9", "203.0.114.1", "2001:db8::8"];
        assert_eq!(
            sources.map(|it| admission.allows_source(it.parse().unwrap())),
            [true, true, false, false]
        );
        let pattern = holdfast_ike::Identity::parse_remote("*@it.example.org").unwrap();
        let of_users = [("ann".to_owned(), vec!["staff".to_owned()])].into();
        assert_eq!(
            *traffic.groups,
            holdfast_ike::Groups::new(of_users, [("it".to_owned(), vec![pattern])].into())
        );
        assert_eq!(parse("").unwrap().expect_traffic().groups.digest(), None);
    }

    #[test]
    fn invalid_user_groups_and_allowed_peer_addresses_in_the_config_are_refused() {
        let many = |count, item: &str| vec![item; count].join(", ");
        for (more, message) in [
            (connection("a", "psk", "groups = ['a']"), "pre-shared key are in no group"),
            (connection("a", "eap", "groups = []"), "groups: must not be an empty list"),
            (connection("a", "eap", "groups = [' ']"), "must not be blank"),
            (connection("a", "psk", "allowed_sources = []"), "must not be an empty list"),
            (connection("a", "psk", "allowed_sources = ['a.example']"), "allowed_sources: "),
            (ANN.replace("'Staff'", "\"a\\n\""), "control character"),
            (ANN.replace("'Staff'", &many(257, "'a'")), "at most 256"),
            (GROUP.to_owned() + &GROUP.replace("IT", "it"), "\"it\" is defined twice"),
            (GROUP.replace("*@it.example.org", "*"), "already admits every certificate"),
            (GROUP.replace("*@it", "a*@it"), "a wildcard is written as"),
            (GROUP.replace("'*@it.example.org'", &many(1_025, "'a.org'")), "more than 1024"),
        ] {
            let problems = parse(&more).unwrap_err();
            assert!(problems.iter().any(|it| it.to_string().contains(message)), "{problems:?}");
        }
    }

    #[test]
    fn connection_limited_by_user_group_or_peer_address_is_reported_only_if_fully_shadowed() {
        for (first, second, is_shadowed) in [
            ("groups = ['admins']", "groups = ['guests']", false),
            ("", "groups = ['guests']", false),
            ("groups = ['admins']", "", false),
            ("groups = ['admins']", "groups = ['admins', 'guests']", false),
            ("groups = ['admins', 'guests']", "groups = ['Guests']", true),
            ("allowed_sources = ['203.0.113.0/24']", "allowed_sources = ['203.0.114.0/24']", false),
            ("allowed_sources = ['203.0.113.0/24']", "allowed_sources = ['203.0.113.9']", false),
            ("allowed_sources = ['203.0.113.9']", "allowed_sources = ['203.0.113.9/32']", true),
        ] {
            let more =
                [SERVER, &connection("a", "radius", first), &connection("b", "radius", second)]
                    .concat();
            assert_eq!(is_reported(&more, "is never used"), is_shadowed, "{first} and {second}");
        }
    }

    #[test]
    fn config_warns_of_an_empty_user_group_and_of_disconnect_at_expiry_without_certificates() {
        let eap = |options| ANN.to_owned() + &connection("a", "eap", options);
        assert!(is_reported(&eap("groups = ['stuff']"), "no user is in any of its groups"));
        assert!(!is_reported(&eap("groups = ['staff']"), "no user is in"));
        assert!(!is_reported(&(eap("groups = ['stuff']") + SERVER), "no user is in"));
        assert!(is_reported(
            &eap("disconnect_at_expiry = true"),
            "disconnect_at_expiry has no effect"
        ));
    }
}
