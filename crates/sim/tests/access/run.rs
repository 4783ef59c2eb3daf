//! Takes one cluster through a series of configurations, and compares it with the model in each.

use crate::cluster::{Arrival, Cluster, DEVICES, Probe, Session};
use crate::draw::Draw;
use crate::model::routing::accepts;
use crate::model::{Fate, Model, covers, mapped, reached};
use crate::shell::Daemon;
use crate::terms::{
    Account, Auth, Configuration, KERNEL, Kind, MACHINE_ROUTES, NAT_ADDRESS, Packet, Peer, Proof,
    Range, Selectors, Tunnel,
};
use crate::{Counts, file, promises};
use holdfast_cluster::level::{FLOOR, LEVEL};
use holdfast_cluster::{Mutation, SettingMap};
use std::sync::Arc;

/// The number of configurations that one seed's cluster goes through.
pub(crate) const CONFIGURATIONS_PER_SEED: u64 = 50;

/// The numbers of packets from and to each tunnel in each configuration.
const PACKETS: (usize, usize) = (8, 4);

/// The number of draws after which the generator counts as unable to make a valid configuration.
const DRAWS_MAX: usize = 200;

/// Runs the cluster of a seed.
///
/// # Errors
/// Returns the first difference from the model, with everything that is needed to understand it.
pub(crate) fn run(
    seed: u64,
    mutation: Option<Mutation>,
    counts: &mut Counts,
) -> Result<(), String> {
    // One cluster in five starts in the middle of an upgrade, and one in five without a member.
    let level = if seed % 5 == 3 { FLOOR } else { LEVEL };
    let is_complete = seed % 5 != 1;
    let mut draw = Draw::new(seed);
    let mut daemon = Daemon::new();
    daemon.is_shared = matches!(seed % 5, 0 | 2);
    daemon.is_permissive = seed % 5 == 4;
    let daemon = Arc::new(daemon);
    let (config, settings) = valid(&daemon, || Some(draw.configuration()));
    daemon.write_files(settings);
    let cluster = Cluster::start(seed, Arc::clone(&daemon), level, is_complete, mutation)
        .map_err(|difference| format!("seed {seed}: {difference}"))?;
    let (previous, tunnels, probes, history) = (config.clone(), Vec::new(), Vec::new(), Vec::new());
    let mut run = Run {
        draw,
        daemon,
        cluster,
        config,
        previous,
        level,
        tunnels,
        probes,
        probed: Vec::new(),
        history,
        counts,
    };
    for number in 0..CONFIGURATIONS_PER_SEED {
        run.step(number).map_err(|difference| run.report(seed, number, &difference))?;
    }
    run.counts.add_many("ms of virtual time", run.cluster.age_ms() as usize);
    run.cluster.check_invariants().map_err(|violation| format!("seed {seed}: {violation}"))
}

/// Draws configurations until the parser accepts one.
fn valid(
    daemon: &Daemon,
    mut draw: impl FnMut() -> Option<Configuration>,
) -> (Configuration, SettingMap) {
    let mut problem = String::new();
    for mut config in (0..DRAWS_MAX).filter_map(|_| draw()) {
        // These options come and go, but never with the narrowing of a connection.
        let count = config.connections.len();
        config.machine_networks = daemon.is_shared && !count.is_multiple_of(4);
        config.peers_via_router = daemon.is_permissive && !count.is_multiple_of(4);
        config.allow_nat_bypass = daemon.is_permissive && count.is_multiple_of(2);
        let settings = file::settings(&config);
        match daemon.parse(&settings) {
            Ok(_) => return (config, settings),
            Err(found) => problem = found,
        }
    }
    panic!("no valid configuration in {DRAWS_MAX} draws: {problem}");
}

struct Run<'a> {
    draw: Draw,
    daemon: Arc<Daemon>,
    cluster: Cluster,
    config: Configuration,
    previous: Configuration,
    /// The feature level that the cluster must have.
    level: u32,
    tunnels: Vec<Tunnel>,
    /// The packets that were sent last, each with its arrivals.
    probes: Vec<(Probe, Vec<Arrival>)>,
    /// The tunnels that were open when those packets were sent.
    probed: Vec<Tunnel>,
    /// The events since the last configuration was fully checked.
    history: Vec<String>,
    counts: &'a mut Counts,
}

