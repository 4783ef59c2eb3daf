mod forward;
mod relay;

use super::connection::READER_REQUEST_BYTES_MAX;
use super::*;
use crate::common::fair_queue::TURN_STEPS_MAX;
use crate::common::socket_access::{allow_group_in_dir, group_id, query_name_service};
use crate::config::Member;
use holdfast_api::{
    ChangeSettings, Client as ApiClient, ClientError, Done, FrameReader, Handover, RequestKind,
    Response, SettingsRequest, StatusRequest, encode_frame,
};
use mio::{Events, Poll};
use std::cell::Cell;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream as BlockingStream;
use std::process::Command;
use std::thread;
use std::time::Duration;

const FIRST_TOKEN: usize = 10;
const TIMEOUT: Duration = Duration::from_secs(20);

struct Daemon {
    poll: Poll,
    server: Server,
    folder: tempfile::TempDir,
}

impl Daemon {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let poll = Poll::new().unwrap();
        let path = folder.path().join("run/holdfast.sock");
        let server = Server::new(&path, poll.registry().try_clone().unwrap(), FIRST_TOKEN).unwrap();
        Self { poll, server, folder }
    }

    fn path(&self) -> PathBuf {
        self.folder.path().join("run/holdfast.sock")
    }

    fn turn(&mut self) {
        let mut events = Events::with_capacity(8);
        self.poll.poll(&mut events, Some(Duration::from_millis(1))).unwrap();
        for event in &events {
            self.server.handle_event(clock::now(), event.token());
        }
    }

    /// Answers every control socket request with `answer` while `client` runs in a thread of its
    /// own.
    fn serve<T: Send + 'static>(
        &mut self,
        client: impl FnOnce(PathBuf) -> T + Send + 'static,
        answer: impl Fn(RequestKind) -> ResponseKind,
    ) -> T {
        let path = self.path();
        let client = thread::spawn(move || client(path));
        while !client.is_finished() {
            self.turn();
            while let Some((id, request)) = self.server.poll_request() {
                self.server.answer(clock::now(), id, answer(api(request)));
            }
        }
        client.join().unwrap()
    }
}

fn api(request: OperatorRequest) -> RequestKind {
    let OperatorRequest::Api(request) = request else { panic!("{request:?}") };
    request
}

fn echo(request: RequestKind) -> ResponseKind {
    let operation = match request {
        RequestKind::Handover(Handover { to }) => to.unwrap_or(0),
        _ => 0,
    };
    ResponseKind::Done(Done { operation, text: "x".repeat(300_000), plan: None })
}

#[test]
fn control_socket_answers_consecutive_requests_with_large_responses_in_order() {
    let mut daemon = Daemon::new();
    let operations = daemon.serve(
        |path| {
            let mut client = ApiClient::connect(&path, TIMEOUT).unwrap();
            let ask = |to| match client.call(RequestKind::Handover(Handover { to: Some(to) })) {
                Ok(ResponseKind::Done(done)) => done.operation,
                other => panic!("{other:?}"),
            };
            (1..5).map(ask).collect::<Vec<_>>()
        },
        echo,
    );
    assert_eq!(operations, [1, 2, 3, 4]);
}

#[test]
fn malformed_control_socket_frame_closes_only_the_senders_connection() {
    let mut daemon = Daemon::new();
    let outcome = daemon.serve(
        |path| {
            let mut rude = BlockingStream::connect(&path).unwrap();
            rude.set_read_timeout(Some(TIMEOUT)).unwrap();
            rude.write_all(&[0xff; 64]).unwrap();
            let mut nothing = Vec::new();
            rude.read_to_end(&mut nothing).ok();
            let mut polite = ApiClient::connect(&path, TIMEOUT).unwrap();
            (nothing.len(), polite.call(RequestKind::Status(StatusRequest {})).is_ok())
        },
        echo,
    );
    assert_eq!(outcome, (0, true));
}

