//! The parser for capture filters, such as `host 10.77.0.5 tcp port 443`.

use crate::cli::commands::explain;
use crate::cli::render::closest;
use holdfast_api::{CaptureRequest, quoted};
use holdfast_ipsec::DropReason;

/// Parses the filter `text` into a capture request. A packet must match every term.
pub(super) fn parse(text: &str) -> Result<CaptureRequest, String> {
    let mut request = CaptureRequest::default();
    let mut words = text.split([' ', ',']).filter(|word| !word.is_empty() && *word != "and");
    while let Some(word) = words.next() {
        let mut value = || {
            words
                .next()
                .ok_or_else(|| format!("the filter keyword {} needs a value", quoted(&word)))
        };
        match word {
            "host" | "net" => request.host = network(value()?)?,
            "port" => {
                let port = value()?;
                let number = port
                    .parse::<u16>()
                    .map_err(|_| format!("{} is not a port number", quoted(&port)))?;
                request.port = Some(number.into());
            }
            "spi" => request.spi = Some(spi(value()?)?),
            "reason" => {
                request.drop_reason = reason(value()?)?;
                request.dropped = true;
            }
            "proto" => request.protocol = Some(explain::protocol(value()?)?.into()),
            "arp" => request.arp = true,
            address if address.starts_with(|first: char| first.is_ascii_digit()) => {
                request.host = network(address)?;
            }
            name => request.protocol = Some(explain::protocol(name)?.into()),
        }
    }
    Ok(request)
}

fn network(text: &str) -> Result<String, String> {
    holdfast_options::prefix::parse(text).map(|it| it.to_string()).ok_or_else(|| {
        format!(
            "{} is not an IP address or a network such as 10.77.0.0/16 or 2001:db8::/64",
            quoted(&text)
        )
    })
}

fn spi(text: &str) -> Result<u32, String> {
    let digits = text.trim_start_matches("0x");
    u32::from_str_radix(digits, 16).map_err(|_| {
        format!("{} is not an SPI; use hex digits, as shown by `holdfast sa list`", quoted(&text))
    })
}

fn reason(text: &str) -> Result<String, String> {
    let names = DropReason::ALL.iter().map(|reason| reason.name());
    if names.clone().any(|name| name == text) {
        return Ok(text.to_owned());
    }
    let hint =
        closest(text, names).map(|name| format!("; did you mean {name}?")).unwrap_or_default();
    Err(format!("unknown drop reason {}{hint}", quoted(&text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capture_filter_terms_are_parsed() {
        let filter = parse("host 10.77.0.0/16 and tcp port 443").unwrap();
        assert_eq!(
            filter,
            CaptureRequest {
                host: "10.77.0.0/16".into(),
                protocol: Some(6),
                port: Some(443),
                ..CaptureRequest::default()
            }
        );
        assert_eq!(parse("10.77.0.5").unwrap().host, "10.77.0.5/32");
        assert_eq!(parse("spi c0de0001").unwrap().spi, Some(0xc0de_0001));
        assert_eq!(parse("spi 0x1000").unwrap().spi, Some(0x1000));
        assert!(parse("arp").unwrap().arp);
        let replayed = parse("reason replayed").unwrap();
        assert_eq!((replayed.drop_reason.as_str(), replayed.dropped), ("replayed", true));
        assert_eq!(parse(""), Ok(CaptureRequest::default()));
    }

    #[test]
    fn invalid_capture_filter_names_the_bad_term() {
        for (text, message) in [
            ("reason replaid", "unknown drop reason \"replaid\"; did you mean replayed?"),
            ("port https", "\"https\" is not a port number"),
            ("host", "the filter keyword \"host\" needs a value"),
            (
                "host 10.0.0.0/33",
                "\"10.0.0.0/33\" is not an IP address or a network such as 10.77.0.0/16 or 2001:db8::/64",
            ),
            ("spi xyz", "\"xyz\" is not an SPI; use hex digits, as shown by `holdfast sa list`"),
            ("upd", "\"upd\" is neither a protocol nor an address; did you mean udp?"),
        ] {
            assert_eq!(parse(text), Err(message.to_owned()));
        }
    }
}
