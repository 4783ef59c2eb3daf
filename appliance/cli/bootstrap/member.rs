//! Generates a cluster member's `holdfast.toml`, in the order and wording of the complete example
//! configuration.

use super::{Backup, Member, Plan, Service, Shared, is_interface_name, peer};
use crate::config::edit::{Editor, Entry, Writer, number, texts};
use crate::config::shared;
use holdfast_dpdk_types::Device;
use holdfast_options::daemon::MACHINE;
use holdfast_options::daemon::{
    addresses, cluster, cluster_member, connection, dpdk, inside, log, member, outside, shard,
    shards, target, targets, tunnel,
};
use std::net::SocketAddr;
use zeroize::Zeroizing;

/// Returns the configuration file of `member`. Paths are relative, so that the cluster member's
/// directory can be copied anywhere.
pub(in crate::cli) fn configuration(plan: &Plan, member: &Member) -> Zeroizing<String> {
    let mut file = Writer::default();
    write_member(&mut file, plan, member);
    write_cluster(&mut file, plan, member.id);
    write_shards(&mut file, plan, member);
    let Some(ports) = &member.ports else { return file.finish() };

    match &plan.shared {
        Shared::RemoteAccess(gateway) => {
            gateway.write_sections(&mut file);
            let fresh = file.finish();
            if let Some(sections) = &gateway.imported {
                return Zeroizing::new([fresh.as_str(), sections].concat());
            }
            let Some(backup) = &gateway.restored else { return fresh };
            // An empty file fails the check that follows.
            let fresh = shared::Document::parse(&gateway.with_files_inline(&fresh), "/".as_ref());
            fresh.map(|it| backup.merge_into(&it)).unwrap_or_default()
        }
        Shared::First(service) => {
            write_addresses(&mut file, service);
            write_devices(&mut file, ports, member);
            write_traffic(&mut file, &plan.name, service);
            file.finish()
        }
        Shared::Restored(backup) => {
            write_devices(&mut file, ports, member);
            write_restored(&mut file, member.address, backup);
            let comment =
                "The cluster-wide configuration of the previous cluster, including its keys.";
            file.finish_with(comment, &backup.settings)
        }
    }
}

fn write_member(file: &mut Writer, plan: &Plan, member: &Member) {
    let Member { id, name, ports, .. } = member;
    let instance = plan.instance_of(member);
    let directory = instance.as_deref().unwrap_or("holdfast");
    file.comment(&format!(
        "Member {id} ({name}) of the cluster {cluster}. All options are described in docs/options.md.\n\
         After editing this file, run: holdfast config check /etc/{directory}/holdfast.toml",
        cluster = plan.name
    ));

    file.section(member::SECTION);
    file.set(member::ID, number(*id));
    if ports.is_none() {
        file.set(member::ROLE, "witness").explain("Votes in elections, but carries no traffic.");
    }

    let data = format!("/var/lib/{directory}");
    let stores = "Stores the replicated log and its encryption key.";
    if instance.is_none() {
        file.set(member::DATA_DIR, data).explain(stores);
    } else {
        file.comment("Another member on this machine has the default paths.");
        file.set(member::DATA_DIR, data).explain(stores);
        file.set(member::SOCKET, format!("/run/{directory}/holdfast.sock"));
    }
}

fn write_cluster(file: &mut Writer, plan: &Plan, id: u64) {
    file.section(cluster::SECTION);
    file.set(cluster::CA, "ca.pem").explain("Paths are relative to this file.");
    file.set(cluster::CERTIFICATE, format!("member-{id}.pem"));
    file.set(cluster::KEY, format!("member-{id}.key"));
    if let Shared::RemoteAccess(gateway) = &plan.shared {
        file.set(cluster::TIMING, gateway.timing)
            .explain("Sets how quickly a failed owner is detected.");
    }
    if let Shared::Restored(backup) = &plan.shared
        && let Some(timing) = backup.timing()
    {
        file.set(cluster::TIMING, timing.clone());
    }

    let members = plan.members.iter().map(|member| {
        let address = match plan.shared {
            Shared::RemoteAccess(_) => format!("{MACHINE}:{}", member.address.port()),
            _ => member.address.to_string(),
        };
        let mut entry = Entry::new(cluster_member::SECTION);
        entry.set(cluster_member::ID, number(member.id));
        entry.set(cluster_member::ADDRESS, address);
        entry
            .update(cluster_member::SECOND_ADDRESS, member.second_address.map(|it| it.to_string()));
        entry.update(cluster_member::ROLE, member.ports.is_none().then_some("witness"));
        (entry, member.name.as_str())
    });
    file.list(cluster_member::SECTION, members);
}

/// Writes the backup's `[log]`, and `[targets]` if any target has or needs an agent.
fn write_restored(file: &mut Writer, own: SocketAddr, backup: &Backup) {
    let saved = Editor::from(backup.local.clone());
    let needs_agent = |entry: Entry| {
        entry.text(target::DELIVERY) == Some("gue")
            || entry.get(target::WEIGHT_BY_LOAD) == Some(&true.into())
    };
    let entries = Entry::all(&backup.settings, target::SECTION);

    if saved.has(targets::SECTION) || entries.into_iter().any(needs_agent) {
        let address = SocketAddr::new(own.ip(), own.port().saturating_add(1));
        file.section(targets::SECTION);
        file.set(targets::LISTEN, address.to_string())
            .explain("The holdfast-target agents connect to this address.");
    }
    if let Some(names) = saved.get(targets::SECTION, targets::EXPECTED) {
        file.set(targets::EXPECTED, names.clone()).explain("These targets had agents.");
    }

    if saved.has(log::SECTION) {
        file.section(log::SECTION);
    }
    for option in log::SECTION.options {
        if let Some(value) = saved.get(log::SECTION, option) {
            file.set(option, value.clone());
        }
    }
}