#[test]
fn an_unknown_request_from_a_newer_cli_gets_an_error_response() {
    let mut daemon = Daemon::new();
    let answer = daemon.serve(
        |path| {
            let mut stream = BlockingStream::connect(path).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            stream.write_all(&encode_frame(&Request { kind: None }).unwrap()).unwrap();
            let mut reader = FrameReader::default();
            loop {
                if let Some(message) = reader.next_message().unwrap() {
                    break Response::decode(message.as_slice()).unwrap().kind;
                }
                let mut piece = [0; 1024];
                let read = stream.read(&mut piece).unwrap();
                assert_ne!(read, 0);
                reader.push(&piece[..read]);
            }
        },
        echo,
    );
    assert_eq!(answer, Some(ResponseKind::Failure(not_understood())));
}

#[test]
fn control_socket_has_mode_0600_and_is_removed_on_exit() {
    let daemon = Daemon::new();
    let path = daemon.path();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let again = Server::new(&path, daemon.poll.registry().try_clone().unwrap(), FIRST_TOKEN);
    assert_eq!(again.unwrap_err().kind(), ErrorKind::AddrInUse);
    let directory = daemon.folder;
    drop(daemon.server);
    assert!(!path.exists());
    let error = ApiClient::connect(&path, TIMEOUT).unwrap_err();
    assert!(matches!(error, ClientError::Connect { .. }));
    drop(directory);
}

#[test]
fn unix_group_gets_control_socket_access_only_if_the_directory_has_no_unrelated_files() {
    let mut daemon = Daemon::new();
    let (path, mode) = (daemon.path(), |path: &Path| fs::metadata(path).unwrap().mode() & 0o777);
    let directory = path.parent().unwrap();
    // Any user may assign their own files to their own group.
    let own = fs::metadata(directory).unwrap().gid();
    let other = own.wrapping_add(1);
    assert_eq!(group_id("staff", "root:x:0:\nstaff:x:50:anna\n"), Some(50));
    assert_eq!((group_id("50", ""), group_id("nobody", "staff:x:50:")), (Some(50), None));
    let missing = daemon.server.admit("no such group", Access::Full).unwrap_err();
    assert_eq!((missing.kind(), mode(&path)), (ErrorKind::NotFound, 0o600));

    fs::write(directory.join("secret"), "").unwrap();
    let closed = allow_group_in_dir(directory, &path, other).unwrap_err();
    assert_eq!((closed.kind(), mode(directory)), (ErrorKind::PermissionDenied, 0o700));
    fs::remove_file(directory.join("secret")).unwrap();
    daemon.server.admit(&own.to_string(), Access::Full).unwrap();
    assert_eq!((mode(&path), mode(directory)), (0o660, 0o710));
}

#[test]
fn control_socket_inherits_its_group_from_a_setgid_directory() {
    let mut daemon = Daemon::new();
    let path = daemon.path();
    let directory = path.parent().unwrap();
    let own = fs::metadata(directory).unwrap().gid();
    let group = Some(own.to_string());
    let (socket_group, read_group) = (group.clone(), group);
    let data_dir = directory.to_owned();
    let member = Member { id: 1, data_dir, socket: path.clone(), socket_group, read_group };
    let user = crate::common::handover::User::current();
    crate::common::socket_access::prepare(&member, user).unwrap();
    crate::common::socket_access::prepare(&member, user)
        .expect("the preparation can be repeated at each start");
    let made = directory.join(format!("group-{own}"));
    assert_eq!(fs::metadata(&made).unwrap().mode() & 0o7777, 0o2700);

    for (access, path) in [(Access::Full, path.clone()), (Access::ReadOnly, readers_socket(&path))]
    {
        daemon.server.admit(&own.to_string(), access).unwrap();
        let found = fs::metadata(&path).unwrap();
        assert_eq!((found.gid(), found.mode() & 0o777), (own, 0o660));
    }
    assert!(fs::read_dir(made).unwrap().next().is_none(), "the temporary directory is empty");
    let call = |path: PathBuf| {
        let mut client = ApiClient::connect(&path, TIMEOUT).unwrap();
        client.call(RequestKind::Status(StatusRequest {})).unwrap()
    };
    assert!(matches!(daemon.serve(call, echo), ResponseKind::Done(_)));
}

