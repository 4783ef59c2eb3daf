//! Every bound and pace of a member, with its reason.

/// Targets a member distributes over. The Maglev table stays even to about a hundredth of its size.
pub const TARGETS_MAX: usize = 512;

/// Rows of the Maglev table: a prime more than a hundred times the targets, 1 % even.
pub const MAGLEV_ROWS: usize = 65_537;

/// Station addresses known per side: a large access network. The oldest unneeded goes first.
pub const NEIGHBOURS_MAX: usize = 16_384;

/// Frames kept while their next hop is being resolved. IKE peers repeat what is lost.
pub const HELD_FRAMES_MAX: usize = 256;

/// Frames kept per next hop: an IKE message in a few fragments.
pub const HELD_FRAMES_PER_HOP_MAX: usize = 16;

/// How long a frame is kept: longer than ARP takes, shorter than an IKE retransmission.
pub const HELD_FRAME_MS: u64 = 500;

/// ARP questions in one round of [`PROBE_ROUND_MS`]: a thousand per second at most, so that a
/// large access network is not flooded by its gatekeeper.
pub const PROBES_PER_ROUND_MAX: usize = 20;

/// Time between two rounds of ARP questions.
pub const PROBE_ROUND_MS: u64 = 20;

/// The owner checks each target this often; three times unanswered is down.
pub const TARGET_CHECK_MS: u64 = 1_000;

/// A standby checks targets this often where its owner does not tell how they are.
pub const TARGET_CHECK_STANDBY_MS: u64 = 3_000;

/// Next hops of peers that the owner tells the standbys with one bulletin, beside all targets: so all
/// there can be are told in four seconds.
pub const NEXT_HOPS_TOLD: usize = 1_024;

/// So long a new owner goes by what the owner before knew of the targets: longer than it takes to ask one that does
/// not answer [`UNANSWERED_MAX`] times.
pub const TARGETS_TRUSTED_MS: u64 = 1_000;

/// The deadline of a drain is compared with the system clock at least this often, because the clock may be set.
pub const DRAIN_REVIEW_S: u64 = 10;

/// When a target serves again after none did, the other targets have this long to recover before their flows move. It
/// covers the two health checks that a recovery takes.
pub const RECOVERY_GRACE_MS: u64 = 5_000;

/// Time between two log events about a full flow table.
pub const FLOW_TABLE_EVENT_MS: u64 = 60_000;

/// `status` reports a full flow table for this long after it last lost an established connection.
pub const FLOW_TABLE_PROBLEM_MS: u64 = 300_000;

/// Time between the probes that find out whether a neighbour still answers at its MAC address, once another MAC address
/// was heard for it. The new address is used when it answers the third probe.
pub const VERIFY_RETRY_MS: u64 = 50;

/// An address conflict is over when the second host was not heard for this long: three checks of a gateway.
pub const CONFLICT_MS: u64 = 3 * NEXT_HOP_CHECK_MS;

/// Address conflicts that `status` lists.
pub const CONFLICTS_SHOWN: usize = 8;

/// While an address is unknown it is asked for this often at most.
pub const RESOLVE_RETRY_MS: u64 = 200;

/// How often the next hops of known peers are asked again. Their own traffic refreshes them too.
pub const NEXT_HOP_CHECK_MS: u64 = 5_000;

/// Switches are told this often which groups a member listens to; they forget after some four minutes (RFC 3810, 9.4).
pub const GROUPS_TOLD_MS: u64 = 60_000;

/// The next hops of peers that left are forgotten this often.
pub const NEXT_HOP_REVIEW_MS: u64 = 60_000;

/// Another station that has an address of this member alone is told of this often at most.
pub const DOUBLE_TOLD_MS: u64 = 60_000;

/// Another station's claim to our addresses is answered this often at most (RFC 5227 section 2.4
/// warns of two stations defending against each other for ever).
pub const DEFEND_PAUSE_MS: u64 = 1_000;

/// An unanswered target is down after this many questions in a row.
pub const UNANSWERED_MAX: u32 = 3;

/// IKE outcomes waiting for their commit. A commit takes milliseconds, so this is tens of
/// thousands of exchanges per second; beyond it datagrams are dropped and peers repeat them.
pub const PENDING_READY_MAX: usize = 1_024;

