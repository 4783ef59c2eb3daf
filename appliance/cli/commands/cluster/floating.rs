//! Gives a floating address to a gateway that would otherwise use its machine's own address.

use crate::cli::answer::{Answer, Fault};
use crate::cli::entries::{edit_request, entries_of, option_of};
use crate::cli::host_setup::network::{HostNetwork, Uplink, is_routable};
use crate::cli::host_setup::sharing::{HOOKS_DIRECTORY, missing_hook};
use crate::cli::render::escape;
use crate::cli::request::status;
use crate::cli::settings::{ChangeOptions, change, find};
use crate::common::joining::machine::ask;
use crate::common::systemctl::enable_and_start;
use crate::config::Config;
use crate::config::edit::{Entry, option_setting, setting_name};
use clap::{Args, ValueEnum};
use holdfast_api::quoted;
use holdfast_options::Declaration;
use holdfast_options::daemon::MACHINE;
use holdfast_options::daemon::{addresses, nat, pool};
use std::fs::DirBuilder;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(in crate::cli) enum MovedBy {
    /// Announce the address with gratuitous ARP, as on a LAN. This is the default.
    Arp,
    /// Let a script in /etc/holdfast/hooks.d move the address, as in AWS.
    Hook,
    /// Answer the health probe of a load balancer that has the address, as in Azure or Google Cloud.
    Probe,
}

impl MovedBy {
    /// Returns the method that a value of `addresses.moved_by` names.
    pub(in crate::cli) fn of_option(value: Option<String>) -> Self {
        value.and_then(|it| Self::from_str(&it, false).ok()).unwrap_or(Self::Arp)
    }

    /// Returns the value of `addresses.moved_by`, unless it is the default.
    pub(in crate::cli) const fn option(self) -> Option<&'static str> {
        match self {
            Self::Arp => None,
            Self::Hook => Some("hook"),
            Self::Probe => Some("probe"),
        }
    }
}

/// The arguments that `holdfast init` and `holdfast cluster invite` share.
#[derive(Debug, Args)]
pub(in crate::cli) struct FloatingOptions {
    /// An unused IPv4 address that moves to another member in a failover (the cluster VIP). A
    /// single machine can do without one.
    #[arg(long, value_name = "ADDRESS")]
    pub(in crate::cli) floating: Option<Ipv4Addr>,
    /// The method that moves the floating address to a new owner.
    #[arg(long, value_name = "METHOD", value_enum)]
    pub(in crate::cli) moved_by: Option<MovedBy>,
}

impl FloatingOptions {
    pub(in crate::cli) const fn set(&mut self, address: Ipv4Addr, moved_by: MovedBy) {
        self.floating = Some(address);
        self.moved_by = Some(moved_by);
    }

    pub(super) const fn is_given(&self) -> bool {
        self.floating.is_some() || self.moved_by.is_some()
    }
}

/// Checks that `address` can float on the network of `uplink`.
pub(in crate::cli) fn check(
    address: Ipv4Addr,
    moved_by: MovedBy,
    uplink: &Uplink,
    host: &HostNetwork,
) -> Result<(), Fault> {
    let (network, is_in_cloud) = (uplink.network, moved_by != MovedBy::Arp);
    // A cloud's guest agent may already have added the address to the uplink, and the guides of load
    // balancers put it on the loopback interface.
    let is_expected = |it: &str| it == uplink.interface || moved_by == MovedBy::Probe;
    let is_assigned = |it: &str| is_in_cloud && is_expected(it) && address != uplink.address;
    let why = if let Some(interface) = host.interface_with(address).filter(|it| !is_assigned(it)) {
        format!("the kernel has it on {}", escape(interface))
    } else if Some(address) == uplink.router {
        "it is the router's address".to_owned()
    } else if !is_routable(address) || [network.network(), network.broadcast()].contains(&address) {
        "it is not a routable host address".to_owned()
    } else if !is_in_cloud && !network.contains(&address) {
        format!("ARP cannot move an address that is outside {network}")
    } else {
        return Ok(());
    };
    Err(Fault::usage(
        format_args!("{address} cannot be the floating address: {why}"),
        "give an unused address in this machine's network with --floating; in a cloud, also add --moved-by hook or probe",
    ))
}

/// Starts the service that runs hooks, which needs its directory beside the file `config`.
pub(in crate::cli) fn start_hooks(config: &Path) -> Result<(), String> {
    let directory = config.with_file_name(HOOKS_DIRECTORY);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    created.map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    enable_and_start("holdfast-hooks").map(drop)
}

