//! Generates the bindings from the installed DPDK headers.
//!
//! The build needs `pkg-config`, a C compiler, libclang and DPDK's development package. The error
//! for a missing dependency names the Debian package that provides it.

use std::env;
use std::ffi::OsStr;
use std::fs;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::process::{Command, exit};

/// The oldest and the newest supported DPDK release. The scripts read the same file.
const RELEASES: &str = include_str!("releases.txt");

/// The DPDK functions that Rust calls, for which bindings are generated.
const FUNCTIONS: &[&str] = &[
    "holdfast_.*",
    "rte_eal_init",
    "rte_eth_dev_(adjust_nb_rx_tx_desc|close|default_mac_addr_set|get_mtu|get_port_by_name)",
    "rte_eth_dev_(callback_register|set_mtu|socket_id|start|stop)",
    "rte_eth_dev_(mac_addr_add|mac_addr_remove|set_mc_addr_list)",
    "rte_eth_dev_(get_name_by_port|reset)",
    "rte_eth_macaddr_get",
    "rte_eth_(allmulticast|promiscuous)_enable",
    "rte_eth_(rx|tx)_burst",
    "rte_eth_tx_queue_setup",
    "rte_mempool_(avail|in_use)_count",
    "rte_pktmbuf_(alloc|chain|free|pool_create_by_ops)",
    "rte_strerror",
    "rte_thread_(register|unregister)",
    "rte_version",
];
/// The DPDK types whose fields Rust accesses.
const TYPES: &[&str] = &["holdfast_.*", "rte_eth_stats", "rte_ether_addr"];
/// The DPDK types that Rust uses only through pointers, so their layout does not matter.
const OPAQUE: &[&str] =
    &["rte_eth_(rx|tx)conf", "rte_eth_conf", "rte_eth_dev_info", "rte_mbuf.*", "rte_mempool.*"];
/// The DPDK constants for which bindings are generated.
const VALUES: &[&str] = &["RTE_PKTMBUF_HEADROOM", "RTE_VER_(YEAR|MONTH)"];
/// The DPDK libraries that define the functions that Rust calls. Drivers are not among them: EAL
/// loads those itself.
const LIBRARIES: &[&str] =
    &["rte_eal", "rte_ethdev", "rte_log", "rte_mbuf", "rte_mempool", "rte_timer"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=wrapper.h");
    println!("cargo::rerun-if-env-changed=LIBCLANG_PATH");

    let dpdk = probe_dpdk();
    check_release(&dpdk.version);
    let flags = compiler_flags();
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    point_bindgen_at_libclang();
    generate_bindings(&flags, &out);
    compile_static_functions(&flags, &out);
    for path in &dpdk.link_paths {
        println!("cargo::rustc-link-search=native={}", path.display());
    }
    // Releases before 23.11 have no rte_log. The packages' static DPDK lists no library at all,
    // because the root's build script links it into the daemon alone.
    for library in LIBRARIES.iter().filter(|name| dpdk.libs.iter().any(|it| it == *name)) {
        println!("cargo::rustc-link-lib=dylib={library}");
    }
    // The bonding driver has an API of its own, but pkg-config lists no drivers.
    if dpdk.libs.iter().any(|name| name == "rte_ethdev") {
        println!("cargo::rustc-link-lib=dylib=rte_net_bond");
    }
    println!("cargo::metadata=version={}", dpdk.version);
}

fn fail(what: &str, remedy: &str) -> ! {
    println!("cargo::error={what}. {remedy}");
    exit(1)
}

fn probe_dpdk() -> pkg_config::Library {
    let probe = pkg_config::Config::new().cargo_metadata(false).env_metadata(true).probe("libdpdk");
    match probe {
        Ok(library) => library,
        Err(pkg_config::Error::Command { .. }) => {
            fail("pkg-config does not run", "Install it: apt install pkg-config")
        }
        Err(error) => fail(
            &format!("DPDK was not found ({})", first_line(&error.to_string())),
            "Install it: apt install libdpdk-dev (or point PKG_CONFIG_PATH at libdpdk.pc)",
        ),
    }
}

/// Refuses an unknown release, which may compile and still behave differently.
fn check_release(version: &str) {
    let (oldest, newest) = RELEASES.trim().split_once(' ').unwrap_or_default();
    // The year and the month have two digits each, so releases sort as text.
    let release = version.get(..newest.len()).unwrap_or_default();
    if !(oldest..=newest).contains(&release) {
        fail(
            &format!("Holdfast supports DPDK {oldest} to {newest}, but found {version}"),
            "Point PKG_CONFIG_PATH at another release, or run ./scripts/package on Debian",
        );
    }
}

fn first_line(text: &str) -> &str {
    text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default()
}

