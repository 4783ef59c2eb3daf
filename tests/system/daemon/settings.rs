//! Tests of changing the cluster-wide configuration, through commands and through the nodes' files.

use super::{Cluster, KEY, others};
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};

impl Cluster {
    /// Runs a command with `--json` against a cluster member and returns the parsed output.
    pub(super) fn run_json(&self, member: u8, words: &[&str]) -> Option<serde_json::Value> {
        let (_, output) = self.run_cli(member, &[words, &["--json"]].concat());
        // Human-readable notes may follow the JSON value.
        serde_json::Deserializer::from_str(&output).into_iter().next()?.ok()
    }

    /// Returns the configuration revision that a member uses and the cluster's current revision.
    fn revisions(&self, member: u8) -> Option<(u64, u64)> {
        let shown = self.run_json(member, &["config", "show"])?;
        Some((shown["used_revision"].as_u64()?, shown["revision"].as_u64()?))
    }

    pub(super) fn wait_for_revision(&self, revision: u64) {
        self.wait(&format!("revision {revision} everywhere"), || {
            let all = (1..=3).all(|member| self.revisions(member) == Some((revision, revision)));
            all.then_some(())
        });
    }

    fn weight(&self, member: u8) -> Option<u64> {
        self.run_json(member, &["target", "list"])?["targets"][0]["weight"].as_u64()
    }

    /// Writes a cluster member's `config show` output, without the human-readable notes, to a file.
    pub(super) fn write_shown(&self, member: u8) -> PathBuf {
        let (_, shown) = self.run_cli(member, &["config", "show"]);
        let lines = shown.lines().filter(|line| !line.starts_with("holdfast: "));
        let file = self.path("shown.toml");
        fs::write(&file, lines.collect::<Vec<_>>().join("\n")).unwrap();
        file
    }

    /// Returns the whole cluster-wide configuration as `config export` writes it, including
    /// secrets.
    fn export(&self, member: u8, name: &str) -> String {
        let file = self.path(name);
        let (code, output) = self.run_cli(member, &["config", "export", file.to_str().unwrap()]);
        assert_eq!(code, Some(0), "{output}");
        fs::read_to_string(file).unwrap()
    }

    /// Installs the files that `cluster new` wrote for `member` in `lab` into this test cluster.
    fn install_generated_files(&self, lab: &Path, member: u8) {
        for entry in fs::read_dir(lab.join(format!("m{member}"))).unwrap() {
            let from = entry.unwrap().path();
            fs::copy(&from, self.path(from.file_name().unwrap().to_str().unwrap())).unwrap();
        }
        // Change only the settings that three members on one machine cannot share.
        let own = format!("data_dir = \"data-{member}\"\nsocket = \"socket-{member}\"");
        let text = fs::read_to_string(self.path("holdfast.toml")).unwrap();
        let text = text.replacen("data_dir = \"/var/lib/holdfast\"", &own, 1);
        let crowded = "[dpdk]\nhugepages = \"off\"\n[cluster]\ntiming = \"relaxed\"\n";
        fs::write(self.config(member), text.replacen("[cluster]\n", crowded, 1)).unwrap();
    }

    fn edit(&self, member: u8, from: &str, to: &str) {
        let text = fs::read_to_string(self.config(member)).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(self.config(member), text.replace(from, to)).unwrap();
    }
}

