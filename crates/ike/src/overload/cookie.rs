//! Cookies, which avoid keeping state for an initiator until it has proven that it is reachable at
//! its address (RFC 7296 section 2.6).

use holdfast_crypto::{PrfAlgorithm, Random, SecretBytes};
use holdfast_packet::Nanos;
use rand_core::Rng;
use std::net::SocketAddr;
use subtle::ConstantTimeEq;

use crate::addressing::nat::address_bytes;

/// The lifetime of the secret from which IKE cookies are computed, in milliseconds. Cookies made
/// with the previous secret are still accepted.
const SECRET_MS: u64 = 60_000;

/// The current and the previous secret from which IKE cookies are computed.
#[derive(Debug)]
pub(crate) struct CookieJar {
    version: u8,
    since: Nanos,
    current: SecretBytes,
    previous: SecretBytes,
}

fn draw(random: &mut Random) -> SecretBytes {
    let mut secret = vec![0; 32];
    random.fill_bytes(&mut secret);
    SecretBytes::new(secret)
}

impl CookieJar {
    pub(crate) fn new(random: &mut Random) -> Self {
        let (current, previous) = (draw(random), draw(random));
        Self { version: 0, since: Nanos::ZERO, current, previous }
    }

    /// Replaces the secret for IKE cookies if its lifetime is over.
    pub(crate) fn refresh(&mut self, now: Nanos, random: &mut Random) {
        if now.ms_since(self.since) >= SECRET_MS {
            self.since = now;
            self.version = self.version.wrapping_add(1);
            self.previous = std::mem::replace(&mut self.current, draw(random));
        }
    }

    /// Computes a cookie as `version | prf(secret, Ni | IPi | port | SPIi)`.
    fn compute(
        version: u8,
        secret: &SecretBytes,
        nonce: &[u8],
        from: SocketAddr,
        spi_i: u64,
    ) -> Vec<u8> {
        let parts: [&[u8]; 4] =
            [nonce, &address_bytes(from.ip()), &from.port().to_be_bytes(), &spi_i.to_be_bytes()];
        let hash = PrfAlgorithm::HmacSha256.prf(secret.as_bytes(), &parts);
        [&[version], hash.as_bytes()].concat()
    }

    /// Returns the IKE_SA_INIT cookie that this initiator must echo.
    pub(crate) fn demand(&self, nonce: &[u8], from: SocketAddr, spi_i: u64) -> Vec<u8> {
        Self::compute(self.version, &self.current, nonce, from, spi_i)
    }

    /// Returns whether `cookie` was issued to this initiator.
    pub(crate) fn accepts(
        &self,
        cookie: &[u8],
        nonce: &[u8],
        from: SocketAddr,
        spi_i: u64,
    ) -> bool {
        let secret = match cookie.first() {
            Some(version) if *version == self.version => &self.current,
            Some(version) if *version == self.version.wrapping_sub(1) => &self.previous,
            _ => return false,
        };
        let version = cookie.first().copied().unwrap_or_default();
        Self::compute(version, secret, nonce, from, spi_i).ct_eq(cookie).into()
    }
}
