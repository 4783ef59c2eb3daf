//! The client side of IKE_SA_INIT.

use super::{Client, Handshake, Init, Repeat};
use crate::Datagram;
use crate::codec::{
    Chain, ExchangeType, HEADER_LEN, Header, KeyExchange, Notify, NotifyType, PayloadType,
    Payloads, Proposal,
};
use crate::exchanges::init::{InitExtras, plain_message};
use crate::sa::Path;
use holdfast_crypto::{Group, PrivateKey};
use holdfast_packet::Nanos;
use holdfast_pki::Hashes;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

impl Client {
    pub(super) fn send_init(&mut self, now: Nanos, init: &mut Init) {
        let header = Header {
            spi_i: init.spi.0,
            spi_r: 0,
            exchange: ExchangeType::IkeSaInit,
            from_initiator: true,
            response: false,
            message_id: 0,
        };
        let mut chain = Chain::new();
        if let Some(cookie) = &init.cookie {
            chain.notify(&Notify::new(NotifyType::COOKIE, cookie));
        }
        let offers: Vec<_> = (1..)
            .zip(&self.config.ike_suites)
            .map(|(number, suite)| suite.proposal(number, vec![]))
            .collect();
        chain.push(PayloadType::SA, Proposal::emit_all(&offers));
        let group = init.private.group().transform_id();
        let ke = KeyExchange { group, public: &init.private.public_bytes() };
        chain.push(PayloadType::KE, ke.emit());
        chain.push(PayloadType::NONCE, init.nonce.clone());
        // A NAT detection hash of the wrong source address makes the gateway detect a NAT.
        let shown = match self.config.address {
            address if !self.config.pretend_nat => address,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let Path { local_port, remote, .. } = self.path();
        let extras = InitExtras {
            local: SocketAddr::new(shown, local_port),
            remote,
            fragmentation: self.config.fragmentation,
            intermediate: self.config.ike_suites.iter().any(|suite| suite.additional.is_some()),
            ppk: self.config.ppk.is_some(),
            hashes: match self.config.legacy_signatures {
                true => Hashes::NONE,
                false => self.ike.settings.announcement.hashes,
            },
        };
        extras.append(&header, &mut chain);
        init.request = plain_message(&header, &chain);
        init.repeat = Repeat::starting(now, self.config.retransmit);
        self.send(std::slice::from_ref(&init.request));
    }

    pub(super) fn init_answered(
        &mut self,
        now: Nanos,
        mut init: Box<Init>,
        datagram: &Datagram,
    ) -> Handshake {
        let Some((header, contents)) = parse_init(&init, datagram) else {
            return Handshake::Init(init);
        };
        if let Some(cookie) = contents.notify(NotifyType::COOKIE) {
            init.cookie = Some(cookie.data.to_vec());
            self.send_init(now, &mut init);
            return Handshake::Init(init);
        }
        if let Some(error) = contents.error() {
            let wanted = error.data.try_into().map(u16::from_be_bytes).unwrap_or_default();
            let group = Group::from_transform_id(wanted);
            let (NotifyType::INVALID_KE_PAYLOAD, Some(group)) = (error.kind, group) else {
                return Handshake::Failed(error.kind.0);
            };
            init.private = PrivateKey::generate(group, &mut self.ike.random);
            self.send_init(now, &mut init);
            return Handshake::Init(init);
        }
        let auth = self.begin_auth(now, &init, datagram, (&header, &contents));
        match auth {
            Some(auth) => {
                let messages = auth.messages.clone();
                self.handshake = Handshake::Auth(auth);
                self.send(&messages);
                std::mem::replace(&mut self.handshake, Handshake::Idle)
            }
            None => Handshake::Init(init),
        }
    }
}

fn parse_init<'a>(init: &Init, datagram: &'a Datagram) -> Option<(Header, Payloads<'a>)> {
    let (header, first) = Header::parse(&datagram.payload).ok()?;
    let expected = header.exchange == ExchangeType::IkeSaInit
        && header.response
        && header.spi_i == init.spi.0
        && header.message_id == 0;
    let contents = Payloads::parse(PayloadType(first), &datagram.payload, HEADER_LEN).ok()?;
    expected.then_some((header, contents))
}
