//! Gives the HTTPS API this member's listener, and limits the dry runs of tokens.

use super::Controller;
use crate::common::clock;
use crate::daemon::settings::{CertificateOrder, Job, TokenPreview};
use holdfast_api::{Failure, FailureCode, Listener, Problem, ResponseKind, SettingsPlan};
use holdfast_cluster::{ApiListener, MemberId};
use holdfast_control::refuse_shards;
use holdfast_member::SettingsRequest;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// The time for which the web program counts as listening after it has said so, as it does every
/// second.
const SERVED_S: u64 = 5;
/// The time before its expiry from which the status names a token that lives twice as long or more.
const EXPIRY_NOTICE_S: u64 = 14 * 86_400;
/// The number of dry runs that would change a user, after which a token gets only one per second.
/// Each could be a wrong guess of a password.
const GUESSES_MAX: u64 = 300;

/// This member's observations of the HTTPS API.
#[derive(Debug, Default)]
pub(super) struct ApiWatch {
    served_until: Nanos,
    /// The time at which each token's guesses are forgotten.
    guesses: BTreeMap<String, Nanos>,
}

impl ApiWatch {
    /// Counts a wrong guess, and returns whether the token may learn that a guess is right or wrong.
    pub(super) fn allows_guess(&mut self, now: Nanos, token: &str, is_wrong: bool) -> bool {
        self.guesses.retain(|_, until| now < *until);
        let until = self.guesses.entry(token.to_owned()).or_insert(now);
        let is_allowed = *until < now.plus_secs(GUESSES_MAX);
        *until = until.plus_secs((is_allowed && is_wrong).into());
        is_allowed
    }
}

impl Controller {
    /// Answers a token's dry run that changes nothing, as most of Terraform's do, or that exceeds the
    /// limit on guesses.
    pub(super) fn answer_token_preview(
        &mut self,
        id: u64,
        request: &SettingsRequest,
        TokenPreview { is_guess, unchanged_in }: TokenPreview,
    ) -> Option<ResponseKind> {
        let token = self.parts.server.control.token_name(id)?;
        if is_guess && !self.api.allows_guess(clock::now(), token, unchanged_in.is_none()) {
            return Some(ResponseKind::Failure(Failure::temporary(
                "this token has made too many dry runs for users",
            )));
        }

        let revision =
            unchanged_in.filter(|now| request.if_revision.is_none_or(|it| it == *now))?;
        self.parts.server.audit.cancel(id);
        Some(ResponseKind::SettingsPlan(SettingsPlan {
            revision,
            base_revision: Some(revision),
            is_judged: true,
            ..SettingsPlan::default()
        }))
    }

    pub(super) fn api_notices(&self) -> Vec<Problem> {
        let unix_s = clock::unix_ms() / 1_000;
        let expiring = self
            .parts
            .member
            .state()
            .api()
            .tokens
            .values()
            .filter(|it| it.expires_within(unix_s, EXPIRY_NOTICE_S));
        let expiring = expiring.map(|it| Problem::token_expiring(&it.name));
        let unserved = self.listener().filter(|_| self.api.served_until <= clock::now());
        unserved.map(|it| Problem::api_not_served(it.port)).into_iter().chain(expiring).collect()
    }

    fn listener(&self) -> Option<&ApiListener> {
        let state = self.parts.member.state();
        state
            .api()
            .listener
            .as_ref()
            .filter(|_| !self.parts.config.is_witness() && refuse_shards(state).is_ok())
    }

    /// Tells the web program where to listen, and gives it a certificate if it needs a new one.
    pub(super) fn describe_listener(&mut self, id: u64, known_version: u64) {
        let answer = match self.listener().map(|it| self.certificate_order(it)) {
            None => ResponseKind::Listener(Listener::default()),
            Some(None) => {
                let message = "this member has not received the key of the API's CA yet";
                ResponseKind::Failure(Failure::try_again(FailureCode::Unavailable, message))
            }
            Some(Some(order)) => match order.summary() {
                summary if summary.version == known_version => ResponseKind::Listener(summary),
                _ => return self.translate(id, Job::Certify(order)),
            },
        };
        self.api.served_until = clock::now().plus_secs(SERVED_S);
        self.parts.server.answer(clock::now(), id, answer);
    }

    fn certificate_order(&self, listener: &ApiListener) -> Option<CertificateOrder> {
        let (state, config) = (self.parts.member.state(), &self.parts.config);
        let record = state.membership().record(MemberId(config.member.id))?;
        let [first, second] = [&record.address, &record.second_address]
            .map(|it| Some(it.parse::<SocketAddr>().ok()?.ip()));
        let address = listener.address.parse::<IpAddr>().ok().or(first)?;
        let ports = config.traffic.iter().flat_map(|it| [it.outside.address, it.inside.address]);
        let own =
            ports.map(|it| it.map(IpAddr::from)).chain([first, second, Some(address)]).flatten();
        let own = own.filter(|it| !it.is_unspecified()).map(|it| it.to_string());
        Some(CertificateOrder {
            secret: state.mark_secret()?.clone(),
            ca_number: state.api().ca_number,
            address: SocketAddr::new(address, listener.port.try_into().ok()?),
            names: own.chain(listener.names.iter().cloned()).collect(),
            unix_s: clock::unix_ms() / 1_000,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_that_has_guessed_too_often_does_not_learn_of_a_right_guess_either() {
        let (mut watch, now) = (ApiWatch::default(), Nanos::from_secs(9));
        assert!((0..2 * GUESSES_MAX).all(|_| watch.allows_guess(now, "hr", false)));
        assert!((0..GUESSES_MAX).all(|_| watch.allows_guess(now, "hr", true)));
        assert!(!watch.allows_guess(now, "hr", false) && watch.allows_guess(now, "ci", true));
        assert_eq!(
            [(); 2].map(|()| watch.allows_guess(now.plus_secs(1), "hr", true)),
            [true, false]
        );
    }
}
