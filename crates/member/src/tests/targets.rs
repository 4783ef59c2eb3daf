//! Operator commands that drain load-balancing targets.

use super::{config, next_moment};
use crate::limits::OPERATOR_PENDING_MAX;
use crate::{Delivery, Input, Member, OperatorReply, OperatorRequest, Output, TargetConfig};
use holdfast_cluster::TargetId;
use holdfast_packet::Nanos;
use holdfast_replica::Recovered;
use std::net::Ipv4Addr;

const TARGET: TargetId = TargetId(1);

/// Completes a member's pending disk writes, and returns its replies to operator commands.
fn finish_writes(member: &mut Member, now: Nanos) -> Vec<(u64, OperatorReply)> {
    let mut replies = Vec::new();
    while let Some(output) = member.poll_output() {
        match output {
            Output::Persist(batch) => member.handle(now, Input::Persisted(batch.number)),
            Output::Operator { id, reply } => replies.push((id, reply)),
            _ => {}
        }
    }
    replies
}

#[test]
fn target_drain_refused_for_too_many_pending_changes_does_not_take_effect() {
    let mut config = config();
    config.traffic.as_mut().unwrap().targets.push(TargetConfig {
        in_default_service: true,
        id: TARGET,
        name: "web".into(),
        address: Ipv4Addr::new(192, 0, 2, 11).into(),
        behind: None,
        weight: 1,
        delivery: Delivery::Clear,
        follows_load: false,
        grace_period_ms: 0,
        member: None,
        check: None,
        slow_start_ms: 0,
    });
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(config, Recovered::default(), [3; 32], now).unwrap();
    while !member.is_active_owner(now) {
        now = next_moment(&member, now);
        member.handle_timeout(now);
        finish_writes(&mut member, now);
    }

    // No write completes meanwhile, so all changes stay pending. Only the last one drains.
    let last = OPERATOR_PENDING_MAX as u64;
    for id in 0..=last {
        let request = OperatorRequest::target_set("web", id == last);
        member.handle(now, Input::Operator { id, request });
    }

    let replies = finish_writes(&mut member, now);
    assert_eq!(replies.len(), OPERATOR_PENDING_MAX + 1);
    for (id, reply) in replies {
        match reply {
            OperatorReply::Refused(failure) => assert!(id == last && failure.is_temporary()),
            reply => assert!(id < last && matches!(reply, OperatorReply::Done(_)), "{reply:?}"),
        }
    }
    assert!(!member.state().is_draining(TARGET));
}
