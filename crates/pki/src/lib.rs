//! Certificates that authenticate both ends of IKEv2 (RFC 7296 section 2.15, RFC 7427, RFC 4945).
//!
//! It is not a protocol and no store: octets and the time are arguments, and nothing is fetched, whatever a
//! certificate points at. Nobody is trusted but the authorities it is given.
//!
//! ```text
//!   DER, PKCS#7, PKCS#12 ──plain_pem──> PEM            any file that an operator is handed
//!   PEM ──> Credential ──sign──> AuthData              ours: certificates, their private key, their names
//!   PEM, DER ──> Trust ──verify_peer──> CertificatePath  theirs: path ─> usage ─> name ─> signature
//!                      ──identify──> name              the same, where TLS checks the signature
//!                      ──vouches_for──> bool            a stored path under a later configuration
//!                                   └──> PkiError      each refusal has a name
//!   PEM ──> Shown                                      ours as clients see it, and the authority that they need
//! ```
//!
//! # Contract
//! * A signature is checked with a key out of a path that was verified at that moment, and with no other.
//! * An encoding that could be written in another way is refused: algorithms are compared octet by octet, RSA's padding
//!   is built anew and compared.
//! * Signatures with RSA and Ed25519 follow from their input alone; those of ECDSA differ each time.
#![forbid(unsafe_code)]

mod certificate;
mod credential;
mod crl;
mod crl_change;
mod distinguished;
mod error;
mod forms;
mod key;
mod name;
mod path;
mod record;
mod shown;
mod signature;
mod store;
#[cfg(test)]
mod tests;
mod trust;

pub use credential::{ChainProblem, Credential};
pub use crl_change::{CrlLoss, NewCrls};
pub use distinguished::DistinguishedName;
pub use error::PkiError;
pub use forms::{Wanted, plain_pem};
pub use name::Name;
pub use record::CertificatePath;
pub use shown::Shown;
pub use signature::{AuthData, Hashes, METHOD_SHARED_KEY};
pub use store::{CaEntry, CaStore, CrlProblem};
pub use trust::{Presented, Trust, to_pem};
