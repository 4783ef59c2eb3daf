//! Wraps requests in API tokens, and finds the role that a request about the configuration needs.

use crate::{
    ChangeSettings, FindSettings, Intent, ListSettings, Request, RequestKind, TokenRole, WithToken,
};
use prost::Message;

/// The lists of the configuration whose entries a token can read and edit.
pub const TOKEN_LISTS: [&str; 5] = ["connection", "user", "pool", "service", "target"];
/// The maximum number of entries on a page of a configuration list.
pub const SETTINGS_PAGE_MAX: usize = 1_024;

impl RequestKind {
    /// Wraps the request, so that it is made with the rights of `token`. `source` is the client's
    /// address.
    #[must_use]
    pub fn with_token(self, token: &str, source: &str) -> Self {
        let request = Request { kind: Some(self) }.encode_to_vec();
        Self::WithToken(WithToken { token: token.to_owned(), source: source.to_owned(), request })
    }
}

impl ListSettings {
    pub(crate) fn token_role(&self) -> Option<TokenRole> {
        TOKEN_LISTS.contains(&self.list.as_str()).then_some(TokenRole::Read)
    }
}

impl FindSettings {
    pub(crate) fn token_role(&self) -> Option<TokenRole> {
        let is_page = self.names.len() <= SETTINGS_PAGE_MAX && self.revision.is_none();
        let is_allowed = is_page && self.names.iter().all(|name| list_of(name).is_some());
        is_allowed.then_some(TokenRole::Read)
    }
}

impl ChangeSettings {
    /// Returns the lowest role that may make the change. The daemon also checks each of its options.
    pub(crate) fn token_role(&self) -> Option<TokenRole> {
        // Every field is named, so that a new one needs a decision.
        let Self {
            settings,
            whole: false,
            back_to: None,
            confirm_within_s: 0,
            note: _,
            plan: _,
            spares_users: _,
            if_revision: _,
            read_revision: _,
            consent: _,
            applies_plan: _,
            revert: None,
            intent,
        } = self
        else {
            return None;
        };
        let [setting] = settings.as_slice() else { return None };

        let edit = Intent { is_edit: true, ..Intent::default() };
        let role =
            if list_of(&setting.name)? == "user" { TokenRole::Users } else { TokenRole::Admin };
        intent.as_ref().is_none_or(|it| *it == edit).then_some(role)
    }
}

impl WithToken {
    /// Returns the wrapped request, or `None` if this release does not understand it.
    #[must_use]
    pub fn inner(&self) -> Option<RequestKind> {
        Request::decode(self.request.as_slice()).ok()?.kind
    }
}

/// Returns the list of a setting, if the setting is one entry of a list that tokens can use.
fn list_of(setting: &str) -> Option<&str> {
    let (list, entry) = setting.split_once('.')?;
    (TOKEN_LISTS.contains(&list) && !entry.is_empty()).then_some(list)
}
