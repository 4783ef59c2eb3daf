//! `holdfast connection`.

pub(in crate::cli) mod key;
