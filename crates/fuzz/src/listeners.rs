//! The handlers behind TLS on the cluster port and the agent port, with a member in the simulator.

use crate::files;
use crate::input::Input;
use crate::member::{OWNER, conclude, connected};
use crate::protobuf;
use holdfast::common::agent_protocol::FromTarget;
use holdfast::common::joining::Request;
use holdfast::common::pki::{self, Credentials};
use holdfast::config::shared::Document;
use holdfast::daemon::agent_listener::messages::{Admission, Received};
use holdfast::daemon::invitations::{Shared, Task, View};
use holdfast_cluster::{
    Command, HolderKey, MemberCommand, RestrictedCa, Revoked, SettingMap, State, TargetId,
};
use holdfast_member::{Delivery, OperatorRequest};
use holdfast_sim::world::{Setup, World};
use openssl::sha::sha256;
use openssl::x509::X509;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::mpsc;

/// The simulated time in which a cluster of one commits a change.
const COMMIT_MS: u64 = 10;

fn single_member() -> World {
    connected(Setup { members: 1, targets: 2, delivery: Delivery::Marked, ..Setup::default() })
}

fn state(world: &World) -> &State {
    world.node(OWNER).expect("the owner").member().state()
}

fn revoke(world: &mut World, revocation: Revoked) {
    world.ask(OWNER, OperatorRequest::Revoke { revocation, force: true });
    world.run_for_ms(COMMIT_MS);
}

/// Creates a CA in `dir`, and returns the certificates of the CA, member 1, and the targets t1 and t2.
fn certificates(dir: &Path) -> [X509; 4] {
    pki::init(dir, "fuzz", &[1]).expect("a CA");
    for name in ["t1", "t2"] {
        pki::issue_target(dir, "fuzz", name).expect("a certificate");
    }
    ["ca.pem", "member-1.pem", "target-t1.pem", "target-t2.pem"]
        .map(|name| X509::from_pem(&std::fs::read(dir.join(name)).expect("ours")).expect("ours"))
}

/// Sends requests about invitations. Checks that only the CA's key invites, or a member's key if the
/// CA is restricted, and that nobody gets an answer before that key has been used.
pub(crate) fn joins(bytes: &[u8]) {
    join_responses(&mut Input::new(bytes));
}

fn join_responses(input: &mut Input<'_>) -> Vec<Value> {
    let (_guard, dir) = files::directory(&[("holdfast.toml", files::SAMPLES[0])]);
    let certificates = certificates(&dir);
    let keys = certificates
        .each_ref()
        .map(|it| it.public_key().and_then(|key| key.public_key_to_der()).expect("ours"));
    let mut world = single_member();
    let inviter = usize::from(input.one_in(4));
    if inviter == 1 {
        let own = HolderKey { id: OWNER.0, is_target: false, pin: sha256(&keys[1]).into() };
        let restricted_ca = Some(RestrictedCa { pin: sha256(&keys[0]).into(), keys: vec![own] });
        revoke(&mut world, Revoked { id: 9, restricted_ca, ..Revoked::default() });
    }
    let path = dir.join("holdfast.toml");
    let document = Document::load(&path).expect("ours");
    let config = document.config(document.settings()).expect("ours");
    let files = &config.cluster;
    let own = Credentials::load(&files.ca, &files.certificate, &files.key).expect("ours");
    let (to_controller, tasks) = mpsc::channel();
    let handler = Shared::new(&config, &path, move |task| to_controller.send(task).expect("open"));
    let ask = move |client: usize, request: Request| {
        let (source, key) = (([10, 99, 0, 9], 1).into(), keys[client].clone());
        json!(handler.respond(&own, source, key, request))
    };
    std::thread::scope(|scope| {
        let clients = scope.spawn(|| run_clients(input, inviter, &certificates[2], ask));
        tasks.into_iter().for_each(|task| control(&mut world, document.settings(), task));
        clients.join().expect("no panic")
    })
}

fn run_clients(
    input: &mut Input<'_>,
    inviter: usize,
    certificate: &X509,
    ask: impl Fn(usize, Request) -> Value,
) -> Vec<Value> {
    let (mut responses, mut has_inviter_asked) = (Vec::new(), false);
    while !input.has_ended() {
        let client = input.pick(&[inviter, inviter, 2, 2, 3, 1 - inviter]);
        let valid = join_request(input, certificate).to_string().into_bytes();
        let sent = if input.one_in(8) { input.vary(&valid) } else { valid };
        let Ok(request) = serde_json::from_slice(&sent) else { continue };
        let response = ask(client, request);
        has_inviter_asked |= client == inviter;
        let is_refused = response["refused"].is_object() || response["retry"].is_object();
        assert!(has_inviter_asked || is_refused, "{response}");
        // Under a restricted CA, a member that has joined may invite too.
        assert!(inviter == 1 || client == inviter || response["invited"].is_null(), "{response}");
        responses.push(response);
    }
    responses
}

