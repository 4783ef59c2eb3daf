use crate::input::Input;
use holdfast_crypto::{
    AeadAlgorithm, AeadBurst, AeadKey, Composition, Engine, EtmPacket, Level, OpenJob, SealJob,
};

/// The maximum number of packets in a burst of the AEAD fuzz target, which is more than are
/// processed in parallel.
const PACKETS: usize = 20;

struct Packet {
    key: usize,
    nonce: [u8; 12],
    aad: Vec<u8>,
    plain: Vec<u8>,
    data: Vec<u8>,
    tag: [u8; 16],
    forged: bool,
}

impl Packet {
    fn of(input: &mut Input<'_>) -> Self {
        let [key, flags] = input.array();
        let nonce = input.array();
        let aad = vec![key; input.below(40)];
        // Pad with a repeated byte, so that long packets do not need a long input.
        let mut plain = vec![flags; if flags & 1 == 0 { 0 } else { input.below(9_001) }];
        plain.extend(input.piece());
        let data = plain.clone();
        Self {
            key: usize::from(key) % 2,
            nonce,
            aad,
            plain,
            data,
            tag: [0; 16],
            forged: flags & 2 != 0,
        }
    }
}

/// Encrypts and decrypts one burst with two keys in every AES-GCM and ChaCha20-Poly1305 kernel
/// that this CPU supports, and compares the results with the portable implementation. Some packets
/// are corrupted, and must fail authentication.
pub(crate) fn aead(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let algorithms: [AeadAlgorithm; 2] =
        std::array::from_fn(|_| input.pick(&AeadAlgorithm::ALL[..4]));
    let secrets = algorithms.map(|algorithm| vec![input.byte(); algorithm.key_len()]);
    let mut packets = Vec::new();
    while packets.len() < PACKETS && !input.has_ended() {
        packets.push(Packet::of(&mut input));
    }
    for &level in Level::ALL.iter().filter(|level| level.is_available()) {
        let keys = |level| -> [AeadKey; 2] {
            std::array::from_fn(|at| {
                AeadKey::with_level(level, algorithms[at], &secrets[at]).expect("available")
            })
        };
        compare(&keys(level), &keys(Level::Portable), &mut packets);
    }
}

fn compare(keys: &[AeadKey; 2], portable: &[AeadKey; 2], packets: &mut [Packet]) {
    packets.iter_mut().for_each(|packet| packet.data = packet.plain.clone());
    let jobs = packets.iter_mut().map(|Packet { key, nonce, aad, data, tag, .. }| SealJob {
        key: &keys[*key],
        nonce: *nonce,
        aad,
        data,
        tag,
    });
    Engine.seal(&mut jobs.collect::<Vec<_>>());
    for packet in packets.iter_mut() {
        let mut expected = packet.plain.clone();
        let tag = portable[packet.key].seal_one(&packet.nonce, &packet.aad, &mut expected);
        assert_eq!(tag, Ok(packet.tag));
        assert_eq!(expected, packet.data);
        if packet.forged {
            let bits = 8 * (packet.data.len() + packet.tag.len());
            let [first, second, third, ..] = packet.nonce.map(usize::from);
            let bit = (first << 16 | second << 8 | third) % bits;
            let byte = packet.data.iter_mut().chain(&mut packet.tag).nth(bit / 8);
            *byte.expect("in range") ^= 1 << (bit % 8);
        }
    }
    let jobs = packets.iter_mut().map(|Packet { key, nonce, aad, data, tag, .. }| OpenJob {
        key: &keys[*key],
        nonce: *nonce,
        aad,
        data,
        tag,
        ok: false,
    });
    let mut jobs: Vec<_> = jobs.collect();
    Engine.open(&mut jobs);
    let verdicts: Vec<bool> = jobs.iter().map(|job| job.ok).collect();
    for (packet, ok) in packets.iter().zip(verdicts) {
        assert_eq!(ok, !packet.forged);
        let left = if ok { packet.plain.clone() } else { vec![0; packet.plain.len()] };
        assert_eq!(packet.data, left);
    }
}

/// Does the same for AES-CBC and AES-CTR with HMAC, also with lengths that are not valid.
pub(crate) fn encrypt_then_mac(bytes: &[u8]) {
    let run = |level| {
        let mut input = Input::new(bytes);
        let keys = [1, 2].map(|secret| {
            let suite = input.pick(&Vec::from_iter(Composition::all()));
            let secret = vec![secret; suite.key_len()];
            AeadKey::with_level(level, AeadAlgorithm::Composed(suite), &secret).expect("available")
        });
        let keys = keys.each_ref().map(|key| key.etm_key().expect("a composed key"));
        // Each packet has an allocation of its exact size, so that the sanitizer sees an overrun.
        let mut buffers = vec![Vec::new(); 1 + input.below(PACKETS)];
        let mut packets = Vec::new();
        for (bytes, number) in buffers.iter_mut().zip(1..) {
            let key = input.pick(&keys);
            let suite = key.composition();
            let valid = 8 + suite.iv_len() + suite.alignment() * input.below(100) + suite.icv_len();
            *bytes = vec![input.byte(); if input.one_in(8) { input.below(9_001) } else { valid }];
            let implicit_trailer = input.one_in(2).then_some([7; 4]);
            packets.push(EtmPacket {
                key,
                number,
                bytes,
                iv_offset: 8,
                implicit_trailer,
                ok: false,
            });
        }
        let outcome = |packet: &EtmPacket<'_>| (packet.ok, packet.bytes.to_vec());
        Engine.seal_etm(&mut packets);
        let mut outcomes = Vec::from_iter(packets.iter().map(outcome));
        for packet in &mut packets {
            let at = input.below(4 * packet.bytes.len());
            packet.bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= input.byte());
        }
        Engine.open_etm(&mut packets);
        outcomes.extend(packets.iter().map(outcome));
        outcomes
    };
    let expected = run(Level::Portable);
    for &level in Level::ALL.iter().filter(|it| it.is_available() && **it != Level::Portable) {
        assert_eq!(run(level), expected, "{level:?}");
    }
}
