//! Responses to our own IKE_SA_INIT and IKE_AUTH requests that wait for a
//! [job](crate::overload::job).
//!
//! The responder is unauthenticated until its IKE_AUTH response is verified, so the work that its
//! responses cause is offloaded like that of a client. The response is kept, and handled again with
//! the results that it has so far. Other responses are ignored meanwhile, while the request is
//! retransmitted as usual.

use crate::codec::PayloadType;
use crate::exchanges::initiate::{Initiation, Initiator};
use crate::exchanges::initiate_keys::Keyed;
use crate::overload::job::{Checked, Signature, Work};
use crate::{Datagram, IkeSpi};

/// A response to our IKE_SA_INIT or IKE_AUTH request, with the results of the public-key operations
/// that have run for it.
#[derive(Debug)]
pub(crate) enum Response {
    Init(Datagram),
    /// The result of the last key exchange, with our signatures so far. An optional PPK needs two.
    Keyed(Box<Keyed>, Vec<Signature>),
    Auth(AuthResponse),
}

/// A decrypted IKE_AUTH response.
#[derive(Debug)]
pub(crate) struct AuthResponse {
    /// The datagram that carried the IKE_AUTH response, or the fragment that completed it.
    pub(crate) datagram: Datagram,
    pub(crate) first: PayloadType,
    pub(crate) content: Vec<u8>,
    pub(crate) verdicts: Vec<Checked>,
}

/// A handshake response that waits for a queued or running public-key operation.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// The number that matches a public-key job to the peer's IKE handshake response that waits for
    /// it. A handshake that we initiated can be dropped and restored from its record while a job
    /// runs, and the result must then not count for another response.
    ticket: u64,
    response: Response,
}

impl Initiator {
    /// Queues a public-key operation, and keeps the peer's IKE_SA_INIT or IKE_AUTH response until
    /// the operation's result arrives.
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
        self.insert(spi, begun);
        // This keeps the queue as short as the table of initiations.
        self.jobs.retain(|(it, ..)| *it != spi && self.by_spi.contains_key(it));
        self.jobs.push_back((spi, ticket, work));
    }

    /// Removes and returns the peer's handshake response that waits for the public-key job
    /// `ticket`, if it is still waiting.
    pub(crate) fn take_waiting(&mut self, spi: IkeSpi, ticket: u64) -> Option<Response> {
        let waiting = self.by_spi.get_mut(&spi)?.waiting.take_if(|it| it.ticket == ticket)?;
        Some(waiting.response)
    }
}
