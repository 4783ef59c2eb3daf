//! Accepts the requests and the orders that other members forward to this one.

use crate::request::{Asker, Caller, Request, Stage};
use crate::tokens::{Bearer, Digest};
use crate::wire::{Message, frame};
use crate::{Access, Audit, Client, Control, View, not_understood};
use holdfast_api::{Failure, FailureCode, ForwardedRequest, Place, RequestKind, ResponseKind};
use holdfast_cluster::{Command, MemberId, SettingEdit, SettingsCommand};
use holdfast_member::limits::{SETTINGS_PARTS_MAX, SETTINGS_REQUEST_TIMEOUT_MS};
use holdfast_member::{OperatorReply, OperatorRequest};
use holdfast_packet::Nanos;
use prost::Message as _;
use std::collections::BTreeMap;

/// The time after which another member's request is forgotten. Its sender has long given up by then.
const SERVED_MS_MAX: u64 = 60_000;

/// The parts of a large order that have arrived. Each member has at most one such order.
#[derive(Debug, Default)]
pub(crate) struct Assembly {
    /// The edits by the index of their part, because parts may arrive out of order.
    parts: BTreeMap<u32, Vec<SettingEdit>>,
    /// The index of the last part, once it has arrived.
    last: Option<u32>,
}

impl Assembly {
    /// Adds a part, and returns all edits if it was the only one missing.
    fn add(
        &mut self,
        part: u32,
        edits: Vec<SettingEdit>,
        is_last: bool,
    ) -> Option<Vec<SettingEdit>> {
        self.parts.insert(part, edits);
        self.last = if is_last { Some(part) } else { self.last };

        let is_complete = self.last.is_some_and(|last| self.parts.len() > last as usize);
        is_complete.then(|| std::mem::take(&mut self.parts).into_values().flatten().collect())
    }
}

fn decode_request(bytes: &[u8], place: Place) -> Option<RequestKind> {
    holdfast_api::Request::decode(bytes).ok()?.kind.filter(|it| it.route().place == place)
}

impl<C: Client> Control<C> {
    fn serve(&mut self, now: Nanos, member: MemberId, number: u64, access: Access) -> u64 {
        let asker = Asker { member, number, has_order: false, until: now.plus_ms(SERVED_MS_MAX) };
        self.insert(Request::new(Caller::Member(asker), access))
    }

    pub(crate) fn accept_token_request(
        &mut self,
        now: Nanos,
        from: MemberId,
        message: &Message,
    ) -> Option<(u64, RequestKind)> {
        let request = decode_request(&message.body, Place::OwnerOnly)?;
        Some((self.serve(now, from, message.number, Access::Web), request))
    }

    /// Returns the request of another member's local user, unless it is refused.
    pub(crate) fn accept_command(
        &mut self,
        now: Nanos,
        from: MemberId,
        access: Access,
        message: &Message,
    ) -> Option<(u64, RequestKind)> {
        let id = self.serve(now, from, message.number, access);
        let forwarded = ForwardedRequest::decode(&*message.body).unwrap_or_default();
        let request = decode_request(&forwarded.request, Place::Owner).ok_or_else(not_understood);

        match request.and_then(|it| access.check(&it).map(|()| it)) {
            Ok(request) => {
                self.audit(id, Audit::ForwardedFrom(from, forwarded, request.clone()));
                Some((id, request))
            }
            Err(failure) => {
                self.refuse(id, failure);
                None
            }
        }
    }

    /// Takes one part of an order, and returns the order once it is complete.
    pub(crate) fn accept_order(
        &mut self,
        now: Nanos,
        member: MemberId,
        message: &Message,
        part: u32,
        token: Option<Digest>,
    ) -> Option<(u64, OperatorRequest)> {
        let until = now.plus_ms(SETTINGS_REQUEST_TIMEOUT_MS);
        let asker = Asker { member, number: message.number, has_order: true, until };
        let token = token.map(Bearer::unnamed);
        let request = Request { token, ..Request::new(Caller::Member(asker), Access::Full) };

        let problem = match Command::decode(&message.body) {
            _ if part as usize >= SETTINGS_PARTS_MAX => {
                "the configuration change is too large to forward to the owner"
            }
            Ok(Command::Settings { command, .. }) => return self.assemble(request, part, command),
            _ => "the owner cannot decode the forwarded configuration change",
        };
        let id = self.insert(request);
        self.refuse(id, Failure::try_again(FailureCode::Unavailable, problem));
        None
    }

    fn assemble(
        &mut self,
        request: Request<C>,
        part: u32,
        mut command: SettingsCommand,
    ) -> Option<(u64, OperatorRequest)> {
        let id = match &mut command {
            SettingsCommand::Propose { edits, is_last, .. } if part > 0 || !*is_last => {
                let id = self.arriving(request)?;
                let stage = &mut self.requests.get_mut(&id)?.stage;
                let Stage::Arriving(assembly) = stage else { return None };
                *edits = assembly.add(part, std::mem::take(edits), *is_last)?;
                (*is_last, *stage) = (true, Stage::Here);
                id
            }
            _ => self.insert(request),
        };
        Some((id, OperatorRequest::Order(Box::new(command))))
    }

    /// Returns the ID of the large order to which a part belongs, unless a later order has replaced it.
    fn arriving(&mut self, request: Request<C>) -> Option<u64> {
        let Asker { member, number, .. } = request.asker()?;
        let begun = self.requests.iter().find_map(|(id, it)| {
            let asker = it.asker().filter(|asker| asker.member == member)?;
            matches!(it.stage, Stage::Arriving(_)).then_some((*id, asker.number))
        });

        match begun {
            Some((_, begun)) if begun > number => return None,
            Some((id, begun)) if begun == number => return Some(id),
            // The earlier order times out at its sender.
            Some((id, _)) => self.forget(id),
            None => {}
        }
        Some(self.insert(Request { stage: Stage::Arriving(Assembly::default()), ..request }))
    }

    /// Returns an order unless its token has been revoked since the standby last checked it.
    pub(crate) fn screen_order(
        &mut self,
        view: &View<'_>,
        id: u64,
        order: OperatorRequest,
    ) -> Option<OperatorRequest> {
        let Err(failure) = self.check_caller(view, id) else { return Some(order) };
        self.discard(order);
        self.refuse(id, failure);
        None
    }

    /// Sends the member's reply back if it is the result of another member's order, and otherwise
    /// returns it. The other member audits the change, and counts a failure.
    pub fn answer_order(&mut self, id: u64, reply: OperatorReply) -> Option<OperatorReply> {
        let asker = self.requests.get(&id).and_then(Request::asker);
        let response = match reply {
            _ if !asker.is_some_and(|it| it.has_order) => return Some(reply),
            OperatorReply::Done(done) => ResponseKind::Done(done),
            OperatorReply::Refused(failure) => ResponseKind::Failure(failure),
            _ => return Some(reply),
        };
        self.finish(id, frame(response));
        None
    }

    pub(crate) fn expire_served(&mut self, now: Nanos) {
        let is_late = |it: &Request<C>| it.asker().is_some_and(|it| it.until <= now);
        while let Some((&id, _)) = self.requests.iter().find(|(_, it)| is_late(it)) {
            self.forget(id);
        }
    }

    fn forget(&mut self, id: u64) {
        if let Some(Request { stage: Stage::Arriving(assembly), .. }) = self.requests.remove(&id) {
            self.discard(assembly);
        }
    }
}
