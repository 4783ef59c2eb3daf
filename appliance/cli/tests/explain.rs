//! Tests of the text and JSON output of `holdfast explain`.

use super::*;
use holdfast_api::{ExplainRequest, Explanation, Journey, Step};

fn step(what: &str, found: &str) -> Step {
    Step { what: what.into(), found: found.into() }
}

fn explanation() -> Explanation {
    let to_target = Journey {
        steps: vec![
            step("policy", "10.77.0.0/16 <> 198.51.100.100"),
            step("target", "web2: its row would be web1's, but that one drains"),
        ],
        outcome: "Packets go to web2.".into(),
        whole_max: 1_500,
        ..Journey::default()
    };
    let to_peer = Journey {
        steps: vec![step("numbers", "12 packets sent; 4084 numbers left")],
        outcome: "Packets go to peer 203.0.113.9.".into(),
        whole_max: 1_446,
        ..Journey::default()
    };
    Explanation {
        protocol: "tcp".into(),
        source: "10.77.0.5:40000".into(),
        destination: "198.51.100.100:443".into(),
        worker: 1,
        child_sa: Some(samples::child_sa(1)),
        row: Some(4_711),
        target: "web2".into(),
        to_target: Some(to_target),
        to_peer: Some(to_peer),
        ..Explanation::default()
    }
}

fn explain(explanation: Explanation, words: &[&str]) -> (Ran, Option<RequestKind>) {
    against(ResponseKind::Explain(Box::new(explanation)), words)
}

#[test]
fn explain_command_prints_both_directions_of_a_delivered_flow() {
    let words = ["explain", "tcp", "10.77.0.5:40000", "198.51.100.100:443", "--length", "1400"];
    let (ran, asked) = explain(explanation(), &words);
    assert_eq!(
        asked,
        Some(RequestKind::Explain(ExplainRequest {
            protocol: 6,
            source: "10.77.0.5".into(),
            source_port: Some(40_000),
            destination: "198.51.100.100".into(),
            destination_port: Some(443),
            length: 1_400,
        }))
    );
    assert_eq!(ran.exit, Exit::Ok);
    assert_eq!(
        ran.out,
        "\
tcp 10.77.0.5:40000 > 198.51.100.100:443, worker 1

To the target
  selectors  10.77.0.0/16 <> 198.51.100.100
  target     web2: its row would be web1's, but that one drains
  => Packets go to web2.

Back to the peer
  sequence  12 packets sent; 4084 numbers left
  => Packets go to peer 203.0.113.9.
"
    );
}

#[test]
fn explain_says_that_a_direct_client_is_not_a_peer() {
    let direct = Explanation { direct: true, child_sa: None, ..explanation() };
    let ran = explain(direct, &["explain", "10.0.1.50"]).0;

    assert_eq!(ran.exit, Exit::Ok);
    assert!(ran.out.contains("\nFrom a direct client to the target\n"), "{}", ran.out);
    assert!(ran.out.contains("\nBack to the client\n"), "{}", ran.out);
}

#[test]
fn explain_prints_the_reason_and_fix_for_a_dropped_flow() {
    let dropped = Journey {
        drop_reason: "no_policy".into(),
        outcome: "No outbound policy takes the packet, so it must not leave.".into(),
        next_action: "see `holdfast sa list --wide`: is the peer connected, with selectors?".into(),
        ..Journey::default()
    };
    let stuck = || Explanation { to_peer: Some(dropped.clone()), ..explanation() };
    let ran = explain(stuck(), &["explain", "10.77.0.5"]).0;
    assert_eq!(ran.exit, Exit::Degraded);
    assert_fits_width(&ran.out);
    assert!(
        ran.out.contains("  => Dropped with reason no_policy. No outbound policy"),
        "{}",
        ran.out
    );
    assert!(ran.out.contains("NEXT ACTION: see `holdfast sa list --wide`"), "{}", ran.out);

    let json = explain(stuck(), &["explain", "10.77.0.5", "--json"]).0.json();
    assert_eq!(json["to_peer"]["drop_reason"], "no_policy");
    assert_eq!(json["child_sa"]["inbound_spi"], "c0de0001");
    assert_eq!((&json["row"], &json["target"]), (&4_711.into(), &"web2".into()));
}

#[test]
fn explain_rejects_an_invalid_flow_as_a_usage_error() {
    let ran = holdfast(&["explain", "tpc", "10.77.0.5"]);
    assert_eq!(ran.exit, Exit::Usage);
    assert!(ran.stderr.contains("tcp?"), "{}", ran.stderr);
    assert!(ran.stderr.contains("write the flow like this: holdfast explain tcp"));
    assert_eq!(holdfast(&["explain"]).exit, Exit::Usage);
}
