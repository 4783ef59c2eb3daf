//! Builds a new member's configuration file. The owner's local sections are the template, and the
//! options that differ on each machine are derived or asked for.

use super::{JoinArguments, address_or_port, ports};
use crate::cli::bootstrap::is_interface_name;
use crate::cli::host_setup::network::affordable_workers;
use crate::cli::host_setup::{Verdict, sharing};
use crate::common::joining::client::{CONNECT_TIMEOUT, unexpected};
use crate::common::joining::machine::{
    Joiner, ask, directory, has_data, require, set_credentials, unusable,
};
use crate::common::joining::{JoinError, MemberOffer, OfferedMember};
use crate::common::preflight;
use crate::common::socket_access::find_group;
use crate::config::edit::{Editor, Entry, number};
use crate::config::{Config, MEMBERS_MAX, SOCKET_DEFAULT};
use holdfast_options::daemon::MACHINE;
use holdfast_options::daemon::{
    addresses, cluster, cluster_member, dpdk, inside, log, member, outside, targets,
};
use holdfast_options::{Declaration, Section};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use toml::Value;

/// The order of the sections in the file.
static SECTIONS: [&Section; 7] = [
    member::SECTION,
    cluster::SECTION,
    log::SECTION,
    outside::SECTION,
    inside::SECTION,
    dpdk::SECTION,
    targets::SECTION,
];

/// The options of a port that differ on each member, each with the word for it in a question.
static OWN_OPTIONS: [(&Declaration, &str); 4] = [
    (outside::ADDRESS, "own IPv4 address"),
    (outside::ADDRESS_IPV6, "own IPv6 address"),
    (outside::NETWORK, "subnet"),
    (outside::GATEWAY, "router"),
];

const HEADER: &str = "\
# Written by `holdfast join`. All options are described in docs/options.md.
# Connections, users and targets are in the cluster-wide configuration: see `holdfast config show`.
# The list of members, [addresses] and [ike] serve only the first start.
";

/// The configuration of a member whose ID is not known yet.
pub(super) struct MemberFile {
    draft: Editor,
    /// This member's entry in the list of members.
    own: OfferedMember,
    others: Vec<OfferedMember>,
    shared: String,
    /// The lines that tell the operator what was chosen.
    pub(super) choices: Vec<String>,
}

impl MemberFile {
    /// Chooses all options. `routed` is the default cluster address.
    pub(super) fn new(
        joiner: &Joiner<'_>,
        arguments: &JoinArguments,
        socket: &Path,
        offer: MemberOffer,
        routed: SocketAddr,
    ) -> Result<Self, JoinError> {
        let address = arguments.address.as_deref();
        let address = address.map_or(Ok(routed), |it| parse("--address", it, routed.port()))?;
        if let Some(OfferedMember { id, .. }) =
            offer.members.iter().find(|it| it.address == address)
        {
            return Err(JoinError::new(
                format_args!("member {id} already has the address {address}"),
                format!(
                    "if this machine takes its place, get a token with `holdfast cluster invite --replace {id}`; otherwise give another address with --address"
                ),
            ));
        }
        let mut choices = vec![format!("using {address} for cluster traffic")];
        let second_address = second_address(arguments, &offer, address, &mut choices)?;
        let template = Editor::parse(&offer.template).map_err(|_| unexpected())?;
        let mut draft = common_part(&template, offer.witness);
        if socket != Path::new(SOCKET_DEFAULT) {
            let socket = std::path::absolute(socket).unwrap_or_else(|_| socket.to_owned());
            draft.set(member::SECTION, member::SOCKET, socket.display().to_string());
        }
        let fewer = lower_queues(&mut draft, &template);
        joiner.apply_options(&mut draft);
        if let Some(count) =
            fewer.filter(|it| draft.get(outside::SECTION, outside::QUEUES) == Some(it))
        {
            choices.push(format!(
                "using queues = {count}, because this machine is too small for the owner's workers"
            ));
        }
        if !offer.witness {
            let shared = Editor::parse(&offer.shared).map_err(|_| unexpected())?;
            let common = shared.get(addresses::SECTION, addresses::COMMON);
            let is_machines = common.and_then(Value::as_str) == Some(MACHINE);
            if is_machines
                || common.is_some() && common == template.get(outside::SECTION, outside::ADDRESS)
            {
                return Err(JoinError::new(
                    "the cluster has no floating address, so this machine could never take over",
                    "run `holdfast cluster invite --floating ADDRESS` on the first member",
                ));
            }
            let given = arguments.ports.as_deref();
            choices.push(ports::choose(&mut draft, &template, &shared, given)?);
            own_addresses(&mut draft, &template, arguments)?;
            agent_address(&mut draft, &template, address.ip());
            if template
                .get(dpdk::SECTION, dpdk::CPUS)
                .and_then(Value::as_array)
                .is_some_and(|it| !it.is_empty())
                && draft.get(dpdk::SECTION, dpdk::CPUS).is_none()
            {
                choices.push(
                    "the workers are not pinned as on the owner; set dpdk.cpus to pin them".into(),
                );
            }
        }
        let own = OfferedMember { id: 0, address, second_address, witness: offer.witness };
        let shared = if offer.witness { String::new() } else { offer.shared };
        let mut others = offer.members;
        others.truncate(MEMBERS_MAX - 1);
        Ok(Self { draft, own, others, shared, choices })
    }

