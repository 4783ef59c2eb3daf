use super::*;
use crate::common::transport::lane_watch::LASTING_CHECKS;

struct Watcher {
    poll: Poll,
    transport: RedundantTransport,
    lent: Vec<LentChannel>,
}

impl Watcher {
    fn turn(&mut self) {
        let mut events = Events::with_capacity(64);
        self.poll.poll(&mut events, Some(Duration::from_millis(1))).unwrap();
        events.iter().for_each(|event| self.transport.handle_event(clock::now(), event.token()));
        self.transport.handle_timeout(clock::now());
        self.lent.extend(self.transport.poll_lent());
        while let Some(event) = self.transport.poll_event() {
            assert!(!matches!(event, TransportEvent::Message { .. }), "{event:?}");
        }
        self.transport.check_lanes(clock::now());
    }

    fn connect_to(&mut self, others: &[(u64, SocketAddr)]) {
        self.transport.set_members([candidates(others), Candidates::new()], BTreeSet::new());
    }
}

/// Runs the members until each has had its `expected` faults for longer than a new fault would take.
fn settle(members: &mut [Watcher], expected: &[&[LaneFault]]) {
    let (start, mut checks) = (clock::now(), 0);
    while checks < 3 * LASTING_CHECKS {
        members.iter_mut().for_each(Watcher::turn);
        let faults: Vec<_> = members.iter().map(|it| it.transport.lane_faults()).collect();
        checks = if faults == expected { checks + 1 } else { 0 };
        assert!(clock::now().ms_since(start) < TIMEOUT_MS, "{faults:?}");
    }
}

#[test]
fn failed_lane_between_two_running_members_is_named_by_the_third() {
    let dir = create_ca(&[1, 2, 3]);
    let [one, two, three] = [1, 2, 3].map(|id| (id, free_address()));
    let mut members = Vec::from([one, two, three].map(|(id, address)| {
        let poll = Poll::new().unwrap();
        let (keys, registry) = (credentials(dir.path(), id), poll.registry().try_clone().unwrap());
        let transport = RedundantTransport::new(id, address, None, keys, registry, 0).unwrap();
        Watcher { poll, transport, lent: Vec::new() }
    }));
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    members[0].connect_to(&[two, three]);
    members[1].connect_to(&[one, (3, mute.local_addr().unwrap())]);
    members[2].connect_to(&[one, two]);

    // Member 2 itself reports member 3 as not connected.
    let fault = [LaneFault::Between(2, 3)];
    settle(&mut members, &[&fault, &[], &fault]);

    members[1].connect_to(&[one, three]);
    settle(&mut members, &[&[], &[], &[]]);

    // A stopped member is not a fault of the lanes.
    members.pop();
    settle(&mut members, &[&[], &[]]);
}
