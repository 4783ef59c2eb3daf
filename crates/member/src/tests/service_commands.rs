//! Operator commands that list and drain services, and the effects of changed services on drains
//! and on the targets' agents, and the weights of the services' targets.

use super::*;
use crate::{
    Backend, Check, Delivery, OperatorReply, OperatorRequest, ServiceConfig, ServicePolicy,
    TargetConfig, TargetEvent, TargetReport,
};
use holdfast_api::{
    BalancedService, RequestKind, ResponseKind, ServiceDrain, ServiceList, ServiceListRequest,
};
use holdfast_cluster::TargetId;
use holdfast_datapath::{Keeps, WorkerCommand, WorkerEvent};
use holdfast_ipsec::ServiceId;
use holdfast_packet::{arp, ethernet};
use std::net::IpAddr;

/// An owner (active node) under test, with the targets (backend servers) t1 to t4, none of which is
/// in the default service.
struct Owner {
    member: Member,
    now: Nanos,
    /// The ID of the target (backend server) and the service addresses in each announcement that
    /// the active node sent.
    announced: Vec<(u64, Vec<IpAddr>)>,
}

/// Returns the service `s<id>` on the address 203.0.113.7, with these targets. The target t4 is a
/// backup.
pub(crate) fn service(id: u16, targets: &[u64]) -> ServiceConfig {
    let service = ServiceId(id.into());
    let backend = |target: &u64| Backend {
        id: Backend::id_of(service, TargetId(*target)),
        target: TargetId(*target),
        weight: 2,
        is_backup: *target == 4,
    };
    ServiceConfig {
        id: service,
        name: format!("s{id}"),
        addresses: vec![[203, 0, 113, 7].into()],
        protocols: vec![6],
        ports: vec![(id, id)],
        target_port: None,
        backends: targets.iter().map(backend).collect(),
        check: Some(Check::Http(crate::HttpCheck::new(80, "/health")).into()),
        policy: ServicePolicy::default(),
        affinity: holdfast_datapath::Affinity::Peer,
        direct: None,
    }
}

impl Owner {
    fn new(services: Vec<ServiceConfig>) -> Self {
        Self::with_targets(services, |_| {})
    }

    fn with_targets(services: Vec<ServiceConfig>, edit: fn(&mut TargetConfig)) -> Self {
        let mut config = config();
        let traffic = config.traffic.as_mut().unwrap();
        traffic.services = services;
        traffic.targets.extend((1..=4).map(|id| TargetConfig {
            in_default_service: false,
            id: TargetId(id.into()),
            name: format!("t{id}"),
            address: Ipv4Addr::new(192, 0, 2, id).into(),
            behind: None,
            weight: 1,
            delivery: Delivery::Clear,
            follows_load: false,
            grace_period_ms: 0,
            member: None,
            check: None,
            slow_start_ms: 0,
        }));
        traffic.targets.iter_mut().for_each(edit);
        let now = Nanos::from_secs(1);
        let member = Member::new(config, Default::default(), [3; 32], now).unwrap();
        let mut owner = Self { member, now, announced: Vec::new() };
        while !owner.member.is_active_owner(owner.now) {
            owner.run_for_ms(10);
        }
        owner.run_for_ms(100);
        owner
    }

    /// Simulates disk writes and the targets' replies until the member under test has no more
    /// outputs, and returns its reply to an operator.
    fn settle(&mut self) -> Option<OperatorReply> {
        let mut answer = None;
        while let Some(output) = self.member.poll_output() {
            let input = match output {
                Output::Persist(batch) => Input::Persisted(batch.number),
                Output::NotifyTarget { target, notice } => {
                    self.announced.push((target.0, notice.services.clone()));
                    let event = TargetEvent::Acknowledged { epoch: notice.owner.epoch };
                    Input::Target { target, event }
                }
                Output::Operator { reply, .. } => {
                    answer = Some(reply);
                    continue;
                }
                Output::Worker { command: WorkerCommand::Transmit { side, frame }, .. } => {
                    let request = frame.get(ethernet::HEADER_LEN..).map(arp::Repr::parse);
                    let Some(Ok(request)) = request else { continue };
                    let [192, 0, 2, host @ 1..=4] = request.target.octets() else { continue };
                    let reply = request.reply(MacAddr([2, 0, 0, 9, 0, host]));
                    let frame = Box::from(reply.frame(request.source_mac));
                    Input::Worker { worker: 0, event: WorkerEvent::Punt { side, frame } }
                }
                _ => continue,
            };
            self.member.handle(self.now, input);
        }
        answer
    }