/// Writes the `[shards]` section of a new configuration, and this member's `[[shard]]` sections.
fn write_shards(file: &mut Writer, plan: &Plan, member: &Member) {
    let Some(count) = plan.shards else { return };
    if let (Shared::First(service), Some(_)) = (&plan.shared, &member.ports) {
        let [outside, inside] = service.shard_addresses(count).map(texts);
        file.section(shards::SECTION);
        file.set(shards::OUTSIDE, outside);
        file.set(shards::INSIDE, inside);
        file.set(shards::ECMP, true)
            .disable()
            .explain("Set this once the router has the ECMP route.");
    }

    let mut ports = member.shard_ports.iter();
    for number in 1..count {
        file.section(shard::SECTION);
        file.set(shard::NUMBER, number);
        if let Some([outside, inside]) = ports.next() {
            file.set(shard::OUTSIDE_DEVICE, outside.as_str());
            file.set(shard::INSIDE_DEVICE, inside.as_str());
        }
    }
}

fn write_addresses(file: &mut Writer, service: &Service) {
    let (common, inside) = (service.common, service.inside);
    file.section(addresses::SECTION);
    file.set(addresses::COMMON, common.address.to_string())
        .explain("The common address (cluster VIP) that peers connect to.");
    if !service.is_one_network() {
        file.set(addresses::INSIDE, inside.address.to_string())
            .explain("The targets' next hop for replies to peers.");
    }

    file.set(addresses::OUTSIDE_PREFIX, common.network.to_string());
    let gateway = match service.gateway {
        Some(gateway) => file.set(addresses::OUTSIDE_GATEWAY, gateway.to_string()),
        None => file.set(addresses::OUTSIDE_GATEWAY, "...").disable(),
    };
    gateway.explain("The router for peers that are not on that network.");

    if !service.is_one_network() {
        file.set(addresses::INSIDE_PREFIX, inside.network.to_string());
    }
    if service.targets.is_empty() {
        file.set(addresses::INSIDE_HOSTS, true)
            .explain("Peers reach the hosts of the inside network.");
    }
}

/// Writes the section of the only port, on an interface where the kernel has `address`.
pub(super) fn write_shared_interface(file: &mut Writer, name: &str, address: &str) {
    file.section(outside::SECTION);
    file.set(outside::DEVICE, name).explain("Serves both sides, and is shared with the kernel.");
    file.set(outside::ADDRESS, address).explain("This machine's own address.");
}

fn write_devices(file: &mut Writer, ports: &[String], member: &Member) {
    if let [only] = ports
        && is_interface_name(only)
    {
        let address = member.inside_address.map_or(member.address.ip(), Into::into);
        return write_shared_interface(file, only, &address.to_string());
    }

    let sides = [(outside::SECTION, outside::DEVICE), (inside::SECTION, inside::DEVICE)];
    for ((section, option), device) in sides.into_iter().zip(ports) {
        file.section(section);
        file.set(option, device.as_str());
    }
    if let Some(address) = member.inside_address {
        file.set(inside::ADDRESS, address.to_string()).explain("The source of health checks.");
        file.set(inside::KERNEL, "hfinside");
    }

    // CPU pinning matters only for physical NICs.
    if ports.first().is_some_and(|it| it.parse::<Device>().is_ok_and(|it| !it.is_virtual())) {
        file.section(dpdk::SECTION);
        file.set(dpdk::CPUS, Vec::<i64>::new())
            .explain("One CPU per worker, such as [2]. Empty means no pinning.");
    }
}

/// Writes `[tunnel]`, the connections and the targets.
fn write_traffic(file: &mut Writer, cluster: &str, service: &Service) {
    file.section(tunnel::SECTION);
    file.set(tunnel::FAIL_OPEN, true)
        .explain("If all targets fail their health checks, use them anyway.");

    for connection in &service.connections {
        file.section(connection::SECTION);
        file.set(connection::NAME, connection.name.as_str());
        file.set(connection::REMOTE_ID, peer::identity(cluster, connection))
            .explain("The peer's IKE identity.");
        file.set(connection::PSK_FILE, format!("{}.psk", connection.name))
            .explain("The file with the pre-shared key.");
        file.set(connection::REMOTE_TS, texts(&connection.inner))
            .explain("The peer's networks inside the tunnel.");
        if service.targets.is_empty() {
            file.set(connection::LOCAL_TS, texts([service.inside.network]))
                .explain("The networks that the peer reaches.");
        }
        if service.is_one_network() {
            file.set(connection::SOURCE_NAT, true).explain("Other hosts see the common address.");
        }
    }

    for target in &service.targets {
        file.section(target::SECTION);
        file.set(target::NAME, target.name.as_str());
        file.set(target::ADDRESS, target.address.to_string());
    }
}