#[test]
fn commands_and_file_reloads_change_the_configuration_on_all_members() {
    let mut cluster = Cluster::started(95);
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    let [other, third] = others(owner)[..] else { panic!("three members") };
    cluster.wait_for_revision(1);

    let (code, output) = cluster.run_cli(other, &["target", "weight", "web1", "3"]);
    assert_eq!(code, Some(0), "{output}");
    cluster.wait_for_revision(2);
    assert_eq!([1, 2, 3].map(|member| cluster.weight(member)), [Some(3); 3]);

    // The file still has weight 1. That line was not edited, so a reload must not restore it.
    let file = cluster.config(third).display().to_string();
    let (code, output) = cluster.run_cli(third, &["config", "diff", &file]);
    assert_eq!(code, Some(5), "{output}");
    assert!(output.contains("~ target.web1: takes effect now"), "{output}");
    let lease = "[[connection]]\nname = \"new \\\"office\\\"\"\npsk = \"hush-hush-hush\"\n\
                 remote_ts = [\"10.78.0.0/16\"]\n[[target]]";
    cluster.edit(third, "[[target]]", lease);
    cluster.signal(third, Signal::HUP);
    cluster.wait_for_revision(3);
    assert_eq!(cluster.weight(owner), Some(3));
    let (_, shown) = cluster.run_cli(owner, &["config", "show"]);
    assert!(shown.contains("new \"office\"") && shown.contains("psk_digest"), "{shown}");
    assert!(!shown.contains("hush-hush"), "{shown}");

    // The output of `config show` is the current configuration, and can be edited and applied.
    let file = cluster.write_shown(owner);
    let words = ["config", "apply", file.to_str().unwrap()];
    assert_eq!(cluster.run_json(other, &words).unwrap()["changed"], false);
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("weight = 3", "weight = 0")).unwrap();
    let (code, output) = cluster.run_cli(other, &words);
    assert!(code == Some(1) && output.contains("weight"), "{code:?} {output}");

    // A member that starts with its old file takes the cluster's configuration.
    cluster.stop(other);
    cluster.start(other);
    cluster.wait_for_revision(3);
    assert_eq!(cluster.weight(other), Some(3));

    a_damaged_file_is_reported_and_only_a_reload_removes(&mut cluster, third, lease);
    edits_of_own_sections_wait_for_a_restart(&cluster, third);
    bgp_is_added_without_a_restart_and_only_an_export_has_its_passwords(&cluster, other);
}

fn bgp_is_added_without_a_restart_and_only_an_export_has_its_passwords(
    cluster: &Cluster,
    member: u8,
) {
    let added = "\n[bgp]\nasn = 65010\n[[inside_neighbor]]\nname = 'core'\naddress = '192.0.2.1'\n\
        remote_asn = 65000\npassword = 'marlin-1'\n[[connection]]\nname = 'aws'\nremote_id = 'aws'\n\
        psk = 'a key for aws'\nrouting = 'bgp'\nlink = '169.254.10.2/30'\nremote_asn = 64512\n\
        remote_ts = ['10.48.0.0/12']\nbgp_password = 'marlin-2'\n";
    let file = cluster.write_shown(member);
    fs::write(&file, fs::read_to_string(&file).unwrap() + added).unwrap();
    let (file, (_, before)) = (file.to_str().unwrap(), cluster.revisions(member).unwrap());
    let run = |words: &[&str], expected: &str| {
        let (_, output) = cluster.run_cli(member, words);
        assert!(output.contains(expected) && !output.contains("marlin"), "{output}");
    };
    run(&["config", "diff", file], "bgp.asn: takes effect now");
    run(&["config", "apply", file], "inside_neighbor.core");
    cluster.wait_for_revision(before + 1);
    run(&["bgp", "list"], "core");
    assert!((1..=3).all(|member| !cluster.log(member).contains("marlin")));
    run(&["config", "show"], "bgp_password_digest");
    run(&["report", "-"], "bgp_password_digest");
    cluster.write_shown(member);
    assert_eq!(cluster.run_json(member, &["config", "apply", file]).unwrap()["changed"], false);
    assert_eq!(cluster.export(member, "bgp.toml").matches("marlin").count(), 2);
}

