//! Parses the arguments of the health checks that use UDP.

use holdfast_api::quoted;
use holdfast_member::Check;

/// The limits on a domain name in text form and on each of its labels (RFC 1035 section 2.3.4).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;
/// The maximum size in bytes of a UDP health check's payload or expected answer. Such a datagram is
/// never fragmented.
const PAYLOAD_BYTES_MAX: usize = 512;

/// Returns whether `name` is a domain name other than the root, with or without a final dot.
pub(crate) fn is_domain_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let labels = name.strip_suffix('.').unwrap_or(name);
    labels.len() <= NAME_BYTES_MAX && labels.split('.').all(is_label)
}

/// Parses the domain name in the health check `dns:PORT/NAME`. A single dot is the DNS root.
pub(crate) fn dns(port: u16, name: &str) -> Result<Check, String> {
    if name == "." || is_domain_name(name) {
        return Ok(Check::Dns { port, name: name.to_owned() });
    }
    Err(format!(
        "{} in the DNS health check is not a domain name such as www.example.org",
        quoted(&name)
    ))
}

/// Parses the part after the port in the health check `udp:PORT`, `udp:PORT/PAYLOAD` or
/// `udp:PORT/PAYLOAD/ANSWER`.
pub(crate) fn udp(port: u16, arguments: Option<&str>) -> Result<Check, String> {
    let bytes = |digits: &str| {
        hex::decode(digits).ok().filter(|bytes| bytes.len() <= PAYLOAD_BYTES_MAX).ok_or_else(|| {
            format!(
                "{} in the UDP health check is not a hexadecimal string of at most \
                 {PAYLOAD_BYTES_MAX} bytes, as in \"udp:7/70696e67/70696e67\"",
                quoted(&digits)
            )
        })
    };
    let mut parts = arguments.unwrap_or_default().splitn(2, '/');
    let payload = bytes(parts.next().unwrap_or_default())?;
    Ok(Check::Udp { port, payload, answer: parts.next().map(bytes).transpose()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_health_check_accepts_only_names_that_fit_into_a_query() {
        let longest = format!("{0}.{0}.{0}.{1}", "a".repeat(63), "a".repeat(61));
        for name in [".", "example.org", "_sip._udp.example.org.", &longest] {
            assert_eq!(dns(53, name), Ok(Check::Dns { port: 53, name: name.to_owned() }));
        }
        for name in ["", "..", "a..b", ".a", "a b", "a/b", &"a".repeat(64), &(longest + "a")] {
            assert!(dns(53, name).unwrap_err().contains("is not a domain name"), "{name}");
        }
    }

    #[test]
    fn udp_health_check_takes_a_hexadecimal_payload_and_answer() {
        for (arguments, payload, answer) in [
            (None, vec![], None),
            (Some("01fF"), vec![1, 255], None),
            (Some("01/"), vec![1], Some(vec![])),
            (Some("/0203"), vec![], Some(vec![2, 3])),
        ] {
            assert_eq!(udp(7, arguments), Ok(Check::Udp { port: 7, payload, answer }));
        }
        for arguments in ["ping", "012", "01/x", "01/02/03", &"00".repeat(513)] {
            assert!(udp(7, Some(arguments)).unwrap_err().contains("hexadecimal"), "{arguments}");
        }
    }
}
