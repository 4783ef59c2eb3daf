//! The daemon's EAP-TLS server against OpenSSL, whose records and fragments the fuzzer alters.

use crate::input::Input;
use crate::traffic::PEER;
use holdfast::daemon::auth::eap_tls::TlsServer;
use holdfast_eap::radius::{Answer, Question};
use holdfast_eap::{Received, TlsFragments};
use holdfast_ike::testing::certificates::{
    CA, CLIENT, GATEWAY, UNTRUSTED_CLIENT, credential, trust,
};
use holdfast_ike::{IkeSpi, RemoteAuth};
use holdfast_packet::Nanos;
use openssl::pkey::PKey;
use openssl::ssl::{Ssl, SslContext, SslMethod, SslStream, SslVersion};
use openssl::x509::X509;
use std::collections::VecDeque;
use std::io::{self, Read, Write};

/// More rounds than a handshake with the longest altered records takes.
const ROUNDS_MAX: usize = 32;

#[derive(Default)]
struct Pipe {
    received: VecDeque<u8>,
    sent: Vec<u8>,
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.received.is_empty() {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            self.received.read(buffer)
        }
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sent.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn client(pem: &[u8], version: SslVersion) -> Result<SslStream<Pipe>, openssl::error::ErrorStack> {
    let mut context = SslContext::builder(SslMethod::tls_client())?;
    context.set_max_proto_version(Some(version))?;
    let (certificate, key) = (X509::from_pem(pem)?, PKey::private_key_from_pem(pem)?);
    context.set_certificate(&certificate)?;
    context.set_private_key(&key)?;
    SslStream::new(Ssl::new(&context.build())?, Pipe::default())
}

/// Checks that only a trusted certificate logs in.
pub(crate) fn eap_tls(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let mut connection = holdfast_member::Connection::new("peers", Default::default());
    connection.remote_auth = RemoteAuth::EapTls(trust(CA).expect("valid"));
    let mut server =
        TlsServer::new(&[connection], &[credential(GATEWAY).expect("valid")], Vec::new());
    let pem = if input.one_in(4) { UNTRUSTED_CLIENT } else { CLIENT };
    let mut tls = client(pem.as_bytes(), input.pick(&[SslVersion::TLS1_3, SslVersion::TLS1_2]))
        .expect("valid");
    let mut fragments = TlsFragments::default();
    let (mut request, mut conversation) = (vec![1, 1, 0, 6, 13, 0], None);
    for _ in 0..ROUNDS_MAX {
        let received = fragments.receive_request(&request);
        if let Ok(Received::Complete(records)) = &received {
            tls.get_mut().received.extend(records);
        }
        if !matches!(received, Ok(Received::Fragment)) && !fragments.has_more() {
            match tls.connect().map(|()| input.below(4)) {
                Ok(1) => _ = tls.ssl_write(b"data"),
                Ok(2) => _ = tls.shutdown(),
                _ => {}
            }
            fragments.send(input.vary(&std::mem::take(&mut tls.get_mut().sent)));
        }
        let eap = fragments.response(&request);
        let eap = if input.one_in(16) { input.vary(&eap) } else { eap };
        let user_name = "client@example.org".to_owned();
        let question = Question {
            user_name,
            eap,
            conversation: conversation.replace(Default::default()),
            is_for_tls: true,
        };
        server.submit(Nanos::ZERO, IkeSpi(1), (PEER, 500).into(), &question);
        match server.poll_answer().expect("an answer").1 {
            Answer::Challenge { eap, .. } | Answer::Alert { eap, .. } => request = eap,
            Answer::Accept { .. } => return assert_eq!(pem, CLIENT),
            _ => return,
        }
    }
}
