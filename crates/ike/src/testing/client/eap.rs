//! The client side of EAP. The client authenticates the gateway before it sends its own
//! credentials.

use holdfast_packet::Nanos;
use holdfast_pki::METHOD_SHARED_KEY;
use subtle::ConstantTimeEq;

use super::{Auth, Client, Handshake, Repeat};
use crate::Datagram;
use crate::codec::{Chain, ExchangeType, PayloadType, Payloads};
use crate::exchanges::auth::{SignedOctets, auth_body};

/// The code of an EAP request.
const REQUEST: u8 = 1;

impl Client {
    /// Handles the gateway's response in one IKE_AUTH round of an EAP login.
    pub(super) fn round_answered(
        &mut self,
        now: Nanos,
        mut auth: Box<Auth>,
        datagram: &Datagram,
        contents: &Payloads<'_>,
    ) -> Handshake {
        let failed = Handshake::Failed(contents.error().map_or(24, |error| error.kind.0));
        check_payloads(auth.rounds == 0, contents);
        if auth.gateway.is_none() {
            auth.gateway = self.verify_auth(now, &auth, contents);
            auth.id_r = contents.id_r().unwrap_or_default().to_vec();
        }
        let Some(proof) = auth.gateway.clone() else { return failed };
        let Some(peer) = &mut self.user else { return failed };
        let mut chain = Chain::new();
        match contents.eap.and_then(|packet| Some((packet, *packet.first()?))) {
            Some((packet, REQUEST)) => {
                chain.push(PayloadType::EAP, peer.answer(packet));
            }
            Some((packet, _)) if peer.conclude(packet) => {
                let Some(msk) = &peer.msk else { return failed };
                let id = self.config.identity.emit();
                if let Some(ppk) = &self.config.ppk {
                    auth.keys = auth.keys.with_ppk(auth.suite.prf, Some(ppk));
                    ppk.announce(None, &mut chain);
                }
                let ours = SignedOctets {
                    prf: auth.suite.prf,
                    p: &auth.keys.pi,
                    message: &auth.request,
                    nonce: &auth.nonce_r,
                    id: &id,
                    intermediate: auth.covered.bytes(),
                };
                chain.push(PayloadType::AUTH, auth_body(&ours.mac(msk)));
            }
            Some(_) => return failed,
            None => {
                let theirs = SignedOctets {
                    prf: auth.suite.prf,
                    p: &auth.keys.pr,
                    message: &auth.response,
                    nonce: &auth.nonce_i,
                    id: &auth.id_r,
                    intermediate: auth.covered.bytes(),
                };
                let (Some(msk), Ok(Some((METHOD_SHARED_KEY, mac)))) = (&peer.msk, contents.auth())
                else {
                    return failed;
                };
                if !bool::from(theirs.mac(msk).as_bytes().ct_eq(mac)) {
                    return failed;
                }
                self.establish(now, &auth, proof, datagram, contents);
                return Handshake::Established;
            }
        }
        auth.rounds += 1;
        auth.fragments = None;
        let header = auth.header(ExchangeType::IkeAuth);
        let Some(messages) = self.seal(&mut auth, &header, &chain) else { return failed };
        auth.messages.clone_from(&messages);
        auth.repeat = Repeat::starting(now, self.config.retransmit);
        self.handshake = Handshake::Auth(auth);
        self.send(&messages);
        std::mem::replace(&mut self.handshake, Handshake::Idle)
    }
}

/// Panics unless a response has the payloads that RFC 7296 section 2.16 and appendix C.3 specify
/// for its round.
fn check_payloads(is_first: bool, contents: &Payloads<'_>) {
    let has_auth = contents.auth() != Ok(None);
    let has_child = contents.proposals().is_ok()
        || contents.selectors().is_ok()
        || contents.configuration() != Ok(None);
    let has_identity = contents.id_r().is_ok() || !contents.certificates.is_empty();
    let is_valid = match (is_first, contents.eap) {
        // AUTH is missing with EAP-only authentication (RFC 5998), which the caller detects.
        (true, Some(eap)) => contents.id_r().is_ok() && eap.first() == Some(&REQUEST) && !has_child,
        (true, None) => contents.error().is_some() && !has_child,
        (false, Some(_)) => !has_identity && !has_auth && !has_child,
        (false, None) => !has_identity && (contents.error().is_some() || has_auth && has_child),
    };
    let has_foreign = contents.id_i().is_ok()
        || contents.nonce().is_ok()
        || !contents.deletes.is_empty()
        || contents.unknown_critical.is_some();
    assert!(is_valid && !has_foreign, "payloads that this round does not allow: {contents:?}");
}