    /// Returns the text of the file for the member `id`.
    pub(super) fn text(&self, id: u64) -> String {
        let entry = |member: &OfferedMember| {
            let mut entry = Entry::new(cluster_member::SECTION);
            entry.set(cluster_member::ID, number(member.id));
            entry.set(cluster_member::ADDRESS, member.address.to_string());
            entry.update(
                cluster_member::SECOND_ADDRESS,
                member.second_address.map(|it| it.to_string()),
            );
            entry.update(cluster_member::ROLE, member.witness.then_some("witness"));
            entry
        };
        let own = OfferedMember { id, ..self.own.clone() };
        let mut draft = self.draft.clone();
        draft.set(member::SECTION, member::ID, number(id));
        set_credentials(&mut draft, &format!("member-{id}"));
        let members = self.others.iter().chain([&own]).map(entry);
        draft.set_list(cluster::SECTION, cluster_member::SECTION, members);

        format!("{HEADER}{}\n{}", draft.render(&SECTIONS), self.shared).trim_end().to_owned() + "\n"
    }

    /// Checks that the daemon could start on this machine with the file at `path`.
    pub(super) fn check(&mut self, path: &Path) -> Result<(), JoinError> {
        let unused = (1..).find(|id| self.others.iter().all(|it| it.id != *id)).unwrap_or_default();
        let text = self.text(unused);
        let config = Config::parse(&text, directory(path)).map_err(|it| unusable(it.iter()))?;
        let data = &config.member.data_dir;
        if has_data(data) {
            return Err(JoinError::new(
                format_args!("the data directory {} is not empty", data.display()),
                "stop holdfastd, move the directory's contents away, and use the same token again",
            ));
        }
        let mut faults = preflight::machine_faults(path, &text, &config);
        let of_file = config.warnings.iter().filter(|it| it.is_fault);
        faults.extend(of_file.map(|it| it.problem.clone()));
        if !faults.is_empty() {
            return Err(unusable(faults.iter()));
        }
        if sharing::applies_to(&config) {
            for it in sharing::examine(path, &config, None, &ports::host_network()?) {
                match it.verdict {
                    Verdict::Fault => {
                        return Err(JoinError::new(
                            it.what,
                            it.remedy + "; then use the same token again",
                        ));
                    }
                    Verdict::Advice => self.choices.push(format!("{}; {}", it.what, it.remedy)),
                    Verdict::Passed => {}
                }
            }
        } else if let Ok(host) = ports::host_network() {
            let blocked =
                sharing::examine_cluster_port(&config, config.cluster.members.len(), &host);
            self.choices.extend(blocked.map(|it| format!("{}; {}", it.what, it.remedy)));
        }
        for address in self.own.second_address.into_iter().chain([self.own.address]) {
            TcpListener::bind(address).map_err(|error| {
                JoinError::new(
                    format_args!("cannot listen on {address}: {error}"),
                    "give a free address of this machine with --address or --second-address, and use the same token again",
                )
            })?;
        }
        Ok(())
    }
}