/// Entries with IKE outcomes on their way at once. What comes meanwhile shares the next one: each costs messages to
/// and from every member, and a share of a sync.
pub const STEPS_ENTRIES_MAX: usize = 2;

/// Octets of such an entry, a fraction of what one may have: a message of it delays no heartbeat.
pub const STEPS_ENTRY_BYTES: usize = 128 * 1024;

/// The same where simulated clusters run on little, so that they meet the bound.
pub const PENDING_READY_SMALL: usize = 3;

/// A grant entry waits this long for company: few entries at any packet rate, little delay.
pub const GRANT_BATCH_MS: u64 = 2;

/// A request is urgent if the SA's numbers last for less than this time.
pub const GRANT_URGENT_MS: u64 = 5;

/// The least time between a grant entry and an urgent one. It bounds the entries that peers can cause to 4000 a second.
pub const GRANT_URGENT_PAUSE_US: u64 = 250;

/// Up to this many grant requests a second, each SA gets the smallest step that its rate allows.
pub const GRANTS_PER_S_RELAXED: u64 = 100_000;

/// The smallest step doubles with each so many further requests a second...
pub const GRANTS_PER_S_PER_DOUBLING: u64 = 10_000;

/// ...up to this many times.
pub const GRANT_DOUBLINGS_MAX: u64 = 6;

/// A step that was doubled is at most the SA's traffic of this time, because it lengthens the ambiguous zone.
pub const GRANT_STRETCH_MS_MAX: u64 = 2_000;

/// The time over which the grant requests a second are averaged.
pub const GRANT_DEMAND_MS: u64 = 250;

/// The rate that a worker reported for an SA counts as current for this long. A busy SA reports with every request.
pub const GRANT_RATE_VALID_MS: u64 = 200;

/// Before a switchover, the rate of a busy SA is averaged over one to two times this period.
pub const GRANT_AVERAGE_MS: u64 = 100;

/// A horizon moves further by the traffic of the time that commits take beyond this one.
pub const GRANT_COMMIT_ORDINARY_MS: u64 = 4;

/// A grant that was asked for is asked for again after this long, should it have been lost.
pub const GRANT_RETRY_MS: u64 = 100;

/// A proposal that was not taken is tried again after this long.
pub const PROPOSE_RETRY_MS: u64 = 2;

/// Renewals under way at the same time: a round trip of 10 ms then allows 6400 per second, while
/// the key exchanges (about 0.2 ms each) leave the controller time for heartbeats.
pub const RENEWALS_OUTSTANDING_MAX: usize = 64;

/// Renewals started in one go, so that the key exchanges do not delay a heartbeat.
pub const RENEWALS_PER_ROUND_MAX: usize = 8;

/// Time between two rounds of renewals.
pub const RENEWAL_ROUND_MS: u64 = 2;

/// Renewals under way beyond which only urgent ones are begun: peers that do not answer any more must
/// not keep those waiting that were just heard.
pub const RENEWALS_PLANNED_MAX: usize = 48;

/// A renewal without outcome stops counting as outstanding after this long: IKE goes on trying. Longer
/// than a round trip with a repetition or two, short enough for thousands of dead peers.
pub const RENEWAL_PATIENCE_MS: u64 = 2_000;

/// A renewal that failed is tried again after twice this long, then four times, and so on, each time
/// with as much again of jitter.
pub const RENEWAL_RETRY_MS: u64 = 1_000;

/// The same of a peer that goes on sending, whose packets are lost until then: a peer busy with an exchange of its own
/// repeats that within half a second or so.
pub const URGENT_RENEWAL_RETRY_MS: u64 = 100;

/// A renewal that failed this often is given up, and shown as failed.
pub const RENEWAL_ATTEMPTS_MAX: u32 = 6;

/// SAs whose numbers moved shortly before the takeover are renewed between these two moments after it,
/// unless they move on by themselves. A TCP sender that lost packets in the outage repeats one after
/// 200 ms at the earliest (RFC 6298 says a second, Linux uses a fifth): the new SA is to be there by then,
/// or the answer to it is refused as ambiguous and twice the time passes before the next.
pub const ACTIVE_RENEWAL_MS: (u64, u64) = (20, 120);

/// An SA is active when its horizon moved, or it was made, this long before the takeover: twice the
/// time a flow of ten packets a second takes for the smallest step.
pub const ACTIVE_MS: u64 = 13_000;