/// Carries out a task in the place of the daemon's controller.
fn control(world: &mut World, settings: &SettingMap, task: Task) {
    match task {
        Task::View(reply) => {
            // A simulated member has no port for agents, without which no target is invited.
            let mut state = state(world).clone();
            let mut record = state.membership().record(OWNER).cloned().unwrap_or_default();
            record.agent_address = "10.99.0.1:7001".into();
            state.apply(
                state.applied() + 1,
                &Command::Members(MemberCommand::Update(OWNER, record)),
            );
            let (membership, is_owner) = (state.membership().clone(), world.owner().is_some());
            reply.send(View { membership, settings: settings.clone(), is_owner }).expect("open");
        }
        Task::Request(request, reply) => {
            let id = world.ask(OWNER, *request);
            world.run_for_ms(COMMIT_MS);
            if let Some(answer) = world.answer(OWNER, id) {
                reply.send(answer).expect("open");
            }
        }
        Task::Audit(_) => {}
    }
}

fn join_request(input: &mut Input<'_>, certificate: &X509) -> Value {
    let secret = [input.pick(&[0_u8, 0, 0, 1, 2]); 16];
    let digest = sha256(&secret);
    let addresses = ["10.99.0.9:7000", "[::]:0"];
    match input.below(10) {
        0 | 1 => json!({ "invite": {
            "digest": digest,
            "witness": input.one_in(4),
            "target": input.one_in(4).then(|| input.vary_text(&["web1"])),
            "replaces": input.one_in(4).then(|| input.number()),
            "lifetime_s": input.pick(&[3_600, u32::MAX, 0]),
            "is_signed_by_members": !input.one_in(4),
            "last_certified": input.number(),
            "author": input.vary_text(&["root"]),
        } }),
        2 | 3 => json!({ "claim": secret }),
        4 => json!({ "describe": secret }),
        5 => json!({ "admit": [secret, input.vary_text(&addresses)] }),
        6 => json!({ "admit_witness": [secret, input.vary_text(&addresses)] }),
        7 => json!({ "poll": digest }),
        8 => json!({ "deliver": [digest, input.vary_text(&["a certificate"])] }),
        _ => json!({ "accept": input.vary(&certificate.to_der().expect("ours")) }),
    }
}

/// Sends the messages of agents, and checks that each speaks only for the target of its certificate.
pub(crate) fn agents(bytes: &[u8]) {
    admitted_messages(&mut Input::new(bytes));
}

fn admitted_messages(input: &mut Input<'_>) -> usize {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [_, clients @ ..] = certificates(dir.path()).map(|it| it.to_der().expect("ours"));
    let mut world = single_member();
    let target = Some("t2".to_owned());
    revoke(&mut world, Revoked { id: 2, target, unix_ms: u64::MAX, ..Revoked::default() });
    let targets = [("t1".to_owned(), 1), ("t2".to_owned(), 2)].into();
    let admission =
        Admission { own: OWNER.0, targets, revocations: state(&world).revocations().clone() };
    let (mut known, mut admitted) = ([None; 3], 0);
    while !input.has_ended() {
        let client = input.pick(&[1, 1, 1, 0, 2]);
        let valid = if known[client].is_none() && !input.one_in(4) {
            // This is a hello of version 1 for member 1.
            protobuf::nested(1, &[8, 1, 18, 2, b't', input.pick(b"12"), 24, 1])
        } else {
            match input.pick(&[4, 3, 2, 1]) {
                2 => vec![2 << 3, input.byte() % 4],
                tag => protobuf::message::<FromTarget>(input, tag),
            }
        };
        let sent = if input.one_in(4) { input.vary(&valid) } else { valid };
        let received = admission.receive(known[client], &clients[client], &sent).ok();
        known[client] = received.as_ref().map(|it| it.target);
        if let Some(Received { target, event: Some(event), .. }) = received {
            assert_eq!((client, target), (1, TargetId(1)));
            world.target_event(OWNER, target, event);
            world.run_for_us(200);
            admitted += 1;
        }
    }
    conclude(&mut world);
    admitted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzzed_join_gets_a_certificate_also_from_a_restricted_ca() {
        for is_restricted in [0, 1] {
            let bytes = [&[is_restricted][..], &[0; 12], &[2, 0, 2, 0], &[2, 0, 5]].concat();
            let responses = join_responses(&mut Input::new(&bytes));
            assert_eq!(responses[1]["granted"]["member"], 2, "{responses:?}");
            assert_eq!(responses[2], "done");
        }
    }

    #[test]
    fn fuzzed_agent_is_admitted_and_reports() {
        assert_eq!(admitted_messages(&mut Input::new(&[0; 5])), 2);
    }
}
