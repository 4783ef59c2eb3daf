//! Handing out [jobs](crate::overload::job), and routing their results to the waiting handshakes.

use holdfast_crypto::SecretBytes;
use holdfast_packet::Nanos;

use crate::codec::{HEADER_LEN, Header, PayloadType, Payloads};
use crate::exchanges::initiate_jobs::Response;
use crate::exchanges::message::Message;
use crate::overload::job::{Job, JobResult, Output, Work};
use crate::overload::rekey_job::RekeyWork;
use crate::sa::IkeSa;
use crate::{Datagram, Ike, IkeSpi, Refusal};

impl Job {
    /// The maximum number of public-key jobs that the caller runs at a time. The number is enough to
    /// keep several threads busy while results travel back, and small enough that a new peer's job
    /// waits behind few others.
    pub const RUNNING_MAX: usize = 16;
}

impl Ike {
    /// Leaves the public-key operations to the caller, who from now on
    /// calls [`Self::poll_job`] after every input. By default they run within the call that needs
    /// them.
    pub const fn offload_jobs(&mut self) {
        self.out.rekey_jobs.are_offloaded = true;
    }

    /// Returns the next public-key operation for the caller to run. The peers' source addresses
    /// take turns. The result of every job must be passed to [`Self::job_done`] or
    /// [`Self::discard_result`], in any order.
    pub fn poll_job(&mut self) -> Option<Job> {
        if self.running_jobs >= Job::RUNNING_MAX {
            return None;
        }
        // Our own initiations are few, and a flood of clients must not delay them.
        let own = self.initiator.jobs.pop_front().map(|(ike, it, work)| (ike, Some(it), work));
        let (ike, ticket, work) = own.or_else(|| {
            let (ike, work) = self.next_peers_job()?;
            Some((ike, None, work))
        })?;
        self.running_jobs += 1;
        Some(Job { ike, ticket, work })
    }

    /// Lets rekeys and logins take turns, so that a wave of one does not stop the other.
    fn next_peers_job(&mut self) -> Option<(IkeSpi, Box<Work>)> {
        let wants_rekey = self.is_turn_of_rekeys && self.out.rekey_jobs.has_queued();
        let login = if wants_rekey { None } else { self.responder.half_open.next_job() };
        self.is_turn_of_rekeys = login.is_some();

        let rekeys = &mut self.out.rekey_jobs;
        login.or_else(|| rekeys.next_job().map(|(ike, work)| (ike, Work::Rekey(work).into())))
    }

    /// Returns whether a received message of an established IKE SA waits for a public-key job.
    #[must_use]
    pub fn has_messages_in_jobs(&self) -> bool {
        self.out.rekey_jobs.has_messages()
    }

    /// Continues the exchange that waited for a public-key job. Does nothing if its half-open IKE
    /// SA is gone.
    pub fn job_done(&mut self, now: Nanos, result: JobResult) {
        self.running_jobs = self.running_jobs.saturating_sub(1);
        let spi = result.ike;
        if let Some(ticket) = result.ticket {
            self.resume_response(now, spi, ticket, *result.output);
            return self.flush(now);
        }
        let computed =
            self.responder.half_open.get_mut(spi).map(|half_open| &mut half_open.computed);
        let waiting = computed.and_then(|it| it.waiting.take().map(|request| (it, request)));
        match (*result.output, waiting) {
            (Output::Agreed(exchanged), _) => {
                self.responder.finish_init(&mut context!(self, now), spi, exchanged)
            }
            (Output::Rekey(work), _) => self.resume_rekey(now, spi, work),
            (_, None) => {}
            (Output::Encapsulated(exchanged), Some((_, request))) => {
                self.responder.finish_intermediate(&mut context!(self, now), &request, exchanged);
            }
            (Output::Verified(checked), Some((computed, request))) => {
                computed.verdicts.push(checked);
                self.answer_auth(now, request);
            }
            (Output::Signed(signature), Some((computed, request))) => {
                computed.signature = Some(signature);
                self.answer_auth(now, request);
            }
        }
        self.flush(now);
    }

    /// Drops the result of a public-key job that cannot be used now, for example because this node
    /// is no longer sure to be the active one. The peer's retransmission starts a new job.
    pub fn discard_result(&mut self, result: &JobResult) {
        self.running_jobs = self.running_jobs.saturating_sub(1);
        if let Some(ticket) = result.ticket {
            return drop(self.initiator.take_waiting(result.ike, ticket));
        }
        if let Output::Rekey(work) = &*result.output {
            return self.out.rekey_jobs.discard(result.ike, work);
        }
        self.responder.half_open.take_pending(result.ike);
        if let Some(half_open) = self.responder.half_open.get_mut(result.ike) {
            half_open.computed.waiting = None;
        }
    }

    /// Runs all queued public-key operations on the current thread, unless the caller has chosen to
    /// run them.
    pub(super) fn run_jobs(&mut self, now: Nanos) {
        while !self.out.rekey_jobs.are_offloaded
            && let Some(job) = self.poll_job()
        {
            self.job_done(now, job.run());
        }
    }

    pub(super) fn resume_rekey(&mut self, now: Nanos, spi: IkeSpi, work: RekeyWork) {
        if !self.out.rekey_jobs.end(spi, &work) {
            return;
        }

        let datagram = work.datagram().cloned();
        self.out.rekey_jobs.finished = Some(work);
        match datagram {
            Some(datagram) => self.dispatch(now, &datagram),
            None => self.update(now, spi, IkeSa::start_next),
        }
        self.out.rekey_jobs.finished = None;
    }

    /// Starts the jobs again whose results our queued requests did not get.
    pub(super) fn resume_interrupted(&mut self, now: Nanos) {
        for spi in std::mem::take(&mut self.out.rekey_jobs.interrupted) {
            self.update(now, spi, IkeSa::start_next);
        }
    }

    /// Continues processing a response to our IKE_SA_INIT or IKE_AUTH request, after the public-key
    /// job that it waited for has finished.
    fn resume_response(&mut self, now: Nanos, spi: IkeSpi, ticket: u64, output: Output) {
        match (self.initiator.take_waiting(spi, ticket), output) {
            (Some(Response::Init(datagram)), Output::Agreed(Some((_, shared)))) => {
                self.resume_init(now, &datagram, &shared);
            }
            (Some(Response::Keyed(keyed, mut signatures)), Output::Signed(signature)) => {
                signatures.push(signature);
                if let Some(begun) = self.initiator.remove(spi) {
                    self.send_auth(now, begun, *keyed, signatures);
                }
            }
            (Some(Response::Auth(mut response)), Output::Verified(checked)) => {
                response.verdicts.push(checked);
                if let Some(begun) = self.initiator.remove(spi) {
                    self.verify_auth_response(now, spi, begun, response);
                }
            }
            // The peer's public value was invalid.
            (Some(_), _) => self.out.counters.count(Refusal::BadResponse),
            (None, _) => {}
        }
    }

    fn resume_init(&mut self, now: Nanos, datagram: &Datagram, shared: &SecretBytes) {
        if let Ok((header, first)) = Header::parse(&datagram.payload)
            && let Ok(outer) = Payloads::parse(PayloadType(first), &datagram.payload, HEADER_LEN)
        {
            let message = Message { datagram, header: &header, payloads: &outer };
            self.handle_init_response(now, message, Some(shared));
        }
    }
}
