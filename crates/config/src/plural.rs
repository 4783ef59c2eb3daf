//! Numbers with their nouns, for messages.

use std::fmt::Display;

/// Returns "1 target" or "2 targets".
pub fn counted(count: impl Display, noun: &str) -> String {
    counted_irregular(count, noun, &format!("{noun}s"))
}

/// Returns "1 entry" or "2 entries".
pub fn counted_irregular(count: impl Display, singular: &str, plural: &str) -> String {
    let count = count.to_string();
    let noun = if count == "1" { singular } else { plural };
    format!("{count} {noun}")
}