#[test]
fn services_are_added_drained_previewed_and_removed_without_a_restart() {
    let cluster = Cluster::started(92);
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    let [other, third] = others(owner)[..] else { panic!("three members") };
    cluster.wait_for_revision(1);
    let run = |member: u8, command: &str| {
        let (code, output) = cluster.run_cli(member, &command.split(' ').collect::<Vec<_>>());
        assert_eq!(code, Some(0), "{command}: {output}");
    };
    let web = || {
        let list = cluster.run_json(third, &["service", "list"])?;
        list["services"].as_array()?.iter().find(|it| it["name"] == "web").cloned()
    };
    let add = "service add web --address 10.0.0.80 --port 80 --target web1=2 --keep-in-default";
    run(other, &format!("{add} --accept access_widened"));
    cluster.wait_for_revision(2);
    let service = web().unwrap();
    assert_eq!(service["addresses"], serde_json::json!(["10.0.0.80"]));
    assert_eq!(service["targets"][0]["weight"], 2);
    run(owner, "service drain web web1");
    cluster.wait("the drain", || web().filter(|it| it["targets"][0]["draining"] == true));

    let file = cluster.write_shown(owner);
    let text = fs::read_to_string(&file).unwrap().replace("10.0.0.80", "10.0.0.81");
    let text = text.replace("name = \"road\"", "name = \"road\"\nallow = [\"default\"]");
    let group = "\n[[group]]\nname = 'admins'\ncertificate_names = ['*@example.org']\n";
    fs::write(&file, text + group).unwrap();
    let (_, diff) = cluster.run_cli(other, &["config", "diff", file.to_str().unwrap()]);
    for line in [
        "~ service.web: takes effect now",
        "+ group.admins: takes effect now",
        "~ connection.road: takes effect now (allow)",
    ] {
        assert!(diff.contains(line), "{diff}");
    }

    run(other, "service remove web");
    cluster.wait_for_revision(3);
    assert_eq!(web(), None);
}

/// Checks that a broken configuration file is reported, and that a section deleted from the file is
/// removed by a reload but not by a restart. The member's file must contain `lease`, the second
/// connection.
fn a_damaged_file_is_reported_and_only_a_reload_removes(
    cluster: &mut Cluster,
    member: u8,
    lease: &str,
) {
    let whole = fs::read_to_string(cluster.config(member)).unwrap();
    let status = |cluster: &Cluster| {
        cluster.run_json(member, &["status"]).map(|it| it["problems"].to_string())
    };
    let restart_until = |cluster: &mut Cluster, text: &str, problem: &str| {
        fs::write(cluster.config(member), text).unwrap();
        cluster.stop(member);
        cluster.start(member);
        cluster.wait(problem, || status(cluster).filter(|output| output.contains(problem)));
        cluster.wait_for_revision(3);
    };
    let leftover = whole.replace("psk = \"hush-hush-hush\"", "psk_file = \"deleted.psk\"");
    restart_until(cluster, &leftover, "deleted.psk");
    let (code, output) = cluster.run_cli(member, &["config", "reload"]);
    assert!(code == Some(1) && output.contains("deleted.psk"), "{code:?} {output}");
    fs::write(cluster.config(member), &whole).unwrap();
    assert_eq!(cluster.run_cli(member, &["config", "reload"]).0, Some(0));
    assert!(!status(cluster).unwrap().contains("deleted.psk"));

    restart_until(cluster, &whole.replace(lease, "[[target]]"), "connection.new");
    let (code, output) = cluster.run_cli(member, &["config", "reload"]);
    assert!(code == Some(0) && output.contains("revision 4 is in force"), "{code:?} {output}");
    assert!(!cluster.run_cli(member, &["config", "show"]).1.contains("office"));
    assert!(!status(cluster).unwrap().contains("connection.new"));
}

#[test]
fn reload_appends_in_file_order_and_warns_if_group_connections_are_in_another_order() {
    let cluster = Cluster::started(130);
    let member = cluster.wait_for_owner(&[1, 2, 3]);
    cluster.wait_for_revision(1);
    let original = fs::read_to_string(cluster.config(member)).unwrap();
    let reload = |groups: &[&str]| {
        let mut text = format!("{original}\n[[user]]\nname = 'ann'\npassword = '{KEY}'\n");
        text.extend(groups.iter().map(|name| {
            format!(
                "[[connection]]\nname = '{name}'\nauth = 'eap'\npsk = '{KEY}'\n\
                 remote_ts = ['10.9.{}.0/24']\ngroups = ['{name}']\n",
                name.as_bytes()[0]
            )
        }));
        fs::write(cluster.config(member), text).unwrap();
        let (code, output) = cluster.run_cli(member, &["config", "reload"]);
        assert_eq!(code, Some(0), "{output}");
        cluster.wait_for_revision(cluster.revisions(member).unwrap().1);
        output
    };
    // Each second reload finds no edits, and compares the file with the result of the first.
    for _ in 0..2 {
        let output = reload(&["staff", "admins"]);
        assert!(!output.contains("comes before"), "{output}");
    }
    for _ in 0..2 {
        let output = reload(&["guests", "staff", "admins"]);
        assert!(output.contains("connection.guests comes before connection.staff"), "{output}");
    }
    assert!(!reload(&["staff", "admins", "guests"]).contains("comes before"));
    cluster.edit(member, "[dpdk]", "[ike]\nlocal_id = 'vpn.example.org'\n[dpdk]");
    let (_, output) = cluster.run_cli(member, &["config", "reload"]);
    assert!(output.contains("ike.local_id takes effect when each member restarts"), "{output}");
}