impl Run<'_> {
    fn model(&self) -> Model<'_> {
        Model { config: &self.config, level: self.level }
    }

    fn report(&self, seed: u64, number: u64, difference: &str) -> String {
        let [before, now] = [&self.previous, &self.config].map(file::text);
        let before = before.split("[[").filter(|entry| !now.split("[[").any(|it| it == *entry));
        let before: String = before.map(|entry| format!("[[{entry}")).collect();
        let tunnels: String = self.tunnels.iter().map(|it| format!("{it:?}\n")).collect();
        format!(
            "seed {seed}, configuration {number}, level {}: {difference}\n\
             --- configuration\n{now}--- entries that the change replaced\n{before}\
             --- events\n{}\n--- tunnels\n{tunnels}",
            self.level,
            self.history.join("\n")
        )
    }

    fn step(&mut self, number: u64) -> Result<(), String> {
        self.history.clear();
        if number == 0 {
            self.counts.add(if self.cluster.is_complete() {
                "clusters"
            } else {
                "clusters with a late member"
            });
            // Without a cluster-wide configuration, there is only this one chance for logins.
            (0..8).try_for_each(|_| self.churn())?;
        } else {
            self.advance_cluster()?;
            self.change()?;
            self.churn()?;
        }
        self.announce()?;
        self.probe()?;
        self.withdraw_refused()?;
        if self.cluster.level() != self.level {
            return Err(format!("the cluster is at feature level {}", self.cluster.level()));
        }
        self.counts.add("configurations");
        if self.level < LEVEL {
            self.counts.add("configurations during an upgrade");
        }
        Ok(())
    }

    /// Changes some routes of the peers whose tunnels can carry BGP.
    fn announce(&mut self) -> Result<(), String> {
        let model = Model { config: &self.config, level: self.level };
        for place in 0..self.tunnels.len() {
            let Tunnel { device, connection, negotiated, routes, .. } = &mut self.tunnels[place];
            let connection = model.connection(connection);
            let has_link = negotiated.local == [Range::ALL] && negotiated.remote == [Range::ALL];
            if !connection.has_bgp() || !has_link || !routes.is_empty() && self.draw.percent(50) {
                continue;
            }
            self.draw.change_routes(connection, routes);
            self.history.push(format!("device {device} announces {routes:?}"));
            self.cluster.offer(*device, routes)?;
            let own = &self.tunnels[place];
            let others = self.tunnels.iter().filter(|it| !model.is_same_site(it, own));
            let is_taken = others.flat_map(|it| &it.routes).any(|other| {
                own.routes.last().is_some_and(|it| it.prefix.intersect(other.prefix).is_some())
            });
            self.counts.add_many("announcements for another site's addresses", is_taken.into());
        }
        Ok(())
    }

    /// Withdraws the refused routes. The model does not say in which order a wider filter would
    /// bring them back.
    fn withdraw_refused(&mut self) -> Result<(), String> {
        let model = Model { config: &self.config, level: self.level };
        for Tunnel { device, connection, routes, .. } in &mut self.tunnels {
            let connection = model.connection(connection);
            if routes.extract_if(.., |it| !accepts(connection, it.prefix)).count() > 0 {
                self.cluster.offer(*device, routes)?;
            }
        }
        Ok(())
    }

    /// Sometimes starts the late member or finishes the upgrade.
    fn advance_cluster(&mut self) -> Result<(), String> {
        if !self.cluster.is_complete() && self.draw.percent(15) {
            self.history.push("the third member starts".to_owned());
            self.cluster.start_late_member()?;
        }
        if self.level < LEVEL && self.draw.percent(5) {
            self.history.push(format!("upgrade from level {}", self.level));
            self.cluster.upgrade()?;
            // An upgrade withdraws nothing that an earlier change has replaced.
            (self.level, self.previous) = (LEVEL, self.config.clone());
            self.review()?;
            self.follow_rekeys()?;
            self.probe()?;
            self.counts.add("upgrades");
        }
        Ok(())
    }

    /// Changes the configuration, sometimes with a failover, and checks the open tunnels.
    fn change(&mut self) -> Result<(), String> {
        let mut narrowed = None;
        let (config, settings) = valid(&self.daemon, || {
            let mut config = self.config.clone();
            let narrows = !self.tunnels.is_empty() && self.draw.percent(35);
            narrowed = narrows.then(|| self.draw.one(&self.tunnels));
            match &narrowed {
                Some(user) => self.draw.narrow(&mut config, &user.connection),
                None => {
                    (0..self.draw.one(&[1, 1, 2, 3])).for_each(|_| self.draw.change(&mut config))
                }
            }
            (config != self.config).then_some(config)
        });
        self.previous = std::mem::replace(&mut self.config, config);
        if self.draw.percent(25) && self.cluster.has_revision() {
            self.check_preview(&settings)?;
        }
        self.cluster.apply(&settings)?;
        let fails_over = self.cluster.is_complete() && self.draw.percent(6);
        // In half of the failovers, the owner dies before it has reviewed its tunnels.
        if !fails_over || self.draw.percent(50) {
            self.cluster.await_review();
        }
        if fails_over {
            self.history.push("failover".to_owned());
            self.cluster.fail_over()?;
            self.counts.add("failovers");
        }
        self.review()?;
        if fails_over {
            self.follow_rekeys()?;
        }
        narrowed.map_or(Ok(()), |user| self.check_narrowing(&user))
    }

    /// Compares the preview of a change with what the model expects of the change.
    fn check_preview(&mut self, settings: &SettingMap) -> Result<(), String> {
        let plan = self.cluster.preview(settings)?;
        let mut shown = Vec::new();
        for it in &plan.ends {
            shown.extend((0..it.ike_sas).map(|_| (it.connection.clone(), Fate::Ends)));
            shown.extend((0..it.child_sas).map(|_| (it.connection.clone(), Fate::LosesChild)));
        }
        for it in &plan.moves {
            shown.extend(
                it.identities.iter().map(|_| (it.from.clone(), Fate::Continues(it.to.clone()))),
            );
        }
        let fate =
            |it: &Tunnel| (it.connection.clone(), self.model().review_after(&self.previous, it));
        let mut expected: Vec<_> = self.tunnels.iter().map(fate).collect();
        expected.retain(|(from, fate)| *fate != Fate::Continues(from.clone()));
        [&mut shown, &mut expected]
            .into_iter()
            .for_each(|it| it.sort_by_key(|it| format!("{it:?}")));
        if shown != expected {
            return Err(format!("config diff shows {shown:?}, and the model expects {expected:?}"));
        }
        self.counts.add_many("previewed effects", shown.len());
        Ok(())
    }

    /// Checks what has become of each tunnel.
    fn review(&mut self) -> Result<(), String> {
        for mut tunnel in self.tunnels.clone() {
            let expected = self.model().review_after(&self.previous, &tunnel);
            let fate = match self.cluster.session(tunnel.device) {
                None => Fate::Ends,
                Some(Session { selectors: None, .. }) => Fate::LosesChild,
                Some(Session { connection, .. }) => Fate::Continues(connection),
            };
            if fate != expected {
                return Err(format!(
                    "the tunnel of {} has the fate {fate:?}, and the model expects {expected:?}",
                    tunnel.peer.name
                ));
            }
            let Fate::Continues(connection) = fate else {
                let is_disabled = self
                    .config
                    .connections
                    .iter()
                    .any(|it| it.disabled && it.name == tunnel.connection);
                let is_suspended = self.model().is_suspended(&tunnel.peer);
                self.counts.add_many("tunnels of disabled connections ended", is_disabled.into());
                self.counts.add_many("tunnels of suspended users ended", is_suspended.into());
                self.counts.add(if fate == Fate::Ends {
                    "tunnels ended"
                } else {
                    "Child SAs deleted"
                });
                self.log_out_if(|_, it| it.device == tunnel.device)?;
                continue;
            };
            if connection != tunnel.connection {
                self.history.push(format!("{} moves from {}", tunnel.peer.name, tunnel.connection));
                self.counts.add("tunnels moved");
            }
            if connection != tunnel.connection || !self.model().connection(&connection).has_bgp() {
                tunnel.routes.clear();
                self.cluster.routers.remove(&tunnel.device);
            }
            let tunnel = Tunnel { connection, ..tunnel };
            promises::domain_matches(
                self.model(),
                self.model().connection(&tunnel.connection),
                &tunnel.peer,
            )?;
            if !are_equal(&self.model().carried(&tunnel), &tunnel.negotiated) {
                self.counts.add("tunnels kept in part");
            }
            let device = tunnel.device;
            *self.tunnels.iter_mut().find(|it| it.device == device).unwrap() = tunnel;
        }
        Ok(())
    }

    /// Makes the peers send, so that a new owner rekeys their Child SAs, and checks that each new
    /// Child SA carries the same as its predecessor.
    fn follow_rekeys(&mut self) -> Result<(), String> {
        let model = Model { config: &self.config, level: self.level };
        let probes = self
            .tunnels
            .iter()
            .map(|it| (Some(it.device), self.draw.inbound(model, &self.tunnels, it)));
        self.cluster.send(&probes.collect::<Vec<_>>());
        self.cluster.await_recovery();
        for tunnel in &mut self.tunnels {
            let new = self.cluster.session(tunnel.device).and_then(|it| it.selectors);
            let allowed = [&tunnel.negotiated, &model.carried(tunnel)];
            let Some(new) = new.clone().filter(|new| allowed.iter().any(|it| are_equal(it, new)))
            else {
                return Err(format!("the failover left {} with {new:?}", tunnel.peer.name));
            };
            tunnel.negotiated = new;
        }
        Ok(())
    }

    /// Checks that narrowing the connection of `user` has given its users no more access.
    fn check_narrowing(&mut self, user: &Tunnel) -> Result<(), String> {
        self.history.push(format!("{} was narrowed", user.connection));
        let users: Vec<u8> = self
            .tunnels
            .iter()
            .filter(|it| it.connection == user.connection)
            .filter(|it| {
                self.probed
                    .iter()
                    .any(|old| (&old.peer, &old.connection) == (&it.peer, &it.connection))
            })
            .map(|it| it.device)
            .collect();
        let mut earlier = std::mem::take(&mut self.probes);
        earlier.retain(|((sender, _), _)| sender.is_some_and(|it| users.contains(&it)));
        earlier.retain(|((_, packet), _)| !matches!(packet.kind, Kind::ErrorAbout(_)));
        // A peer with a whole network gets the addresses that other peers leave.
        let old = Model { config: &self.previous, level: self.level };
        let has_ended = |held: &Tunnel| !self.tunnels.iter().any(|it| it.peer == held.peer);
        earlier.retain(|((sender, packet), _)| {
            let address = mapped(old.connection(&user.connection), packet.remote);
            let local = reached(old.connection(&user.connection), packet.local);
            let holders = old.holders(&self.probed, address, local.unwrap_or(packet.local));
            !holders.into_iter().any(|it| Some(it.device) != *sender && has_ended(it))
        });
        self.send(earlier.iter().map(|(probe, _)| *probe).collect())?;
        let old = Model { config: &self.previous, level: self.level };
        let versions = [old, self.model()].map(|it| it.connection(&user.connection));
        for ((probe, before), (_, after)) in earlier.iter().zip(&self.probes) {
            promises::narrowing_passes_no_new_packet(versions, probe, [before, after])?;
        }
        let now = self.tunnels.iter().find(|it| it.device == user.device);
        if let Some(moved) = now.filter(|it| it.connection != user.connection) {
            return Err(format!(
                "narrowing {} moved its user to {}",
                user.connection, moved.connection
            ));
        }
        let had_it_at_login = old.login(&user.peer).is_some_and(|it| it.name == user.connection);
        if had_it_at_login
            && (now.is_none() || self.draw.percent(20))
            && self.can_log_in(&user.peer)
        {
            self.log_out_if(|_, it| it.device == user.device)?;
            if let Some(got) = self.log_in(user.device, user.peer.clone())? {
                let [narrowed, got] =
                    [&user.connection, &got].map(|it| self.model().connection(it));
                promises::narrowing_opens_no_wider_connection(narrowed, got)?;
            }
        }
        self.counts.add("narrowings");
        Ok(())
    }

    fn log_out_if(
        &mut self,
        mut leaves: impl FnMut(&mut Self, &Tunnel) -> bool,
    ) -> Result<(), String> {
        for tunnel in self.tunnels.clone() {
            if leaves(self, &tunnel) {
                self.history.push(format!("{} leaves", tunnel.peer.name));
                self.cluster.log_out(tunnel.device)?;
                self.tunnels.retain(|it| it.device != tunnel.device);
            }
        }
        Ok(())
    }

    /// Ends some tunnels, and logs a peer in.
    fn churn(&mut self) -> Result<(), String> {
        let before = self.tunnels.len();
        self.log_out_if(|run, _| run.draw.percent(12))?;
        self.counts.add_many("tunnels lost", before - self.tunnels.len());
        let Some(device) = (0..DEVICES).find(|it| self.tunnels.iter().all(|own| own.device != *it))
        else {
            return Ok(());
        };
        // Most people have no connection at all, which is the least interesting case.
        let is_anybody = self.draw.percent(10);
        for _ in 0..DRAWS_MAX / 10 {
            let model = Model { config: &self.config, level: self.level };
            let peer = self.draw.peer(model, device);
            let mut connections = self.config.connections.iter();
            let is_expected = is_anybody || connections.any(|it| model.selects(it, &peer, false));
            let is_connected = self.tunnels.iter().any(|it| it.peer.name == peer.name);
            if is_expected && !is_connected && self.can_log_in(&peer) {
                return self.log_in(device, peer).map(drop);
            }
        }
        Ok(())
    }

    /// Returns whether a login will get a prompt answer that the model describes.
    fn can_log_in(&self, peer: &Peer) -> bool {
        // The model does not say which PPKs a peer may use without needing them.
        if peer.ppk.is_some() && self.model().login(peer).is_some_and(|it| it.ppk.is_none()) {
            return false;
        }

        match peer.proof {
            // The gateway would take the password for a local user's wrong one, and delay it.
            Proof::Radius(_) => self.model().offers(&Auth::Radius, peer.vip),
            // The client cannot sign unless the gateway announces its signature algorithms.
            Proof::Certificate(_) => {
                self.config.connections.iter().any(|it| matches!(it.auth, Auth::Certificate(_)))
            }
            _ => true,
        }
    }

    /// Logs a peer in, checks its connection and its selectors, and returns the connection's name.
    fn log_in(&mut self, device: u8, peer: Peer) -> Result<Option<String>, String> {
        let model = Model { config: &self.config, level: self.level };
        let expected = model.login(&peer);
        let request = self.draw.request(device, expected);
        self.history.push(format!("device {device} logs in as {peer:?} and requests {request:?}"));
        let session =
            self.cluster.log_in(device, &peer, &request, expected.is_some_and(|it| it.has_pool))?;
        let got = session.as_ref().map(|it| &it.connection);
        got.map_or(Ok(()), |it| promises::domain_matches(model, model.connection(it), &peer))?;
        if got != expected.map(|it| &it.name) {
            let expected = expected.map(|it| &it.name);
            return Err(format!(
                "{} got the connection {got:?}, and the model expects {expected:?}",
                peer.name
            ));
        }
        let Some((connection, Session { selectors, .. })) = expected.zip(session) else {
            let is_selected =
                self.config.connections.iter().any(|it| model.selects(it, &peer, false));
            self.counts.add(if is_selected {
                "refusals of selected peers"
            } else {
                "refusals of unknown peers"
            });
            let mut disabled = self.config.connections.iter().filter(|it| it.disabled);
            for (case, applies) in [
                (
                    "refusals by disabled connections",
                    disabled.any(|it| model.selects(it, &peer, false)),
                ),
                ("refusals of disabled users", model.account_of(&peer) == Some(Account::Disabled)),
                ("refusals of expired users", model.account_of(&peer) == Some(Account::Expired)),
            ] {
                self.counts.add_many(case, applies.into());
            }
            return Ok(None);
        };
        self.counts.add(match peer.proof {
            Proof::Key(_) => "logins with a key",
            Proof::Certificate(_) => "logins with a certificate",
            Proof::Password(_) => "logins with a password",
            Proof::Tls(_) => "logins with EAP-TLS",
            Proof::Radius(_) => "logins with RADIUS",
        });
        self.counts.add_many("logins with a PPK", peer.ppk.is_some().into());
        let is_owned = |address| model.owners(mapped(connection, address)).contains(&connection);
        let mut expected = model.narrow(connection, &request);
        let lease =
            selectors.as_ref().filter(|_| connection.has_pool).map(|it| it.remote[0].nth(0));
        if let Some((lease, expected)) = lease.zip(expected.as_mut()) {
            if !is_owned(lease) || self.tunnels.iter().any(|it| it.lease == Some(lease)) {
                return Err(format!("{} was leased {lease}, which is not free", peer.name));
            }
            expected.remote = vec![Range::host(lease)];
        }
        // A request for somebody else's address may be refused, or else carries nothing.
        let host = request.remote[0].nth(0);
        let is_claimed =
            self.tunnels.iter().any(|it| model.is_claimed(it, mapped(connection, host)));
        let is_foreign = request.remote[0].size() == 1 && (!is_owned(host) || is_claimed);
        match (selectors, expected) {
            (Some(negotiated), Some(expected)) if are_equal(&negotiated, &expected) => {
                let connection = connection.name.clone();
                self.tunnels.push(Tunnel {
                    device,
                    peer,
                    connection,
                    negotiated,
                    lease,
                    routes: Vec::new(),
                });
            }
            (None, expected) if expected.is_none() || is_foreign => self.cluster.log_out(device)?,
            (got, expected) => {
                return Err(format!(
                    "{} got the selectors {got:?}, and the model expects {expected:?}",
                    peer.name
                ));
            }
        }
        Ok(Some(connection.name.clone()))
    }

    /// Sends random packets from and to every tunnel.
    fn probe(&mut self) -> Result<(), String> {
        let model = Model { config: &self.config, level: self.level };
        let mut probes = Vec::new();
        for tunnel in &self.tunnels {
            probes.extend(
                (0..PACKETS.0).map(|_| {
                    (Some(tunnel.device), self.draw.inbound(model, &self.tunnels, tunnel))
                }),
            );
            probes.extend((0..PACKETS.1).map(|_| (None, self.draw.outbound(model, tunnel))));
        }
        self.probe_detours(&probes)?;
        self.send(probes)
    }

    /// Readdresses some of the peers' packets to the machine's networks and to other peers. The inside
    /// router sends the packets for peers back.
    fn probe_detours(&mut self, probes: &[Probe]) -> Result<(), String> {
        let of_peers = probes.iter().rev().filter(|it| it.0.is_none()).map(|it| it.1.remote);
        let of_machine = MACHINE_ROUTES.iter().cycle().map(|it| it.0.nth(5));
        let hosts = of_peers.zip(of_machine).flat_map(<[_; 2]>::from);
        let requests =
            probes.iter().filter(|it| it.0.is_some() && matches!(it.1.kind, Kind::Udp | Kind::Syn));
        self.send(
            requests.zip(hosts).map(|(it, local)| (it.0, Packet { local, ..it.1 })).collect(),
        )?;
        let returned =
            self.probes.iter().filter_map(|((_, packet), arrivals)| match arrivals[..] {
                [(None, ends)] if self.model().is_behind_a_tunnel(ends.local) => {
                    Some((None, Packet { remote: ends.local, local: ends.remote, ..*packet }))
                }
                _ => None,
            });
        let returned: Vec<_> = returned.collect();
        if returned.is_empty() {
            return Ok(());
        }
        self.counts.add_many("packets that the router sent back", returned.len());
        self.send(returned)?;
        self.probes
            .iter()
            .try_for_each(|(probe, arrivals)| promises::source_nat_opens_no_tunnel(probe, arrivals))
    }

    /// Sends packets, and compares where they arrive with the model.
    fn send(&mut self, probes: Vec<Probe>) -> Result<(), String> {
        let model = Model { config: &self.config, level: self.level };
        let tunnel_of = |device| self.tunnels.iter().find(|it| it.device == device);
        let arrivals = self.cluster.send(&probes);
        self.probes = probes.into_iter().zip(arrivals).collect();
        self.probed.clone_from(&self.tunnels);
        for (probe @ (sender, packet), arrivals) in
            self.probes.iter_mut().map(|(probe, it)| (*probe, it))
        {
            let expected = match sender.and_then(tunnel_of) {
                Some(tunnel) => model.inbound(&self.tunnels, tunnel, packet),
                None => model.outbound(&self.tunnels, packet),
            };
            // The first packet to a neighbour is lost while the owner resolves its MAC address.
            if arrivals.is_empty() && expected.iter().any(Option::is_some) {
                *arrivals = self.cluster.send(&[probe]).remove(0);
                self.counts.add("packets sent again");
            }
            for (receiver, ends) in arrivals.iter() {
                let address = match sender.and_then(tunnel_of) {
                    Some(it) if ends.remote == NAT_ADDRESS || receiver.is_some() => {
                        mapped(model.connection(&it.connection), packet.remote)
                    }
                    Some(_) => ends.remote,
                    None => packet.remote,
                };
                if let Some(user) = sender.or(*receiver).and_then(tunnel_of) {
                    promises::address_has_no_narrower_owner(
                        model,
                        model.connection(&user.connection),
                        address,
                    )?;
                    let is_bgp = model.connection(&user.connection).routing.map(|it| it.is_bgp);
                    let site = self.tunnels.iter().filter(|it| model.is_same_site(it, user));
                    for (case, applies) in [
                        ("packets on static routes", is_bgp == Some(false)),
                        ("packets on learned routes", is_bgp == Some(true)),
                        ("packets of sites with several tunnels", site.count() > 1),
                    ] {
                        self.counts.add_many(case, applies.into());
                    }
                }
            }
            if arrivals.len() > 1 || !expected.contains(&arrivals.first().copied()) {
                return Err(format!(
                    "{probe:?} arrived at {arrivals:?}, and the model expects one of {expected:?}"
                ));
            }
            count_restrictions(self.counts, model, &self.tunnels, probe, arrivals);
            if let [(Some(KERNEL), _)] = arrivals[..] {
                self.counts.add("packets to the machine's networks");
                continue;
            }
            if let (Some(_), [(Some(_), _)]) = (sender, &arrivals[..]) {
                self.counts.add("packets between tunnels");
                continue;
            }
            for (_, ends) in arrivals.iter() {
                let case =
                    sender.map_or("packets from mapped hosts", |_| "packets to mapped hosts");
                self.counts.add_many(case, usize::from(ends.local != packet.local));
                self.counts
                    .add_many("packets with source NAT", usize::from(ends.remote == NAT_ADDRESS));
            }
            self.counts.add(match (sender, arrivals.first()) {
                (Some(_), Some((_, ends)))
                    if ![packet.remote, NAT_ADDRESS].contains(&ends.remote) =>
                {
                    "packets from peers mapped"
                }
                (Some(_), Some(_)) => "packets from peers passed",
                (Some(_), None) => "packets from peers denied",
                (None, Some(_)) => "packets to peers passed",
                (None, None) => "packets to peers dropped",
            });
        }
        Ok(())
    }
}

/// Counts a probe that has met a disabled site or rules in both directions.
fn count_restrictions(
    counts: &mut Counts,
    model: Model<'_>,
    tunnels: &[Tunnel],
    (sender, packet): Probe,
    arrivals: &[Arrival],
) {
    let destination = if sender.is_some() { packet.local } else { packet.remote };
    counts.add_many("packets to disabled sites", model.is_in_disabled_site(destination).into());

    let has_rules = |it: &Tunnel| model.connection(&it.connection).has_rules_to_peers();
    if sender.is_none()
        && model.carriers(tunnels, destination, packet.local).into_iter().any(has_rules)
    {
        counts.add(match arrivals {
            [] => "packets to peers denied by rules",
            _ => "packets to peers allowed by rules",
        });
    }
}

/// Returns whether two sets of selectors cover the same addresses.
fn are_equal(one: &Selectors, other: &Selectors) -> bool {
    [(one, other), (other, one)]
        .iter()
        .all(|(a, b)| covers(&a.local, &b.local) && covers(&a.remote, &b.remote))
}
