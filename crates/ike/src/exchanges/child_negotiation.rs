//! The code shared by all exchanges that create a Child SA: choosing its algorithms and traffic
//! selectors, and building its parameters (RFC 7296 sections 2.7, 2.9 and 2.17).

use holdfast_crypto::{CryptoError, Group, SecretBytes};
use holdfast_ipsec::{
    ChildSaParameters, Mode, NARROWED_MAX, SaKey, Selectors, Spi, TrafficSelector, narrow,
};

use crate::Refusal;
use crate::addressing::transport_mode::{ModeAndSelectors, use_transport};
use crate::codec::{
    Chain, KeyExchange, Malformed, Notify, NotifyType, PayloadType, Payloads, Proposal,
    emit_selectors, parse_selectors,
};
use crate::context::{Outbox, SaContext, Settings};
use crate::exchanges::intermediate::accept_with;
use crate::exchanges::rekey_child::RekeyFailures;
use crate::policy::algorithm::{ChildRequest, ChildSuite, choose_child};
use crate::policy::config::Connection;
use crate::policy::per_worker::PerWorker;
use crate::sa::keys::{ChildKeys, Nonces};
use crate::sa::lifetime::lifetime;
use crate::sa::{Child, IkeSa, SaTable, Task};

/// The maximum number of overlaps between proposed and configured traffic selectors that are
/// examined on each side of a Child SA, because each is compared with all that were granted before.
/// A peer that repeats the selectors that we granted stays far below it.
const OVERLAPS_MAX: usize = 4 * NARROWED_MAX;

/// The reason why a Child SA cannot be created. The enclosing exchange continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChildRefusal {
    /// The CREATE_CHILD_SA request is malformed, which is fatal for the IKE SA (RFC 7296 section
    /// 2.21.3).
    Syntax,
    /// The request for an SA is refused with this error notification and its data, and counted
    /// under this reason.
    Notify(NotifyType, Refusal, Vec<u8>),
    /// The request for a Child SA is not answered yet. The peer will retransmit it.
    Later,
}

impl From<Malformed> for ChildRefusal {
    fn from(_: Malformed) -> Self {
        Self::Syntax
    }
}

impl ChildRefusal {
    pub(crate) const fn new(kind: NotifyType, refusal: Refusal) -> Self {
        Self::Notify(kind, refusal, Vec::new())
    }
}

/// A Child SA that we negotiated as the responder of the exchange.
#[derive(Debug)]
pub(crate) struct NegotiatedChild {
    /// The accepted Child SA proposal for the response, still without our SPI.
    answer: Proposal,
    pub(crate) suite: ChildSuite,
    outbound_spi: Spi,
    /// Our Diffie-Hellman public value and the shared secret, if the Child SA is negotiated with
    /// PFS.
    exchange: Option<(Vec<u8>, SecretBytes)>,
    pub(crate) coverage: ModeAndSelectors,
    pub(crate) per_worker: PerWorker,
    /// The Child SA that is being rekeyed, if any.
    pub(crate) replaces: Option<Spi>,
}

impl NegotiatedChild {
    /// Derives the keys of a negotiated Child SA. `additional` is the secret of the additional key
    /// exchange, or empty.
    pub(crate) fn keys(
        &self,
        sa: &IkeSa,
        nonces: Nonces<'_>,
        additional: &[u8],
    ) -> Result<ChildKeys, CryptoError> {
        let shared = self.exchange.as_ref().map(|(_, shared)| shared);
        ChildKeys::derive(sa.suite.prf, &sa.keys.d, self.suite.cipher, shared, additional, nonces)
    }

    /// Appends the response payloads that accept a Child SA. `nonce` is our nonce in
    /// CREATE_CHILD_SA.
    pub(crate) fn write(&self, inbound_spi: Spi, nonce: Option<&[u8]>, chain: &mut Chain) {
        let spi = inbound_spi.get().to_be_bytes().to_vec();
        let proposal = Proposal { spi, ..self.answer.clone() };
        let (mode, selectors) = &self.coverage;
        if mode.is_transport() {
            use_transport(chain);
        }
        if self.per_worker == PerWorker::Granted {
            chain.notify(&Notify::new(NotifyType::SA_RESOURCE_INFO, &[]));
        }
        chain.push(PayloadType::SA, Proposal::emit_all(&[proposal]));
        if let Some(nonce) = nonce {
            chain.push(PayloadType::NONCE, nonce.to_vec());
        }
        if let (Some(group), Some((public, _))) = (self.suite.group, &self.exchange) {
            chain.key_exchange(group.transform_id(), public);
        }
        chain.push(PayloadType::TS_I, emit_selectors(&selectors.remote));
        chain.push(PayloadType::TS_R, emit_selectors(&selectors.local));
    }
}