fn edits_of_own_sections_wait_for_a_restart(cluster: &Cluster, member: u8) {
    let listen = format!(
        "[targets]\nlisten = \"{}1\"\n[dpdk]",
        cluster.address(member).trim_end_matches("000")
    );
    for each in 1..=3 {
        cluster.edit(each, "[dpdk]", &listen);
        let (code, output) = cluster.run_cli(each, &["config", "reload"]);
        assert!(code == Some(0) && output.contains("[targets]"), "{code:?} {output}");
    }
    let shown = cluster.run_json(member, &["config", "show"]).unwrap();
    assert_eq!(shown["at_next_start"], serde_json::json!(["[targets]"]));
    let add = ["target", "add", "web2", "192.0.2.12", "--set", "delivery=marked"];
    let (code, output) = cluster.run_cli(member, &add);
    assert!(
        code == Some(2) && output.contains("does not listen for that agent"),
        "{code:?} {output}"
    );
}

#[test]
fn unconfirmed_configuration_change_is_rolled_back() {
    let cluster = Cluster::started(96);
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    cluster.wait_for_revision(1);
    let file = cluster.path("other.toml");
    let text = fs::read_to_string(cluster.config(owner)).unwrap();
    // The peers' network equals the inside network, which `status` reports as a problem once it is
    // accepted.
    fs::write(&file, text.replace("10.77.0.0/16", "192.0.2.0/24")).unwrap();
    let has_fault =
        || cluster.run_cli(owner, &["status", "--json"]).1.contains("remote_ts 192.0.2.0/24");
    let accept = "--accept=inside_addresses_taken,remote_has_host";
    let words = ["config", "apply", file.to_str().unwrap(), "--confirm-within", "1s", accept];
    let (code, output) = cluster.run_cli(others(owner)[0], &words);
    assert!(
        code == Some(0) && output.contains("unless you run `holdfast config confirm`"),
        "{output}"
    );
    cluster.wait_for_revision(3);
    let (_, shown) = cluster.run_cli(owner, &["config", "show"]);
    assert!(shown.contains("10.77.0.0/16"), "{shown}");
    let (_, log) = cluster.run_cli(owner, &["config", "log"]);
    assert!(log.contains("revision 2 was not confirmed"), "{log}");
    cluster.wait("a status without the fault", || (!has_fault()).then_some(()));

    let words = ["config", "apply", file.to_str().unwrap(), "--confirm-within", "1h", accept];
    assert_eq!(cluster.run_cli(owner, &words).0, Some(0));
    let (code, output) = cluster.run_cli(owner, &words[..3]);
    assert!(code == Some(0) && output.contains("Revision 4 is still on trial"), "{output}");
    cluster.wait("the fault in the status", || has_fault().then_some(()));
}

