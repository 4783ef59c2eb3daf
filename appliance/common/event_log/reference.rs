//! Generates `docs/events.md`.
//!
//! The names, log levels and fields of events are read from the logging calls in the source code,
//! so an event cannot be added without a description here.

use crate::common::reference_pages::{cell, check};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The headings of the events reference page, each with the names and descriptions of its events.
const SECTIONS: &[(&str, &[(&str, &str)])] = &[
    (
        "Ownership, failover and switchover",
        &[
            (
                "ownership_taken",
                "This member has become the owner and now serves the common address. `previous` is the previous owner, if there was one, and `child_sas` is the number of Child SAs that were taken over.",
            ),
            ("ownership_lost", "This member is no longer the owner."),
            ("owner_changed", "Another member, `member`, has become the owner."),
            (
                "owner_failed",
                "The owner `member` has failed. `cause` is `died` (its guardian reported a crash), `disconnected` (its management connections closed) or `silent` (its heartbeats stopped). `detected_in_ms` is the time from its last message to the detection.",
            ),
            (
                "leader_changed",
                "The Raft leader has changed. `leader` is absent while there is no leader.",
            ),
            (
                "lease_regained",
                "The owner has regained its ownership lease and forwards traffic again.",
            ),
            (
                "no_successor",
                "No standby could take over the common address `address` immediately. `missing` gives the reason for each member.",
            ),
            (
                "successor_ready",
                "At least one standby is ready to take over again. `ready` is the number of ready standbys. The event repeats at most every ten seconds.",
            ),
            ("handover_started", "A switchover to member `to` has begun."),
            (
                "handover_done",
                "The switchover to member `to` has finished after `took_us` microseconds. For `passed_on_us` of these, this member forwarded frames to the new owner; `frames` is their number.",
            ),
            (
                "handover_failed",
                "The switchover to member `to` has failed. The message gives the reason.",
            ),
            (
                "direct_connections_reset",
                "The new owner's copy of the direct clients' NAT mappings was out of date, so it resets their connections rather than risk sending one client's data to another. `connections` is the number of open connections in that copy.",
            ),
            (
                "keys_spent",
                "The new owner cannot be sure that it has the latest state, for example after a power loss on all members or a restore from backup. It rekeys all Child SAs so that no sequence number is used twice.",
            ),
        ],
    ),
    (
        "BGP",
        &[
            (
                "bgp_up",
                "A [BGP session](routing.md) is established. `neighbor` is the name of the connection or of the inside neighbor. A failover does not cause this event.",
            ),
            (
                "bgp_down",
                "A BGP session has ended, or cannot be established. `reason` may quote the neighbor's shutdown message.",
            ),
            (
                "bgp_prefix_ignored",
                "An announced prefix was ignored because of a filter, a limit, an AS loop or a malformed UPDATE. The session stays up, and not every such prefix is logged.",
            ),
        ],
    ),
    (
        "Member health",
        &[
            (
                "member_unhealthy",
                "This member has detected a local [fault](failover.md#member-health).",
            ),
            ("member_recovered", "A local fault of this member has cleared."),
            (
                "stepped_down",
                "This member has stepped down as the leader because of a local fault, so that another member can take over.",
            ),
            (
                "machine_changed",
                "A shared interface has another IPv4 address, MAC address or MTU. `holdfastd` restarts, after a switchover if this member is the owner.",
            ),
            (
                "port_reopening",
                "The port on `side` has failed, and is being [repaired](networks.md#port-repair).",
            ),
            (
                "port_lost",
                "A NIC was removed, or reopening it has not helped. `holdfastd` exits, after a switchover if this member is the owner.",
            ),
            (
                "bond",
                "A link of the bond on `side` has gone up or down. `links` is a binary number with a 1 for each link that is up.",
            ),
            (
                "disk_short",
                "The data directory has too little free space for the next snapshots of the replicated log.",
            ),
            ("disk_well", "The data directory has enough free space again."),
            (
                "long_turn",
                "One iteration of the controller thread took unusually long. If `worked_us` (CPU time) is much smaller than `took_us`, the thread was waiting for a CPU or the machine was paused.",
            ),
            (
                "second_way",
                "The second management link to `member` has come up (info) or failed (warn), or this member cannot listen on its own second address (error).",
            ),
            (
                "path_mtu",
                "The management path to `member` silently drops large packets, so replication uses small packets (warn), or it carries large packets again (info).",
            ),
            (
                "waiting",
                "An address, an interface, a NIC or another member is missing and is tried again, or what was missing has appeared.",
            ),
            (
                "peer_message_refused",
                "A message from member `from` was rejected. The event concerns cluster members, not IKE peers.",
            ),
        ],
    ),
    (
        "Tunnels and authentication",
        &[
            ("sa_established", "A Child SA was established. `spi` is its inbound SPI."),
            ("sa_removed", "A Child SA was removed."),
            (
                "sa_renewing",
                "A Child SA is being rekeyed after a failover, for example because its connection has `replay_sync = false`. `urgent` is true if the peer is sending sequence numbers that the previous owner may already have accepted.",
            ),
            (
                "sas_ordered",
                "SAs were closed or rekeyed at an operator's request. `left` is the number of exchanges that had not begun when the owner changed.",
            ),
            ("sequence_end", "A Child SA has used up its sequence numbers and must be rekeyed."),
            (
                "volume_spent",
                "A Child SA has reached its lifetime in bytes or packets, and carries no more traffic until it is rekeyed.",
            ),
            ("dialled", "A connection that Holdfast initiated is up."),
            (
                "not_dialled",
                "Holdfast could not initiate a connection. The event is repeated only when the reason changes.",
            ),
            (
                "peer_refused",
                "A peer could not connect, or was refused part of what it requested. `holdfast refusals` shows the details. At most 60 of these events are reported in a minute.",
            ),
            (
                "access_denied",
                "The access rules have denied the packet `flow` from the peer `identity`. Each peer has its own rate limit.",
            ),
            (
                "tunnel_probe_failed",
                "The [`probe_host`](peers.md#probing-a-tunnel) of `connection` no longer answers.",
            ),
            ("tunnel_probe_answered", "That host answers again."),
            (
                "key_read",
                "A connection has a previous pre-shared key, or its key can be interpreted in several ways, and a peer authenticated with the interpretation in `reading`.",
            ),
            (
                "eap_tls",
                "A user's EAP-TLS login was rejected (info), or EAP-TLS cannot be used with the configured certificates (error).",
            ),
            (
                "radius",
                "A RADIUS request could not be created or sent, or an accounting message was not acknowledged (reported at most once a minute) or was dropped because too many are waiting.",
            ),
            (
                "radius_disconnect",
                "A RADIUS Disconnect-Request was carried out, refused or dropped, or its port could not be opened. Each reason for a drop is reported at most once a minute.",
            ),
        ],
    ),
    (
        "Targets and networks",
        &[
            (
                "target_up",
                "A target answers ARP or neighbour discovery from the MAC address `mac`.",
            ),
            ("target_down", "A target no longer answers ARP or neighbour discovery."),
            (
                "check",
                "The health check of `target` has begun to fail (warn) or passes again (info). With `service`, the check is that of this service. Without `target`, a local fault prevents this member from running health checks (warn), or that fault has cleared (info).",
            ),
            (
                "target_standing",
                "The reported health or load of a target has changed. `open` says whether the target gets new flows, and `quarters` is its effective weight in quarters of the configured weight.",
            ),
            (
                "service_check",
                "A target has begun (`passes` is true) or ceased to pass the health check of the service `service`.",
            ),
            ("target_silent", "A target [accepts no TCP handshakes](targets.md#silent-targets)."),
            ("target_silent_ended", "A target no longer counts as silent."),
            ("target_draining", "A target has started (`draining` is true) or stopped draining."),
            (
                "target_vacated",
                "Flows are moved off a target because it is unreachable, its service is down or its drain deadline has passed.",
            ),
            ("target_acknowledged", "The agent on a target has acknowledged the owner of `epoch`."),
            (
                "target_refused",
                "The agent on a target has rejected the owner of `epoch`, because it knows the later epoch `known_epoch`.",
            ),
            (
                "fail_open",
                "Every target fails its health check, so [all targets get new flows](services.md).",
            ),
            ("fail_open_ended", "New flows no longer go to unhealthy targets."),
            (
                "nat_ports_exhausted",
                "A peer's new flows are dropped, because its NAT address is full or its user has its [share of the ports](limits.md#nat-ports). Each cause is reported at most once a minute.",
            ),
            (
                "flow_table_full",
                "The flow table of a worker is full and has evicted an established TCP flow. Increase `dpdk.flows`. The event is reported at most once a minute.",
            ),
            (
                "address_conflict",
                "Two hosts answer for the address of a target or next hop. Holdfast uses `mac` and ignores `other_mac`.",
            ),
            (
                "address_claimed",
                "Another host, with the MAC address `by`, claims the common address, the inside address or an address of this member.",
            ),
            (
                "route",
                "A route or the address of a kernel interface could not be set or checked, or the address was removed by another program and has been restored.",
            ),
        ],
    ),
    (
        "Configuration and logging",
        &[
            (
                "configuration",
                "This member uses a new `revision` of the configuration, or has submitted the changes in its file (info). A warning names a questionable or unapplied setting. An error means that this member's file was rejected, or that this member cannot use the cluster-wide configuration and therefore cannot take over.",
            ),
            (
                "certificates",
                "This member has reread its cluster certificates (info), or has rejected them and keeps the previous certificates (error).",
            ),
            (
                "crl_updated",
                "This member uses a new CRL of the CA `ca`, which the owner has downloaded from `url`. `revoked` is the number of certificates that the CRL revokes.",
            ),
            (
                "crl_download_failed",
                "The owner got no current CRL of the CA `ca` from `url`. The message gives the reason. The last downloaded CRL stays in use, and the owner tries again.",
            ),
            (
                "socket_group",
                "The system group `group` could not be given access to the control socket.",
            ),
            ("log_level", "The log level was set to `filter` for `seconds` seconds."),
            (
                "journal_blocked",
                "The journal does not accept [audit or session records](audit.md). The member keeps them and tries again every second.",
            ),
            (
                "session_records_missed",
                "This member's journal lacks `missing` [session records](audit.md#completeness), because the member was down or its journal was blocked for too long.",
            ),
            (
                "log_lines_left_out",
                "Log lines were dropped because the journal, or another reader of the log, was too slow. `lines` is their number.",
            ),
            (
                "more_of_a_kind",
                "Similar events came too fast to be reported individually. `left_out` is the number of omitted events, and the message quotes the last.",
            ),
            (
                "member",
                "Any other event, such as a lost ownership lease, a change of the cluster's members or a peer that has moved to a new address. The message gives the details.",
            ),
        ],
    ),
    (
        GUARDIAN,
        &[
            ("watching", "The guardian has begun to watch a `holdfastd` process."),
            (
                "connected",
                "The guardian has connected to `member` and can report a crash to that member.",
            ),
            (
                "died",
                "The watched `holdfastd` process has ended, and the guardian reports this to the other members.",
            ),
            (
                "silent",
                "The guardian will not report a crash. The message gives the reason and the fix.",
            ),
        ],
    ),
];

