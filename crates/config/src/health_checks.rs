//! Parses the health check of a `[[target]]` or a `[[service]]`.

use crate::read::{Section, text};
use crate::udp_checks::{self, is_domain_name};
use holdfast_api::quoted;
use holdfast_member::{Check, CheckTiming, HealthCheck, HttpCheck};
use holdfast_options::Declaration;
use holdfast_options::daemon::{service, target};
use std::ops::RangeInclusive;
use toml::de::DeValue;

/// The status codes of final HTTP responses.
const FINAL_STATUSES: RangeInclusive<u16> = 200..=599;
/// The maximum number of codes and ranges in `check_status`.
const STATUS_RANGES_MAX: usize = 64;
/// The maximum length of `check_text`, which bounds the work of searching a response.
const TEXT_BYTES_MAX: usize = 256;

/// The options with which one section describes its health check.
pub(crate) struct Options {
    check: &'static Declaration,
    host: &'static Declaration,
    status: &'static Declaration,
    text: &'static Declaration,
    timeout_ms: &'static Declaration,
    interval_ms: &'static Declaration,
    fall: &'static Declaration,
    rise: &'static Declaration,
}

pub(crate) const OF_TARGET: Options = Options {
    check: target::CHECK,
    host: target::CHECK_HOST,
    status: target::CHECK_STATUS,
    text: target::CHECK_TEXT,
    timeout_ms: target::CHECK_TIMEOUT_MS,
    interval_ms: target::CHECK_INTERVAL_MS,
    fall: target::CHECK_FALL,
    rise: target::CHECK_RISE,
};

pub(crate) const OF_SERVICE: Options = Options {
    check: service::CHECK,
    host: service::CHECK_HOST,
    status: service::CHECK_STATUS,
    text: service::CHECK_TEXT,
    timeout_ms: service::CHECK_TIMEOUT_MS,
    interval_ms: service::CHECK_INTERVAL_MS,
    fall: service::CHECK_FALL,
    rise: service::CHECK_RISE,
};

/// Reads the health check of a target or a service, if it has a valid one.
pub(crate) fn read(s: &Section<'_, '_>, options: &Options) -> Option<HealthCheck> {
    let host = s.optional(options.host, host_name);
    let name = host.as_ref().map(|it| it.value.as_str());
    let mut kind = s.optional(options.check, |value| check(value, name)).map(|it| it.value);
    let statuses = s.get(options.status, statuses).value;
    let text = s.optional(options.text, expected_text).map(|it| it.value);
    let timing = CheckTiming {
        timeout_ms: s.optional_number(options.timeout_ms).map(|it| it.value),
        interval_ms: s.number(options.interval_ms).value,
        fall: s.number(options.fall).value,
        rise: s.number(options.rise).value,
    };

    match (&mut kind, host) {
        (None, _) if s.has(options.check) => return None,
        (Some(Check::Http(http)), _) => (http.statuses, http.text) = (statuses, text),
        (Some(Check::Tls { name, .. }), Some(host)) if *name != host.value => {
            let what = "check and check_host name different TLS servers";
            s.problems().add(host.offset, what, "keep only one of the two names");
        }
        _ => {}
    }

    refuse_unused(s, options, kind.as_ref());
    Some(HealthCheck { kind: kind?, timing })
}

/// Reports each option that has no effect on this kind of check.
fn refuse_unused(s: &Section<'_, '_>, options: &Options, kind: Option<&Check>) {
    let refuse = |option: &Declaration, checks: &str, example: &str| {
        if let Some(offset) = s.place_of(option) {
            let remedy =
                format!("set check to a value such as {}, or remove {option}", quoted(&example));
            s.problems().add(offset, format!("{option} applies only to {checks}"), remedy);
        }
    };

    if !matches!(kind, Some(Check::Http(_) | Check::Tls { .. })) {
        refuse(options.host, "http, https and tls health checks", "http:80/health");
    }
    if !matches!(kind, Some(Check::Http(_))) {
        for option in [options.status, options.text] {
            refuse(option, "http and https health checks", "http:80/health");
        }
    }
    if kind.is_none() {
        for option in [options.timeout_ms, options.interval_ms, options.fall, options.rise] {
            refuse(option, "a health check in the same entry", "tcp:80");
        }
    }
}

/// Parses HTTP status codes and ranges, such as `200-299,401`.
fn statuses(value: &DeValue<'_>) -> Result<Vec<(u16, u16)>, String> {
    let text = text(value)?;
    if text.split(',').count() > STATUS_RANGES_MAX {
        return Err(format!("has more than {STATUS_RANGES_MAX} entries; combine them into ranges"));
    }

    let code = |it: &str| it.trim().parse::<u16>().ok().filter(|it| FINAL_STATUSES.contains(it));
    let range = |entry: &str| {
        let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
        code(first).zip(code(last)).filter(|(first, last)| first <= last)
    };
    text.split(',').map(range).collect::<Option<_>>().ok_or_else(|| {
        format!(
            "{} is not a list of status codes from 200 to 599, such as \"200-299,401\"",
            quoted(&text)
        )
    })
}

