//! Describes a refused peer's certificates for the operator. Nothing in them has been verified.

use crate::Name;
use crate::certificate::Certificate;
use crate::distinguished_name::text_of;
use x509_parser::time::ASN1Time;

/// The maximum number of a peer's intermediate certificates, and of its names, that are examined.
const EXAMINED_MAX: usize = 4;

/// Returns the dates, the issuer and the names of the first of a peer's DER `certificates`, unless
/// it is malformed. Also names an intermediate certificate that is not valid at `unix_s`.
#[must_use]
pub fn summarize_certificates(certificates: &[&[u8]], unix_s: u64) -> Option<String> {
    let (own, others) = certificates.split_first()?;
    let own = Certificate::parse(own).ok()?;
    let mut text =
        format!("a certificate {}, issued by \"{}\"", period(&own), text_of(&own.issuer));

    let mut others = others.iter().take(EXAMINED_MAX).flat_map(|der| Certificate::parse(der));
    if let Some(ca) = others.find(|it| !(it.validity.0..=it.validity.1).contains(&unix_s)) {
        text += &format!(" (with a CA certificate {})", period(&ca));
    }

    let names = own.names.iter().take(EXAMINED_MAX).map(|name| match name {
        Name::Address(address) => address.to_string(),
        Name::Dns(name) | Name::Email(name) => name.escape_debug().to_string(),
        Name::Subject(subject) => format!("\"{subject}\""),
    });
    Some(format!("{text} to {}", Vec::from_iter(names).join(", ")))
}

fn period(certificate: &Certificate) -> String {
    let (first, last) = certificate.validity;
    format!("valid from {} to {}", format_time(first), format_time(last))
}

/// Formats a Unix time like the dates in [`summarize_certificates`].
#[must_use]
pub fn format_time(unix_s: u64) -> String {
    let time = i64::try_from(unix_s).ok().and_then(|it| ASN1Time::from_timestamp(it).ok());
    let Some(time) = time.map(|it| it.to_datetime()) else { return format!("Unix time {unix_s}") };

    let (hour, minute, second) = time.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", time.date())
}
