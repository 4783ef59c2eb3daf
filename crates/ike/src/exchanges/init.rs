//! The responder side of IKE_SA_INIT (RFC 7296 sections 1.2 and 2.6).
//!
//! The request is not authenticated, so it is handled as cheaply as possible. Under load, no state
//! is kept until the peer has shown with a cookie that it receives our responses.

use std::net::SocketAddr;

use holdfast_crypto::{PrivateKey, Random};
use holdfast_pki::Hashes;
use rand_core::Rng;

use crate::addressing::nat::nat_hash;
use crate::codec::{
    Chain, HEADER_LEN, Header, KeyExchange, Malformed, Notify, NotifyType, PayloadType, Payloads,
    Proposal,
};
use crate::context::{Context, Outbox};
use crate::diagnostics::failed_login::Ending;
use crate::exchanges::intermediate::{Intermediate, accept};
use crate::exchanges::message::Message;
use crate::exchanges::responder::Responder;
use crate::overload::fairness::Source;
use crate::overload::job::{Computed, Exchanged, Work};
use crate::policy::algorithm::IkeSuite;
use crate::policy::credentials::announce;
use crate::sa::encryption::IvCounter;
use crate::sa::half_open::{Admission, HalfOpen, PendingInit, Seen};
use crate::sa::keys::{IkeKeys, Nonces, skeyseed};
use crate::sa::{Path, SaTable};
use crate::{Datagram, IkeSpi, Refusal};

/// The length of our nonces in bytes, which is half the longest PRF key (RFC 7296 section 2.10).
pub(crate) const NONCE_LEN: usize = 32;

/// A parsed IKE_SA_INIT request with its mandatory payloads.
struct InitRequest<'a> {
    contents: Payloads<'a>,
    proposals: Vec<Proposal>,
    ke: KeyExchange<'a>,
    nonce: &'a [u8],
}

impl<'a> InitRequest<'a> {
    fn parse(first: PayloadType, message: &'a [u8]) -> Result<Self, Malformed> {
        let contents = Payloads::parse(first, message, HEADER_LEN)?;
        if contents.encrypted.is_some() {
            return Err(Malformed::Value);
        }
        let ke = contents.key_exchange()?.ok_or(Malformed::Missing(PayloadType::KE.0))?;
        let (mut proposals, nonce) = (contents.proposals()?, contents.nonce()?);
        if contents.notify(NotifyType::INTERMEDIATE_EXCHANGE_SUPPORTED).is_none() {
            // Additional key exchanges need IKE_INTERMEDIATE (RFC 9370 section 2.2.1).
            proposals.retain(|offer| offer.transforms.iter().all(|it| !it.kind.is_additional()));
        }
        Ok(Self { contents, proposals, ke, nonce })
    }
}

impl Responder {
    /// Checks an IKE_SA_INIT request. Returns the accepted request with its key exchange, which the
    /// caller adds to the table under a new SPI.
    pub(crate) fn handle_init(
        &mut self,
        cx: &mut Context<'_>,
        sas: &SaTable,
        datagram: &Datagram,
        header: &Header,
        first: PayloadType,
    ) -> Option<(PendingInit, Work)> {
        let is_request = !header.response && header.from_initiator && header.message_id == 0;
        if !is_request || header.spi_i == 0 || header.spi_r != 0 {
            cx.out.counters.count(Refusal::UnexpectedExchange);
            return None;
        }
        match self.half_open.seen(datagram.remote, header.spi_i, &datagram.payload) {
            None => {}
            Some(Seen::Answered | Seen::Pending) => return None,
            Some(Seen::Open(known)) => {
                let response = std::slice::from_ref(&known.response);
                cx.out.counters.repeated_responses += 1;
                cx.out.send(Path::of(datagram), response);
                return None;
            }
        }
        let Ok(request) = InitRequest::parse(first, &datagram.payload) else {
            cx.out.counters.count(Refusal::Malformed);
            return None;
        };
        let message = Message { datagram, header, payloads: &request.contents };
        if let Some(kind) = request.contents.unknown_critical {
            cx.out.counters.count(Refusal::UnknownCritical);
            let data = [kind.0];
            let notify = Notify::new(NotifyType::UNSUPPORTED_CRITICAL_PAYLOAD, &data);
            cx.out.refuse_init(message, &notify);
            return None;
        }
        let source = self.source_of_init(cx, sas, message, &request)?;
        self.choose_suite(cx, message, &request, source)
    }

