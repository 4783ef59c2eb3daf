//! `holdfast explain`: parses a flow, such as `tcp 10.77.0.5:40000 198.51.100.100:443`, and shows
//! how the owner (active node) handles it, with one paragraph per direction.

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::render::{Width, closest, columns, escape, wrap_indented};
use crate::cli::request::{call, unexpected_response};
use clap::Args;
use holdfast_api::{ExplainRequest, Explanation, Journey, RequestKind, ResponseKind, quoted};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

const FORM: &str =
    "write the flow like this: holdfast explain tcp 10.77.0.5:40000 198.51.100.100:443";

/// The IP protocols that can be given by name.
const PROTOCOLS: [(&str, u8); 7] =
    [("icmp", 1), ("tcp", 6), ("udp", 17), ("gre", 47), ("esp", 50), ("ah", 51), ("sctp", 132)];
const TCP: u8 = 6;

/// Words that may appear between the endpoints of a flow on the `holdfast explain` command line and
/// are ignored.
const FILLERS: [&str; 7] = ["->", "<->", "<>", ">", "to", "from", "and"];

#[derive(Debug, Args)]
pub(super) struct ExplainArguments {
    /// The protocol (default tcp) and the flow's two endpoints in either order, each as
    /// `ADDRESS[:PORT]`. The second endpoint defaults to the service address.
    #[arg(value_name = "FLOW", required = true, num_args = 1..)]
    words: Vec<String>,
    /// Check a packet of this size, including its IP header, for example to find MTU problems.
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u16).range(28..))]
    length: Option<u16>,
}

impl ExplainArguments {
    /// Parses the flow given to `holdfast explain`, and builds the request for the owner (active
    /// node).
    fn request(&self) -> Result<RequestKind, Fault> {
        let flow =
            Flow::parse(&self.words.join(" ")).map_err(|message| Fault::usage(message, FORM))?;
        let port = |end: &End| end.port.map(u32::from);
        Ok(RequestKind::Explain(ExplainRequest {
            protocol: flow.protocol.into(),
            source: flow.one.address.to_string(),
            source_port: port(&flow.one),
            destination: flow.other.map(|end| end.address.to_string()).unwrap_or_default(),
            destination_port: flow.other.as_ref().and_then(port),
            length: self.length.unwrap_or(0).into(),
        }))
    }
}

