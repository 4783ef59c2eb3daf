//! Project rules that neither rustfmt nor clippy checks.
//!
//! These tests check where `unsafe` code is allowed, which APIs the sans-I/O crates must not use,
//! and that no test is ignored.

#![allow(clippy::expect_used, clippy::panic, reason = "a test reports by panicking")]

use holdfast_cluster::level;
use std::fs;
use std::path::{Path, PathBuf};

/// The sans-I/O ("pure") crates, which get time, randomness and I/O as arguments.
const PURE: &[&str] = &[
    "api", "bgp", "cluster", "control", "crypto", "datapath", "eap", "ike", "ipsec", "maglev",
    "member", "marks", "options", "packet", "pki", "plan", "replica",
];

/// Identifiers for I/O, clocks and the like that a sans-I/O ("pure") crate must not use outside its
/// tests and examples.
const IMPURE_WORDS: &[&str] = &[
    "std::net::UdpSocket",
    "std::net::TcpStream",
    "std::thread",
    "Instant::now",
    "SystemTime::now",
    "std::fs",
    "getrandom::",
];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn rust_files(directory: &Path, into: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    for entry in entries.flatten() {
        let path = entry.path();
        if path.is_dir() {
            rust_files(&path, into);
        } else if path.extension().is_some_and(|e| e == "rs") {
            into.push(path);
        }
    }
}

fn all_rust_files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    for directory in ["appliance", "crates", "dpdk-wrap", "perf", "tests"] {
        rust_files(&root().join(directory), &mut files);
    }
    files
}

/// Returns whether `file` is the file `place`, or belongs to the module in the directory `place`.
fn is_within(file: &Path, place: &Path) -> bool {
    file.starts_with(place) || file == place.with_extension("rs")
}

/// Returns the production code of a file: everything but the items that are marked `cfg(test)`.
///
/// rustfmt indents the last line of an item, a field or a statement like its attribute.
fn shipped(text: &str) -> String {
    let mut code = String::new();
    let mut lines = text.lines().take_while(|line| *line != "#![cfg(test)]");
    while let Some(line) = lines.next() {
        let Some(indent) = line.strip_suffix("#[cfg(test)]").filter(|it| it.trim().is_empty())
        else {
            code.extend([line, "\n"]);
            continue;
        };
        let mut is_in_block = false;
        for line in lines.by_ref() {
            let line = line.split("//").next().unwrap_or(line).trim_end();
            let rest = line.strip_prefix(indent).unwrap_or(line);
            let is_outermost = !rest.starts_with(' ');
            // A string in a block can have lines with any indentation.
            let is_last = if is_in_block {
                rest.starts_with(['}', ')', ']']) && rest.ends_with(['}', ';', ','])
            } else {
                rest.ends_with(';') || is_outermost && rest.ends_with(['}', ','])
            };
            if is_last {
                break;
            }
            is_in_block |= is_outermost && rest.ends_with(['{', '(', '[']);
        }
    }
    code
}

#[test]
fn source_checks_skip_a_test_item_but_not_the_code_after_it() {
    for item in [
        "mod tests;",
        "Variant = 14, // A comment.",
        "/// A comment,\n#[derive(Debug)]\nstruct Empty {}",
        "let sum = first\n    + second;",
        "fn long(\n    a: u8,\n) -> u8 {\n    a\n}",
        "fn bounded<T>()\nwhere\n    T: Copy,\n{\n    call();\n}",
        "mod tests {\n    fn a() {\n    }\n\n    const A: &str = \"\ntext;\n\";\n}",
    ] {
        for indent in ["", "    "] {
            let text = format!("before\n#[cfg(test)]\n{item}\nafter");
            let text: String = text.lines().flat_map(|line| [indent, line, "\n"]).collect();
            assert_eq!(shipped(&text), format!("{indent}before\n{indent}after\n"), "{text}");
        }
    }
}