/// Replaces the common address with a floating address if it is this member's own. `path` is the
/// member's file. Without `is_needed`, only the command line can ask for that. Returns the answer
/// of the change, if one is needed.
pub(super) fn ensure(
    options: &FloatingOptions,
    is_needed: bool,
    path: &Path,
    config: &Config,
    change_options: &ChangeOptions,
) -> Result<Option<Answer>, Fault> {
    let port = config.traffic.as_ref().map(|it| &it.outside);
    let own = port.and_then(|it| it.shared_interface().zip(it.address));
    if !options.is_given() && (own.is_none() || !is_needed) {
        return Ok(None);
    }
    let socket = &config.member.socket;
    let sections = [addresses::SECTION, nat::SECTION, pool::SECTION];
    let settings = find(socket, &sections.map(|it| setting_name(it, "")))?;
    let value =
        |option| option_of(&settings, addresses::SECTION, option).text(option).map(str::to_owned);
    let common = value(addresses::COMMON).and_then(|text| match text.as_str() {
        MACHINE => own.map(|it| it.1),
        _ => text.parse().ok().map(|it| config.machine.follow(it)),
    });
    // Only a single member can follow its machine in these options.
    let pools = entries_of(&settings, pool::SECTION)?;
    let mut servers = pools.iter().flat_map(|it| parsed::<IpAddr>(it, pool::DNS));
    if let Some(old) = servers.find(|it| config.machine.follow_servers(&[*it]) != [*it]) {
        return Err(Fault::failure(
            format_args!(
                "a pool still names the DNS server {old}, from before this machine was renumbered"
            ),
            format!(
                "change dns in that [[pool]] to {:?}, and invite again",
                config.machine.follow_servers(&[old])
            ),
        ));
    }
    let was_moved_by = MovedBy::of_option(value(addresses::MOVED_BY));
    let mut moved_by = options.moved_by.unwrap_or(was_moved_by);
    // A wrong address can be corrected until a second member depends on it.
    let is_correction =
        options.floating.is_some_and(|it| Some(it) != common || moved_by != was_moved_by)
            && value(addresses::INSIDE).is_none()
            && status(socket)?.cluster.is_some_and(|it| it.members.len() == 1);
    let Some((interface, own)) = own.filter(|it| Some(it.1) == common || is_correction) else {
        if options.floating.is_none_or(|it| Some(it) == common) && moved_by == was_moved_by {
            return Ok(None);
        }
        return Err(Fault::usage(
            "the cluster already has a floating address, which this command does not change",
            "omit --floating and --moved-by; to change them, edit [addresses] with `holdfast config apply FILE`",
        ));
    };
    let listed = option_of(&settings, nat::SECTION, nat::ADDRESSES);
    if parsed(&listed, nat::ADDRESSES).any(|it| config.machine.follow(it) == own) {
        return Err(Fault::failure(
            format_args!("nat.addresses lists {own}, which cannot move to another member"),
            "remove that address or the whole option, and invite again",
        ));
    }
    let address = options.floating.map_or_else(|| ask_address(own), Ok)?;
    if !options.is_given() && was_moved_by == MovedBy::Arp {
        let answer =
            ask("how the address moves: arp on a LAN (the default), or hook or probe in a cloud");
        let method = answer.map(|it| MovedBy::from_str(&it, true)).transpose();
        let method = method.map_err(|it| Fault::usage(escape(&it), "answer arp, hook or probe"))?;
        moved_by = method.unwrap_or(MovedBy::Arp);
    }
    if address != own && config.machine.follow(address) == own {
        return Err(Fault::usage(
            format_args!("{} still names {address} as this machine's address", path.display()),
            "replace it there with \"machine\", restart holdfastd, and invite again",
        ));
    }
    let host = HostNetwork::read()?;
    let uplink = host.uplink_at(Some(interface), Some(own));
    let uplink = uplink.map_err(|it| Fault::failure(escape(&it), "run `holdfast doctor`"))?;
    check(address, moved_by, &uplink, &host)?;
    // New flows use the address at once, and get no replies until a hook has moved it here.
    if let Some(finding) = missing_hook(path).filter(|_| moved_by == MovedBy::Hook) {
        return Err(Fault::failure(escape(&finding.what), finding.remedy));
    }

    let mut edits =
        vec![option_setting(addresses::SECTION, addresses::COMMON, Some(address.to_string()))];
    if moved_by != was_moved_by {
        edits.push(option_setting(addresses::SECTION, addresses::MOVED_BY, moved_by.option()));
    }
    let previous = common.unwrap_or(own);
    let prefix = if previous == own { "" } else { "corrected " };
    let note = format!("{prefix}floating address {address}");
    let mut answer = change(socket, edit_request(settings.revision, edits), change_options, &note)?;
    if change_options.dry_run {
        return Ok(Some(answer));
    }

    answer.notes.extend([
        format!(
            "the floating address is now {address}; make the gateway's public name or address lead there instead of to {previous}, and remove any AAAA record of this machine from that name"
        ),
        "tunnels stay up, but the flows that are open now will end when another member takes over"
            .to_owned(),
    ]);
    Ok(Some(answer))
}

fn parsed<T: std::str::FromStr>(entry: &Entry, option: &Declaration) -> impl Iterator<Item = T> {
    entry.items(option).iter().filter_map(|it| it.as_str()?.parse().ok())
}

fn ask_address(own: Ipv4Addr) -> Result<Ipv4Addr, Fault> {
    let why = format!("{own} belongs to this machine, and cannot move to another member");
    let next_action =
        "add --floating with an unused IPv4 address; in a cloud, also add --moved-by hook or probe";
    let answer = ask(&format!("an unused IPv4 address as the floating address ({why})"));
    let answer = answer.ok_or_else(|| {
        Fault::usage(format_args!("the cluster has no floating address: {why}"), next_action)
    })?;
    answer.parse().map_err(|_| {
        Fault::usage(format!("{} is not an IPv4 address", quoted(&answer)), next_action)
    })
}
