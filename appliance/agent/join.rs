//! `holdfast-target join`: sets this host's agent up with the token of an invitation.

use super::{StateFile, kernel};
use crate::common::joining::client::{RETRY_PAUSE, unexpected};
use crate::common::joining::machine::{
    Joiner, Route, directory, require, set_credentials, unusable,
};
use crate::common::joining::{JoinError, Request, Response, TargetOffer};
use crate::common::os::interface_mtu;
use crate::common::programs::TargetJoinArguments;
use crate::config::AgentConfig;
use crate::config::edit::{Editor, Entry, number, texts};
use holdfast_api::quoted;
use holdfast_netdev::netlink::index_of;
use holdfast_options::agent::{cluster, cluster_member, gue, health, network, target};
use std::path::Path;
use std::time::{Duration, Instant};

/// The time to wait for the agent to start and to hear from the owner.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// The time for which the agent may report a fault of this host before the join fails. An interface or
/// a service may still be starting.
const FAULT_TIMEOUT: Duration = Duration::from_secs(10);

const HEADER: &str =
    "# Written by `holdfast-target join`. All options are described in docs/options.md.\n";

/// Joins the cluster, or continues an interrupted join, and passes each step to `report`. Returns
/// the target's name once its agent follows the owner and reports no problem.
///
/// # Errors
/// Fails if the token is refused, or if the agent cannot be set up, does not connect in time, or
/// keeps reporting a problem.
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
    wait_until_serving(&config.state, path)?;
    joiner.finish();
    Ok(config.name)
}

/// The progress of a starting agent.
#[derive(Debug, PartialEq, Eq)]
enum Readiness {
    /// The agent is not running, or has yet to acknowledge the owner or to finish its first checks.
    Starting,
    /// The agent cannot set up this host, or cannot apply the owner's announcement.
    HostFault(String),
    /// The services at these addresses fail their health checks.
    FailedChecks(String),
    /// The target can serve.
    Serving,
}

impl Readiness {
    fn of(state: &StateFile) -> Self {
        let follows = state.owner.as_ref().is_some_and(|it| state.connected.contains(&it.member));
        match &state.problem {
            _ if state.is_stale() => Self::Starting,
            Some(problem) => Self::HostFault(problem.clone()),
            None if !state.failed_checks.is_empty() => {
                Self::FailedChecks(state.failed_checks.join(", "))
            }
            None if follows && state.notices_acknowledged > 0 && state.healthy => Self::Serving,
            None => Self::Starting,
        }
    }
}

/// Waits until the agent's `state` file shows that the target can serve. `config` is the agent's file.
fn wait_until_serving(state: &Path, config: &Path) -> Result<(), JoinError> {
    let (started, config) = (Instant::now(), config.display());
    let mut last_without_fault = started;
    let again = "run the same command again";
    loop {
        let readiness = StateFile::read(state).map_or(Readiness::Starting, |it| Readiness::of(&it));
        let error = match readiness {
            Readiness::Serving => return Ok(()),
            Readiness::Starting => {
                last_without_fault = Instant::now();
                JoinError::new(
                    "the agent is set up, but has not heard from the owner",
                    "check `holdfast-target status` and `journalctl -u holdfast-target`",
                )
            }
            Readiness::HostFault(problem) => JoinError::new(
                format_args!("the agent is set up, but the target cannot serve: {problem}"),
                format!(
                    "correct this host's network settings, or correct {config} and restart \
                     holdfast-target; then {again}"
                ),
            ),
            Readiness::FailedChecks(addresses) => JoinError::new(
                format_args!(
                    "the agent is set up, but nothing accepts TCP connections at {addresses}"
                ),
                format!(
                    "start the service, or correct health.tcp in {config} and restart \
                     holdfast-target; then {again}"
                ),
            ),
        };
        if started.elapsed() >= READY_TIMEOUT || last_without_fault.elapsed() >= FAULT_TIMEOUT {
            return Err(error);
        }
        std::thread::sleep(RETRY_PAUSE);
    }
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

/// Sets the interface and the routers that lead to the cluster's inside address, and describes them.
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
            format_args!("this machine has no interface {}", quoted(&interface)),
            "give a name from `ip link` with --interface, and use the same token again",
        ));
    }
    let gateway = route.filter(|it| it.interface == interface).and_then(|it| it.gateway);
    if let Some(gateway) = gateway.filter(|_| text(network::GATEWAY).is_none()) {
        draft.set(network::SECTION, network::GATEWAY, gateway.to_string());
    }
    choose_ipv6_router(draft, &interface)?;
    draft.set(network::SECTION, network::INTERFACE, interface.as_str());
    Ok(format!("using the interface {interface} to reach the cluster's inside address"))
}

/// Sets the IPv6 router of a target that is behind a router and serves IPv6, unless the operator has.
fn choose_ipv6_router(draft: &mut Editor, interface: &str) -> Result<(), JoinError> {
    let text = |option| draft.text(network::SECTION, option);
    let is_needed = text(network::GATEWAY).is_some() && text(network::GATEWAY_IPV6).is_none();
    let inside = text(network::INSIDE_IPV6).filter(|_| is_needed).and_then(|it| it.parse().ok());
    let Some(inside) = inside else { return Ok(()) };
    let routes = kernel::routes().unwrap_or_default();
    let router = index_of(interface).ok().and_then(|it| kernel::next_hop(&routes, it, inside));
    let router = router.ok_or_else(|| {
        JoinError::new(
            format_args!(
                "this target serves an IPv6 address, but has no route to the cluster's IPv6 inside \
                 address {inside} on {interface}"
            ),
            "add an IPv6 route, or name the router with --set network.gateway_ipv6=ADDRESS, and use \
             the same token again",
        )
    })?;
    draft.set(network::SECTION, network::GATEWAY_IPV6, router.to_string());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::OwnerState;
    use crate::common::clock;

    #[test]
    fn join_succeeds_only_when_a_running_agent_has_acknowledged_the_owner_and_has_no_problem() {
        let after = |change: fn(&mut StateFile)| {
            let owner = OwnerState {
                member: 1,
                incarnation: 1,
                epoch: 1,
                inside_mac: String::new(),
                since_unix_ms: 0,
                local: false,
            };
            let mut state = StateFile {
                updated_unix_ms: clock::unix_ms(),
                owner: Some(owner),
                connected: vec![1],
                notices_acknowledged: 1,
                healthy: true,
                ..StateFile::default()
            };
            change(&mut state);
            Readiness::of(&state)
        };
        assert_eq!(after(|_| {}), Readiness::Serving);
        assert_eq!(after(|it| it.updated_unix_ms = 0), Readiness::Starting);
        assert_eq!(after(|it| it.connected = vec![2]), Readiness::Starting);
        assert_eq!(after(|it| it.notices_acknowledged = 0), Readiness::Starting);
        assert_eq!(after(|it| it.healthy = false), Readiness::Starting);
        assert_eq!(after(|it| it.problem = Some("x".into())), Readiness::HostFault("x".into()));
        let failed = after(|it| it.failed_checks = vec!["192.0.2.11:80".into()]);
        assert_eq!(failed, Readiness::FailedChecks("192.0.2.11:80".into()));
    }
}