const GUARDIAN: &str = "Guardian";

const GUARDIAN_NOTE: &str = "\
The guardian (crash monitor) is a separate process. Its events appear only in its own log, not in `holdfast events`,
and they do not run hooks.

";

const INTRODUCTION: &str = "\
# Events

An event is a log line that has an `event` field. Event names and field names do not change between releases, so
scripts and alerts can rely on them. The message text may change.

Each member reports its own events in three places:

* The log of `holdfastd`. See [Monitoring](monitor.md).
* `holdfast events`, which shows the latest events since the daemon started. `holdfast events --follow --json` prints
  one JSON object per line.
* Hooks, which `holdfast-hooks` runs for every event. See [Operations](operate.md).

During a burst, such as a failover with thousands of SAs, only the first events of each kind in a second are reported.
A `more_of_a_kind` event counts the rest.

## JSON format and hook variables

A hook receives the event as one line of JSON on its standard input.

| JSON field | Hook variable | Description |
|---|---|---|
| `event` | `HOLDFAST_EVENT` | The name of the event. |
| `epoch` | `HOLDFAST_EPOCH` | The epoch of the owner known to this member, or 0 if there is no owner. |
| `number` | | The sequence number of the event, counted from 1 since the daemon started. |
| `unix_ms` | | The time, in milliseconds since the Unix epoch. |
| `level` | | The log level: `error`, `warn` or `info`. |
| `message` | | A description for people to read. |
| `fields` | | The fields listed below, all as strings. A field is absent where it does not apply. |
| | `HOLDFAST_SOCKET` | The path of the daemon's control socket. |
| | `HOLDFAST_ROLE` | `owner` or `standby` for an event that names the member's role, and otherwise empty. |
| | `HOLDFAST_ADDRESSES` | All floating addresses, including those for NAT, separated by spaces. |
| | `HOLDFAST_MEMBER_ADDRESS` | This member's `outside.address`, if it has one. |