#[test]
fn sans_io_crates_use_no_sockets_clocks_threads_or_files() {
    let mut offences = Vec::new();
    for krate in PURE {
        let mut files = Vec::new();
        rust_files(&root().join("crates").join(krate).join("src"), &mut files);
        for file in files.iter().filter(|f| !f.ends_with("tests.rs")) {
            let text = fs::read_to_string(file).expect("a source file is readable");
            for word in IMPURE_WORDS {
                if shipped(&text).contains(word) {
                    offences.push(format!("{}: {word}", file.display()));
                }
            }
        }
    }
    // The blocking API client necessarily uses a Unix socket, which is not on the list.
    assert!(offences.is_empty(), "{offences:#?}");
}

/// The files of the `cluster` crate that may read the feature level: the rules for old entries, and
/// the code that stores the level.
const LEVEL_READERS: &[&str] = &["past", "codec.rs", "membership/codec.rs"];

/// Returns the lowest number with which `line` compares, matches or initializes a feature level.
fn named_level(line: &str) -> Option<u32> {
    let mut words =
        line.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|it| !it.is_empty());
    let is_level = |word: &str| ["level", "levels", "level_max", "RaiseLevel"].contains(&word);
    words.find(|word| is_level(word))?;
    words.next()?.parse().ok()
}

#[test]
fn only_the_frozen_module_names_a_feature_level_below_the_floor() {
    assert_eq!(named_level("if cx.level() >= 26 {"), Some(26));
    assert_eq!(named_level("// From feature level 17 on."), Some(17));

    let cluster = root().join("crates/cluster/src");
    let is_test = |file: &Path| file.iter().any(|it| it == "tests" || it == "tests.rs");
    // The schemas say which stored data may lack a field.
    let is_generated =
        |file: &Path| file.iter().any(|it| it == "generated" || it == "generated.rs");
    // The word has other meanings in the benchmarks and in the packet path, which knows no cluster.
    let is_product = |file: &Path| {
        !["perf", "crates/datapath"].iter().any(|it| file.starts_with(root().join(it)))
    };

    let mut offences = Vec::new();
    for file in all_rust_files() {
        if is_test(&file)
            || is_generated(&file)
            || !is_product(&file)
            || is_within(&file, &cluster.join("past"))
        {
            continue;
        }
        let code = shipped(&fs::read_to_string(&file).expect("a source file is readable"));
        let is_old = |line: &&str| named_level(line).is_some_and(|it| it < level::FLOOR);
        offences.extend(code.lines().filter(is_old).map(|it| format!("{}: {it}", file.display())));
    }
    assert!(offences.is_empty(), "{offences:#?}");

    let declared = fs::read_to_string(cluster.join("level.rs")).expect("the levels are readable");
    let numbers = declared
        .lines()
        .filter_map(|it| it.split_once(": u32 = ")?.1.strip_suffix(';')?.parse::<u32>().ok());
    for number in numbers {
        assert!((level::FLOOR..=level::FLOOR + 1).contains(&number), "level {number}");
    }
}

#[test]
fn state_machine_reads_the_feature_level_only_through_the_frozen_module() {
    let cluster = root().join("crates/cluster/src");
    let mut files = Vec::new();
    rust_files(&cluster, &mut files);
    files.retain(|file| !LEVEL_READERS.iter().any(|it| is_within(file, &cluster.join(it))));
    files.retain(|file| !file.iter().any(|it| it == "tests" || it == "tests.rs"));

    for file in files {
        let code = shipped(&fs::read_to_string(&file).expect("a source file is readable"));
        let reads = code.lines().filter(|it| !it.trim_start().starts_with("//"));
        let reads = reads.filter(|it| it.contains(".level") || it.contains("level::"));
        let reads: Vec<_> =
            reads.filter(|it| it.trim() != "self.level = self.level.max(level);").collect();
        assert!(reads.is_empty(), "{}: {reads:?}", file.display());
    }
}

/// Identifiers that block a thread or make system calls, and are therefore banned from worker code.
const WAITING_WORDS: &[&str] =
    &["Mutex", "RwLock", "Condvar", "tracing", "println", "eprintln", "std::io", "std::thread"];

#[test]
fn worker_code_uses_no_blocking_calls() {
    let mut files = Vec::new();
    for krate in ["datapath", "ipsec", "packet", "maglev"] {
        rust_files(&root().join("crates").join(krate).join("src"), &mut files);
    }
    for file in files.iter().filter(|f| !f.ends_with("tests.rs")) {
        let text = fs::read_to_string(file).expect("a source file is readable");
        for word in WAITING_WORDS {
            assert!(!shipped(&text).contains(word), "{}: {word}", file.display());
        }
    }
}

