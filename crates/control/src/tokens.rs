//! Checks the requests that come with an API token.
//!
//! Only an owner that holds its lease judges a token. A revocation therefore applies on every member
//! when its command returns, even on one that lags, is cut off or runs from a restored disk.

use crate::{Audit, Authority, Client, Control, FIRST_ID, View, frame, no_owner};
use holdfast_api::{
    Done, Failure, FailureCode, Named, RequestKind, ResponseKind, TokenRole, WithToken,
};
use holdfast_cluster::{ApiToken, State};
use sha2::{Digest as _, Sha256};

/// The length above which a token is refused without troubling the owner.
const TOKEN_BYTES_MAX: usize = 128;

/// The SHA-256 digest of a token.
pub(crate) type Digest = [u8; 32];

/// The token that the owner has accepted for a request.
#[derive(Debug)]
pub(crate) struct Bearer {
    name: String,
    pub(crate) digest: Digest,
}

impl Bearer {
    pub(crate) fn new(name: String, token: &str) -> Self {
        Self { name, digest: Sha256::digest(token).into() }
    }

    /// Returns the token of another member's order, whose name only that member needs.
    pub(crate) const fn unnamed(digest: Digest) -> Self {
        Self { name: String::new(), digest }
    }
}

/// Finds a token by its digest, because another token may have taken the name of a revoked one.
fn find<'s>(state: &'s State, digest: &Digest) -> Option<&'s ApiToken> {
    // The time that a comparison of digests takes says nothing about a token.
    state.api().tokens.values().find(|it| it.digest == digest)
}

/// Returns the refusal of a request that has no valid token.
#[must_use]
pub fn unauthenticated(message: &str) -> Failure {
    Failure::of(FailureCode::Unauthenticated, message, "use a token from `holdfast token create`")
}

fn authorize<'t>(
    token: Option<&'t ApiToken>,
    request: &RequestKind,
    unix_s: u64,
) -> Result<&'t str, Failure> {
    let token = token.ok_or_else(|| unauthenticated("the token is unknown or revoked"))?;
    let name = token.name.as_str();
    if token.is_expired(unix_s) {
        return Err(unauthenticated(&format!("token {name} has expired")));
    }

    let Some(needed) = request.route().role else {
        let (message, fix) =
            ("no token may make this request", "use the `holdfast` command on a member");
        return Err(Failure::of(FailureCode::PermissionDenied, message, fix));
    };
    if TokenRole::try_from(token.role).is_ok_and(|role| role >= needed) {
        return Ok(name);
    }
    let message = format!("the role of token {name} does not allow this request");
    let fix = format!("use a token with the role {}", needed.name());
    Err(Failure::of(FailureCode::PermissionDenied, &message, &fix))
}

/// Refuses a request that would reach only one of several shards.
///
/// # Errors
/// Fails if the cluster has shards.
pub fn refuse_shards(state: &State) -> Result<(), Failure> {
    if state.settings().active().count_prefix("shards.") == 0 {
        return Ok(());
    }
    let message = "the HTTPS API does not support a cluster with shards";
    Err(Failure::of(FailureCode::NotApplicable, message, "use the `holdfast` command"))
}

impl<C: Client> Control<C> {
    /// Returns the name of the token with which the request `id` is made.
    #[must_use]
    pub fn token_name(&self, id: u64) -> Option<&str> {
        Some(&self.requests.get(&id)?.token.as_ref()?.name)
    }

    /// Checks that a change which has waited may still be made for the caller of the request `id`.
    ///
    /// # Errors
    /// Fails if the request's token is no longer valid. Also fails if the client has gone, because its
    /// token is then unknown.
    pub fn check_caller(&self, view: &View<'_>, id: u64) -> Result<(), Failure> {
        let is_valid = |it: &Bearer| {
            find(view.state, &it.digest).is_some_and(|token| !token.is_expired(view.unix_s))
        };

        match self.requests.get(&id) {
            None if (FIRST_ID..self.next_id).contains(&id) => {
                let why = "the client disconnected while the change waited";
                Err(Failure::of(FailureCode::Interrupted, why, ""))
            }
            Some(request) if !request.token.as_ref().is_none_or(is_valid) => {
                Err(unauthenticated("the token expired or was revoked while the change waited"))
            }
            _ => Ok(()),
        }
    }

    /// Forwards a request that concerns tokens, or returns what this member is to carry out for it.
    pub(crate) fn screen_token_request(
        &mut self,
        view: &View<'_>,
        id: u64,
        request: RequestKind,
    ) -> Result<Option<RequestKind>, Failure> {
        match (view.authority, request) {
            (_, RequestKind::WithToken(it)) if it.token.len() > TOKEN_BYTES_MAX => {
                Err(unauthenticated("the token is too long"))
            }
            (Authority::Witness { .. }, _) => {
                let message = "a witness does not handle API tokens";
                Err(Failure::of(FailureCode::Unsupported, message, "ask a full member"))
            }
            (Authority::Unknown, _) => Err(no_owner()),
            (Authority::Member(owner), request) => {
                self.forward(view.now, id, owner, request).map(|()| None)
            }
            (Authority::Here, RequestKind::WithToken(it)) => self.judge(view, id, &it),
            (Authority::Here, RequestKind::SetListener(it)) if it.port != 0 => {
                refuse_shards(view.state).map(|()| Some(RequestKind::SetListener(it)))
            }
            (Authority::Here, request) => Ok(Some(request)),
        }
    }

    fn judge(
        &mut self,
        view: &View<'_>,
        id: u64,
        wrapped: &WithToken,
    ) -> Result<Option<RequestKind>, Failure> {
        let request = wrapped
            .inner()
            .ok_or_else(|| Failure::invalid("the owner does not support this request"))?;
        let digest = Sha256::digest(&wrapped.token).into();
        let token = find(view.state, &digest);

        let name = match authorize(token, &request, view.unix_s) {
            Ok(name) => name.to_owned(),
            Err(failure) => {
                let (name, source) = (token.map(|it| it.name.clone()), wrapped.source.clone());
                let denial = Some(failure.message.clone());
                self.audit(id, Audit::Token { request, name, source, denial });
                return Err(failure);
            }
        };
        if !request.only_reads() {
            refuse_shards(view.state)?;
        }

        if self.is_from_member(id) && request.route().place.is_here_for_tokens() {
            let done = Done { operation: view.state.applied(), text: name, plan: None };
            let mut response = frame(ResponseKind::Done(done));
            self.add_provenance(view.now, id, &mut response);
            self.finish(id, response);
            return Ok(None);
        }
        self.grant(id, Bearer { name, digest }, &wrapped.source, &request);
        Ok(Some(request))
    }

    /// Notes that this member carries out the request `id` for a token.
    pub(crate) fn grant(&mut self, id: u64, bearer: Bearer, source: &str, request: &RequestKind) {
        if !request.only_reads() {
            let (name, source) = (Some(bearer.name.clone()), source.to_owned());
            self.audit(id, Audit::Token { request: request.clone(), name, source, denial: None });
        }
        if let Some(open) = self.requests.get_mut(&id) {
            open.token = Some(bearer);
        }
    }
}
