//! Reads the output of `iptables-save`.

use super::{Action, Chain, Condition, Field, Rule};

pub(super) fn parse(tool: &'static str, text: &str) -> Vec<Chain> {
    let (mut chains, mut table) = (Vec::<Chain>::new(), "");
    for line in text.lines() {
        // Quoted text is a comment or a log prefix, and may look like options.
        let bare: String = line.replace("\\\"", "").split('"').step_by(2).collect();
        let words: Vec<&str> = bare.split_whitespace().collect();
        match words[..] {
            [_] if line.starts_with('*') => table = line[1..].trim(),
            [name, policy, ..] if name.starts_with(':') => chains.push(Chain {
                tool,
                table: table.to_owned(),
                name: name[1..].to_owned(),
                hook: if policy == "-" { String::new() } else { name[1..].to_lowercase() },
                drops_by_default: policy == "DROP",
                ..Chain::default()
            }),
            ["-A", name, ref options @ ..] => {
                if let Some(chain) = chains.iter_mut().rfind(|it| it.name == name) {
                    chain.rules.extend(rule(options));
                }
            }
            _ => {}
        }
    }
    chains
}

fn rule(words: &[&str]) -> Option<Rule> {
    let mut conditions = Vec::new();
    for (at, option) in words.iter().enumerate().filter(|(_, it)| it.starts_with('-')) {
        let value = *words.get(at + 1)?;
        let field = match *option {
            "-m" | "--comment" => continue,
            "-j" | "-g" => {
                let action = match value {
                    "ACCEPT" | "NFQUEUE" => Action::Accept,
                    "DROP" | "REJECT" => Action::Drop,
                    "RETURN" => Action::Return,
                    "DNAT" | "REDIRECT" => Action::Redirect,
                    _ if *option == "-g" => Action::Goto(value.to_owned()),
                    _ => Action::Jump(value.to_owned()),
                };
                return Some(Rule { conditions, action });
            }
            "-i" => Field::Interface,
            "-p" => Field::Protocol,
            "-s" => Field::Source,
            "-d" => Field::Destination,
            "--dport" | "--dports" => Field::Port,
            "--state" | "--ctstate" => Field::State,
            _ => Field::Unknown,
        };
        let values = value.split(',').map(|it| it.replace(':', "-")).collect();
        conditions.push(Condition { field, values, is_negated: words[..at].ends_with(&["!"]) });
    }
    None
}
