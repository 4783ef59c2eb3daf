//! Tests of `holdfast cluster new`, run through the CLI.

use crate::cli::Exit;
use crate::cli::tests::run;
use crate::common::pki::Credentials;
use crate::config::shared::{Document, render};
use crate::config::{Config, Role};
use holdfast_ike::Identity;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The `holdfast cluster new` arguments for a valid cluster, without the output directory.
const WORDS: &str = "--member m1=10.99.0.1 --member m2=10.99.0.2:7100 --member m3=10.99.0.3 \
    --common 198.51.100.100/24 --gateway 198.51.100.1 --inside 192.0.2.100/24 \
    --ports 0000:41:00.0,0000:41:00.1 --target web1=192.0.2.11 --target web2=192.0.2.12 \
    --connection road=10.77.0.0/16 --connection branch.7=10.78.0.0/24,10.79.0.0/24";

const SECOND_LINK: &str = "--second-address m1=10.98.0.1 --second-address m2=10.98.0.2 \
    --second-address m3=10.98.0.3:7300";

/// The exit status, stdout and stderr of a command.
struct Ran {
    exit: Exit,
    out: String,
    stderr: String,
}

fn new_cluster(directory: &Path, words: &str) -> Ran {
    let (mut out, mut stderr) = (Vec::new(), Vec::new());
    let directory = directory.to_str().unwrap();
    let words =
        ["holdfast", "cluster", "new", directory].into_iter().chain(words.split_whitespace());
    let exit = run(words, &mut out, &mut stderr);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Ran { exit, out: text(out), stderr: text(stderr) }
}

/// Runs `holdfast cluster new` for a cluster `lab` in a temporary directory. Returns that
/// directory, its subdirectory `lab` and the command's output.
fn lab(words: &str) -> (tempfile::TempDir, PathBuf, Ran) {
    let home = tempfile::tempdir().unwrap();
    let lab = home.path().join("lab");
    let ran = new_cluster(&lab, words);
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.stderr);
    (home, lab, ran)
}

/// Returns all files below `directory`.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn load(member: &Path) -> Config {
    let config = Config::load(&member.join("holdfast.toml")).unwrap();
    assert_eq!(config.warnings, []);
    config
}

