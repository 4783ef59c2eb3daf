//! Renders the imported sections as Holdfast configuration text.

use super::Import;
use super::plan::{Section, local_ids};
use super::proposals::Esn;
use super::resources::Needed;
use super::source::AuthMethod;
use holdfast_api::escape;
use holdfast_config::shortened;
use holdfast_ike::Start;
use holdfast_options::daemon::{bgp, ca, connection, credential, pool, radius, user};
use holdfast_options::{Declaration, Section as List};
use std::fmt::Write;
use std::net::IpAddr;
use std::path::Path;
use zeroize::Zeroizing;

/// Returns `text` as a single-line TOML string.
fn quoted(text: &str) -> Zeroizing<String> {
    let mut quoted = Zeroizing::new(String::with_capacity(text.len().saturating_add(2)));
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            // Escape characters that would break a line or control a terminal.
            _ if c.is_control()
                || matches!(c, '\u{2028}' | '\u{2029}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') =>
            {
                let _infallible = write!(quoted, "\\u{:04X}", u32::from(c));
            }
            _ => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

/// Returns a pre-shared key as a TOML string: as is if it is printable text, and otherwise in
/// hexadecimal with the prefix `0x`.
fn key(psk: &[u8]) -> Zeroizing<String> {
    match std::str::from_utf8(psk) {
        Ok(text) if !text.chars().any(char::is_control) => quoted(text),
        _ => Zeroizing::new(format!("\"0x{}\"", *Zeroizing::new(hex::encode(psk)))),
    }
}

pub(super) fn list(texts: &[String]) -> String {
    let texts: Vec<String> = texts.iter().map(|text| quoted(text).to_string()).collect();
    format!("[{}]", texts.join(", "))
}

/// Renders the whole imported configuration: the header comments and all sections.
pub(super) fn text(
    import: &Import,
    path: &str,
    sections: &[Section],
    needed: &Needed<'_>,
) -> Zeroizing<String> {
    let mut text = header(import, path, &needs(import, sections, needed));
    tables(&mut text, sections.iter(), needed);
    text
}

/// Renders the header comments and the connections, without the sections that they refer to.
pub(super) fn connections(import: &Import, path: &str, sections: &[Section]) -> Zeroizing<String> {
    let mut text = header(import, path, &[]);
    sections.iter().for_each(|section| connection_section(&mut text, section));
    text
}

fn header(import: &Import, path: &str, needs: &[String]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::new());
    let mut comment = |line: &str| {
        let _infallible = writeln!(text, "# {}", escape(line));
    };
    comment(&format!("From {path}: {}.", import.summary()));
    for line in import.notes.iter().chain(needs) {
        comment(line);
    }
    for left_out in &import.left_out {
        comment(&format!("left out: {left_out}"));
    }
    text
}

/// Appends the imported connections to the output, after the sections that they refer to.
pub(super) fn tables<'a>(
    text: &mut String,
    sections: impl Iterator<Item = &'a Section> + Clone,
    needed: &Needed<'_>,
) {
    if let Some(bgp) = sections.clone().find_map(|section| section.routing.as_ref()?.bgp) {
        let _infallible = writeln!(text, "\n[{}]\n{} = {}", bgp::SECTION.name, bgp::ASN, bgp.asn);
    }
    resources(text, needed);
    sections.for_each(|section| connection_section(text, section));
}

