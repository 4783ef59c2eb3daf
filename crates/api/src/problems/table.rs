//! Every problem and notice of `holdfast status`. A released code never changes its meaning.
//!
//! An entry has the code, the arguments of its constructor, the argument that is its subject, the
//! message and the suggested fix. If the message does not explain the code, a comment does so on the
//! reference page.

use crate::Problem;
use std::fmt::Display;

problems! {
    PortDown = port_down(side) about side:
        "the {side} port has no link",
        "check the cable, the switch port and the NIC driver";
    WorkerStalled = worker_stalled(worker) about worker:
        "worker {worker} has stopped polling",
        "check whether another process uses the worker's CPU, then restart this member";
    WaitingToJoin = waiting_to_join():
        "this member is waiting to join and has not heard from the cluster yet",
        "run `holdfast cluster add` or `holdfast cluster replace` on an existing member, and check the members' addresses";
    MemberTooOld = member_too_old(member, level) about member:
        "member {member} is refused, because its release supports only feature level {level}",
        "upgrade all members to 0.3.0 first, or stop all members and start them with the new release";
    MigrationWaiting = migration_waiting(level):
        "this member cannot serve until the cluster's data is migrated from feature level {level}",
        "start all members with this release and without `finalize = \"by hand\"`, or run `holdfast cluster finalize` on the leader; to keep the tunnels up, run 0.3.0 and finalize that upgrade first";
    MemberRemoved = member_removed():
        "this member was removed from the cluster",
        "stop the daemon on this member";
    /// The keys that a revoked member knew are still being replaced.
    RevocationRecovery = revocation_recovery(what):
        "{what}",
        "wait; `holdfast cluster revoke ID` shows the progress and the result";
    OwnerProblem = owner_problem(problem, member) about member:
        "the owner reports: {problem}",
        "run `holdfast status` on member {member}";
    SasLoading = sas_loading(sas):
        "the new owner still has {sas} to load from the replicated state",
        "no action is needed; wait for loading to finish";
    /// Every reachable, undrained target fails its health check, and all of them get new flows.
    FailingOpen = failing_open(what):
        "{what}",
        "fix the services, or the health check if it is wrong";
    RoutedTargetDown = routed_target_down(target, address) about target:
        "target {target} ({address}) is behind a router, and is down because its agent is not connected",
        "start the target and its agent, or check the management network";
    TargetDown = target_down(target, address, protocol) about target:
        "target {target} ({address}) does not answer {protocol}",
        "start the target, or check the inside network";
    ConfigUnusable = config_unusable(reason):
        "this member cannot use the cluster's configuration: {reason}",
        "fix the cluster-wide configuration, or fix this member's local file and restart the member";
    ConfigUnconfirmed = config_unconfirmed(note):
        "the cluster-wide configuration is not confirmed yet: {note}",
        "run `holdfast config confirm` to keep this configuration on all members, or `holdfast config apply FILE` to replace it";
    ConfigNeedsRestart = config_needs_restart(sections):
        "{sections} changed, but this member uses the previous values until it is restarted",
        "restart the standbys one by one, then run `holdfast switchover` and restart the previous owner";
    PossibleReplays = possible_replays(sas):
        "packets of {sas} are dropped as possible replays after the failover, because the peer refuses a rekey",
        "no action is needed; traffic resumes when the peer's sequence numbers pass those that the previous owner may have accepted";
    TargetUnacknowledged = target_unacknowledged(target, flows) about target:
        "target {target} ({flows}) has not acknowledged the owner: its agent has not answered the announcement of the current owner",
        "run `holdfast-target status` on the target";
    TargetRefusesOwner = target_refuses_owner(target, epoch) about target:
        "target {target} refuses this member as the owner, because its agent has already acknowledged the owner with epoch {epoch}",
        "run `holdfast cluster status` on the other members to see which member is the owner";
    TargetCheckFailed = target_check_failed(target) about target:
        "target {target} fails its health check",
        "run `holdfast service list` to see why the check fails";
    AgentUnhealthy = agent_unhealthy(target) about target:
        "the agent on target {target} reports that the target's services do not answer, or that the target has no route for replies to the peers",
        "run `holdfast-target status` on the target";
    OwnerWithoutLease = owner_without_lease(fix):
        "the owner has no ownership lease and forwards no traffic",
        "{fix}";
    LeaderWithoutLease = leader_without_lease(fix):
        "this member is the leader but cannot get the ownership lease",
        "{fix}";
    NoLeader = no_leader(fix):
        "the cluster has no leader",
        "{fix}";
    StandbyTooFar = standby_too_far(member, reason, fix) about member:
        "member {member} could not keep the ownership lease if it took over in a failover: {reason}",
        "{fix}";
    RekeyFailed = rekey_failed(sas):
        "{sas} could not be rekeyed after the failover",
        "find the affected peers with `holdfast sa list`, and check their logs";
    RekeyPending = rekey_pending(sas):
        "{sas} must still be rekeyed after the failover",
        "no action is needed; wait for rekeying to finish";
    ConfigDiffers = config_differs(setting, member) about member:
        "{setting} differs between member {member} and this member",
        "run `holdfast config apply FILE` to give all members the same configuration; set `timing` in each member's file; a change of `timing` or [addresses] also needs a restart";
    ConfigEntryMissing = config_entry_missing(setting, member) about member:
        "{setting} is missing from the configuration of member {member}",
        "run `holdfast config apply FILE` to give all members the same configuration; a change of `timing` or [addresses] also needs a restart";
    ConfigEntryExtra = config_entry_extra(setting, member) about member:
        "{setting} is configured on member {member} but not on this member",
        "run `holdfast config apply FILE` to give all members the same configuration; a change of `timing` or [addresses] also needs a restart";
    MoreConfigDifferences = more_config_differences(member, more, section) about member:
        "member {member} has {more} in {section}",
        "run `holdfast config apply FILE` to give all members the same configuration; a change of `timing` or [addresses] also needs a restart";
    OneFullMember = one_full_member():
        "the cluster has only one full member, and a witness cannot take over",
        "add a full member with `holdfast cluster invite`";
    TwoMembers = two_members():
        "the cluster has only two members, so a planned switchover is possible, but an automatic failover is not",
        "add a witness on a third machine with `holdfast cluster invite --witness`; until then, run `holdfast cluster promote` on the standby if the owner fails";
    SharedMachine = shared_machine(members, reason):
        "{members} share a machine, whose loss would stop the cluster ({reason})",
        "move one of the members that share an IP address to a machine of its own";
    NoStandbyReady = no_standby_ready(common, reason):
        "no standby is ready to take over {common} ({reason})",
        "repair the members and the management links that the problem names; see `holdfast cluster status`";
    /// No standby is ready, but only because their `[addresses]` differ from the owner's. A switchover is possible.
    StandbyAddressesDiffer = standby_addresses_differ(common, reason):
        "no standby is ready to take over {common} ({reason})",
        "after a change of [addresses], run `holdfast switchover` and restart the previous owner; otherwise correct the standbys' files";
    MemberIndispensable = member_indispensable(member, reason) about member:
        "the loss of member {member} would stop the cluster ({reason})",
        "repair the members and the management links that the problem names; see `holdfast cluster status`";
    NoRedundancy = no_redundancy():
        "the cluster has only one member, and so no redundancy",
        "add two members, or a member and a witness, with `holdfast cluster invite`";
    MemberUnstable = member_unstable(member, times, minutes) about member:
        "member {member} was lost from the cluster {times} times in the last {minutes} minutes",
        "look for crashes in that member's log, and check its replication link";
    MemberNotConnected = member_not_connected(member) about member:
        "member {member} is not connected",
        "start that member, or check that its management address is reachable";
    MemberBehind = member_behind(member) about member:
        "member {member} is behind: it is not storing the replicated log entries that the leader sends",
        "check that member's disk, and check its replication link for loss and a wrong MTU";
    NetworkSilent = network_silent(side) about side:
        "no member gets a reply to its probes on the {side} network",
        "check the switch and the VLAN of that network";
    GatewaySilent = gateway_silent():
        "the outside gateway does not answer any member",
        "check the gateway and its link";
    NetworkDropsLargeFrames = network_drops_large_frames(side) about side:
        "full-size frames do not pass between members on the {side} network",
        "check the MTU of the members' switch ports";
    MemberUnknownFault = member_unknown_fault(member) about member:
        "member {member} is unhealthy: it runs a newer release and reports a fault that this release does not know",
        "run `holdfast status` on that member";
    MemberPortDown = member_port_down(member, side) about member:
        "member {member} is unhealthy: its {side} port has no link",
        "check that member's cable, switch port and NIC driver";
    MemberWorkerStalled = member_worker_stalled(member) about member:
        "member {member} is unhealthy: a worker has stopped polling",
        "check whether another process uses the worker's CPU, then restart that member";
    /// Nothing answers a member's probes on one network.
    MemberProbesUnanswered = member_probes_unanswered(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "check the member's switch port, VLAN and NIC on that network";
    /// A member reaches other members on one network, but no hosts.
    MemberHostsUnreachable = member_hosts_unreachable(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "check the uplink and the filters of the member's switch";
    /// A member loses full-size frames.
    MemberLosesLargeFrames = member_loses_large_frames(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "check the MTU of the member's switch port";
    /// A member loses some of its probes on every path.
    MemberLosesFrames = member_loses_frames(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "check the member's cable, transceiver and switch port for errors";
    /// A queue of a member's NIC does not work.
    MemberQueueStalled = member_queue_stalled(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "the member reopens the port by itself; if the problem returns, check the NIC's driver messages and flow control";
    BondDegraded = bond_degraded(member, link) about member:
        "a bond of member {member} has lost its link {link}, and with it redundancy",
        "check that link's cable, NIC and switch port";
    /// A member's disk is stalled or very slow.
    MemberDiskStalled = member_disk_stalled(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "check the disk that holds the member's data_dir";
    /// A member could not commit log entries or keep the ownership lease.
    MemberReplicationFailed = member_replication_failed(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "check the member's replication link for delay, loss and a wrong MTU";
    /// A member has no BGP session.
    MemberBgpDown = member_bgp_down(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "check the routing daemon on the member and on its router";
    /// Health checks of targets fail on one member.
    MemberChecksFailed = member_checks_failed(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "look for event=\"check\" in the member's log, and check its firewall and its routes to the targets (a target behind a router needs one)";
    /// A member is short of file descriptors.
    MemberOutOfDescriptors = member_out_of_descriptors(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "raise the member's limit on open files (LimitNOFILE)";
    /// An address of the cluster belongs to another member's machine.
    MemberCannotUseAddress = member_cannot_use_address(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "set `addresses.common` and any `nat.addresses` to unused addresses with `holdfast config apply FILE`";
    /// A member runs no hook that moves the addresses.
    MemberWithoutHook = member_without_hook(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "install /etc/holdfast/hooks.d/move-address on the member, and start holdfast-hooks";
    /// A member's hook did not move the addresses.
    MemberHookFailed = member_hook_failed(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "see `journalctl -u holdfast-hooks` on the member; after the fix, restart a standby or wait 5 minutes";
    /// A member has not received the log key.
    MemberWithoutLogKey = member_without_log_key(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "start another full member that has run before; if none is left, see `holdfast cluster force-quorum --help`";
    /// Agents of targets are not connected to a member.
    MemberWithoutAgents = member_without_agents(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "check `listen` in the member's [targets], and its firewall";
    AddressNotMoved = address_not_moved(address) about address:
        "the hook has not yet moved {address} to the owner",
        "wait for the hook, or see `journalctl -u holdfast-hooks` on the owner";
    OwnerNotProbed = owner_not_probed(port):
        "the owner has not yet passed a probe of the load balancer",
        "wait for the next probe, or give the load balancer an HTTP probe for /owner on port {port}";
    /// A load balancer has not probed a member for 20 s, or a standby since its start.
    MemberNotProbed = member_not_probed(member, fault) about member:
        "member {member} is unhealthy: {fault}",
        "add the machine to the load balancer's backends, and let its HTTP probes for /owner through all firewalls to `addresses.probe_port` (7002 by default)";
    PeersUseOwnAddress = peers_use_own_address(address, common) about address:
        "peers connect to this machine's own address {address}, which does not float",
        "point the public address at {common}, unless a hook moves it in a failover; behind a NAT router, then run `holdfast switchover` and clear the router's NAT states";
    CommonAddressFixed = common_address_fixed(address, member) about address:
        "the common address {address} belongs to the machine of member {member}, so it cannot float and no other member can take over",
        "set `addresses.common` and any `nat.addresses` to unused addresses with `holdfast config apply FILE`";
    DeltaCrlMissing = delta_crl_missing(issuer):
        "the CRL of {issuer} in crl_file may be outdated: its delta CRL is missing",
        "append the delta CRL to crl_file, or add the URL of the base CRL to crl_url";
    CrlUpdateFailed = crl_update_failed(kind, ca, url, reason, kept, fix) about ca:
        "cannot update the {kind} of CA {ca} from {url}: {reason}; {kept}",
        "{fix}";
    CrlNotDownloaded = crl_not_downloaded(kind, ca, url, fix) about ca:
        "the {kind} of CA {ca} has not been downloaded from {url} yet",
        "{fix}";
    /// The CRL from a distribution point that certificates name is missing or outdated. Logins
    /// continue, so this is a notice.
    CrlPointUnavailable = crl_point_unavailable(ca, place, reason, effect) about ca:
        "CA {ca} has no current CRL from {place}: {reason}; {effect}",
        "let every member reach the CRL's server and run `holdfast crl refresh`, or set crl_url in the [[ca]] section to another URL of the CRL, or to [] to check no revocations";
    /// The certificates of a CA name more CRL distribution points than Holdfast uses. This is a notice.
    CrlPointsExceeded = crl_points_exceeded(ca, limit) about ca:
        "the certificates of CA {ca} name more than {limit} CRL distribution points, so some revoked certificates can log in",
        "set crl_url in the [[ca]] section to the URLs of the CA's complete CRLs, or give each issuing CA a section of its own";
    ChildSaMissing = child_sa_missing(connection, lack) about connection:
        "connection {connection} has {lack}",
        "see `holdfast connection list`; check that the peer is reachable, and compare its subnets and proposals with the connection's";
    MoreChildSasMissing = more_child_sas_missing(more):
        "Child SAs are missing in {more}",
        "see `holdfast connection list`; check that the peer is reachable, and compare its subnets and proposals with the connection's";
    PeersUnresponsive = peers_unresponsive(connections):
        "tunnels are down because their peers do not answer: {connections}",
        "find the peers with `holdfast sa list --where state=unresponsive`, and check their lines";
    /// A partner's tunnel carries nothing in one direction, so TCP handshakes or pings go unanswered.
    /// This is a notice.
    TunnelOneWay = tunnel_one_way(connection, what, cause) about connection:
        "connection {connection}: {what}; probably {cause}",
        "compare the counters in `holdfast connection show` with the partner's";
    /// The `probe_host` of a connection does not answer. This is a notice.
    TunnelProbeFailed = tunnel_probe_failed(connection, host) about connection:
        "connection {connection} is not up, because its probe host {host} does not answer",
        "check that the host runs and answers pings from `probe_source`, and that ESP passes in both directions";
    /// The certificate with which a partner has logged in expires soon. This is a notice.
    PartnerCertificateExpiring = partner_certificate_expiring(connection, expires) about connection:
        "the certificate of the partner of connection {connection} {expires}",
        "ask the partner to renew the certificate; the notice ends when the partner logs in with the new one";
    /// Some RADIUS server fails for a member that has another one. This is a notice.
    RadiusServerFailed = radius_server_failed(server, what, members, fix) about server:
        "RADIUS server {server} {what} {members}",
        "{fix}";
    /// The owner has no RADIUS server that works.
    RadiusDown = radius_down(servers, fix):
        "RADIUS users cannot log in: {servers}",
        "{fix}";
    /// A standby has no RADIUS server that works.
    MemberWithoutRadius = member_without_radius(member, servers, fix) about member:
        "RADIUS users could not log in after a failover to member {member}: {servers}",
        "{fix}";
    /// A member's maintenance was announced. This is a notice.
    MemberInMaintenance = member_in_maintenance(member, minutes) about member:
        "member {member} is in maintenance for {minutes}, during which its absence pages nobody",
        "run `holdfast cluster maintenance {member} --end` when the work is done";
    /// The DNS resolver gives no answer about a peer's name.
    ResolverFailed = resolver_failed(what):
        "{what}",
        "check the DNS servers in /etc/resolv.conf, and run `getent ahosts NAME` on this member";
    /// A peer's DNS name has no usable address.
    PeerNameUnknown = peer_name_unknown(what):
        "{what}",
        "check the name in `remote_addresses`, and run `getent ahosts NAME` on this member";
    DuplicateIkeSas = duplicate_ike_sas(connection, count) about connection:
        "connection {connection} keeps {count} IKE SAs instead of one, because its peer initiates again whenever the gateway closes a duplicate",
        "traffic is not affected; to have one IKE SA, stop the peer from initiating after a Delete (strongSwan: close_action) and close one with `holdfast sa close`";
    MoreDuplicateIkeSas = more_duplicate_ike_sas(more):
        "the gateway keeps duplicate IKE SAs for {more}",
        "traffic is not affected; to have one IKE SA, stop the peer from initiating after a Delete (strongSwan: close_action) and close one with `holdfast sa close`";
    MarksLoading = marks_loading():
        "the new owner is still reading the inbound sequence numbers",
        "if this lasts, check the management network and the members' CPU load";
    MarksStalled = marks_stalled():
        "inbound traffic has stopped, because no majority confirms its sequence numbers",
        "if this lasts, check the management network and the members' CPU load";
    MemberNotRegistered = member_not_registered(member) about member:
        "member {member} is not registered yet: it has no copy of the inbound sequence numbers",
        "start that member if it is down; otherwise check the management network";
    MarksSlow = marks_slow(time):
        "inbound packets wait {time} ms for a majority of the members",
        "keep a majority of the members close together, or set `replay_sync = false` for sites that accept a rekey after a crash";
    MarksLackCpu = marks_lack_cpu():
        "the owner's CPU collects the sequence numbers of inbound packets too slowly",
        "use a faster CPU, or move some of the peers to another cluster";
    MarksLackBandwidth = marks_lack_bandwidth():
        "the management network or another member takes the sequence numbers of inbound packets too slowly",
        "give the management network more bandwidth, and check the other members' CPU load";
    /// The NAT addresses have no free ports.
    NatPortsExhausted = nat_ports_exhausted(what):
        "{what}",
        "add an address to `nat.addresses`, or widen `nat.host_ports` to 10000-29999 if the address is this machine's own";
    KernelPortsTaken = kernel_ports_taken(address, count) about address:
        "nat.host_ports leaves this machine only {count} ports for its own connections from {address}",
        "set `nat.host_ports` to a range outside net.ipv4.ip_local_port_range, usually 10000-29999";
    KernelSetupFailed = kernel_setup_failed(interface, error) about interface:
        "the machine is not fully set up for sharing {interface}: {error}",
        "check that the kernel can load its modules, such as those of nftables, and that the disk has room";
    PoolOverlapsSubnet = pool_overlaps_subnet(subnet) about subnet:
        "a pool overlaps this machine's subnet {subnet}, so peers and hosts can have the same address",
        "change the addresses of the pool or of that subnet";
    /// The kernel cannot forward IPv6 for single interfaces, as before Linux 6.17. This is a notice.
    Ipv6NotForwarded = ipv6_not_forwarded(interface) about interface:
        "peers do not reach the IPv6 networks on {interface}, because this machine does not forward IPv6",
        "upgrade to Linux 6.17, or set `net.ipv6.conf.all.forwarding = 1`; that makes the machine a router, so first set its firewall, and accept_ra = 2 on interfaces that need router advertisements";
    LroEnabled = lro_enabled(interface) about interface:
        "{interface} refuses to turn off a receive offload (LRO or GRO), so downloads through tunnels can stall",
        "turn off LRO or receive segment coalescing in the hypervisor, or use another NIC model";
    /// A peer has used up its share of the NAT ports.
    NatShareExhausted = nat_share_exhausted(what):
        "{what}",
        "find out why the peer has so many flows; with more `nat.addresses` or wider `nat.host_ports`, the shares are larger";
    /// Another host answers for the address of a neighbor that has stopped answering.
    AddressTakenOver = address_taken_over(what):
        "{what}",
        "start the host that stopped answering; or, if the address has moved on purpose to the host that now gets the traffic, announce the address from that host (arping -U)";
    /// Two hosts answer for a neighbor's address.
    AddressConflict = address_conflict(what):
        "{what}",
        "remove the address, or proxy ARP for it, from the wrong host; on a host with two NICs in this network set arp_ignore=1";
    AddressProbing = address_probing(address) about address:
        "this member is checking that no other host has {address}",
        "no action is needed; the check takes less than a second once the port has a link";
    AddressInUse = address_in_use(address, mac) about address:
        "the gateway does not serve, because the host with MAC address {mac} has its address {address}",
        "if that host is the current gateway, stop this member; otherwise change the address, or free it and restart holdfastd; for an ARP proxy, set `addresses.conflict_probes = false`";
    FloatingAddressConflict = floating_address_conflict(address, mac) about address:
        "the host with MAC address {mac} also has the floating address {address}",
        "remove the address from that host; for an ARP proxy, set `addresses.conflict_probes = false`";
    IkeNotServed = ike_not_served(source, destination, interface) about destination:
        "an IKE request from {source} arrived at {destination} on {interface}, where the gateway does not listen",
        "if that is your peer, let it reach the common address through the outside interface; to move a single gateway to another address of that interface, set `address` in [outside] and restart holdfastd";
    MemberAddressConflict = member_address_conflict(address, mac) about address:
        "the host with MAC address {mac} has claimed the member's own address {address} within the last minute",
        "give that host or the member another address";
    PathFailed = path_failed(host, source):
        "{host} does not answer {source}, which peers use, but answers the machine's own address",
        "check the routes, NAT rules and filters for that address; if this is intended, set `addresses.path_tests = false`";
    NatPortsBlocked = nat_ports_blocked(host, address, ports) about address:
        "{host} answers port 500 of {address}, but not the NAT ports {ports}, which peers use",
        "let every firewall on the way pass TCP and UDP replies to these ports; on a machine's own address, `nat.host_ports` selects other ports";
    DnsServersSilent = dns_servers_silent(pool, servers) about pool:
        "no DNS server of pool {pool} answers any more: {servers}",
        "check the uplink and these servers, or give the pool other servers";
    TestHostsSilent = test_hosts_silent(hosts):
        "no host in addresses.path_test_hosts answers any more: {hosts}",
        "check the uplink and these hosts, or name other hosts";
    NoEspReceived = no_esp_received():
        "tunnels are up, but no ESP packet arrives from any peer",
        "unless the peers are idle, let every firewall on their way pass IP protocol 50 and UDP ports 500 and 4500";
    PathUnverified = path_unverified(hosts):
        "the peers' path is unverified: every test is ignored or refused by {hosts}",
        "check that host and its firewall; to stop the tests, set `addresses.path_tests = false`";
    Ipv6PathUntested = ipv6_path_untested(router) about router:
        "the gateway has no IPv6 router, so peers' IPv6 goes to the IPv4 router {router}, and no test shows that it passes",
        "give the shared interface an IPv6 default route, set `addresses.inside_gateway_ipv6`, or add an IPv6 host to `addresses.path_test_hosts`";
    RouterUnresolved = router_unresolved(address) about address:
        "the router {address} does not answer ARP or neighbour discovery, so peers reach nothing behind it",
        "check the router, its address and its link";
    RouterMissing = router_missing(destination) about destination:
        "the gateway has no router, so peers do not reach {destination}",
        "give the shared interface a default route through an IPv4 router, or name a router in the configuration";
    PeersUseOwnIpv6 = peers_use_own_ipv6(address) about address:
        "peers connect to this machine's own address {address}, which does not float",
        "remove the AAAA record of the gateway's name, or point it at a floating IPv6 address; then let these peers reconnect";
    PoolFull = pool_full(pool, first, last) about pool:
        "pool {pool} ({first} to {last}) has no address left for a new user",
        "add addresses to the pool, or disconnect devices";
    MemberHookUnusable = member_hook_unusable(member, address) about member:
        "member {member} is unhealthy: its hook could not move {address} in a failover",
        "repair the hook on that member, whose status and hook log have the error";
    ShardSilent = shard_silent(shard, address) about shard:
        "shard {shard} ({address}) does not answer ARP, so its packets that arrive at this shard are lost",
        "start that shard's daemons, and check that the outside ports of all shards are on the same network";
    ShardMisrouted = shard_misrouted(percent):
        "{percent}% of the packets that the router sends to this shard belong to other shards and must be forwarded",
        "make the router's ECMP hash use only IP addresses and not ports, the protocol or the IPv6 flow label, and let the peers of pinned connections connect to their shard's own outside address";
    BgpInsideDown = bgp_inside_down(neighbor, reason) about neighbor:
        "the BGP session with inside neighbor {neighbor} is down: {reason}",
        "check that the router has the cluster's inside address as an eBGP neighbor";
    BgpPeerDown = bgp_peer_down(neighbor, reason) about neighbor:
        "tunnel up, BGP down for {neighbor}: {reason}",
        "compare the link addresses, AS numbers and BGP password with those of the peer";
    MoreBgpDown = more_bgp_down(count):
        "{count} BGP sessions are down in total",
        "run `holdfast bgp list --where state=down`";
    BgpPrefixLimit = bgp_prefix_limit(sessions):
        "a limit keeps out prefixes of {sessions}",
        "run `holdfast bgp list`, then raise `max_prefixes` or let the peer aggregate";
    BgpPrefixHeld = bgp_prefix_held(neighbor, prefix) about neighbor:
        "the route of {neighbor} to {prefix} is refused, because another spoke announced these addresses first",
        "run `holdfast route list`, then correct the spoke's announcement, or set `trust_routes` if the spokes may share addresses";
    /// The gateway's certificate has expired or expires soon.
    GatewayCertificateExpiring = gateway_certificate_expiring(name, expires):
        "the gateway's certificate{name} {expires}",
        "run `holdfast credential renew` or, for your own certificate, `holdfast credential replace`";
    /// A CRL of a connection's CA cannot be used.
    CrlUnusable = crl_unusable(connection, reason, fix) about connection:
        "connection {connection}: {reason}",
        "{fix}";
    CaExpiring = ca_expiring(connection, expires) about connection:
        "a CA certificate of connection {connection} {expires}",
        "put the renewed CA certificate into its [[ca]] section and run `holdfast config apply FILE`";
    CrlExpired = crl_expired(connection, expired) about connection:
        "a revocation list (CRL) of connection {connection} {expired}",
        "put the CA's current CRL into its [[ca]] section and run `holdfast config apply FILE`, or publish the CRL at its crl_url; until then, new logins with that CA's certificates are refused";
    DeltaCrlExpired = delta_crl_expired(connection, expired) about connection:
        "a delta CRL of connection {connection} {expired}",
        "put the CA's current delta CRL into crl_file and run `holdfast config apply FILE`, or see `holdfast crl list` for its download; until then, later revocations are unknown";
    NoTarget = no_target():
        "no target accepts new flows",
        "start a target, or return a drained target to service with `holdfast target undrain NAME`";
    DefaultServiceDown = default_service_down():
        "no target of the default service accepts new flows",
        "start a target, or return a drained target to service with `holdfast target undrain NAME`";
    ServiceDown = service_down(service) about service:
        "service {service} has no healthy target",
        "run `holdfast service list`, then start or undrain a target of the service";
    ServiceCheckFailed = service_check_failed(target, service) about target:
        "target {target} fails the health check of service {service}",
        "run `holdfast service list` to see why the check fails";
    ServiceBelowMinimum = service_below_minimum(service, healthy, needed) about service:
        "service {service} has only {healthy} of the {needed} healthy targets that it needs",
        "start, repair or undrain a target of the service";
    /// A drained target is down or unhealthy. This is a notice.
    DrainedTargetFailed = drained_target_failed(target, what) about target:
        "{what} (the target is drained)",
        "finish the target's maintenance before you undrain it";
    TargetSilent = target_silent(target, service, destination, cause, fix) about target:
        "target {target} of service {service} answers no TCP handshakes for {destination}, although other targets do; probably {cause}",
        "{fix}; the target is up again once it answers a peer";
    TargetResets = target_resets(target, service, destination, port) about target:
        "target {target} of service {service} resets the connections to {destination}; probably nothing listens on its port {port}",
        "start the application on the target; the target is up again once it accepts a connection";
    TargetPathFailed = target_path_failed(target, service, destination, cause, fix) about target:
        "target {target} of service {service} answers neither peers nor probes at {destination}; probably {cause}",
        "{fix}";
    DirectPathFailed = direct_path_failed(target, service, source, fix) about target:
        "target {target} answers no TCP handshake of service {service} from {source}, on the path of direct clients",
        "{fix}";
    /// The probe's source is not a client's, or its port lies in a range. This is a notice.
    DirectPathUnverified = direct_path_unverified(target, service, source, fix) about target:
        "the path of direct clients to target {target} of service {service} is unverified, because the target accepts no probe from {source}",
        "if the clients are served, no action is needed; otherwise {fix}";
    /// This is a notice, because unauthenticated clients can cause it.
    DirectPortsScarce = direct_ports_scarce(address, used, ports, handshakes) about address:
        "new direct connections may be dropped, because {used} of the {ports} ports of {address} are taken, {handshakes} of them by unfinished handshakes",
        "give each busy service its own NAT address, or use direct return; many unfinished handshakes mean a SYN flood or a server that does not answer";
    DirectAddressAnswered = direct_address_answered(target, address) about target:
        "target {target} answers ARP or neighbor discovery for the service address {address}, and takes direct clients from the gateway",
        "on the target, keep the address on lo only, and set net.ipv4.conf.all.arp_ignore=1 and arp_announce=2";
    TargetMtuTooSmall = target_mtu_too_small(target, mtu, needed) about target:
        "the path to target {target} carries packets of {mtu} bytes, but not of {needed}",
        "raise the MTU of the target, and of the routers on the way to it";
    TargetIgnoresPeers = target_ignores_peers(target, destination, peers) about target:
        "target {target} does not answer TCP handshakes for {destination} from {peers}",
        "check the target's return route and firewall for these addresses";
    MoreServiceProblems = more_service_problems(more):
        "the services have {more}",
        "run `holdfast service list`";
    SteeringFailed = steering_failed():
        "the outside NIC delivers ESP packets to the wrong workers, although its driver accepted the steering settings, which reduces throughput",
        "update the NIC's firmware and driver, and check that peers do not send fragmented ESP";
    AgentNotConnected = agent_not_connected(target) about target:
        "the agent on target {target} is not connected to any member",
        "run `holdfast-target status` on the target; if the agent was uninstalled on purpose, run `holdfast target forget-agent {target}`";
    AgentPartlyConnected = agent_partly_connected(target, member) about target:
        "the agent on target {target} is not connected to member {member}",
        "run `holdfast-target status` on the target, and upgrade the agent if it does not know that member; check `listen` in the member's [targets], and its firewall";
    FlowTableFull = flow_table_full(seconds):
        "the flow table is full: the entry of an established TCP flow was evicted {seconds} s ago, and a drain or a change of the targets may reset that flow",
        "raise `flows` in [dpdk] and restart the members one by one; `holdfast flow list` shows which flows fill the table";
    /// The disk with the member's data directory is nearly full.
    DiskSpaceLow = disk_space_low(what):
        "{what}",
        "free space on that disk, or move `member.data_dir` to a larger disk";
    AeadFaulty = aead_faulty(chosen, faulty, error):
        "AES-GCM uses the {chosen} implementation because the {faulty} implementation gives wrong results: {error}",
        "replace this machine, because its CPU appears to be faulty";
    MemberCertificateInvalid = member_certificate_invalid(fix):
        "members cannot connect to each other because a certificate has expired or is not yet valid",
        "{fix}";
    ManagementLinkFailed = management_link_failed(failed, member, used) about member:
        "the {failed} management link to member {member} has failed; the {used} link is in use",
        "check the network of the failed link between the two members";
    MemberCertificateExpiring = member_certificate_expiring(member, days) about member:
        "the certificate of member {member} is valid for only {days}",
        "issue a new certificate and install it with `holdfast cluster renew`; see docs/operate.md";
    ClusterCaExpiring = cluster_ca_expiring(days):
        "a CA certificate in ca.pem is valid for only {days}",
        "create a new CA and install it with `holdfast cluster renew`; see 'Replace the cluster CA' in docs/operate.md";
    DisconnectPortUnavailable = disconnect_port_unavailable(address, error) about address:
        "cannot listen for RADIUS Disconnect-Requests on {address}: {error}",
        "stop the program that uses this UDP port, or change disconnect_port in [[radius]]";
    /// No interface has an address on which the member must listen.
    ListenAddressMissing = listen_address_missing(what):
        "{what}",
        "add the address to an interface, and it is used at once; or correct the configuration file and restart holdfastd";
    MarksLinkDown = marks_link_down(member, link) about member:
        "the connection for inbound sequence numbers with member {member} is down on the {link} link",
        "look for refused connections in the logs of both members, and check that no firewall limits the connections between them";
    MemberConnectionDown = member_connection_down(member, other) about member:
        "a connection between members {member} and {other} is down, and a failover may need it",
        "check the network and the firewalls between those members in both directions, and look for refused connections in their logs";
    SecondLinkUnavailable = second_link_unavailable(address, error) about address:
        "the second management link is not in use: cannot listen on {address}: {error}",
        "free that port, or change this member's second_address and restart holdfastd";
    SecondLinkMissing = second_link_missing(member) about member:
        "member {member} has no second management link, so it depends on the first",
        "set second_address in the file of member {member}, and restart that member";
    ManagementPathNarrow = management_path_narrow(link, member) about member:
        "the {link} path to member {member} drops large packets, so replication uses small packets",
        "set the MTU of the management interfaces to what the path carries, or repair the path";
    ConfigError = config_error(error, fix):
        "the configuration has an error: {error}",
        "{fix}";
    MoreConfigErrors = more_config_errors(more):
        "the configuration has {more}",
        "run `holdfast config check` to list all errors";
    AddressesContested = addresses_contested(overlap):
        "two partners claim the same addresses: {overlap}",
        "run `holdfast config check` to see all overlaps and their fixes";
    FileRejected = file_rejected(reason):
        "this member's configuration file was rejected, and nothing was changed: {reason}",
        "correct the file, then run `holdfast config reload`";
    FileNotApplied = file_not_applied(reason, fix):
        "the changes in this member's configuration file have not been applied: {reason}",
        "{fix}";
    CertificateFilesRejected = certificate_files_rejected(reason):
        "this member's certificate files were rejected, and the previous certificates stay in use: {reason}",
        "correct the certificate and key files named in [cluster], then run `holdfast config reload`";
    FileIncomplete = file_incomplete(settings):
        "this member's configuration file lacks all or part of these settings, which remain in effect: {settings}",
        "if the file is incomplete, restore it first; then run `holdfast config reload`, which deletes the settings that are still missing from the file on all members";
    FileNeedsRestart = file_needs_restart(sections):
        "the changes to {sections} in this member's configuration file take effect after a restart",
        "restart this member; if it is the owner, run `holdfast switchover` first";
    DataUnconfirmed = data_unconfirmed():
        "this member has not caught up with the owner, so its data may be outdated",
        "ask another member; if this lasts, check this member's disk and management link";
    ApiNotServed = api_not_served(port):
        "the HTTPS API is on, but this member does not serve it on port {port}",
        "check that the unit holdfast-web runs, and that no other program has the port";
    TokenExpiring = token_expiring(name) about name:
        "API token {name} expires within two weeks",
        "give its program a new token, then revoke this one";
    MemoryNotLocked = memory_not_locked():
        "the daemon cannot lock its memory, so keys may be written to swap",
        "start it with LimitMEMLOCK=infinity or CAP_IPC_LOCK";
    RealTimeRefused = real_time_refused():
        "the daemon cannot use real-time scheduling, so high CPU load may delay or cause a failover",
        "start it with LimitRTPRIO=11 or CAP_SYS_NICE; some kernels also need its cgroup to be without the CPU controller";
    /// A port cannot use the virtual MAC address.
    VirtualMacBlocked = virtual_mac_blocked(what):
        "{what}",
        "allow the port and its switch to use that address (for an SR-IOV virtual function, set `spoofchk off` and `trust on`), and then restart the member";
    /// The member has not started or only votes, because the machine lacks something that the configuration names.
    PrerequisiteMissing = prerequisite_missing(what):
        "{what}",
        "add what is missing, and the member starts by itself; or correct the configuration file and restart holdfastd";
    GuardianCannotDetectClones = guardian_cannot_detect_clones(obstacle):
        "the guardian does not report crashes: this machine {obstacle}, so the guardian cannot detect whether the machine was cloned",
        "give the virtual machine a generation ID device and let the guardian read /dev/kmsg; or, if the machine is never cloned with its memory, set WITHOUT_CLONE_DETECTION=report in /etc/default/holdfast-guardian and restart holdfast-guardian";
    GuardianCloned = guardian_cloned():
        "the guardian does not report crashes: this virtual machine was cloned or restored from a snapshot",
        "restart holdfastd";
    HookRefused = hook_refused(hook, reason) about hook:
        "hook {hook} is refused: {reason}",
        "check the hook's content, then run `chown -h root` and `chmod go-w` on that path";
    HookFailed = hook_failed(hook, reason) about hook:
        "hook {hook} fails: {reason}",
        "see `journalctl -u holdfast-hooks`; the hook is retried until it exits with 0";
    /// The daemon of a shard does not answer.
    ShardUnreachable = shard_unreachable(what, unit):
        "{what}",
        "check `systemctl status {unit}`";
    ShardsUneven = shards_uneven(member, shards, idle, spare) about member:
        "the load is uneven: member {member} owns {shards}, and member {idle} has room",
        "wait for the failback, or run `holdfast switchover --shard {spare} --to {idle}` on member {member}";
    ShardConfigDiffers = shard_config_differs(shards, first, names):
        "the configuration of {shards} differs from that of shard {first}: {names}",
        "repeat the change that failed, or copy the correct shard N to all shards: `holdfast config show --shard N | holdfast config apply -`";
}
