//! RADIUS accounting sessions: the attributes that the server returned for a user, and the events
//! to report to the server.
//!
//! ```text
//!   login --> Started --> PollDue (periodic poll of the traffic counters) --> Ended (with a cause)
//! ```
//!
//! A session starts at login and is inherited by every IKE SA that replaces the original one. It is
//! part of the replicated record, so the next owner continues it under the same session ID. The
//! caller counts the traffic of the Child SAs: it is notified before a Child SA is removed, and
//! answers each poll by calling [`Ike::report_traffic`](crate::Ike::report_traffic).

use std::net::IpAddr;

use holdfast_eap::radius::{Authorization, Cause, Session, Traffic};
use holdfast_eap::{Success, UserName};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::codec::{Chain, Notify, NotifyType};
use crate::context::{Outbox, SaContext, Settings};
use crate::persist::record::{Read, RecordReader, RecordWriter};
use crate::sa::{IkeSa, Phase};
use crate::{EndReason, IkeSpi, Outcome};

/// The minimum interval, in seconds, between two reads of the traffic counters of a RADIUS
/// accounting session. Each read queries the workers and may write a record.
const POLL_S_MIN: u32 = 10;
/// The number of times per idle timeout that a session's traffic counters are read, so that an idle
/// session does not outlast the timeout by much.
const IDLE_POLLS: u32 = 6;
/// The period, in milliseconds, over which a new owner (the active node after a failover) spreads
/// the first interim updates of all sessions.
const RESUMED_WITHIN_MS: u64 = 30_000;

/// The RADIUS accounting state that is stored with an IKE SA.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccountingSession {
    /// The SPI of the session's first IKE SA, which is the session ID for the RADIUS servers.
    session: IkeSpi,
    class: Vec<Vec<u8>>,
    began_unix_s: u64,
    /// The RADIUS interim update interval and the idle timeout, in seconds. 0 disables either.
    interim_s: u32,
    idle_s: u32,
    /// The end of the user's RADIUS session in Unix seconds, or 0 for never. The time is absolute
    /// because a record may be old when it is restored.
    ends_unix_s: u64,
    /// The traffic counters of a RADIUS accounting session, as last written to the IKE SA's
    /// replicated record.
    recorded: Traffic,
    /// The traffic counters of an accounting session at the time that this node restored it after a
    /// failover. This field and the following ones are not replicated.
    before: Traffic,
    ends_at: Option<Nanos>,
    poll_at: Option<Nanos>,
    interim_at: Option<Nanos>,
    seen: Traffic,
    last_traffic_at: Nanos,
    cause: Option<Cause>,
    /// The attributes that the RADIUS server assigned to the user.
    radius_attributes: Authorization,
}

/// An event in a user's RADIUS accounting session, such as its start or its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionEvent {
    /// The local SPI of the IKE SA that currently carries the RADIUS accounting session.
    pub ike: IkeSpi,
    /// The session ID for the RADIUS servers, which stays the same for the whole session.
    pub session: IkeSpi,
    /// The name of the user that a RADIUS accounting event is about.
    pub user_name: String,
    /// The user's outer IP address at login. It does not follow MOBIKE, because servers match
    /// accounting messages with the login by this address.
    pub peer: IpAddr,
    /// The pool addresses assigned to the user.
    pub lease: Vec<IpAddr>,
    /// The RADIUS Class attributes, which the server expects back in every accounting message.
    pub class: Vec<Vec<u8>>,
    /// The duration of the RADIUS accounting session so far, in seconds.
    pub time_s: u64,
    /// The traffic of a RADIUS accounting session before this cluster member took it over in a
    /// failover.
    pub before: Traffic,
    /// The inbound SPIs of the Child SAs whose traffic counts towards a RADIUS accounting session.
    pub children: Vec<Spi>,
    /// The change in the RADIUS accounting session that the event reports, such as its start or its
    /// end.
    pub change: SessionChange,
}

/// The kind of a RADIUS accounting event, such as the start or the end of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionChange {
    /// A user's RADIUS accounting session has started.
    Started,
    /// The traffic counters of a RADIUS accounting session are due to be read. Report them with
    /// [`Ike::report_traffic`](crate::Ike::report_traffic).
    PollDue {
        /// Whether an interim update is due at the RADIUS servers.
        is_interim: bool,
    },
    /// The single Child SA listed in the accounting event is about to be removed.
    ChildRemoved,
    /// The user's RADIUS accounting session ended for the given cause.
    Ended(Cause),
}