#[test]
fn read_only_clients_can_query_but_cannot_read_keys_or_make_changes() {
    let mut daemon = Daemon::new();
    let directory = daemon.folder.path().join("run");
    let own = fs::metadata(&directory).unwrap().gid();
    daemon.server.admit(&own.to_string(), Access::ReadOnly).unwrap();
    let answers = daemon.serve(
        |path| {
            let mut client = ApiClient::connect(&readers_socket(&path), TIMEOUT).unwrap();
            let settings = |with_keys| RequestKind::Settings(SettingsRequest { with_keys });
            let orders = RequestKind::Handover(Handover { to: None });
            let questions = [RequestKind::Status(StatusRequest {}), settings(false)];
            let answers = questions.into_iter().chain([settings(true), orders]);
            answers.map(|kind| client.call(kind).unwrap()).collect::<Vec<_>>()
        },
        echo,
    );
    let is_answer = |answer: &ResponseKind| matches!(answer, ResponseKind::Done(_));
    assert_eq!(answers.iter().map(is_answer).collect::<Vec<_>>(), [true, true, false, false]);
    assert_eq!(answers[3], ResponseKind::Failure(only_for_readers()));
    drop(daemon.server);
    assert!(fs::read_dir(directory).unwrap().next().is_none(), "the daemon removes both sockets");
}

#[test]
fn idle_control_socket_client_is_disconnected_after_the_timeout() {
    let mut daemon = Daemon::new();
    let _silent = BlockingStream::connect(daemon.path()).unwrap();
    while daemon.server.clients.is_empty() {
        daemon.turn();
        assert!(daemon.server.poll_request().is_none());
    }
    // On a busy machine the turn can end before the first read.
    while daemon.server.full_queue.due().is_some() {
        assert!(daemon.server.poll_request().is_none());
    }
    let due = daemon.server.poll_timeout().unwrap();
    daemon.server.handle_timeout(due);
    assert!(daemon.server.clients.is_empty());
}

#[test]
fn control_socket_group_missing_from_etc_group_is_found_through_the_name_service() {
    let getent = |script: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", script, "getent"]);
        command
    };
    // The group has more users than a socket buffers.
    let directory = r#"[ "$*" = "-- group Net Ops" ] || exit 2
        printf 'net ops@example.org:*:70001:%0300000d' 0 2>/dev/null"#;
    assert_eq!(query_name_service(getent(directory), "Net Ops", TIMEOUT).unwrap(), 70_001);
    let missing = query_name_service(getent(directory), "other", TIMEOUT).unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound);
    let hung = query_name_service(getent("exec sleep 600"), "ops", Duration::from_millis(10));
    assert_eq!(hung.unwrap_err().kind(), ErrorKind::TimedOut);
    assert_eq!(query_name_service(Command::new("getent"), "root", TIMEOUT).unwrap(), 0);
}

thread_local! {
    static VIRTUAL_TIME: Cell<Nanos> = const { Cell::new(Nanos::from_secs(1_000)) };
}

fn virtual_now() -> Nanos {
    VIRTUAL_TIME.get()
}

const STATUS: RequestKind = RequestKind::Status(StatusRequest {});

fn request(kind: RequestKind) -> Vec<u8> {
    encode_frame(&Request { kind: Some(kind) }).unwrap()
}

fn handover(to: u64) -> RequestKind {
    RequestKind::Handover(Handover { to: Some(to) })
}

fn done(operation: u64) -> ResponseKind {
    ResponseKind::Done(Done { operation, text: String::new(), plan: None })
}

