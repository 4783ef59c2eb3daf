//! A test client that runs by the timers and behaviour of a real device.
//!
//! The client's IKE endpoint only builds and answers messages. The device decides when to
//! retransmit, give up, check liveness, rekey and log in, so the gateway's own tolerance does not
//! help on the other side.

use std::collections::BTreeMap;
use std::net::IpAddr;

use holdfast_ipsec::{ChildSaParameters, Spi};
use holdfast_packet::Nanos;

use super::{Client, ClientConfig, Handshake, RekeyRefusal};
use crate::addressing::nat::nat_hash;
use crate::codec::{Chain, ExchangeType, Header, Notify, NotifyType};
use crate::sa::{Child, ChildPhase, IkeSa, Pending, Phase};
use crate::testing::certificates::UNIX_S;
use crate::{Datagram, IkeSpi, RetransmitSchedule};

/// The pause after a failed login.
const LOGIN_RETRY_S: u64 = 10;

/// The private error notification with which Windows refuses a rekey behind a NAT.
const WINDOWS_ERROR: u16 = 12_345;

/// The length of the Delete of an IKE SA with AES-GCM. Only a liveness check is shorter.
const IKE_DELETE_LEN: usize = 65;

/// The implementation that a [`Device`] imitates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Platform {
    /// Refuses a rekey while it is busy, swallows one during a move, and rekeys after each move. It
    /// checks liveness even while ESP arrives.
    Android,
    /// Rarely checks liveness, and rekeys once a day.
    Apple,
    /// Refuses all rekeys.
    Windows,
    /// Retransmits slowly, and initiates again after every Delete. It postpones the rekey of an IKE SA
    /// that it is reauthenticating.
    StrongSwan,
}

impl Platform {
    /// Returns the wait after each transmission of a request.
    const fn waits_ms(self) -> &'static [u64] {
        match self {
            Self::Android => &[500, 1_000, 2_000, 4_000, 8_000],
            Self::Apple => &[1_000, 2_000, 4_000, 8_000, 16_000],
            Self::Windows => &[1_000, 1_000, 1_000, 3_000, 9_000, 27_000],
            Self::StrongSwan => &[4_000, 7_200, 13_000, 23_300, 42_000, 75_600],
        }
    }

    /// Returns the intervals of liveness checks, Child SA rekeys and IKE SA rekeys.
    const fn intervals_s(self) -> [u64; 3] {
        match self {
            Self::Android => [120, 3_600, 7_200],
            Self::Apple => [600, 86_400, 86_400],
            Self::Windows => [300, 3_500, 27_000],
            Self::StrongSwan => [30, 3_400, 13_700],
        }
    }
}

/// A change of a [`Device`]'s tunnel that the device did not intend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A request that was first sent at this time got no answer.
    Timeout(Nanos),
    /// A message of the gateway ended the tunnel.
    Ended,
    /// The gateway refused the rekey that follows a move.
    RekeyRefused,
}

#[derive(Clone, Copy, Debug)]
struct Retransmission {
    began: Nanos,
    attempt: usize,
    due: Nanos,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Move {
    Unannounced,
    Announcing {
        ike: IkeSpi,
        message_id: u32,
    },
    /// Android must replace this Child SA, which is bound to its previous address.
    Rekeying(Spi),
}

/// A peer that keeps a tunnel up by itself. Call [`poll`](Self::poll) after every other call.
#[derive(Debug)]
pub struct Device {
    platform: Platform,
    client: Client,
    /// The unanswered requests, by their first datagram.
    requests: BTreeMap<Vec<u8>, Retransmission>,
    /// The Child SAs, oldest first.
    children: Vec<Spi>,
    /// The times of the next liveness check, Child SA rekey and IKE SA rekey.
    timers: [Nanos; 3],
    login_at: Nanos,
    moving: Option<Move>,
    /// The gateway's latest request that Android has accepted on each IKE SA.
    last_requests: BTreeMap<IkeSpi, Vec<u8>>,
    /// The IKE SAs to delete once the current login has succeeded.
    superseded: Vec<IkeSpi>,
    /// Whether the device logs in when it has no tunnel.
    pub is_enabled: bool,
    /// The start of the latest login or reauthentication.
    pub login_began: Nanos,
    /// The latest loss of the tunnel, for the caller to take.
    pub loss: Option<Loss>,
}

impl Device {
    /// Creates a device that logs in when it is first polled.
    #[must_use]
    pub fn new(platform: Platform, config: ClientConfig, seed: [u8; 32]) -> Self {
        let mut client = Client::new(config, seed);
        client.ike.set_clock(Nanos::ZERO, UNIX_S);
        let config = &mut client.ike.settings.config;
        config.retransmit =
            RetransmitSchedule { first_ms: u32::MAX, longest_ms: u32::MAX, ..config.retransmit };
        for connection in &mut config.connections {
            (connection.child_lifetime_s, connection.ike_lifetime_s) = (0, 0);
        }
        if platform == Platform::Windows {
            client.refuse_rekeys(RekeyRefusal::Refuses(WINDOWS_ERROR));
        }
        Self {
            platform,
            client,
            requests: BTreeMap::new(),
            children: Vec::new(),
            timers: platform.intervals_s().map(Nanos::from_secs),
            login_at: Nanos::ZERO,
            moving: None,
            last_requests: BTreeMap::new(),
            superseded: Vec::new(),
            is_enabled: true,
            login_began: Nanos::ZERO,
            loss: None,
        }
    }

