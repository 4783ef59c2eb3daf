//! `holdfast cluster`.

pub(in crate::cli) mod certificates;
pub(in crate::cli) mod membership;
pub(in crate::cli) mod new;
pub(in crate::cli) mod upgrade;