/// Returns the responses that have arrived on a control socket connection.
fn answers(stream: &mut BlockingStream) -> Vec<ResponseKind> {
    let (mut bytes, mut reader) = (Vec::new(), FrameReader::default());
    let _blocked = stream.read_to_end(&mut bytes);
    reader.push(&bytes);
    let messages = std::iter::from_fn(|| reader.next_message().unwrap());
    messages.map(|it| Response::decode(it.as_slice()).unwrap().kind.unwrap()).collect()
}

fn is_closed(stream: &mut BlockingStream) -> bool {
    matches!(stream.read(&mut [0]), Ok(0))
}

impl Daemon {
    /// Creates a test server with the full-access and read-only control sockets, which measures its
    /// work in virtual time.
    fn in_virtual_time() -> Self {
        let mut daemon = Self::new();
        let group = fs::metadata(daemon.path()).unwrap().gid();
        daemon.server.admit(&group.to_string(), Access::ReadOnly).unwrap();
        daemon.server.clock = virtual_now;
        daemon
    }

    /// Connects a control socket client with a given user ID, which has sent `bytes`.
    fn client(&mut self, access: Access, user: u32, bytes: &[u8]) -> BlockingStream {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut caller = Caller::this_process();
        caller.uid = user;
        self.server.add_client(virtual_now(), theirs, access, caller);
        let mut stream = BlockingStream::from(std::os::fd::OwnedFd::from(ours));
        stream.write_all(bytes).unwrap();
        stream
    }

    /// Waits in virtual time as the controller does, and runs one event loop iteration of the
    /// control socket server. Returns the number of requests handled.
    fn virtual_turn(&mut self, mut handle: impl FnMut(&mut Server, u64, OperatorRequest)) -> usize {
        let mut events = Events::with_capacity(Server::TOKENS);
        self.poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        events.iter().for_each(|it| self.server.handle_event(virtual_now(), it.token()));
        let due = self.server.poll_timeout().filter(|due| *due < virtual_now().plus_secs(2));
        VIRTUAL_TIME.set(virtual_now().max(due.unwrap_or(Nanos::ZERO)));
        let mut count = 0;
        while let Some((id, kind)) = self.server.poll_request() {
            handle(&mut self.server, id, kind);
            count += 1;
        }
        self.server.handle_timeout(virtual_now());
        count
    }
}

/// Returns a handler for control socket requests that spends `us` microseconds of virtual time on
/// each request before it answers.
fn working(us: u64) -> impl FnMut(&mut Server, u64, OperatorRequest) {
    move |server, id, kind| {
        VIRTUAL_TIME.set(virtual_now().plus_us(us));
        let to = if let RequestKind::Handover(Handover { to }) = api(kind) { to } else { None };
        server.answer(virtual_now(), id, done(to.unwrap_or(0)));
    }
}

#[test]
fn pipelined_control_requests_are_answered_in_order_and_a_few_per_iteration() {
    let mut daemon = Daemon::in_virtual_time();
    let requests: Vec<u8> = (0..10_000).flat_map(|to| request(handover(to))).collect();
    let mut client = daemon.client(Access::Full, 0, &requests);
    client.shutdown(std::net::Shutdown::Write).unwrap();
    let mut answered = Vec::new();
    for _ in 0..20_000 {
        assert!(daemon.virtual_turn(working(0)) <= TURN_STEPS_MAX);
        answered.extend(answers(&mut client));
    }
    assert!(answered.into_iter().eq((0..10_000).map(done)));
    assert!(is_closed(&mut client));
}

#[test]
fn empty_control_requests_are_refused_a_few_per_event_loop_iteration() {
    let mut daemon = Daemon::in_virtual_time();
    let mut client = daemon.client(Access::ReadOnly, 1, &vec![0; 100_000]);
    daemon.virtual_turn(working(0));
    assert_eq!(answers(&mut client), vec![ResponseKind::Failure(not_understood()); TURN_STEPS_MAX]);
}