impl AccountingSession {
    /// Creates the accounting session of a user whom a RADIUS server has just authenticated.
    pub(crate) fn of(now: Nanos, unix_s: u64, session: IkeSpi, success: &Success) -> Self {
        let terms = success.terms.clone();
        Self {
            session,
            class: terms.class.clone(),
            began_unix_s: unix_s,
            interim_s: terms.interim_s.map_or(0, |s| s.max(POLL_S_MIN)),
            idle_s: terms.idle_timeout_s.unwrap_or(0),
            ends_unix_s: terms.session_timeout_s.map_or(0, |s| unix_s.saturating_add(s.into())),
            last_traffic_at: now,
            radius_attributes: terms,
            ..Self::default()
        }
    }

    /// Returns the IPv4 or IPv6 address that the RADIUS server assigned.
    pub(crate) fn address(&self, is_v6: bool) -> Option<IpAddr> {
        match is_v6 {
            true => self.radius_attributes.address_v6.map(IpAddr::from),
            false => self.radius_attributes.address.map(IpAddr::from),
        }
    }

    /// Returns the DNS servers that the RADIUS server assigned.
    pub(crate) fn dns(&self) -> &[IpAddr] {
        &self.radius_attributes.dns
    }

    pub(crate) fn deadline(&self) -> Option<Nanos> {
        [self.ends_at, self.poll_at].into_iter().flatten().min()
    }

    fn schedule_poll(&mut self, now: Nanos) {
        let often = |s: u32| (s > 0).then_some(s.max(POLL_S_MIN));
        let idle = often(self.idle_s / IDLE_POLLS).or(often(self.idle_s.min(1)));
        let idle = idle.map(|s| now.plus_secs(s.into()));
        self.poll_at = [self.interim_at, idle].into_iter().flatten().min();
    }

    /// Starts the timers of a RADIUS accounting session. The first interim update is due in
    /// `after_ms`.
    fn begin(&mut self, now: Nanos, unix_s: u64, after_ms: u64) {
        let left_s = self.ends_unix_s.saturating_sub(unix_s);
        self.ends_at = (self.ends_unix_s > 0).then(|| now.plus_secs(left_s));
        self.interim_at = (self.interim_s > 0).then(|| now.plus_ms(after_ms));
        self.last_traffic_at = now;
        self.schedule_poll(now);
    }

    pub(crate) fn write(&self, out: &mut RecordWriter) {
        out.writer.u64(self.session.0).u64(self.began_unix_s);
        out.writer.u32(self.interim_s).u32(self.idle_s);
        out.writer.u64(self.ends_unix_s);
        let Traffic { octets_in, octets_out, packets_in, packets_out } = self.recorded;
        out.writer.u64(octets_in).u64(octets_out).u64(packets_in).u64(packets_out);
        out.messages(&self.class);
    }

    pub(crate) fn read(input: &mut RecordReader<'_>) -> Read<Self> {
        Ok(Self {
            session: IkeSpi(input.cursor.u64()?),
            began_unix_s: input.cursor.u64()?,
            interim_s: input.cursor.u32()?,
            idle_s: input.cursor.u32()?,
            ends_unix_s: input.cursor.u64()?,
            recorded: Traffic {
                octets_in: input.cursor.u64()?,
                octets_out: input.cursor.u64()?,
                packets_in: input.cursor.u64()?,
                packets_out: input.cursor.u64()?,
            },
            class: input.messages()?,
            ..Self::default()
        })
    }
}

impl IkeSa {
    /// Records the cause for ending the accounting session, unless a cause is already set.
    pub(crate) fn ends_because(&mut self, cause: Cause) {
        if let Some(account) = &mut self.account {
            account.cause.get_or_insert(cause);
        }
    }

    /// Returns the facts by which a Disconnect-Request can select this IKE SA's session, or `None`
    /// if no RADIUS server authenticated the user.
    pub(crate) fn radius_session<'a>(&'a self, settings: &'a Settings) -> Option<Session<'a>> {
        Some(Session {
            id: self.account.as_ref()?.session.0,
            name: UserName::of(&self.authenticated.account_name()),
            default_domain: settings.connection_index.default_domain.as_deref(),
            peer: self.path.remote.ip(),
            login_peer: self.login_peer(),
            addresses: &self.lease,
        })
    }

    fn login_peer(&self) -> Option<IpAddr> {
        self.authenticated.login.as_ref()?.from
    }

