//! Finds the connections that local users get at their next login.

use crate::SharedConfig;
use holdfast_api::UserLogin;
use holdfast_ike::{AccessPolicy, RemoteAuth};
use std::net::IpAddr;
use std::sync::Arc;

/// Returns each local user's state at this Unix time, and the connections of the next login.
#[must_use]
pub fn user_logins(config: &SharedConfig, unix_s: u64) -> Vec<UserLogin> {
    let eap = config.connections.iter().filter(|it| matches!(it.remote_auth, RemoteAuth::Eap(_)));
    let connections = eap.map(|it| it.ike.clone()).collect();
    let policy = AccessPolicy::new(connections, config.users.clone())
        .with_groups(Arc::clone(&config.groups))
        .at_time(unix_s);

    let commons: Vec<_> = config.addresses.iter().flat_map(|it| it.commons()).collect();
    logins_of(&policy, config.users.keys(), &commons)
}

pub(super) fn logins_of<'a>(
    policy: &AccessPolicy,
    users: impl Iterator<Item = &'a String>,
    commons: &[IpAddr],
) -> Vec<UserLogin> {
    let all = policy.connections_of_users(users.map(String::as_str), commons).into_iter();
    all.map(|(user, connections)| UserLogin {
        user: user.to_owned(),
        connections,
        state: policy.state_of_user(user).to_owned(),
    })
    .collect()
}
