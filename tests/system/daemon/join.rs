//! Tests of `holdfast cluster invite` and `holdfast join`.

use super::{CLI, Cluster, DAEMON, KEY};
use holdfast::common::pki;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A process that ends with its test.
struct Running(Child);

impl Running {
    fn start(command: &mut Command) -> Self {
        let command = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self(command.spawn().unwrap())
    }

    /// Waits for the process, and returns whether it succeeded and what it printed.
    fn finish(mut self) -> (bool, String) {
        let mut said = String::new();
        self.0.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        self.0.stdout.take().map(|mut it| it.read_to_string(&mut said).unwrap());
        (self.0.wait().unwrap().success(), said)
    }

    #[track_caller]
    fn succeeds(self) -> String {
        let (is_ok, said) = self.finish();
        assert!(is_ok, "{said}");
        said
    }

    #[track_caller]
    fn fails_with(self, expected: &str) {
        let (is_ok, said) = self.finish();
        assert!(!is_ok && said.contains(expected), "{said}");
    }

    /// Returns the token that a running `holdfast cluster invite` prints.
    fn token(&mut self) -> String {
        let mut line = String::new();
        BufReader::new(self.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        if let Some((_, token)) = line.trim().split_once(" join ") {
            return token.to_owned();
        }
        self.0.stderr.take().unwrap().read_to_string(&mut line).unwrap();
        panic!("no token: {line}");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A new machine, with its own directory and a `systemctl` that only records its arguments.
struct Machine<'a> {
    cluster: &'a Cluster,
    number: u8,
    dir: PathBuf,
    daemon: Option<Running>,
}

impl<'a> Machine<'a> {
    fn new(cluster: &'a Cluster, number: u8) -> Self {
        let dir = cluster.path(&format!("machine-{number}"));
        fs::create_dir(&dir).unwrap();
        std::os::unix::fs::symlink(cluster.path("systemctl"), dir.join("systemctl")).unwrap();
        Self { cluster, number, dir, daemon: None }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join("etc").join(name)
    }

    fn program(&self, program: &str) -> Command {
        let mut command = Command::new(Path::new(CLI).with_file_name(program));
        command.env("PATH", &self.dir).current_dir(&self.dir);
        command
    }

    fn begin_join(&self, token: &str, more: &[&str]) -> Running {
        let socket = self.cluster.path(&format!("socket-{}", self.number));
        let mut command = self.program("holdfast");
        command.args(["join", token, "--config", "etc/holdfast.toml", "--socket"]).arg(socket);
        command.args(["--address", &self.cluster.address(self.number)]);
        Running::start(command.args(["--set", "member.data_dir=data"]).args(more))
    }

    /// Starts the daemon as systemd would, once `joining` has asked for that.
    fn complete(&mut self, mut joining: Running) -> String {
        let asked = self.cluster.wait("a call of systemctl", || {
            let asked = fs::read_to_string(self.dir.join("asked")).ok().filter(|it| !it.is_empty());
            asked.map(Some).or_else(|| joining.0.try_wait().unwrap().map(|_| None))
        });
        let Some(asked) = asked else { panic!("{}", joining.finish().1) };
        assert_eq!(asked, "enable --now --no-block holdfastd\n");
        self.daemon = Some(Running(daemon(self.cluster, self.number, &self.file("holdfast.toml"))));
        joining.succeeds()
    }

    fn join(&mut self, token: &str) -> String {
        self.complete(self.begin_join(token, &["--timeout", "30s"]))
    }
}

/// Starts a daemon without a journal, so that its log also has the audit records.
fn daemon(cluster: &Cluster, member: u8, config: &Path) -> Child {
    let log = fs::File::create(cluster.path(&format!("log-{member}"))).unwrap();
    let mut daemon = Command::new(DAEMON);
    daemon.arg("--config").arg(config).stdout(Stdio::null()).stderr(log).spawn().unwrap()
}

fn invite(words: &[&str]) -> Running {
    Running::start(Command::new(CLI).args(["cluster", "invite"]).args(words))
}

/// Invites on the member with this configuration file, and returns the token.
fn token_from(config: &Path, words: &[&str]) -> String {
    let mut inviting = invite(&[&["--config", config.to_str().unwrap()], words].concat());
    let token = inviting.token();
    inviting.succeeds();
    token
}

/// Starts a cluster of one member, whose file ends with `more`. The CA's key is beside its `ca.pem`.
fn single(network: u8, more: &str) -> Cluster {
    single_with(network, |text| [text, more].concat())
}

/// Works like [`single`], with any change to the member's file.
fn single_with(network: u8, edit: impl FnOnce(&str) -> String) -> Cluster {
    let mut cluster = Cluster::new(network);
    fs::write(cluster.path("systemctl"), "#!/bin/sh\necho \"$@\" >asked\n").unwrap();
    fs::set_permissions(cluster.path("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
    for unused in ["member-2.pem", "member-3.pem"] {
        fs::remove_file(cluster.path("pki").join(unused)).unwrap();
    }
    let text = cluster.configuration(1, "pki");
    let (text, _) = text.split_once("[[cluster.member]]\nid = 2").unwrap();
    fs::write(cluster.config(1), edit(text)).unwrap();
    cluster.daemons[0] = Some(daemon(&cluster, 1, &cluster.config(1)));
    cluster.wait_for_owner(&[1]);
    cluster
}

fn members(cluster: &Cluster, member: u8) -> Vec<(u64, bool)> {
    let status = cluster.cluster_status(member).unwrap();
    status.members.iter().map(|it| (it.member, it.witness)).collect()
}

#[test]
fn cluster_grows_by_invitations_and_can_still_invite_after_its_first_machine_is_lost() {
    let mut cluster = single(161, "second_address = \"127.161.8.1:7000\"\n");
    let mut first = Running(cluster.daemons[0].take().unwrap());
    let [mut second, mut third, mut fourth] = [2, 3, 4].map(|it| Machine::new(&cluster, it));
    let spent = token_from(&cluster.config(1), &[]);
    let said = second.complete(second.begin_join(&spent, &["--second-address", "127.161.8.2"]));
    assert!(said.contains("Member 2 at 127.161.7.2:7000 has joined"), "{said}");
    let config = second.file("holdfast.toml");
    let text = fs::read_to_string(&config).unwrap();
    for line in ["timing = \"relaxed\"", "second_address = \"127.161.8.2:7000\"", "join = true"] {
        assert!(text.contains(line) && !text.contains(KEY), "{text}");
    }
    for name in ["holdfast.toml", "member-2.key", "ca.key"] {
        assert_eq!(fs::metadata(second.file(name)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    second.begin_join(&spent, &[]).fails_with("is already set up");

    let witness = token_from(&config, &["--witness"]);
    third.complete(third.begin_join(&witness, &["--second-address", "127.161.8.3"]));
    assert!(!third.file("ca.key").exists());
    invite(&["--config", third.file("holdfast.toml").to_str().unwrap()]).fails_with("--dir DIR");
    assert_eq!(members(&cluster, 2), [(1, false), (2, false), (3, true)]);

    first.0.kill().unwrap();
    fs::remove_dir_all(cluster.path("pki")).unwrap();
    let replacing = token_from(&config, &["--replace", "1"]);
    fourth.complete(fourth.begin_join(&replacing, &["--second-address", "127.161.8.4"]));
    assert_eq!(members(&cluster, 4), [(2, false), (3, true), (4, false)]);
    Machine::new(&cluster, 5).begin_join(&witness, &[]).fails_with("the token was already used");
    let (_, shown) = cluster.run_cli(4, &["config", "show"]);
    assert!(shown.contains("name = \"road\""), "{shown}");
    let (code, said) = cluster.run_cli(4, &["config", "reload"]);
    assert_eq!(code, Some(0), "{said}");
    let path = fourth.file("holdfast.toml");
    let (code, said) = cluster.run_cli(4, &["config", "check", path.to_str().unwrap()]);
    assert_eq!(code, Some(0), "{said}");
    let (code, said) = cluster.run_cli(4, &["config", "apply", path.to_str().unwrap()]);
    assert!(code != Some(0) && said.contains("has no [[connection]]"), "{said}");
    assert_eq!(cluster.run_cli(4, &["config", "show"]).1, shown);

    // An entry that is added to the file joins those of the cluster.
    let target = "[[target]]\nname = \"web2\"\naddress = \"192.0.2.12\"\n";
    fs::write(&path, fs::read_to_string(&path).unwrap() + target).unwrap();
    let (code, said) = cluster.run_cli(4, &["config", "reload"]);
    assert_eq!(code, Some(0), "{said}");
    let (_, shown) = cluster.run_cli(4, &["config", "show"]);
    assert!(["road", "web1", "web2"].iter().all(|name| shown.contains(name)), "{shown}");
}

#[test]
fn invitation_whose_token_cannot_be_printed_is_not_recorded() {
    let cluster = single(177, "");
    let config = cluster.config(1);
    let mut command = Command::new(CLI);
    command.args(["cluster", "invite", "--witness", "--config"]).arg(&config);
    let lost = command.stdout(fs::File::create("/dev/full").unwrap()).output().unwrap();
    assert_eq!(lost.status.code(), Some(1), "{lost:?}");

    // The records are in order, so that of the lost token would come before this one.
    token_from(&config, &["--witness", "--expires", "77s"]);
    let log = cluster.wait("the audit record", || {
        Some(cluster.log(1)).filter(|it| it.contains(r#""lifetime_s":77"#))
    });
    assert!(!log.contains(r#""lifetime_s":3600"#), "{log}");
}

#[test]
fn invitation_signed_off_the_members_admits_one_of_two_machines_and_survives_an_interruption() {
    let cluster = single(162, "");
    let dir = cluster.path("authority");
    fs::create_dir(&dir).unwrap();
    fs::copy(cluster.path("pki/ca.pem"), dir.join("ca.pem")).unwrap();
    fs::rename(cluster.path("pki/ca.key"), dir.join("ca.key")).unwrap();
    invite(&["--config", cluster.config(1).to_str().unwrap()]).fails_with("needs the key");

    let mut inviting = invite(&["--dir", dir.to_str().unwrap(), "--at", &cluster.address(1)]);
    let token = inviting.token();
    let mut machines = [2, 3].map(|it| Machine::new(&cluster, it));
    // Neither daemon starts, so the machine that wins the token gives up.
    let racing = machines.each_ref().map(|it| it.begin_join(&token, &["--timeout", "1s"]));
    let said = racing.map(|it| it.finish().1);
    let winner = said.iter().position(|it| it.contains("holdfastd has not started")).unwrap();
    assert!(said[1 - winner].contains("the token was already used"), "{said:?}");
    assert!(inviting.succeeds().contains("signed the certificate of member 2"));
    assert_eq!(cluster.cluster_status(1).unwrap().change, "");

    machines[winner].join(&token);
    cluster.wait("the first member's file to record the growth", || {
        holdfast::config::Config::load_own(&cluster.config(1)).unwrap().cluster.join.then_some(())
    });
    assert_eq!(members(&cluster, 1), [(1, false), (2, false)]);
    let names = fs::read_dir(machines[winner].file("")).unwrap().map(|it| it.unwrap().file_name());
    let mut names: Vec<_> = names.collect();
    names.sort();
    assert_eq!(names, ["ca.pem", "data", "holdfast.toml", "member-2.key", "member-2.pem"]);
    assert!(dir.join("member-2.pem").exists() && !dir.join("member-2.key").exists());

    let expected =
        [("invitation", "ok"), ("join", "ok"), ("join", "denied"), ("membership_change", "ok")];
    let log = cluster.wait("the audit records", || {
        let log = cluster.log(1);
        let has = |(action, result): &(&str, &str)| {
            let parts = [format!("\"action\":\"{action}\""), format!("\"result\":\"{result}\"")];
            log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
        };
        expected.iter().all(has).then_some(log)
    });
    let secret = &token["hf1-".len() + 64..][..32];
    assert!(!log.contains(secret), "{log}");
}

#[test]
fn bad_tokens_and_unsuitable_machines_are_refused_without_spending_the_token() {
    let mut cluster = single(163, "");
    let config = cluster.config(1);
    let (expiring, token) = (token_from(&config, &["--expires", "1s"]), token_from(&config, &[]));
    let mut machine = Machine::new(&cluster, 2);
    machine.begin_join(&token[..token.len() - 2], &[]).fails_with("incomplete or mistyped");
    machine.begin_join(&token, &["--ports", "eth-a,eth-b,eth-c"]).fails_with("--ports");
    machine
        .begin_join(&token, &["--ports", "net_af_packet0,iface=missing0,net_null1"])
        .fails_with("missing0");
    machine.begin_join(&token, &["--set", "log.colour=1"]).fails_with("colour");
    Machine::new(&cluster, 1)
        .begin_join(&token, &[])
        .fails_with("holdfast cluster invite --replace 1");
    let taken = std::net::TcpListener::bind(cluster.address(2)).unwrap();
    machine.begin_join(&token, &[]).fails_with("cannot listen on 127.163.7.2");
    drop(taken);
    Running::start(machine.program("holdfast-target").args([
        "join",
        &token,
        "--config",
        "etc/target.toml",
    ]))
    .fails_with("the token is for a member");
    cluster.wait("the expiry", || {
        let (_, said) = machine.begin_join(&expiring, &["--set", "log.colour=1"]).finish();
        said.contains("the token has expired").then_some(())
    });
    assert!(!machine.file("").exists());
    let on_member =
        |words: &[&str]| invite(&[&["--config", config.to_str().unwrap()], words].concat());
    on_member(&["--replace", "9"]).fails_with("there is no member 9");
    on_member(&["--target", "web9"]).fails_with("no target \"web9\"");
    on_member(&["--target", "web1"]).fails_with("no member listens");

    assert_eq!(
        cluster.run_cli(1, &["cluster", "add", &format!("7={}", cluster.address(7))]).0,
        Some(0)
    );
    machine.begin_join(&token, &[]).fails_with("holdfast cluster cancel");
    assert_eq!(cluster.run_cli(1, &["cluster", "cancel"]).0, Some(0));
    cluster.wait("the cancellation", || cluster.cluster_status(1)?.change.is_empty().then_some(()));
    machine.join(&token);
    drop(machine);

    // Another cluster takes over the address.
    let mut other = Cluster::new(163);
    cluster.kill(1);
    other.start(1);
    other.wait("the other cluster", || other.cluster_status(1));
    Machine::new(&cluster, 3).begin_join(&token, &[]).fails_with("belongs to another cluster");
    on_member(&[]).fails_with("belongs to another cluster");
}

#[test]
fn invitations_work_during_and_after_a_replacement_of_the_ca() {
    let cluster = single(164, "");
    let (config, new) = (cluster.config(1), cluster.path("new"));
    let before = token_from(&config, &[]);
    let old = cluster.path("pki");
    pki::init_successor(&new, "test", &[1, 2], &old).unwrap();
    let renew = |member, config: &Path, how: &str| {
        let words = ["cluster", "renew", how, "--config", config.to_str().unwrap()];
        cluster
            .wait("the renewal", || (cluster.run_cli(member, &words).0 == Some(0)).then_some(()));
    };
    renew(1, &config, new.to_str().unwrap());
    let [mut second, mut third, mut fourth] = [2, 3, 4].map(|it| Machine::new(&cluster, it));
    second.join(&before);
    let new_key = fs::read_to_string(new.join("ca.key")).unwrap();
    let handed_over = fs::read_to_string(second.file("ca.key")).unwrap();
    assert!(!handed_over.contains(&new_key), "the previous CA's token obtains only that CA's key");
    renew(2, &second.file("holdfast.toml"), new.to_str().unwrap());
    third.join(&token_from(&second.file("holdfast.toml"), &[]));
    renew(1, &config, "--conclude");
    renew(2, &second.file("holdfast.toml"), "--conclude");
    renew(3, &third.file("holdfast.toml"), "--conclude");
    fourth.join(&token_from(&third.file("holdfast.toml"), &[]));
    assert_eq!(members(&cluster, 4).len(), 4);
    // The file also has the first CA, from which all members derive their hash seeds.
    assert_eq!(
        fs::read_to_string(fourth.file("ca.pem")).unwrap(),
        fs::read_to_string(old.join("ca.pem")).unwrap()
    );
    for key in [cluster.path("pki/ca.key"), fourth.file("ca.key")] {
        assert_eq!(fs::read(key).unwrap(), fs::read(new.join("ca.key")).unwrap());
    }
}

#[test]
fn invited_target_gets_ipv6_only_if_one_of_its_own_services_has_an_ipv6_address() {
    let addresses = "[addresses]\ninside_ipv6 = 'fd00::100'\n\
                     service = ['198.51.100.100', '2001:db8::100']\n";
    let more = "[targets]\nlisten = '127.168.7.1:7001'\n\
                [[target]]\nname = 'web2'\naddress = '192.0.2.12'\n\
                [[service]]\nname = 'db'\naddresses = ['10.8.0.9']\ntargets = ['web2']\n";
    let cluster = single_with(168, |text| {
        let text = text.replace("[addresses]\n", addresses);
        text.replace("\"10.77.0.0/16\"", "'10.77.0.0/16', 'fd77::/64'") + more
    });
    for (number, name, has_ipv6) in [(2, "web1", true), (3, "web2", false)] {
        let token = token_from(&cluster.config(1), &["--target", name]);
        let machine = Machine::new(&cluster, number);
        let words = ["join", &token, "--config", "etc/target.toml", "--interface", "lo"];
        let _joining = Running::start(machine.program("holdfast-target").args(words));
        cluster.wait("a call of systemctl", || machine.dir.join("asked").exists().then_some(()));
        // A file is valid only with all of the IPv6 options or none.
        let config = holdfast::config::AgentConfig::load(&machine.file("target.toml")).unwrap();
        assert_eq!(config.network.inside_v6.is_some(), has_ipv6, "{name}");
    }
}

#[test]
fn agent_of_a_target_gets_its_certificate_and_configuration_but_cannot_become_a_member() {
    let more = "[targets]\nlisten = \"127.165.7.1:7001\"\n[[pool]]\nname = \"phones\"\n\
                addresses = [\"10.9.0.0/24\"]\n[[connection]]\nname = \"phones\"\n\
                remote_id = \"a@example.org\"\npsk = \"another-long-key\"\npool = \"phones\"\n";
    let cluster = single(165, more);
    let token = token_from(&cluster.config(1), &["--target", "web1"]);
    let machine = Machine::new(&cluster, 2);
    machine.begin_join(&token, &[]).fails_with("holdfast-target join");
    // The agent itself would change this host's routes, so the test does not start it.
    let words = [
        "join",
        &token,
        "--config",
        "etc/target.toml",
        "--interface",
        "lo",
        "--check",
        "127.165.7.2:80",
    ];
    let _joining = Running::start(machine.program("holdfast-target").args(words));
    cluster.wait("a call of systemctl", || machine.dir.join("asked").exists().then_some(()));
    Running::start(machine.program("holdfast-target").args(["check", "etc/target.toml"]))
        .succeeds();
    let config = holdfast::config::AgentConfig::load(&machine.file("target.toml")).unwrap();
    let protected: Vec<_> = config.network.protected.iter().map(ToString::to_string).collect();
    assert_eq!(protected, ["10.9.0.0/24", "10.77.0.0/16"]);
    assert!(config.network.learn_networks);
    assert_eq!(config.health.tcp, ["127.165.7.2:80".parse().unwrap()]);
    assert_eq!(config.members, [(1, "127.165.7.1:7001".parse().unwrap())]);
    assert!(!machine.file("ca.key").exists());

    // A member that joins listens for agents at its own address.
    let mut member = Machine::new(&cluster, 3);
    member.join(&token_from(&cluster.config(1), &[]));
    let text = fs::read_to_string(member.file("holdfast.toml")).unwrap();
    assert!(text.contains("listen = \"127.165.7.3:7001\""), "{text}");
}

#[test]
fn stolen_ca_key_is_useless_after_a_revocation_while_members_still_invite_and_renew() {
    let cluster = single(167, "[targets]\nlisten = \"127.167.7.1:7001\"\n");
    let (config, stolen) = (cluster.config(1), cluster.path("stolen"));
    let [mut second, mut third, mut fourth] = [2, 3, 4].map(|it| Machine::new(&cluster, it));
    second.join(&token_from(&config, &[]));
    third.join(&token_from(&config, &["--witness"]));
    fs::create_dir(&stolen).unwrap();
    for name in ["ca.pem", "ca.key"] {
        fs::copy(second.file(name), stolen.join(name)).unwrap();
    }
    pki::issue(&stolen, 3).unwrap();
    pki::issue(&stolen, 9).unwrap();
    pki::issue_target(&stolen, "test", "web1").unwrap();
    let passes = |stem: &str, port: u16| {
        let [certificate, key] = ["pem", "key"].map(|it| stolen.join(format!("{stem}.{it}")));
        let own = pki::Credentials::load(&stolen.join("ca.pem"), &certificate, &key).unwrap();
        let tls = rustls::ClientConnection::new(own.client(), pki::expected_name(1).unwrap());
        let socket = std::net::TcpStream::connect(("127.167.7.1", port)).unwrap();
        let mut stream = rustls::StreamOwned::new(tls.unwrap(), socket);
        // A member that accepts the certificate closes the idle connection without a TLS alert.
        !stream.read_exact(&mut [0]).unwrap_err().to_string().contains("alert")
    };
    let run = |member, words: &[&str]| {
        let (code, said) = cluster.run_cli(member, &[&["cluster"], words].concat());
        assert_eq!(code, Some(0), "{said}");
        said
    };
    let directory = stolen.to_str().unwrap();
    let invite_with_stolen_key = || invite(&["--dir", directory, "--at", &cluster.address(1)]);
    assert!(passes("member-3", 7000));
    let token = invite_with_stolen_key().token();

    let said = run(1, &["revoke", "2"]);
    assert!(said.contains("CA is restricted") && !said.contains("not connected"), "{said}");
    assert!(!passes("member-3", 7000) && !passes("member-9", 7000) && !passes("target-web1", 7001));
    assert!(run(1, &["status", "--json"]).contains("unaccepted_key"));
    invite_with_stolen_key().fails_with("CA is restricted");
    fourth.begin_join(&token, &[]).fails_with("does not know this token");

    fourth.join(&token_from(&config, &[]));
    let (witness, target) = (third.file("holdfast.toml"), stolen.join("target-web1.pem"));
    let accept = |config: &Path| {
        Running::start(
            Command::new(CLI).args(["cluster", "accept", "--config"]).arg(config).arg(&target),
        )
    };
    accept(&witness).fails_with("a witness cannot vouch");
    accept(&fourth.file("holdfast.toml")).succeeds();
    assert!(passes("target-web1", 7001));
    run(3, &["renew", directory, "--config", witness.to_str().unwrap()]);
    drop(third);
    let _restarted = Running(daemon(&cluster, 3, &witness));
    cluster.wait_for_owner(&[1, 3, 4]);
}