#[test]
fn control_socket_clients_are_limited_to_their_share_of_cpu_time() {
    for (access, percent) in [(Access::ReadOnly, READING_PERCENT), (Access::Full, FULL_PERCENT)] {
        let mut daemon = Daemon::in_virtual_time();
        let requests = request(STATUS).repeat(1_000);
        let mut clients: Vec<_> = (0..4).map(|it| daemon.client(access, it, &requests)).collect();
        let (end, mut busy_ms) = (virtual_now().plus_secs(10), 0);
        while virtual_now() < end {
            assert_eq!(daemon.virtual_turn(working(1_000)), 1, "one slow request ends the turn");
            busy_ms += 1;
            clients.iter_mut().for_each(|client| drop(answers(client)));
        }
        assert!((percent * 100..percent * 106).contains(&busy_ms), "{access:?}: {busy_ms} ms");
    }
}

#[test]
fn cpu_time_of_a_delayed_control_response_counts_against_the_clients_share() {
    let mut daemon = Daemon::in_virtual_time();
    let _client = daemon.client(Access::ReadOnly, 1, &request(STATUS).repeat(2));
    let mut open = 0;
    assert_eq!(daemon.virtual_turn(|_, id, _| open = id), 1);
    let began = virtual_now();
    VIRTUAL_TIME.set(began.plus_ms(100));
    daemon.server.answer(began, open, done(0));
    assert!(daemon.server.poll_request().is_none());
    assert_eq!(daemon.virtual_turn(working(0)), 1);
}

#[test]
fn control_client_is_not_read_until_its_previous_response_is_sent() {
    let mut daemon = Daemon::in_virtual_time();
    let mut client = daemon.client(Access::ReadOnly, 1, &request(STATUS));
    let mut open = 0;
    assert_eq!(daemon.virtual_turn(|_, id, _| open = id), 1);
    let mut events = Events::with_capacity(8);
    client.write_all(&request(STATUS)).unwrap();
    daemon.poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
    assert!(events.is_empty(), "the client does not even wake the controller");
    assert_eq!(daemon.virtual_turn(working(0)), 0);

    let long = ResponseKind::Done(Done { operation: 0, text: "x".repeat(4_000_000), plan: None });
    daemon.server.answer(virtual_now(), open, long);
    assert_eq!((0..100).map(|_| daemon.virtual_turn(working(0))).sum::<usize>(), 0);
    let stream = &daemon.server.clients.values().next().unwrap().stream;
    assert_eq!(rustix::io::ioctl_fionread(stream).unwrap(), request(STATUS).len() as u64);
    let read_on = |_| {
        let _blocked = client.read_to_end(&mut Vec::new());
        daemon.virtual_turn(working(0))
    };
    assert_eq!((0..100).map(read_on).sum::<usize>(), 1);
}

#[test]
fn oversized_request_of_a_read_only_client_is_refused_and_the_next_is_answered() {
    let mut daemon = Daemon::in_virtual_time();
    let note = "x".repeat(4 * READER_REQUEST_BYTES_MAX);
    let change = RequestKind::ChangeSettings(ChangeSettings { note, ..ChangeSettings::default() });
    let bytes = [request(change), request(STATUS)].concat();
    let mut reader = daemon.client(Access::ReadOnly, 1, &bytes[..100]);
    daemon.virtual_turn(working(0));
    let refusal = ResponseKind::Failure(only_for_readers());
    assert_eq!(answers(&mut reader), [refusal], "before the rest of it is stored");
    reader.write_all(&bytes[100..]).unwrap();
    assert_eq!(daemon.virtual_turn(working(0)), 1);
    let _root = daemon.client(Access::Full, 0, &bytes);
    assert_eq!(daemon.virtual_turn(working(0)), 2);
}