#[test]
fn cluster_new_with_ca_on_members_gives_the_key_to_full_members_only() {
    let (_home, lab, _) = lab(&format!("{WORDS} --witness m3 --ca-on-members"));
    let has_key = |member: &str| {
        crate::common::pki::CaKey::load_all(&lab.join(member).join("ca.pem")).is_ok()
    };
    assert_eq!(["m1", "m2", "m3"].map(has_key), [true, true, false]);
    assert_eq!(fs::metadata(lab.join("m1/ca.key")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn cluster_new_writes_member_directories_that_load_after_being_moved() {
    let (home, lab, ran) = lab(&format!("{WORDS} {SECOND_LINK}"));
    assert_eq!(ran.stderr, "");
    let moved = home.path().join("elsewhere");
    fs::rename(&lab, &moved).unwrap();
    for id in 1..=3 {
        let directory = moved.join(format!("m{id}"));
        let config = load(&directory);
        assert_eq!(config.member.id, id);
        assert_eq!(config.member.data_dir, Path::new("/var/lib/holdfast"));
        assert_eq!(config.member.socket, Path::new(crate::config::SOCKET_DEFAULT));
        assert_eq!(config.cluster.members[1].address.to_string(), "10.99.0.2:7100");
        let seconds =
            config.cluster.members.iter().map(|it| it.second_address.unwrap().to_string());
        assert_eq!(Vec::from_iter(seconds), ["10.98.0.1:7000", "10.98.0.2:7100", "10.98.0.3:7300"]);
        assert_eq!(
            (config.expect_traffic().connections.len(), config.expect_traffic().targets.len()),
            (2, 2)
        );
        assert!(config.expect_traffic().tunnel.fail_open);
        let cluster = &config.cluster;
        Credentials::load(&cluster.ca, &cluster.certificate, &cluster.key).unwrap();
    }
}

#[test]
fn cluster_new_writes_each_secret_only_where_it_is_needed() {
    let (_home, lab, ran) = lab(WORDS);
    let all = files(&lab);
    let with = |secret: &str| -> BTreeSet<_> {
        let has = |path: &&PathBuf| fs::read_to_string(path).unwrap().contains(secret);
        all.iter().filter(has).map(|path| path.strip_prefix(&lab).unwrap().to_owned()).collect()
    };
    let paths = |names: &[&str]| names.iter().map(PathBuf::from).collect::<BTreeSet<_>>();
    for path in &all {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600, "{path:?}");
    }
    let private =
        paths(&["authority/ca.key", "m1/member-1.key", "m2/member-2.key", "m3/member-3.key"]);
    assert_eq!(with("PRIVATE KEY"), private);
    let road = fs::read_to_string(lab.join("m1/road.psk")).unwrap();
    let owners = ["m1/road.psk", "m2/road.psk", "m3/road.psk", "peers/road/swanctl.conf"];
    assert_eq!(with(road.trim()), paths(&owners));
    let branch = fs::read_to_string(lab.join("m1/branch.7.psk")).unwrap();
    assert!(road.len() > 50 && road != branch && !ran.out.contains(road.trim()));
}

#[test]
fn cluster_new_writes_a_peer_config_that_matches_the_members_config() {
    let (_home, lab, _) = lab(WORDS);
    let config = load(&lab.join("m2"));
    let peer = fs::read_to_string(lab.join("peers/branch.7/swanctl.conf")).unwrap();
    let connection = &config.expect_traffic().connections[1];
    assert_eq!(connection.remote_identity, Some(Identity::Email("branch.7@lab".to_owned())));
    let key = std::str::from_utf8(connection.psk.as_bytes()).unwrap();
    for line in [
        "remote_addrs = 198.51.100.100",
        "id = branch.7@lab",
        "id = 198.51.100.100",
        "local_ts = 10.78.0.0/24,10.79.0.0/24",
        "remote_ts = 198.51.100.100/32",
        &format!("secret = \"{key}\""),
    ] {
        assert!(peer.lines().any(|own| own.trim() == line), "{line}");
    }
    let targets = fs::read_to_string(lab.join("targets.sh")).unwrap();
    assert!(targets.ends_with("ip route replace 10.79.0.0/24 via 192.0.2.100\n"), "{targets}");
}

#[test]
fn cluster_new_takes_interface_names_and_needs_no_targets() {
    let words = "--member m1=10.0.1.10 --common 10.0.1.100/24 --gateway 10.0.1.1 --connection a=10.77.0.0/16";
    for (more, inside_device, reached) in [
        ("--ports eth0", "eth0", "10.0.1.0/24"),
        ("--ports 0000:41:00.0", "0000:41:00.0", "10.0.1.0/24"),
        ("--ports eth1,eth2 --inside 192.0.2.100/24", "net_af_packet1,iface=eth2", "192.0.2.0/24"),
    ] {
        let (_home, lab, ran) = lab(&format!("{words} {more}"));
        let config = load(&lab.join("m1"));
        let traffic = config.expect_traffic();
        assert_eq!(traffic.inside.device, inside_device);
        assert_eq!(traffic.connections[0].source_nat.is_on(), traffic.has_one_port());
        let peer = fs::read_to_string(lab.join("peers/a/swanctl.conf")).unwrap();
        assert!(peer.contains(&format!("remote_ts = {reached}")), "{peer}");
        assert!(!ran.out.contains("targets.sh") && !lab.join("targets.sh").exists());
    }
    let home = tempfile::tempdir().unwrap();
    let ran = new_cluster(
        &home.path().join("lab"),
        &format!("{words} --ports eth0 --member m2=10.0.1.100"),
    );
    assert!(ran.stderr.contains("is the address of m2"), "{}", ran.stderr);
}

#[test]
fn cluster_new_supports_witnesses_and_per_member_ports() {
    let words =
        format!("{WORDS} --witness m2 --name home --ports m3=net_tap0,iface=a,net_tap1,iface=b");
    let (_home, lab, ran) = lab(&format!("{words} --json"));
    let output: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(
        (&output["cluster"], &output["members"][1]["witness"]),
        (&"home".into(), &true.into())
    );
    assert!(load(&lab.join("m2")).is_witness() && !lab.join("m2/road.psk").exists());
    let third = load(&lab.join("m3"));
    assert_eq!(third.cluster.members[1].role, Role::Witness);
    assert_eq!(
        [&third.expect_traffic().outside.device, &third.expect_traffic().inside.device],
        ["net_tap0,iface=a", "net_tap1,iface=b"]
    );
    assert_eq!(load(&lab.join("m1")).expect_traffic().outside.device, "0000:41:00.0");
}

#[test]
fn cluster_new_reports_all_argument_errors_at_once_and_writes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let words = "--member m1=10.99.0 --member m2=10.99.0.2 --member m2=10.99.0.2 --member peers=10.99.0.4 \
        --witness m9 --common 198.51.100.0/24 --gateway 192.0.2.1 --inside 192.0.2.100/24 \
        --ports m1=a,b,c --target web1=192.0.3.1 --target web2=192.0.2.100 \
        --connection road=10.77.0.1/16 --connection six=fd77::/64 --psk-file other=key";
    let ran = new_cluster(&home.path().join("a lab"), words);
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Usage, ""));
    for part in [
        "\"a lab\" is not a valid cluster name; set --name",
        "--member m1: \"10.99.0\" is not an IP address; write m1=10.99.0.1",
        "--member m2 is given twice; ",
        "--member m2: another member already uses 10.99.0.2:7000; ",
        "--member peers: this name is reserved; ",
        "--witness m9: no such member; ",
        "--common 198.51.100.0/24: expected an IPv4 host address with a prefix length; ",
        "--ports m1=a,b,c: expected 1 or 2 devices, found 3; ",
        "m2 has no ports; write --ports OUTSIDE,INSIDE for all members, or --ports m2=OUTSIDE,INSIDE",
        "--target web1: 192.0.3.1 is not within 192.0.2.0/24; ",
        "--target web2: 192.0.2.100 is already in use; ",
        "did you mean 10.77.0.0/16?",
        "--connection six: fd77::/64 is an IPv6 prefix, which this command does not support; ",
        "--psk-file other: no such connection; ",
        "NEXT ACTION: ",
    ] {
        assert!(ran.stderr.contains(part), "{part}\n{}", ran.stderr);
    }
    let empty = new_cluster(&home.path().join("lab"), "");
    for option in ["--member", "--common", "--inside", "--connection"] {
        assert!(
            empty.stderr.contains(&format!("{option} is required; write ")),
            "{}",
            empty.stderr
        );
    }
    let wrong = WORDS.replace("--gateway 198.51.100.1", "--gateway 192.0.2.1")
        + " --second-address m9=10.98.0.9 --second-address m1=lan";
    let wrong = new_cluster(&home.path().join("lab"), &wrong).stderr;
    for part in ["not reachable", "--second-address m9: no such member", "\"lan\" is not an IP"] {
        assert!(wrong.contains(part), "{part}\n{wrong}");
    }
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
}

