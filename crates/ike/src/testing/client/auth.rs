//! The client side of IKE_INTERMEDIATE and IKE_AUTH.

use super::{Auth, Client, Handshake, Init, Repeat};
use crate::addressing::mobike::addresses;
use crate::addressing::nat::Nat;
use crate::addressing::transport_mode::use_transport;
use crate::codec::{
    Chain, ENCODING_X509, ExchangeType, HEADER_LEN, Header, KeyExchange, Notify, NotifyType,
    PayloadType, Payloads, Proposal, Transform, TransformType, emit_selectors,
};
use crate::exchanges::auth::{Authenticated, SignedOctets};
use crate::exchanges::intermediate::{IntAuth, updated_keys};
use crate::exchanges::message::Message;
use crate::failover::counter_sync::SyncState;
use crate::policy::algorithm::ChildSuite;
use crate::policy::config::Identity;
use crate::policy::credentials::PeerProof;
use crate::sa::encryption::{DirectionKeys, IvCounter, IvSource};
use crate::sa::keys::{ChildKeys, IkeKeys, Nonces, skeyseed};
use crate::sa::{IkeSa, IkeSaParams, Path};
use crate::{Datagram, SyncSupport};
use holdfast_crypto::KemKey;
use holdfast_ipsec::{ChildSaParameters, Spi};
use holdfast_packet::Nanos;
use holdfast_packet::udp::PORT_NAT_TRAVERSAL;

