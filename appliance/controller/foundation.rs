//! What everything of a member that waits for the system is registered with, and those parts themselves.

use super::{
    KERNEL_FIRST, KernelPorts, NOTICE_FIRST, RADIUS_FIRST, SERVER_FIRST, TRANSPORT_FIRST, WAKE,
};
use crate::config::{ClusterMember, Config};
use crate::notice::NoticeListener;
use crate::radius::RadiusSockets;
use crate::server::groups::group_of;
use crate::server::{Access, Server};
use crate::transport::{Addresses, Ways};
use holdfast_datapath::Stations;
use mio::{Poll, Waker};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

/// The poll everything is registered with, before there is a controller.
#[derive(Debug)]
pub struct Foundation {
    pub(super) poll: Poll,
    waker: Arc<Waker>,
}

impl Foundation {
    /// A poll with its waker.
    ///
    /// # Errors
    /// What the system says.
    pub fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKE)?);
        Ok(Self { poll, waker })
    }

    /// Wakes the controller, from any thread.
    pub fn wake(&self) -> impl Fn() + Send + Sync + Clone + use<> {
        let waker = Arc::clone(&self.waker);
        move || {
            // Fails only when the counter is full, and then the controller is awake.
            let _woken = waker.wake();
        }
    }

    /// The operator's socket.
    ///
    /// # Errors
    /// See [`Server::new`].
    pub fn server(&self, config: &Config) -> io::Result<Server> {
        let socket = &config.member.socket;
        let mut server = Server::new(socket, self.poll.registry().try_clone()?, SERVER_FIRST)?;
        for access in [Access::Full, Access::Reading] {
            let (group, is_wished) = group_of(&config.member, access);
            match server.admit(group, access) {
                // Only a package makes the groups that are let in unasked.
                Err(error) if !is_wished && error.kind() == io::ErrorKind::NotFound => {}
                // Root can still ask, and a member is worth more than its monitoring.
                Err(error) => {
                    tracing::warn!(event = "socket_group", group, %error, "cannot give group {group} access to the control socket, so its users cannot run `holdfast` commands");
                }
                Ok(()) => {}
            }
        }
        Ok(server)
    }

    /// Where targets come to, when any run `holdfast-target`.
    ///
    /// # Errors
    /// See [`NoticeListener::new`].
    pub fn notices(
        &self,
        config: &Config,
        credentials: crate::pki::Credentials,
    ) -> io::Result<Option<NoticeListener>> {
        let Some(traffic) = &config.traffic else { return Ok(None) };
        let Some(address) = traffic.notice_address else { return Ok(None) };
        let own = config.member.id;
        let targets = traffic.targets.iter().map(|t| (t.name.clone(), t.id.0)).collect();
        let registry = self.poll.registry().try_clone()?;
        NoticeListener::new(own, address, targets, credentials, registry, NOTICE_FIRST).map(Some)
    }

    /// The kernel's interfaces on the two networks, where there are any.
    ///
    /// # Errors
    /// See [`KernelPorts::open`].
    pub fn kernel_ports(&self, config: &Config, stations: Stations) -> io::Result<KernelPorts> {
        let Some(traffic) = &config.traffic else { return Ok(KernelPorts::default()) };
        KernelPorts::open(traffic, stations, self.poll.registry(), KERNEL_FIRST)
    }

    /// The way to RADIUS servers. They know the cluster by its name for peers, whoever owns.
    ///
    /// # Errors
    /// What the system says.
    pub fn radius(&self, config: &Config) -> io::Result<RadiusSockets> {
        let registry = self.poll.registry().try_clone()?;
        let (name, servers) = config.traffic.as_ref().map_or_else(Default::default, |traffic| {
            (traffic.ike.local_id.to_string(), traffic.radius.clone())
        });
        Ok(RadiusSockets::new(name, servers, registry, RADIUS_FIRST))
    }

    /// The connections to the other members.
    ///
    /// # Errors
    /// See [`Ways::new`].
    pub fn transport(
        &self,
        config: &Config,
        credentials: crate::pki::Credentials,
    ) -> io::Result<Ways> {
        let own = config.member.id;
        let way = |address: fn(&ClusterMember) -> Option<SocketAddr>| {
            let mut others: BTreeMap<u64, SocketAddr> = config
                .cluster
                .members
                .iter()
                .filter_map(|member| Some((member.id, address(member)?)))
                .collect();
            Addresses { own: others.remove(&own), others }
        };
        let (first, second) = (way(|member| Some(member.address)), way(|it| it.second_address));
        let registry = self.poll.registry().try_clone()?;
        Ways::new(own, first, second, credentials, registry, TRANSPORT_FIRST)
    }
}
