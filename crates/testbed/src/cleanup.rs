//! Finds and removes the namespaces and directories that a killed testbed left behind.
//!
//! Every name contains the ID of the process that created it, so cleanup never touches unrelated
//! resources or those of a running testbed.

use crate::error::TestbedError;
use crate::process::run;
use std::path::{Path, PathBuf};
use std::process;
use std::sync::atomic::{AtomicU32, Ordering};
use tempfile::TempDir;

/// The prefix of the name of every network namespace that a testbed creates, before the process ID.
const NAMESPACE_PREFIX: &str = "hf";
/// The prefix of the name of every temporary directory that a testbed creates, before the process
/// ID.
const DIRECTORY_PREFIX: &str = "holdfast-bed-";
/// The tmpfs for large files that need not outlive the testbed.
pub(crate) const TMPFS_DIR: &str = "/dev/shm";

/// Returns a namespace prefix that no other testbed on this machine uses.
pub fn unique_prefix() -> String {
    static TESTBEDS: AtomicU32 = AtomicU32::new(0);
    let testbed = TESTBEDS.fetch_add(1, Ordering::Relaxed);
    format!("{NAMESPACE_PREFIX}{}x{testbed}-", process::id())
}

/// Creates a temporary directory in `parent`, which is removed on drop.
///
/// # Errors
/// Fails if the directory cannot be created.
pub fn temp_dir_in(parent: &Path) -> Result<TempDir, TestbedError> {
    let prefix = format!("{DIRECTORY_PREFIX}{}-", process::id());
    let created = tempfile::Builder::new().prefix(&prefix).tempdir_in(parent);
    created.map_err(|e| TestbedError::file("create a folder in", parent, e))
}

/// Removes the leftovers of testbeds that are no longer running, and returns their names.
///
/// # Errors
/// Fails if the namespaces cannot be listed.
pub fn clean_up_orphans() -> Result<Vec<String>, TestbedError> {
    clean_up(&|id| !Path::new(&format!("/proc/{id}")).exists())
}

/// Removes the testbed namespaces and directories that this process created. Suitable for a panic
/// hook, because it takes no lock and needs no guard.
pub fn clean_up_own() {
    // There is no caller to report a failure to.
    let _ = clean_up(&|id| id == process::id());
}

fn clean_up(applies: &dyn Fn(u32) -> bool) -> Result<Vec<String>, TestbedError> {
    let listed = run("ip", &["netns", "list"])?;
    let names = listed.lines().filter_map(|line| line.split_whitespace().next());
    let mut removed = Vec::new();
    for name in names.filter(|name| namespace_creator(name).is_some_and(applies)) {
        remove_namespace(name);
        removed.push(name.to_owned());
    }
    for dir in directories().into_iter().filter(|path| directory_creator(path).is_some_and(applies))
    {
        unmount_below(&dir);
        let _ = std::fs::remove_dir_all(&dir);
        removed.push(dir.display().to_string());
    }
    Ok(removed)
}

/// Kills the processes in a namespace and deletes it. Errors are ignored, because the namespace may
/// already be gone.
pub(crate) fn remove_namespace(name: &str) {
    let processes = run("ip", &["netns", "pids", name]).unwrap_or_default();
    let ids: Vec<&str> = processes.split_whitespace().collect();
    if !ids.is_empty() {
        let mut kill = vec!["-KILL"];
        kill.extend(&ids);
        let _ = run("kill", &kill);
    }
    let _ = run("ip", &["netns", "del", name]);
}

/// Unmounts everything below `dir`, so that the directory can be removed.
fn unmount_below(dir: &Path) {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let points = mounts.lines().filter_map(|line| line.split_whitespace().nth(1));
    for point in points.filter(|point| Path::new(point).starts_with(dir)) {
        // A process that is blocked on a frozen file system cannot be killed.
        let _ = run("fsfreeze", &["--unfreeze", point]);
        let _ = run("umount", &["-l", point]);
    }
}

fn namespace_creator(name: &str) -> Option<u32> {
    name.strip_prefix(NAMESPACE_PREFIX)?.split_once('x')?.0.parse().ok()
}

fn directory_creator(path: &Path) -> Option<u32> {
    let name = path.file_name()?.to_str()?;
    name.strip_prefix(DIRECTORY_PREFIX)?.split_once('-')?.0.parse().ok()
}

fn directories() -> Vec<PathBuf> {
    let parents = [PathBuf::from(TMPFS_DIR), std::env::temp_dir()];
    let entries = parents.iter().filter_map(|parent| std::fs::read_dir(parent).ok());
    entries.flat_map(|entries| entries.flatten().map(|entry| entry.path())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn testbed_cleanup_parses_the_creator_pid_only_from_its_own_resource_names() {
        assert_eq!(namespace_creator("hf123x0-client"), Some(123));
        assert_eq!(directory_creator(Path::new("/dev/shm/holdfast-bed-77-AbC")), Some(77));
        for hostile_host in ["hfmine", "somebody-else", "hf12-client", "hfoxx"] {
            assert_eq!(namespace_creator(hostile_host), None, "{hostile_host}");
        }
        assert_eq!(directory_creator(Path::new("/dev/shm/holdfast-other-1-x")), None);
    }

    #[test]
    fn testbed_names_are_unique_and_contain_the_process_id() {
        let (first, second) = (unique_prefix(), unique_prefix());
        assert_ne!(first, second);
        assert_eq!(namespace_creator(&first), Some(process::id()));
        let dir = temp_dir_in(&std::env::temp_dir()).expect("a directory");
        assert_eq!(directory_creator(dir.path()), Some(process::id()));
    }
}
