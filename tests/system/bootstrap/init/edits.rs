//! Tests of the commands that edit the configuration of a gateway from `holdfast init`.

use super::{INIT, Machine, router};

#[test]
fn dry_run_of_each_editing_command_changes_neither_the_files_nor_the_cluster() {
    let router = router("dry");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(&format!("{INIT} --no-start --config other/holdfast.toml; {INIT}"));
    machine.run("umask 077; for key in old new; do echo $key | sha256sum | cut -c-40 >$key; done");
    let state =
        || machine.run("holdfast config show; find /etc/holdfast -type f | sort | xargs sha256sum");

    for line in [
        "connection add b --remote-id b --remote-ts 10.78.0.0/16 --local-ts 10.0.1.0/24 --psk-file old",
        "connection key b --psk-file new",
        "connection key b --forget-previous",
        "connection remove b",
        "target add web1 10.0.1.20 --delivery nat",
        "target weight web1 2",
        "service add web --address 10.200.0.1 --target web1 --leave-default",
        "service remove web",
        "target remove web1",
        "credential renew",
        "credential renew --new-ca",
        "credential replace gateway --certificate-file other/gateway.pem --key-file other/gateway.key",
        "credential renew --new-ca --public vpn.example.net",
        "cluster invite --floating 10.0.1.100",
    ] {
        let before = state();
        let said =
            machine.expect(&format!("holdfast {line} --strict --dry-run"), 0, &["takes effect"]);
        assert!(!said.contains("holdfast join"), "{said}");
        assert_eq!(state(), before, "{line}");

        machine.run(&format!("holdfast {line} --strict"));
        assert_ne!(state(), before, "{line}");
    }
}

#[test]
fn edit_that_the_configuration_does_not_allow_is_refused_with_its_cause() {
    let router = router("used");
    let machine = Machine::new(&router, 1, "eth0", 24);
    machine.run(INIT);
    machine.run(
        "holdfast target add web1 10.0.1.20 --delivery nat
         holdfast service add web --address 10.200.0.1 --target web1 --leave-default
         holdfast connection add people --allow 'deny web' --allow 0.0.0.0/0",
    );

    machine.expect("holdfast target remove web1", 2, &["service \"web\" lists \"web1\""]);
    machine.expect("holdfast service remove web", 2, &["people", "allow lists \"web\""]);
    machine.expect("holdfast service add dns --address 10.200.0.2", 2, &["has no targets"]);
    machine.expect(
        "echo key | holdfast connection key people --psk-file -",
        1,
        &["has no pre-shared key"],
    );
}

#[test]
fn renamed_gateway_gets_its_new_identity_in_the_cluster_and_in_an_edited_file() {
    let router = router("name");
    let machine = Machine::new(&router, 1, "eth0", 24);
    let (file, old) = ("/etc/holdfast/holdfast.toml", "'@vpn.example.org'");
    machine.run(INIT);
    machine.run(&format!("sed -i \"s/^local_id.*/ local_id={old} # Ours./\" {file}"));
    machine.run("holdfast config reload");
    let before = machine.run(&format!("cat {file}"));

    machine.run("holdfast credential renew --new-ca --public vpn.example.net");
    assert_eq!(machine.run(&format!("cat {file}")), before.replace(old, "\"vpn.example.net\""));
    machine.expect("holdfast config show", 0, &["local_id = \"vpn.example.net\""]);
    machine.expect(&format!("holdfast config diff {file}"), 0, &["No changes"]);
}
