//! Tests of lost output, interrupted commands and printed commands, on a gateway from `holdfast init`.

use super::{INIT, Machine, router};

/// Names as people write or paste them. Services and tokens accept only plain names.
const NAMES: [&str; 8] = [
    "Acme Corp",
    "O'Brien",
    "D’Arcy–North",
    "नमस्ते",
    "x$(touch marker)",
    "a;b*`touch marker`",
    "--json",
    "depot\nsecond line",
];

impl Machine {
    /// Runs a command line in which `$NAME` is `name`, and returns its output whatever the exit code.
    fn run_with(&self, name: &str, line: &str) -> String {
        String::from_utf8(self.command(line).env("NAME", name).output().unwrap().stdout).unwrap()
    }

    /// Runs a printed command as if it were pasted into a shell.
    #[track_caller]
    fn paste(&self, command: &str) -> String {
        std::fs::write(self.dir.path().join("pasted"), command).unwrap();
        self.run("bash -e pasted; test ! -e marker")
    }
}

/// Returns the rest of the line after `words`.
#[track_caller]
fn after<'a>(output: &'a str, words: &str) -> &'a str {
    output.lines().find_map(|it| Some(it.split_once(words)?.1)).expect(output)
}

#[test]
fn printed_commands_work_in_a_shell_for_entries_with_awkward_names() {
    let router = router("names");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(INIT);

    for (n, name) in (20..).zip(NAMES) {
        let run = |line: &str| machine.run_with(name, line);

        let refusal = run(&format!(
            r#"umask 077; for key in old new; do head -c 30 /dev/urandom | base32 >$key; done
               holdfast connection add --remote-id p{n}.example --psk-file old --local-ts 10.0.1.0/24 \
                 --remote-ts 172.20.{n}.0/24 --remote-address 10.0.1.1{n} \
                 --accept control_character -- "$NAME"
               holdfast connection disable -- "$NAME"
               holdfast connection start -- "$NAME""#
        ));
        let enable = after(&refusal, "NEXT ACTION: run `").strip_suffix('`').unwrap();
        assert!(machine.paste(enable).contains("takes effect"), "{enable}");

        let rotated = run(r#"holdfast connection key --psk-file new -- "$NAME""#);
        let forget = after(&rotated, "the new key, run: ");
        assert!(machine.paste(forget).contains("takes effect"), "{forget}");

        let refusal = run(&format!(
            r#"holdfast target add --delivery nat --accept control_character -- "$NAME" 10.0.1.{n}
               holdfast service add web --address 10.200.0.1 --server other=10.0.1.{n} --leave-default"#
        ));
        let option = after(&refusal, "list that target with ");
        let separator = if name.starts_with('-') { "=" } else { "><" };
        let words = machine.paste(&format!("printf '<%s>' {option}"));
        assert_eq!(words, format!("<--target{separator}{name}>"));

        // The name of a group cannot have a line break.
        if !name.contains('\n') {
            let refusal =
                run(r#"holdfast user add --generate-password --group="$NAME" -- "$NAME""#);
            assert!(!refusal.contains("Password: "), "{refusal}");
            machine.paste(after(&refusal, "make it anyway with: "));
            machine.expect("holdfast user list", 0, &[name]);
        }
    }

    let lists =
        machine.run("holdfast connection list; holdfast target list; holdfast doctor || true");
    assert!(!lists.contains("\nsecond line"), "{lists}");
}

#[test]
fn lost_secret_is_not_stored_and_a_cut_configuration_is_refused() {
    let router = router("lost");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(&format!("{INIT}; holdfast user add ann --generate-password"));
    let state = || machine.run("holdfast config show; holdfast token list; ls");

    for (line, field) in [
        ("user add bob --generate-password --profile apple", "password"),
        ("user passwd ann --generate-password", "password"),
        ("token create ci --role read", "token"),
    ] {
        let before = state();
        machine.expect(&format!("holdfast {line} >/dev/full"), 1, &["was not stored"]);
        assert_eq!(state(), before, "{line}");

        let json = machine.run(&format!("holdfast {line} --json 2>/dev/null"));
        assert!(serde_json::from_str::<serde_json::Value>(&json).unwrap()[field].is_string());
    }
    machine.expect("holdfast token create ci --role read", 1, &["is not valid"]);

    machine.run("holdfast config show >shown; holdfast config export exported");
    for file in ["shown", "exported"] {
        machine.run(&format!(r#"sed '/^name = "bob"/q' {file} >cut"#));
        for command in ["check cut", "apply cut", "apply - <cut"] {
            machine.expect(&format!("holdfast config {command}"), 1, &["lost its end"]);
        }
    }

    let json = machine.run("holdfast cluster invite --witness --json 2>/dev/null");
    assert!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["token"].is_string());
}

/// The test of the help's examples cannot run these commands as the help shows them.
#[test]
fn commands_without_a_runnable_example_fail_with_standard_output_on_a_full_disk() {
    let router = router("rest");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(&format!("{INIT}; holdfast user add ann --generate-password"));

    for line in [
        "holdfast capture --seconds 1 --write -",
        "holdfast capture --seconds 1 --write capture.pcapng",
        "holdfast config revert 2 --dry-run",
        "holdfastd --version",
        "holdfast-target --help",
        "holdfast-witness --version",
    ] {
        machine.expect(&format!("{line} >/dev/full"), 1, &["cannot write to standard output"]);
    }
}

#[test]
fn interrupted_init_says_so_and_is_finished_by_the_same_command() {
    let router = router("again");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(
        r#"cp bin/systemctl working
           echo '#!/bin/sh
           [ "$4" = holdfastd ] || exit 0
           kill -TERM $PPID
           while kill -0 $PPID 2>/dev/null; do :; done' >bin/systemctl"#,
    );

    machine.expect(&format!("{INIT} || true"), 0, &["interrupted", "the same command again"]);
    machine.run("cp working bin/systemctl");
    machine.expect("holdfast init --public other.example.org", 1, &["already set up"]);

    machine.expect(INIT, 0, &["is finished"]);
    machine.run("holdfast user add ann --generate-password");
    machine.expect(INIT, 1, &["already set up"]);
}
