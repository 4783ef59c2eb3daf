//! Constant-time MODP groups: group 2 (RFC 7296 appendix B.2) and groups 14, 15 and 16 (RFC 3526
//! sections 3 to 5).

use crypto_bigint::modular::{ConstMontyForm, ConstMontyParams};
use crypto_bigint::{
    CtGt, CtLt, Encoding, U320, U1024, U2048, U3072, U4096, Uint, const_monty_params,
};
use zeroize::Zeroize;

use crate::{CryptoError, SecretBytes};

/// A MODP Diffie-Hellman group, identified by the size of its prime. The generator is always 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Modp {
    Bits1024,
    Bits2048,
    Bits3072,
    Bits4096,
}

/// The exponent length in bytes. 320 bits are more than twice the strength of each of these groups
/// (RFC 3526 section 8, first estimate), and equal the larger exponent size given there for the
/// 2048-bit group.
pub(crate) const EXPONENT_LEN: usize = 40;

impl Modp {
    /// Returns the length of the prime in bytes. Public values and shared secrets are padded to
    /// this length (RFC 7296 section 2.14).
    pub(crate) const fn value_len(self) -> usize {
        match self {
            Self::Bits1024 => 128,
            Self::Bits2048 => 256,
            Self::Bits3072 => 384,
            Self::Bits4096 => 512,
        }
    }

    /// Returns `2^exponent mod p`.
    pub(crate) fn public_value(self, exponent: &[u8; EXPONENT_LEN]) -> Vec<u8> {
        match self {
            Self::Bits1024 => power::<Prime1024, _>(&Uint::from_u8(2), exponent),
            Self::Bits2048 => power::<Prime2048, _>(&Uint::from_u8(2), exponent),
            Self::Bits3072 => power::<Prime3072, _>(&Uint::from_u8(2), exponent),
            Self::Bits4096 => power::<Prime4096, _>(&Uint::from_u8(2), exponent),
        }
    }

    /// Returns `peer^exponent mod p`, or an error unless the peer's value r satisfies 1 < r < p-1
    /// (RFC 6989 section 2.1).
    pub(crate) fn shared_secret(
        self,
        exponent: &[u8; EXPONENT_LEN],
        peer: &[u8],
    ) -> Result<SecretBytes, CryptoError> {
        if peer.len() != self.value_len() {
            return Err(CryptoError::PublicValue);
        }
        match self {
            Self::Bits1024 => shared::<Prime1024, _>(exponent, peer),
            Self::Bits2048 => shared::<Prime2048, _>(exponent, peer),
            Self::Bits3072 => shared::<Prime3072, _>(exponent, peer),
            Self::Bits4096 => shared::<Prime4096, _>(exponent, peer),
        }
    }
}

fn shared<P: ConstMontyParams<LIMBS>, const LIMBS: usize>(
    exponent: &[u8; EXPONENT_LEN],
    peer: &[u8],
) -> Result<SecretBytes, CryptoError>
where
    Uint<LIMBS>: Encoding,
{
    let value = Uint::<LIMBS>::from_be_slice(peer);
    let p_minus_one = P::PARAMS.modulus().as_ref().wrapping_sub(&Uint::ONE);
    let legal = value.ct_gt(&Uint::ONE) & value.ct_lt(&p_minus_one);
    if !legal.to_bool() {
        return Err(CryptoError::PublicValue);
    }
    Ok(SecretBytes::new(power::<P, LIMBS>(&value, exponent)))
}

fn power<P: ConstMontyParams<LIMBS>, const LIMBS: usize>(
    base: &Uint<LIMBS>,
    exponent: &[u8; EXPONENT_LEN],
) -> Vec<u8>
where
    Uint<LIMBS>: Encoding,
{
    let mut exponent = U320::from_be_slice(exponent);
    let mut power = ConstMontyForm::<P, LIMBS>::new(base).pow(&exponent).retrieve();
    exponent.zeroize();
    let bytes = power.to_be_bytes().as_ref().to_vec();
    power.zeroize();
    bytes
}

const_monty_params!(
    Prime1024,
    U1024,
    "FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74\
     020BBEA63B139B22514A08798E3404DDEF9519B3CD3A431B302B0A6DF25F1437\
     4FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7ED\
     EE386BFB5A899FA5AE9F24117C4B1FE649286651ECE65381FFFFFFFFFFFFFFFF",
    "The prime of this size"
);

