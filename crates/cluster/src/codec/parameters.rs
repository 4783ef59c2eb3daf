//! The encoding of a Child SA's negotiated parameters: keys, traffic selectors and addresses.

use super::CodecError;
use crate::encryption::OVERHEAD;
use crate::{limits, wire};
use holdfast_crypto::{AeadAlgorithm, Composition, IntegrityAlgorithm, SecretBytes};
use holdfast_ipsec::{
    AddressRange, ChildSaParameters, Encapsulation, Mode, SaKey, Selectors, Spi, TrafficSelector,
};
use std::net::IpAddr;

pub(super) fn parameters_to_wire(
    parameters: &ChildSaParameters,
    encrypted_keys: Option<&[u8]>,
) -> wire::ChildParameters {
    let transport = match parameters.mode {
        Mode::Tunnel => None,
        Mode::Transport { checksum_change } => {
            Some(wire::Transport { checksum_change: checksum_change.into() })
        }
    };
    wire::ChildParameters {
        inbound_spi: parameters.inbound_spi.get(),
        outbound_spi: parameters.outbound_spi.get(),
        inbound_key: Some(key_to_wire(&parameters.inbound_key)),
        outbound_key: Some(key_to_wire(&parameters.outbound_key)),
        esn: parameters.esn,
        window_packets: parameters.window_packets,
        local: host_to_wire(parameters.local),
        remote: host_to_wire(parameters.remote),
        udp: encapsulation_to_wire(parameters.encapsulation),
        local_selectors: parameters.selectors.local.iter().map(selector_to_wire).collect(),
        remote_selectors: parameters.selectors.remote.iter().map(selector_to_wire).collect(),
        connection: parameters.connection.clone(),
        transport,
        encrypted_keys: encrypted_keys.map(<[u8]>::to_vec),
    }
}

pub(super) fn parameters_from_wire(
    wire: wire::ChildParameters,
) -> Result<ChildSaParameters, CodecError> {
    Ok(ChildSaParameters {
        inbound_spi: spi_from_wire(wire.inbound_spi)?,
        outbound_spi: spi_from_wire(wire.outbound_spi)?,
        inbound_key: key_from_wire(wire.inbound_key)?,
        outbound_key: key_from_wire(wire.outbound_key)?,
        esn: wire.esn,
        window_packets: wire.window_packets,
        local: host_from_wire(&wire.local)?,
        remote: host_from_wire(&wire.remote)?,
        encapsulation: encapsulation_from_wire(wire.udp.as_ref())?,
        mode: mode_from_wire(wire.transport.as_ref())?,
        selectors: Selectors {
            local: selectors_from_wire(&wire.local_selectors)?,
            remote: selectors_from_wire(&wire.remote_selectors)?,
        },
        connection: wire.connection,
    })
}

fn mode_from_wire(transport: Option<&wire::Transport>) -> Result<Mode, CodecError> {
    let Some(transport) = transport else { return Ok(Mode::Tunnel) };
    let checksum_change = u16::try_from(transport.checksum_change)
        .map_err(|_| CodecError::Invalid("the NAT checksum adjustment"))?;
    Ok(Mode::Transport { checksum_change })
}

pub(super) fn encapsulation_to_wire(
    encapsulation: Encapsulation,
) -> Option<wire::UdpEncapsulation> {
    let Encapsulation::Udp { local_port, remote_port } = encapsulation else { return None };
    Some(wire::UdpEncapsulation { local_port: local_port.into(), remote_port: remote_port.into() })
}

pub(super) fn encapsulation_from_wire(
    udp: Option<&wire::UdpEncapsulation>,
) -> Result<Encapsulation, CodecError> {
    Ok(match udp {
        None => Encapsulation::Esp,
        Some(udp) => Encapsulation::Udp {
            local_port: port_from_wire(udp.local_port)?,
            remote_port: port_from_wire(udp.remote_port)?,
        },
    })
}

fn key_to_wire(key: &SaKey) -> wire::Key {
    let (encryption, key_bits, integrity) = algorithm_to_wire(key.algorithm());
    wire::Key { key_bits, key: Some(secret_to_wire(&key.key_and_salt())), encryption, integrity }
}