/// The paths of the source code that the controller thread, which holds the ownership lease, runs
/// in addition to the sans-I/O ("pure") crates.
const CONTROLLER_SOURCES: &[&str] = &[
    "appliance/common/clock.rs",
    "appliance/daemon/controller",
    "appliance/daemon/auth/eap_tls",
    "appliance/common/fair_queue.rs",
    "appliance/common/agent_protocol",
    "appliance/common/signals.rs",
    "appliance/common/socket_access.rs",
    "appliance/daemon/agent_listener",
    "appliance/daemon/auth/radius.rs",
    "appliance/daemon/api",
    "appliance/common/stats/write.rs",
    "appliance/common/transport",
    "appliance/daemon/worker.rs",
];

/// Calls that could block the controller thread on a disk, a driver, a reader, another thread or
/// another machine.
const BLOCKING_CALLS: &[&str] = &[
    "fs::",
    "File::",
    "Command::new",
    "eprintln",
    "stderr",
    "thread::sleep",
    ".join()",
    ".recv()",
    ".lock()",
    "Mutex",
    "Condvar",
    "RwLock",
    "net::TcpStream::connect",
    "to_socket_addrs",
    ".link()",
    ".statistics()",
];

/// Exceptions: the controller thread may create and remove its own files at startup and shutdown,
/// when it holds no lease. Under overload, it rests for at most 1 ms at a time.
const ALLOWED_BLOCKING_CALLS: &[(&str, &str)] = &[
    ("appliance/daemon/controller/rest.rs", "thread::sleep"),
    ("appliance/common/clock.rs", "fs::"),
    ("appliance/common/socket_access.rs", "fs::"),
    ("appliance/common/socket_access.rs", "Command::new"),
    ("appliance/daemon/api.rs", "fs::"),
    ("appliance/common/stats/write.rs", "fs::"),
    ("appliance/common/stats/write.rs", "File::"),
];

#[test]
fn controller_thread_uses_no_blocking_calls() {
    let mut files = Vec::new();
    for place in CONTROLLER_SOURCES.iter().map(|place| root().join(place)) {
        assert!(place.exists(), "{} does not exist: remove it from the list", place.display());
        if place.is_dir() {
            rust_files(&place, &mut files);
            files.push(place.with_extension("rs"));
        } else {
            files.push(place);
        }
    }
    for file in files.iter().filter(|file| !file.ends_with("tests.rs")) {
        let text = fs::read_to_string(file).expect("a source file is readable");
        let may = |word| {
            ALLOWED_BLOCKING_CALLS.iter().any(|(at, may)| file.ends_with(at) && *may == word)
        };
        for word in BLOCKING_CALLS.iter().filter(|word| !may(**word)) {
            assert!(!shipped(&text).contains(word), "{}: {word}", file.display());
        }
    }
}

/// The calls that enforce a safety invariant, each with the only module of the `member` crate that
/// may make the call.
const INVARIANTS: &[(&str, &str)] = &[
    ("Output::Lease(", "ownership"),
    ("WorkerCommand::Grant", "sas"),
    ("WorkerCommand::Resume", "sas"),
    ("WorkerCommand::Exempt", "sas"),
    ("frames::of_ike(", "ike"),
    ("outbox.release(", "ike"),
];

#[test]
fn calls_that_enforce_a_safety_invariant_appear_in_only_one_source_module() {
    let member = root().join("crates/member/src");
    let mut files = Vec::new();
    rust_files(&member, &mut files);
    let is_test = |file: &Path| {
        file.with_extension("").iter().any(|part| part == "tests" || part == "testing")
    };
    for (word, module) in INVARIANTS {
        let named = files.iter().filter(|file| !is_test(file)).filter(|file| {
            let text = fs::read_to_string(file).expect("a source file is readable");
            shipped(&text).contains(word)
        });
        let places: Vec<&PathBuf> = named.collect();
        assert!(!places.is_empty(), "{word} is no longer used: update INVARIANTS");
        for place in places {
            let is_there =
                place.strip_prefix(&member).is_ok_and(|place| is_within(place, Path::new(module)));
            assert!(
                is_there,
                "{} uses {word}, which only the module {module} may use",
                place.display()
            );
        }
    }
}

