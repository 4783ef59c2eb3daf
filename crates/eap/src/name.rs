//! The normal form of user names.

/// Returns the form in which user names are compared: in lower case, and without a Windows domain such as `OFFICE\`.
#[must_use]
pub fn normal_name(name: &str) -> String {
    name.split_once('\\').map_or(name, |(_, user)| user).to_lowercase()
}