/// Appends the credentials, CAs, pools, users and RADIUS servers that the connections refer to.
fn resources(text: &mut String, needed: &Needed<'_>) {
    let mut table = |list: &List, values: &[(&Declaration, Zeroizing<String>)]| {
        let _infallible = writeln!(text, "\n[[{}]]", list.name);
        for (key, value) in values {
            let _infallible = writeln!(text, "{key} = {}", **value);
        }
    };
    let file = |path: &Path| quoted(&path.display().to_string());
    for own in &needed.own {
        let certificate = match &own.chain {
            Some(chain) => {
                (credential::CERTIFICATE, Zeroizing::new(format!("\"\"\"\n{chain}\"\"\"")))
            }
            None => (credential::CERTIFICATE_FILE, file(&own.certificate)),
        };
        table(
            credential::SECTION,
            &[
                (credential::NAME, quoted(&own.name)),
                certificate,
                (credential::KEY_FILE, file(&own.key)),
            ],
        );
    }
    for ca in &needed.cas {
        let mut values =
            vec![(ca::NAME, quoted(&ca.name)), (ca::CERTIFICATE_FILE, file(&ca.certificate))];
        values.extend(ca.crl.as_ref().map(|crl| (ca::CRL_FILE, file(crl))));
        if let Some(url) = &ca.crl_url {
            values.push((ca::CRL_URL, quoted(url)));
            // The original gateway admitted peers while it could not download the list.
            let flag = (ca::ALLOW_MISSING_CRL, Zeroizing::new("true".to_owned()));
            values.extend((!ca.is_strict).then_some(flag));
        }
        table(ca::SECTION, &values);
    }
    for pool in &needed.pools {
        let dns: Vec<String> = pool.dns.iter().map(IpAddr::to_string).collect();
        let mut values = vec![
            (pool::NAME, quoted(&pool.name)),
            (pool::ADDRESSES, Zeroizing::new(list(&pool.addresses))),
        ];
        values.extend((!dns.is_empty()).then(|| (pool::DNS, Zeroizing::new(list(&dns)))));
        let reserved = pool.reserved();
        values.extend(
            (!reserved.is_empty()).then(|| (pool::RESERVED, Zeroizing::new(list(&reserved)))),
        );
        table(pool::SECTION, &values);
    }
    for user in needed.users {
        let mut values =
            vec![(user::NAME, quoted(&user.name)), (user::PASSWORD, quoted(&user.password))];
        values.extend(
            needed.user_group.map(|it| (user::GROUPS, Zeroizing::new(list(&[it.to_owned()])))),
        );
        table(user::SECTION, &values);
    }
    for server in needed.servers {
        let (name, address) = (quoted(&server.name), quoted(&server.address));
        let mut values = vec![
            (radius::NAME, name),
            (radius::ADDRESS, address),
            (radius::SECRET, quoted(&server.secret)),
        ];
        values.extend(
            server.accounting.then(|| (radius::ACCOUNTING, Zeroizing::new("true".to_owned()))),
        );
        table(radius::SECTION, &values);
    }
}

/// Returns notes on the settings that the operator must add to other configuration sections after
/// an import.
fn needs(import: &Import, sections: &[Section], needed: &Needed<'_>) -> Vec<String> {
    let mut needs = Vec::new();
    let usable = || sections.iter().filter(|section| section.is_usable());
    if usable().next().is_none() {
        return needs;
    }
    let mut need = |note: &str| needs.push(note.to_owned());
    if !needed.own.is_empty() {
        need(
            "[[credential]]: a gateway presents its first certificate for a name, which peers of the \
             original may not trust. Remove any other certificate for the same name, or set up the \
             gateway with `holdfast init --import`.",
        );
    }
    let ids = local_ids(&Vec::from_iter(usable()));
    let mut common = usable().flat_map(|it| &it.local_addresses).map(IpAddr::to_string).collect();
    super::proposals::unique(&mut common);
    if !ids.is_empty() && ids != common {
        need(&format!(
            "[ike] needs local_id = {}, because peers expect the gateway to identify itself that \
             way.",
            list(&ids)
        ));
    }
    if !common.is_empty() {
        need(&format!(
            "[addresses]: peers look for the gateway at {}, so that should be a common address, or the \
             public address of a NAT in front of one.",
            common.join(", ")
        ));
    }
    if usable().any(|section| !section.local_ts.is_empty() && !section.options.transport) {
        need(
            "[addresses]: unless `holdfast init` has set up the gateway, peers need inside_hosts or \
             inside_gateway to reach more of local_ts than the service addresses.",
        );
    }
    if usable().any(|section| section.pool.is_some()) {
        need(
            "[addresses] needs a service address other than the common address, because phones do \
             not send traffic for the common address through the tunnel.",
        );
    }
    if usable().any(|section| section.options.transport) {
        need(
            "[addresses]: if you set service, include the common address, because peers in \
             transport mode talk to that address.",
        );
    }
    if import.needs_ipv6 {
        need(
            "[addresses] needs an IPv6 address in service, and the option inside_ipv6, because \
             the tunnels carry IPv6.",
        );
    }
    let addresses = || usable().flat_map(|section| &section.options.remote_addresses);
    if addresses().any(|host| host.ip().is_some_and(|address| address.is_ipv6())) {
        need("[addresses] needs common_ipv6, because some peers have IPv6 addresses.");
    }
    let mut proposals = usable().map(|section| &section.options.ike);
    let first = proposals.next();
    if proposals.any(|other| Some(other) != first) {
        need(
            "The connections have different ike_proposals, so a peer that also offers another \
             connection's algorithms may be refused.",
        );
    }
    needs
}