#[test]
fn cluster_new_warns_of_single_points_of_failure() {
    let warnings = |words: &str| lab(words).2.stderr;
    assert!(warnings(WORDS).contains("without a second link"));
    let partly = format!("{WORDS} --second-address m2=10.98.0.2");
    assert!(warnings(&partly).contains("there is no second link to m1, m3;"));
    let two = WORDS.replace("--member m3=10.99.0.3", "");
    assert!(warnings(&two).contains("a cluster of two has no automatic failover"));
    assert_eq!(warnings(&two.replace("--member m2=10.99.0.2:7100", "")), "");
}

#[test]
fn cluster_new_gives_members_on_one_machine_their_own_paths_and_units() {
    let (_home, lab, ran) =
        lab(&(WORDS.replace("m1=10.99.0.1", "m1=10.99.0.3:7010") + " --witness m1"));
    let warning = "members m1, m3 have the same IP address 10.99.0.3, so they count as one \
        machine, and its loss takes the majority away";
    assert!(ran.stderr.contains(warning), "{}", ran.stderr);
    for step in [
        "/m1/. root@10.99.0.3:/etc/holdfast-member-1\n",
        "/m3/. root@10.99.0.3:/etc/holdfast\n",
        "--no-block /etc/holdfast-member-1/holdfast-member-1.service\n",
    ] {
        assert!(ran.out.contains(step), "{step}\n{}", ran.out);
    }
    let (witness, full) = (load(&lab.join("m1")).member, load(&lab.join("m3")).member);
    assert_eq!(full.data_dir, Path::new("/var/lib/holdfast"));
    assert_eq!(witness.data_dir, Path::new("/var/lib/holdfast-member-1"));
    assert_eq!(witness.socket, Path::new("/run/holdfast-member-1/holdfast.sock"));
    let unit = fs::read_to_string(lab.join("m1/holdfast-member-1.service")).unwrap();
    for line in [
        "ExecStart=/usr/bin/holdfastd --config /etc/holdfast-member-1/holdfast.toml ",
        "\nRuntimeDirectory=holdfast-member-1\nStateDirectory=holdfast-member-1\n",
        "\nNoNewPrivileges=yes\n",
    ] {
        assert!(unit.contains(line), "{line}\n{unit}");
    }
    for of_first_member in ["/etc/holdfast/", "holdfast-host", "holdfast-guardian"] {
        assert!(!unit.contains(of_first_member), "{unit}");
    }
}