/// Runs `holdfast explain`, which shows how the gateway would process a flow's packets. The exit
/// code says whether its packets arrive in both directions.
pub(super) fn run(socket: &Path, arguments: &ExplainArguments, width: Width) -> Outcome {
    let ResponseKind::Explain(flow) = call(socket, arguments.request()?)? else {
        return Err(unexpected_response());
    };
    let arrives = flow.to_target.iter().chain(&flow.to_peer).all(|it| it.drop_reason.is_empty());
    Ok(Answer::new(explanation(&flow, width), &flow)?.degraded_unless(arrives))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct End {
    address: IpAddr,
    port: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Flow {
    protocol: u8,
    one: End,
    other: Option<End>,
}

impl Flow {
    fn parse(text: &str) -> Result<Self, String> {
        let (mut protocol, mut ends) = (None, Vec::new());
        for word in text.split([' ', ',']).filter(|word| !word.is_empty()) {
            if FILLERS.contains(&word) {
                continue;
            }
            if word.starts_with(|first: char| first.is_ascii_digit() || first == '[')
                && word.parse::<u8>().is_err()
                || word.contains(':')
            {
                ends.push(end(word)?);
            } else if protocol.replace(self::protocol(word)?).is_some() {
                return Err(format!(
                    "a flow has only one protocol, but {word} is a second protocol"
                ));
            }
        }
        let protocol = protocol.unwrap_or(TCP);
        match ends.as_slice() {
            [] => Err("the flow needs at least one IP address".to_owned()),
            [one] => Ok(Self { protocol, one: *one, other: None }),
            [one, other] => Ok(Self { protocol, one: *one, other: Some(*other) }),
            [_, _, third, ..] => Err(format!(
                "a flow has only two endpoints, but {} is a third address",
                third.address
            )),
        }
    }
}

fn end(word: &str) -> Result<End, String> {
    let bare = word.trim_start_matches('[').trim_end_matches(']');
    if let Ok(address) = bare.parse() {
        return Ok(End { address, port: None });
    }
    if let Ok(socket) = word.parse::<SocketAddr>() {
        return Ok(End { address: socket.ip(), port: Some(socket.port()) });
    }
    match word.rsplit_once(':') {
        Some((address, port)) if address.parse::<IpAddr>().is_ok() => {
            Err(format!("{} is not a port number from 0 to 65535", quoted(&port)))
        }
        _ => Err(format!("{} is not an IP address or ADDRESS:PORT", quoted(&word))),
    }
}

/// Parses an IP protocol given by name or number.
pub(super) fn protocol(word: &str) -> Result<u8, String> {
    let name = word.to_ascii_lowercase();
    if let Some((_, number)) = PROTOCOLS.iter().find(|(known, _)| *known == name) {
        return Ok(*number);
    }
    name.parse().map_err(|_| {
        let names = PROTOCOLS.iter().map(|(known, _)| *known);
        let hint = closest(&name, names)
            .map(|known| format!("; did you mean {known}?"))
            .unwrap_or_default();
        format!("{} is neither a protocol nor an address{hint}", quoted(&word))
    })
}

/// Renders a flow, the processing steps of its packets, and the outcome in each direction.
fn explanation(flow: &Explanation, width: Width) -> String {
    let mut text = format!(
        "{} {} > {}, worker {}\n",
        escape(&flow.protocol),
        escape(&flow.source),
        escape(&flow.destination),
        flow.worker
    );
    let [to_target, back] = match flow.direct {
        true => ["From a direct client to the target", "Back to the client"],
        false => ["To the target", "Back to the peer"],
    };
    for (title, journey) in [(to_target, &flow.to_target), (back, &flow.to_peer)] {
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
        let name = escape(label(&step.what));
        text.push_str(&format!(
            "  {name:<names$}  {}\n",
            wrap_indented(&step.found, indent, width)
        ));
    }
    let outcome = wrap_indented(&journey.outcome, 5, width);
    match journey.drop_reason.as_str() {
        "" => text.push_str(&format!("  => {outcome}\n")),
        reason => {
            let outcome = wrap_indented(
                &format!("Dropped with reason {reason}. {}", journey.outcome),
                5,
                width,
            );
            text.push_str(&format!("  => {outcome}\n"));
            let next_action = wrap_indented(&journey.next_action, 18, width);
            text.push_str(&format!("     NEXT ACTION: {next_action}\n"));
        }
    }
    text
}

/// Returns the label of a packet processing step in the text of `holdfast explain`. The JSON keeps
/// its original names for compatibility.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn end_of(text: &str) -> End {
        end(text).unwrap()
    }

    #[test]
    fn explain_command_parses_a_flow_in_all_common_notations() {
        let flow = Flow {
            protocol: 6,
            one: end_of("10.77.0.5:40000"),
            other: Some(end_of("198.51.100.100:443")),
        };
        for text in [
            "tcp 10.77.0.5:40000 198.51.100.100:443",
            "10.77.0.5:40000 198.51.100.100:443",
            "TCP 10.77.0.5:40000 -> 198.51.100.100:443",
            "10.77.0.5:40000, 198.51.100.100:443 tcp",
            "6 10.77.0.5:40000 to 198.51.100.100:443",
        ] {
            assert_eq!(Flow::parse(text), Ok(flow), "{text}");
        }
        let ping = Flow { protocol: 1, one: end_of("10.77.0.5"), other: None };
        assert_eq!(Flow::parse("icmp 10.77.0.5"), Ok(ping));
        let six = Flow::parse("udp [2001:db8::1]:53 2001:db8::2").unwrap();
        assert_eq!((six.one.port, six.other.unwrap().port), (Some(53), None));
    }

    #[test]
    fn explain_command_gives_a_specific_error_for_an_invalid_flow() {
        for (text, message) in [
            ("tpc 10.77.0.5", "\"tpc\" is neither a protocol nor an address; did you mean tcp?"),
            ("tcp", "the flow needs at least one IP address"),
            ("10.77.0.5:99999", "\"99999\" is not a port number from 0 to 65535"),
            ("10.77.0.500", "\"10.77.0.500\" is not an IP address or ADDRESS:PORT"),
            ("tcp udp 10.77.0.5", "a flow has only one protocol, but udp is a second protocol"),
            (
                "10.0.0.1 10.0.0.2 10.0.0.3",
                "a flow has only two endpoints, but 10.0.0.3 is a third address",
            ),
        ] {
            assert_eq!(Flow::parse(text), Err(message.to_owned()));
        }
    }
}
