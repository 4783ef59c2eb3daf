//! Serialization of an IKE SA that we are initiating. Once our IKE_AUTH request may have been sent,
//! a new owner (the active node after a failover) must be able to retransmit it and to process the
//! response.
//!
//! An abandoned attempt is recorded without traffic selectors, which every other attempt has.

use holdfast_crypto::SecretBytes;
use holdfast_ipsec::Selectors;
use holdfast_packet::Nanos;

use crate::IkeSpi;
use crate::addressing::nat::Nat;
use crate::codec::Writer;
use crate::exchanges::initiate::{Auth, InitiateParams, Initiation, Stage};
use crate::persist::record::{KIND_INITIATION, Read, RecordReader, RecordWriter, VERSION};
use crate::policy::config::Identity;
use crate::sa::Path;
use crate::sa::encryption::IvCounter;

/// Serializes an IKE SA that we are initiating. Returns `None` before the IKE_AUTH stage, when
/// there is nothing to replicate.
pub(crate) fn encode_initiation(begun: &Initiation) -> Option<SecretBytes> {
    let Stage::Auth(auth) = &begun.stage else { return None };
    // Reserve the full size, so that the buffer never reallocates and leaves copies of keys in
    // freed memory.
    let messages: usize = auth.messages.iter().map(|message| message.len() + 8).sum();
    let selectors = begun.params.selectors.local.len() + begun.params.selectors.remote.len();
    let room = 4_096 + messages + auth.response.len() + 16 * selectors;
    let mut out = RecordWriter { now: Nanos::ZERO, writer: Writer::with_capacity(room) };
    out.writer.u16(VERSION).u8(KIND_INITIATION);
    let wanted = if begun.given_up { &Selectors::default() } else { &begun.params.selectors };
    out.initiate_params(&begun.params, wanted);
    out.writer.u16(begun.path.local_port);
    out.endpoint(begun.path.remote);
    out.auth(auth);
    // Optional last field. Additional VIPs are only used once every member can read it.
    if let Some(own) = begun.path.local {
        out.host(own);
    }
    Some(SecretBytes::new(out.writer.into_bytes()))
}

impl RecordWriter {
    fn initiate_params(&mut self, params: &InitiateParams, wanted: &Selectors) {
        self.bytes(params.connection.as_bytes());
        self.writer.u16(params.local_port);
        self.endpoint(params.peer);
        self.optional(params.identity.as_ref(), |out, identity| out.bytes(&identity.emit()));
        self.selectors(&wanted.local);
        self.selectors(&wanted.remote);
        // No IKE SA has the SPI 0.
        self.writer.u64(params.replaces.map_or(0, |old| old.0));
    }

    fn auth(&mut self, auth: &Auth) {
        self.writer.u64(auth.spi_r);
        self.suite(&auth.suite);
        self.keys(&auth.keys);
        self.bytes(&auth.nonce_i);
        self.bytes(&auth.nonce_r);
        self.bytes(&auth.response);
        self.writer.u32(auth.inbound.get());
        self.writer.u8(auth.nat.local.into()).u8(auth.nat.remote.into());
        self.writer.u8(auth.fragmentation.into());
        auth.iv_counter.write(self);
        self.messages(&auth.messages);
        if auth.suite.additional.is_some() {
            self.bytes(&auth.intermediate);
        }
    }
}

impl RecordReader<'_> {
    /// Reads the record of an IKE SA that we are initiating. Unless it is abandoned, its request is
    /// due for retransmission immediately.
    pub(crate) fn begun(&mut self) -> Read<Initiation> {
        let mut params = self.initiate_params()?;
        let local_port = self.cursor.u16()?;
        let remote = self.endpoint()?;
        let stage = Stage::Auth(Box::new(self.auth()?));
        let local = if self.cursor.is_empty() { None } else { Some(self.host()?) };
        let path = Path { local, local_port, remote };
        params.local = local;
        // The key index is not recorded, so all keys are tried if the peer refuses this request.
        let mut begun = Initiation::new(params, path, stage, self.now);
        if begun.is_rejecting() {
            begun.given_up = true;
        } else if begun.params.selectors.remote.is_empty() {
            begun.abandon(self.now);
        }
        Ok(begun)
    }

    fn initiate_params(&mut self) -> Read<InitiateParams> {
        let connection = self.text()?;
        let local_port = self.cursor.u16()?;
        let peer = self.endpoint()?;
        let identity = if self.flag()? { Some(Identity::parse(self.bytes()?)?) } else { None };
        let selectors = self.selectors()?;
        let replaces = Some(IkeSpi(self.cursor.u64()?)).filter(|old| old.0 != 0);
        Ok(InitiateParams {
            connection,
            local: None,
            local_port,
            peer,
            identity,
            selectors,
            replaces,
        })
    }

    fn auth(&mut self) -> Read<Auth> {
        let (spi_r, suite) = (self.cursor.u64()?, self.suite()?);
        Ok(Auth {
            spi_r,
            suite,
            keys: self.keys()?,
            nonce_i: self.bytes()?.to_vec(),
            nonce_r: self.bytes()?.to_vec(),
            response: self.bytes()?.to_vec(),
            inbound: self.spi()?,
            nat: Nat { local: self.flag()?, remote: self.flag()? },
            fragmentation: self.flag()?,
            iv_counter: IvCounter::read(self)?,
            messages: self.messages()?,
            intermediate: if suite.additional.is_some() {
                self.bytes()?.to_vec()
            } else {
                Vec::new()
            },
            fragments: None,
        })
    }
}