#[test]
fn connection_in_only_one_nodes_config_file_is_replicated_and_flagged_until_confirmed() {
    let mut cluster = Cluster::new(97);
    let office = "[[connection]]\nname = \"office\"\npsk = \"hush-hush-hush\"\n\
                  remote_ts = [\"10.78.0.0/16\"]\n[[target]]";
    cluster.edit(1, "[[target]]", office);
    (1..=3).for_each(|member| cluster.start(member));
    cluster.wait("member 1 as the owner", || {
        let owner = cluster.agreed_owner(&[1, 2, 3])?;
        if owner != 1 {
            cluster.run_cli(owner, &["handover", "--to", "1"]);
        }
        (owner == 1).then_some(())
    });
    cluster.wait_for_revision(1);
    let (code, output) = cluster.run_cli(1, &["status"]);
    assert_eq!(code, Some(3), "{output}");
    assert!(
        output.contains("connection office is missing from the configuration of member 2"),
        "{output}"
    );
    for member in [2, 3] {
        assert!(cluster.run_cli(member, &["config", "show"]).1.contains("\"office\""));
    }
    let (code, output) = cluster.run_cli(2, &["config", "confirm"]);
    assert_eq!(code, Some(0), "{output}");
    cluster.wait("no more question", || {
        (!cluster.run_cli(1, &["status"]).1.contains("is missing from the configuration"))
            .then_some(())
    });
}

#[test]
fn psk_rotation_keeps_the_previous_psk_until_the_operator_removes_it() {
    let cluster = Cluster::started(89);
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    let other = others(owner)[0];
    cluster.wait_for_revision(1);
    let file = cluster.path("new.psk");
    fs::write(&file, "marlin-marlin\n").unwrap();
    let change = ["connection", "key", "road", "--psk-file", file.to_str().unwrap()];
    let (code, output) = cluster.run_cli(other, &change);
    assert!(code == Some(0) && output.contains("--forget-previous"), "{output}");
    cluster.wait_for_revision(2);
    let both = cluster.export(owner, "both");
    assert!(both.contains(&format!("\nprevious_psk = \"{KEY}\"\n")), "{both}");
    let (_, piped) = cluster.run_cli(owner, &["config", "show"]);
    assert!(piped.contains("\nprevious_psk_digest = ") && !piped.contains("former"), "{piped}");

    // Repeating the command changes nothing, and a third key is refused, so no key is lost.
    assert_eq!(cluster.run_json(other, &change).unwrap()["changed"], false);
    fs::write(&file, "a third one").unwrap();
    let (code, output) = cluster.run_cli(other, &change);
    assert!(code == Some(2) && output.contains("still has a previous key"), "{output}");
    let (_, list) = cluster.run_cli(owner, &["connection", "list"]);
    assert!(list.contains("previous pre-shared key is still valid for: road"), "{list}");

    // The output of `config show` contains neither key, but applying it keeps both.
    let shown = cluster.run_json(owner, &["config", "show"]).unwrap().to_string();
    let hex = hex::encode("marlin");
    assert!(shown.contains("former_psk_digest"), "{shown}");
    assert!(!shown.contains(KEY) && !shown.contains(&hex), "{shown}");
    let shown = cluster.write_shown(owner);
    let apply = ["config", "apply", shown.to_str().unwrap()];
    assert_eq!(cluster.run_json(other, &apply).unwrap()["changed"], false);

    let (code, output) =
        cluster.run_cli(other, &["connection", "key", "road", "--forget-previous"]);
    assert_eq!(code, Some(0), "{output}");
    cluster.wait_for_revision(3);
    let one = cluster.export(owner, "one");
    assert!(one.contains(&hex) && !one.contains("previous"), "{one}");
}

#[test]
fn cluster_is_rebuilt_from_its_export_after_losing_every_member() {
    let mut cluster = Cluster::started(90);
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    cluster.wait_for_revision(1);
    let (code, output) = cluster.run_cli(owner, &["target", "weight", "web1", "3"]);
    assert_eq!(code, Some(0), "{output}");
    cluster.wait_for_revision(2);
    let before = cluster.export(owner, "export.toml");
    for member in 1..=3 {
        cluster.kill(member);
        fs::remove_dir_all(cluster.path(&format!("data-{member}"))).unwrap();
        fs::remove_file(cluster.config(member)).unwrap();
    }
    fs::remove_dir_all(cluster.path("pki")).unwrap();

    let (lab, export) = (cluster.path("lab"), cluster.path("export.toml"));
    let members = [1, 2, 3].map(|member| format!("m{member}={}", cluster.address(member)));
    let mut words = vec!["cluster", "new", lab.to_str().unwrap()];
    words.extend(["--from", export.to_str().unwrap()]);
    words.extend(["--ports", "net_null0,no-rx=1,net_null1,no-rx=1"]);
    words.extend(members.iter().flat_map(|member| ["--member", member]));
    let (code, output) = cluster.run_cli(1, &words);
    assert_eq!(code, Some(0), "{output}");
    for member in 1..=3 {
        cluster.install_generated_files(&lab, member);
        cluster.start(member);
    }
    cluster.wait_for_owner(&[1, 2, 3]);
    cluster.wait_for_revision(1);
    assert_eq!([1, 2, 3].map(|member| cluster.weight(member)), [Some(3); 3]);
    for member in 1..=3 {
        assert_eq!(cluster.export(member, &format!("again-{member}.toml")), before);
    }
}