    /// Returns the sender against whose quota of half-open IKE SAs an IKE_SA_INIT request counts,
    /// or `None` if the request is refused. Under load, a request without a valid cookie is
    /// refused.
    fn source_of_init(
        &mut self,
        cx: &mut Context<'_>,
        sas: &SaTable,
        message: Message<'_>,
        request: &InitRequest<'_>,
    ) -> Option<Source> {
        if sas.by_spi.len() >= cx.settings.config.ike_sas_max {
            cx.out.counters.count(Refusal::SaLimit);
            cx.out.report_refused_init(cx.settings, message.datagram.remote, Refusal::SaLimit, &[]);
            return None;
        }
        if self.half_open.open() < cx.settings.config.half_open_cookie_threshold {
            return Some(Source::UNVERIFIED);
        }
        self.cookies.refresh(cx.now, cx.random);
        let (nonce, from, spi_i) = (request.nonce, message.datagram.remote, message.header.spi_i);
        let cookie = request.contents.notify(NotifyType::COOKIE);
        if cookie.is_some_and(|cookie| self.cookies.accepts(cookie.data, nonce, from, spi_i)) {
            return Some(Source::verified(from.ip()));
        }
        cx.out.counters.count(Refusal::CookieDemanded);
        let cookie = self.cookies.demand(nonce, from, spi_i);
        cx.out.refuse_init(message, &Notify::new(NotifyType::COOKIE, &cookie));
        None
    }

    /// Makes room for a new half-open IKE SA of `source` by evicting those of senders that have
    /// more of them. Returns `false` if there is no room, so that the request is refused.
    fn make_room_for(&mut self, cx: &mut Context<'_>, source: Source, datagram: &Datagram) -> bool {
        let (settings, out) = (cx.settings, &mut *cx.out);
        loop {
            match self.half_open.admission(source, datagram.payload.len()) {
                Admission::Accept => return true,
                Admission::Evict(spi) => {
                    out.counters.count(Refusal::HalfOpenEvicted);
                    self.drop_half_open(settings, out, spi, Ending::Evicted);
                }
                Admission::Refuse => {
                    out.counters.count(Refusal::HalfOpenLimit);
                    out.report_refused_init(settings, datagram.remote, Refusal::HalfOpenLimit, &[]);
                    return false;
                }
            }
        }
    }

    /// Chooses an IKE SA's algorithms and prepares the key exchange, or refuses the IKE_SA_INIT
    /// request.
    fn choose_suite(
        &mut self,
        cx: &mut Context<'_>,
        message: Message<'_>,
        request: &InitRequest<'_>,
        source: Source,
    ) -> Option<(PendingInit, Work)> {
        let Message { datagram, header, .. } = message;
        let (sender, offers) = (datagram.remote.ip(), &request.proposals);
        let Some((suite, number)) = cx.settings.suites.choose(sender, offers, request.ke.group)
        else {
            cx.out.counters.count(Refusal::NoProposal);
            cx.out.report_refused_init(cx.settings, datagram.remote, Refusal::NoProposal, offers);
            let notify = Notify::new(NotifyType::NO_PROPOSAL_CHOSEN, &[]);
            cx.out.refuse_init(message, &notify);
            return None;
        };
        let group = suite.group.transform_id();
        if group != request.ke.group {
            cx.out.counters.count(Refusal::InvalidKe);
            let wanted = group.to_be_bytes();
            let notify = Notify::new(NotifyType::INVALID_KE_PAYLOAD, &wanted);
            cx.out.refuse_init(message, &notify);
            return None;
        }
        if !self.make_room_for(cx, source, datagram) {
            return None;
        }
        let private = PrivateKey::generate(suite.group, cx.random);
        let work = Work::Agree { private: private.into(), public: request.ke.public.to_vec() };
        let (datagram, spi_i) = (datagram.clone(), header.spi_i);
        let init = PendingInit { datagram, spi_i, suite, number, source, until: cx.now };
        Some((init, work))
    }