/// How far below the floor a peer that was not heard is taken to be: two steps of the horizon at some
/// hundred thousand packets a second. One that is further below is heard in the ambiguous zone then, and
/// rekeyed.
pub const SYNC_GAP_PACKETS: u64 = 1 << 13;

/// A peer that said it has counted on and is not seen beyond the floor between these two moments is
/// rekeyed.
pub const SYNC_GRACE_MS: (u64, u64) = (1_000, 2_000);

/// Outbound numbers given up at a peer's wish; a peer that wants more is rekeyed.
pub const COUNT_ON_PACKETS_MAX: u64 = 1 << 24;

/// New IKE SAs in place of old ones are begun between these two moments after a takeover.
pub const REESTABLISH_MS: (u64, u64) = (0, 1_000);

/// Silent SAs are renewed between these two moments after a takeover, spread evenly by jitter.
pub const IDLE_RENEWAL_MS: (u64, u64) = (60_000, 360_000);

/// Child SAs handed to the workers in one call after a takeover: a millisecond or two, so that no
/// heartbeat is late.
pub const LOAD_CHILDREN_PER_ROUND: usize = 512;

/// The same where simulated clusters run on little, so that their few SAs take several slices.
pub const LOAD_CHILDREN_SMALL: usize = 1;

/// The longest pause between two of these slices, otherwise as long as the slice before took: a controller
/// that was not run for a while is not to lose as much again.
pub const LOAD_PAUSE_MS_MAX: u64 = 5;

/// How long the workers of a new owner keep a frame at most until its SA is loaded: several times what a
/// hundred thousand take on cores shared with other work. TCP has repeated a frame by then.
pub const LOAD_HOLD_MS: u64 = 2_000;

/// Child SAs made ready in one call on a standby: a fraction of a millisecond.
pub const WARM_CHILDREN_PER_ROUND: usize = 128;

/// Time between two slices of them, at least.
pub const WARM_PAUSE_MS: u64 = 2;

/// And so many times what a slice took, but no longer than [`WARM_PAUSE_MS_MAX`]: a fifth of the controller's
/// time goes to getting ready, so that a hundred thousand are in three seconds. A member that has just
/// handed over shares a crowded machine with workers that pass frames on.
pub const WARM_PAUSE_TIMES: u64 = 4;

/// The longest time between two of these slices.
pub const WARM_PAUSE_MS_MAX: u64 = 10;

/// Child SAs whose policies are reviewed in one call after the whole state was replaced, every
/// [`WARM_PAUSE_MS`]: a fraction of a millisecond.
pub const REVIEW_POLICIES_PER_ROUND: usize = 256;

/// A renewal whose IKE SA is not loaded yet is looked at again after this long.
pub const RENEWAL_POSTPONED_MS: u64 = 25;

/// IKE SAs loaded in one call after a takeover, for the same reason.
pub const LOAD_IKE_SAS_PER_ROUND: usize = 128;

/// Records carried on by one entry after a takeover: some kilobytes, and a millisecond or two of every
/// member that applies it, so that a grant behind it is not late. One entry is in the log at a time, so a
/// slow disk slows this down before anything else.
pub const CARRIED_PER_BATCH: usize = 1_024;

/// Time from one of these entries to the next, at least: exchanges, grants and heartbeats have most of every
/// member's time meanwhile. A hundred thousand SAs with as many IKE SAs are carried on in a second.
pub const CARRY_PAUSE_MS: u64 = 5;

/// Records that are put on hold, or deleted after their time, in one go: each is an entry of its own.
pub const HOLDS_PER_ROUND: usize = 64;

/// How long the record of an SA is kept that could not be carried on nor re-established: long enough
/// for an operator to see it, not longer than the Child SAs of a lost IKE SA may reasonably go on
/// without anybody to rekey them.
pub const HOLD_FAILED_MS: u64 = 3_600_000;

/// With every so many policies tables are published more rarely: generations share what did not
/// change, but each change copies one shard of the policies, which grows with their number.
pub const PUBLISH_POLICIES: u64 = 16_384;

/// Tables are published at most this often when many SAs change at once; a single change at once.
pub const PUBLISH_PAUSE_MS: u64 = 2;

/// How long an election may take in a handover before it counts as failed.
pub const HANDOVER_PATIENCE_MS: u64 = 2_000;

