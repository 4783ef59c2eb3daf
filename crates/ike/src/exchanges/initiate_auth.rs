//! Handles the response to our IKE_AUTH request: authenticates the peer and establishes the IKE SA
//! (RFC 7296 section 1.2).

use holdfast_crypto::Random;
use holdfast_ipsec::{ChildSaParameters, Spi, TrafficSelector};

use crate::codec::{Chain, ExchangeType, Header, Malformed, Notify, NotifyType, Payloads};
use crate::context::{Outbox, SaContext, Settings};
use crate::exchanges::auth::Authenticated;
use crate::exchanges::initiate::{Auth, Initiation, Stage};
use crate::policy::algorithm::{ChildRequest, ChildSuite, choose_child};
use crate::policy::config::Connection;
use crate::sa::encryption::{DirectionKeys, IvSource};
use crate::sa::keys::{ChildKeys, Nonces};
use crate::sa::{IkeSa, IkeSaParams, Path, SaTable};
use crate::{Datagram, EndReason, IkeSpi};

/// The Message ID of IKE_AUTH, which takes one exchange.
pub(crate) const AUTH_ID: u32 = 1;

impl Initiation {
    /// Deletes an IKE SA that the peer established after we abandoned it. Otherwise the peer would
    /// send traffic on a Child SA that the gateway does not have.
    pub(crate) fn close_late(
        &self,
        cx: &mut SaContext<'_>,
        spi: IkeSpi,
        datagram: &Datagram,
        contents: &Payloads<'_>,
        proof: Option<Authenticated>,
    ) {
        let Stage::Auth(auth) = &self.stage else { return };
        let Some(proof) = proof else {
            auth.send_authentication_failed(cx.random, cx.out, spi, datagram, contents);
            return self.release(cx.out, cx.sas, spi);
        };
        cx.sas.child_owners.remove(&auth.inbound);
        let mut sa = auth.established(spi, proof, datagram);
        sa.start_closing();
        sa.mark_stale(cx.random, cx.sas);
        // A peer retransmits only its last response (section 2.1), so it has received no request
        // after IKE_AUTH.
        sa.finish_probing(AUTH_ID);
        sa.start_next(cx);
        cx.sas.keep(cx.out, sa);
    }
}

impl Auth {
    /// Creates the IKE SA, after the IKE_AUTH response `answer` has authenticated the peer.
    pub(crate) fn established(
        &self,
        spi: IkeSpi,
        proof: Authenticated,
        answer: &Datagram,
    ) -> IkeSa {
        let seed = IkeSaParams {
            local_spi: spi,
            remote_spi: self.spi_r,
            original_initiator: true,
            path: Path::of(answer),
            nat: self.nat,
            fragmentation: self.fragmentation,
            suite: self.suite,
            keys: self.keys.clone(),
        };
        let mut sa = IkeSa::establish(proof, seed);
        sa.iv_counter = self.iv_counter.clone();
        sa.window.send_from(AUTH_ID + 1);
        sa
    }

    /// Sends AUTHENTICATION_FAILED to a peer that failed to authenticate (RFC 7296 section 2.21.2).
    /// Unless its response was an error, the peer has established the IKE SA and would send traffic
    /// on its Child SA.
    pub(crate) fn send_authentication_failed(
        &self,
        random: &mut Random,
        out: &mut Outbox,
        spi: IkeSpi,
        datagram: &Datagram,
        contents: &Payloads<'_>,
    ) {
        if contents.error().is_some() {
            return;
        }
        let chain = Chain::of(&Notify::new(NotifyType::AUTHENTICATION_FAILED, &[]));
        let header = Header::request(spi.0, self.spi_r, ExchangeType::Informational, AUTH_ID + 1);
        let mut sealed = self.iv_counter.clone();
        let mut iv = IvSource { counter: &mut sealed, random };
        let keys = DirectionKeys::new(&self.suite, &self.keys, true);
        // This is not retransmitted. If it is lost, the peer's DPD closes the IKE SA.
        if let Ok(messages) = keys.seal(&header, &chain, None, &mut iv) {
            out.send(Path::of(datagram), &messages);
        }
    }

    /// Deletes a replaced IKE SA at the peer, under its old keys. If the SA is not loaded, only its
    /// record is deleted.
    pub(crate) fn delete_replaced(&self, cx: &mut SaContext<'_>, old: IkeSpi) {
        let Some(mut sa) = cx.sas.by_spi.remove(&old) else {
            cx.out.step.deleted.insert(old);
            cx.out.step.ended.push((old, crate::SessionFact::Ended(EndReason::Replaced)));
            return;
        };
        sa.note_end(EndReason::Replaced);
        if sa.recovery.is_lost() && self.has_initial_contact {
            // INITIAL_CONTACT has deleted it at the peer. Otherwise its Message ID is searched for,
            // so that a Delete can be sent.
            return cx.discard(sa);
        }
        sa.start_closing();
        sa.start_next(cx);
        cx.sas.keep(cx.out, sa);
    }

    /// Validates the Child SA that the peer accepted, and derives its keys.
    pub(crate) fn accept_first_child(
        &self,
        settings: &Settings,
        sas: &SaTable,
        sa: &IkeSa,
        connection: &Connection,
        contents: &Payloads<'_>,
        asked: &[TrafficSelector],
    ) -> Result<(ChildSaParameters, ChildSuite), Malformed> {
        // Any error notification, known or not, fails the request regardless of the other payloads
        // (section 3.10.1).
        if contents.error().is_some() {
            return Err(Malformed::Value);
        }
        let chosen = contents.proposals()?;
        let request = ChildRequest { esn: connection.esn, ke_group: None, groups: &[] };
        let (suite, number, outbound) =
            choose_child(&connection.esp_proposals, &chosen, request).ok_or(Malformed::Value)?;
        let [chosen] = chosen.as_slice() else { return Err(Malformed::Value) };
        if !chosen.has_exactly(&suite.proposal(number, Vec::new())) {
            return Err(Malformed::Value);
        }
        let nonces = Nonces { i: &self.nonce_i, r: &self.nonce_r };
        let keys = ChildKeys::derive(self.suite.prf, &self.keys.d, suite.cipher, None, &[], nonces)
            .map_err(|_| Malformed::Value)?;
        let coverage = sa.accepted_coverage(settings, sas, connection, contents, asked)?;
        let spis = [self.inbound, Spi::new(outbound).map_err(|_| Malformed::Value)?];
        let keys = [keys.from_responder, keys.from_initiator];
        Ok((sa.child_parameters(settings, connection, spis, keys, suite.esn, coverage), suite))
    }
}
