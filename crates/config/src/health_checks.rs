//! Parses the options `check` and `check_host` of a `[[target]]` or a `[[service]]`.

use crate::read::{Section, text};
use crate::udp_checks::{self, is_domain_name};
use holdfast_member::Check;
use holdfast_options::Declaration;
use toml::de::DeValue;

/// Reads the health check of a target or a service, if it has a valid one.
pub(crate) fn read(s: &Section<'_, '_>, option: &Declaration, host: &Declaration) -> Option<Check> {
    let host = s.optional(host, host_name);
    let name = host.as_ref().map(|it| it.value.as_str());
    let check = s.optional(option, |value| check(value, name)).map(|it| it.value);
    let Some(host) = host else { return check };
    let (what, remedy) = match &check {
        Some(Check::Http { .. }) => return check,
        Some(Check::Tls { name, .. }) if *name == host.value => return check,
        Some(Check::Tls { .. }) => {
            ("check and check_host name different TLS servers", "keep only one of the two names")
        }
        None if s.has(option) => return None,
        _ => (
            "check_host applies only to http and tls health checks",
            "set check to such a health check, or remove check_host",
        ),
    };
    s.problems().add(host.offset, what, remedy);
    check
}

fn host_name(value: &DeValue<'_>) -> Result<String, String> {
    let name = text(value)?;
    if !is_domain_name(&name) {
        return Err(format!("{name:?} is not a host name such as www.example.org, without a port"));
    }
    Ok(name)
}

/// Parses a health check: `tcp:80`, `http:80/health`, `tls:443/www.example.org`,
/// `dns:53/www.example.org` or `udp:514`. With a `host`, a TLS check needs no name of its own.
fn check(value: &DeValue<'_>, host: Option<&str>) -> Result<Check, String> {
    let text = text(value)?;
    let wrong = || {
        format!(
            "{text:?} is not a health check such as \"tcp:80\", \"http:80/health\", \"tls:443/www.example.org\", \"dns:53/www.example.org\" or \"udp:514\""
        )
    };
    let (kind, rest) = text.split_once(':').ok_or_else(wrong)?;
    let (port, place) = rest.split_once('/').map_or((rest, None), |(port, it)| (port, Some(it)));
    let port = port.parse().ok().filter(|port| *port > 0).ok_or_else(wrong)?;
    let is_plain = |it: &str| it.bytes().all(|byte| byte.is_ascii_graphic());
    match (kind, place) {
        ("tcp", None) => Ok(Check::Tcp { port }),
        ("http", place) if place.is_none_or(is_plain) => {
            let path = format!("/{}", place.unwrap_or_default());
            Ok(Check::Http { port, path, host: host.map(str::to_owned) })
        }
        ("tls", Some(name)) if !name.is_empty() && is_plain(name) => {
            Ok(Check::Tls { port, name: name.to_owned() })
        }
        ("tls", None) => Ok(Check::Tls { port, name: host.ok_or_else(wrong)?.to_owned() }),
        ("dns", Some(name)) => udp_checks::dns(port, name),
        ("udp", bytes) => udp_checks::udp(port, bytes),
        _ => Err(wrong()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::Problems;
    use holdfast_options::daemon::target::{CHECK, CHECK_HOST};

    fn parse(text: &str) -> Result<Option<Check>, String> {
        let (problems, table) = (Problems::of(text), toml::de::DeTable::parse(text).unwrap());
        let check = read(&Section::whole(table.get_ref(), &problems), CHECK, CHECK_HOST);
        problems.into_sorted().map(|_| check).map_err(|all| format!("{all:?}"))
    }

    #[test]
    fn check_host_names_the_server_of_http_and_tls_health_checks_only() {
        let with_host = |check: &str| parse(&format!("check_host = 'a.example'\n{check}"));
        let http = |host| Ok(Some(Check::Http { port: 80, path: "/up".into(), host }));
        assert_eq!(parse("check = 'http:80/up'"), http(None));
        assert_eq!(with_host("check = 'http:80/up'"), http(Some("a.example".into())));
        for check in ["check = 'tls:443'", "check = 'tls:443/a.example'"] {
            assert_eq!(
                with_host(check),
                Ok(Some(Check::Tls { port: 443, name: "a.example".into() }))
            );
        }
        for (outcome, expected) in [
            (with_host("check = 'tls:443/b.example'"), "different TLS servers"),
            (with_host("check = 'tcp:80'"), "only to http and tls"),
            (with_host(""), "only to http and tls"),
            (parse("check = 'tls:443'"), "is not a health check"),
            (parse("check = 'http:80'\ncheck_host = 'a.example:80'"), "is not a host name"),
            (parse("check = 'http:80'\ncheck_host = \"a\\r\\nB: c\""), "is not a host name"),
        ] {
            let said = outcome.unwrap_err();
            assert!(said.contains(expected), "{said}");
        }
    }
}
