//! The state of one open request.

use crate::Access;
use crate::forwarding::Forwarding;
use crate::serving::Assembly;
use crate::tokens::Bearer;
use holdfast_api::ForwardedRequest;
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;

/// The shell's description of a local client.
pub trait Client {
    /// Returns what is known so far about the client's user, without a request. A user ID means
    /// nothing on another machine, so the owner's audit record needs the names.
    fn identity(&self) -> ForwardedRequest;

    /// Returns whether the lookup that [`crate::Output::LookUp`] has started is over.
    fn is_identified(&self) -> bool;
}

#[derive(Debug)]
pub(crate) struct Request<C> {
    pub(crate) caller: Caller<C>,
    /// The caller's access, whose share of the time pays for the request on every member.
    pub(crate) access: Access,
    /// The token with which the request is made, once the owner has accepted it.
    pub(crate) token: Option<Bearer>,
    pub(crate) stage: Stage,
}

#[derive(Debug)]
pub(crate) enum Caller<C> {
    Client(C),
    Member(Asker),
    /// The client has gone, or the shell has made the request for itself.
    Nobody,
}

/// Another member that has forwarded a request to this one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Asker {
    pub(crate) member: MemberId,
    /// The number that the other member has given to the request.
    pub(crate) number: u64,
    pub(crate) has_order: bool,
    /// The time at which the request is forgotten.
    pub(crate) until: Nanos,
}

#[derive(Debug)]
pub(crate) enum Stage {
    /// This member carries the request out.
    Here,
    /// This member answers in the owner's place, because it knows no owner.
    WithoutOwner,
    /// This member answers in the owner's place, because it is a witness.
    OnWitness,
    /// Parts of another member's order have yet to arrive.
    Arriving(Assembly),
    Forwarded(Box<Forwarding>),
}

impl<C> Request<C> {
    pub(crate) const fn new(caller: Caller<C>, access: Access) -> Self {
        Self { caller, access, token: None, stage: Stage::Here }
    }

    pub(crate) const fn asker(&self) -> Option<Asker> {
        if let Caller::Member(asker) = self.caller { Some(asker) } else { None }
    }

    pub(crate) fn forwarding(&self) -> Option<&Forwarding> {
        if let Stage::Forwarded(forwarding) = &self.stage { Some(forwarding) } else { None }
    }

    /// Returns the time of the request's next step or of its timeout.
    pub(crate) fn due(&self) -> Option<Nanos> {
        self.forwarding().map(Forwarding::due).or(self.asker().map(|it| it.until))
    }
}
