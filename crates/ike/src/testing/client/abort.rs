//! A client that abandons its login.

use super::{Auth, Client, Handshake};
use crate::codec::{Chain, Delete, ExchangeType, Notify, NotifyType, PayloadType};

/// The way in which a client abandons its login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortMethod {
    /// The client sends nothing more.
    Silence,
    /// The client sends AUTHENTICATION_FAILED in an INFORMATIONAL request, as strongSwan does (RFC
    /// 7296 section 2.21.2).
    AuthenticationFailed,
    /// The client deletes the IKE SA in an INFORMATIONAL request.
    Delete,
}

impl Client {
    /// Ends the handshake instead of sending the next request.
    pub(super) fn leave(&mut self, mut auth: Box<Auth>, farewell: AbortMethod) -> Handshake {
        let kind = NotifyType::AUTHENTICATION_FAILED;
        let mut chain = Chain::new();
        match farewell {
            AbortMethod::Silence => return Handshake::Failed(kind.0),
            AbortMethod::AuthenticationFailed => chain.notify(&Notify::new(kind, &[])),
            AbortMethod::Delete => chain.push(PayloadType::DELETE, Delete::Ike.emit()),
        };
        auth.rounds += 1;
        let header = auth.header(ExchangeType::Informational);
        let messages = self.seal(&mut auth, &header, &chain).unwrap_or_default();
        // The state of the handshake selects the port.
        self.handshake = Handshake::Auth(auth);
        self.send(&messages);
        Handshake::Failed(kind.0)
    }
}
