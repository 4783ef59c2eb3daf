//! Finds the connections that local users get at their next login.

use crate::Connection;
use holdfast_api::UserLogin;
use holdfast_eap::Account;
use holdfast_ike::{AccessPolicy, Groups, RemoteAuth};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Returns the state of each of these local users at a Unix time, and the connections of the next
/// login. `commons` are the gateway's addresses.
#[must_use]
pub fn user_logins(
    connections: &[Connection],
    users: BTreeMap<String, Account>,
    groups: &Arc<Groups>,
    commons: &[IpAddr],
    unix_s: u64,
) -> Vec<UserLogin> {
    let eap = connections.iter().filter(|it| matches!(it.remote_auth, RemoteAuth::Eap(_)));
    let users = Arc::new(users);
    let policy = AccessPolicy::new(eap.map(|it| it.ike.clone()).collect(), Arc::clone(&users))
        .with_groups(Arc::clone(groups))
        .at_time(unix_s);

    logins_of(&policy, users.keys(), commons)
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
