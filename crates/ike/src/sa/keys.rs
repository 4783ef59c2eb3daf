//! Key derivation (RFC 7296 sections 2.13, 2.14, 2.17 and 2.18).

use holdfast_crypto::{AeadAlgorithm, CryptoError, PrfAlgorithm, SecretBytes};
use holdfast_ipsec::SaKey;

use crate::Ppk;
use crate::codec::Cursor;
use crate::persist::record::{Read, RecordReader};
use crate::policy::algorithm::IkeSuite;

/// The seven secrets of an IKE SA, named as in RFC 7296 section 2.14.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IkeKeys {
    pub(crate) d: SecretBytes,
    pub(super) ai: SecretBytes,
    pub(super) ar: SecretBytes,
    pub(super) ei: SecretBytes,
    pub(super) er: SecretBytes,
    pub(crate) pi: SecretBytes,
    pub(crate) pr: SecretBytes,
}

/// The nonces of an exchange: `i` from the exchange's initiator and `r` from its responder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Nonces<'a> {
    pub(crate) i: &'a [u8],
    pub(crate) r: &'a [u8],
}

impl Nonces<'_> {
    /// Returns the lower nonce in byte-wise comparison, which resolves rekey collisions (RFC 7296
    /// section 2.8.1).
    pub(crate) fn lowest(&self) -> &[u8] {
        self.i.min(self.r)
    }
}

/// Computes SKEYSEED for an initial IKE SA: `prf(Ni | Nr, g^ir)`.
pub(crate) fn skeyseed(prf: PrfAlgorithm, nonces: Nonces<'_>, shared: &SecretBytes) -> SecretBytes {
    let key = SecretBytes::concat(&[nonces.i, nonces.r]);
    prf.prf(key.as_bytes(), &[shared.as_bytes()])
}

/// Computes SKEYSEED for a rekeyed IKE SA with the old SA's PRF:
/// `prf(SK_d (old), g^ir (new) | Ni | Nr)`. The secret of an additional key exchange, if any,
/// follows the nonces (RFC 9370 section 2.2.4).
pub(crate) fn skeyseed_of_rekey(
    old_prf: PrfAlgorithm,
    old_d: &SecretBytes,
    nonces: Nonces<'_>,
    shared: &SecretBytes,
    additional: &[u8],
) -> SecretBytes {
    old_prf.prf(old_d.as_bytes(), &[shared.as_bytes(), nonces.i, nonces.r, additional])
}

impl IkeKeys {
    /// Computes `prf+(SKEYSEED, Ni | Nr | SPIi | SPIr)` and splits it into the seven secrets.
    pub(crate) fn derive(
        suite: &IkeSuite,
        skeyseed: &SecretBytes,
        nonces: Nonces<'_>,
        spi_i: u64,
        spi_r: u64,
    ) -> Result<Self, CryptoError> {
        let p = suite.prf.output_len();
        let a = suite.integrity.map_or(0, |integrity| integrity.key_len());
        let e = suite.encryption.key_len();
        let seed = [nonces.i, nonces.r, &spi_i.to_be_bytes(), &spi_r.to_be_bytes()];
        let all = suite.prf.prf_plus(skeyseed.as_bytes(), &seed, 3 * p + 2 * a + 2 * e)?;
        let mut cursor = Cursor::new(all.as_bytes());
        let mut next =
            |len| cursor.take(len).map(SecretBytes::from).map_err(|_| CryptoError::OutputTooLong);
        Ok(Self {
            d: next(p)?,
            ai: next(a)?,
            ar: next(a)?,
            ei: next(e)?,
            er: next(e)?,
            pi: next(p)?,
            pr: next(p)?,
        })
    }

    /// Returns the keys with a post-quantum pre-shared key mixed into SK_d, SK_pi and SK_pr (RFC
    /// 8784 section 3). Each has the length of the first block of `prf+`.
    pub(crate) fn with_ppk(&self, prf: PrfAlgorithm, ppk: Option<&Ppk>) -> Self {
        let Some(ppk) = ppk else { return self.clone() };
        let mix = |key: &SecretBytes| prf.prf(ppk.key.as_bytes(), &[key.as_bytes(), &[1]]);
        Self { d: mix(&self.d), pi: mix(&self.pi), pr: mix(&self.pr), ..self.clone() }
    }

    /// Returns the IKE SA's seven secrets in the order of their derivation, which is also their
    /// order in a stored record.
    pub(crate) const fn in_order(&self) -> [&SecretBytes; 7] {
        [&self.d, &self.ai, &self.ar, &self.ei, &self.er, &self.pi, &self.pr]
    }
}

impl RecordReader<'_> {
    pub(crate) fn keys(&mut self) -> Read<IkeKeys> {
        let mut key = || self.bytes().map(SecretBytes::from);
        Ok(IkeKeys {
            d: key()?,
            ai: key()?,
            ar: key()?,
            ei: key()?,
            er: key()?,
            pi: key()?,
            pr: key()?,
        })
    }
}

/// The keys of a new pair of ESP SAs; the exchange initiator's outbound key comes first.
#[derive(Clone, Debug)]
pub(crate) struct ChildKeys {
    /// The key for packets from the exchange's initiator to its responder.
    pub(crate) from_initiator: SaKey,
    /// The key for packets from the exchange's responder to its initiator.
    pub(crate) from_responder: SaKey,
}

impl ChildKeys {
    /// Computes `KEYMAT = prf+(SK_d, [g^ir (new) |] Ni | Nr)` and splits it into a Child SA's two
    /// keys. The secret of an additional key exchange, if any, follows the nonces (RFC 9370 section
    /// 2.2.4).
    pub(crate) fn derive(
        prf: PrfAlgorithm,
        d: &SecretBytes,
        cipher: AeadAlgorithm,
        shared: Option<&SecretBytes>,
        additional: &[u8],
        nonces: Nonces<'_>,
    ) -> Result<Self, CryptoError> {
        let len = SaKey::keymat_len(cipher);
        let shared = shared.map_or(&[][..], SecretBytes::as_bytes);
        let seed = [shared, nonces.i, nonces.r, additional];
        let all = prf.prf_plus(d.as_bytes(), &seed, 2 * len)?;
        let mut cursor = Cursor::new(all.as_bytes());
        let mut next = || {
            let bytes = cursor.take(len).map_err(|_| CryptoError::OutputTooLong)?;
            SaKey::new(cipher, bytes).map_err(|_| CryptoError::OutputTooLong)
        };
        Ok(Self { from_initiator: next()?, from_responder: next()? })
    }
}