    fn run_for_ms(&mut self, ms: u64) {
        let end = self.now.plus_ms(ms);
        while self.now < end {
            self.now = next_moment(&self.member, self.now).max(self.now.plus_ms(1)).min(end);
            self.member.handle_timeout(self.now);
            self.settle();
        }
    }

    fn send_event(&mut self, target: TargetId, event: TargetEvent) {
        self.member.handle(self.now, Input::Target { target, event });
        self.run_for_ms(100);
    }

    fn ask(&mut self, request: RequestKind) -> OperatorReply {
        let request = OperatorRequest::Api(request);
        self.member.handle(self.now, Input::Operator { id: 1, request });
        self.settle().unwrap()
    }

    fn page(&mut self, request: ServiceListRequest) -> ServiceList {
        match self.ask(RequestKind::ServiceList(request)) {
            OperatorReply::Response(ResponseKind::ServiceList(list)) => list,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the number of healthy targets and the targets' states, for each named service.
    fn states(&mut self) -> Vec<String> {
        let line = |service: &BalancedService| {
            let states: Vec<_> = service.targets.iter().map(|it| it.state.as_str()).collect();
            format!("{}: {}", service.healthy_targets, states.join(" "))
        };
        self.page(ServiceListRequest::default()).services[1..].iter().map(line).collect()
    }

    /// Returns the message with which the member under test accepts or refuses an operator's
    /// command to start or stop draining a service's target.
    fn drain(&mut self, names: [&str; 2], draining: bool, deadline_s: Option<u32>) -> String {
        let [service, target] = names.map(str::to_owned);
        let drain = ServiceDrain { service, target, draining, deadline_s, accept: emptying() };
        let reply = self.ask(RequestKind::ServiceDrain(drain));
        self.run_for_ms(100);
        match reply {
            OperatorReply::Done(done) => done.text,
            OperatorReply::Refused(failure) => failure.message,
            other => panic!("{other:?}"),
        }
    }

    fn set_services(&mut self, services: Vec<ServiceConfig>) {
        self.configure(self.member.cx.config.targets().to_vec(), services);
    }

    fn configure(&mut self, targets: Vec<TargetConfig>, services: Vec<ServiceConfig>) {
        let shared = crate::SharedConfig {
            credentials: Vec::new(),
            cas: Default::default(),
            connections: Vec::new(),
            connection_digests: None,
            users: Default::default(),
            radius: Vec::new(),
            targets,
            services,
            addresses: None,
            groups: Default::default(),
            bgp: None,
            tunnel: Default::default(),
            succession: Default::default(),
            at_next_start: Vec::new(),
        };
        let basis = crate::Basis::of(&self.member.cx).unwrap();
        let mut prepared = basis.prepare(crate::ReadingPurpose::InForce(0), shared);
        self.member.use_settings(self.now, 0, &mut prepared);
        self.run_for_ms(1_000);
    }

    /// Returns the weights that the workers have for the backends of all named services.
    fn weights(&self) -> Vec<u32> {
        let services = self.member.tables.balancer.services().backends.iter();
        services.flat_map(|backends| backends.iter().map(|backend| backend.weight)).collect()
    }

    /// Reports the results of a service's check for t1, t2 and so on.
    fn set_checks(&mut self, service: u64, results: &[bool]) {
        for (target, &serves) in (1..).zip(results) {
            self.send_event(backend(service, target), TargetEvent::Checked { serves });
        }
    }

    fn drain_whole(&mut self, name: &str, draining: bool) {
        self.ask(RequestKind::TargetSet(holdfast_api::TargetSet {
            name: name.into(),
            draining,
            accept: emptying(),
        }));
        self.run_for_ms(100);
    }

    fn notices(&self) -> Vec<String> {
        let notices = self.member.status(self.now).notices.into_iter().map(|it| it.what);
        notices.filter(|what| what.contains("target")).collect()
    }

    fn problems(&self) -> Vec<String> {
        let problems = self.member.status(self.now).problems.into_iter().map(|it| it.what);
        problems.filter(|what| what.contains("target") || what.contains("service")).collect()
    }
}

fn backend(service: u64, target: u64) -> TargetId {
    Backend::id_of(ServiceId(service), TargetId(target))
}

#[test]
fn failed_backend_health_check_is_shown_only_for_its_own_service_in_service_list_and_status() {
    let mut owner = Owner::new(vec![service(1, &[1, 4]), service(2, &[1])]);
    assert_eq!(owner.states(), ["2: up standby", "1: up"]);
    assert_eq!(owner.problems(), [""; 0], "an empty default service is no problem");
    let list = owner.page(ServiceListRequest::default()).services;
    assert_eq!((list[0].name.as_str(), list[0].targets.len()), ("default", 0));
    let BalancedService { addresses, protocols, ports, check, affinity, .. } = &list[1];
    let shown = [&addresses[0], &protocols[0], &ports[0], check, affinity];
    assert_eq!(shown, ["203.0.113.7", "tcp", "1", "http:80/health", "peer"]);

    owner.send_event(backend(1, 1), TargetEvent::Checked { serves: false });
    assert_eq!(owner.states(), ["1: failing up", "1: up"]);
    assert_eq!(owner.problems(), ["target t1 fails the health check of service s1"]);
    owner.send_event(backend(1, 4), TargetEvent::Checked { serves: false });
    assert_eq!(owner.problems()[0], "service s1 has no healthy target");
}

#[test]
fn service_drain_affects_one_service_and_ends_when_the_target_is_removed_from_it() {
    let mut owner = Owner::new(vec![service(1, &[1, 2]), service(2, &[1, 2])]);
    assert_eq!(owner.drain(["s1", "t1"], true, None), "target t1 in service s1 is draining");
    assert!(owner.drain(["s2", "t2"], true, Some(2)).ends_with("in 2 s"));
    assert_eq!(owner.states(), ["1: draining up", "1: up draining"]);
    owner.run_for_ms(3_000);
    assert_eq!(owner.states(), ["1: draining up", "1: up drained"]);

    owner.set_services(vec![service(1, &[2]), service(2, &[1, 2])]);
    assert_eq!(owner.member.state().draining().collect::<Vec<_>>(), [backend(2, 2)]);
    assert!(owner.drain(["s2", "t2"], false, None).ends_with("accepts new flows"));
    assert_eq!(owner.states(), ["1: up", "2: up up"]);
    for (names, refusal) in [
        (["s1", "t1"], "service \"s1\" has no target \"t1\""),
        (["s9", "t1"], "there is no service \"s9\""),
        (["default", "t1"], "a target cannot be drained in the default service alone"),
    ] {
        assert_eq!(owner.drain(names, true, None), refusal);
    }
}

#[test]
fn service_list_of_4096_backends_has_each_service_once_in_bounded_pages() {
    let mut owner = Owner::new((1..=1_024).map(|id| service(id, &[1, 2, 3, 4])).collect());
    let (mut names, mut next) = (Vec::new(), Some(ServiceListRequest::default()));
    while let Some(request) = next {
        let page = owner.page(request);
        assert!(page.services.len() <= limits::SERVICE_LIST_ROWS / 4);
        names.extend(page.services.into_iter().map(|service| service.name));
        next = page.next;
    }
    assert_eq!((names.len(), names.iter().collect::<BTreeSet<_>>().len()), (1_025, 1_025));
}

#[test]
fn new_service_address_is_announced_only_to_the_agents_of_that_service() {
    let mut owner = Owner::new(vec![service(1, &[1])]);
    owner.send_event(TargetId(1), TargetEvent::Joined);
    owner.send_event(TargetId(2), TargetEvent::Joined);
    let (common, first) = (IpAddr::from(COMMON), IpAddr::from([203, 0, 113, 7]));
    assert_eq!(owner.announced, [(1, vec![common, first]), (2, vec![common])]);

    owner.announced.clear();
    let second = IpAddr::from([203, 0, 113, 8]);
    let added = ServiceConfig { addresses: vec![second, common], ..service(2, &[2]) };
    owner.set_services(vec![service(1, &[1]), added]);
    assert_eq!(owner.announced, [(1, vec![common, first]), (2, vec![common, second])]);
}

#[test]
fn slow_start_applies_only_in_the_service_in_which_a_target_recovers_or_is_new() {
    let services = vec![service(1, &[1, 2]), service(2, &[1])];
    let mut owner = Owner::with_targets(services, |target| target.slow_start_ms = 6_000);
    owner.send_event(backend(1, 2), TargetEvent::Checked { serves: true });
    owner.send_event(backend(1, 1), TargetEvent::Checked { serves: true });
    owner.run_for_ms(7_000);
    assert_eq!(owner.weights(), [8, 8, 8]);
    owner.send_event(backend(1, 1), TargetEvent::Checked { serves: false });
    assert_eq!(owner.weights(), [0, 8, 8]);
    owner.send_event(backend(1, 1), TargetEvent::Checked { serves: true });
    for weight in [2, 4, 6, 8] {
        assert_eq!(owner.weights(), [weight, 8, 8]);
        owner.run_for_ms(2_000);
    }
    owner.set_services(vec![service(1, &[1, 2]), service(2, &[1, 2])]);
    for weight in [2, 4, 6, 8] {
        assert_eq!(owner.weights(), [8, 8, 8, weight]);
        owner.run_for_ms(2_000);
    }
}

#[test]
fn reported_load_lowers_a_targets_weight_in_all_its_services_until_the_report_expires() {
    let services = vec![service(1, &[1, 2]), service(2, &[2, 1])];
    let mut owner = Owner::with_targets(services, |target| target.follows_load = true);
    for (load_percent, weight) in [(85, 4), (10, 8), (100, 2)] {
        let report = TargetReport { healthy: true, load_percent, ..TargetReport::default() };
        owner.send_event(TargetId(1), TargetEvent::Report(report));
        assert_eq!(owner.weights(), [weight, 8, 8, weight], "{load_percent} %");
    }
    owner.run_for_ms(limits::REPORT_LIFETIME_MS);
    assert_eq!(owner.weights(), [8; 4]);
}

#[test]
fn gue_backend_that_knows_of_a_newer_active_node_gets_no_new_flows_of_its_services() {
    let services = vec![service(1, &[1, 2])];
    let mut owner = Owner::with_targets(services, |target| target.delivery = Delivery::Marked);
    owner.send_event(TargetId(1), TargetEvent::Joined);
    owner.send_event(TargetId(2), TargetEvent::Joined);
    assert_eq!(owner.weights(), [8, 8]);
    let epoch = owner.member.state().owner().unwrap().epoch;
    let known = holdfast_cluster::Epoch(epoch.0 + 1);
    owner.send_event(TargetId(1), TargetEvent::Refused { epoch, known });
    assert_eq!(owner.weights(), [0, 8]);
}

#[test]
fn backend_without_a_health_check_result_gets_no_new_flows_while_another_has_passed() {
    let mut owner = Owner::new(vec![service(1, &[1]), service(2, &[4])]);
    owner.send_event(backend(1, 1), TargetEvent::Checked { serves: true });
    owner.send_event(backend(2, 4), TargetEvent::Checked { serves: true });
    owner.set_services(vec![service(1, &[1, 2]), service(2, &[2, 4])]);
    assert_eq!(owner.weights(), [8, 0, 0, 8]);
    owner.send_event(backend(2, 2), TargetEvent::Checked { serves: true });
    assert_eq!(owner.weights(), [8, 0, 8, 0]);
    owner.drain(["s1", "t1"], true, None);
    assert_eq!(owner.weights(), [0, 8, 8, 0]);
}

#[test]
fn backup_target_that_passes_its_first_health_check_before_the_regular_one_gets_no_flows() {
    let mut owner = Owner::new(vec![service(1, &[1, 4])]);
    owner.send_event(backend(1, 4), TargetEvent::Checked { serves: true });
    assert_eq!(owner.weights(), [8, 0]);
}

fn pair(id: u16, policy: ServicePolicy) -> ServiceConfig {
    ServiceConfig { policy, ..service(id, &[1, 2]) }
}

#[test]
fn failed_checks_are_a_problem_only_below_min_healthy() {
    let needing =
        |count| vec![pair(1, ServicePolicy { min_healthy: Some(count), ..<_>::default() })];
    let mut owner = Owner::new(needing(1));
    let below = "service s1 has only 1 of the 2 healthy targets that it needs";

    for (needed, results, state, problem) in [
        (1, [true, false], "ok", None),
        (2, [true, false], "degraded", Some(below)),
        (1, [false, false], "down", Some("service s1 has no healthy target")),
        (0, [false, false], "ok", None),
    ] {
        owner.set_services(needing(needed));
        owner.set_checks(1, &results);
        assert_eq!(owner.problems().first().map(String::as_str), problem);
        assert_eq!(owner.page(ServiceListRequest::default()).services[1].state, state);
        assert_eq!(owner.notices(), [""; 0]);
    }
}

#[test]
fn fail_open_of_a_service_decides_on_targets_without_a_passed_check() {
    let with = |id, fail_open| pair(id, ServicePolicy { fail_open, ..<_>::default() });
    let mut owner = Owner::new(vec![with(1, Some(true)), with(2, None), with(3, Some(false))]);
    assert_eq!(owner.weights(), [8, 8, 8, 8, 0, 0]);
    assert_eq!(owner.states()[2], "0: closed closed");
    assert_eq!(owner.problems(), ["service s3 has no healthy target"]);

    owner.set_checks(3, &[true]);
    assert_eq!(owner.weights(), [8, 8, 8, 8, 8, 0]);

    (1..=3).for_each(|service| owner.set_checks(service, &[false, false]));
    assert_eq!(owner.weights(), [8, 8, 0, 0, 0, 0]);
}

#[test]
fn reset_on_failure_waits_for_another_target_or_the_grace_period_and_yields_to_fail_open() {
    let resets = ServicePolicy { reset_on_failure: true, ..<_>::default() };
    let open = ServicePolicy { fail_open: Some(true), ..resets };
    let services = vec![pair(1, resets), pair(2, open), service(3, &[1, 2])];
    let mut owner = Owner::with_targets(services, |target| target.grace_period_ms = 3_000);

    for (results, wait_ms, expected) in [
        // The second target is a replica, which has failed its check for long when it is promoted.
        ([true, false], 2 * limits::RECOVERY_GRACE_MS, [Keeps::All; 3]),
        ([false, false], 0, [Keeps::All; 3]),
        ([false, true], 0, [Keeps::Reset, Keeps::Reset, Keeps::All]),
        ([true, false], 0, [Keeps::All; 3]),
        ([false, false], 3_000, [Keeps::Reset, Keeps::All, Keeps::All]),
    ] {
        (1..=3).for_each(|service| owner.set_checks(service, &results));
        owner.run_for_ms(wait_ms);
        let keeps =
            [1, 2, 3].map(|service| owner.member.tables.balancer.keeps(backend(service, 1)));
        assert_eq!(keeps, expected, "{results:?} for {wait_ms} ms");
    }
}

#[test]
fn reset_on_failure_lets_targets_that_failed_together_recover_together() {
    const GRACE_MS: u64 = 4 * limits::RECOVERY_GRACE_MS;
    let resets = ServicePolicy { reset_on_failure: true, ..<_>::default() };
    let open = ServicePolicy { fail_open: Some(true), ..resets };
    let services = vec![pair(1, resets), pair(2, open)];
    let mut owner = Owner::with_targets(services, |target| target.grace_period_ms = GRACE_MS);

    for (results, wait_ms, expected) in [
        ([false, false], 0, [Keeps::All; 2]),
        ([true, false], 1_000, [Keeps::All; 2]),
        ([true, true], 0, [Keeps::All; 2]),
        // The recovery has ended the wait.
        ([true, false], 0, [Keeps::Reset; 2]),
        ([false, false], GRACE_MS, [Keeps::Reset, Keeps::All]),
        ([true, false], 0, [Keeps::Reset, Keeps::All]),
        ([true, false], limits::RECOVERY_GRACE_MS, [Keeps::Reset; 2]),
    ] {
        (1..=2).for_each(|service| owner.set_checks(service, &results));
        owner.run_for_ms(wait_ms);

        let keeps = [1, 2].map(|service| owner.member.tables.balancer.keeps(backend(service, 2)));
        assert_eq!(keeps, expected, "{results:?} for {wait_ms} ms");
    }
}

#[test]
fn failure_of_a_drained_target_is_one_notice_until_it_is_undrained() {
    let mut owner = Owner::new(vec![service(1, &[1, 2]), service(2, &[1, 2])]);
    owner.drain(["s1", "t1"], true, None);
    (1..=2).for_each(|service| owner.set_checks(service, &[false, true]));
    assert_eq!(owner.problems(), ["target t1 fails the health check of service s2"]);
    let notice = "target t1 fails the health check of service s1 (the target is drained)";
    assert_eq!(owner.notices(), [notice]);

    owner.send_event(TargetId(1), TargetEvent::Joined);
    owner.run_for_ms(1_000);
    owner.drain_whole("t1", true);
    owner.send_event(TargetId(1), TargetEvent::Left);
    owner.send_event(TargetId(1), TargetEvent::Checked { serves: false });
    assert_eq!(owner.problems(), [""; 0]);
    assert_eq!(owner.notices(), ["target t1 fails its health check (the target is drained)"]);

    owner.drain_whole("t1", false);
    assert_eq!(owner.problems().len(), 3, "{:?}", owner.problems());
}

#[test]
fn service_list_has_the_latest_reason_only_while_a_check_fails() {
    let mut owner = Owner::new(vec![service(1, &[1])]);
    let shown = |owner: &mut Owner| {
        owner.page(ServiceListRequest::default()).services[1].targets[0].failure.clone()
    };

    for target in [backend(1, 1), TargetId(1)] {
        for reason in ["status 503", "timed out"] {
            owner.member.handle(owner.now, Input::CheckFailure { target, reason: reason.into() });
            owner.send_event(target, TargetEvent::Checked { serves: false });
            assert_eq!(shown(&mut owner).as_deref(), Some(reason));
        }
        owner.send_event(target, TargetEvent::Checked { serves: true });
        assert_eq!(shown(&mut owner), None);
    }
}

#[test]
fn drain_of_a_server_ends_when_it_is_removed_together_with_its_service() {
    let mut owner = Owner::new(vec![service(1, &[1, 2])]);
    owner.drain_whole("t1", true);
    owner.drain_whole("t2", true);

    owner.configure(owner.member.cx.config.targets()[1..].to_vec(), Vec::new());
    assert_eq!(owner.member.state().draining().collect::<Vec<_>>(), [TargetId(2)]);
}

/// Returns the consent to a drain of a service's last healthy target.
fn emptying() -> Vec<String> {
    vec![holdfast_api::FindingCode::ServiceEmptied.name().to_owned()]
}