/// Returns all of DPDK's compiler flags. The `pkg-config` crate keeps only `-I` and `-D`, but the
/// headers also need `-include rte_config.h` and the instruction set of their inline functions.
fn compiler_flags() -> Vec<String> {
    let program = env::var_os("PKG_CONFIG").unwrap_or_else(|| "pkg-config".into());
    output_of(&program, &["--cflags", "libdpdk"])
        .unwrap_or_else(|| fail("pkg-config --cflags libdpdk fails", "Is libdpdk.pc complete?"))
        .split_whitespace()
        .map(str::to_owned)
        .collect()
}

fn output_of(program: &OsStr, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Selects the libclang that matches the compiler headers that bindgen will use.
///
/// If several LLVM releases are installed, the newest libclang and the `clang` on the path can
/// differ, and libclang then fails to parse the other release's SIMD headers. An existing
/// `LIBCLANG_PATH` is kept.
fn point_bindgen_at_libclang() {
    if env::var_os("LIBCLANG_PATH").is_some() {
        return;
    }
    let Some(directory) = libclang_of_clang().or_else(newest_libclang) else {
        return; // Fall back to bindgen's own search.
    };
    // SAFETY: a build script has one thread at this point, so nobody reads the environment.
    unsafe { env::set_var("LIBCLANG_PATH", directory) };
}

/// Returns the library directory of `clang`, whose `-print-resource-dir` prints LIB/clang/VERSION.
fn libclang_of_clang() -> Option<PathBuf> {
    let resources = output_of(OsStr::new("clang"), &["-print-resource-dir"])?;
    let directory = Path::new(resources.trim()).parent()?.parent()?;
    has_libclang(directory).then(|| directory.to_owned())
}

/// Returns the newest of Debian's /usr/lib/llvm-N/lib directories that contains libclang.
fn newest_libclang() -> Option<PathBuf> {
    let directories = fs::read_dir("/usr/lib").ok()?.flatten();
    let versions = directories.filter_map(|entry| {
        let version = entry.file_name().to_str()?.strip_prefix("llvm-")?.parse::<u32>().ok()?;
        Some((version, entry.path().join("lib")))
    });
    versions.filter(|(_, directory)| has_libclang(directory)).max().map(|(_, directory)| directory)
}

fn has_libclang(directory: &Path) -> bool {
    let Ok(entries) = fs::read_dir(directory) else { return false };
    entries.flatten().any(|entry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        // libclang.so.1 or libclang-14.so, but not libclang-cpp.so, which is another interface.
        let rest = name.strip_prefix("libclang").unwrap_or_default();
        rest.starts_with(".so")
            || rest.strip_prefix('-').is_some_and(|r| r.starts_with(|c: char| c.is_ascii_digit()))
    })
}

fn generate_bindings(flags: &[String], out: &Path) {
    let mut builder = bindgen::Builder::default()
        .header("wrapper.h")
        .clang_args(flags)
        .allowlist_recursively(true)
        .default_enum_style(bindgen::EnumVariation::Consts)
        .prepend_enum_name(false)
        .derive_debug(false)
        .derive_default(true)
        .generate_comments(false)
        .layout_tests(true)
        .wrap_static_fns(true)
        .wrap_static_fns_path(out.join("static_functions"));
    for name in FUNCTIONS {
        builder = builder.allowlist_function(name);
    }
    for name in TYPES {
        builder = builder.allowlist_type(name);
    }
    for name in OPAQUE {
        builder = builder.opaque_type(name);
    }
    for name in VALUES {
        builder = builder.allowlist_var(name);
    }
    // Without libclang bindgen panics.
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| builder.generate()));
    let Ok(outcome) = outcome else {
        fail("bindgen found no libclang", "Install it: apt install libclang-dev")
    };
    let bindings = outcome.unwrap_or_else(|error| {
        fail(
            &format!("bindgen cannot read DPDK's headers ({})", first_line(&error.to_string())),
            "With several releases of LLVM installed: set LIBCLANG_PATH to that of clang",
        )
    });
    if let Err(error) = bindings.write_to_file(out.join("bindings.rs")) {
        fail(&format!("bindings.rs cannot be written ({error})"), "Is the disk full?");
    }
}

/// Compiles the wrappers that bindgen generated for DPDK's static inline functions.
fn compile_static_functions(flags: &[String], out: &Path) {
    let mut compiler = cc::Build::new();
    compiler
        .file(out.join("static_functions.c"))
        .include(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default())
        .opt_level(3) // Always optimize: this includes the burst functions.
        .warnings(false);
    for flag in flags {
        compiler.flag(flag);
    }
    compiler.compile("holdfast_dpdk_static");
}
