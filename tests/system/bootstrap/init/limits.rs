//! Tests of the limits of files and names, and of unusable certificate files.

use super::{INIT, Machine, router};

/// The memory and the CPU time in which a command must refuse its input. Unlike the time on the
/// clock, the CPU time does not depend on other tests.
const ULIMIT: &str = "ulimit -v 1048576; ulimit -t 2";
const REPLACE: &str = "holdfast credential replace gateway";
const CERTIFICATE: &str = "/etc/holdfast/gateway.pem";
const KEY: &str = "/etc/holdfast/gateway.key";

#[test]
fn inputs_of_ten_times_their_limit_are_refused_within_2_s_and_1_gib() {
    let router = router("large");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(INIT);
    let ca = |option: &str| {
        format!(
            "printf '[[ca]]\\nname = \"a\"\\n{option} = \"large\"\\n' >ca.toml; holdfast config diff ca.toml"
        )
    };

    for (limit_mib, line) in [
        (64, "holdfast config check large"),
        (64, "holdfast config apply large"),
        (64, "holdfast config apply - <large"),
        (64, "holdfast config diff large"),
        (64, "echo '{\"log\":' 1<>large; holdfast backup large --print"),
        (1_024, "echo '{\"holdfast_backup\":' 1<>large; holdfast config apply large"),
        (64, "holdfast counters --segment large"),
        (16, "holdfast config import large"),
        (64, &ca("crl_file")),
        (4, &ca("certificate_file")),
        (4, &format!("{REPLACE} --certificate-file large --key-file {KEY}")),
        (1, &format!("{REPLACE} --certificate-file {CERTIFICATE} --key-file large")),
        (1, "holdfast user add ann --password-file large"),
        (1, "cat large | holdfast user add ann --password-file -"),
        (1, "holdfast backup saved --passphrase-file large"),
    ] {
        let create = format!("rm -f large; truncate -s {}M large; chmod 600 large", 10 * limit_mib);
        machine.run(&create);
        let output = machine.command(&format!("{ULIMIT}; {line}")).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        let is_refused = matches!(output.status.code(), Some(1 | 2));
        assert!(
            is_refused && said.contains(&format!("limit of {limit_mib} MiB")),
            "{line}: {said}"
        );
    }
}

#[test]
fn ten_times_as_many_entries_or_named_bytes_as_allowed_are_refused_within_2_s_and_1_gib() {
    let router = router("many");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(&format!("{INIT}; truncate -s 4M certificates"));
    let refuse = |command: &str, text: String, limit: &str| {
        std::fs::write(machine.dir.path().join("many"), text).unwrap();
        machine.expect(&format!("{ULIMIT}; holdfast {command} many"), 1, &[limit]);
    };

    for (list, most) in [
        ("radius", 2),
        ("credential", 16),
        ("ca", 64),
        ("pool", 256),
        ("target", 512),
        ("service", 1_024),
        ("connection", 16_384),
    ] {
        refuse("config apply", format!("[[{list}]]\n").repeat(10 * most), &format!("most {most} "));
    }
    refuse("config apply", "[[user]]\n".repeat(655_360), "400000 tables");

    let ca = |n| format!("[[ca]]\nname = 'ca{n}'\ncertificate_file = 'certificates'\n");
    refuse("config apply", (0..40).map(ca).collect(), "limit of 16 MiB");

    refuse("user import", format!("name\nann{}\n", ",x".repeat(2_560)), "256 columns");
    // A pattern without a match does not count towards the limit of files, as a missing file does.
    refuse("config import", "include none*\n".repeat(81_920), "8192 include statements");
}

#[test]
fn stated_maximum_lengths_work_and_one_more_byte_is_refused() {
    let router = router("long");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(INIT);

    let user = "u".repeat(253);
    machine.run(&format!("holdfast user add {user} --generate-password"));
    machine.run(&format!("holdfast user disable {user}"));
    let longer = format!("! holdfast user add {user}u --generate-password");
    machine.expect(&longer, 0, &["253 bytes"]);

    let apply = |name: usize, identity: usize| {
        let (name, identity) = ("n".repeat(name), "i".repeat(identity));
        let entry = format!(
            "[[connection]]\nname = '{name}'\nremote_id = '{identity}'\n\
             psk = 'tulip gravel 81 oboe marsh'\nremote_ts = ['10.77.0.0/24']\nlocal_ts = ['10.0.1.0/24']\n"
        );
        std::fs::write(machine.dir.path().join("entry.toml"), entry).unwrap();
        "holdfast config show >new.toml; cat entry.toml >>new.toml; holdfast config apply new.toml"
    };
    for (name, identity, limit) in [(256, 9, "255 bytes"), (9, 1_025, "1024 bytes")] {
        machine.expect(&format!("{} --accept value_too_long", apply(name, identity)), 2, &[limit]);
    }
    machine.run(apply(255, 1_024));
}

#[test]
fn commands_give_the_same_cause_for_a_certificate_that_is_not_used() {
    let router = router("unused");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(INIT);
    machine.run(&format!("(printf ' '; cat {CERTIFICATE}) >chain.pem; cp chain.pem {CERTIFICATE}"));

    let cause = format!(".pem: line 1: {}", holdfast_pki::PkiError::NotPlain);
    for line in [
        "holdfast config check /etc/holdfast/holdfast.toml",
        &format!("{REPLACE} --certificate-file chain.pem --key-file {KEY}"),
    ] {
        machine.expect(line, 1, &[&cause]);
    }
}

#[test]
fn doctor_and_config_check_report_a_ca_that_was_appended_to_the_clusters_without_a_line_break() {
    let router = router("joined");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(INIT);
    machine.run(&format!(
        r#"printf %s "$(cat /etc/holdfast/ca.pem)" | cat - {CERTIFICATE} >joined.pem
           cp joined.pem /etc/holdfast/ca.pem"#
    ));

    let cause = holdfast_pki::PkiError::LineBreakMissing.to_string();
    for line in ["holdfast config check /etc/holdfast/holdfast.toml", "holdfast doctor"] {
        machine.expect(&format!("! {line} --json"), 0, &["ca.pem: line ", &cause]);
    }
}