#[test]
fn cluster_new_overwrites_nothing_and_leaves_no_partial_output() {
    let (home, lab, _) = lab(WORDS);
    let before: Vec<_> = files(&lab).iter().map(|path| fs::read(path).unwrap()).collect();
    let again = new_cluster(&lab, WORDS);
    assert_eq!(again.exit, Exit::Failure);
    assert!(again.stderr.contains("never overwritten"), "{}", again.stderr);
    let after: Vec<_> = files(&lab).iter().map(|path| fs::read(path).unwrap()).collect();
    assert!(before == after);
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);

    let nowhere = new_cluster(&home.path().join("none/lab"), WORDS);
    assert!(nowhere.stderr.contains("create the parent directory"), "{}", nowhere.stderr);
}

#[test]
fn cluster_new_reads_an_existing_psk_from_a_file() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("key");
    fs::write(&file, "a \"good\" \\ key\n").unwrap();
    let words = format!("{WORDS} --psk-file road={}", file.display());
    let lab = home.path().join("lab");
    assert_eq!(new_cluster(&lab, &words).exit, Exit::Ok);
    assert_eq!(
        load(&lab.join("m1")).expect_traffic().connections[0].psk.as_bytes(),
        b"a \"good\" \\ key"
    );
    let peer = fs::read_to_string(lab.join("peers/road/swanctl.conf")).unwrap();
    assert!(peer.contains(r#"secret = "a \"good\" \\ key""#), "{peer}");

    fs::write(&file, "0x00ff\n").unwrap();
    let doubtful = new_cluster(&home.path().join("other"), &words);
    assert_eq!(doubtful.exit, Exit::Ok);
    assert!(
        doubtful.stderr.contains("m1/road.psk begins with 0x; the key is tried both as"),
        "{}",
        doubtful.stderr
    );

    fs::write(&file, "secret\nlines\n").unwrap();
    let refused = new_cluster(&home.path().join("third"), &words);
    assert_eq!(refused.exit, Exit::Usage);
    assert!(
        refused.stderr.contains("the key must be one line") && !refused.stderr.contains("secret")
    );
}

/// The `holdfast cluster new` arguments that name the nodes of a cluster that replaces a lost
/// cluster.
const REPLACEMENT_ARGUMENTS: &str = "--member n1=10.99.1.1 --member n2=10.99.1.2 --member n3=10.99.1.3 --witness n3 \
    --ports 0000:41:00.0,0000:41:00.1";

#[test]
fn cluster_new_from_an_export_replaces_the_members_and_keeps_the_configuration() {
    let (home, lab, _) = lab(WORDS);
    let before = load(&lab.join("m1"));
    let document = Document::load(&lab.join("m1/holdfast.toml")).unwrap();
    let export = home.path().join("export.toml");
    fs::write(&export, render(document.settings()).as_bytes()).unwrap();
    let words = format!("--from {} {REPLACEMENT_ARGUMENTS}", export.display());
    let again = home.path().join("second");
    let ran = new_cluster(&again, &words);
    assert_eq!((ran.exit, ran.stderr.lines().count()), (Exit::Ok, 1));
    assert!(ran.stderr.contains("without a second link"), "{}", ran.stderr);
    assert!(ran.out.contains("--dir") && !ran.out.contains("targets.sh"), "{}", ran.out);
    let after = load(&again.join("n2"));
    assert_eq!(
        (&after.expect_traffic().addresses, &after.expect_traffic().targets),
        (&before.expect_traffic().addresses, &before.expect_traffic().targets)
    );
    assert_eq!(
        format!("{:?}", after.expect_traffic().connections),
        format!("{:?}", before.expect_traffic().connections)
    );
    let keys = |config: &Config| {
        config.expect_traffic().connections.iter().map(|it| it.psk.clone()).collect::<Vec<_>>()
    };
    assert_eq!(keys(&after), keys(&before));
    assert_eq!(
        (after.cluster.members.len(), after.expect_traffic().agent_listen_address),
        (3, None)
    );
    assert!(load(&again.join("n3")).is_witness() && !again.join("peers").exists());

    let text = fs::read_to_string(&export).unwrap();
    fs::write(&export, text.replace("name = \"web1\"", "name = \"web1\"\ndelivery = \"marked\""))
        .unwrap();
    let marked = home.path().join("marked");
    assert_eq!(new_cluster(&marked, &words).exit, Exit::Ok);
    let listening = load(&marked.join("n2")).expect_traffic().agent_listen_address;
    assert_eq!(listening, Some("10.99.1.2:7001".parse().unwrap()));

    fs::write(&export, text.replace("name = \"web1\"", "name = \"web1\"\ncheck = \"tcp:80\""))
        .unwrap();
    let checked = home.path().join("checked");
    let with_addresses = |second: &str| {
        let addresses = format!("--inside-address n1=192.0.2.201 --inside-address {second}");
        new_cluster(&checked, &format!("{words} {addresses}"))
    };
    assert!(new_cluster(&checked, &words).stderr.contains("with --inside-address"));
    assert!(with_addresses("n2=192.0.2.201").stderr.contains("is not an unused IPv4 address"));
    assert!(with_addresses("n3=192.0.2.203").stderr.contains("no such member has ports"));
    assert_eq!(with_addresses("n2=192.0.2.202").exit, Exit::Ok);
}

#[test]
fn cluster_new_restores_a_target_of_a_lost_member_as_an_ordinary_target() {
    let (home, lab, _) = lab(WORDS);
    let document = Document::load(&lab.join("m1/holdfast.toml")).unwrap();
    let (export, name) = (home.path().join("export.toml"), "name = \"web1\"");
    let hosted = format!("{name}\ndelivery = \"marked\"\nmember = 1");
    fs::write(&export, render(document.settings()).replace(name, &hosted)).unwrap();

    let words = format!("--from {} {REPLACEMENT_ARGUMENTS}", export.display());
    let ran = new_cluster(&home.path().join("second"), &words);
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.stderr);
    assert!(ran.stderr.contains("web1 ran on the previous member 1"), "{}", ran.stderr);
}

