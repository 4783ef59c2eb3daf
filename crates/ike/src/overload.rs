//! The limits that keep one source from using up the memory or the CPU time of others (invariant
//! 5).

pub(crate) mod accounts;
pub(crate) mod budget;
pub(crate) mod cookie;
pub(crate) mod fairness;
pub(crate) mod job;
pub(crate) mod rekey_job;
