//! Counted nouns for messages.

use std::fmt::Display;

/// Returns the count followed by the noun, with a plural "s" unless the count is 1.
pub fn counted(count: impl Display, noun: &str) -> String {
    counted_irregular(count, noun, &format!("{noun}s"))
}

/// Returns the count followed by the matching form of the noun, such as "1 entry" or "2 entries".
pub fn counted_irregular(count: impl Display, singular: &str, plural: &str) -> String {
    let count = count.to_string();
    let noun = if count == "1" { singular } else { plural };
    format!("{count} {noun}")
}

#[cfg(test)]
mod tests {
    use super::counted;

    #[test]
    fn message_formatting_uses_the_singular_noun_only_for_a_count_of_one() {
        let texts = [0, 1, 11].map(|count| counted(count, "IKE SA"));
        assert_eq!(texts, ["0 IKE SAs", "1 IKE SA", "11 IKE SAs"]);
    }
}
