//! Generates the `swanctl.conf` for a strongSwan peer.

use holdfast_ike::Identity;
use std::fmt::Write;
use zeroize::Zeroizing;

/// `swanctl.conf` options with their values, already quoted by [`word`]. A comment is an entry with
/// an empty value.
pub type Settings<'a> = &'a [(&'a str, &'a str)];

/// The comment in a generated `swanctl.conf` for a host that provides its own inner address.
pub const OWN_ADDRESS: (&str, &str) = ("# This host must have an address within local_ts.", "");

/// The configuration of a strongSwan peer.
#[allow(missing_debug_implementations, reason = "the options contain a pre-shared key")]
pub struct Peer<'a> {
    /// A description, written as a comment at the top of the generated `swanctl.conf`.
    pub about: &'a str,
    /// The name of the sections in the generated `swanctl.conf`: see [`section`].
    pub name: &'a str,
    /// The options of the connection in the generated `swanctl.conf`.
    pub connection: Settings<'a>,
    /// The options for the authentication of the strongSwan peer.
    pub local: Settings<'a>,
    /// The options in the generated `swanctl.conf` that say how Holdfast, the remote end,
    /// authenticates.
    pub remote: Settings<'a>,
    /// The options of the Child SA, such as its traffic selectors.
    pub child: Settings<'a>,
    /// The pre-shared key and its identities. If this is empty, the `secrets` section is omitted.
    pub secret: Settings<'a>,
}

/// Returns the text of a strongSwan peer's `swanctl.conf`.
pub fn text(peer: &Peer<'_>) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::new());
    for line in peer.about.lines() {
        let _infallible = writeln!(text, "# {line}");
    }
    let name = peer.name;
    let _infallible = write!(text, "\nconnections {{\n  {name} {{\n    version = 2\n");
    lines(&mut text, 4, peer.connection);
    for (side, settings) in [("local", peer.local), ("remote", peer.remote)] {
        let _infallible = writeln!(text, "    {side} {{");
        lines(&mut text, 6, settings);
        text.push_str("    }\n");
    }
    let _infallible = write!(text, "    children {{\n      {name} {{\n");
    lines(&mut text, 8, peer.child);
    text.push_str("      }\n    }\n  }\n}\n");
    if !peer.secret.is_empty() {
        let _infallible = write!(text, "\nsecrets {{\n  ike-{name} {{\n");
        lines(&mut text, 4, peer.secret);
        text.push_str("  }\n}\n");
    }
    text
}

fn lines(text: &mut String, indent: usize, settings: Settings<'_>) {
    for (key, value) in settings {
        let between = if value.is_empty() { "" } else { " = " };
        let _infallible = writeln!(text, "{:indent$}{key}{between}{value}", "");
    }
}

/// Returns a valid `swanctl.conf` section name, with dots and other special characters replaced.
pub fn section(name: &str) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' };
    let name: String = name.chars().map(letter).collect();
    // `include` is a keyword.
    if name.is_empty() || name == "include" { format!("{name}-") } else { name }
}

/// Formats `text` as a `swanctl.conf` value, in quotes if necessary.
pub fn word(text: &str) -> Zeroizing<String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-@:/%".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return Zeroizing::new(text.to_owned());
    }
    quoted(text)
}

/// Quotes and escapes `text`. Note that strongSwan decodes a key that starts with `0x` or `0s` even
/// in quotes.
pub fn quoted(text: &str) -> Zeroizing<String> {
    let escaped = Zeroizing::new(text.replace('\\', "\\\\"));
    Zeroizing::new(format!("\"{}\"", escaped.replace('"', "\\\"")))
}

/// Formats an identity for strongSwan, with a type prefix where the type would be ambiguous.
pub fn identity(identity: &Identity) -> String {
    let is_plain = |name: &str| {
        let letters = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
        !name.is_empty() && name.chars().all(letters) && !name.starts_with('@')
    };
    match identity {
        Identity::Fqdn(name) if is_plain(name) && name.parse() == Ok(identity.clone()) => {
            name.clone()
        }
        Identity::Email(name) if is_plain(name) => name.clone(),
        Identity::Fqdn(name) => format!("fqdn:{}", hexadecimal(name.as_bytes())),
        Identity::Email(name) => format!("email:{}", hexadecimal(name.as_bytes())),
        Identity::Distinguished(name) => format!("asn1dn:{}", hexadecimal(name.der())),
        Identity::KeyId(id) => format!("keyid:{}", hexadecimal(id)),
        Identity::Ipv4(_) | Identity::Ipv6(_) | Identity::Other(..) | Identity::Pattern(_) => {
            identity.to_string()
        }
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    format!("#{}", hex::encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swanctl_values_and_section_names_are_escaped() {
        for (text, expected) in [
            ("gw.example.org", "gw.example.org"),
            ("O=Example, CN=a", "\"O=Example, CN=a\""),
            ("a\"\n}", "\"a\\\"\n}\""),
            ("back\\", "\"back\\\\\""),
            ("", "\"\""),
        ] {
            assert_eq!(word(text).as_str(), expected);
        }
        for (name, expected) in
            [("lab.1", "lab-1"), ("a { b", "a---b"), ("include", "include-"), ("", "-")]
        {
            assert_eq!(section(name), expected);
        }
    }

    #[test]
    fn swanctl_identities_keep_their_type() {
        for (ours, theirs) in [
            ("alice", "alice"),
            ("alice@example.org", "alice@example.org"),
            ("198.51.100.7", "198.51.100.7"),
            ("@198.51.100.7", "fqdn:#3139382e35312e3130302e37"),
            ("keyid:x1", "keyid:#7831"),
            ("2001:db8::7", "2001:db8::7"),
            ("a b", "fqdn:#612062"),
        ] {
            let Ok(read) = ours.parse::<Identity>();
            assert_eq!(identity(&read), theirs);
        }
        let Ok(subject) = "CN=a".parse::<Identity>();
        assert_eq!(identity(&subject), "asn1dn:#300c310a30080603550403130161");
    }
}
