//! What a RADIUS server said of a user, for as long as its session lasts, and what it is told of that.
//!
//! ```text
//!   login --> Began --> Looked at now and then: still there, so much carried --> Ended, and why
//! ```
//!
//! A session begins with a login and goes over to every IKE SA that takes the place of another. It is part of the record,
//! so a successor goes on with it under the same name. What the Child SAs carried others count: they hear of each that
//! goes, and say by [`Ike::carried`] what came of a look.

use std::net::IpAddr;

use holdfast_eap::Success;
use holdfast_eap::radius::{Cause, Terms, Traffic};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::codec::{Chain, Notify, NotifyType};
use crate::sa::{IkeSa, Phase};
use crate::{Ike, IkeSpi, Outcome};

/// Seconds between two looks at a session, at least: each asks the workers, and may be recorded.
const LOOK_S_MIN: u32 = 10;
/// Looks within the time that a user may be idle, so that it is not much longer in the end.
const IDLE_LOOKS: u32 = 6;
/// Milliseconds within which a successor tells of all sessions that they go on.
const RESUMED_WITHIN_MS: u64 = 30_000;

/// A session as its IKE SA knows it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Account {
    /// The first IKE SA, which names the session to the servers.
    pub(crate) session: IkeSpi,
    pub(crate) class: Vec<Vec<u8>>,
    pub(crate) began_unix_s: u64,
    /// Seconds between interim messages, and without traffic before it ends; 0 for none.
    pub(crate) interim_s: u32,
    pub(crate) idle_s: u32,
    /// When its time is over, in seconds since 1970: records may be old. 0 for never.
    pub(crate) ends_unix_s: u64,
    /// What it had carried when that was recorded last.
    pub(crate) recorded: Traffic,
    /// The same when this gateway took it up. Not part of the record, nor is what follows.
    pub(crate) before: Traffic,
    pub(crate) ends_at: Option<Nanos>,
    pub(crate) look_at: Option<Nanos>,
    pub(crate) interim_at: Option<Nanos>,
    pub(crate) seen: Traffic,
    pub(crate) moved_at: Nanos,
    pub(crate) cause: Option<Cause>,
    /// What the server wants its user to have.
    pub(crate) wishes: Terms,
}

/// What became of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionNews {
    /// Its present IKE SA.
    pub ike: IkeSpi,
    /// Names it to the servers from its beginning to its end.
    pub session: IkeSpi,
    /// Whose it is.
    pub user_name: String,
    /// Where the user is.
    pub peer: IpAddr,
    /// The addresses that it has.
    pub lease: Vec<IpAddr>,
    /// What the server wants to hear again with each message.
    pub class: Vec<Vec<u8>>,
    /// Seconds since it began.
    pub time_s: u64,
    /// What it carried before this gateway had it.
    pub before: Traffic,
    /// Its Child SAs.
    pub children: Vec<Spi>,
    /// What it is about.
    pub change: SessionChange,
}

/// What can become of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionChange {
    /// It began.
    Began,
    /// It goes on. Say by [`Ike::carried`] what it has carried.
    Looked {
        /// Whether the servers want to hear of it.
        is_interim: bool,
    },
    /// The only one of the Child SAs that is told here is about to go.
    ChildGoes,
    /// It ended.
    Ended(Cause),
}

impl Account {
    /// That of a user who has just logged in by a server.
    pub(crate) fn of(now: Nanos, unix_s: u64, session: IkeSpi, success: &Success) -> Self {
        let terms = success.terms.clone();
        Self {
            session,
            class: terms.class.clone(),
            began_unix_s: unix_s,
            interim_s: terms.interim_s.map_or(0, |s| s.max(LOOK_S_MIN)),
            idle_s: terms.idle_timeout_s.unwrap_or(0),
            ends_unix_s: terms.session_timeout_s.map_or(0, |s| unix_s.saturating_add(s.into())),
            moved_at: now,
            wishes: terms,
            ..Self::default()
        }
    }

    /// The address that the server gives.
    pub(crate) fn address(&self, is_v6: bool) -> Option<IpAddr> {
        match is_v6 {
            true => self.wishes.address_v6.map(IpAddr::from),
            false => self.wishes.address.map(IpAddr::from),
        }
    }

    /// The DNS servers that it gives.
    pub(crate) fn dns(&self) -> &[IpAddr] {
        &self.wishes.dns
    }

    pub(crate) fn deadline(&self) -> Option<Nanos> {
        [self.ends_at, self.look_at].into_iter().flatten().min()
    }

    fn plan_look(&mut self, now: Nanos) {
        let often = |s: u32| (s > 0).then_some(s.max(LOOK_S_MIN));
        let idle = often(self.idle_s / IDLE_LOOKS).or(often(self.idle_s.min(1)));
        let idle = idle.map(|s| now.plus_secs(s.into()));
        self.look_at = [self.interim_at, idle].into_iter().flatten().min();
    }