fn parse(option: &str, text: &str, port: u16) -> Result<SocketAddr, JoinError> {
    let address = address_or_port(text, port).and_then(|address| {
        let is_usable = !address.ip().is_unspecified() && address.port() != 0;
        is_usable.then_some(address).ok_or("the other members cannot connect to this address")
    });
    address.map_err(|what| {
        JoinError::new(
            format_args!("{option} {text}: {what}"),
            "correct it, and use the same token again",
        )
    })
}

/// Chooses this member's address on the second link, if the cluster has that link.
fn second_address(
    arguments: &JoinArguments,
    offer: &MemberOffer,
    first: SocketAddr,
    choices: &mut Vec<String>,
) -> Result<Option<SocketAddr>, JoinError> {
    let others = || offer.members.iter().filter_map(|member| member.second_address);
    let port = others().next().unwrap_or(first).port();
    let text = arguments.second_address.clone().or_else(|| {
        let example = others().next()?.ip();
        // A path from the first address would fail together with the first link.
        let routed = others().find_map(source_towards).filter(|ip| *ip != first.ip());
        let answer = routed.map(|ip| ip.to_string()).or_else(|| {
            ask(&format!("this machine's address on the second link, on which a member has {example} (or nothing)"))
        });
        if answer.is_none() {
            choices.push("this member does not use the cluster's second link; --second-address sets it".into());
        }
        answer
    });
    let Some(text) = text.filter(|it| it != "none") else { return Ok(None) };
    let address = parse("--second-address", &text, port)?;
    choices.push(format!("using {address} for the second link"));
    Ok(Some(address))
}

/// Returns the owner's local sections without the options that belong to the owner's machine.
fn common_part(template: &Editor, is_witness: bool) -> Editor {
    let mut draft = Editor::default();
    let for_traffic =
        [outside::SECTION, inside::SECTION, dpdk::SECTION].into_iter().filter(|_| !is_witness);
    for section in for_traffic.chain([cluster::SECTION, log::SECTION]) {
        draft.copy_section(section, template);
    }

    for option in [member::SOCKET_GROUP, member::READ_GROUP] {
        let group = template.text(member::SECTION, option);
        if let Some(group) = group.filter(|group| find_group(group).is_ok()) {
            draft.set(member::SECTION, option, group);
        }
    }
    if is_witness {
        draft.set(member::SECTION, member::ROLE, "witness");
    }
    draft.set(member::SECTION, member::DATA_DIR, "/var/lib/holdfast");
    draft.set(cluster::SECTION, cluster::JOIN, true);
    draft.remove(dpdk::SECTION, dpdk::CPUS);
    draft.remove(dpdk::SECTION, dpdk::DEVICES);
    for side in ports::SIDES {
        for option in OWN_OPTIONS.map(|it| it.0).into_iter().chain([outside::DEVICE]) {
            draft.remove(side, option);
        }
    }
    draft
}

/// Lowers the number of workers on shared interfaces if this machine is too small, and returns it then.
fn lower_queues(draft: &mut Editor, template: &Editor) -> Option<Value> {
    template.text(outside::SECTION, outside::DEVICE).filter(|it| is_interface_name(it))?;
    let owners =
        usize::try_from(draft.get(outside::SECTION, outside::QUEUES)?.as_integer()?).ok()?;
    let own = Some(affordable_workers(owners)).filter(|own| *own < owners)?;
    let own = Value::from(i64::try_from(own).ok()?);
    draft.remove(inside::SECTION, inside::QUEUES);
    draft.set(outside::SECTION, outside::QUEUES, own.clone());
    Some(own)
}