/// How long IKE exchanges under way may take to be committed before a handover is given up: nothing
/// has stopped yet, so there is time.
pub const HANDOVER_DRAIN_MS: u64 = 500;

/// Before a switchover, the horizon of a busy SA is moved this far ahead of its traffic, so that it lasts until the
/// successor's first grant. One millisecond is added for every [`HANDOVER_CHILDREN_PER_MS`] Child SAs to settle and load.
pub const HANDOVER_AHEAD_MS: u64 = 100;
/// See [`HANDOVER_AHEAD_MS`].
pub const HANDOVER_CHILDREN_PER_MS: usize = 100;

/// How long a successor may take to answer.
pub const HANDOVER_OFFER_MS: u64 = 500;

/// How long workers may take to stop and say where: each needs a few polls; the frames that arrive
/// meanwhile wait at the successor, [`LOAD_HOLD_MS`] at most.
pub const HANDOVER_SUSPEND_MS: u64 = 100;

/// IKE frames kept from the beginning of a handover until the workers pass frames on: milliseconds.
/// Peers repeat what is lost.
pub const HANDOVER_PUNTS_MAX: usize = 256;

/// How long a former owner passes frames on: longer than an announcement takes to reach a neighbour
/// that was busy, as long as z/OS keeps its MOVING state.
pub const MOVING_MS: u64 = 10_000;

/// How often a member says how it is when nothing changes.
pub const BULLETIN_MS: u64 = 250;

/// How often a member that warms up looks whether it is warm, and says how it is: who depends on it
/// should not wait for the next bulletin.
pub const WARMING_CHECK_MS: u64 = 25;

/// What a member said of itself is no news any more after this long: four bulletins lost.
pub const BULLETIN_STALE_MS: u64 = 1_100;

/// A member whose lists differ is told the entries here this often at most.
pub const ENTRIES_PAUSE_MS: u64 = 5_000;

/// Lists of another member that are kept: those it has, and those it may have by the next moment.
pub const LISTS_KEPT: usize = 4;

/// Entries of one list of another member that are named because they differ.
pub const DIFFERENCES_SHOWN: usize = 8;

/// Round trips to a member that are kept: the answers to bulletins of some two seconds.
pub const ROUND_TRIPS_KEPT: usize = 9;

/// How long an owner whose disk failed tries to hand over before it ends: several elections.
pub const STORAGE_FAREWELL_MS: u64 = 1_000;

/// An unfit owner tries to hand over this often, when the last try failed.
pub const UNFIT_RETRY_MS: u64 = 1_000;

/// How long a worker has to list a piece of its flows, or to tell what SAs carried.
pub const FLOW_LIST_PATIENCE_MS: u64 = 250;

/// Flow listings under way at once: each holds memory for its answer.
pub const FLOW_LISTS_MAX: usize = 8;

/// Connections a new owner is told of one by one, because they are not where the table of the targets has them:
/// 3 MiB on each member. Others would move in a takeover.
pub const PLACEMENTS_MAX: usize = 65_536;

/// Of them in one message, which is then as long as a few packets.
pub const PLACEMENTS_PER_PART: usize = 128;

/// So long after the table of the targets changed the owner begins to look which connections differ from it:
/// its workers have it by then, and changes that come together are looked at together.
pub const LOOK_PAUSE_MS: u64 = 20;

/// The first look after a takeover: its workers have met the busy connections by then. What the others were told
/// by the owner before holds until then.
pub const FIRST_LOOK_MS: u64 = 2_000;

/// How often the owner looks when nothing changes, to forget connections that have ended.
pub const LOOK_MS: u64 = 60_000;

/// A part of the list that does not come is asked for again after this long.
pub const LIST_PATIENCE_MS: u64 = 200;

/// Child SAs a status shows.
pub const STATUS_CHILDREN_MAX: usize = 256;

/// Flows on one page of their list, and as many again that a worker tells at once.
pub const FLOW_LIST_MAX: usize = 1_024;

/// Peers that were refused and are remembered for the operator: a page of addresses to look through.
pub const REFUSED_PEERS_MAX: usize = 256;

/// Lines of the log in a minute about peers that were refused: what a person reads.
pub const REFUSED_PEERS_LINES_A_MINUTE: u32 = 60;

/// SAs of each kind on one page of their list or of the store's: a millisecond of the controller.
pub const SA_LIST_MAX: usize = 1_024;

