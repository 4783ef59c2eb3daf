//! The tokens and the listener of the HTTPS API.
//!
//! They are not settings, so neither a rollback nor a backup of the configuration brings a revoked
//! token back. The log has only the digest of each token.

use crate::{ApiAccess, ApiCommand, ApiToken, Refusal, State, limits};

impl ApiToken {
    /// Returns whether the token is too old at `unix_s`.
    #[must_use]
    pub const fn is_expired(&self, unix_s: u64) -> bool {
        self.expires_unix_s <= unix_s
    }

    /// Returns whether the token is in its last `seconds`, unless it was meant to be short-lived.
    #[must_use]
    pub const fn expires_within(&self, unix_s: u64, seconds: u64) -> bool {
        let is_lasting = self.expires_unix_s.saturating_sub(self.created_unix_s) / 2 >= seconds;
        is_lasting && !self.is_expired(unix_s) && self.is_expired(unix_s.saturating_add(seconds))
    }
}

impl ApiAccess {
    /// Checks whether a token can be added.
    ///
    /// # Errors
    /// Fails if a valid token has its name, or if there are too many valid tokens.
    pub fn check_new(&self, new: &ApiToken) -> Result<(), Refusal> {
        let valid = || self.tokens.values().filter(|it| !it.is_expired(new.created_unix_s));
        if valid().any(|it| it.name == new.name) {
            return Err(Refusal::TokenExists);
        }
        if valid().count() >= limits::API_TOKENS_MAX {
            return Err(Refusal::TooLarge("the list of API tokens"));
        }
        Ok(())
    }

    pub(crate) fn turn_off(&mut self) {
        self.ca_number = self.ca_number.saturating_add(self.listener.take().is_some().into());
    }

    pub(crate) fn apply(&mut self, command: &ApiCommand) -> Result<(), Refusal> {
        match command {
            ApiCommand::Create(new) => {
                self.check_new(new)?;
                // Expired tokens stay until the room is needed, for a precise error message.
                if self.tokens.len() >= limits::API_TOKENS_MAX {
                    self.tokens.retain(|_, it| !it.is_expired(new.created_unix_s));
                }
                self.tokens.insert(new.name.clone(), new.clone());
            }
            ApiCommand::Revoke(name) => drop(self.tokens.remove(name)),
            ApiCommand::Listen(listener) if listener.port == 0 => self.turn_off(),
            ApiCommand::Listen(listener) => self.listener = Some(listener.clone()),
        }
        Ok(())
    }
}

impl State {
    /// Returns the tokens and the listener of the HTTPS API.
    #[must_use]
    pub const fn api(&self) -> &ApiAccess {
        &self.membership.api
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Command, Effect, MemberCommand, MemberId, MemberRecord, RevocationCommand, Revoked,
    };

    fn apply(state: &mut State, command: MemberCommand) -> Vec<Effect> {
        let stored = Command::Members(command).encode().unwrap();
        state.apply(state.applied() + 1, &Command::decode(&stored).unwrap())
    }

    fn create(name: &str, created_unix_s: u64) -> MemberCommand {
        let (name, expires_unix_s) = (name.to_owned(), created_unix_s + 10);
        MemberCommand::Api(ApiCommand::Create(ApiToken {
            name,
            digest: vec![7; 32],
            role: 1,
            created_unix_s,
            expires_unix_s,
        }))
    }

    #[test]
    fn api_tokens_are_limited_and_only_an_expired_one_gives_up_its_name_and_room() {
        let mut state = State::new();
        for number in 0..limits::API_TOKENS_MAX {
            assert_eq!(apply(&mut state, create(&number.to_string(), 0)), []);
        }
        assert_eq!(apply(&mut state, create("0", 9)), [Effect::Refused(Refusal::TokenExists)]);
        assert_ne!(apply(&mut state, create("more", 9)), []);
        assert_eq!(apply(&mut state, create("0", 10)), []);
        assert_eq!(state.api().tokens.len(), 1);
        let notices = [(16, 3), (17, 3), (20, 3), (17, 6)]
            .map(|(at, within)| state.api().tokens["0"].expires_within(at, within));
        assert_eq!(notices, [false, true, false, false]);
    }

    #[test]
    fn api_tokens_survive_a_snapshot_but_neither_a_forced_quorum_nor_a_revoked_member() {
        let mut state = State::new();
        let records = [1, 2, 3].map(|id| (MemberId(id), MemberRecord::default()));
        apply(&mut state, MemberCommand::Record(records.into()));
        apply(&mut state, create("ci", 0));
        apply(
            &mut state,
            MemberCommand::Api(ApiCommand::Listen(crate::ApiListener {
                port: 9443,
                ..<_>::default()
            })),
        );
        let mut forced = State::restore(&state.snapshot()).unwrap();
        assert_eq!((forced.api(), state.api().tokens.len()), (state.api(), 1));
        forced.force_quorum(9, MemberId(1), &[], crate::SessionPolicy::Delete);
        assert_eq!((&forced.api().listener, forced.api().ca_number), (&None, 1));
        let revoked = Revoked { id: 3, ..Revoked::default() };
        apply(&mut state, MemberCommand::Revocation(RevocationCommand::Revoke(revoked)));
        assert!(forced.api().tokens.is_empty() && state.api().tokens.is_empty());
    }
}