#[test]
fn cluster_new_from_an_export_rejects_missing_keys_and_conflicting_options() {
    let (home, lab, _) = lab(WORDS);
    let document = Document::load(&lab.join("m1/holdfast.toml")).unwrap();
    let shown = home.path().join("shown.toml");
    let text = render(document.settings()).replace("psk_hex", "psk_digest");
    fs::write(&shown, text).unwrap();
    let words = format!("--from {} {REPLACEMENT_ARGUMENTS}", shown.display());
    let ran = new_cluster(&home.path().join("second"), &words);
    assert_eq!(ran.exit, Exit::Usage);
    assert!(ran.stderr.contains("connection.road contains only a digest"), "{}", ran.stderr);
    let both = new_cluster(&home.path().join("second"), &format!("{words} --common 10.0.0.1/8"));
    assert!(both.stderr.contains("cannot be used with '--common"), "{}", both.stderr);
    assert!(!home.path().join("second").exists());
}

/// Returns the arguments after `cluster new lab` in a manual page, with continuation lines joined.
fn example(page: &str) -> String {
    let (_, words) = page.split_once("holdfast cluster new lab").unwrap();
    words.replace("\\\n", " ").lines().next().unwrap().to_owned()
}

#[test]
fn cluster_new_examples_in_the_manual_produce_the_documented_files() {
    let page = include_str!("../../../docs/install.md");
    let (_home, lab, ran) = lab(&example(page));
    assert_eq!(ran.stderr, "");
    let printed = ran.out.replace(lab.to_str().unwrap(), "lab");
    assert!(page.contains(&format!("```\n{}\n```", printed.trim_end())), "{printed}");
    let config = load(&lab.join("m1"));
    let traffic = config.expect_traffic();
    assert_eq!((traffic.connections.len(), traffic.targets.len()), (1, 2));

    // The script does what the manual's systemd unit for targets does.
    let unit = include_str!("../../../docs/targets.md");
    let script = fs::read_to_string(lab.join("targets.sh")).unwrap();
    let commands: Vec<_> = script.lines().skip_while(|line| *line != "set -e").skip(1).collect();
    assert_eq!(commands.len(), 3, "{script}");
    for command in commands {
        let line = format!("ExecStart={}\n", command.replace(" -q", ""));
        assert!(unit.contains(&line), "{command}");
    }

    let help = run_help();
    assert_eq!(example(&help).split_whitespace().count(), 24, "{help}");
    self::lab(&example(&help));
}

