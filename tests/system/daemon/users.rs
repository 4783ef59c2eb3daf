//! Tests of the commands that add, change and remove VPN users in the cluster-wide configuration.

use super::*;

#[test]
fn cli_user_commands_apply_to_all_members_and_never_show_passwords() {
    let cluster = Cluster::started(98);
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    cluster.wait_for_revision(1);
    let file = cluster.path("password");
    let file = file.to_str().unwrap();
    fs::write(file, "hush hush\n").unwrap();
    let words = |verb| ["user", verb, "alice", "--password-file", file];
    let (code, output) = cluster.run_cli(owner, &words("passwd"));
    assert!(code == Some(2) && output.contains("there is no user \"alice\""), "{output}");
    let (code, output) = cluster.run_cli(owner, &words("add"));
    assert_eq!(code, Some(0), "{output}");
    cluster.wait_for_revision(2);
    let (code, output) = cluster.run_cli(owner, &words("add"));
    assert!(code == Some(2) && output.contains("holdfast user passwd"), "{output}");

    let (_, shown) = cluster.run_cli(owner, &["config", "show"]);
    assert!(shown.contains("password_digest") && !shown.contains("hush"), "{shown}");
    let shown = cluster.write_shown(owner);
    let apply = ["config", "apply", shown.to_str().unwrap()];
    for member in 1..=3 {
        assert_eq!(cluster.run_json(member, &apply).unwrap()["changed"], false);
    }

    fs::write(file, "another one\n").unwrap();
    let (code, output) = cluster.run_cli(owner, &words("passwd"));
    assert_eq!(code, Some(0), "{output}");
    cluster.wait_for_revision(3);
    let users = cluster.run_json(owner, &["user", "list"]).unwrap();
    assert_eq!(users["users"][0]["name"], "alice");
    let (code, output) = cluster.run_cli(owner, &["user", "remove", "alice"]);
    assert_eq!(code, Some(0), "{output}");
    cluster.wait_for_revision(4);
    let (_, output) = cluster.run_cli(owner, &["user", "list"]);
    assert!(output.contains("No user is configured."), "{output}");
}

#[test]
fn fifty_parallel_user_add_commands_on_three_members_all_succeed() {
    const USERS: u8 = 50;
    let cluster = &Cluster::started(181);
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    cluster.wait_for_revision(1);
    let file = cluster.path("password");
    let file = file.to_str().unwrap();
    fs::write(file, "hush hush\n").unwrap();
    std::thread::scope(|scope| {
        for number in 0..USERS {
            scope.spawn(move || {
                let words = ["user", "add", &format!("user{number}"), "--password-file", file];
                let (code, output) = cluster.run_cli(1 + number % 3, &words);
                assert_eq!(code, Some(0), "{output}");
            });
        }
    });
    cluster.wait_for_revision(1 + u64::from(USERS));
    let users = cluster.run_json(owner, &["user", "list"]).unwrap();
    assert_eq!(users["users"].as_array().unwrap().len(), usize::from(USERS));

    // A change that expects a revision is not repeated on a later one.
    let shown = cluster.write_shown(owner);
    let apply = ["config", "apply", shown.to_str().unwrap(), "--if-revision", "1"];
    assert_eq!(cluster.run_json(owner, &apply).unwrap()["error"]["code"], "revision_mismatch");
    let failed = &cluster.run_json(owner, &["status"]).unwrap()["failed_requests"];
    let counted = serde_json::json!({ "reason": "revision_mismatch", "count": 1 });
    assert!(failed.as_array().unwrap().contains(&counted), "{failed}");
}