fn expected_text(value: &DeValue<'_>) -> Result<String, String> {
    let text = text(value)?;
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("is longer than {TEXT_BYTES_MAX} bytes; use a part of the text"));
    }
    Ok(text)
}

fn host_name(value: &DeValue<'_>) -> Result<String, String> {
    let name = text(value)?;
    if !is_domain_name(&name) {
        return Err(format!(
            "{} is not a host name such as www.example.org, without a port",
            quoted(&name)
        ));
    }
    Ok(name)
}

/// Parses a health check: `tcp:80`, `http:80/health`, `https:443/health`, `tls:443/www.example.org`,
/// `dns:53/www.example.org` or `udp:514`. With a `host`, a TLS check needs no name of its own.
fn check(value: &DeValue<'_>, host: Option<&str>) -> Result<Check, String> {
    let text = text(value)?;
    let wrong = || {
        format!(
            "{} is not a health check such as \"tcp:80\", \"http:80/health\", \"https:443/health\", \"tls:443/www.example.org\", \"dns:53/www.example.org\" or \"udp:514\"",
            quoted(&text)
        )
    };
    let (kind, rest) = text.split_once(':').ok_or_else(wrong)?;
    let (port, place) = rest.split_once('/').map_or((rest, None), |(port, it)| (port, Some(it)));
    let port = port.parse().ok().filter(|port| *port > 0).ok_or_else(wrong)?;
    let is_plain = |it: &str| it.bytes().all(|byte| byte.is_ascii_graphic());
    match (kind, place) {
        ("tcp", None) => Ok(Check::Tcp { port }),
        ("http" | "https", place) if place.is_none_or(is_plain) => {
            let path = format!("/{}", place.unwrap_or_default());
            let (uses_tls, host) = (kind == "https", host.map(str::to_owned));
            Ok(Check::Http(HttpCheck { uses_tls, host, ..HttpCheck::new(port, &path) }))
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

    fn parse(text: &str) -> Result<Option<HealthCheck>, String> {
        let (problems, table) = (Problems::of(text), toml::de::DeTable::parse(text).unwrap());
        let check = read(&Section::whole(table.get_ref(), &problems), &OF_TARGET);
        problems.into_sorted().map(|_| check).map_err(|all| format!("{all:?}"))
    }

    #[test]
    fn health_check_is_displayed_as_it_was_written() {
        for check in ["tcp:1", "http:1/", "https:1/a?b", "tls:1/a", "udp:1", "udp:1/61", "udp:1//"]
        {
            assert_eq!(parse(&format!("check = '{check}'")).unwrap().unwrap().to_string(), check);
        }
    }

    #[test]
    fn invalid_and_ineffective_check_options_are_refused() {
        let long_text = format!("check_text = '{}'", "a".repeat(TEXT_BYTES_MAX + 1));
        for (check, option, expected) in [
            ("https:443", "check_status = '2xx'", "not a list of status codes"),
            ("https:443", "check_status = '299-200'", "not a list of status codes"),
            ("https:443", "check_status = '103'", "not a list of status codes"),
            ("https:443", "check_status = '200,'", "not a list of status codes"),
            ("https:443", "check_text = ''", "must not be empty"),
            ("https:443", &long_text, "longer than 256 bytes"),
            ("https://a.example/", "", "https:443/health"),
            ("tls:443/a", "check_status = '200'", "only to http and https"),
            ("tcp:80", "check_text = 'a'", "only to http and https"),
        ] {
            let said = parse(&format!("check = '{check}'\n{option}")).unwrap_err();
            assert!(said.contains(expected), "{said}");
        }
        assert!(parse("check_fall = 5").unwrap_err().contains("or remove check_fall"));
    }

    #[test]
    fn check_host_names_the_server_of_http_and_tls_health_checks_only() {
        let with_host = |check: &str| parse(&format!("check_host = 'a.example'\n{check}"));
        let http =
            |host| Ok(Some(Check::Http(HttpCheck { host, ..HttpCheck::new(80, "/up") }).into()));
        assert_eq!(parse("check = 'http:80/up'"), http(None));
        assert_eq!(with_host("check = 'http:80/up'"), http(Some("a.example".into())));
        for check in ["check = 'tls:443'", "check = 'tls:443/a.example'"] {
            assert_eq!(
                with_host(check),
                Ok(Some(Check::Tls { port: 443, name: "a.example".into() }.into()))
            );
        }
        for (outcome, expected) in [
            (with_host("check = 'tls:443/b.example'"), "different TLS servers"),
            (with_host("check = 'tcp:80'"), "only to http, https and tls"),
            (with_host(""), "only to http, https and tls"),
            (parse("check = 'tls:443'"), "is not a health check"),
            (parse("check = 'http:80'\ncheck_host = 'a.example:80'"), "is not a host name"),
            (parse("check = 'http:80'\ncheck_host = \"a\\r\\nB: c\""), "is not a host name"),
        ] {
            let said = outcome.unwrap_err();
            assert!(said.contains(expected), "{said}");
        }
    }
}
