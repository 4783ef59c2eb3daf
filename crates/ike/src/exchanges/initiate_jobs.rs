//! Responses to our own IKE_SA_INIT and IKE_AUTH requests that wait for a [job](crate::overload::job).
//!
//! The responder is unauthenticated until its IKE_AUTH response is verified, so the work that its
//! responses cause is offloaded like that of a client. The response is kept, and handled again with
//! the results that it has so far. Other responses are ignored meanwhile, while the request is
//! retransmitted as usual.

use std::sync::Arc;

use holdfast_crypto::SecretBytes;
use holdfast_packet::Nanos;
use holdfast_pki::{CertificatePath, Trust};

use crate::codec::{HEADER_LEN, Header, PayloadType, Payloads};
use crate::exchanges::initiate::Initiation;
use crate::overload::job::{Output, Signature, Work};
use crate::{Datagram, Ike, IkeSpi, Refusal};

/// A response, and the results of the jobs that have run for it.
#[derive(Debug)]
pub(crate) enum Response {
    Init(Datagram, InitResults),
    Auth(AuthResponse),
}

/// The results of the jobs for one IKE_SA_INIT response.
#[derive(Debug, Default)]
pub(crate) struct InitResults {
    pub(crate) shared: Option<SecretBytes>,
    pub(crate) signature: Option<Signature>,
}

/// A decrypted IKE_AUTH response.
#[derive(Debug)]
pub(crate) struct AuthResponse {
    /// The datagram that completed the message.
    pub(crate) datagram: Datagram,
    pub(crate) first: PayloadType,
    pub(crate) content: Vec<u8>,
    pub(crate) verdicts: Vec<(Arc<Trust>, Result<CertificatePath, Refusal>)>,
}

/// A response whose job is queued or running.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// Identifies the job. An initiation can be dropped and restored from its record while a job
    /// runs, and the result must then not count for another response.
    ticket: u64,
    response: Response,
}

impl Ike {
    /// Queues a job, and keeps the response until its result arrives.
    pub(crate) fn wait_for_job(
        &mut self,
        spi: IkeSpi,
        mut begun: Initiation,
        response: Response,
        work: Box<Work>,
    ) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        begun.waiting = Some(Box::new(Waiting { ticket, response }));
        self.put_initiation(spi, begun);
        // This keeps the queue as short as the table of initiations.
        self.initiator_jobs.retain(|(it, ..)| *it != spi && self.initiations.contains_key(it));
        self.initiator_jobs.push_back((spi, ticket, work));
    }

    /// Removes and returns the response that waits for a job, if it still does.
    pub(crate) fn take_waiting(&mut self, spi: IkeSpi, ticket: u64) -> Option<Response> {
        let waiting = self.initiations.get_mut(&spi)?.waiting.take_if(|it| it.ticket == ticket)?;
        Some(waiting.response)
    }

    /// Handles a response again, with one more result.
    pub(crate) fn resume_response(&mut self, now: Nanos, spi: IkeSpi, ticket: u64, output: Output) {
        match (self.take_waiting(spi, ticket), output) {
            (Some(Response::Init(datagram, _)), Output::Agreed(Some((_, shared)))) => {
                let results = InitResults { shared: Some(shared), signature: None };
                self.resume_init(now, &datagram, results);
            }
            (Some(Response::Init(datagram, results)), Output::Signed(signature)) => {
                let results = InitResults { signature: Some(signature), ..results };
                self.resume_init(now, &datagram, results);
            }
            (Some(Response::Auth(mut response)), Output::Verified(trust, verdict)) => {
                response.verdicts.push((trust, verdict));
                if let Some(begun) = self.take_initiation(spi) {
                    self.judge_auth_response(now, spi, begun, response);
                }
            }
            // The peer's public value was invalid.
            (Some(_), _) => self.counters.count(Refusal::BadResponse),
            (None, _) => {}
        }
    }

    fn resume_init(&mut self, now: Nanos, datagram: &Datagram, results: InitResults) {
        if let Ok((header, first)) = Header::parse(&datagram.payload)
            && let Ok(outer) = Payloads::parse(PayloadType(first), &datagram.payload, HEADER_LEN)
        {
            self.handle_init_response(now, datagram, (&header, &outer), results);
        }
    }
}
