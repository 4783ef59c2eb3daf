//! A client that abandons its login.

use super::{Auth, Client, Handshake};
use crate::codec::{Chain, Delete, ExchangeType, Notify, NotifyType, PayloadType};

/// The way in which a test client abandons its login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortMethod {
    /// The test client abandons its login by sending nothing more.
    Silence,
    /// The test client sends AUTHENTICATION_FAILED in an INFORMATIONAL request, as strongSwan does
    /// (RFC 7296 section 2.21.2).
    AuthenticationFailed,
    /// The test client abandons its login by deleting the IKE SA in an INFORMATIONAL request.
    Delete,
}

impl Client {
    /// Makes the test client abandon its IKE handshake instead of sending the next request.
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