impl Client {
    pub(super) fn begin_auth(
        &mut self,
        now: Nanos,
        init: &Init,
        datagram: &Datagram,
        (header, contents): (&Header, &Payloads<'_>),
    ) -> Option<Box<Auth>> {
        let chosen = contents.proposals().ok()?.into_iter().next()?;
        let suite = *self.config.ike_suites.get(usize::from(chosen.number).checked_sub(1)?)?;
        let ke = contents.key_exchange().ok()??;
        let shared = init.private.agree(ke.public).ok()?;
        let nonce_r = contents.nonce().ok()?.to_vec();
        let nonces = Nonces { i: &init.nonce, r: &nonce_r };
        let seed = skeyseed(suite.prf, nonces, &shared);
        let keys = IkeKeys::derive(&suite, &seed, nonces, init.spi.0, header.spi_r).ok()?;
        let mut auth = Auth {
            spi: init.spi,
            spi_r: header.spi_r,
            suite,
            keys,
            nonce_i: init.nonce.clone(),
            nonce_r,
            request: init.request.clone(),
            response: datagram.payload.clone(),
            covered: IntAuth::default(),
            additional: suite.additional.map(|kem| KemKey::generate(kem, &mut self.ike.random)),
            inbound: self.ike.sa_context(now).child_spis().on_any_worker(),
            nat: Nat { local: self.config.pretend_nat, remote: false },
            fragmentation: contents.notify(NotifyType::FRAGMENTATION_SUPPORTED).is_some(),
            hashes: contents.hashes(),
            fragments: None,
            iv_counter: IvCounter::default(),
            rounds: 0,
            messages: Vec::new(),
            repeat: Repeat::starting(now, self.config.retransmit),
            gateway: None,
            id_r: Vec::new(),
        };
        auth.messages = match auth.additional {
            Some(_) => self.intermediate_request(&mut auth)?,
            None => self.auth_request(now, &mut auth)?,
        };
        Some(Box::new(auth))
    }

    fn intermediate_request(&mut self, auth: &mut Auth) -> Option<Vec<Vec<u8>>> {
        let (key, kem) = (auth.additional.as_ref()?, auth.suite.additional?);
        let mut chain = Chain::new();
        let ke = KeyExchange { group: kem.transform_id(), public: &key.public_bytes() };
        chain.push(PayloadType::KE, ke.emit());
        let header = auth.header(ExchangeType::Intermediate);
        let content = chain.emit();
        auth.covered.add(auth.suite.prf, &auth.keys, &header, chain.first(), &content);
        self.seal(auth, &header, &chain)
    }

    /// Handles the response to the additional key exchange, and builds the IKE_AUTH request with
    /// the new keys.
    fn intermediate_answered(
        &mut self,
        now: Nanos,
        auth: &mut Auth,
        datagram: &Datagram,
        (first, content): (PayloadType, &[u8]),
    ) -> Option<()> {
        let contents = Payloads::parse(first, content, 0).ok()?;
        let (header, _) = Header::parse(&datagram.payload).ok()?;
        let shared =
            auth.additional.take()?.decapsulate(contents.key_exchange().ok()??.public).ok()?;
        auth.covered.add(auth.suite.prf, &auth.keys, &header, first, content);
        let nonces = Nonces { i: &auth.nonce_i, r: &auth.nonce_r };
        let spis = (auth.spi.0, auth.spi_r);
        auth.keys = updated_keys(&auth.suite, &auth.keys, nonces, spis, &shared)?;
        auth.messages = self.auth_request(now, auth)?;
        auth.repeat = Repeat::starting(now, self.config.retransmit);
        Some(())
    }

    fn auth_request(&mut self, now: Nanos, auth: &mut Auth) -> Option<Vec<Vec<u8>>> {
        let id = self.config.identity.emit();
        let connection = self.ike.settings.config.connections.first()?;
        let own = self.ike.settings.config.own_proof(
            connection,
            Some(&id),
            None,
            auth.hashes,
            self.ike.unix_s(now),
        )?;
        let ppk = self.config.ppk.as_ref().filter(|_| self.config.eap.is_none());
        auth.keys = auth.keys.with_ppk(auth.suite.prf, ppk);
        let signed = SignedOctets {
            prf: auth.suite.prf,
            p: &auth.keys.pi,
            message: &auth.request,
            nonce: &auth.nonce_r,
            id: &id,
            intermediate: auth.covered.bytes(),
        };
        let mut chain = Chain::new();
        chain.push(PayloadType::ID_I, id.clone());
        if let Some(wanted) = &self.config.asks_for {
            chain.push(PayloadType::ID_R, wanted.emit());
        }
        if self.config.initial_contact {
            chain.notify(&Notify::new(NotifyType::INITIAL_CONTACT, &[]));
        }
        if self.config.eap.is_none() {
            own.append_certificates(&mut chain);
            let auth = own.auth(&signed, &[]).unwrap_or_else(|work| match *work {
                crate::overload::job::Work::Sign { credential, hashes, signed } => {
                    credential.sign(hashes, &signed).ok()
                }
                _ => None,
            });
            crate::policy::credentials::push_auth(&auth?, &mut chain);
        }
        if let Some(ppk) = ppk {
            ppk.announce(None, &mut chain);
        }
        self.config.sync.append(&mut chain);
        if self.config.transport {
            use_transport(&mut chain);
        }
        if self.config.per_worker {
            chain.notify(&Notify::new(NotifyType::SA_RESOURCE_INFO, &[]));
        }
        if self.config.mobike {
            chain.notify(&Notify::new(NotifyType::MOBIKE_SUPPORTED, &[]));
        }
        if self.config.eap_only {
            chain.notify(&Notify::new(NotifyType::EAP_ONLY_AUTHENTICATION, &[]));
        }
        if self.config.asks_for_certificate {
            // An empty CA list accepts any CA.
            chain.push(PayloadType::CERTREQ, vec![ENCODING_X509]);
        }
        if self.config.forbids_nat {
            let Path { local_port, remote, .. } = self.path();
            let ends = addresses((self.config.address, local_port).into(), remote);
            chain.notify(&Notify::new(NotifyType::NO_NATS_ALLOWED, &ends));
        }
        if !self.config.configuration.is_empty() {
            chain.push(PayloadType::CP, self.config.configuration.clone());
        }
        chain.push(PayloadType::SA, Proposal::emit_all(&self.child_offers(auth.inbound)));
        chain.push(PayloadType::TS_I, emit_selectors(&self.config.local_ts));
        chain.push(PayloadType::TS_R, emit_selectors(&self.config.remote_ts));
        if self.config.filler_bytes > 0 {
            chain.push(PayloadType::VENDOR_ID, vec![0x55; self.config.filler_bytes]);
        }
        let header = auth.header(ExchangeType::IkeAuth);
        self.seal(auth, &header, &chain)
    }

    pub(super) fn seal(
        &mut self,
        auth: &mut Auth,
        header: &Header,
        chain: &Chain,
    ) -> Option<Vec<Vec<u8>>> {
        let headers = if self.config.address.is_ipv4() { 32 } else { 52 };
        let limit = usize::from(self.config.fragment_size).saturating_sub(headers);
        let mut iv = IvSource { counter: &mut auth.iv_counter, random: &mut self.ike.random };
        DirectionKeys::new(&auth.suite, &auth.keys, true)
            .seal(header, chain, auth.fragmentation.then_some(limit), &mut iv)
            .ok()
    }

    fn child_offers(&self, inbound: Spi) -> Vec<Proposal> {
        let ciphers = self.config.ciphers.iter();
        let suites = ciphers.map(|cipher| ChildSuite::plain(*cipher, self.config.esn));
        (1..)
            .zip(suites)
            .map(|(number, suite)| {
                let mut offer = suite.proposal(number, inbound.get().to_be_bytes().to_vec());
                if suite.esn {
                    offer.transforms.push(Transform::new(TransformType::ESN, 0, None));
                }
                offer
            })
            .collect()
    }

    pub(super) fn auth_answered(
        &mut self,
        now: Nanos,
        mut auth: Box<Auth>,
        datagram: &Datagram,
    ) -> Handshake {
        let Some((first, content)) = self.open_auth(now, &mut auth, datagram) else {
            return Handshake::Auth(auth);
        };
        if auth.additional.is_some() {
            let begun = self.intermediate_answered(now, &mut auth, datagram, (first, &content));
            if begun.is_none() {
                return Handshake::Failed(7);
            }
            let messages = auth.messages.clone();
            self.handshake = Handshake::Auth(auth);
            self.send(&messages);
            return std::mem::replace(&mut self.handshake, Handshake::Idle);
        }
        let Ok(contents) = Payloads::parse(first, &content, 0) else { return Handshake::Failed(7) };
        if let Some((responses, farewell)) = self.config.leaves_after
            && responses == auth.rounds + 1
        {
            return self.leave(auth, farewell);
        }
        if self.config.eap.is_some() {
            return self.round_answered(now, auth, datagram, &contents);
        }
        match self.verify_auth(now, &auth, &contents) {
            Some(proof) => {
                self.establish(now, &auth, proof, datagram, &contents);
                Handshake::Established
            }
            None => Handshake::Failed(contents.error().map_or(24, |error| error.kind.0)),
        }
    }

    fn open_auth(
        &mut self,
        now: Nanos,
        auth: &mut Auth,
        datagram: &Datagram,
    ) -> Option<(PayloadType, Vec<u8>)> {
        let (header, first) = Header::parse(&datagram.payload).ok()?;
        let exchange = match auth.additional {
            Some(_) => ExchangeType::Intermediate,
            None => ExchangeType::IkeAuth,
        };
        let expected = header.exchange == exchange
            && header.response
            && header.message_id == auth.header(exchange).message_id
            && header.spi_i == auth.spi.0;
        if !expected {
            return None;
        }
        let outer = Payloads::parse(PayloadType(first), &datagram.payload, HEADER_LEN).ok()?;
        let keys = DirectionKeys::new(&auth.suite, &auth.keys, false);
        let message = Message { datagram, header: &header, payloads: &outer };
        message.open(now, &mut self.ike.out, keys, &mut auth.fragments, false)
    }

    pub(super) fn verify_auth(
        &self,
        now: Nanos,
        auth: &Auth,
        contents: &Payloads<'_>,
    ) -> Option<Authenticated> {
        let id = contents.id_r().ok()?;
        let signed = SignedOctets {
            prf: auth.suite.prf,
            p: &auth.keys.pr,
            message: &auth.response,
            nonce: &auth.nonce_i,
            id,
            intermediate: auth.covered.bytes(),
        };
        let connection = self.ike.settings.config.connections.first()?;
        let (identity, unix_s) = (Identity::parse(id).ok()?, self.ike.unix_s(now));
        let peer = PeerProof::of(contents, &identity, signed, unix_s).ok()??;
        Authenticated::verify(connection, &peer).ok().map(|(proof, _)| proof)
    }

    pub(super) fn establish(
        &mut self,
        now: Nanos,
        auth: &Auth,
        proof: Authenticated,
        datagram: &Datagram,
        contents: &Payloads<'_>,
    ) {
        let seed = IkeSaParams {
            local_spi: auth.spi,
            remote_spi: auth.spi_r,
            original_initiator: true,
            path: Path::of(datagram),
            nat: auth.nat,
            fragmentation: auth.fragmentation,
            suite: auth.suite,
            keys: auth.keys.clone(),
        };
        if self.config.initial_contact {
            // INITIAL_CONTACT declared that the client has no other IKE SA.
            for previous in std::mem::take(&mut self.ike.sas.by_spi).into_values() {
                self.ike.sa_context(now).discard(previous);
            }
        }
        let mut sa = IkeSa::establish(proof, seed);
        sa.iv_counter = auth.iv_counter.clone();
        sa.window.send_from(auth.header(ExchangeType::IkeAuth).message_id + 1);
        sa.sync = SyncState::new(SyncSupport::announced(contents).and(self.config.sync));
        if let Some((parameters, suite)) = self.child(auth, &sa, contents)
            && let Some(connection) = self.ike.settings.config.connections.first().cloned()
        {
            sa.install_child(&mut self.ike.sa_context(now), &connection, parameters, suite, None);
        }
        sa.start_timers(&mut self.ike.sa_context(now));
        self.ike.sas.keep(&mut self.ike.out, sa);
        self.ike.flush(now);
    }

    fn child(
        &self,
        auth: &Auth,
        sa: &IkeSa,
        contents: &Payloads<'_>,
    ) -> Option<(ChildSaParameters, ChildSuite)> {
        let chosen = contents.proposals().ok()?.into_iter().next()?;
        let number = usize::from(chosen.number).checked_sub(1)?;
        let cipher = *self.config.ciphers.get(number)?;
        let esn = chosen.of(TransformType::ESN).any(|transform| transform.id == 1);
        let nonces = Nonces { i: &auth.nonce_i, r: &auth.nonce_r };
        let keys =
            ChildKeys::derive(auth.suite.prf, &auth.keys.d, cipher, None, &[], nonces).ok()?;
        let outbound = u32::from_be_bytes(chosen.spi.as_slice().try_into().ok()?);
        let connection = self.ike.settings.config.connections.first()?;
        let asked = &self.config.remote_ts;
        let (mode, selectors) = sa
            .accepted_coverage(&self.ike.settings, &self.ike.sas, connection, contents, asked)
            .ok()?;
        let parameters = ChildSaParameters {
            inbound_spi: auth.inbound,
            outbound_spi: Spi::new(outbound).ok()?,
            inbound_key: keys.from_responder,
            outbound_key: keys.from_initiator,
            esn,
            window_packets: 1024,
            local: self.config.address,
            remote: self.config.gateway,
            encapsulation: sa.path.encapsulation(sa.nat, PORT_NAT_TRAVERSAL),
            mode,
            selectors,
            connection: "gateway".to_owned(),
        };
        Some((parameters, ChildSuite::plain(cipher, esn)))
    }
}