    /// Answers IKE_SA_INIT once the key exchange is done, and creates the half-open IKE SA.
    pub(crate) fn finish_init(
        &mut self,
        cx: &mut Context<'_>,
        spi_r: IkeSpi,
        exchanged: Exchanged,
    ) {
        let Some(init) = self.half_open.take_pending(spi_r) else { return };
        let PendingInit { ref datagram, suite, number, source, .. } = init;
        let Some((public, shared)) = exchanged else {
            return cx.out.counters.count(Refusal::PublicValue);
        };
        // The request was parsed successfully before the job started.
        let Ok((header, first)) = Header::parse(&datagram.payload) else { return };
        let Ok(request) = InitRequest::parse(PayloadType(first), &datagram.payload) else { return };
        let nonce_r = draw_nonce(cx.random);
        let nonces = Nonces { i: request.nonce, r: &nonce_r };
        let seed = skeyseed(suite.prf, nonces, &shared);
        let Ok(keys) = IkeKeys::derive(&suite, &seed, nonces, header.spi_i, spi_r.0) else {
            return cx.out.counters.count(Refusal::PublicValue);
        };
        let (path, forces_udp) =
            (Path::of(datagram), cx.settings.forces_udp_for(datagram.remote.ip()));
        let nat = cx.settings.detect_nat(&request.contents, [header.spi_i, 0], path, forces_udp);
        let local = cx.settings.hashed_end(path, forces_udp && nat.local);
        let fragmentation = request.contents.notify(NotifyType::FRAGMENTATION_SUPPORTED).is_some();
        let hashes = request.contents.hashes();
        // Announce our hash algorithms only if the peer announced its own (RFC 7427 section 4).
        let taken = if hashes == Hashes::NONE { hashes } else { cx.settings.announcement.hashes };
        let mut chain = Chain::new();
        let proposal = accept(&suite, &request.proposals, number, Vec::new());
        chain.push(PayloadType::SA, Proposal::emit_all(&[proposal]));
        chain.key_exchange(suite.group.transform_id(), &public);
        chain.push(PayloadType::NONCE, nonce_r.clone());
        let reply = Header { spi_r: spi_r.0, ..header.reply() };
        let (remote, intermediate) = (datagram.remote, suite.additional.is_some());
        let ppk = cx.settings.announcement.has_ppk
            && request.contents.notify(NotifyType::USE_PPK).is_some();
        let extras = InitExtras { local, remote, fragmentation, intermediate, ppk, hashes: taken };
        extras.append(&reply, &mut chain);
        // CERTREQ follows the NAT detection payloads (section 2.23).
        if let Some(cas) = &cx.settings.announcement.request {
            chain.push(PayloadType::CERTREQ, cas.clone());
        }
        let response = plain_message(&reply, &chain);
        cx.out.send(Path::of(datagram), std::slice::from_ref(&response));
        self.half_open.insert(
            cx.now,
            HalfOpen {
                spi_i: header.spi_i,
                spi_r,
                own: local.ip(),
                remote: datagram.remote,
                request: datagram.payload.clone(),
                response,
                nonce_i: request.nonce.to_vec(),
                nonce_r,
                suite,
                keys,
                nat,
                fragmentation,
                hashes,
                fragments: None,
                iv_counter: IvCounter::default(),
                request_fingerprint: None,
                address_conflict_since: None,
                proof: None,
                held: None,
                intermediate: Intermediate::default(),
                opened_at: cx.now,
                until: cx.now,
                claimed: None,
                eap: None,
                computed: Computed::default(),
            },
            source,
        );
    }
}

