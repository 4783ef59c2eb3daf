//! The control sockets. The first gives full access, to root and one system group. The second gives
//! another group read-only access. The third, for the HTTPS API, needs a token in every request.
//!
//! ```text
//!   client --frame--> Server::poll_request  (id, request) --> controller
//!          <--frame-- Server::answer        (id, response) <--
//! ```
//!
//! `holdfast-control` decides who may make a request, and forwards it to the owner where necessary.
//!
//! Guarantees:
//! * The server never blocks on a client.
//! * A client has one open request at a time, and its socket is not read until the response is
//!   sent.
//! * The work in one turn of the controller is bounded, and so is each socket's share of the
//!   controller's time (`fair_queue`). The time that the controller takes to respond counts towards
//!   both.
//! * Each socket has its own client limit and its own share, which its users get in rotation.
//! * A socket is registered with the poll only while the server waits for it, so a client that is
//!   over its share cannot even wake the controller.
//! * A few clients are served even when the process has no free file descriptor.
//! * A client that is idle or does not read is disconnected.

pub(crate) mod audit;
mod capture;
mod connection;
mod requests;
mod reserve;
mod settings;
mod status;

pub use capture::{CaptureParams, parse_capture};
pub use holdfast_control::frame;
pub(crate) use requests::Task;
pub use settings::{DigestKeys, foreign_digest, settings_request, shown_revisions, shown_settings};
pub use status::{Context, refusal, reply};

use crate::common::audit::{AuditRecord, Caller};
use crate::common::clock;
use crate::common::fair_queue::{FairQueue, Turn};
use crate::common::log;
pub use crate::common::socket_access::Access;
use crate::common::socket_access::{allow_group_in_dir, bind_for, create_private_dir, find_group};
use audit::{AuditTrail, CONFIG_CHANGE};
use connection::{Connection, Progress, State};
use holdfast_api::{
    Failure, FailureCode, Refusal, Request, ResponseKind, readers_socket, web_socket,
};
use holdfast_control::{Control, LARGE_REQUEST_BYTES, not_understood, only_for_readers};
use holdfast_member::OperatorRequest;
use holdfast_packet::Nanos;
use mio::net::{UnixListener, UnixStream};
use mio::{Interest, Registry, Token};
use prost::Message;
use requests::{Client, INBOX};
use reserve::Reserve;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The number of listening control sockets.
const SOCKETS: usize = Access::ALL.len();

/// The maximum number of clients of each control socket: enough for a monitoring system and
/// for a tool that runs dozens of commands in parallel.
pub(super) const CLIENTS_MAX: usize = 64;

/// The percentage of the controller thread's time for serving control socket clients that have full
/// access.
const FULL_PERCENT: u64 = 20;

/// The share of the controller's time for read-only clients of the control socket.
const READING_PERCENT: u64 = 10;
/// The share of the controller's time for the HTTPS API, including the requests of other members.
const WEB_PERCENT: u64 = 10;
/// The maximum number of clients of the HTTPS API's socket. They cannot fill the queue of changes.
const WEB_CLIENTS_MAX: usize = 32;

/// The maximum number of control socket connections that are accepted in a row before other sockets
/// are served.
const ACCEPTS_PER_STEP: usize = 8;

/// The pause after `accept` has failed, for example for lack of file descriptors.
const ACCEPT_RETRY_MS: u64 = 100;

/// The time after which a control socket client that neither sends nor reads is disconnected.
pub(super) const IDLE_TIMEOUT_MS: u64 = 60_000;

/// The time for which exported keys wait for their audit record. It is longer than a name lookup,
/// and shorter than the CLI's timeout.
const RECORD_TIMEOUT_MS: u64 = 4_000;