    fn sas(&self) -> impl Iterator<Item = &IkeSa> {
        self.client.ike.sas.by_spi.values().map(Box::as_ref)
    }

    /// Returns the established IKE SAs that have a Child SA.
    pub fn tunnels(&self) -> impl Iterator<Item = IkeSpi> {
        let is_usable = |sa: &&IkeSa| sa.phase == Phase::Established && !sa.children.is_empty();
        self.sas().filter(is_usable).map(|sa| sa.local_spi)
    }

    /// Returns all Child SAs.
    pub fn children(&self) -> impl Iterator<Item = &ChildSaParameters> {
        self.client.children()
    }

    /// Returns the Child SA for packets to `destination`. One that the gateway has rekeyed is used
    /// until its Delete.
    #[must_use]
    pub fn sending(&self, destination: IpAddr) -> Option<Spi> {
        let fits = |child: &&Child| {
            child.parameters.selectors.remote.iter().any(|it| it.addresses.contains(destination))
        };
        let child = self.usable().find(fits)?;
        let is_open =
            |old: &Spi| self.usable().filter(fits).any(|it| it.parameters.inbound_spi == *old);
        Some(child.replaces.filter(is_open).unwrap_or(child.parameters.inbound_spi))
    }

    /// Returns the Child SAs that are not being deleted, newest first.
    fn usable(&self) -> impl Iterator<Item = &Child> {
        self.children.iter().rev().filter_map(|spi| {
            let sa =
                self.client.ike.sas.of_child(*spi).filter(|sa| sa.phase == Phase::Established)?;
            sa.children.get(spi).map(Box::as_ref).filter(|it| it.phase != ChildPhase::Closing)
        })
    }

    fn newest(&self) -> Option<Spi> {
        self.usable().next().map(|child| child.parameters.inbound_spi)
    }

    const fn is_logging_in(&self) -> bool {
        matches!(self.client.handshake, Handshake::Init(_) | Handshake::Auth(_))
    }

    fn log_in(&mut self, now: Nanos) {
        if !self.is_logging_in() {
            self.login_began = now;
            self.client.connect(now);
        }
    }

    /// Notes that the device has changed its network, which it announces with MOBIKE.
    pub const fn roam(&mut self) {
        self.moving = Some(Move::Unannounced);
    }

    /// Checks liveness at once.
    pub const fn check_liveness(&mut self) {
        self.timers[0] = Nanos::ZERO;
    }

    /// Sets the body of the Configuration payload of later logins.
    pub fn request_configuration(&mut self, body: Vec<u8>) {
        self.client.config.configuration = body;
    }

    /// Logs in again, before or after deleting the present SAs.
    pub fn reauthenticate(&mut self, now: Nanos, makes_before_break: bool) {
        let old: Vec<_> = self.tunnels().collect();
        if makes_before_break {
            self.superseded = old;
            self.log_in(now);
        } else if !old.is_empty() {
            // The Delete has to wait for an earlier request.
            self.login_began = self.requests.values().map(|it| it.began).fold(now, Nanos::min);
            old.into_iter().for_each(|spi| drop(self.client.ike.delete_ike(now, spi)));
        }
    }

    /// Forgets all SAs without a word.
    pub fn reboot(&mut self) {
        drop(self.client.ike.clear());
        (self.client.handshake, self.login_at) = (Handshake::Idle, Nanos::ZERO);
    }

    /// Notes an authentic ESP packet.
    pub fn note_esp(&mut self, now: Nanos) {
        if self.platform != Platform::Android {
            self.timers[0] = now.plus_secs(self.platform.intervals_s()[0]);
        }
    }