/// The fields of the `Context` and `Member` structs that every module of the `member` crate may
/// use.
const CORE: &[&str] = &["config", "replica", "propose_retry", "out", "cx", "ike", "tables"];

/// The components of `Member`: the field, its struct, and the only module that may access the
/// struct's fields.
const COMPONENTS: &[(&str, &str, &str)] = &[
    ("ownership", "Ownership", "ownership"),
    ("sas", "Sas", "sas"),
    ("marks", "Marks", "marks"),
    ("restart", "Restart", "restart"),
    ("exchanges", "Exchanges", "ike"),
    ("initiator", "Initiator", "initiating"),
    ("succession", "Succession", "succession"),
    ("networks", "Networks", "networks"),
    ("targets", "Targets", "targets"),
    ("operations", "Operations", "operator"),
    ("settings", "Keeper", "settings"),
    ("crls", "CrlKeeper", "crls"),
    ("disconnects", "Disconnects", "disconnects"),
    ("nat", "Nat", "nat"),
    ("speaker", "Speaker", "bgp"),
    ("steering", "SteeringCheck", "steering"),
    ("budget", "Budget", "scheduler/budget"),
    ("old_sas", "OldSaRekeying", "shards"),
    ("exposed_sas", "ExposedSas", "exposure"),
    ("history", "ConnectionHistory", "connection_history"),
    ("partners", "PartnerWatch", "partners"),
    ("owner_report", "OwnerReport", "owner_report"),
    ("radius", "RadiusWatch", "radius"),
];

/// Returns the fields of a struct that are visible outside its own module and submodules.
fn open_fields(file: &str, name: &str) -> Vec<String> {
    let path = root().join("crates/member/src").join(file);
    let text = fs::read_to_string(path).expect("a source file is readable");
    let (_, rest) =
        text.split_once(&format!(" struct {name} {{\n")).expect("the file defines the struct");
    let (fields, _) = rest.split_once("\n}").expect("the struct has a closing brace");
    let fields = fields.lines().map(str::trim).filter(|line| line.starts_with("pub"));
    let names = fields.filter_map(|line| line.split_once(": ")?.0.split(' ').next_back());
    names.map(str::to_owned).collect()
}

#[test]
fn struct_fields_of_cluster_node_components_are_private_to_their_modules() {
    for (_, name, module) in COMPONENTS {
        let open = open_fields(&format!("{module}.rs"), name);
        assert!(open.is_empty(), "{name} exposes {open:?}: add a method for the purpose instead");
    }
    let components = COMPONENTS.iter().map(|(field, ..)| field);
    let mut known: Vec<&str> = CORE.iter().chain(components).copied().collect();
    let mut open = open_fields("context.rs", "Context");
    open.extend(open_fields("member.rs", "Member"));
    known.sort_unstable();
    open.sort_unstable();
    assert_eq!(open, known, "move the new field of `Member` or `Context` into a component");
}

#[test]
fn unsafe_lives_in_the_dpdk_crates_and_one_module_of_crypto_only() {
    for krate in PURE
        .iter()
        .chain(&["config", "convert", "dpdk-types", "testbed", "worker"])
        .filter(|krate| **krate != "crypto")
    {
        let text = fs::read_to_string(root().join("crates").join(krate).join("src/lib.rs"))
            .expect("each crate has a lib.rs");
        assert!(text.contains("#![forbid(unsafe_code)]"), "{krate} does not forbid unsafe code");
    }
    let mut files = Vec::new();
    rust_files(&root().join("crates/crypto/src"), &mut files);
    let vectors = root().join("crates/crypto/src/simd");
    for file in files.iter().filter(|file| !is_within(file, &vectors)) {
        let text = fs::read_to_string(file).expect("a source file is readable");
        let denies = text.contains("#![deny(unsafe_code)]");
        assert!(denies || !text.contains("unsafe"), "{} has unsafe code", file.display());
        assert!(!text.contains("allow(unsafe_code"), "{} allows unsafe code", file.display());
    }
    let appliance =
        fs::read_to_string(root().join("appliance/lib.rs")).expect("lib.rs is readable");
    assert!(
        appliance.contains("#![forbid(unsafe_code)]")
            || appliance.contains("#![deny(unsafe_code)]")
    );
}