#[test]
fn undoing_a_change_keeps_the_changes_and_withdrawals_of_others() {
    let cluster = Cluster::started(231);
    let standby = others(cluster.wait_for_owner(&[1, 2, 3]))[0];
    cluster.wait_for_revision(1);
    let run = |line: &str, expected_code, expected: &str| {
        let (code, output) = cluster.run_cli(standby, &Vec::from_iter(line.split(' ')));
        assert!(code == Some(expected_code) && output.contains(expected), "{line}: {output}");
        output
    };

    run("user add bob --generate-password", 0, "revision 2");
    run("connection add road --set tunnel_mtu=1300", 0, "revision 3");
    run("connection add road --set dpd_interval_s=17", 0, "revision 4");
    run("user passwd bob --generate-password", 0, "revision 5");
    run("config rollback 2", 1, "credential_revived");
    run("config revert 5", 1, "credential_revived");
    run("config revert 2", 1, "user.bob (revision 5)");
    run("config revert 3 --dry-run", 0, "~ connection.road");
    run("config revert 3", 0, "revision 6 is in force");
    assert!(!run("config show", 0, "dpd_interval_s = 17").contains("1300"));

    let file = cluster.write_shown(standby);
    let (shown, apply) =
        (fs::read_to_string(&file).unwrap(), format!("config apply {}", file.display()));
    for edited in ["_s = 18", "_s = 17"] {
        fs::write(&file, shown.replace("_s = 17", edited)).unwrap();
        run(&apply, 0, "is in force");
    }
    run("target weight web1 3", 0, "revision 9");
    run(&format!("{apply} --dry-run"), 1, "target.web1");
    run(&apply, 1, "file_outdated");

    run(
        &format!("{apply} --accept file_outdated --confirm-within 1h"),
        0,
        "revision 10 is in force",
    );
    run("user remove bob", 0, "the trial of revision 10 still waits");
    run("config rollback", 0, "ends the trial of revision 10");
    assert!(!run("config show", 0, "weight = 3").contains("bob"));
}

#[test]
fn file_that_manages_some_sections_refers_to_the_others_and_leaves_them_alone() {
    let cluster = Cluster::started(232);
    let standby = others(cluster.wait_for_owner(&[1, 2, 3]))[0];
    cluster.wait_for_revision(1);
    let run = |line: &str, expected_code| {
        let (code, output) = cluster.run_cli(standby, &Vec::from_iter(line.split(' ')));
        assert_eq!(code, Some(expected_code), "{line}: {output}");
        output
    };

    // A connection is not valid without the addresses, which the file lacks.
    let file = cluster.path("connections.toml");
    let shown = run("config show --only connection", 0);
    let (shown, _notes) = shown.split_once("holdfast: ").unwrap_or((&shown, ""));
    fs::write(&file, shown.replace("name = \"road\"", "name = \"road\"\ntunnel_mtu = 1300"))
        .unwrap();
    run("user add bob --generate-password", 0);
    run("target weight web1 3", 0);
    for (command, code) in [("check", 0), ("diff", 5), ("apply", 0), ("diff", 0)] {
        run(&format!("config {command} {}", file.display()), code);
    }
    let all = run("config show", 0);
    assert!(["tunnel_mtu = 1300", "weight = 3", "bob"].iter().all(|it| all.contains(it)), "{all}");

    fs::write(&file, shown.replace("name = \"road\"", "name = \"road\"\npool = \"none\"")).unwrap();
    assert!(run(&format!("config apply {} --json", file.display()), 1).contains("file_invalid"));
}