impl IkeSa {
    /// Creates the Child SA that IKE_AUTH requests, or appends an error notification to `chain`.
    /// The IKE SA is established either way (RFC 7296 section 1.2).
    pub(crate) fn first_child(
        &mut self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        contents: &Payloads<'_>,
        nonces: Nonces<'_>,
        chain: &mut Chain,
    ) {
        match self.agree_child(cx, connection, contents, None, None) {
            Ok(agreed) => {
                self.answer_child(cx, connection, agreed, nonces, None, chain);
            }
            Err(ChildRefusal::Syntax | ChildRefusal::Later) => {
                cx.out.counters.count(Refusal::Malformed);
                chain.notify(&Notify::new(NotifyType::NO_PROPOSAL_CHOSEN, &[]));
            }
            Err(ChildRefusal::Notify(kind, refusal, data)) => {
                cx.out.counters.count(refusal);
                self.report_refused_child(cx, refusal, contents);
                chain.notify(&Notify::new(kind, &data));
            }
        }
    }

    /// Chooses the algorithms and selectors of a Child SA that the peer requests. `old` is the
    /// Child SA being rekeyed, if any. `ke` is the KE payload of a CREATE_CHILD_SA request, and
    /// `None` in IKE_AUTH.
    pub(crate) fn agree_child(
        &self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        contents: &Payloads<'_>,
        ke: Option<Option<KeyExchange<'_>>>,
        old: Option<Spi>,
    ) -> Result<NegotiatedChild, ChildRefusal> {
        let offers = contents.proposals()?;
        let ke_group = ke.map(|ke| ke.map_or(0, |ke| ke.group));
        let groups = connection.fallback_pfs_groups(self.suite.group);
        let request = ChildRequest { esn: connection.esn, ke_group, groups: &groups };
        let chosen = choose_child(&connection.esp_proposals, &offers, request);
        let (suite, number, outbound_spi) = chosen.ok_or(NO_PROPOSAL)?;
        let outbound_spi = Spi::new(outbound_spi).map_err(|_| NO_PROPOSAL)?;
        let exchange =
            suite.group.map(|group| exchange_keys(cx, group, ke.flatten())).transpose()?;
        let coverage = self.agree_coverage(cx, connection, contents, old)?;
        let per_worker = PerWorker::asked(connection, contents);
        let answer = accept_with(suite.proposal(number, Vec::new()), &offers, suite.additional);
        Ok(NegotiatedChild {
            answer,
            suite,
            outbound_spi,
            exchange,
            coverage,
            per_worker,
            replaces: old,
        })
    }

    /// Chooses a Child SA's mode (tunnel or transport) and traffic selectors: the part of the
    /// requested traffic that the connection allows and that no other peer holds.
    fn agree_coverage(
        &self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        contents: &Payloads<'_>,
        old: Option<Spi>,
    ) -> Result<ModeAndSelectors, ChildRefusal> {
        let old = old.and_then(|old| self.children.get(&old)).map(|old| &old.parameters.selectors);
        let known = old.map_or(&[][..], |old| &old.remote);
        if let Some((mode, selectors)) =
            self.agree_transport(cx.settings, cx.sas, connection, contents)?
        {
            let remote = selectors.remote.clone();
            if cx.sas.available_selectors(cx.settings, self, connection, remote, known)
                == selectors.remote
            {
                return Ok((mode, selectors));
            }
        }
        let configured = narrowed(connection, contents)?;
        let Selectors { local, remote } = match old.and_then(|old| connection.keeping(old)) {
            Some(wider) => narrowed(&wider, contents)?,
            None => configured,
        };
        let allowed = remote.len();
        let selectors = Selectors {
            local,
            remote: cx.sas.available_selectors(cx.settings, self, connection, remote, known),
        };
        if !selectors.share_ip_version() {
            return Err(ChildRefusal::new(NotifyType::TS_UNACCEPTABLE, Refusal::AddressTaken));
        }
        if selectors.remote.len() < allowed {
            self.report_refused_child(cx, Refusal::AddressTaken, contents);
        }
        Ok((Mode::Tunnel, selectors))
    }

