use crate::input::Input;
use holdfast_eap::radius::{Answer, Conversation};
use holdfast_eap::{
    Authenticator, CertificateFault, Offer, PasswordHash, Question, Reply, Routing, TlsFragments,
    User,
};

/// Sends EAP responses from a peer that does not know the password. Checks that no login succeeds,
/// and that every conversation can be saved and restored.
pub(crate) fn eap(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let (certificates, passwords) = (Offer::Certificates, Offer::Passwords);
    let offers = [
        (passwords, None),
        (Offer::PasswordsOrRelay, Some(certificates)),
        (Offer::Relay, None),
        (certificates, None),
        (certificates, Some(passwords)),
    ];
    let routings = [Routing::LocalFirst, Routing::ServerFirst];
    let choice = input.below(offers.len() * routings.len());
    let ((offer, other), routing) =
        (offers[choice % offers.len()], routings[choice / offers.len()]);
    // `ServerFirst` routing needs a local method to fall back to.
    let routing = if offer == Offer::Relay { routing.min(Routing::LocalFirst) } else { routing };
    let (ours, mut request) = Authenticator::begin(offer, "peer", input.byte());
    let (mut ours, mut pieces) =
        (ours.with_fallback(other).with_routing(routing), TlsFragments::default());
    while !input.has_ended() {
        let (flags, random) = (input.byte(), [7; 16]);
        let mut response = response(&mut input, &request);
        let [high, low] = u16::try_from(response.len()).expect("short").to_be_bytes();
        // Correct the code, identifier and length, because otherwise the response is rejected
        // immediately.
        if flags != 1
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
        } else if let Reply::Ask(_) = reply {
            let eap = input.vary(&[1, flags, 0, 6, 25, 0x20]);
            let challenge = Answer::Challenge { eap, conversation: Conversation::default() };
            let rejects = input.one_in(4);
            reply = ours.handle_answer(if rejects { Answer::Reject } else { challenge });
        }
        match reply {
            Reply::Request { packet, .. } => request = packet,
            Reply::Success(success) => panic!("{} knew no password", success.identity),
            Reply::Ask(_) | Reply::Alert { .. } | Reply::Failure { .. } => break,
        }
        let saved = ours.save();
        assert_eq!(Authenticator::restore(saved.as_bytes()).as_ref(), Ok(&ours));
        let _damaged = Authenticator::restore(&input.vary(saved.as_bytes()));
    }
}

/// Returns a variation of an Identity, a Nak, an EAP-TLS fragment or an MSCHAPv2 Response.
fn response(input: &mut Input<'_>, request: &[u8]) -> Vec<u8> {
    let name = input.vary_text(&["alice", "OFFICE\\alice", "alice@example.org"]).into_bytes();
    let data = match input.below(5) {
        0 => [&[1], &name[..]].concat(),
        1 => vec![3, input.pick(&[13, 26, 25, 0])],
        2 => vec![13, input.byte() & 0xe0, 0, 0, 0, 2, 22],
        3 => vec![26, input.byte() % 8],
        _ => {
            let id = request.get(6).map_or(0, |id| id.wrapping_add(input.byte() % 2));
            [&[26, 2, id, 0, (54 + name.len()) as u8, 49][..], &[0; 49], &name].concat()
        }
    };
    input.vary(&[&[0; 4], &data[..]].concat())
}