/// SAs of which a worker tells at once what they carried: some ten lines of memory each, 0.1 ms.
pub const COUNTED_SAS_MAX: usize = 128;

/// Texts of the shared configuration in one entry of the log: half of what an entry may have.
pub const SETTINGS_PART_BYTES: usize = holdfast_cluster::limits::COMMAND_BYTES_MAX / 2;

/// What the encoded form of one setting has beside its name and its text, at most.
pub const SETTING_FRAME_BYTES: usize = 32;

/// How long a member that runs may take to say whether it can use a configuration: it reads a thousand connections
/// in some milliseconds, and may be starved.
pub const SETTINGS_PATIENCE_MS: u64 = 10_000;

/// How often the owner looks how far a change of the configuration is, beside when something is heard of it.
pub const SETTINGS_LOOK_MS: u64 = 50;

/// Steps of [`SWEEP_STEPS`] that decoding one record counts as in a plan.
pub const DECODING_STEPS: usize = 1;

/// Plans that may be in preparation at once. Each holds a copy of the configuration.
pub const PLANS_MAX: usize = 32;

/// Pieces of an order that another member passes on: as many as all the settings there may be fill, and one begun.
pub const SETTINGS_PARTS_MAX: usize =
    2 * holdfast_cluster::limits::SETTINGS_BYTES_MAX / SETTINGS_PART_BYTES;

/// How long an operator's member waits for the owner: longer than that waits for the others.
pub const SETTINGS_ORDER_MS: u64 = 15_000;

/// Time between two attempts to take the members' files as the first configuration, when one could not use it.
pub const FILES_AGAIN_MS: u64 = 60_000;

/// Steps in one slice of the search for SAs that a configuration forbids. Looking at one record is one step.
pub const SWEEP_STEPS: usize = 1_024;

/// Steps that closing one SA counts as, so that a slice closes no more SAs than an operator's order does.
pub const CLOSING_STEPS: usize = SWEEP_STEPS / CLOSED_PER_ROUND;

/// Time between two of these, in which other exchanges have their turn.
pub const SWEEP_PAUSE_MS: u64 = 5;

/// Orders to close or rekey SAs under way at once: each remembers which.
pub const SA_ORDERS_MAX: usize = 4;

/// Exchanges that close SAs, begun in one go every [`SWEEP_PAUSE_MS`]: a millisecond or two.
pub const CLOSED_PER_ROUND: usize = 64;

/// Exchanges that rekey SAs, begun in as much time. Each costs two steps of a key exchange, 0.2 ms: a third of the
/// controller's time at most, so that no heartbeat is late.
pub const REKEYED_PER_ROUND: usize = 4;

/// Names shown to an operator who meant one that is not there.
pub const ALTERNATIVES_MAX: usize = 8;

/// Operator changes waiting for their commit.
pub const OPERATOR_PENDING_MAX: usize = 64;

/// How long an operator's change may wait for its commit.
pub const OPERATOR_PATIENCE_MS: u64 = 2_000;

/// First and longest pause before a target is told again who owns the common address. A notice is
/// acknowledged within a round trip; the connection repeats what the network loses.
pub const NOTICE_RETRY_MS: (u64, u64) = (50, 1_000);

/// A target that has not acknowledged for this long is a problem, and one that takes marked packets
/// only gets no new connections. Long against any takeover, so that notices on their way change no
/// connection's place.
pub const NOTICE_PATIENCE_MS: u64 = 3_000;

/// What a target said of itself is believed for this long: a few of its reports.
pub const REPORT_LIFETIME_MS: u64 = 5_000;

/// A load must fall this far below a step before the weight goes up again.
pub const LOAD_MARGIN_PERCENT: u32 = 10;

/// The secret of the marks is proposed again after this long, should the entry have been lost.
pub const MARK_SECRET_RETRY_MS: u64 = 1_000;

/// Outputs the shell may leave unfetched before punted frames are dropped unread.
pub const OUTPUTS_MAX: usize = 65_536;

/// Rounds of proposing and applying in one call; in a cluster of one each round applies what the
/// last one proposed.
pub const SETTLE_ROUNDS_MAX: usize = 1_024;

/// Paths narrower than the outside port that are remembered; each is copied with every generation of
/// tables.
pub const PATHS_MAX: usize = 4_096;