    fn session_event(&self, unix_s: u64, change: SessionChange) -> Option<SessionEvent> {
        let account = self.account.as_ref()?;
        Some(SessionEvent {
            ike: self.local_spi,
            session: account.session,
            user_name: self.authenticated.account_name(),
            peer: self.login_peer().unwrap_or(self.path.remote.ip()),
            lease: self.lease.clone(),
            class: account.class.clone(),
            time_s: unix_s.saturating_sub(account.began_unix_s),
            before: account.before,
            children: self.children.keys().copied().collect(),
            change,
        })
    }

    fn emit_session_event(&self, cx: &mut SaContext<'_>, change: SessionChange) {
        let news = self.session_event(cx.settings.unix_s(cx.now), change);
        cx.out.outcomes.extend(news.map(|news| Outcome::Session(Box::new(news))));
    }

    /// Starts the accounting session after a login, and sends the client its authentication
    /// lifetime (RFC 4478).
    pub(crate) fn begin_session(&mut self, cx: &mut SaContext<'_>, chain: &mut Chain) {
        let (now, unix_s) = (cx.now, cx.settings.unix_s(cx.now));
        let Some(account) = &mut self.account else { return };
        account.begin(now, unix_s, u64::from(account.interim_s).saturating_mul(1_000));
        if let Some(end) = account.ends_at {
            let seconds = u32::try_from(end.ms_since(now) / 1_000).unwrap_or(u32::MAX);
            chain.notify(&Notify::new(NotifyType::AUTH_LIFETIME, &seconds.to_be_bytes()));
        }
        self.emit_session_event(cx, SessionChange::Started);
    }

    /// Resumes a RADIUS accounting session that was restored from a replicated record. `random`
    /// staggers the interim updates of all restored sessions.
    pub(crate) fn resume_session(&mut self, settings: &Settings, now: Nanos, random: u64) {
        let unix_s = settings.unix_s(now);
        if let Some(account) = &mut self.account {
            account.before = account.recorded;
            account.begin(now, unix_s, random % RESUMED_WITHIN_MS);
        }
    }

    /// Ends the RADIUS accounting session of an IKE SA that was removed without a replacement.
    pub(crate) fn end_session(&mut self, cx: &mut SaContext<'_>) {
        let Some(account) = &self.account else { return };
        let by_us =
            if self.phase == Phase::Closing { Cause::AdminReset } else { Cause::UserRequest };
        let cause = account.cause.unwrap_or(by_us);
        self.emit_session_event(cx, SessionChange::Ended(cause));
        self.account = None;
    }

    /// Reports that a Child SA of a RADIUS accounting session is about to be removed, together with
    /// its traffic counters.
    pub(crate) fn report_child_removal(&self, out: &mut Outbox, spi: Spi) {
        let news = self.session_event(0, SessionChange::ChildRemoved);
        let news = news.map(|news| SessionEvent { children: vec![spi], ..news });
        out.outcomes.extend(news.map(|news| Outcome::Session(Box::new(news))));
    }

    /// Handles the timers of a RADIUS accounting session: requests its traffic counters, or expires
    /// the IKE SA at the session timeout.
    pub(crate) fn session_timeout(&mut self, cx: &mut SaContext<'_>) {
        let now = cx.now;
        let Some(account) = &mut self.account else { return };
        if account.ends_at.take_if(|at| *at <= now).is_some() {
            account.cause = Some(Cause::SessionTimeout);
            self.note_end(EndReason::SessionTimeout);
            self.lifetime.expire(now);
            return;
        }
        if account.poll_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let is_interim = account.interim_at.is_some_and(|at| at <= now);
        if is_interim {
            account.interim_at = Some(now.plus_secs(account.interim_s.into()));
        }
        account.schedule_poll(now);
        self.emit_session_event(cx, SessionChange::PollDue { is_interim });
    }

    /// Updates an accounting session with its total traffic, and expires the IKE SA if the session
    /// is idle.
    pub(crate) fn note_traffic(
        &mut self,
        out: &mut Outbox,
        now: Nanos,
        traffic: Traffic,
        reported: Option<Traffic>,
    ) {
        let Some(account) = &mut self.account else { return };
        if account.seen != traffic {
            (account.seen, account.last_traffic_at) = (traffic, now);
        }
        let idle_ms = u64::from(account.idle_s).saturating_mul(1_000);
        if idle_ms > 0 && now.ms_since(account.last_traffic_at) >= idle_ms {
            account.cause = Some(Cause::IdleTimeout);
            self.end_reason.get_or_insert(EndReason::IdleTimeout);
            self.lifetime.expire(now);
        }
        if let Some(reported) = reported.filter(|reported| *reported != account.recorded) {
            account.recorded = reported;
            out.step.dirty.insert(self.local_spi);
        }
    }
}