/// The only places with unsafe code. Each explains in its first lines why it needs unsafe code.
const UNSAFE_PLACES: &[&str] = &[
    "dpdk-wrap",
    "crates/dpdk-sys",
    "crates/crypto/src/simd",
    "crates/netdev/src/sys",
    "appliance/common/os.rs",
    "appliance/common/life_locks.rs",
];

#[test]
fn unsafe_code_appears_only_in_allowlisted_files() {
    let forms =
        [" {", " fn", " impl", " trait", " extern", "("].map(|next| format!("unsafe{next}"));
    let places: Vec<PathBuf> = UNSAFE_PLACES.iter().map(|place| root().join(place)).collect();
    for place in &places {
        assert!(place.exists(), "{} does not exist: remove it from the list", place.display());
    }
    for file in all_rust_files() {
        let text = fs::read_to_string(&file).expect("a source file is readable");
        let has_any = forms.iter().any(|form| text.contains(form));
        let may = places.iter().any(|place| is_within(&file, place));
        assert!(may || !has_any, "{} has unsafe code", file.display());
    }
}

#[test]
fn modules_are_named_after_their_directory_and_not_mod_rs() {
    // Directories that several test or benchmark programs include are not modules of one parent.
    let is_shared =
        |file: &Path| ["tests", "perf"].iter().any(|it| file.starts_with(root().join(it)));
    for file in all_rust_files() {
        assert!(!file.ends_with("mod.rs") || is_shared(&file), "rename {}", file.display());
    }
}

#[test]
fn crates_that_are_tested_without_debug_assertions_have_none_and_no_unsafe_code() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).expect("the manifest");
    let lines = manifest.lines().filter(|line| line.contains("debug-assertions = false"));
    for name in lines.map(|line| line.trim_start_matches("holdfast-").split(' ').next()) {
        let (directory, mut files) =
            (root().join("crates").join(name.expect("a name")), Vec::new());
        rust_files(&directory, &mut files);
        let text: String = files.iter().filter_map(|it| fs::read_to_string(it).ok()).collect();
        assert!(
            text.contains("#![forbid(unsafe_code)]") && !text.contains("debug_assert"),
            "{name:?}"
        );
    }
}

#[test]
fn no_test_in_the_repository_has_the_ignore_attribute() {
    let attribute = ["#[", "ignore"].concat();
    for file in all_rust_files() {
        let text = fs::read_to_string(&file).expect("a source file is readable");
        assert!(!text.contains(&attribute), "{} ignores a test", file.display());
    }
}

/// nextest accepts a name that matches no test, so a renamed test would silently change its run.
#[test]
fn every_test_that_the_test_script_selects_by_name_exists() {
    let read = |file: PathBuf| fs::read_to_string(file).expect("a source file is readable");
    let sources: String = all_rust_files().into_iter().map(read).collect();
    let functions: Vec<&str> = sources
        .lines()
        .filter_map(|line| line.trim().strip_prefix("fn ")?.split('(').next())
        .collect();
    let lists = [".config/slow-tests.txt", ".config/release-tests.txt"];
    let slow = lists.map(|it| read(root().join(it))).concat();
    let script = read(root().join("scripts/lib/suite.sh"));
    let slow = slow.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let others =
        script.split("test(=").skip(1).filter_map(|it| it.split(')').next()?.rsplit(':').next());
    let missing: Vec<&str> = slow.chain(others).filter(|it| !functions.contains(it)).collect();
    assert!(missing.is_empty(), "these tests do not exist: {missing:#?}");
}

#[test]
fn no_source_file_exceeds_the_line_limit() {
    /// The maximum number of lines in a source file. The goal is 600 lines.
    const LINES_MAX: usize = 1000;
    for file in all_rust_files() {
        let lines = fs::read_to_string(&file).expect("a source file is readable").lines().count();
        assert!(lines <= LINES_MAX, "{} has {lines} lines: split it", file.display());
    }
}