fn connection_section(text: &mut String, section: &Section) {
    let mut comments: Vec<String> = Vec::new();
    comments.extend(
        section.reasons.iter().map(|reason| format!("cannot be used yet: {}", reason.what)),
    );
    // The operator may uncomment the section later, and must then know this too.
    let (wider, weaker) = match section.is_usable() {
        true => ("disabled, because it allows", "allows"),
        false => ("would allow", "would allow"),
    };
    for (start, all) in [(wider, &section.wider), (weaker, &section.weaker)] {
        comments.extend(all.iter().map(|what| format!("{start} more than before: {what}")));
    }
    comments.extend(section.remarks.iter().cloned());

    text.push('\n');
    for comment in comments {
        let _infallible = writeln!(text, "# {}", escape(&shortened(comment)));
    }
    let before = if section.is_usable() { "" } else { "# " };
    let _infallible = writeln!(text, "{before}[[{}]]", connection::SECTION.name);
    for (option, value) in values(section) {
        let _infallible = writeln!(text, "{before}{} = {}", option.name, *value);
    }
}

/// Returns the options of an imported `[[connection]]` section that differ from their defaults.
/// Each value is on one line.
fn values(section: &Section) -> Vec<(&'static Declaration, Zeroizing<String>)> {
    let options = &section.options;
    let mut values = vec![(connection::NAME, quoted(&section.name))];
    let mut add =
        |name, value: Option<String>| values.extend(value.map(|v| (name, Zeroizing::new(v))));
    let texts = |texts: &[String]| (!texts.is_empty()).then(|| list(texts));
    let word = |is: bool, word: &str| is.then(|| word.to_owned());
    let number = |number: Option<u64>| number.map(|number| number.to_string());
    let (ours, theirs) = section.methods;
    let method = |method| match method {
        AuthMethod::Key => "\"psk\"",
        AuthMethod::Certificate => "\"certificate\"",
        AuthMethod::Passwords => "\"eap\"",
        AuthMethod::EapTls => "\"eap-tls\"",
        AuthMethod::Relay => "\"radius\"",
    };
    // A section that is commented out must not open more when the operator uncomments it.
    add(connection::DISABLED, word(!section.wider.is_empty(), "true"));
    add(connection::AUTH, word(theirs != AuthMethod::Key, method(theirs)));
    add(connection::LOCAL_AUTH, word(ours != theirs && !ours.is_eap(), method(ours)));
    add(connection::CAS, texts(&section.cas));
    add(connection::LOCAL_ID, section.local_id().map(|id| quoted(id).to_string()));
    add(connection::REMOTE_ID, section.remote.as_ref().map(|id| quoted(id).to_string()));
    add(connection::GROUPS, texts(&section.groups));
    add(connection::PSK, section.psk.as_ref().map(|psk| key(psk.as_bytes()).to_string()));
    if let Some(ppk) = &section.options.ppk {
        // A text that begins with 0x would otherwise be decoded.
        add(
            connection::PPK,
            Some(format!("\"0x{}\"", *Zeroizing::new(hex::encode(ppk.key.as_bytes())))),
        );
        add(connection::PPK_ID, Some(quoted(&ppk.id).to_string()));
        add(connection::PPK_REQUIRED, word(!ppk.is_required, "false"));
    }
    add(connection::LOCAL_TS, texts(&section.local_ts));
    add(connection::REMOTE_TS, texts(&section.remote_ts));
    add(connection::POOL, section.pool.as_ref().map(|pool| quoted(pool).to_string()));
    add(connection::ALLOW, section.allow.as_deref().map(list));
    // Traffic selectors also limit the packets to the peer.
    add(connection::ALLOW_BOTH_WAYS, word(section.allow.is_some(), "true"));
    if let Some(routing) = &section.routing {
        add(connection::ROUTING, Some(quoted(routing.bgp.map_or("static", |_| "bgp")).to_string()));
        add(connection::SITE, routing.site.as_ref().map(|site| quoted(site).to_string()));
        match section.links.as_slice() {
            [only] => add(connection::LINK, Some(quoted(only).to_string())),
            links => add(connection::LINK, texts(links)),
        }
        add(connection::REMOTE_ASN, number(routing.bgp.map(|bgp| bgp.remote_asn)));
        add(connection::ANNOUNCE, super::route_based::announcements(section).map(|all| list(&all)));
        add(connection::HOLD_TIME_S, number(routing.bgp.and_then(|bgp| bgp.hold_time_s)));
        add(connection::TUNNEL_MTU, number(routing.tunnel_mtu));
        add(connection::TCP_MSS, number(routing.tcp_mss));
    }
    add(connection::MODE, word(options.transport, "\"transport\""));
    add(connection::PER_WORKER, word(options.per_worker, "true"));
    add(connection::FORCE_UDP, word(options.force_udp, "true"));
    add(connection::IKE_PROPOSALS, texts(&options.ike));
    add(connection::ESP_PROPOSALS, texts(&options.esp));
    let esn = options.esn.map(|esn| match esn {
        Esn::Never => "\"never\"",
        Esn::Allow => "\"allow\"",
        Esn::Require => "\"require\"",
    });
    add(connection::ESN, esn.map(str::to_owned));
    add(connection::CHILD_LIFETIME_S, number(options.child_lifetime_s));
    add(connection::CHILD_LIFETIME_PACKETS, number(options.child_lifetime_packets));
    add(connection::CHILD_LIFETIME_BYTES, number(options.child_lifetime_bytes));
    add(connection::IKE_LIFETIME_S, number(options.ike_lifetime_s));
    add(connection::DPD_INTERVAL_S, number(options.liveness_s));
    add(connection::REPLAY_WINDOW_PACKETS, number(options.replay_window));
    add(connection::UNIQUE, word(options.is_never_unique, "\"never\""));
    let addresses: Vec<String> = options.remote_addresses.iter().map(ToString::to_string).collect();
    add(connection::REMOTE_ADDRESSES, texts(&addresses));
    add(connection::ALLOWED_SOURCES, texts(&section.allowed_sources));
    add(
        connection::START,
        word(options.start != Start::Never, &format!("\"{}\"", options.start.name())),
    );
    add(connection::PER_SUBNET_PAIR, word(options.per_subnet_pair, "true"));
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_quoted_by_the_importer_round_trip_through_toml() {
        for text in ["a", "a\"b\\c", "\n\r\t\u{0}\u{7f}\u{85}", "\u{202e}x", "ü #", "'''"] {
            let line = format!("k = {}", *quoted(text));
            assert_eq!(line.lines().count(), 1);
            let table: toml::Table = line.parse().unwrap();
            assert_eq!(table.get("k").and_then(toml::Value::as_str), Some(text));
        }
    }
}
