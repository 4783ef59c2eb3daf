//! Access control: decides which connection a peer gets, and whether it may keep it (invariant 7).
//!
//! ```text
//!   login:   AUTH or EAP-Success --+                  +--> a connection, stored with the evidence
//!                                  +--> Rules::choose +
//!   review:  recorded evidence ----+                  +--> SA stays, changes connection or ends
//! ```
//!
//! A review depends on the record and the configuration, and on the time only for a user's expiry.
//! It does no public-key work, so every member reaches the same verdict, and a stale CRL only refuses
//! new logins. The expiry of a certificate counts once the owner has added it to the record.

mod admission;
mod analysis;
mod coverage;
mod domains;
mod evidence;
mod expiry;
mod fall_through;
mod forecast;
mod groups;
mod kept;
mod login;
mod next_login;
mod ppk;
mod review;
mod rules;
mod suspension;
mod without_evidence;

pub use admission::Admission;
pub use analysis::{Overlap, alternatives_of_restricted, shadowed_connections};
pub(crate) use evidence::Authenticated;
#[cfg(test)]
pub(crate) use evidence::Evidence;
pub use forecast::{Forecast, LoginChange, Party};
pub use groups::{Groups, normal_group};
pub use kept::{CredentialId, ppk_credential};
pub use ppk::Ppk;
pub use review::{AccessPolicy, Verdict};
pub(crate) use rules::ConnectionIndex;