/// Tests that the daemon and the agent do not call the `tracing` macros directly. Those macros name
/// a log line after its module, and that name changes when the module moves.
#[test]
fn daemon_and_agent_log_through_the_projects_own_macros_and_not_tracing_directly() {
    let mut files = Vec::new();
    for part in ["agent", "common", "daemon", "services"] {
        files.push(root().join(format!("appliance/{part}.rs")));
        rust_files(&root().join("appliance").join(part), &mut files);
    }
    for file in files.iter().filter(|file| !file.ends_with("event_log/reference.rs")) {
        let text = fs::read_to_string(file).expect("a source file is readable");
        for level in ["error", "warn", "info", "debug", "trace"] {
            let is_direct = shipped(&text).contains(&format!("tracing::{level}"));
            assert!(!is_direct, "{}: use `common::log::{level}!`", file.display());
        }
    }
}

/// The source code whose messages can have users' names.
const MESSAGE_SOURCES: &[&str] = &[
    "appliance",
    "crates/api/src",
    "crates/config/src",
    "crates/control/src",
    "crates/convert/src",
    "crates/eap/src",
    "crates/ike/src",
    "crates/member/src",
    "crates/pki/src",
    "crates/plan/src",
    "crates/web/src",
];

/// The debug formats in that code whose values are not text, or whose results only programs read.
const DEBUG_FORMATS: &[(&str, &str)] = &[
    ("appliance/cli/commands/cluster/floating.rs", "{:?}"),
    ("appliance/cli/commands/cluster/recovery.rs", "{:?}"),
    ("appliance/cli/commands/init/resume.rs", "{:?}"),
    ("appliance/cli/host_setup/appliance.rs", "{name:?}"),
    ("appliance/cli/host_setup/tuning.rs", "{:?}"),
    ("appliance/cli/host_setup/tuning.rs", "{cpus:?}"),
    ("appliance/common/event_log.rs", "{value:?}"),
    ("appliance/common/event_log/reference.rs", "{emitted:?}"),
    ("appliance/common/socket_access.rs", "{timeout:?}"),
    ("appliance/common/transport/greeting.rs", "{lane:?}"),
    ("appliance/daemon/health_checks/probe.rs", "{limit:?}"),
    ("appliance/daemon/settings/api_certificate.rs", "{:?}"),
    ("crates/config/src/sections/connections.rs", "{meant:?}"),
    ("crates/ike/src/policy/access/groups.rs", "{certificate_names:?}"),
    ("crates/ike/src/policy/access/groups.rs", "{of_users:?}"),
    ("crates/member/src/bgp/neighbour.rs", "{options:?}"),
    ("crates/member/src/operator/route_list.rs", "{as_path:?}"),
    ("crates/member/src/operator/sa_list.rs", "{integrity:?}"),
    ("crates/member/src/operator/sa_list.rs", "{mode:?}"),
    ("crates/member/src/operator/sa_list.rs", "{other:?}"),
    ("crates/member/src/restart/memory.rs", "{:?}"),
    ("crates/member/src/succession/config_digests.rs", "{what:?}"),
    ("crates/member/src/succession/handover.rs", "{missing:?}"),
];

/// The debug format of a string escapes the vowel signs and accents of many scripts.
#[test]
fn messages_quote_names_with_the_common_function_and_not_the_debug_format() {
    let mut files = Vec::new();
    for place in MESSAGE_SOURCES {
        rust_files(&root().join(place), &mut files);
    }

    let mut offences = Vec::new();
    for file in &files {
        let name = file.strip_prefix(root()).expect("a file of the repository").to_string_lossy();
        let mut parts = name.trim_end_matches(".rs").split('/');
        if parts.any(|it| it.ends_with("tests") || it == "testing") {
            continue;
        }

        let mut code = shipped(&fs::read_to_string(file).expect("a source file is readable"));
        for (_, allowed) in DEBUG_FORMATS.iter().filter(|(at, _)| *at == name) {
            code = code.replace(allowed, "");
        }
        let lines = code.lines().map(str::trim).filter(|it| !it.starts_with("//"));
        offences.extend(lines.filter(|it| it.contains(":?}")).map(|it| format!("{name}: {it}")));
    }
    assert!(offences.is_empty(), "use holdfast_api::quoted, or DEBUG_FORMATS: {offences:#?}");
}
