use crate::input::Input;
use holdfast_crypto::SecretBytes;
use holdfast_eap::radius::{Answer, Client, Conversation, Datagram, Origin, Server};
use holdfast_eap::{
    Authenticator, CertificateFault, Offer, PasswordHash, Question, Reply, Routing, TlsFragments,
    User,
};
use holdfast_packet::Nanos;

/// Sends EAP responses from a peer that does not know the password, and RADIUS datagrams from an
/// on-path attacker. Checks that no login succeeds, and that every conversation can be saved and
/// restored.
pub fn eap(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let (certificates, passwords) = (Offer::Certificates, Offer::Passwords);
    let offers = [
        (passwords, None),
        (Offer::PasswordsOrRelay, Some(certificates)),
        (Offer::Relay, None),
        (certificates, None),
        (certificates, Some(passwords)),
    ];
    let routings = [Routing::ByMethod, Routing::LocalFirst, Routing::ServerFirst];
    let choice = input.below(offers.len() * routings.len());
    let ((offer, other), routing) =
        (offers[choice % offers.len()], routings[choice / offers.len()]);
    // `ServerFirst` routing needs a local method to fall back to.
    let routing = if offer == Offer::Relay { routing.min(Routing::LocalFirst) } else { routing };
    let (ours, mut request) = Authenticator::begin(offer, "peer", input.byte());
    let (mut ours, mut pieces) =
        (ours.with_fallback(other).with_routing(routing), TlsFragments::default());
    let secret = SecretBytes::new(b"a key of the fuzzer".to_vec());
    let (access, accounting) = (([192, 0, 2, 1], 1812).into(), ([192, 0, 2, 1], 1813).into());
    let mut client = Client::new(
        "gateway",
        vec![Server { accounting: Some(accounting), ..Server::new(access, secret) }],
    );
    while !input.has_ended() {
        let (flags, random) = (input.byte(), input.array());
        let mut response = input.piece().to_vec();
        let _damaged = Authenticator::restore(&response);
        let payload = response.clone();
        client.handle_datagram(&Datagram { socket: 0, server: access, payload });
        assert_eq!(client.poll_answer(), None, "a RADIUS answer was accepted without the secret");
        let [high, low] = u16::try_from(response.len()).expect("short").to_be_bytes();
        // Correct the code, identifier and length, because otherwise the response is rejected
        // immediately.
        if flags & 1 == 0
            && let Some(head) = response.get_mut(..4)
        {
            head.copy_from_slice(&[2, request[1], high, low]);
        }
        let password = PasswordHash::of("a password of the fuzzer");
        let known = |name: &str| Some(User { name: name.to_owned(), password });
        let mut reply = ours.handle(&response, known, random);
        if let Reply::Ask(Question { is_for_tls: true, eap, .. }) = &reply {
            // Acknowledge the TLS data without running a handshake.
            let answer = match pieces.receive(eap) {
                Ok(_) => {
                    let (eap, conversation) = (pieces.request(eap), Conversation::default());
                    Answer::Challenge { eap, conversation }
                }
                Err(_) => Answer::TlsRejected(CertificateFault::Tls),
            };
            reply = ours.handle_answer(answer);
        } else if let Reply::Ask(question) = reply {
            let origin = Origin { calling_station: String::new(), session_id: String::new() };
            let _too_long = client.ask(Nanos::ZERO, 0, question, origin, random);
            reply = ours.handle_answer(Answer::Reject);
        }
        match reply {
            Reply::Request { packet, .. } => request = packet,
            Reply::Success(success) => panic!("{} knew no password", success.identity),
            Reply::Ask(_) | Reply::Alert { .. } | Reply::Failure { .. } => break,
        }
        let saved = ours.save();
        assert_eq!(Authenticator::restore(saved.as_bytes()).as_ref(), Ok(&ours));
    }
}
