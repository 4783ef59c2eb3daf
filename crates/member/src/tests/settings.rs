//! Plans of configuration changes on a member with many SAs.

use super::*;
use crate::limits::{PLANS_MAX, SWEEP_PAUSE_MS, SWEEP_STEPS};
use crate::{OperatorReply, ReadingPurpose, SharedConfig};

#[test]
fn plans_count_many_sas_in_slices_and_are_limited_in_number() {
    const SLICES: usize = 3;
    let mut member = member_of(0..(SLICES * SWEEP_STEPS) as u32);
    let mut now = Nanos::from_secs(1);
    let replies = |member: &mut Member| {
        let outputs = std::iter::from_fn(|| member.poll_output());
        let replies = outputs.filter_map(|output| match output {
            Output::Operator { id, reply } => Some((id, reply)),
            _ => None,
        });
        replies.collect::<Vec<_>>()
    };
    for operator in 0..=PLANS_MAX as u64 {
        member.begin_plan(operator, &[], false);
    }
    let refused = replies(&mut member);
    assert!(matches!(&refused[..], [(_, OperatorReply::Refused(it))] if it.is_temporary()));

    let without_connections = SharedConfig {
        credentials: Vec::new(),
        connections: Vec::new(),
        connection_digests: None,
        users: Default::default(),
        radius: Vec::new(),
        targets: Vec::new(),
        tunnel: Default::default(),
        succession: Default::default(),
        at_next_start: Vec::new(),
    };
    let purpose = ReadingPurpose::Plan { operator: 0 };
    member.handle(now, Input::SettingsRead { purpose, outcome: Ok(Box::new(without_connections)) });
    let mut slices = 1;
    let plan = loop {
        if let Some((0, OperatorReply::SettingsPlan(plan))) = replies(&mut member).pop() {
            break plan;
        }
        slices += 1;
        assert!(slices < 100, "the plan is never answered");
        now = now.plus_ms(SWEEP_PAUSE_MS);
        member.handle_timeout(now);
    };
    assert!(slices >= SLICES, "{slices} slices");
    assert_eq!(plan.ends.get("peers"), Some(&(SLICES * SWEEP_STEPS, 0)));
}
