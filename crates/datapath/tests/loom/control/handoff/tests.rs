//! Models of the doorbell: no packet may stay in a ring while its receiver sees no signal.

use super::{Handoff, Kind, Taken};
use crate::sync::remove_fences;
use crate::{check, spawn};

fn send(sender: &mut Handoff<u32>, packet: u32) {
    sender.give(0, Kind::Esp, 1, packet, None);
    assert_eq!(sender.flush().packets, 1);
}

fn poll(receiver: &mut Handoff<u32>) -> Vec<u32> {
    let mut taken = Taken::new();
    if !receiver.is_empty() {
        receiver.take(&mut taken);
    }
    taken.drain(..).map(|packet| packet.buf).collect()
}

/// Lets each of `senders` workers send a packet while the receiver clears the first sender's signal.
fn send_while_clearing(senders: u32, prepare_sender: fn(), prepare_receiver: fn()) {
    let mut mesh = Handoff::mesh(1 + senders);
    let mut receiver = mesh.remove(0);
    send(&mut mesh[0], 0);
    let mut received = poll(&mut receiver);
    let threads = Vec::from_iter((1..).zip(mesh).map(|(packet, mut sender)| {
        spawn(move || {
            prepare_sender();
            send(&mut sender, packet);
        })
    }));
    prepare_receiver();
    received.extend(poll(&mut receiver));
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    received.extend(poll(&mut receiver));
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..=senders), "a packet is stranded");
}

#[test]
fn handoff_strands_no_packet_while_the_receiver_clears_a_signal() {
    check(|| send_while_clearing(1, || (), || ()));
    check(|| send_while_clearing(2, || (), || ()));
}

#[test]
#[should_panic = "a packet is stranded"]
fn handoff_model_detects_a_missing_fence_in_the_sender() {
    check(|| send_while_clearing(1, remove_fences, || ()));
}

#[test]
#[should_panic = "a packet is stranded"]
fn handoff_model_detects_a_missing_fence_in_the_receiver() {
    check(|| send_while_clearing(1, || (), remove_fences));
}