    /// Handles an IKE message.
    pub fn handle_datagram(&mut self, now: Nanos, datagram: &Datagram) {
        let Ok((header, _)) = Header::parse(&datagram.payload) else { return };
        let (own, before) = (header.own_spi(), self.tunnels().collect::<Vec<_>>());
        if self.platform == Platform::Android {
            // Android repeats a response only for the very same bytes.
            match self.client.ike.sas.by_spi.get(&own).filter(|_| !header.response) {
                Some(sa) if header.message_id == sa.window.expected_request() => {
                    self.last_requests.insert(own, datagram.payload.clone());
                }
                Some(_) if self.last_requests.get(&own) != Some(&datagram.payload) => return,
                _ => self.last_requests.retain(|spi, _| self.client.ike.has_ike_sa(*spi)),
            }
            self.client.rekey_refusal = self.android_refusal(&header, datagram.payload.len());
        }
        let is_reauthenticating = self.superseded.contains(&own);
        if self.platform == Platform::StrongSwan
            && is_reauthenticating
            && self.client.postpone_ike_rekey(now, datagram)
        {
            return;
        }
        // With this flag, the client would also drop an IKE SA that crossed its login.
        let is_last_step = header.exchange == ExchangeType::IkeAuth;
        self.client.config.initial_contact = self.sas().next().is_none() && !is_last_step;
        if self.is_logging_in() && (!header.response || self.client.ike.has_ike_sa(own)) {
            self.client.ike.handle_datagram(now, datagram);
        } else {
            self.client.handle_datagram(now, datagram);
        }
        if before.is_empty() {
            self.timers = self.platform.intervals_s().map(|s| now.plus_secs(s));
        } else if self.tunnels().next().is_none() {
            self.loss = Some(Loss::Ended);
            self.login_began = if self.is_logging_in() { self.login_began } else { now };
        } else if before.contains(&own) && !self.client.ike.sas.by_spi.contains_key(&own) {
            // After a simultaneous rekey, the deleted IKE SA has a successor.
            if self.platform == Platform::StrongSwan && self.tunnels().count() < before.len() {
                self.log_in(now);
            }
        } else if before.contains(&own) {
            self.timers[0] = now.plus_secs(self.platform.intervals_s()[0]);
        }
    }

    /// Returns how Android turns down a request of `len` bytes while it waits for a response.
    fn android_refusal(&self, header: &Header, len: usize) -> Option<RekeyRefusal> {
        self.client.ike.sas.by_spi.get(&header.own_spi())?.pending()?;
        match self.moving {
            Some(Move::Announcing { .. }) => Some(RekeyRefusal::Swallows),
            _ => (len > IKE_DELETE_LEN).then_some(RekeyRefusal::IsBusy),
        }
    }

    /// Returns the time of the next timer.
    #[must_use]
    pub fn deadline(&self) -> Nanos {
        let requests = self.requests.values().map(|it| it.due);
        let login = self.wants_login().then_some(self.login_at);
        let all = requests.chain(self.timers).chain(login).chain(self.client.ike.poll_timeout());
        all.fold(Nanos::MAX, Nanos::min)
    }

    fn wants_login(&self) -> bool {
        let is_deleting = |sa: &IkeSa| sa.phase == Phase::Closing && !sa.children.is_empty();
        self.is_enabled
            && !self.is_logging_in()
            && self.tunnels().next().is_none()
            && !self.sas().any(is_deleting)
    }

    /// Does what is due, and returns the datagrams to send.
    pub fn poll(&mut self, now: Nanos) -> Vec<Datagram> {
        self.client.ike.handle_timeout(now);
        let mut datagrams = self.retransmit(now);
        self.follow_login(now);
        let present: Vec<Spi> = self.children().map(|it| it.inbound_spi).collect();
        self.children.retain(|spi| present.contains(spi));
        for spi in present {
            if !self.children.contains(&spi) {
                self.children.push(spi);
                self.timers[1] = now.plus_secs(self.platform.intervals_s()[1]);
            }
        }
        self.follow_move(now);
        self.run_timers(now);
        // This call only starts the timers of the new requests.
        self.retransmit(now);
        datagrams
            .extend(std::iter::from_fn(|| self.client.poll_ready()).flat_map(|it| it.datagrams));
        while self.client.poll_outcome().is_some() || self.client.ike.poll_remark().is_some() {}
        datagrams
    }

    fn follow_login(&mut self, now: Nanos) {
        if self.client.established() || self.client.failure().is_some() {
            let mut useless = std::mem::take(&mut self.superseded);
            useless.retain(|_| self.client.established());
            useless.extend(self.sas().filter(|sa| sa.children.is_empty()).map(|sa| sa.local_spi));
            useless.into_iter().for_each(|spi| drop(self.client.ike.delete_ike(now, spi)));
            if self.tunnels().next().is_none() {
                self.login_at = now.plus_secs(LOGIN_RETRY_S);
            }
            self.client.handshake = Handshake::Idle;
        }
        if self.wants_login() && self.login_at <= now {
            self.moving = None;
            self.log_in(now);
        }
    }

