//! Tests that `./scripts/demo`, `./scripts/test` and `./scripts/install` explain an unsuitable machine
//! before they build, and that `./scripts/test all` keeps honest results.
//!
//! The real scripts run with a `PATH` in which small shell programs play the machine's tools.

#![allow(clippy::expect_used, reason = "a test fails with its expectations")]

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const RUST: &str = include_str!("../.rust-version").trim_ascii();
const OLDEST_RUST: &str = env!("CARGO_PKG_RUST_VERSION");
const SCRIPTS: [&str; 2] = ["demo", "test"];
/// The real programs that the scripts may use. No package manager is among them.
const UTILITIES: &str = "bash cat cut dirname find grep mkdir readlink sort tr";
/// The line with which the emulated Cargo refuses any work.
const CARGO_CALLED: &str = "cargo was called";

/// The name of an emulated program, and its shell code.
type Tool<'a> = (&'a str, &'a str);
const ORDINARY_USER: Tool<'_> = ("id", "echo 1000");

/// Runs a script as root on a machine with namespaces and the oldest suitable Rust, except as `tools` change
/// that. Returns its exit code and output.
fn run(script: &str, tools: &[Tool<'_>]) -> (Option<i32>, String) {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    for name in UTILITIES.split(' ') {
        symlink(Path::new("/usr/bin").join(name), home.join(name)).expect("a link");
    }
    let rust = format!(
        "case $* in *--version) echo rust {OLDEST_RUST}.0 ;; *) echo {CARGO_CALLED} >&2; exit 1 ;; esac"
    );
    let suitable = [("id", "echo 0"), ("unshare", ""), ("cargo", &rust), ("rustc", &rust)];
    for (name, code) in suitable.iter().chain(tools) {
        fs::write(home.join(name), format!("#!/bin/sh\n{code}\n")).expect("a file");
        fs::set_permissions(home.join(name), fs::Permissions::from_mode(0o755)).expect("a mode");
    }
    let output = Command::new(format!("{ROOT}/scripts/{script}"))
        .env_clear()
        .envs(["PATH", "HOME", "CARGO_TARGET_DIR"].map(|name| (name, home)))
        .output()
        .expect("the script starts");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

/// Asserts that a script ends before it builds, with an error that contains all of `expected`.
fn expect_refusal(script: &str, tools: &[Tool<'_>], expected: &[&str]) {
    let (code, output) = run(script, tools);
    let error = output.lines().find(|line| line.starts_with("error: ")).unwrap_or_default();
    assert!(expected.iter().all(|words| error.contains(words)), "{script}: {output}");
    assert!(code == Some(2) && !output.contains(CARGO_CALLED), "{script}: {code:?}: {output}");
}

#[test]
fn demo_without_root_asks_for_sudo() {
    expect_refusal("demo", &[ORDINARY_USER], &["need root", "sudo", "scripts/demo"]);
}

#[test]
fn scripts_name_the_rust_version_that_they_need() {
    assert_eq!(RUST.rsplit_once('.').map(|it| it.0), Some(OLDEST_RUST));
    for script in SCRIPTS {
        for program in ["cargo", "rustc"] {
            let old = (program, "echo rust 1.99.0");
            expect_refusal(script, &[old], &["1.99.0", OLDEST_RUST, "sh.rustup.rs"]);
            let missing = (program, "exit 127");
            expect_refusal(script, &[missing], &["not found", OLDEST_RUST, "sh.rustup.rs"]);
        }
        expect_refusal(script, &[("rustup", "exit 1")], &["rustup toolchain install", RUST]);
    }
}

#[test]
fn scripts_name_the_fix_for_each_cause_of_missing_namespaces() {
    for (cause, fix) in [
        ("Invalid argument", "CONFIG_NET_NS"),
        ("No space left on device", "user.max_net_namespaces"),
        ("Operation not permitted", "--privileged"),
    ] {
        let unshare = format!("echo unshare: unshare failed: {cause} >&2; exit 1");
        for script in SCRIPTS {
            expect_refusal(script, &[("unshare", &unshare)], &["namespaces", cause, fix]);
        }
    }
}

#[test]
fn test_script_without_root_names_missing_packages_and_continues_once_they_are_installed() {
    let mut tools =
        vec![ORDINARY_USER, ("apt-get", "exit 1"), ("prometheus", ""), ("promtool", "")];
    expect_refusal("test", &tools, &["sudo apt-get install", "libdpdk-dev"]);

    let (_, output) = run("test", &tools);
    let (_, packages) = output.split_once("--no-install-recommends").expect("a list of packages");
    let installed = format!("printf 'ii  %s \\n' {packages}");
    tools.push(("dpkg-query", &installed));
    let (_, output) = run("test", &tools);
    assert!(output.contains("left out, because network namespaces need root"), "{output}");
    assert!(output.contains(CARGO_CALLED), "{output}");
}

#[test]
fn demo_without_apt_names_what_is_missing_and_continues_once_it_is_there() {
    let programs = "clang gcc pkg-config ip ping ethtool nft tcpdump nginx setpriv sysctl \
                    charon-systemd swanctl";
    let mut tools: Vec<Tool<'_>> = programs.split(' ').map(|name| (name, "")).collect();
    let (_, output) = run("demo", &tools);
    assert!(output.contains("libdpdk-dev") && output.contains(CARGO_CALLED), "{output}");

    tools.push(("pkg-config", "[ $2 != libdpdk ]"));
    expect_refusal("demo", &tools, &["these Debian packages: libdpdk-dev"]);
}

#[test]
fn demo_refuses_an_unknown_dpdk_before_it_installs_or_builds() {
    let releases = include_str!("../crates/dpdk-sys/releases.txt").trim();
    let range = releases.replace(' ', " to ");
    let not_installed = ("pkg-config", "exit 1");
    let offered = ("apt-cache", "echo '  Candidate: 99.11.1-0ubuntu1'");
    expect_refusal("demo", &[not_installed, offered], &["DPDK 99.11", &range, "Debian"]);
    expect_refusal("demo", &[("pkg-config", "echo 20.11.9")], &["DPDK 20.11", &range]);

    for release in releases.split(' ') {
        let installed = format!("echo {release}.4");
        let (_, output) = run("demo", &[("pkg-config", &installed), offered]);
        assert!(!output.contains(&range), "{output}");
    }

    let manual = include_str!("../docs/requirements.md");
    assert!(manual.contains(&format!("DPDK {range}")), "the manual states another range");
}

/// A repository with the real scripts for `./scripts/test all`, and checks that only log their runs.
struct Repository(tempfile::TempDir);

impl Repository {
    const TABLE: &str = "\
build-packages | all | | 1 | check | Build.
first [NAME] | quick | | 1 | check | Pass.
second a|b | all | packages manual | 1 | check | Pass unless the file `broken` exists.
exotic | all | cpu-nonesuch | 1 | check | Need what no machine has.
all | tool | | | run_all_checks | Run the others.
";
    const TEST: &str = r#"#!/usr/bin/env bash
set -euo pipefail
. scripts/lib/common.sh
. scripts/lib/checks.sh
check() {
  echo "$mode${HOLDFAST_PACKAGED:+ on packages}" >>target/runs
  [[ $mode != first || ! -e unable ]] || echo "part: SKIPPED, because it cannot run"
  [[ $mode != first || ! -e meddling ]] || touch new.rs
  [[ $mode != second || ! -e broken ]]
}
mode=$1
"$(runner_of "$1")" "${@:2}"
"#;

    fn new() -> Self {
        let repository = Self(tempfile::tempdir().expect("a directory"));
        repository.shell(&format!(
            "git init -q; mkdir -p scripts/lib tests docs target; echo target >.gitignore
            cp '{ROOT}'/scripts/lib/{{common,requirements,debian,checks}}.sh scripts/lib"
        ));

        let path = repository.0.path();
        fs::write(path.join("scripts/lib/checks.txt"), Self::TABLE).expect("a file");
        fs::write(path.join("scripts/test"), Self::TEST).expect("a file");
        repository.commit("chmod +x scripts/test");
        repository
    }

    fn shell(&self, code: &str) -> String {
        let output = Command::new("bash")
            .args(["-ec", &format!("exec 2>&1; {code}")])
            .current_dir(self.0.path())
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .output()
            .expect("the shell starts");

        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{code}: {text}");
        text
    }

    fn commit(&self, change: &str) {
        self.shell(&format!(
            "{change}; git add -A; git -c user.name=a -c user.email=a@example.org commit -qm change"
        ));
    }

    /// Runs `./scripts/test all`, which must fail because of the exotic check. Returns the checks that
    /// have run, and the list of open checks.
    fn run_all(&self, arguments: &str) -> (String, String) {
        let output = self.shell(&format!(": >target/runs; ! scripts/test all {arguments}"));
        let (_, open) = output.split_once("for this code:\n").expect(&output);
        (self.shell("paste -sd, target/runs").trim().to_owned(), open.to_owned())
    }
}

#[test]
fn release_check_resumes_from_committed_results_and_never_passes_a_skipped_check() {
    let repository = Repository::new();
    let (runs, open) = repository.run_all("");
    assert_eq!(runs, "build-packages,first,second on packages");
    assert!(open.lines().count() == 1 && open.contains("skipped"), "{open}");
    assert!(open.contains("the CPU lacks nonesuch"), "{open}");

    repository.commit("true");
    assert_eq!(repository.run_all("").0, "");

    repository.commit("touch docs/page.md");
    assert_eq!(repository.run_all("").0, "build-packages,second on packages");
}

#[test]
fn release_check_names_failed_and_outdated_checks() {
    let repository = Repository::new();
    repository.commit("touch broken");
    let (_, open) = repository.run_all("");
    assert!(open.lines().any(|it| it.contains("second a|b") && it.contains("failed")), "{open}");

    repository.commit("rm broken");
    let (runs, open) = repository.run_all("--missing");
    assert_eq!(runs, "build-packages,second on packages");
    assert!(open.lines().any(|it| it.contains("first") && it.contains("outdated")), "{open}");

    assert_eq!(repository.run_all("--list").0, "");
    assert_eq!(repository.run_all("first").0, "first");
    assert_eq!(repository.run_all("--list").1.lines().count(), 1);
}

#[test]
fn release_check_records_no_pass_if_a_part_is_skipped_or_the_code_changes_meanwhile() {
    let repository = Repository::new();
    repository.commit("touch unable");
    let (_, open) = repository.run_all("first");
    assert!(open.lines().any(|it| it.contains("first") && it.contains("it cannot run")), "{open}");

    repository.commit("mv unable meddling");
    let output = repository.shell("! scripts/test all first; cat tests/check-results.txt");
    assert!(output.contains("has changed during first") && !output.contains("passed"), "{output}");
}

#[test]
fn release_check_refuses_uncommitted_code_and_a_check_without_a_tier() {
    let repository = Repository::new();
    let output = repository.shell("touch new.rs; ! scripts/test all");
    assert!(output.contains("commit or remove") && output.contains("new.rs"), "{output}");

    let row = "echo 'third | | | 1 | check | Pass.' >>scripts/lib/checks.txt";
    let output = repository.shell(&format!("{row}; ! scripts/test first"));
    assert!(output.contains("third has no tier"), "{output}");
}

#[test]
fn every_mode_of_the_test_script_has_a_function_and_known_needs() {
    let code = r#"
        for file in scripts/lib/{common,checks}.sh; do . "$file"; done
        for runner in "${check_runners[@]}"; do
          [ -x "$runner" ] && [ -f "$runner" ] || grep -q "^$runner() " scripts/test scripts/lib/*.sh ||
            die "$runner does not exist"
        done
        for need in ${check_needs[*]}; do missing_need "$need"; done
        scripts/test --help"#;
    let output = Command::new("bash").args(["-ec", code]).current_dir(ROOT).output().expect("bash");

    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("Run the lints"));
}

/// Runs shell code with the functions of `./scripts/install`, in an empty directory `$root`.
fn with_install_functions(code: &str) -> String {
    let root = tempfile::tempdir().expect("a directory");
    let sources = "exec 2>&1; . scripts/lib/common.sh; . scripts/lib/install.sh";
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c", &format!("{sources}; {code}")])
        .current_dir(ROOT)
        .envs(["root", "CARGO_HOME", "CARGO_TARGET_DIR"].map(|name| (name, root.path())))
        .output()
        .expect("the shell starts");

    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[test]
fn install_counts_swap_and_respects_the_memory_limit_of_a_container() {
    let memory = |groups: &str, limits: &str| {
        with_install_functions(&format!(
            "cd $root; mkdir -p proc/self sys/fs/cgroup/{{a/b,memory/a}}
            printf 'MemTotal: 9000000 kB\\nMemAvailable: 4096000 kB\\nSwapFree: 1024000 kB\\n' >proc/meminfo
            printf '{groups}\\n' >proc/self/cgroup
            (cd sys/fs/cgroup; {limits})
            free_memory_mib 'MemAvailable|SwapFree' $root"
        ))
    };

    assert_eq!(memory("0::/a/b", "echo max >a/b/memory.max"), "5000");
    assert_eq!(
        memory("0::/a/b", "echo max >a/b/memory.max; echo $((1 << 30)) >a/memory.max"),
        "1024"
    );
    assert_eq!(
        memory("0::/", "echo $((1 << 29)) >memory.max; echo anon 12582912 >memory.stat"),
        "500"
    );
    let limit = "echo $((1 << 31)) >memory/a/memory.limit_in_bytes";
    assert_eq!(memory("5:cpu:/\\n4:memory:/a\\n0::/", limit), "2048");
}

#[test]
fn install_fits_its_jobs_into_the_memory_and_tells_a_small_machine_to_build_elsewhere() {
    let jobs = |arguments: &str| with_install_functions(&format!("build_jobs {arguments}"));
    assert_eq!(jobs("$FIRST_JOB_MIB $FIRST_JOB_MIB 64"), "1");
    assert_eq!(jobs("$((FIRST_JOB_MIB + FURTHER_JOB_MIB)) 64000 64"), "2");
    assert_eq!(jobs("64000 64000 4"), "4");
    assert_eq!(jobs("300 9000 8"), "1", "swap allows only one job");

    let refusal = jobs("900 900 2");
    assert!(refusal.contains("has 900 MiB") && refusal.contains("scripts/package"), "{refusal}");
}

#[test]
fn install_adds_up_the_disk_space_that_one_file_system_must_take() {
    let check = |mount: &str| {
        with_install_functions(&format!(
            "TARGET=$root/target; is_installed() {{ false; }}
            free_space() {{ echo $((TOOLS_DISK_MIB + BUILD_DISK_MIB)) {mount}; }}
            need_disk; echo enough"
        ))
    };

    assert_eq!(check("$1"), "enough");
    let refusal = check("/");
    assert!(
        refusal.contains("disk space in /,") && refusal.contains("scripts/package"),
        "{refusal}"
    );
}

#[test]
fn install_replaces_only_packages_from_the_same_or_an_earlier_commit() {
    let check = |installed: &str| {
        with_install_functions(&format!(
            "installed_version() {{ echo '{installed}'; }}
            refuse_downgrade 0.3.0+100.5a~ubuntu24.04 holdfast; echo accepted"
        ))
    };

    for installed in
        ["", "0.2.0+900.ff", "0.3.0+99.ff~debian12", "0.3.0+100.ff~ubuntu24.04", "0.3.0+100.5a"]
    {
        assert_eq!(check(installed), "accepted", "{installed}");
    }
    for installed in ["0.3.0+101.00~debian12", "0.10.0+1.00"] {
        assert!(check(installed).contains("newer than this clone"), "{installed}");
    }
}

#[test]
fn install_replaces_neither_another_role_nor_a_full_package_unasked() {
    let check = |version: &str, refusal: &str| {
        with_install_functions(&format!(
            "installed_version() {{ [ $1 != holdfast ] || echo '{version}'; }}; {refusal}; echo accepted"
        ))
    };

    assert!(
        check("1~debian12", "refuse_other_role holdfast-witness").contains("apt remove holdfast")
    );
    assert_eq!(check("1~debian12", "refuse_other_role holdfast-target"), "accepted");
    assert!(check("1", "refuse_full_package holdfast").contains("came from ./scripts/package"));
    for version in ["", "1~debian12"] {
        assert_eq!(check(version, "refuse_full_package holdfast"), "accepted");
    }
}