Hooks also receive the event `state` after the hook runner or the daemon has started, when a change of role was
missed, and when the floating addresses change. Its fields are `role`, `member`, `owner`, `common_address`,
`further_common_addresses`, `floating_addresses` and `member_address`. Only a hook that asks for it receives
[`standby_check`](operate.md#standby-checks), which has no fields and the role `standby`. The same holds for
`owner_check`, with the role `owner`.

In the tables, `member`, `leader`, `previous`, `from` and `to` are member IDs. `target` and `target_name` are the
configured name of a target, and `target_id` is a hash of that name. In JSON log lines, read `target_name`, because
the key `target` there holds the name of the module that wrote the line.
";

/// The log levels and fields with which the code emits one event.
#[derive(Debug, Default, PartialEq, Eq)]
struct Emitted {
    levels: BTreeSet<&'static str>,
    fields: BTreeSet<String>,
}

/// Splits the text after a macro's opening parenthesis into the macro's arguments.
fn arguments(text: &str) -> Vec<&str> {
    let (mut found, mut start, mut depth) = (Vec::new(), 0, 0);
    let (mut in_string, mut escaped) = (false, false);
    for (at, character) in text.char_indices() {
        match character {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => in_string = !in_string,
            _ if in_string => {}
            ',' | ')' if depth == 0 => {
                found.push(text[start..at].trim());
                start = at + 1;
                if character == ')' {
                    break;
                }
            }
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    found
}

/// Collects the `tracing` events that one source file emits, apart from those in its unit tests.
fn scan(source: &str, events: &mut BTreeMap<String, Emitted>) {
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut calls = 0;
    for level in ["error", "warn", "info"] {
        for call in source.split(&format!("{level}!(")).skip(1) {
            // The fields come before the message.
            let fields = arguments(call).into_iter().take_while(|it| !it.starts_with('"'));
            let fields = fields.map(|it| it.split_once(" = ").unwrap_or((it, "")));
            let mut fields: BTreeMap<_, _> =
                fields.map(|(name, value)| (name.trim_start_matches(['%', '?']), value)).collect();
            let Some(name) = fields.remove("event") else { continue };
            assert!(name.starts_with('"'), "the name of an event must be a literal: {name}");
            let event = events.entry(name.trim_matches('"').to_owned()).or_default();
            event.levels.insert(level);
            event.fields.extend(fields.into_keys().map(str::to_owned));
            calls += 1;
        }
    }
    let names = source.matches("event = \"").count();
    assert_eq!(calls, names, "an event is emitted in an unknown way in:\n{source}");
}

fn scan_directory(directory: &Path, events: &mut BTreeMap<String, Emitted>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|stem| stem == "tests")
            || path.ends_with("event_log/reference.rs")
        {
            continue;
        }
        if path.is_dir() {
            scan_directory(&path, events);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            scan(&fs::read_to_string(&path).unwrap(), events);
        }
    }
}

#[test]
fn the_events_reference_page_is_current_and_complete() {
    let mut emitted = BTreeMap::new();
    scan_directory(&Path::new(env!("CARGO_MANIFEST_DIR")).join("appliance"), &mut emitted);
    let mut page = INTRODUCTION.to_owned();
    for (heading, events) in SECTIONS {
        let note = if *heading == GUARDIAN { GUARDIAN_NOTE } else { "" };
        page += &format!(
            "\n## {heading}\n\n{note}| Event | Log level | Fields | Description |\n|---|---|---|---|\n"
        );
        for (name, description) in *events {
            let event = emitted.remove(*name).unwrap_or_else(|| panic!("no code emits {name}"));
            let levels = Vec::from_iter(event.levels).join(", ");
            let fields = Vec::from_iter(event.fields.iter().map(|it| format!("`{it}`"))).join(", ");
            page += &format!("| `{name}` | {levels} | {fields} | {} |\n", cell(description));
        }
    }
    assert!(emitted.is_empty(), "describe these events in SECTIONS: {emitted:?}");
    check("events.md", &page);
}

#[test]
fn source_scan_finds_the_log_levels_and_fields_of_a_tracing_event() {
    let source = r#"
        tracing::warn!(event = "new", %error, size = f(a, b), "a \"text\", (with {}", extra);
        tracing::info!(member, "not an event");
        tracing::error!(
            event = "new",
            ?peer,
            "{event}"
        );"#;
    let mut events = BTreeMap::new();
    scan(source, &mut events);
    let fields = ["error", "peer", "size"].map(str::to_owned).into();
    let expected = Emitted { levels: ["error", "warn"].into(), fields };
    assert_eq!(events, BTreeMap::from([("new".to_owned(), expected)]));
}
