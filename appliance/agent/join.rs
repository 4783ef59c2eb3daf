//! `holdfast-target join`: sets this host's agent up with the token of an invitation.

use super::StateFile;
use crate::common::joining::client::{RETRY_PAUSE, unexpected};
use crate::common::joining::machine::{
    Joiner, Route, directory, require, set_credentials, unusable,
};
use crate::common::joining::{JoinError, Request, Response, TargetOffer};
use crate::common::os::interface_mtu;
use crate::common::programs::TargetJoinArguments;
use crate::config::AgentConfig;
use crate::config::edit::{Editor, Entry, number, texts};
use holdfast_options::agent::{cluster, cluster_member, gue, health, network, target};
use std::time::{Duration, Instant};

/// The time to wait for the agent to start and to hear from the owner.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

const HEADER: &str =
    "# Written by `holdfast-target join`. All options are described in docs/options.md.\n";

/// Joins the cluster, or continues an interrupted join, and passes each step to `report`. Returns
/// the target's name once its agent is connected to the owner.
///
/// # Errors
/// Fails if the token is refused, or if the agent cannot be set up or does not connect in time.
pub fn join(
    arguments: &TargetJoinArguments,
    mut report: impl FnMut(&str),
) -> Result<String, JoinError> {
    let (path, joiner) = (&arguments.config, Joiner::new(&arguments.options, &arguments.config)?);
    if !joiner.is_installed() {
        let mut client = joiner.client();
        let offer = match client.ask(&Request::Describe(joiner.token.secret))?.response {
            Response::TargetOffer(offer) => offer,
            Response::MemberOffer(_) => {
                let message = "the token is for a member";
                return Err(JoinError::new(message, "run `holdfast join` with this token"));
            }
            _ => return Err(unexpected()),
        };
        // A target's name is any text, and must not lead to another directory.
        let stem = format!("target-{}", offer.name.replace(['/', '\0'], "_"));
        let mut draft = draft_of(offer);
        set_credentials(&mut draft, &stem);
        if !arguments.check.is_empty() {
            draft.set(health::SECTION, health::TCP, texts(&arguments.check));
        }
        joiner.apply_options(&mut draft);
        report(&choose_interface(&mut draft, arguments.interface.as_deref())?);
        let text = HEADER.to_owned()
            + &draft.render(&[target::SECTION, cluster::SECTION, network::SECTION]);
        AgentConfig::parse(&text, directory(path)).map_err(|it| unusable(it.iter()))?;
        joiner.install(&joiner.claim(&mut client)?, &stem, &text)?;
        report(&format!("wrote {} and the target's certificate", path.display()));
    }
    let config = AgentConfig::load(path).map_err(|error| {
        JoinError::new(error, "correct the file, and run the same command again")
    })?;
    report(&joiner.start("holdfast-target")?);
    let deadline = Instant::now() + READY_TIMEOUT;
    let is_ready =
        |state: StateFile| state.owner.is_some_and(|it| state.connected.contains(&it.member));
    while !StateFile::read(&config.state).is_ok_and(is_ready) {
        if Instant::now() >= deadline {
            return Err(JoinError::new(
                "the agent is set up, but has not heard from the owner",
                "check `holdfast-target status` and `journalctl -u holdfast-target`",
            ));
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    joiner.finish();
    Ok(config.name)
}

fn draft_of(offer: TargetOffer) -> Editor {
    let mut draft = Editor::default();
    draft.set(target::SECTION, target::NAME, offer.name);
    let members = offer.members.iter().map(|(id, address)| {
        let mut entry = Entry::new(cluster_member::SECTION);
        entry.set(cluster_member::ID, number(*id));
        entry.set(cluster_member::ADDRESS, address.to_string());
        entry
    });
    draft.set_list(cluster::SECTION, cluster_member::SECTION, members);
    draft.set(network::SECTION, network::INSIDE, offer.inside.to_string());
    if let Some(inside) = offer.inside_ipv6 {
        draft.set(network::SECTION, network::INSIDE_IPV6, inside.to_string());
    }
    draft.set(network::SECTION, network::SERVICE, offer.service);
    draft.set(network::SECTION, network::PROTECTED, offer.protected);
    draft.set(network::SECTION, network::LEARN_NETWORKS, true);
    if let Some(address) = offer.gue_address {
        draft.set(gue::SECTION, gue::REQUIRE, true);
        draft.set(gue::SECTION, gue::ADDRESS, address.to_string());
    }
    draft
}

/// Sets the interface and the router that lead to the cluster's inside address, and describes them.
fn choose_interface(draft: &mut Editor, given: Option<&str>) -> Result<String, JoinError> {
    let text = |option| draft.text(network::SECTION, option);
    let route = text(network::INSIDE).and_then(|it| Route::to(it.parse().ok()?));
    let known = given
        .or_else(|| text(network::INTERFACE))
        .or(route.as_ref().map(|it| it.interface.as_str()));
    let interface = match known {
        Some(interface) => interface.to_owned(),
        None => {
            require("the interface that leads to the cluster's inside address", "--interface NAME")?
        }
    };
    if interface_mtu(&interface).is_err() {
        return Err(JoinError::new(
            format_args!("this machine has no interface {interface:?}"),
            "give a name from `ip link` with --interface, and use the same token again",
        ));
    }
    let gateway = route.filter(|it| it.interface == interface).and_then(|it| it.gateway);
    if let Some(gateway) = gateway.filter(|_| text(network::GATEWAY).is_none()) {
        draft.set(network::SECTION, network::GATEWAY, gateway.to_string());
    }
    draft.set(network::SECTION, network::INTERFACE, interface.as_str());
    Ok(format!("using the interface {interface} to reach the cluster's inside address"))
}
