//! Parses `[member]` and `[cluster]`.

use super::{Offsets, SOCKET_BYTES_MAX, path_in, private_key};
use crate::read::{Section, parsed, text};
use crate::{Cluster, ClusterMember, Finalize, MEMBERS_MAX, Member, Role, Timing};
use holdfast_options::daemon as options;
use std::net::SocketAddr;
use std::path::Path;
use toml::de::DeValue;

const ROLES: &[(&str, Role)] = &[("full", Role::Full), ("witness", Role::Witness)];

pub(super) fn member(
    s: Section<'_, '_>,
    directory: &Path,
    places: &mut Offsets,
) -> Option<(Member, Role)> {
    let id = s.required_number(options::member::ID);
    let role = s.keyword(options::member::ROLE, ROLES).value;
    let data_dir = s.required(options::member::DATA_DIR, path_in(directory));
    let socket = s.get(options::member::SOCKET, |value| {
        let path = path_in(directory)(value)?;
        let length = path.as_os_str().len();
        if length > SOCKET_BYTES_MAX {
            return Err(format!("the path has {length} bytes, but a Unix socket path can have at most {SOCKET_BYTES_MAX}"));
        }
        Ok(path)
    });
    let socket_group = s.optional(options::member::SOCKET_GROUP, text).map(|at| at.value);
    let read_group = s.optional(options::member::READ_GROUP, text).map(|at| at.value);
    s.finish();
    let id = id?;
    places.member_id = id.offset;
    let (data_dir, socket) = (data_dir?.value, socket.value);
    Some((Member { id: id.value, data_dir, socket, socket_group, read_group }, role))
}

pub(super) fn cluster(
    s: Section<'_, '_>,
    own: Option<u64>,
    directory: &Path,
    places: &mut Offsets,
) -> Option<Cluster> {
    const TIMINGS: &[(&str, Timing)] =
        &[("default", Timing::Default), ("relaxed", Timing::Relaxed), ("brisk", Timing::Brisk)];
    const FINALIZES: &[(&str, Finalize)] =
        &[("by itself", Finalize::Automatic), ("by hand", Finalize::Manual)];
    let timing = s.keyword(options::cluster::TIMING, TIMINGS);
    let join = s.flag(options::cluster::JOIN);
    let level_max = s.optional_number(options::cluster::FEATURE_LEVEL_MAX).map(|at| at.value);
    let finalize = s.keyword(options::cluster::FINALIZE, FINALIZES).value;
    let ca = s.required(options::cluster::CA, path_in(directory));
    let certificate = s.required(options::cluster::CERTIFICATE, path_in(directory));
    let key = private_key(&s, options::cluster::KEY, directory);
    let mut members = Vec::new();
    for section in s.tables(options::cluster_member::SECTION, MEMBERS_MAX) {
        places.members.push(section.offset());
        let id = section.required_number(options::cluster_member::ID);
        let form = "an IP address with a port, such as 10.0.0.1:7000";
        let is_own = own.is_none() || id.as_ref().map(|it| it.value) == own;
        let socket = |value: &DeValue<'_>| {
            if is_own {
                places.machine.listener(form, value)
            } else {
                parsed::<SocketAddr>(form)(value)
            }
        };
        let address = section.required(options::cluster_member::ADDRESS, socket);
        let second_address = section.optional(options::cluster_member::SECOND_ADDRESS, socket);
        let second_address = second_address.map(|at| at.value);
        let role = section.keyword(options::cluster_member::ROLE, ROLES).value;
        let preference = section.number(options::cluster_member::PREFERENCE).value;
        section.finish();
        let (id, address) = (id?.value, address?.value);
        members.push(ClusterMember { id, address, second_address, role, preference });
    }
    s.finish();
    Some(Cluster {
        timing: timing.value,
        join,
        level_max,
        finalize,
        members,
        ca: ca?.value,
        certificate: certificate?.value,
        key: key?,
    })
}
