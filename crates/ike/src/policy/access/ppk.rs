//! Post-quantum pre-shared keys (PPKs, RFC 8784).
//!
//! A PPK never selects a connection. The peer gets the connection that its credentials select, and
//! is refused if that connection requires a PPK which the peer has not proved. Requiring a PPK
//! therefore sends nobody to another connection (invariant 7).

use holdfast_crypto::{PrfAlgorithm, SecretBytes};
use holdfast_pki::AuthData;

use super::evidence::{Authenticated, Evidence};
use super::rules::Rules;
use crate::Refusal;
use crate::codec::{Chain, Notify, NotifyType, Payloads};
use crate::exchanges::auth::{FAILED, Refused};
use crate::policy::config::{Connection, Identity};

/// The type of a PPK_ID that is a configured string (RFC 8784 section 5.1).
const PPK_ID_FIXED: u8 = 2;

/// A secret that is mixed into the keys of an IKE SA, so that breaking its key exchange does not
/// reveal the keys of its Child SAs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ppk {
    /// The name by which both sides know the key. It stands for one key in all connections.
    pub id: Vec<u8>,
    /// The secret.
    pub key: SecretBytes,
    /// Whether a peer that does not use this key is refused.
    pub is_required: bool,
}

impl Ppk {
    /// Names the PPK in an IKE_AUTH request. `fallback` is the AUTH data without an optional PPK.
    pub(crate) fn announce(&self, fallback: Option<&AuthData>, chain: &mut Chain) {
        let id = [&[PPK_ID_FIXED], self.id.as_slice()].concat();
        chain.notify(&Notify::new(NotifyType::PPK_IDENTITY, &id));
        if let Some(fallback) = fallback {
            chain.notify(&Notify::new(NotifyType::NO_PPK_AUTH, &fallback.data));
        }
    }

    fn fingerprint(&self) -> SecretBytes {
        fingerprint(self.key.as_bytes())
    }
}

pub(super) fn fingerprint(key: &[u8]) -> SecretBytes {
    PrfAlgorithm::HmacSha256.prf(key, &[b"the PPK of a connection"])
}

impl Connection {
    /// Returns the PPK without which the connection refuses its peers.
    #[must_use]
    pub fn required_ppk(&self) -> Option<&Ppk> {
        self.ppk.as_ref().filter(|ppk| ppk.is_required)
    }
}

impl Authenticated {
    /// Records the PPK under which the peer's AUTH payload was verified.
    pub(crate) fn with_ppk(self, ppk: Option<&Ppk>) -> Self {
        Self { ppk_fingerprint: ppk.map(Ppk::fingerprint), ..self }
    }

    /// Returns whether `connection` requires a PPK that the peer has not proved.
    pub(super) fn lacks_ppk_of(&self, connection: &Connection) -> bool {
        connection.required_ppk().is_some_and(|it| self.ppk_fingerprint != Some(it.fingerprint()))
    }
}

impl<'a> Rules<'a> {
    /// Returns the PPK that an IKE_AUTH request names, and the authentication data to verify. That
    /// is the data of NO_PPK_AUTH if no connection for `identity` has the PPK.
    ///
    /// A request that names no PPK after USE_PPK is treated as one without a PPK, although RFC 8784
    /// section 3 refuses it. strongSwan sends such requests if it lacks an optional key, and they
    /// must not begin to fail when another peer's connection gets a PPK.
    pub(super) fn ppk_of<'r>(
        &self,
        identity: &Identity,
        evidence: Option<&Evidence>,
        request: &Payloads<'r>,
        auth: &'r [u8],
    ) -> Result<(Option<&'a Ppk>, &'r [u8]), Refused> {
        let Some(named) = request.notify(NotifyType::PPK_IDENTITY) else { return Ok((None, auth)) };
        let id = named.data.strip_prefix(&[PPK_ID_FIXED]);
        let connections = self.candidates(None, identity, evidence, None);
        let mut ppks = connections.iter().filter_map(|(_, it)| it.ppk.as_ref());
        match (ppks.find(|it| Some(&*it.id) == id), request.notify(NotifyType::NO_PPK_AUTH)) {
            (Some(ppk), _) => Ok((Some(ppk), auth)),
            (None, Some(fallback)) => Ok((None, fallback.data)),
            (None, None) if connections.is_empty() => Err((FAILED, Refusal::UnknownIdentity)),
            (None, None) => Err((FAILED, Refusal::PpkUnknown)),
        }
    }
}
