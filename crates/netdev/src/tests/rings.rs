//! Tests of packet rings that have stopped.

use super::*;

#[test]
fn stopped_ring_is_found_and_reopened_without_privileges_but_an_idle_or_unread_ring_is_not() {
    let mut site = Site::new();
    let mut watches: Vec<_> = site.queues.iter().map(|it| it.watch().unwrap()).collect();
    let mut stopped = || watches.iter_mut().map(|it| u8::from(it.is_stopped())).sum::<u8>();
    let frame = site.framed(&datagram(OWN, 4_500));

    for _ in 0..10 {
        site.received();
        assert_eq!(stopped(), 0, "the rings are idle");
    }
    for sent in [frame.clone(), site.framed(&datagram(OWN, 7))] {
        rustix::io::write(&site.wire, &[vec![0; 10], sent].concat()).unwrap();
    }
    site.marker.recv(&mut [0; 64]).unwrap();
    assert!((0..10).all(|_| stopped() == 0), "the workers are late");
    assert_eq!(site.received().len(), 1);

    site.queues.iter_mut().for_each(|queue| queue.ring.wait_at_wrong_slot());
    let verdicts = [(); 5].map(|()| {
        assert!(site.deliver([0; 10], &frame).0.is_empty());
        stopped()
    });
    assert_eq!(verdicts, [0, 0, 0, 1, 1]);

    let privileged = rustix::thread::capabilities(None).unwrap();
    let none = rustix::thread::CapabilitySets { effective: CapabilitySet::empty(), ..privileged };
    rustix::thread::set_capabilities(None, none).unwrap();
    site.queues = Queue::reopen_all(site.queues).unwrap();
    rustix::thread::set_capabilities(None, privileged).unwrap();

    assert_eq!(site.receiver_of(&datagram(OWN, 4_500)), "holdfast");
    assert_eq!(stopped(), 0);
}