/// The narrowest path that is believed in: every host takes packets of that length (RFC 791, 3.1), and
/// less would leave little beside the headers of the tunnel.
pub const PATH_MTU_MIN: u16 = 576;

/// After so long a path may have become wider again (RFC 1191, 6.3).
pub const PATH_MEMORY_MS: u64 = 600_000;

/// SPIs of deleted Child SAs that are remembered: a peer that sends to one is told to delete its half.
pub const GONE_SPIS_MAX: usize = 4_096;

/// For so long after a Child SA is gone its last packets may still be on their way.
pub const STRAGGLERS_MS: u64 = 2_000;

/// Time between two times one peer is told that it sends to an SPI that names nothing here: what
/// provokes it is not authentic.
pub const STRAY_PAUSE_MS: u64 = 10_000;

/// Peers told so in that time, each at the price of one commit and one exchange.
pub const STRAY_PEERS_MAX: usize = 256;

/// So long a new owner leaves handshakes unanswered while not every member has shown what it can read. In a
/// cluster that has just begun, or whose last member was just upgraded, that is a matter of moments, and
/// peers ask again; later they get what all members are known to read.
pub const LEVEL_PATIENCE_MS: u64 = 3_000;

/// A certificate of IKE that ends within so many days is named as a problem: time enough for a new one.
pub const CERTIFICATE_ENDING_DAYS: u64 = 30;

/// Between two looks at the connections that may be begun here, when nothing calls for one: a fraction of what a
/// person notices.
pub const DIAL_LOOK_MS: u64 = 1_000;

/// Connections begun in one round, and the pause to the next: each costs a key exchange of a fraction of a millisecond,
/// and heartbeats do not wait.
pub const DIALS_PER_ROUND: usize = 4;
/// See [`DIALS_PER_ROUND`].
pub const DIAL_PAUSE_MS: u64 = 10;

/// How long after the first failure a peer is dialled again at the latest; twice as long after each further one.
pub const REDIAL_MS: u64 = 1_000;

/// And never later than this: a peer that is back has its tunnel within a minute.
pub const REDIAL_MS_MAX: u64 = 60_000;

/// A connection that ends sooner than this ended for a reason that will be there the next time, too.
pub const DIAL_STEADY_MS: u64 = 10_000;

/// Two IKE SAs with one peer stay side by side for so long: one that authenticates anew closes the old one itself.
pub const DOUBLE_MS: u64 = 5_000;

/// The number of times that a peer may replace a duplicate IKE SA that was closed here, before both IKE SAs are kept.
pub const DOUBLE_ROUNDS_MAX: u32 = 2;

/// The time without duplicate IKE SAs after which these rounds are forgotten. Some peers wait minutes to initiate again.
pub const DOUBLE_MEMORY_MS: u64 = 600_000;

/// An operator who starts a connection waits no longer for what comes of it; its attempt may go on.
pub const DIAL_PATIENCE_MS: u64 = 20_000;

/// How long after a peer did not make a Child SA beside others it is asked again: its operator may have added the subnet.
pub const COMPLETE_MS: u64 = 60_000;

/// Sessions of users whose traffic is being counted at a time. Workers answer within a millisecond or not at all.
pub const SESSIONS_COUNTED_MAX: usize = 4_096;

/// The pause between health probes while any member is in doubt, before half a lease is added: 50 ms by default.
pub const HEALTH_PROBE_FAST_MS: u64 = 38;

/// The number of outcomes kept for each probed path. At the fast rate they are the window in which loss is measured.
pub const HEALTH_PROBES_KEPT: usize = 60;

/// A path is in doubt while its most recent probes, this many, include both lost and answered ones.
pub const HEALTH_PROBES_IN_DOUBT: usize = 16;

/// The number of consecutive lost probes after which a port is silent. With fewer, a short outage would look like a
/// dead port.
pub const HEALTH_PROBES_LOST: usize = 6;

/// The further probes that must be lost for each recent gap in the replies of the member with the fewest gaps. After one
/// short outage, a dead port is still found within a second.
pub const HEALTH_PROBES_PER_GAP: usize = 3;

/// The time before a silence in which gaps count for [`HEALTH_PROBES_PER_GAP`].
pub const HEALTH_GAPS_REMEMBERED_MS: u64 = 1_000;

/// The most probes that must be lost in a row for silence, however lossy the port is.
pub const HEALTH_PROBES_LOST_MAX: usize = 24;

