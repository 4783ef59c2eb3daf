//! `holdfast cluster invite`: prints a token, and records its invitation.

use super::accept::Sponsor;
use super::floating::{self, FloatingOptions};
use crate::cli::answer::{Answer, Fault, Outcome, config_error};
use crate::cli::commands::CONFIG_DEFAULT;
use crate::cli::lists::Screen;
use crate::cli::render;
use crate::cli::settings::{LastingChange, seconds};
use crate::common::audit::Caller;
use crate::common::joining::client::{Client, RETRY_PAUSE, unexpected};
use crate::common::joining::machine::names_beside;
use crate::common::joining::token::{Secret, Token, digest_of, name_of};
use crate::common::joining::{Invite, JoinError, Request, Response};
use crate::common::own_file;
use crate::common::pki::{self, CaKey, Holder};
use crate::config::{Config, ConfigError};
use clap::Args;
use holdfast_api::FailureCode;
use serde_json::json;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct InviteArguments {
    /// Invite a witness, which votes but never carries traffic.
    #[arg(long)]
    witness: bool,
    /// Invite the holdfast-target agent of this target instead of a member.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["witness", "replace"])]
    target: Option<String>,
    /// Remove this member when the new member joins.
    #[arg(long, value_name = "ID")]
    replace: Option<u64>,
    #[command(flatten)]
    floating: FloatingOptions,
    /// The time for which the token is valid, up to 24h.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = seconds)]
    expires: u32,
    /// The directory with the cluster's ca.pem and ca.key, if the members do not have the key. The
    /// command then waits, and signs the certificate when the machine joins.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The cluster address of any member (default port 7000), if this machine is not a member. May
    /// be repeated.
    #[arg(long, value_name = "ADDRESS[:PORT]", value_parser = member_address)]
    at: Vec<SocketAddr>,
    /// This member's configuration file, which names the CA and the other members.
    #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
    config: PathBuf,
    #[command(flatten)]
    change: LastingChange,
}

fn member_address(text: &str) -> Result<SocketAddr, &'static str> {
    super::join::address_or_port(text, super::new::PORT_DEFAULT)
}

/// Records an invitation. With `--dir`, waits until it is used and signs the certificate.
pub(super) fn run(arguments: &InviteArguments, screen: &mut Screen<'_>) -> Outcome {
    let (ca, members, config) = locate(arguments)?;
    let keys = CaKey::load_all(&ca).map_err(|error| {
        Fault::of(
            FailureCode::FileAccess,
            format_args!("an invitation needs the key of the cluster's CA: {error}"),
            "run this command where the CA's directory is, with --dir DIR --at MEMBER_ADDRESS; or copy ca.key \
             beside this member's ca.pem, and run the command as root",
        )
    })?;

    let floated = ensure_floating(arguments, config.as_ref())?;
    if arguments.change.dry_run {
        return dry_run(floated);
    }
    for note in floated.iter().flat_map(|it| &it.notes) {
        let _closed = writeln!(screen.stderr, "holdfast: {note}");
    }

    let mut secret = Secret::default();
    getrandom::fill(&mut secret).map_err(|error| Fault::failure(error, "try again"))?;
    let digest = digest_of(&secret);
    let invite = Invite {
        digest,
        witness: arguments.witness,
        target: arguments.target.clone(),
        replaces: arguments.replace,
        lifetime_s: arguments.expires,
        is_signed_by_members: arguments.dir.is_none(),
        last_certified: last_certified(&ca),
        author: Caller::this_process().author(),
        is_dry_run: false,
    };
    // The token needs the owner's list of members, and is printed before it is recorded.
    let check = Request::Invite(Invite { is_dry_run: true, ..invite.clone() });
    let sponsor = config.as_ref().map(Sponsor::load).transpose()?.flatten();
    // While the CA is being replaced, the owner may not trust the newest key yet.
    let mut outcome = Err(unexpected());
    for key in &keys {
        let proof =
            sponsor.as_ref().filter(|it| it.ca == key.pin()).map_or(key.key(), |it| &it.key);
        let mut client = Client::new(key.pin(), proof, members.clone());
        outcome = outcome.or_else(|_| client.ask(&check).map(|it| (key, client, it.response)));
    }
    let (key, mut client, Response::Invited(members)) = outcome? else {
        return Err(unexpected().into());
    };
    // The wait for the new machine must outlast the owner.
    client.learn(members.clone());
    let founder = config.as_ref().filter(|_| arguments.target.is_none());
    let founder = founder.and_then(|_| own_file::stop_founding(&arguments.config).err());
    for note in
        founder.into_iter().chain(arguments.replace.map(super::membership::revocation_advice))
    {
        let _closed = writeln!(screen.stderr, "holdfast: {note}");
    }
    let token = Token { pin: key.pin(), secret, members }.encode();
    let program = if arguments.target.is_some() { "holdfast-target" } else { "holdfast" };
    let command = format!("{program} join {token}");
    let value = json!({
        "token": token, "command": command, "invitation": name_of(&digest),
        "expires_in_s": arguments.expires,
    });
    let lifetime = render::duration(u64::from(arguments.expires) * 1_000);
    let note = format!(
        "run this command on the new machine within {lifetime}; the token works once, and is a secret"
    );
    let _closed = writeln!(screen.stderr, "holdfast: {note}");
    screen.deliver_and_store(&command, &value, || {
        // The owner has just accepted the invitation, so a failure is most likely a lost answer.
        let unknown =
            |it: JoinError| Fault::of(FailureCode::OutcomeUnknown, it.message, it.next_action);
        client.ask(&Request::Invite(invite)).map(drop).map_err(unknown)
    })?;
    let answer = Answer { json: String::new(), ..Answer::new(String::new(), &value)? };
    if arguments.dir.is_none() {
        return Ok(answer);
    }
    let _closed =
        writeln!(screen.stderr, "holdfast: waiting to sign the new machine's certificate");
    let (public_key, member) = loop {
        // The owner ends this loop with an error when the token expires.
        match client.ask(&Request::Poll(digest))?.response {
            Response::Unclaimed => std::thread::sleep(RETRY_PAUSE),
            Response::Claimed { public_key, member } => break (public_key, member),
            _ => return Err(unexpected().into()),
        }
    };
    let (holder, name) = match (&arguments.target, member) {
        (Some(name), _) => (Holder::Target(name), format!("target {}", render::escape(name))),
        (None, Some(id)) => (Holder::Member(id), format!("member {id}")),
        (None, None) => return Err(unexpected().into()),
    };
    let certificate =
        key.sign(holder, &public_key).map_err(|it| Fault::failure(it, "invite again"))?;
    let mut notes = vec![format!("signed the certificate of {name}")];
    // The copy keeps `holdfast cluster certificate` from issuing the same ID again.
    if let Holder::Member(id) = holder {
        let copy = ca.with_file_name(format!("member-{id}.pem"));
        let written = pki::write_private(&copy, certificate.as_bytes());
        notes.extend(written.err().map(|error| format!("cannot keep a copy: {error}")));
    }
    client.ask(&Request::Deliver(digest, certificate))?;
    Ok(Answer { notes, ..answer })
}

