//! The Diffie-Hellman computations of CREATE_CHILD_SA as [jobs](super::job).
//!
//! A message that needs one is set aside after its decryption, before it has changed its IKE SA. It
//! travels with the job, and is then handled as if the network had delayed it. Our own request stays
//! queued until its public value is ready. A result is used only for the inputs that it was computed
//! from, and an exchange that finds none computes its own.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use holdfast_crypto::{Group, PrivateKey, Random, SecretBytes};

use super::job::{Exchanged, cost_of};
use crate::codec::{ExchangeType, PayloadType, Payloads};
use crate::context::SaContext;
use crate::exchanges::message::Message;
use crate::sa::{IkeSa, Pending, Task};
use crate::{Datagram, IkeSpi};

/// The maximum number of computations that are queued or running. Further ones are not offloaded.
const UNDER_WAY_MAX: usize = 4_096;

/// The part of an exchange that a computation serves. An IKE SA has at most one job for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// The public value for our request.
    Request,
    /// The shared secret from the response to our request.
    Response,
    /// Both, for the peer's request.
    Answer,
}

/// A decrypted message, with the peer's public value in it.
#[derive(Debug)]
struct Received {
    /// The datagram that carried the message, or its last fragment.
    datagram: Datagram,
    plaintext: Option<(PayloadType, Vec<u8>)>,
    public: Vec<u8>,
}

/// A computation with its inputs, and after [`Self::run`] with its results.
#[derive(Debug)]
pub(crate) struct RekeyWork {
    part: Part,
    private: Arc<PrivateKey>,
    received: Option<Received>,
    own_public: Vec<u8>,
    /// The shared secret, unless the peer's public value is invalid.
    shared: Option<SecretBytes>,
}

impl RekeyWork {
    pub(crate) fn cost(&self) -> u32 {
        cost_of(self.private.group())
    }

    pub(crate) fn run(mut self) -> Self {
        if self.part != Part::Response {
            self.own_public = self.private.public_bytes();
        }
        self.shared = self.received.as_ref().and_then(|it| self.private.agree(&it.public).ok());
        self
    }

    pub(crate) fn datagram(&self) -> Option<&Datagram> {
        self.received.as_ref().map(|it| &it.datagram)
    }

    fn has_public(&self, public: &[u8]) -> bool {
        self.received.as_ref().is_some_and(|it| it.public == public)
    }
}

/// The rekeys' computations that the caller runs.
#[derive(Debug, Default)]
pub(crate) struct RekeyJobs {
    pub(crate) are_offloaded: bool,
    pub(crate) queued: VecDeque<(IkeSpi, RekeyWork)>,
    under_way: BTreeSet<(IkeSpi, Part)>,
    /// The IKE SAs whose queued request has lost its job. No retransmission would start another.
    pub(crate) interrupted: BTreeSet<IkeSpi>,
    /// The result with which an exchange is being continued.
    pub(crate) finished: Option<RekeyWork>,
}

impl RekeyJobs {
    /// Forgets all jobs, because their IKE SAs are gone.
    pub(crate) fn clear(&mut self) {
        *self = Self { are_offloaded: self.are_offloaded, ..Self::default() };
    }

    /// Notes that a job has ended. Returns `false` if it was [forgotten](Self::clear).
    pub(crate) fn end(&mut self, ike: IkeSpi, work: &RekeyWork) -> bool {
        self.under_way.remove(&(ike, work.part))
    }

    /// Notes that a job's result is not used.
    pub(crate) fn discard(&mut self, ike: IkeSpi, work: &RekeyWork) {
        if self.end(ike, work) && work.part == Part::Request {
            self.interrupted.insert(ike);
        }
    }

    /// Queues a job, unless the IKE SA has one for this part. Returns whether it has one now.
    fn start(
        &mut self,
        (ike, part): (IkeSpi, Part),
        inputs: impl FnOnce() -> (Arc<PrivateKey>, Option<Received>),
    ) -> bool {
        let has_room = self.under_way.len() < UNDER_WAY_MAX;
        if self.are_offloaded && has_room && self.under_way.insert((ike, part)) {
            let (private, received) = inputs();
            let work = RekeyWork { part, private, received, own_public: Vec::new(), shared: None };
            self.queued.push_back((ike, work));
        }
        self.under_way.contains(&(ike, part))
    }

    fn finished(&self, part: Part) -> Option<&RekeyWork> {
        self.finished.as_ref().filter(|work| work.part == part)
    }