    /// Begins to be looked at, `after_ms` from now for the first time.
    fn begin(&mut self, (now, unix_s): (Nanos, u64), after_ms: u64) {
        let left_s = self.ends_unix_s.saturating_sub(unix_s);
        self.ends_at = (self.ends_unix_s > 0).then(|| now.plus_secs(left_s));
        self.interim_at = (self.interim_s > 0).then(|| now.plus_ms(after_ms));
        self.moved_at = now;
        self.plan_look(now);
    }
}

impl IkeSa {
    /// Notes why its session ends, unless there is a reason already.
    pub(crate) fn ends_because(&mut self, cause: Cause) {
        if let Some(account) = &mut self.account {
            account.cause.get_or_insert(cause);
        }
    }

    fn news(&self, unix_s: u64, change: SessionChange) -> Option<SessionNews> {
        let account = self.account.as_ref()?;
        Some(SessionNews {
            ike: self.local_spi,
            session: account.session,
            user_name: self.authenticated.account_name(),
            peer: self.path.remote.ip(),
            lease: self.lease.clone(),
            class: account.class.clone(),
            time_s: unix_s.saturating_sub(account.began_unix_s),
            before: account.before,
            children: self.children.keys().copied().collect(),
            change,
        })
    }
}

impl Ike {
    fn tell_session(&mut self, now: Nanos, sa: &IkeSa, change: SessionChange) {
        let news = sa.news(self.unix_s(now), change);
        self.outcomes.extend(news.map(|news| Outcome::Session(Box::new(news))));
    }

    /// A user is in, and its client is told how long that may last (RFC 4478).
    pub(crate) fn begin_session(&mut self, now: Nanos, sa: &mut IkeSa, chain: &mut Chain) {
        let unix_s = self.unix_s(now);
        let Some(account) = &mut sa.account else { return };
        account.begin((now, unix_s), u64::from(account.interim_s).saturating_mul(1_000));
        if let Some(end) = account.ends_at {
            let seconds = u32::try_from(end.ms_since(now) / 1_000).unwrap_or(u32::MAX);
            chain.notify(&Notify::new(NotifyType::AUTH_LIFETIME, &seconds.to_be_bytes()));
        }
        self.tell_session(now, sa, SessionChange::Began);
    }

    /// Goes on with the session of a record. `random` spreads what is told of all of them.
    pub(crate) fn resume_session(&self, now: Nanos, sa: &mut IkeSa, random: u64) {
        let unix_s = self.unix_s(now);
        if let Some(account) = &mut sa.account {
            account.before = account.recorded;
            account.begin((now, unix_s), random % RESUMED_WITHIN_MS);
        }
    }

    /// Its IKE SA is gone, and has no other in its place.
    pub(crate) fn end_session(&mut self, now: Nanos, sa: &mut IkeSa) {
        let Some(account) = &sa.account else { return };
        let by_us = if sa.phase == Phase::Closing { Cause::AdminReset } else { Cause::UserRequest };
        let cause = account.cause.unwrap_or(by_us);
        self.tell_session(now, sa, SessionChange::Ended(cause));
        sa.account = None;
    }

    /// A Child SA of a session goes, and with it what it counted.
    pub(crate) fn child_of_session_goes(&mut self, sa: &IkeSa, spi: Spi) {
        let news = sa.news(0, SessionChange::ChildGoes);
        let news = news.map(|news| SessionNews { children: vec![spi], ..news });
        self.outcomes.extend(news.map(|news| Outcome::Session(Box::new(news))));
    }

    /// Does what is due for a session: it is looked at, or its time is over.
    pub(crate) fn session_timeout(&mut self, now: Nanos, sa: &mut IkeSa) {
        let Some(account) = &mut sa.account else { return };
        if account.ends_at.take_if(|at| *at <= now).is_some() {
            account.cause = Some(Cause::SessionTimeout);
            sa.expire_at = Some(now);
            return;
        }
        if account.look_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let is_interim = account.interim_at.is_some_and(|at| at <= now);
        if is_interim {
            account.interim_at = Some(now.plus_secs(account.interim_s.into()));
        }
        account.plan_look(now);
        self.tell_session(now, sa, SessionChange::Looked { is_interim });
    }

    /// Takes what the session of an IKE SA has carried since its beginning, as was asked for by
    /// [`SessionChange::Looked`]. One that carried nothing for long ends.
    pub fn carried(&mut self, now: Nanos, ike: IkeSpi, traffic: Traffic, is_interim: bool) {
        let Some(mut sa) = self.sas.remove(&ike) else { return };
        if let Some(account) = &mut sa.account {
            if account.seen != traffic {
                (account.seen, account.moved_at) = (traffic, now);
            }
            let idle_ms = u64::from(account.idle_s).saturating_mul(1_000);
            if idle_ms > 0 && now.ms_since(account.moved_at) >= idle_ms {
                account.cause = Some(Cause::IdleTimeout);
                sa.expire_at = Some(now);
            }
            if is_interim && account.recorded != traffic {
                account.recorded = traffic;
                self.step.dirty.insert(ike);
            }
        }
        self.put_back(sa);
        self.flush(now);
    }
}
