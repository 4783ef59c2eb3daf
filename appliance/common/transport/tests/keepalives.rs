use super::*;
use channel::SILENT_CHECKS_MAX;

#[test]
fn idle_lanes_stay_open_through_keepalives_and_are_reopened_when_those_stop() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b) = pair(dir.path());
    connect(&mut a, &mut b);
    run_until(&mut [&mut a, &mut b], |ends| {
        ends[0].transport.hears(2) && ends[1].transport.hears(1)
    });
    let mut now = clock::now();

    for _ in 0..2 * SILENT_CHECKS_MAX {
        now = now.plus_ms(KEEPALIVE_INTERVAL_MS);
        for end in [&mut a, &mut b] {
            assert!(end.transport.poll_timeout().unwrap() <= now);
            end.transport.handle_timeout(now);
        }

        // The kernel paces its segments in real time, so they can arrive many of these seconds later.
        run_until(&mut [&mut a, &mut b], |ends| {
            ends.iter().all(|end| end.transport.incoming.heard() == LANES.len())
        });
    }
    assert_eq!(b.events, [TransportEvent::Up(1)], "a keepalive is not a message");

    // The sender's kernel keeps the connections established, as a proxy would.
    for _ in 0..SILENT_CHECKS_MAX {
        now = now.plus_ms(KEEPALIVE_INTERVAL_MS);
        b.transport.handle_timeout(now);
    }
    assert_eq!(b.transport.incoming.certificates().count(), 0);
    run_until(&mut [&mut a, &mut b], |ends| ends[1].transport.hears(1));
}

#[test]
fn silent_connection_is_closed_only_if_its_release_sends_keepalives() {
    let dir = create_ca(&[1, 2]);
    for (keepalive, remaining) in [(&[][..], 1), (&frame::KEEPALIVE[..], 0)] {
        let address = free_address();
        let mut a = Member::new(1, address, &[], dir.path());
        let client = credentials(dir.path(), 2).client();
        let tls = ClientConnection::new(client, expected_name(1).unwrap()).unwrap();
        let mut other = rustls::StreamOwned::new(tls, connect_from_other_address(1, address));
        let length = (GREETING_BYTES as u32).to_be_bytes();
        other.write_all(&[keepalive, &length, &guardians_greeting(2, 1, 0)].concat()).unwrap();
        run_until(&mut [&mut a], |ends| ends[0].transport.guardians().eq([2]));

        // A pause of the receiver proves nothing, however long it is.
        let later = clock::now().plus_secs(3_600);
        a.transport.handle_timeout(later);
        assert!(a.transport.guardians().eq([2]));

        for second in 1..SILENT_CHECKS_MAX {
            a.transport.handle_timeout(later.plus_secs(second.into()));
        }
        assert_eq!(a.transport.guardians().count(), remaining);
    }
}
