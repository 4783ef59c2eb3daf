//! Reads the output of `nft --json list ruleset`; see libnftables-json(5).

use super::{Action, Chain, Condition, Field, Rule};
use serde_json::Value;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn parse(json: &str) -> serde_json::Result<Vec<Chain>> {
    let ruleset: Value = serde_json::from_str(json)?;
    let table = |it: &Value| format!("{} {}", text(&it["family"]), text(&it["table"]));
    let mut chains: Vec<Chain> = Vec::new();
    for object in items(&ruleset["nftables"]) {
        let (chain, rule) = (&object["chain"], &object["rule"]);
        if ["ip", "inet", "netdev"].contains(&text(&chain["family"])) {
            chains.push(Chain {
                tool: "nft",
                table: table(chain),
                name: text(&chain["name"]).to_owned(),
                hook: text(&chain["hook"]).to_owned(),
                devices: chain.get("dev").map(values).unwrap_or_default(),
                drops_by_default: chain["policy"] == "drop",
                rules: Vec::new(),
            });
        } else if let Some(chain) =
            chains.iter_mut().find(|it| rule["chain"] == it.name && table(rule) == it.table)
        {
            add_rules(items(&rule["expr"]), &mut chain.rules);
        }
    }
    Ok(chains)
}

/// Adds one rule for these statements, or one for each element of a verdict map.
fn add_rules(statements: &[Value], rules: &mut Vec<Rule>) {
    let mut conditions = Vec::new();
    for statement in statements {
        if let Some(action) = action(statement) {
            return rules.push(Rule { conditions, action });
        } else if let Some(it) = statement.get("match") {
            conditions.extend(comparison(&it["left"], text(&it["op"]), &it["right"]));
        } else if let Some(map) = statement.get("vmap") {
            let mut add = |key: &Value, action| {
                let conditions = [conditions.clone(), comparison(&map["key"], "==", key)].concat();
                rules.push(Rule { conditions, action });
            };
            // A named map may accept anything.
            if map["data"].is_string() {
                add(&map["data"], Action::Accept);
            }
            let elements = items(&map["data"]["set"]).iter();
            elements
                .filter_map(|it| Some((&it[0], action(&it[1])?)))
                .for_each(|it| add(it.0, it.1));
        } else if statement.get("counter").or(statement.get("log")).is_none() {
            conditions.push(Condition::new(Field::Unknown, ""));
        }
    }
}

fn action(statement: &Value) -> Option<Action> {
    let (verb, details) = statement.as_object()?.iter().next()?;
    Some(match verb.as_str() {
        "accept" | "queue" => Action::Accept,
        "drop" | "reject" => Action::Drop,
        "return" => Action::Return,
        "jump" => Action::Jump(text(&details["target"]).to_owned()),
        "goto" => Action::Goto(text(&details["target"]).to_owned()),
        "dnat" | "redirect" => Action::Redirect,
        _ => return None,
    })
}

fn comparison(left: &Value, operator: &str, right: &Value) -> Vec<Condition> {
    let header = text(&left["payload"]["protocol"]);
    let keys = [&left["payload"]["field"], &left["meta"]["key"], &left["ct"]["key"]];
    let field = match keys.map(text) {
        _ if !["==", "!=", "in"].contains(&operator) => Field::Unknown,
        [_, "iif" | "iifname", _] => Field::Interface,
        [_, "nfproto", _] => Field::Family,
        ["protocol", ..] | [_, "l4proto", _] => Field::Protocol,
        ["saddr", ..] => Field::Source,
        ["daddr", ..] => Field::Destination,
        ["dport", ..] => Field::Port,
        [.., "state" | "status"] => Field::State,
        _ => Field::Unknown,
    };
    // A test of a header's field implies that the packet has this header.
    let implied = match header {
        "" | "ip" | "th" | "ether" => None,
        _ => Some(Condition::new(Field::Protocol, header)),
    };
    let own = Condition { field, values: values(right), is_negated: operator == "!=" };
    implied.into_iter().chain([own]).collect()
}

fn values(value: &Value) -> Vec<String> {
    if let Some(all) = value.as_array().or(value["set"].as_array()) {
        return all.iter().flat_map(values).collect();
    }
    vec![match (value, value.get("range"), value.get("prefix")) {
        (_, Some(range), _) => values(range).join("-"),
        (_, _, Some(prefix)) => format!("{}/{}", text(&prefix["addr"]), prefix["len"]),
        (Value::String(word), ..) => word.clone(),
        (Value::Number(number), ..) => number.to_string(),
        // Anything else is as unknown as a named set.
        _ => "@".to_owned(),
    }]
}