/// Returns an ESP cipher's transform ID, its key length in bits, and the integrity algorithm's
/// transform ID, for a Child SA's record. AES-GCM is encoded as 0 for compatibility with the
/// record's original format.
const fn algorithm_to_wire(algorithm: AeadAlgorithm) -> (u32, u32, u32) {
    const ENCR_AES_CBC: u32 = 12;
    const ENCR_AES_CTR: u32 = 13;
    const ENCR_NULL_AUTH_AES_GMAC: u32 = 21;
    const ENCR_CHACHA20_POLY1305: u32 = 28;
    match algorithm {
        AeadAlgorithm::Aes128Gcm16 => (0, 128, 0),
        AeadAlgorithm::Aes192Gcm16 => (0, 192, 0),
        AeadAlgorithm::Aes256Gcm16 => (0, 256, 0),
        AeadAlgorithm::ChaCha20Poly1305 => (ENCR_CHACHA20_POLY1305, 256, 0),
        AeadAlgorithm::Aes128Gmac => (ENCR_NULL_AUTH_AES_GMAC, 128, 0),
        AeadAlgorithm::Aes192Gmac => (ENCR_NULL_AUTH_AES_GMAC, 192, 0),
        AeadAlgorithm::Aes256Gmac => (ENCR_NULL_AUTH_AES_GMAC, 256, 0),
        AeadAlgorithm::Composed(Composition { mode, integrity }) => {
            let integrity = match integrity {
                IntegrityAlgorithm::HmacSha256_128 => 12,
                IntegrityAlgorithm::HmacSha384_192 => 13,
                IntegrityAlgorithm::HmacSha512_256 => 14,
                IntegrityAlgorithm::HmacSha1_96 => 2,
            };
            let encryption = if mode.is_ctr() { ENCR_AES_CTR } else { ENCR_AES_CBC };
            (encryption, mode.aes_key_len() as u32 * 8, integrity)
        }
    }
}

fn key_from_wire(key: Option<wire::Key>) -> Result<SaKey, CodecError> {
    let key = key.ok_or(CodecError::Invalid("a key"))?;
    let ids = (key.encryption, key.key_bits, key.integrity);
    let algorithm = AeadAlgorithm::every().find(|named| algorithm_to_wire(*named) == ids);
    let algorithm = algorithm.ok_or(CodecError::Invalid("the algorithm of a key"))?;
    let bytes = secret_from_wire(key.key, "a key")?;
    SaKey::new(algorithm, bytes.as_bytes()).map_err(|_| CodecError::Invalid("a key"))
}

pub(super) fn mark_secret_from_wire(mut secret: wire::Secret) -> Result<SecretBytes, CodecError> {
    let bytes = SecretBytes::new(std::mem::take(&mut secret.bytes));
    let right = matches!(bytes.len().checked_sub(limits::MARK_SECRET_BYTES), Some(0 | OVERHEAD));
    if right { Ok(bytes) } else { Err(CodecError::Invalid("the secret for GUE delivery")) }
}

pub(super) fn secret_to_wire(secret: &SecretBytes) -> wire::Secret {
    wire::Secret { bytes: secret.as_bytes().to_vec() }
}

pub(super) fn secret_from_wire(
    secret: Option<wire::Secret>,
    what: &'static str,
) -> Result<SecretBytes, CodecError> {
    let mut secret = secret.ok_or(CodecError::Invalid(what))?;
    Ok(SecretBytes::new(std::mem::take(&mut secret.bytes)))
}

fn selector_to_wire(selector: &TrafficSelector) -> wire::TrafficSelector {
    let (first_address, last_address) = match selector.addresses {
        AddressRange::V4(first, last) => (first.octets().to_vec(), last.octets().to_vec()),
        AddressRange::V6(first, last) => (first.octets().to_vec(), last.octets().to_vec()),
    };
    wire::TrafficSelector {
        protocol: selector.protocol.into(),
        first_port: selector.ports.0.into(),
        last_port: selector.ports.1.into(),
        first_address,
        last_address,
    }
}

fn selectors_from_wire(
    selectors: &[wire::TrafficSelector],
) -> Result<Vec<TrafficSelector>, CodecError> {
    if selectors.len() > limits::SELECTORS_MAX {
        return Err(CodecError::Invalid("the list of traffic selectors"));
    }
    selectors.iter().map(selector_from_wire).collect()
}

fn selector_from_wire(selector: &wire::TrafficSelector) -> Result<TrafficSelector, CodecError> {
    let protocol = u8::try_from(selector.protocol)
        .map_err(|_| CodecError::Invalid("the protocol of a traffic selector"))?;
    Ok(TrafficSelector {
        protocol,
        ports: (port_from_wire(selector.first_port)?, port_from_wire(selector.last_port)?),
        addresses: addresses_from_wire(&selector.first_address, &selector.last_address)?,
    })
}

fn addresses_from_wire(first: &[u8], last: &[u8]) -> Result<AddressRange, CodecError> {
    match (host_from_wire(first)?, host_from_wire(last)?) {
        (IpAddr::V4(first), IpAddr::V4(last)) => Ok(AddressRange::V4(first, last)),
        (IpAddr::V6(first), IpAddr::V6(last)) => Ok(AddressRange::V6(first, last)),
        _ => Err(CodecError::Invalid("an address range")),
    }
}

pub(crate) fn spi_from_wire(spi: u32) -> Result<Spi, CodecError> {
    Spi::new(spi).map_err(|_| CodecError::Invalid("an SPI"))
}

fn port_from_wire(port: u32) -> Result<u16, CodecError> {
    u16::try_from(port).map_err(|_| CodecError::Invalid("a port"))
}

pub(super) fn host_to_wire(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Decodes an IP address. The length determines the address family.
pub(super) fn host_from_wire(address: &[u8]) -> Result<IpAddr, CodecError> {
    let v4 = <[u8; 4]>::try_from(address).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(address).map(IpAddr::from))
        .map_err(|_| CodecError::Invalid("an address"))
}
