//! `holdfast config`.

pub(in crate::cli) mod crls;
pub(in crate::cli) mod import;
pub(in crate::cli) mod reload;
