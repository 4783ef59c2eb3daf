//! Matches certificates with the keys for which a restricted CA still vouches.

use super::pin_of;
use holdfast_cluster::HolderKey;
use x509_parser::extensions::GeneralName;

/// Returns the holder and the key of a certificate. A certificate that names several holders has
/// none, because a target's accepted key must not also pass for a member's.
pub(crate) fn holder_key(certificate: &[u8]) -> Option<HolderKey> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok()??;
    let mut names = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => {
            name.to_ascii_lowercase().strip_suffix(".holdfast").map(str::to_owned)
        }
        _ => None,
    });
    let name = names.next().filter(|_| names.next().is_none())?;
    let (id, is_target) = match name.split_once('-')? {
        ("member", id) => (id.parse().ok()?, false),
        ("target", id) => (u64::from_str_radix(id, 16).ok()?, true),
        _ => return None,
    };
    Some(HolderKey { id, is_target, pin: pin_of(parsed.public_key().raw).into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_has_a_holder_only_if_it_names_exactly_one() {
        for (names, expected) in [
            ("member-12.holdfast gw.example.org", Some((12, false))),
            ("target-0000000000000012.holdfast", Some((18, true))),
            ("target-0000000000000012.holdfast MEMBER-1.HOLDFAST", None),
            ("member-1.holdfast *.holdfast", None),
        ] {
            let names: Vec<_> = names.split(' ').map(str::to_owned).collect();
            let issued = rcgen::generate_simple_self_signed(names).unwrap();
            assert_eq!(holder_key(issued.cert.der()).map(|it| (it.id, it.is_target)), expected);
        }
    }
}
