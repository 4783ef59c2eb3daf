//! The text output of `holdfast explain`, with one paragraph per direction.

use super::Width;
use super::text::{clean, columns, wrap};
use holdfast_api::{Explanation, Journey};

/// Renders a flow, the processing steps of its packets, and the outcome in each direction.
pub(in crate::cli) fn explanation(flow: &Explanation, width: Width) -> String {
    let mut text = format!(
        "{} {} > {}, worker {}\n",
        clean(&flow.protocol),
        clean(&flow.source),
        clean(&flow.destination),
        flow.worker
    );
    for (title, journey) in
        [("To the target", &flow.to_target), ("Back to the peer", &flow.to_peer)]
    {
        if let Some(journey) = journey {
            text.push_str(&format!("\n{title}\n{}", self::journey(journey, width)));
        }
    }
    text
}

fn journey(journey: &Journey, width: Width) -> String {
    let names = journey.steps.iter().map(|step| columns(label(&step.what))).max().unwrap_or(0);
    let indent = names.saturating_add(4);
    let mut text = String::new();
    for step in &journey.steps {
        let name = clean(label(&step.what));
        text.push_str(&format!("  {name:<names$}  {}\n", sentence(&step.found, indent, width)));
    }
    let outcome = sentence(&journey.outcome, 5, width);
    match journey.drop_reason.as_str() {
        "" => text.push_str(&format!("  => {outcome}\n")),
        reason => {
            let outcome =
                sentence(&format!("Dropped with reason {reason}. {}", journey.outcome), 5, width);
            text.push_str(&format!("  => {outcome}\n"));
            let next_action = sentence(&journey.next_action, 18, width);
            text.push_str(&format!("     NEXT ACTION: {next_action}\n"));
        }
    }
    text
}

/// Returns the label of a step in text output. The JSON keeps the released names.
fn label(step: &str) -> &str {
    match step {
        "policy" => "selectors",
        "numbers" => "sequence",
        "row" => "hash",
        "way" => "delivery",
        "length" => "size",
        other => other,
    }
}

/// Wraps text that starts at column `indent`, without truncating it.
fn sentence(text: &str, indent: usize, width: Width) -> String {
    wrap(&clean(text), width.room(indent), usize::MAX).join(&format!("\n{:indent$}", ""))
}
