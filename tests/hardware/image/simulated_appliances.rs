//! Ordinary member processes that `holdfast cluster upgrade` can reach and upgrade as if they were
//! appliances.
//!
//! ```text
//!   visit.sh --member 3--> ssh --> the appliance
//!            --others----> folder N: holdfast.sh, release/, tmp/ <-- keeper.sh --> holdfastd
//! ```
//!
//! For these members, a release is the binaries in the appliance's release file, and a reboot is a
//! process restart.

use holdfast_testbed::error::TestbedError;
use holdfast_testbed::machine::Machine;
use holdfast_testbed::member::{Cluster, Programs};
use holdfast_testbed::testbed::Testbed;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// The name of the directory that holds one subdirectory for each simulated appliance.
const DIRECTORY: &str = "neighbours";

/// Starts member `number` as a simulated appliance.
pub(crate) fn start(
    cluster: &mut Cluster,
    testbed: &Testbed,
    number: u8,
    programs: &Programs,
) -> Result<(), TestbedError> {
    let own = testbed.dir(DIRECTORY).join(number.to_string());
    prepare_dir(&own, &cluster.socket(number), programs)
        .map_err(|error| TestbedError::file("prepare", &own, error))?;
    let keeper = own.join("keeper").display().to_string();
    cluster.start_wrapped(testbed, number, &["sh", &keeper])
}

fn prepare_dir(own: &Path, socket: &Path, programs: &Programs) -> std::io::Result<()> {
    fs::create_dir_all(own.join("tmp"))?;
    fs::create_dir_all(own.join("release/usr"))?;
    let dir = programs.holdfastd.parent().unwrap_or(Path::new("/"));
    symlink(dir, own.join("release/usr/bin"))?;
    symlink(socket, own.join("socket"))?;
    fs::copy(source("keeper.sh"), own.join("keeper"))?;
    fs::copy(source("holdfast.sh"), own.join("holdfast")).map(drop)
}

/// Returns the path of a script that replaces the SSH client and reaches the simulated appliances
/// and the emulated `machine`.
pub(crate) fn ssh_script(testbed: &Testbed, machine: &Machine) -> Result<String, TestbedError> {
    let dir = testbed.dir(DIRECTORY);
    let visit = dir.join("visit");
    let written = fs::write(dir.join("ssh"), machine.ssh())
        .and_then(|()| fs::copy(source("visit.sh"), &visit));
    written.map_err(|error| TestbedError::file("prepare", &dir, error))?;
    Ok(visit.display().to_string())
}

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/hardware/image").join(name)
}