    /// Installs a negotiated Child SA, appends the response payloads, and returns the inbound SPI.
    /// `nonce` is our nonce in CREATE_CHILD_SA.
    pub(crate) fn answer_child(
        &mut self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        agreed: NegotiatedChild,
        nonces: Nonces<'_>,
        nonce: Option<&[u8]>,
        chain: &mut Chain,
    ) -> Option<Spi> {
        let inbound_spi = cx.child_spis().for_agreed(self, connection, &agreed);
        let Ok(keys) = agreed.keys(self, nonces, &[]) else {
            chain.notify(&Notify::new(NotifyType::NO_PROPOSAL_CHOSEN, &[]));
            return None;
        };
        agreed.write(inbound_spi, nonce, chain);
        self.install_agreed(cx, connection, agreed, inbound_spi, keys);
        Some(inbound_spi)
    }

    /// Installs a negotiated Child SA with its final keys.
    pub(crate) fn install_agreed(
        &mut self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        agreed: NegotiatedChild,
        inbound_spi: Spi,
        keys: ChildKeys,
    ) {
        let spis = [inbound_spi, agreed.outbound_spi];
        let keys = [keys.from_initiator, keys.from_responder];
        let NegotiatedChild { suite, coverage, replaces, .. } = agreed;
        let parameters =
            self.child_parameters(cx.settings, connection, spis, keys, suite.esn, coverage);
        self.install_child(cx, connection, parameters, suite, replaces);
    }

    /// Builds the parameters of a negotiated Child SA. In the pairs of SPIs and keys, inbound comes
    /// first.
    pub(crate) fn child_parameters(
        &self,
        settings: &Settings,
        connection: &Connection,
        [inbound_spi, outbound_spi]: [Spi; 2],
        [inbound_key, outbound_key]: [SaKey; 2],
        esn: bool,
        (mode, selectors): ModeAndSelectors,
    ) -> ChildSaParameters {
        let remote = self.path.remote.ip();
        ChildSaParameters {
            inbound_spi,
            outbound_spi,
            inbound_key,
            outbound_key,
            esn,
            window_packets: connection.replay_window,
            local: settings.config.local_end(self.path).ip(),
            remote,
            encapsulation: self.path.encapsulation(self.nat, settings.config.nat_traversal_port),
            mode,
            selectors,
            connection: connection.name.clone(),
        }
    }

    /// Adds a Child SA to its IKE SA and to the changes to commit.
    pub(crate) fn install_child(
        &mut self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        parameters: ChildSaParameters,
        suite: ChildSuite,
        replaces: Option<Spi>,
    ) {
        let spi = parameters.inbound_spi;
        self.add_child(cx, connection, parameters, suite, replaces);
        self.record_child(cx.out, spi, replaces);
    }

    /// Adds a Child SA that was just [added](Self::add_child) to the changes to commit. Our traffic
    /// stays on `predecessor` for as long as that exists and the peer has not used the new SA.
    pub(crate) fn record_child(&self, out: &mut Outbox, spi: Spi, predecessor: Option<Spi>) {
        if let Some(child) = self.children.get(&spi) {
            out.step.installed.push((self.local_spi, child.parameters.clone(), predecessor));
        }
    }

    /// Adds a Child SA to its IKE SA only.
    pub(crate) fn add_child(
        &mut self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        parameters: ChildSaParameters,
        suite: ChildSuite,
        replaces: Option<Spi>,
    ) {
        // An exchange that was under way must not give a peer that was cut off a new Child SA.
        if self.is_cut_off() {
            return;
        }
        let (rekey_at, expire_at) = lifetime(cx.random, cx.now, connection.child_lifetime_s);
        let spi = parameters.inbound_spi;
        cx.sas.child_owners.insert(spi, self.local_spi);
        cx.sas.add_claims(spi, connection, &parameters.selectors);
        let child = Child::new(parameters, suite.group, suite.additional);
        let child = Child { replaces, rekey_at, expire_at, ..child };
        self.children.insert(spi, Box::new(child));
        self.rekey_failures = RekeyFailures::default();
    }

