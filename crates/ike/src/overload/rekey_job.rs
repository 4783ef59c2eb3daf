//! The Diffie-Hellman computations of CREATE_CHILD_SA as [jobs](super::job).
//!
//! A message that needs one is set aside after its decryption, before it has changed its IKE SA, and
//! is handled again with the result. No later message overtakes it: if one arrives, the computation is
//! done at once. Our own request stays queued until its public value is ready. A result is used only
//! for the inputs that it was computed from, and an exchange that finds none computes its own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use holdfast_crypto::{Group, PrivateKey, Random, SecretBytes};

use super::job::{Exchanged, cost_of};
use crate::codec::{ExchangeType, Header, PayloadType, Payloads};
use crate::context::SaContext;
use crate::exchanges::message::Message;
use crate::sa::{IkeSa, Pending, Task};
use crate::{Datagram, IkeSpi};

/// The maximum number of computations that are queued. Further ones are not offloaded.
const QUEUED_MAX: usize = 4_096;

/// The part of an exchange that a computation serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The public value for our request.
    Request,
    /// The shared secret from the response to our request.
    Response,
    /// Both, for the peer's request.
    Answer,
}

/// A decrypted message, with the peer's public value in it.
#[derive(Clone, Debug)]
struct Received {
    /// The datagram that carried the message, or its last fragment.
    datagram: Datagram,
    message_id: u32,
    /// Our SPI of the IKE SA that this response creates, if it does.
    creates: Option<IkeSpi>,
    plaintext: Option<(PayloadType, Vec<u8>)>,
    public: Vec<u8>,
}

/// A computation with its inputs, and after [`Self::run`] with its results.
#[derive(Clone, Debug)]
pub(crate) struct RekeyWork {
    part: Part,
    private: Arc<PrivateKey>,
    received: Option<Received>,
    own_public: Vec<u8>,
    /// The shared secret, unless the peer's public value is invalid.
    shared: Option<SecretBytes>,
}

impl RekeyWork {
    const fn new(part: Part, private: Arc<PrivateKey>, received: Option<Received>) -> Self {
        Self { part, private, received, own_public: Vec::new(), shared: None }
    }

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
    /// The jobs for messages, which go before those for our requests.
    queued: [VecDeque<(IkeSpi, RekeyWork)>; 2],
    /// A copy of the job for each IKE SA's message that is set aside.
    set_aside: BTreeMap<IkeSpi, RekeyWork>,
    /// The IKE SA whose response creates each new one.
    creators: BTreeMap<IkeSpi, IkeSpi>,
    /// The IKE SAs whose queued request waits for its public value.
    keying: BTreeSet<IkeSpi>,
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

    pub(crate) fn has_queued(&self) -> bool {
        self.queued.iter().any(|queue| !queue.is_empty())
    }

    pub(crate) fn next_job(&mut self) -> Option<(IkeSpi, RekeyWork)> {
        self.queued.iter_mut().find_map(VecDeque::pop_front)
    }

    pub(crate) fn has_messages(&self) -> bool {
        !self.set_aside.is_empty()
    }

    fn has_room(&self) -> bool {
        let [messages, requests] = self.queued.each_ref().map(VecDeque::len);
        self.are_offloaded && messages + requests < QUEUED_MAX
    }

    /// Notes that a job has ended. Returns `false` if nothing waits for it any longer.
    pub(crate) fn end(&mut self, ike: IkeSpi, work: &RekeyWork) -> bool {
        if work.part == Part::Request {
            return self.keying.remove(&ike);
        }

        let is_same = |it: &RekeyWork| Arc::ptr_eq(&it.private, &work.private);
        let is_awaited = self.set_aside.get(&ike).is_some_and(is_same);
        if is_awaited {
            self.set_aside.remove(&ike);
            self.creators.remove(&work.received.as_ref().and_then(|it| it.creates).unwrap_or(ike));
        }
        is_awaited
    }

    /// Notes that a job's result is not used.
    pub(crate) fn discard(&mut self, ike: IkeSpi, work: &RekeyWork) {
        if self.end(ike, work) && work.part == Part::Request {
            self.interrupted.insert(ike);
        }
    }

    /// Returns the job of the message that one with this header would overtake.
    pub(crate) fn overtaken_by(&self, header: &Header) -> Option<(IkeSpi, RekeyWork)> {
        let own = header.own_spi();
        let ike = self.creators.get(&own).copied().unwrap_or(own);
        let work = self.set_aside.get(&ike)?;

        let is_retransmission = ike == own
            && header.response == (work.part == Part::Response)
            && header.message_id == work.received.as_ref()?.message_id;
        (!is_retransmission).then(|| (ike, work.clone()))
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
        let Header { exchange, response, message_id, .. } = *message.header;
        let (ike, part) = (self.local_spi, if response { Part::Response } else { Part::Answer });
        let jobs = &mut cx.out.rekey_jobs;
        if jobs.set_aside.contains_key(&ike) {
            return true;
        }
        if exchange != ExchangeType::CreateChildSa || !jobs.has_room() || jobs.finished.is_some() {
            return false;
        }

        let Ok(payloads) = Payloads::parse(first, content, 0) else { return false };
        let Ok(Some(ke)) = payloads.key_exchange() else { return false };
        let Some(group) = Group::from_transform_id(ke.group) else { return false };
        let (private, creates) = match (part, self.pending()) {
            (Part::Answer, _) => {
                cx.sas.requests.charge(cx.now, self.source(), cost_of(group));
                (Some(PrivateKey::generate(group, cx.random).into()), None)
            }
            (_, Some(Pending::RekeyIke(asked))) => (Some(asked.private.clone()), Some(asked.spi)),
            (_, Some(Pending::RekeyChild(asked))) => (asked.private.clone(), None),
            _ => (None, None),
        };
        let Some(private) = private.filter(|it| it.group() == group) else { return false };

        let (datagram, public) = (message.datagram.clone(), ke.public.to_vec());
        let plaintext = Some((first, content.to_vec()));
        let received = Received { datagram, message_id, creates, plaintext, public };
        let work = RekeyWork::new(part, private, Some(received));
        jobs.creators.extend(creates.map(|new| (new, ike)));
        jobs.set_aside.insert(ike, work.clone());
        jobs.queued[0].push_back((ike, work));
        true
    }

    /// Returns whether a queued request must wait for its public value, which is then under way.
    pub(crate) fn waits_for_key(&self, cx: &mut SaContext<'_>, task: Task) -> bool {
        let connection = || cx.settings.connection(self.authenticated.connection());
        let group = match task {
            // After a change of the connection, only the rekey itself finds the next group.
            Task::RekeyIke => {
                connection().filter(|it| it.allows_suite(self.suite)).map(|_| self.suite.group)
            }
            Task::RekeyChild(old) => {
                let both = connection().zip(self.children.get(&old));
                both.and_then(|(it, old)| it.expected_suite(Some(old), self.suite)?.group)
            }
            _ => None,
        };
        let (ike, jobs) = (self.local_spi, &mut cx.out.rekey_jobs);
        let Some(group) = group.filter(|_| jobs.finished(Part::Request).is_none()) else {
            return false;
        };

        if jobs.has_room() && jobs.keying.insert(ike) {
            let private = PrivateKey::generate(group, cx.random).into();
            jobs.queued[1].push_back((ike, RekeyWork::new(Part::Request, private, None)));
        }
        jobs.keying.contains(&ike)
    }
}
