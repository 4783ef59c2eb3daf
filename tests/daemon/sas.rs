//! Orders about security associations, and lists as scripts and people at a terminal read them.

use super::{Cluster, TOOL, others};
use std::process::{Command, Stdio};

#[test]
fn who_closes_sas_is_told_whom_to_ask_and_what_there_is() {
    let cluster = Cluster::started(87);
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    let words = ["sa", "close", "--connection", "road"];
    let (code, said) = cluster.tool(others(owner)[0], &words);
    assert_eq!(code, Some(4), "{said}");
    assert!(said.contains(&format!("run the command on member {owner}")), "{said}");
    let (code, said) = cluster.wait("an answer of the owner", || {
        // 3: it has just taken the address.
        Some(cluster.tool(owner, &words)).filter(|(code, _)| *code != Some(3))
    });
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("no established SA with connection road"), "{said}");
    assert!(said.contains("NEXT ACTION"), "{said}");
}

#[test]
fn a_list_in_a_pipe_has_every_column_and_is_watched_until_nobody_reads_it() {
    let cluster = Cluster::started(88);
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    let (_, said) = cluster.tool(owner, &["target", "list"]);
    assert!(said.contains("MAC"), "{said}");

    let mut watching = Command::new(TOOL)
        .arg("--socket")
        .arg(cluster.path(&format!("socket-{owner}")))
        .args(["target", "list", "--json", "--watch", "1"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let output = watching.stdout.take().unwrap();
    let answers = serde_json::Deserializer::from_reader(output).into_iter::<serde_json::Value>();
    for answer in answers.take(2) {
        assert_eq!(answer.unwrap()["targets"][0]["name"], "web1");
    }
    assert_eq!(watching.wait().unwrap().code(), Some(0));
}