    /// Removes a Child SA from its IKE SA and adds the removal to the changes to commit.
    pub(crate) fn remove_child(&mut self, out: &mut Outbox, sas: &mut SaTable, spi: Spi) {
        self.report_child_removal(out, spi);
        let Some(child) = self.children.remove(&spi) else { return };
        self.tasks.retain(|task| *task != Task::RekeyChild(spi));
        sas.child_owners.remove(&spi);
        sas.claims.remove(spi, &child.parameters.selectors);
        out.step.removed.push(spi);
    }

    /// Removes all Child SAs of an IKE SA.
    pub(crate) fn remove_children(&mut self, out: &mut Outbox, sas: &mut SaTable) {
        for spi in self.children.keys().copied().collect::<Vec<_>>() {
            self.remove_child(out, sas, spi);
        }
    }

    /// Removes a Child SA at once and queues a Delete for it. The peer may not have the Child SA,
    /// in which case it ignores the Delete.
    pub(crate) fn withdraw_child(&mut self, out: &mut Outbox, sas: &mut SaTable, spi: Spi) {
        self.remove_child(out, sas, spi);
        self.tasks.insert(Task::CloseChild(spi));
    }
}

/// The NO_PROPOSAL_CHOSEN error for a request for a Child SA or for an IKE SA rekey.
pub(crate) const NO_PROPOSAL: ChildRefusal =
    ChildRefusal::new(NotifyType::NO_PROPOSAL_CHOSEN, Refusal::NoProposal);

/// Performs the responder's Diffie-Hellman exchange in CREATE_CHILD_SA, and returns our public
/// value and the shared secret. Fails with INVALID_KE_PAYLOAD unless the peer's KE uses `group`.
pub(crate) fn exchange_keys(
    cx: &mut SaContext<'_>,
    group: Group,
    ke: Option<KeyExchange<'_>>,
) -> Result<(Vec<u8>, SecretBytes), ChildRefusal> {
    let Some(ke) = ke.filter(|ke| ke.group == group.transform_id()) else {
        let wanted = group.transform_id().to_be_bytes().to_vec();
        return Err(ChildRefusal::Notify(
            NotifyType::INVALID_KE_PAYLOAD,
            Refusal::InvalidKe,
            wanted,
        ));
    };
    cx.out.rekey_jobs.answer(group, ke.public, cx.random).ok_or_else(|| {
        cx.out.counters.count(Refusal::PublicValue);
        ChildRefusal::Syntax
    })
}

/// Narrows the traffic selectors that a peer proposes to what the connection allows.
pub(crate) fn narrowed(
    connection: &Connection,
    contents: &Payloads<'_>,
) -> Result<Selectors, ChildRefusal> {
    let unacceptable =
        ChildRefusal::new(NotifyType::TS_UNACCEPTABLE, Refusal::SelectorsUnacceptable);
    let (ts_i, ts_r) = contents.selectors()?;
    let [local_ts, remote_ts] = connection.negotiable_ts();
    let mut remote = narrow_proposed(ts_i, remote_ts)?;
    let mut local = narrow_proposed(ts_r, local_ts)?;
    // There is usually one selector but capacity for four, and the vectors live as long as the
    // Child SA.
    [&mut remote, &mut local].into_iter().for_each(Vec::shrink_to_fit);
    let selectors = Selectors { local, remote };
    if selectors.share_ip_version() { Ok(selectors) } else { Err(unacceptable) }
}

/// Narrows the selectors in the body of a Traffic Selector payload to the `configured` ones. A peer
/// whose selectors overlap them too often gets the first ones (RFC 7296 section 2.9).
fn narrow_proposed(
    body: &[u8],
    configured: &[TrafficSelector],
) -> Result<Vec<TrafficSelector>, Malformed> {
    let (mut proposed, mut overlaps) = (parse_selectors(body)?, 0);
    proposed.retain(|selector| {
        let has_room = overlaps < OVERLAPS_MAX;
        overlaps +=
            configured.iter().filter(|own| has_room && own.intersect(selector).is_some()).count();
        has_room
    });
    Ok(narrow(&proposed, configured))
}