#[test]
fn read_only_clients_cannot_block_or_delay_a_full_access_request() {
    let mut daemon = Daemon::in_virtual_time();
    let connect = |path: &Path, bytes: &[u8]| {
        let mut stream = BlockingStream::connect(path).unwrap();
        stream.set_nonblocking(true).unwrap();
        stream.write_all(bytes).unwrap();
        stream
    };
    let (path, requests) = (readers_socket(&daemon.path()), request(STATUS).repeat(100));
    let _readers: Vec<_> = (0..2 * CLIENTS_MAX).map(|_| connect(&path, &requests)).collect();
    for _ in 0..200 {
        daemon.virtual_turn(working(1_000));
    }
    assert_eq!(daemon.server.clients.len(), CLIENTS_MAX);
    let own = rustix::process::geteuid().as_raw();
    assert!(daemon.server.clients.values().all(|client| client.caller.uid == own));
    let mut root = connect(&daemon.path(), &request(handover(2)));
    daemon.virtual_turn(working(1_000));
    assert_eq!(answers(&mut root), [done(2)]);
}

#[test]
fn one_user_cannot_evict_or_starve_another_users_control_clients() {
    let mut daemon = Daemon::in_virtual_time();
    let requests = request(STATUS).repeat(100);
    let mut exporter = daemon.client(Access::ReadOnly, 1, &request(STATUS).repeat(5));
    let _agent: Vec<_> =
        (0..3 * CLIENTS_MAX).map(|_| daemon.client(Access::ReadOnly, 2, &requests)).collect();
    let mut newcomer = daemon.client(Access::ReadOnly, 3, &request(STATUS).repeat(5));
    for _ in 0..15 {
        daemon.virtual_turn(working(1_000));
    }
    assert_eq!((answers(&mut exporter).len(), answers(&mut newcomer).len()), (5, 5));
}

#[test]
fn a_full_control_socket_evicts_an_idle_client_and_not_a_waiting_client() {
    let mut daemon = Daemon::in_virtual_time();
    let mut waiting = daemon.client(Access::Full, 0, &request(handover(1)));
    assert_eq!(daemon.virtual_turn(|_, _, _| {}), 1);
    let mut idle: Vec<_> = (0..CLIENTS_MAX).map(|_| daemon.client(Access::Full, 0, &[])).collect();
    assert!(!is_closed(&mut waiting));
    assert_eq!(idle.iter_mut().map(is_closed).position(|closed| closed), Some(0));
    assert_eq!(daemon.server.clients.len(), CLIENTS_MAX);
}

#[test]
fn request_is_awaited_until_its_client_closes_the_socket() {
    let mut daemon = Daemon::in_virtual_time();
    let client = daemon.client(Access::Full, 0, &request(handover(1)));
    let mut id = 0;
    assert_eq!(daemon.virtual_turn(|_, open, _| id = open), 1);
    client.shutdown(std::net::Shutdown::Write).unwrap();
    assert!(daemon.server.is_awaited(id));
    client.shutdown(std::net::Shutdown::Both).unwrap();
    assert!(!daemon.server.is_awaited(id));
}

#[test]
fn exported_keys_are_sent_only_after_their_audit_record_is_written() {
    for is_written in [true, false] {
        let mut daemon = Daemon::new();
        let mut client = ApiClient::connect(&daemon.path(), TIMEOUT).unwrap();
        let export = RequestKind::Settings(SettingsRequest { with_keys: true });
        let client = thread::spawn(move || client.call(export));
        let (id, _) = loop {
            daemon.turn();
            if let Some(request) = daemon.server.poll_request() {
                break request;
            }
        };
        let (server, now) = (&mut daemon.server, clock::now());
        server.answer_with_frame(now, id, frame(ResponseKind::Settings(Box::default())));
        server.handle_timeout(now.plus_ms(RECORD_TIMEOUT_MS - 1));
        let record = server.audit.poll().unwrap();
        if is_written {
            record.receipt.set(()).unwrap();
        }
        server.handle_timeout(now.plus_ms(RECORD_TIMEOUT_MS));
        let answer = client.join().unwrap();
        assert_eq!(matches!(answer, Ok(ResponseKind::Settings(_))), is_written);
        assert_eq!(format!("{answer:?}").contains("audit record"), !is_written);
    }
}