impl Outbox {
    /// Sends a stateless IKE_SA_INIT error response, in which the responder's SPI is zero (RFC 7296
    /// section 2.6).
    fn refuse_init(&mut self, message: Message<'_>, notify: &Notify<'_>) {
        let response = plain_message(&message.header.reply(), &Chain::of(notify));
        self.send(message.path(), &[response]);
    }
}

/// The inputs for the notifications in an IKE_SA_INIT message.
pub(crate) struct InitExtras {
    /// The source address and port of an IKE_SA_INIT message, for its NAT detection hash.
    pub(crate) local: SocketAddr,
    /// The destination address and port of an IKE_SA_INIT message, for its NAT detection hash.
    pub(crate) remote: SocketAddr,
    /// Whether the IKE_SA_INIT message announces support for IKE fragmentation.
    pub(crate) fragmentation: bool,
    /// Whether to announce IKE_INTERMEDIATE exchanges.
    pub(crate) intermediate: bool,
    /// Whether to announce post-quantum pre-shared keys.
    pub(crate) ppk: bool,
    /// The signature hash algorithms to announce in IKE_SA_INIT.
    pub(crate) hashes: Hashes,
}

impl InitExtras {
    /// Appends the notifications for NAT detection and for the supported extensions (RFC 7296
    /// section 2.23, RFC 7383 section 2.3).
    pub(crate) fn append(&self, header: &Header, chain: &mut Chain) {
        let (spi_i, spi_r) = (header.spi_i, header.spi_r);
        let source = nat_hash(spi_i, spi_r, self.local.ip(), self.local.port());
        let destination = nat_hash(spi_i, spi_r, self.remote.ip(), self.remote.port());
        chain.notify(&Notify::new(NotifyType::NAT_DETECTION_SOURCE_IP, &source));
        chain.notify(&Notify::new(NotifyType::NAT_DETECTION_DESTINATION_IP, &destination));
        if self.fragmentation {
            chain.notify(&Notify::new(NotifyType::FRAGMENTATION_SUPPORTED, &[]));
        }
        if self.intermediate {
            chain.notify(&Notify::new(NotifyType::INTERMEDIATE_EXCHANGE_SUPPORTED, &[]));
        }
        if self.ppk {
            chain.notify(&Notify::new(NotifyType::USE_PPK, &[]));
        }
        announce(self.hashes, chain);
    }
}

/// Builds an unencrypted IKE message.
pub(crate) fn plain_message(header: &Header, chain: &Chain) -> Vec<u8> {
    #[cfg(any(test, feature = "testing"))]
    let chain = &*crate::testing::rewritten(chain);
    let body = chain.emit();
    let mut message = header.emit(chain.first().0, HEADER_LEN + body.len());
    message.extend_from_slice(&body);
    message
}

impl crate::IkeProposal {
    /// Returns whether this proposal allows a suite, such as one that was chosen before the peer's
    /// connection was known.
    #[must_use]
    pub fn allows(&self, suite: &IkeSuite) -> bool {
        self.encryption.contains(&suite.encryption)
            && self.prf.contains(&suite.prf)
            && self.groups.contains(&suite.group)
            && suite.integrity.is_none_or(|integrity| self.integrity.contains(&integrity))
            && self.additional.contains(&suite.additional)
    }
}

/// Returns a random nonce for an IKE exchange.
pub(crate) fn draw_nonce(random: &mut Random) -> Vec<u8> {
    let mut nonce = vec![0; NONCE_LEN];
    random.fill_bytes(&mut nonce);
    nonce
}
