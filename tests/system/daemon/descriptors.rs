//! Tests of a daemon that has reached its limit on open files.

use super::*;

#[test]
fn member_without_free_file_descriptors_keeps_answering_status_requests() {
    let mut cluster = Cluster::new(91);
    cluster.start(1);
    // This client stays connected, so that its descriptor does not become free later.
    let connect = || Client::connect(&cluster.path("socket-1"), TIMEOUT).ok();
    let _client = cluster.wait("a first answer", || {
        let mut client = connect()?;
        client.call(RequestKind::Status(StatusRequest {})).is_ok().then_some(client)
    });
    let daemon = cluster.daemons[0].as_ref().unwrap();
    let is_open =
        |number: &u64| fs::read_link(format!("/proc/{}/fd/{number}", daemon.id())).is_ok();
    let first_free = (0..u64::MAX).find(|number| !is_open(number));
    let limit = Rlimit { current: first_free, maximum: first_free };
    prlimit(Some(Pid::from_child(daemon)), Resource::Nofile, limit).unwrap();
    for _ in 0..10 {
        let answer = cluster.ask(1, RequestKind::Status(StatusRequest {}));
        assert!(matches!(answer, Some(ResponseKind::Status(_))), "{answer:?}");
    }
}
