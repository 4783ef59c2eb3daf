//! Counted nouns for messages.

use std::fmt::Display;

/// Returns the count followed by the noun, with a plural "s" unless the count is 1.
pub(crate) fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

#[cfg(test)]
mod tests {
    use super::counted;

    #[test]
    fn only_a_count_of_one_is_singular() {
        let texts = [0, 1, 11].map(|count| counted(count, "IKE SA"));
        assert_eq!(texts, ["0 IKE SAs", "1 IKE SA", "11 IKE SAs"]);
    }
}