fn run_help() -> String {
    let mut out = Vec::new();
    run(["holdfast", "cluster", "new", "--help"], &mut out, &mut Vec::new());
    String::from_utf8(out).unwrap()
}

#[test]
fn cluster_new_with_shards_writes_one_file_from_which_every_shard_loads() {
    let ports =
        "--shard-ports 0000:42:00.0,0000:42:00.1 --shard-ports m2=0000:43:00.0,0000:43:00.1";
    let (home, lab, ran) = lab(&format!("{WORDS} --witness m3 --shards 2 {ports}"));
    for part in ["holdfastd holdfastd@1\n", "nexthop via 198.51.100.101 nexthop via 198.51.100.102"]
    {
        assert!(ran.out.contains(part), "{}", ran.out);
    }
    let load = |name: &str| Config::load_shard(&lab.join(name).join("holdfast.toml"), 1).unwrap();
    assert_eq!(load("m1").expect_traffic().outside.device, "0000:42:00.0");
    assert_eq!(load("m2").expect_traffic().outside.device, "0000:43:00.0");
    assert_eq!(load("m3").own_address().unwrap().port(), 7_010);
    assert_eq!(load("m3").shard_count(), 2);
    let (file, mut out) = (lab.join("m1/holdfast.toml"), Vec::new());
    run(["holdfast", "config", "check", file.to_str().unwrap()], &mut out, &mut Vec::new());
    let out = String::from_utf8(out).unwrap();
    assert!(out.lines().any(|line| line.contains(": note: ") && line.contains("road")), "{out}");
    // The host is still prepared for shard 0 if the entry of shard 1 is missing.
    let text = fs::read_to_string(&file).unwrap().replace("number = 1", "number = 2");
    fs::write(&file, text).unwrap();
    assert_eq!(crate::cli::shards::configs(&file, None).unwrap().len(), 1);
    assert!(crate::cli::shards::one_config(&file, None).is_err());
    for (more, problem) in [
        ("--shards 3", "needs 2 --shard-ports"),
        ("--shards 2 --target web3=192.0.2.101", "192.0.2.101 is not a free address"),
    ] {
        let ran = new_cluster(&home.path().join("bad"), &format!("{WORDS} {ports} {more}"));
        assert!(ran.exit == Exit::Usage && ran.stderr.contains(problem), "{}", ran.stderr);
    }
}
