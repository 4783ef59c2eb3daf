//! Tests of distinguished names in text form and in DER.

use crate::DistinguishedName;

fn name(text: &str) -> DistinguishedName {
    text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn distinguished_name_round_trips_through_text_and_der() {
    for text in [
        "C=DE, O=Example, CN=alice",
        "DC=org, DC=example, OU=Some\\, others, CN=Zoë",
        "O=a\\\\b, UID=7, emailAddress=a@example.org",
    ] {
        assert_eq!(name(text).to_string(), text);
        assert_eq!(DistinguishedName::from_der(name(text).der()), Some(name(text)));
    }
    assert_eq!(name("c = DE,o=Example , CN=alice"), name("C=DE, O=Example, CN=alice"));
    assert_eq!(name(&format!("CN={}", "x".repeat(300))).to_string().len(), 303);
}

#[test]
fn distinguished_name_comparison_ignores_only_the_string_type() {
    // SEQUENCE, SET, SEQUENCE, CN, then "alice" as UTF8String and as PrintableString.
    let of = |tag: u8| {
        let start = [0x30, 16, 0x31, 14, 0x30, 12, 6, 3, 0x55, 4, 3, tag, 5];
        DistinguishedName::from_der(&[&start[..], b"alice"].concat()).unwrap()
    };
    assert_eq!(of(0x0c), of(0x13));
    assert_eq!(of(0x0c), name("CN=alice"));
    assert_ne!(of(0x04), of(0x0c), "an OCTET STRING is not text");
    assert_ne!(name("CN=alice"), name("CN=Alice"));
    assert_ne!(name("O=a, CN=b"), name("CN=b, O=a"));
    assert_ne!(name("CN=a\\, O=b"), name("CN=a, O=b"));
}

#[test]
fn malformed_distinguished_names_are_rejected() {
    for text in ["", "alice", "CN=", "CN=a,", "X=a", "CN=a, b", &"CN=a, ".repeat(200)] {
        assert!(text.parse::<DistinguishedName>().is_err(), "{text}");
    }
    assert_eq!(DistinguishedName::from_der(&[0x30, 0]), None, "an empty name is rejected");
    let whole = name("CN=alice").der().to_vec();
    assert_eq!(DistinguishedName::from_der(&[whole.as_slice(), &[0]].concat()), None);
}

#[test]
fn distinguished_name_wildcard_matches_any_value_of_only_its_attribute() {
    let pattern = name("O=Example, CN=*");
    assert_eq!(
        [pattern.wildcards(), name("O=*, CN=*").wildcards(), name("CN=a*").wildcards()],
        [1, 2, 0]
    );
    assert!(name("O=Example, CN=alice").matches(&pattern));
    for other in [
        "O=Other, CN=a",
        "CN=a, O=Example",
        "O=Example",
        "O=Example, OU=a",
        "O=Example, CN=a, CN=b",
        "O=*, CN=a",
    ] {
        assert!(!name(other).matches(&pattern), "{other}");
    }
    assert!(!name("CN=ab").matches(&name("CN=a*")));
}

#[test]
fn distinguished_name_normalization_keeps_non_ascii_characters() {
    assert_ne!(name("CN=北京").folded(), name("CN=上海").folded());
    assert_eq!(name("CN=北京 CA").folded(), name("CN=北京ca").folded());
}