/// The server of the daemon's Unix control sockets, with its connected clients.
#[derive(Debug)]
pub struct Server {
    pub(crate) audit: AuditTrail,
    path: PathBuf,
    listener: UnixListener,
    /// The read-only control socket, once a Unix group has been given access to it.
    readers: Option<UnixListener>,
    web: Option<UnixListener>,
    pub(crate) control: Control<Client>,
    /// The outputs of `control` that wait for the end of the turn.
    tasks: Vec<Task>,
    registry: Registry,
    first_token: usize,
    clients: BTreeMap<Token, Connection>,
    /// The ready sockets of clients with full access, by Unix user ID. A listening socket has no
    /// user.
    full_queue: FairQueue<Option<u32>>,
    reading_queue: FairQueue<Option<u32>>,
    web_queue: FairQueue<Option<u32>>,
    turn: Turn,
    /// The access level of the control socket client being served and the time at which serving
    /// began, kept until that time is charged to the level's share of CPU time. The charge includes
    /// the controller's work on the client's request.
    step: Option<(Access, Nanos)>,
    accept_again: Option<Nanos>,
    reserve: Reserve,
    /// The number of failed `accept` calls on the control sockets. Like the count of clients closed
    /// to make room, it is used to log at a decreasing rate.
    accept_failures: u64,
    evictions: u64,
    /// The numbers of failed requests, by the name of their `FailureCode`.
    failures: BTreeMap<&'static str, u64>,
    next_client: u64,
    /// The large control socket requests that are not decoded yet, by ID. Each client has at most
    /// one.
    large: Vec<(u64, Vec<u8>)>,
    /// The clock that measures the time spent on control socket clients. Tests replace the clock
    /// with virtual time.
    clock: fn() -> Nanos,
}

impl Server {
    /// Listens on `path`, which only its owner can read and write. The server uses
    /// [`Server::TOKENS`] poll tokens, starting at `first_token`.
    ///
    /// # Errors
    /// Fails if another daemon listens on `path` or the socket cannot be created.
    pub fn new(path: &Path, registry: Registry, first_token: usize) -> io::Result<Self> {
        if let Some(dir) = path.parent() {
            create_private_dir(dir)?;
        }
        let mut listener = bind_private(path)?;
        registry.register(&mut listener, Token(first_token), Interest::READABLE)?;
        Ok(Self {
            audit: AuditTrail::default(),
            path: path.to_owned(),
            listener,
            readers: None,
            web: None,
            control: Control::default(),
            tasks: Vec::new(),
            registry,
            first_token,
            clients: BTreeMap::new(),
            full_queue: FairQueue::new(FULL_PERCENT),
            reading_queue: FairQueue::new(READING_PERCENT),
            web_queue: FairQueue::new(WEB_PERCENT),
            turn: Turn::default(),
            step: None,
            accept_again: None,
            reserve: Reserve::new(),
            accept_failures: 0,
            evictions: 0,
            failures: BTreeMap::new(),
            next_client: 0,
            large: Vec::new(),
            clock: clock::now,
        })
    }

    /// Gives `access` to the users of a system group, specified by name or number.
    ///
    /// # Errors
    /// Returns [`ErrorKind::NotFound`] if the group does not exist. Also fails if the group cannot
    /// enter the socket's directory and that directory contains other files, or if the socket
    /// cannot be created.
    pub fn admit(&mut self, group: &str, access: Access) -> io::Result<()> {
        let id = find_group(group)?;
        if let Some(dir) = self.path.parent() {
            allow_group_in_dir(dir, &self.path, id)?;
        }
        let path = match access {
            Access::Full => self.path.clone(),
            Access::ReadOnly => readers_socket(&self.path),
            Access::Web => web_socket(&self.path),
        };
        self.listen(bind_for(&path, id)?, access)
    }

    /// Creates the HTTPS API's socket for the daemon's own user, unless a group already has it.
    pub(crate) fn open_web_socket(&mut self) -> io::Result<()> {
        if self.web.is_some() {
            return Ok(());
        }
        self.listen(bind_private(&web_socket(&self.path))?, Access::Web)
    }

    fn listen(&mut self, mut listener: UnixListener, access: Access) -> io::Result<()> {
        let token = Token(self.first_token.saturating_add(access as usize));
        self.registry.register(&mut listener, token, Interest::READABLE)?;
        match access {
            Access::Full => self.listener = listener,
            Access::ReadOnly => self.readers = Some(listener),
            Access::Web => self.web = Some(listener),
        }
        Ok(())
    }