/// Gives the cluster a floating address if it needs one, and returns the answer of that change.
fn ensure_floating(
    arguments: &InviteArguments,
    config: Option<&Config>,
) -> Result<Option<Answer>, Fault> {
    let InviteArguments { floating, config: path, change, .. } = arguments;
    let is_needed = !arguments.witness && arguments.target.is_none();
    match config {
        Some(config) => floating::ensure(floating, is_needed, path, config, &change.options()),
        None if floating.is_given() => Err(Fault::usage(
            "--floating and --moved-by work only on a member",
            "run the command on the first member, without --at",
        )),
        None => Ok(None),
    }
}

fn dry_run(floated: Option<Answer>) -> Outcome {
    let mut answer = match floated {
        Some(answer) => answer,
        None => Answer::new(
            "Dry run: the configuration needs no change.".to_owned(),
            &json!({ "changed": false, "dry_run": true }),
        )?,
    };
    answer.text += "\nNo invitation was requested.";
    Ok(answer)
}

/// Returns the path of the CA's certificate, the addresses of the members to ask, and the
/// configuration if this machine is a member.
fn locate(
    arguments: &InviteArguments,
) -> Result<(PathBuf, Vec<SocketAddr>, Option<Config>), Fault> {
    let given = arguments.dir.as_ref().map(|dir| dir.join("ca.pem"));
    if let Some(ca) = given.clone().filter(|_| !arguments.at.is_empty()) {
        return Ok((ca, arguments.at.clone(), None));
    }
    let config = Config::load_own(&arguments.config).map_err(|error| {
        if matches!(error, ConfigError::Invalid { .. }) {
            return config_error(&error);
        }
        Fault::failure(
            error,
            "on a member, run this command as root; on another machine, give --dir DIR --at MEMBER_ADDRESS",
        )
    })?;
    let own = config.own_address();
    let others = config.cluster.members.iter().map(|it| it.address).filter(|it| Some(*it) != own);
    let members = arguments.at.iter().copied().chain(own).chain(others).collect();
    Ok((given.unwrap_or_else(|| config.cluster.ca.clone()), members, Some(config)))
}

/// Returns the highest member ID that has a certificate beside the CA's certificate.
fn last_certified(ca: &Path) -> u64 {
    let id = |name: String| name.strip_prefix("member-")?.strip_suffix(".pem")?.parse().ok();
    names_beside(ca).filter_map(id).max().unwrap_or(0)
}