/// Sets this member's own addresses on the ports, and asks for those that only the owner has.
fn own_addresses(
    draft: &mut Editor,
    template: &Editor,
    arguments: &JoinArguments,
) -> Result<(), JoinError> {
    let given = [&arguments.outside_address, &arguments.inside_address];
    for (side, given) in ports::SIDES.into_iter().zip(given) {
        let port = side.name;
        for address in given {
            let option = if address.is_ipv4() { outside::ADDRESS } else { outside::ADDRESS_IPV6 };
            draft.set(side, option, address.to_string());
        }
        for (option, name) in OWN_OPTIONS {
            let Some(owners) = template.get(side, option) else { continue };
            // The owner's IPv6 endpoint belongs to its machine.
            if option.name == outside::ADDRESS_IPV6.name && owners.as_str() == Some(MACHINE) {
                continue;
            }
            let is_address =
                [outside::ADDRESS.name, outside::ADDRESS_IPV6.name].contains(&option.name);
            // The kernel has already supplied the subnet and the router of a shared interface.
            let device = draft.text(side, outside::DEVICE);
            if device.is_none_or(|it| !is_address && is_interface_name(it)) {
                continue;
            }
            let flag = match is_address {
                true => format!("--{port}-address ADDRESS"),
                false => format!("--set {port}.{option}=VALUE"),
            };
            if draft.get(side, option).is_none() {
                let what =
                    format!("this member's {name} on the {port} network (the owner has {owners})");
                draft.set(side, option, require(&what, &flag)?);
            }
            if is_address
                && owners.as_str() != Some(MACHINE)
                && draft.get(side, option) == Some(owners)
            {
                let message = format!("the owner already has the {port} address {owners}");
                return Err(JoinError::new(message, format!("give an unused address with {flag}")));
            }
        }
    }
    Ok(())
}

/// Makes this member listen for target agents in the same network as the owner does.
fn agent_address(draft: &mut Editor, template: &Editor, cluster: IpAddr) {
    let owners = template
        .text(targets::SECTION, targets::LISTEN)
        .map(|it| it.replace(MACHINE, &cluster.to_string()));
    let owners = owners.and_then(|it| it.parse::<SocketAddr>().ok());
    let Some(owners) = owners.filter(|_| draft.get(targets::SECTION, targets::LISTEN).is_none())
    else {
        return;
    };
    let ip_of = |file: &Editor, option: &Declaration| {
        file.text(inside::SECTION, option)?.parse::<IpAddr>().ok()
    };
    let mut on_port = [inside::ADDRESS, inside::ADDRESS_IPV6].into_iter();
    let on_port = on_port.find(|it| ip_of(template, it) == Some(owners.ip()));
    let members = template.list(cluster::SECTION, cluster_member::SECTION);
    let mut members =
        members.filter_map(|it| it.text(cluster_member::ADDRESS)?.parse::<SocketAddr>().ok());
    let ip = match on_port {
        Some(option) => ip_of(draft, option),
        None if owners.ip().is_unspecified() => Some(owners.ip()),
        None if members.any(|it| it.ip() == owners.ip()) => None,
        None => source_towards(owners),
    };
    draft.set(
        targets::SECTION,
        targets::LISTEN,
        SocketAddr::new(ip.unwrap_or(cluster), owners.port()).to_string(),
    );
}

/// Returns the address from which this machine reaches a port of a member, if it does.
fn source_towards(member: SocketAddr) -> Option<IpAddr> {
    Some(TcpStream::connect_timeout(&member, CONNECT_TIMEOUT).ok()?.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_machine_gets_no_more_workers_than_it_can_run_on_shared_interfaces() {
        let lowered = |device: &str| {
            let text =
                format!("[outside]\ndevice = '{device}'\nqueues = 65536\n[inside]\nqueues = 65536");
            let template = Editor::parse(&text).unwrap();
            let mut draft = common_part(&template, false);
            lower_queues(&mut draft, &template);
            ports::SIDES.map(|side| draft.get(side, outside::QUEUES).and_then(Value::as_integer))
        };
        assert_eq!(lowered("eth0"), [i64::try_from(affordable_workers(65_536)).ok(), None]);
        assert_eq!(lowered("0000:41:00.0"), [Some(65_536); 2]);
    }
}