    /// The number of poll tokens that the control socket server uses: one for each socket and one
    /// for each client.
    pub const TOKENS: usize = SOCKETS + SOCKETS * CLIENTS_MAX;

    /// Queues a control socket or client connection that the poll has reported as ready, for
    /// [`Server::poll_request`] to serve later.
    pub fn handle_event(&mut self, _now: Nanos, token: Token) {
        // Deregistering fails only for a socket that is not registered, which is the aim.
        if let Some(client) = self.clients.get_mut(&token) {
            let _unregistered = self.registry.deregister(&mut client.stream);
            self.proceed(token, Ok(Progress::More));
        } else if let Some(access) = self.access_of_listener(token) {
            // Connection attempts stop waking the controller when the backlog is full.
            self.queue(access).push(None, token);
        }
    }

    /// Serves the control socket clients that are ready until one has a complete request, and
    /// returns that request with its ID.
    ///
    /// Call this until it returns `None` in each iteration of the event loop. The time between two
    /// calls is charged to the client whose request the first call returned. `None` can also mean
    /// that the clients' share of CPU time is used up: [`Server::poll_timeout`] then says when to
    /// go on.
    pub fn poll_request(&mut self) -> Option<(u64, OperatorRequest)> {
        loop {
            let now = (self.clock)();
            self.end_step(now);
            let next = self.turn.allows_step(now).then(|| {
                Access::ALL.into_iter().find_map(|it| Some((it, self.queue(it).pop(now)?)))
            });
            let Some((access, token)) = next.flatten() else {
                self.turn = Turn::default();
                return None;
            };
            self.step = Some((access, now));
            if self.access_of_listener(token).is_some() {
                self.accept(now, access, token);
            } else if let Some(request) = self.serve(now, access, token) {
                return Some(request);
            }
        }
    }

    /// Returns a request of a client with full access that is too large to decode on the
    /// controller's thread, with its id.
    pub fn poll_large_request(&mut self) -> Option<(u64, Vec<u8>)> {
        self.large.pop()
    }

    /// Returns whether a control socket client is still connected.
    #[must_use]
    pub fn is_connected(&self, client: u64) -> bool {
        self.clients.values().any(|known| known.number == client)
    }

    /// Returns the numbers of failed requests by code.
    #[must_use]
    pub fn failed_requests(&self) -> Vec<Refusal> {
        let count = |(code, count): (&&str, &u64)| Refusal {
            reason: (*code).to_owned(),
            count: *count,
            next_action: String::new(),
        };
        self.failures.iter().map(count).collect()
    }

