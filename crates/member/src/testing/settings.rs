//! The shared configuration of a made-up cluster: what stands for the files of real members.
//!
//! ```text
//!   connection.NAME   the peers' addresses, "10.77.0.0/16", and if not as before when it is begun, "10.77.0.0/16 now"
//!   renamed.NAME      how a connection is called from now on
//!   identity.NAME     the `remote_id` of a connection: an IPv4 address or a name
//!   key.NAME          the pre-shared key of a connection
//!   ca.NAME           the CAs of a connection: "other" for one that issued no peer's certificate, or "both"
//!   reversed          the connections are in reverse order, whatever it says
//!   target.NAME       its weight, "1"
//!   user.NAME         its password, "as started" for the one that it had then
//!   spread            connections are spread by identity, whatever it says
//!   refused.ID        member ID cannot use a configuration with this
//! ```

use super::{Life, World};
use crate::{MemberConfig, SharedConfig, Traffic};
use holdfast_cluster::{MemberId, Setting, SettingMap};
use holdfast_datapath::{Spread, TunnelRules};
use holdfast_eap::PasswordHash;
use holdfast_ike::testing::certificates::{self, AUTHORITY, OTHER_AUTHORITY};
use holdfast_ike::{Identity, RemoteAuth, Start};
use holdfast_ipsec::TrafficSelector;
use std::net::Ipv4Addr;

/// The password of a user whom nobody has given another one.
const AS_STARTED: &str = "as started";

/// The settings that say what `config` has.
#[must_use]
pub fn settings_of(config: &MemberConfig) -> SettingMap {
    let connections = config.connections().iter().map(|it| format!("connection.{}", it.name));
    let connections = connections.map(|name| (name, "10.77.0.0/16".to_owned()));
    let targets = config.targets().iter();
    let targets = targets.map(|it| (format!("target.{}", it.name), it.weight.to_string()));
    let users = config.traffic.iter().flat_map(|traffic| traffic.ike.users.keys());
    let users = users.map(|name| (format!("user.{name}"), AS_STARTED.to_owned()));
    let all = connections.chain(targets).chain(users);
    (1..).zip(all).map(|(rank, (name, text))| (name, setting(rank, &text))).collect()
}

/// What a member that is no witness was started with.
///
/// # Panics
/// For a witness.
#[allow(
    clippy::expect_used,
    reason = "a test that edits what a witness does not have is wrong itself"
)]
pub fn traffic_of(config: &mut MemberConfig) -> &mut Traffic {
    config.traffic.as_mut().expect("no witness")
}

/// One setting.
#[must_use]
pub fn setting(rank: u64, text: &str) -> Setting {
    Setting::new(rank, text.as_bytes().into())
}

/// What the settings say to a member that was started with `config`.
pub(super) fn read(config: &MemberConfig, settings: &SettingMap) -> Result<SharedConfig, String> {
    if settings.contains_key(&format!("refused.{}", config.id)) {
        return Err("it is told to refuse".to_owned());
    }
    let Some(Traffic { ike, tunnel, .. }) = &config.traffic else {
        return Err("a witness has no such configuration".to_owned());
    };
    let text = |kind: &str, name: &str| text(settings, kind, name);
    let connections = ike.connections.iter().filter_map(|connection| {
        let own = text("connection", &connection.name)?;
        let (networks, start) = own.split_once(' ').unwrap_or((own, ""));
        let (network, length) = networks.split_once('/')?;
        let network: Ipv4Addr = network.parse().ok()?;
        let mut connection = connection.clone();
        let start = Start::ALL.into_iter().find(|it| it.name() == start);
        connection.start = start.unwrap_or(connection.start);
        if let Some(id) = text("identity", &connection.name) {
            let identity =
                id.parse().map_or_else(|_| Identity::Fqdn(id.to_owned()), Identity::Ipv4);
            connection.remote_identity = Some(identity);
        }
        if let Some(key) = text("key", &connection.name) {
            connection.psk = key.as_bytes().into();
        }
        if let Some(cas) = text("ca", &connection.name) {
            let pem = [OTHER_AUTHORITY, if cas == "both" { AUTHORITY } else { "" }].concat();
            connection.remote_auth = RemoteAuth::Certificate(certificates::trust(&pem).ok()?);
        }
        let name = text("renamed", &connection.name).map(str::to_owned);
        connection.name = name.unwrap_or(connection.name);
        if network != Ipv4Addr::new(10, 77, 0, 0) {
            connection.remote_ts = vec![TrafficSelector::prefix(network, length.parse().ok()?)];
        }
        Some(connection)
    });
    let mut connections: Vec<_> = connections.collect();
    if settings.contains_key("reversed") {
        connections.reverse();
    }
    let targets = config.targets().iter().filter_map(|target| {
        let weight = text("target", &target.name)?.parse().ok()?;
        Some(crate::TargetConfig { weight, ..target.clone() })
    });
    let users = settings.iter().filter_map(|(name, setting)| {
        let name = name.strip_prefix("user.")?;
        let password = std::str::from_utf8(setting.text().as_bytes()).ok()?;
        let as_started = ike.users.get(name).filter(|_| password == AS_STARTED).cloned();
        Some((name.to_owned(), as_started.unwrap_or_else(|| PasswordHash::of(password))))
    });
    let spread = if settings.contains_key("spread") { Spread::Identity } else { tunnel.spread };
    Ok(SharedConfig {
        credentials: ike.credentials.clone(),
        connections,
        connection_digests: None,
        users: users.collect(),
        radius: Vec::new(),
        targets: targets.collect(),
        tunnel: TunnelRules {
            spread,
            fail_open: settings.contains_key("tunnel.fail_open"),
            ..*tunnel
        },
        succession: config.succession.clone(),
        at_next_start: Vec::new(),
    })
}

fn text<'a>(settings: &'a SettingMap, kind: &str, name: &str) -> Option<&'a str> {
    let setting = settings.get(&format!("{kind}.{name}"))?;
    std::str::from_utf8(setting.text().as_bytes()).ok()
}

impl World {
    /// The members that run and have a configuration, as the owner knows them; none without an owner.
    #[must_use]
    pub fn configured(&self) -> Vec<MemberId> {
        let owner = self.owner().and_then(|owner| self.node(owner));
        let Some(replica) = owner.map(|owner| &owner.member().replica) else { return Vec::new() };
        let mut members = replica.configuration().members();
        members.retain(|id| {
            let runs = self.node(*id).is_some_and(|node| node.life() == Life::Running);
            runs && !replica.is_witness(*id)
        });
        members.into_iter().collect()
    }

    /// The revision of the shared configuration that all of them use, when the log has the same, nothing of it is about
    /// to change, and the owner hears all of them, as it must to ask them about the next change.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        let owner = self.owner()?;
        let revision = self.node(owner)?.member().state().settings().generation();
        let uses_it = |id: MemberId| {
            let member = self.node(id)?.member();
            let settings = member.state().settings();
            let rests = settings.proposal().is_none() && settings.on_trial_s().is_none();
            let is_heard = id == owner || self.node(owner)?.hears(self.now(), id);
            let same = [settings.generation(), member.settings.used()] == [revision; 2];
            (rests && is_heard && same).then_some(())
        };
        self.configured().into_iter().try_for_each(uses_it)?;
        (revision > 0).then_some(revision)
    }
}