    /// Returns the decrypted payloads of a message that has come back from its job.
    pub(crate) fn take_plaintext(&mut self, datagram: &Datagram) -> Option<(PayloadType, Vec<u8>)> {
        let received = self.finished.as_mut()?.received.as_mut();
        received.filter(|it| it.datagram.payload == datagram.payload)?.plaintext.take()
    }

    /// Returns whether the peer's request has been through its job.
    pub(crate) fn has_answer(&self) -> bool {
        self.finished(Part::Answer).is_some()
    }

    /// Returns a new private key for our request, and its public value.
    pub(crate) fn key_for_request(
        &mut self,
        group: Group,
        random: &mut Random,
    ) -> (Arc<PrivateKey>, Vec<u8>) {
        let fits =
            |work: &mut RekeyWork| work.part == Part::Request && work.private.group() == group;
        if let Some(work) = self.finished.take_if(fits) {
            return (work.private, work.own_public);
        }

        let private = PrivateKey::generate(group, random);
        let public = private.public_bytes();
        (private.into(), public)
    }

    /// Returns the secret that our request's key shares with the peer's `public` value, if that is valid.
    pub(crate) fn agree(&self, private: &Arc<PrivateKey>, public: &[u8]) -> Option<SecretBytes> {
        let fits =
            |work: &&RekeyWork| Arc::ptr_eq(&work.private, private) && work.has_public(public);
        match self.finished(Part::Response).filter(fits) {
            Some(work) => work.shared.clone(),
            None => private.agree(public).ok(),
        }
    }

    /// Performs the key exchange that the peer has requested with its `public` value.
    pub(crate) fn answer(&mut self, group: Group, public: &[u8], random: &mut Random) -> Exchanged {
        let fits = |work: &mut RekeyWork| {
            work.part == Part::Answer && work.private.group() == group && work.has_public(public)
        };
        if let Some(work) = self.finished.take_if(fits) {
            return Some((work.own_public, work.shared?));
        }

        let private = PrivateKey::generate(group, random);
        let shared = private.agree(public).ok()?;
        Some((private.public_bytes(), shared))
    }
}

impl IkeSa {
    /// Returns whether a decrypted message must wait for its key exchange, which is then under way.
    pub(crate) fn waits_for_secret(
        &self,
        cx: &mut SaContext<'_>,
        message: Message<'_>,
        (first, content): (PayloadType, &[u8]),
    ) -> bool {
        let part = if message.header.response { Part::Response } else { Part::Answer };
        let jobs = &mut cx.out.rekey_jobs;
        if message.header.exchange != ExchangeType::CreateChildSa || jobs.finished(part).is_some() {
            return false;
        }

        let Ok(payloads) = Payloads::parse(first, content, 0) else { return false };
        let Ok(Some(ke)) = payloads.key_exchange() else { return false };
        let Some(group) = Group::from_transform_id(ke.group) else { return false };
        let own = match (part, self.pending()) {
            (Part::Response, Some(Pending::RekeyIke(asked))) => Some(&asked.private),
            (Part::Response, Some(Pending::RekeyChild(asked))) => asked.private.as_ref(),
            _ => None,
        };
        if part == Part::Response && own.is_none_or(|it| it.group() != group) {
            return false;
        }

        jobs.start((self.local_spi, part), || {
            if part == Part::Answer {
                cx.sas.requests.charge(cx.now, self.source(), cost_of(group));
            }
            let private = own.cloned();
            let private = private.unwrap_or_else(|| PrivateKey::generate(group, cx.random).into());
            let (datagram, plaintext) = (message.datagram.clone(), Some((first, content.to_vec())));
            (private, Some(Received { datagram, plaintext, public: ke.public.to_vec() }))
        })
    }

    /// Returns whether a queued request must wait for its public value, which is then under way.
    pub(crate) fn waits_for_key(&self, cx: &mut SaContext<'_>, task: Task) -> bool {
        let group = match task {
            Task::RekeyIke => Some(self.suite.group),
            Task::RekeyChild(old) => {
                let connection = cx.settings.connection(self.authenticated.connection());
                let both = connection.zip(self.children.get(&old));
                both.and_then(|(it, old)| it.expected_suite(Some(old), self.suite)?.group)
            }
            _ => None,
        };

        let jobs = &mut cx.out.rekey_jobs;
        group.filter(|_| jobs.finished(Part::Request).is_none()).is_some_and(|group| {
            let inputs = || (PrivateKey::generate(group, cx.random).into(), None);
            jobs.start((self.local_spi, Part::Request), inputs)
        })
    }
}
