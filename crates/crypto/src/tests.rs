//! Tests of the algorithms against published vectors and independent implementations.

mod kernels;
mod known_answers;
mod nist;
pub(crate) mod oracle;
mod properties;
mod reference_gcm;
mod wycheproof;
