//! Generates a VPN client's profile for the HTTPS API. No token can read a secret, so it holds none.

use super::running::{Running, logins};
use crate::config::edit::setting_name;
use crate::convert::profiles::{Client, Unusable, public_profile};
use holdfast_api::{Failure, FailureCode, Profile, ProfileRequest, UserLogin, quoted};
use holdfast_options::daemon::connection;

/// A request for a profile that fits the running configuration.
#[derive(Debug)]
pub struct ProfileOrder {
    pub(super) request: ProfileRequest,
    pub(super) running: Running,
}

impl ProfileOrder {
    pub(super) fn run(&self) -> Result<Profile, Failure> {
        let client = Client::named(&self.request.client)
            .map_err(|it| refusal(FailureCode::InvalidRequest, "client", &it.what, &it.remedy))?;
        let (settings, config) = self.running.parse()?;

        let login = logins(&config, Some(&self.request.user)).pop();
        let connection = self.connection(login.as_ref())?;
        if !settings.contains_key(&setting_name(connection::SECTION, connection)) {
            let what = format!("there is no connection {}", quoted(&connection));
            return Err(refusal(FailureCode::NotFound, "connection", &what, "see /v1/connections"));
        }

        let user = login.as_ref().map_or(&self.request.user, |it| &it.user);
        let user = Some(user.as_str()).filter(|it| !it.is_empty());
        let profile = public_profile(&settings, connection, client, user, self.request.on_demand)
            .map_err(|Unusable { what, remedy }| {
            Failure::of(FailureCode::NotApplicable, &what, &remedy)
        })?;

        Ok(Profile {
            connection: connection.to_owned(),
            file_name: client.file_name(user.unwrap_or(connection)),
            text: profile.text.to_string(),
            cas: profile.cas,
            reconnect_script: profile.reconnect_script.unwrap_or_default(),
            remarks: profile.remarks,
        })
    }

    /// Chooses the connection. A local user's profile must be for one that the login really gets.
    fn connection<'a>(&'a self, login: Option<&'a UserLogin>) -> Result<&'a str, Failure> {
        let ProfileRequest { user, connection, .. } = &self.request;

        match login.map(|it| it.connections.as_slice()) {
            None if !connection.is_empty() => Ok(connection),
            None if user.is_empty() => {
                let what = "a profile needs a user or a connection";
                Err(refusal(
                    FailureCode::InvalidRequest,
                    "user",
                    what,
                    "add one of the two parameters",
                ))
            }
            None => {
                let what = format!("there is no local user {}", quoted(&user));
                let fix = "correct the name, or add the connection of a user with RADIUS or a certificate";
                Err(refusal(FailureCode::NotFound, "user", &what, fix))
            }
            Some([only]) if connection.is_empty() => Ok(only),
            Some(all) if all.contains(connection) => Ok(connection),
            Some([]) => {
                let what = format!("no enabled connection admits user {}", quoted(&user));
                Err(refusal(FailureCode::NotApplicable, "user", &what, "check the user's groups"))
            }
            Some(all) => {
                let what = format!("user {} gets connection {}", quoted(&user), all.join(" or "));
                let fix = "name such a connection, or change the user's groups";
                Err(refusal(FailureCode::NotApplicable, "connection", &what, fix))
            }
        }
    }
}

fn refusal(code: FailureCode, field: &str, what: &str, fix: &str) -> Failure {
    Failure { field: field.to_owned(), ..Failure::of(code, what, fix) }
}
