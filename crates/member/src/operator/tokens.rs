//! Implements `holdfast token` and `holdfast api`.

use crate::context::Context;
use crate::operator::Operations;
use holdfast_api::{
    CreateToken, Failure, FailureCode, SetListener, TokenInfo, TokenList, TokenRole, quoted,
};
use holdfast_cluster::{ApiCommand, ApiListener, ApiToken, Command, MemberCommand};
use holdfast_packet::Nanos;
use std::net::IpAddr;

/// The maximum length of a token's name, which must fit into the author of a revision.
const NAME_BYTES_MAX: usize = 40;
/// The length of a SHA-256 digest.
const DIGEST_BYTES: usize = 32;
/// The maximum number of additional names in a certificate: several for each member.
const HOST_NAMES_MAX: usize = 32;
/// The maximum length of a DNS name (RFC 1035).
const HOST_NAME_BYTES_MAX: usize = 253;

pub(super) fn list(cx: &Context, unix_s: u64) -> TokenList {
    let info = |it: &ApiToken| TokenInfo {
        name: it.name.clone(),
        role: it.role,
        created_unix_s: it.created_unix_s,
        expires_unix_s: it.expires_unix_s,
        expired: it.is_expired(unix_s),
    };
    TokenList { tokens: cx.replica.state().api().tokens.values().map(info).collect() }
}

fn is_name(name: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
}

const fn entry(command: ApiCommand) -> Command {
    Command::Members(MemberCommand::Api(command))
}

impl Operations {
    pub(super) fn create_token(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        unix_s: u64,
        operator: u64,
        request: CreateToken,
    ) -> Result<(), Failure> {
        let CreateToken { name, role, lifetime_s, digest } = request;
        if !is_name(&name, NAME_BYTES_MAX) {
            let fix =
                format!("use 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens and underscores");
            return Err(Failure::of(
                FailureCode::InvalidRequest,
                "the token's name is invalid",
                &fix,
            ));
        }
        if digest.len() != DIGEST_BYTES || TokenRole::try_from(role).is_err() {
            return Err(Failure::invalid("the token's digest or role is invalid"));
        }
        let text = format!("token {name} is created");
        let expires_unix_s = unix_s.saturating_add(lifetime_s.into());
        let token = ApiToken { name, digest, role, created_unix_s: unix_s, expires_unix_s };
        if let Err(refusal) = cx.replica.state().api().check_new(&token) {
            let message = format!("cannot create token {}: {refusal}", token.name);
            let fix = "see `holdfast token list`, and revoke the tokens that are no longer needed";
            return Err(Failure::of(FailureCode::Refused, &message, fix));
        }
        self.propose_for(cx, now, operator, &entry(ApiCommand::Create(token)), text)
    }

    pub(super) fn revoke_token(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        name: String,
    ) -> Result<(), Failure> {
        if !cx.replica.state().api().tokens.contains_key(&name) {
            let message = format!("there is no token {}", quoted(&name));
            return Err(Failure::of(FailureCode::NotFound, &message, "see `holdfast token list`"));
        }
        let text = format!("token {name} is revoked");
        self.propose_for(cx, now, operator, &entry(ApiCommand::Revoke(name)), text)
    }

    pub(super) fn set_listener(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        operator: u64,
        request: SetListener,
    ) -> Result<(), Failure> {
        let SetListener { mut address, mut port, mut names, keeps_address } = request;
        if let Some(present) = &cx.replica.state().api().listener {
            if keeps_address {
                (address, port) = (present.address.clone(), present.port);
            }
            if names.is_empty() {
                names.clone_from(&present.names);
            }
        }
        let is_address = |it: &str| it.parse::<IpAddr>().is_ok();
        if u16::try_from(port).is_err() || !(address.is_empty() || is_address(&address)) {
            return Err(Failure::invalid("the address or the port of the API is invalid"));
        }
        if names.len() > HOST_NAMES_MAX
            || !names.iter().all(|it| is_address(it) || is_name(it, HOST_NAME_BYTES_MAX))
        {
            let fix =
                format!("give at most {HOST_NAMES_MAX} DNS names or IP addresses, without ports");
            return Err(Failure::of(
                FailureCode::InvalidRequest,
                "the names for the certificate are invalid",
                &fix,
            ));
        }
        let text = format!("the HTTPS API is {}", if port == 0 { "off" } else { "on" });
        let command = ApiCommand::Listen(ApiListener { address, port, names });
        self.propose_for(cx, now, operator, &entry(command), text)
    }
}
