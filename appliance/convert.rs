//! Translations between Holdfast's configuration and those of other IPsec software.

pub mod import;
pub mod profiles;
pub(crate) mod swanctl;