/// Probes in a row that must be answered before a silent port is healthy again.
pub const HEALTH_PROBES_RECOVERED: u32 = 6;

/// The number of consecutive answers from hosts before a silent port is healthy again. Hosts are probed less often, so
/// recovery takes about as long as with members.
pub const HEALTH_HOST_PROBES_RECOVERED: u32 = 3;

/// Probes that a port must lose on an average path while another member loses none on its best one. If both ports
/// were equally lossy, that would happen about once in 1000 comparisons, so the evidence of all other members
/// must add up to this much for each member of their majority.
pub const HEALTH_LOSS_EVIDENCE: usize = 7;

/// The share of lost probes from which a port is lossy.
pub const HEALTH_LOSS_PERCENT: usize = 10;

/// Repeated gaps, summed over all paths, that distinguish steady loss from one outage.
pub const HEALTH_LOSS_GAPS: usize = 5;

/// The number of hosts on each network among which a member looks for one that answers its probes.
pub const HEALTH_HOSTS_MAX: usize = 3;

/// The number of Child SAs whose peers are considered as hosts to probe, if there is no gateway.
pub const HEALTH_PEERS_LOOKED_AT: usize = 16;

/// The minimum interval between probes to a host that answers.
pub const HEALTH_HOST_PAUSE_MS: u64 = 200;

/// The pause between probes to hosts that have never answered one.
pub const HEALTH_UNANSWERED_HOST_MS: u64 = 2_000;

/// Lost probes do not count for this long after an overload. The daemon reports an overload every 100 ms.
pub const HEALTH_OVERLOAD_MS: u64 = 300;

/// Health reviews, [`BULLETIN_MS`] apart, that must find a write unfinished before a disk is unhealthy.
pub const HEALTH_SLOW_REVIEWS: u32 = 4;

/// The number of reviews that must find one entry uncommitted, or gaps in the lease, before a leader suspects its link.
/// The other members need this long to report a stalled disk or a longer round trip of their own.
pub const HEALTH_STUCK_REVIEWS: u32 = 7;

/// Reviews for which a fault of the disk or the replication link is held against a member without new evidence.
pub const HEALTH_HOLD_REVIEWS: u32 = 20;

/// Time without a lease between two reviews that counts as a gap.
pub const HEALTH_LAPSE_MS: u64 = 25;

/// Expiries of the lease between two reviews that count as a gap, however short they are. A lossy link causes many short
/// ones, and each of them drops packets.
pub const HEALTH_LEASE_EXPIRIES: u32 = 2;

/// Reviews for which health checks must fail here and pass elsewhere: members notice a dead service up to 2 s apart.
pub const HEALTH_CHECKS_DIFFER_REVIEWS: u32 = 10;

/// The longest time after its start for which a standby waits for its first health check results. Three checks that
/// time out take up to 11 s.
pub const FIRST_CHECKS_MS: u64 = 12_000;

/// The maximum number of times that the pause between failed handovers doubles, for an owner that still carries
/// traffic.
pub const UNFIT_DOUBLINGS_MAX: u32 = 5;

/// The time that an owner waits to learn whether the other members have lost the same resource.
pub const SHARED_FAULT_MS: u64 = 1_250;

/// If the previous owner's fault appears on the new owner within this time, the fault is assumed to follow the
/// ownership.
pub const FAULT_FOLLOWS_MS: u64 = 5_000;

/// Like [`FAULT_FOLLOWS_MS`], for faults that take long to detect. Health checks that time out need up to 14 s, and a BGP
/// session with data centre timers ends after 9 s.
pub const SLOW_FAULT_FOLLOWS_MS: u64 = 20_000;

/// The time for which the ownership does not return to a member, if a fault that stops all traffic follows the
/// ownership.
pub const STAY_DEAD_MS: u64 = 30_000;

/// Like [`STAY_DEAD_MS`], for a fault that lets some traffic pass. Each handover would disturb that traffic.
pub const STAY_DEGRADED_MS: u64 = 3_600_000;

/// `status` reports a member that was lost this many times within [`LOSSES_REMEMBERED_MS`].
pub const LOSSES_REPEATED: usize = 3;

/// The time for which the loss of a member is remembered.
pub const LOSSES_REMEMBERED_MS: u64 = 300_000;

/// The maximum number of losses that are counted for each member.
pub const LOSSES_KEPT: usize = 100;