    /// Returns when [`Server::poll_request`] or [`Server::handle_timeout`] has work without a
    /// further event.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        let silent =
            self.clients.values().map(|client| client.last_active.plus_ms(IDLE_TIMEOUT_MS));
        let work = [
            self.full_queue.due(),
            self.reading_queue.due(),
            self.web_queue.due(),
            self.accept_again,
            self.control.poll_timeout(),
        ];
        silent.chain(work.into_iter().flatten()).min()
    }

    /// Closes the control socket clients that have been silent for too long, and retries a failed
    /// `accept`.
    pub fn handle_timeout(&mut self, now: Nanos) {
        // The rest of the controller's turn is no client's work, even if it stopped taking requests
        // early.
        self.end_step(now);
        self.turn = Turn::default();
        self.audit.handle_timeout(now);
        self.release_keys(now);
        let is_silent = |client: &Connection| client.last_active.plus_ms(IDLE_TIMEOUT_MS) <= now;
        while let Some((&token, _)) = self.clients.iter().find(|(_, client)| is_silent(client)) {
            self.close(token);
        }
        if self.accept_again.take_if(|at| *at <= now).is_some() {
            for listener in 0..SOCKETS {
                self.handle_event(now, Token(self.first_token.saturating_add(listener)));
            }
        }
    }

    /// Sends the exported keys whose audit records are written, and refuses the overdue exports.
    fn release_keys(&mut self, now: Nanos) {
        let ready = self.clients.iter_mut().filter_map(|(token, client)| {
            let State::Recording(receipt, keys) = &mut client.state else { return None };
            if receipt.get().is_some() {
                return Some((*token, Ok(std::mem::take(keys))));
            }
            let message = "the keys are not exported, because the audit record cannot be written";
            let next_action = "check systemd-journald, or the reader of the daemon's log";
            (client.last_active.plus_ms(RECORD_TIMEOUT_MS) <= now).then(|| {
                (*token, Err(refusal(FailureCode::AuditUnavailable, message, next_action)))
            })
        });
        for (token, keys) in ready.collect::<Vec<_>>() {
            let frame = keys.inspect_err(|it| self.count_failure(it)).unwrap_or_else(frame);
            self.send(now, token, frame);
        }
    }

    const fn access_of_listener(&self, token: Token) -> Option<Access> {
        match token.0.wrapping_sub(self.first_token) {
            0 => Some(Access::Full),
            1 => Some(Access::ReadOnly),
            2 => Some(Access::Web),
            _ => None,
        }
    }

    const fn queue(&mut self, access: Access) -> &mut FairQueue<Option<u32>> {
        match access {
            Access::Full => &mut self.full_queue,
            Access::ReadOnly => &mut self.reading_queue,
            Access::Web => &mut self.web_queue,
        }
    }

    fn end_step(&mut self, now: Nanos) {
        if let Some((access, began)) = self.step.take() {
            self.queue(access).charge(began, now);
        }
    }

    fn accept(&mut self, now: Nanos, access: Access, token: Token) {
        for _ in 0..ACCEPTS_PER_STEP {
            let listener = match access {
                Access::Full => Some(&self.listener),
                Access::ReadOnly => self.readers.as_ref(),
                Access::Web => self.web.as_ref(),
            };
            let Some(listener) = listener else { return };
            match self.reserve.accept(listener, access) {
                Ok(stream) => {
                    let caller = Caller::of(&stream);
                    self.add_client(now, stream, access, caller);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) => {
                    self.accept_again = Some(now.plus_ms(ACCEPT_RETRY_MS));
                    self.accept_failures = self.accept_failures.saturating_add(1);
                    if self.accept_failures.is_power_of_two() {
                        let count = self.accept_failures;
                        log::warn!(%error, count, "cannot accept a client on the control socket");
                    }
                    return;
                }
            }
        }
        self.queue(access).push(None, token);
    }

    fn add_client(&mut self, now: Nanos, stream: UnixStream, access: Access, caller: Caller) {
        if !self.make_room(access, caller.uid) {
            return;
        }
        let mut tokens = (SOCKETS..Self::TOKENS).map(|n| Token(self.first_token.saturating_add(n)));
        let Some(token) = tokens.find(|token| !self.clients.contains_key(token)) else { return };
        self.next_client = self.next_client.wrapping_add(1);
        self.clients.insert(token, Connection::new(self.next_client, access, caller, stream, now));
        self.proceed(token, Ok(Progress::More));
    }

    /// Makes room on a control socket for a new client of the Unix user `newcomer`, and returns
    /// whether there is room. If the socket is full, the longest-idle client of the user with the
    /// most clients is closed. A full-access client that waits for a result is never closed.
    fn make_room(&mut self, access: Access, newcomer: u32) -> bool {
        let clients = || self.clients.iter().filter(|(_, client)| client.access == access);
        let limit = if access == Access::Web { WEB_CLIENTS_MAX } else { CLIENTS_MAX };
        if clients().count() < limit {
            return true;
        }
        let mut places = BTreeMap::from([(newcomer, 1_usize)]);
        clients().for_each(|(_, client)| *places.entry(client.caller.uid).or_default() += 1);
        let victim = clients()
            .filter(|(_, it)| access == Access::ReadOnly || it.open_request().is_none())
            .filter(|(_, it)| places.get(&it.caller.uid) >= places.get(&newcomer))
            .min_by_key(|(_, it)| (Reverse(places.get(&it.caller.uid)), it.last_active, it.number))
            .map(|(token, client)| (*token, client.caller.uid));
        self.evictions = self.evictions.saturating_add(1);
        if self.evictions.is_power_of_two() {
            log::warn!(
                limit,
                uid = victim.map_or(newcomer, |(_, user)| user),
                count = self.evictions,
                "a control socket has too many clients; disconnecting a client of the user who has the most (see uid)"
            );
        }
        victim.map(|(token, _)| self.close(token)).is_some()
    }

    /// Reads from or writes to a control socket client once, and returns the client's request if a
    /// complete request for the controller has arrived.
    fn serve(
        &mut self,
        now: Nanos,
        access: Access,
        token: Token,
    ) -> Option<(u64, OperatorRequest)> {
        if token == INBOX {
            let request = self.control.poll_inbox(now, access);
            self.follow_control(now);
            return request;
        }

        let client = self.clients.get_mut(&token)?;
        let caller = client.caller;
        let refusal = match client.step(now) {
            Ok(Progress::Request(bytes))
                if bytes.len() >= LARGE_REQUEST_BYTES && access == Access::Full =>
            {
                let id = self.open(token)?;
                let details = serde_json::json!({ "bytes": bytes.len() });
                self.audit.begin(now, id, AuditRecord::new(Some(caller), CONFIG_CHANGE, details));
                self.large.push((id, bytes));
                return None;
            }
            Ok(Progress::Request(bytes)) => {
                let request = Request::decode(bytes.as_slice()).ok().and_then(|it| it.kind);
                match request.map(|kind| (access.check(&kind), kind)) {
                    Some((Ok(()), kind)) => {
                        let id = self.open(token)?;
                        self.audit.request(now, id, caller, &kind);
                        return Some((id, OperatorRequest::Api(kind)));
                    }
                    Some((Err(refusal), kind)) => {
                        self.audit.deny(now, caller, Some(&kind));
                        refusal
                    }
                    None => not_understood(),
                }
            }
            Ok(Progress::TooLong) if access == Access::Web => {
                let message = format!("the request has more than {LARGE_REQUEST_BYTES} bytes");
                Failure::of(FailureCode::ConfigTooLarge, &message, "use `holdfast config apply`")
            }
            Ok(Progress::TooLong) => {
                self.audit.deny(now, caller, None);
                only_for_readers()
            }
            progress => {
                self.proceed(token, progress);
                return None;
            }
        };

        let refusal = ResponseKind::Failure(refusal);
        self.count_failure(&refusal);
        self.send(now, token, frame(refusal));
        None
    }

    /// Starts writing a response to a control socket client. The rest of a long response is written
    /// later.
    fn send(&mut self, now: Nanos, token: Token, frame: Vec<u8>) {
        let Some(client) = self.clients.get_mut(&token) else { return };
        client.state = State::Sending { frame, sent: 0 };
        client.last_active = now;
        let progress = client.step(now);
        self.proceed(token, progress);
    }

    /// Queues a control socket client for its next read or write, waits for its socket to become
    /// ready, or closes the connection.
    fn proceed(&mut self, token: Token, progress: io::Result<Progress>) {
        let Some(client) = self.clients.get_mut(&token) else { return };
        let (access, user) = (client.access, client.caller.uid);
        match progress {
            Ok(Progress::Blocked) => {
                let is_sending = matches!(client.state, State::Sending { .. });
                let interest = if is_sending { Interest::WRITABLE } else { Interest::READABLE };
                if self.registry.register(&mut client.stream, token, interest).is_err() {
                    self.close(token);
                }
            }
            Ok(_) => self.queue(access).push(Some(user), token),
            Err(_) => self.close(token),
        }
    }

    fn close(&mut self, token: Token) {
        if let Some(client) = self.clients.remove(&token) {
            client.open_request().into_iter().for_each(|id| self.control.abandon(id));
            self.queue(client.access).retain(|queued| queued != token);
            self.reserve.recycle(client.stream);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Best effort: the next start removes a stale socket.
        let _removed = fs::remove_file(&self.path);
        let _removed = fs::remove_file(web_socket(&self.path));
        if self.readers.is_some() {
            let _removed = fs::remove_file(readers_socket(&self.path));
        }
    }
}

fn bind_private(path: &Path) -> io::Result<UnixListener> {
    remove_stale(path)?;
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

fn remove_stale(path: &Path) -> io::Result<()> {
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        let message = "another holdfastd is already listening on this socket";
        return Err(io::Error::new(ErrorKind::AddrInUse, message));
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