const_monty_params!(
    Prime2048,
    U2048,
    "FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74\
     020BBEA63B139B22514A08798E3404DDEF9519B3CD3A431B302B0A6DF25F1437\
     4FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7ED\
     EE386BFB5A899FA5AE9F24117C4B1FE649286651ECE45B3DC2007CB8A163BF05\
     98DA48361C55D39A69163FA8FD24CF5F83655D23DCA3AD961C62F356208552BB\
     9ED529077096966D670C354E4ABC9804F1746C08CA18217C32905E462E36CE3B\
     E39E772C180E86039B2783A2EC07A28FB5C55DF06F4C52C9DE2BCBF695581718\
     3995497CEA956AE515D2261898FA051015728E5A8AACAA68FFFFFFFFFFFFFFFF",
    "The prime of this size"
);

const_monty_params!(
    Prime3072,
    U3072,
    "FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74\
     020BBEA63B139B22514A08798E3404DDEF9519B3CD3A431B302B0A6DF25F1437\
     4FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7ED\
     EE386BFB5A899FA5AE9F24117C4B1FE649286651ECE45B3DC2007CB8A163BF05\
     98DA48361C55D39A69163FA8FD24CF5F83655D23DCA3AD961C62F356208552BB\
     9ED529077096966D670C354E4ABC9804F1746C08CA18217C32905E462E36CE3B\
     E39E772C180E86039B2783A2EC07A28FB5C55DF06F4C52C9DE2BCBF695581718\
     3995497CEA956AE515D2261898FA051015728E5A8AAAC42DAD33170D04507A33\
     A85521ABDF1CBA64ECFB850458DBEF0A8AEA71575D060C7DB3970F85A6E1E4C7\
     ABF5AE8CDB0933D71E8C94E04A25619DCEE3D2261AD2EE6BF12FFA06D98A0864\
     D87602733EC86A64521F2B18177B200CBBE117577A615D6C770988C0BAD946E2\
     08E24FA074E5AB3143DB5BFCE0FD108E4B82D120A93AD2CAFFFFFFFFFFFFFFFF",
    "The prime of this size"
);

const_monty_params!(
    Prime4096,
    U4096,
    "FFFFFFFFFFFFFFFFC90FDAA22168C234C4C6628B80DC1CD129024E088A67CC74\
     020BBEA63B139B22514A08798E3404DDEF9519B3CD3A431B302B0A6DF25F1437\
     4FE1356D6D51C245E485B576625E7EC6F44C42E9A637ED6B0BFF5CB6F406B7ED\
     EE386BFB5A899FA5AE9F24117C4B1FE649286651ECE45B3DC2007CB8A163BF05\
     98DA48361C55D39A69163FA8FD24CF5F83655D23DCA3AD961C62F356208552BB\
     9ED529077096966D670C354E4ABC9804F1746C08CA18217C32905E462E36CE3B\
     E39E772C180E86039B2783A2EC07A28FB5C55DF06F4C52C9DE2BCBF695581718\
     3995497CEA956AE515D2261898FA051015728E5A8AAAC42DAD33170D04507A33\
     A85521ABDF1CBA64ECFB850458DBEF0A8AEA71575D060C7DB3970F85A6E1E4C7\
     ABF5AE8CDB0933D71E8C94E04A25619DCEE3D2261AD2EE6BF12FFA06D98A0864\
     D87602733EC86A64521F2B18177B200CBBE117577A615D6C770988C0BAD946E2\
     08E24FA074E5AB3143DB5BFCE0FD108E4B82D120A92108011A723C12A787E6D7\
     88719A10BDBA5B2699C327186AF4E23C1A946834B6150BDA2583E9CA2AD44CE8\
     DBBBC2DB04DE8EF92E8EFC141FBECAA6287C59474E6BC05D99B2964FA090C3A2\
     233BA186515BE7ED1F612970CEE2D7AFB81BDD762170481CD0069127D5B05AA9\
     93B4EA988D8FDDC186FFB7DC90A6C08F4DF435C934063199FFFFFFFFFFFFFFFF",
    "The prime of this size"
);
