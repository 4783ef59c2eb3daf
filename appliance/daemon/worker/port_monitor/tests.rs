//! Tests of a port's thread with a driver that blocks and refuses.

use super::*;
use std::sync::mpsc::{Receiver, Sender, channel};

/// A port that blocks until the test supplies its link state, and reports each change of its filters.
struct Mock {
    links: Receiver<bool>,
    filters: Sender<bool>,
}

fn mock() -> (Mock, Sender<bool>, Receiver<bool>) {
    let ((answer, links), (filters, changes)) = (channel(), channel());
    (Mock { links, filters }, answer, changes)
}

impl PortControl for Mock {
    fn review_links(&mut self, _: Nanos) -> LinkState {
        LinkState { is_up: self.links.recv().unwrap_or(false), ..LinkState::default() }
    }

    fn statistics(&self) -> Option<PortStatistics> {
        Some(PortStatistics { rx_missed: 7, ..PortStatistics::default() })
    }

    fn has_stopped_ring(&mut self) -> Option<bool> {
        None
    }

    /// Refuses each change at first.
    fn set_owner(&mut self, is_owner: bool, is_retry: bool) -> bool {
        self.filters.send(is_owner).unwrap();
        is_retry
    }

    fn advance_steering(&mut self, _: Option<CleartextSteering>) {}

    fn reopen(&mut self, _: ResetScope) {}
}

#[test]
fn ports_have_the_virtual_mac_addresses_only_during_and_shortly_after_the_lease() {
    let ((port, _, changes), lease) = (mock(), LeaseCell::new());
    let mut state = MonitorState::new(port, lease.clone());
    let mut change_at = |ms| {
        state.follow_lease(Nanos::from_ms(ms));
        changes.try_recv().ok()
    };
    assert_eq!(change_at(10), None);
    lease.set(Nanos::from_ms(100));
    let expected = [Some(true), None, None, Some(false), None];
    assert_eq!([20, 90, 330, 350, 360].map(&mut change_at), expected);
    lease.set(Nanos::from_ms(9_000));
    let retried_once = [Some(true), None, Some(true), None];
    assert_eq!([2_000, 2_990, 3_000, 5_000].map(change_at), retried_once);

    state.reopen(ResetScope::All);
    state.follow_lease(Nanos::from_ms(5_010));
    assert_eq!(changes.try_recv(), Ok(true), "a reset has removed the filters");
}

#[test]
fn the_controller_reads_the_last_link_state_while_a_driver_blocks() {
    let (port, answer, _changes) = mock();
    let (woken, wakes) = channel();
    answer.send(true).unwrap();
    let wake = Arc::new(move || woken.send(()).unwrap());
    let mut monitor = PortMonitor::start(port, LeaseCell::new(), wake).unwrap();
    // The monitor thread is blocked in the driver, but the controller is not.
    monitor.update();
    assert!(monitor.last().link.is_up);
    assert_eq!(monitor.last().statistics.rx_missed, 7);

    answer.send(false).unwrap();
    wakes.recv().unwrap();
    monitor.update();
    assert!(!monitor.last().link.is_up, "a change wakes the controller");

    answer.send(true).unwrap();
    wakes.recv().unwrap();
    monitor.reopen(ResetScope::Requested);
    monitor.update();
    assert!(monitor.is_reopening(), "an earlier snapshot does not end the repair");

    drop(answer);
    while monitor.is_reopening() {
        wakes.recv().unwrap();
        monitor.update();
    }
}