    fn follow_move(&mut self, now: Nanos) {
        let sa = self.newest().and_then(|spi| self.client.ike.sas.of_child(spi));
        let Some(sa) = sa else { return };
        let (ike, asked) = (sa.local_spi, sa.outstanding.as_ref().map(|it| it.message_id));
        match self.moving {
            Some(Move::Unannounced) if asked.is_none() => {
                let hash =
                    nat_hash(sa.spi_i(), sa.spi_r(), sa.path.remote.ip(), sa.path.remote.port());
                self.moving = Some(Move::Announcing { ike, message_id: sa.window.next_request() });
                let mut chain = Chain::of(&Notify::new(NotifyType::UPDATE_SA_ADDRESSES, &[]));
                chain.notify(&Notify::new(NotifyType::NAT_DETECTION_SOURCE_IP, &[0; 20]));
                chain.notify(&Notify::new(NotifyType::NAT_DETECTION_DESTINATION_IP, &hash));
                self.client.ike.update(now, ike, |sa, cx| {
                    sa.send_request(cx, ExchangeType::Informational, &chain, Pending::Liveness);
                });
            }
            Some(Move::Announcing { ike: of, message_id })
                if (ike, asked) != (of, Some(message_id)) =>
            {
                self.moving = None;
                if self.platform == Platform::Android {
                    (self.moving, self.timers[1]) = (self.newest().map(Move::Rekeying), now);
                }
            }
            Some(Move::Rekeying(old)) if asked.is_none() => {
                self.moving = None;
                if self.children.last() == Some(&old) {
                    (self.loss, self.login_began) = (Some(Loss::RekeyRefused), now);
                    drop(self.client.ike.delete_ike(now, ike));
                }
            }
            _ => {}
        }
    }

    fn run_timers(&mut self, now: Nanos) {
        let [checks, rekeys_child, rekeys_ike] = self.timers.map(|at| at <= now);
        for (at, interval_s) in self.timers.iter_mut().zip(self.platform.intervals_s()) {
            if *at <= now {
                *at = now.plus_secs(interval_s);
            }
        }
        // These commands fail only for an SA that is already being replaced.
        if let Some(spi) = self.newest().filter(|_| rekeys_child) {
            drop(self.client.ike.rekey_child(now, spi));
        }
        for spi in self.tunnels().collect::<Vec<_>>() {
            if rekeys_ike {
                drop(self.client.ike.rekey_ike(now, spi));
            } else if checks {
                drop(self.client.ike.check_liveness(now, spi));
            }
        }
    }

    /// Returns the requests that are due again, and gives up those that have timed out.
    fn retransmit(&mut self, now: Nanos) -> Vec<Datagram> {
        let login = match &self.client.handshake {
            Handshake::Init(init) => vec![init.request.clone()],
            Handshake::Auth(auth) => auth.messages.clone(),
            _ => Vec::new(),
        };
        let open = self.sas().filter_map(|sa| {
            Some((Some(sa.local_spi), sa.path, sa.outstanding.as_ref()?.messages.clone()))
        });
        let open: Vec<_> = open.chain([(None, self.client.path(), login)]).collect();
        let (known, waits) = (std::mem::take(&mut self.requests), self.platform.waits_ms());
        let mut datagrams = Vec::new();
        for (ike, path, messages) in open {
            let Some(key) = messages.first() else { continue };
            let new = Retransmission { began: now, attempt: 0, due: now.plus_ms(waits[0]) };
            let mut timer = known.get(key).copied().unwrap_or(new);
            if timer.due <= now {
                timer.attempt += 1;
                let Some(wait_ms) = waits.get(timer.attempt) else {
                    self.give_up(now, ike, timer.began);
                    continue;
                };
                timer.due = now.plus_ms(*wait_ms);
                datagrams.extend(path.datagrams(&messages));
            }
            self.requests.insert(key.clone(), timer);
        }
        datagrams
    }

    fn give_up(&mut self, now: Nanos, ike: Option<IkeSpi>, began: Nanos) {
        if ike.is_some_and(|spi| self.tunnels().eq([spi])) {
            self.loss = Some(Loss::Timeout(began));
        }
        match ike.and_then(|spi| self.client.ike.sas.by_spi.remove(&spi)) {
            Some(sa) => self.client.ike.sa_context(now).discard(sa),
            None => self.client.handshake = Handshake::Failed(0),
        }
        self.client.ike.flush(now);
    }
}
