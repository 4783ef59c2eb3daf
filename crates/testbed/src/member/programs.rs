//! Finds the Holdfast binaries under test.

use crate::error::TestbedError;
use std::path::{Path, PathBuf};

/// The environment variable that names the directory of the Holdfast binaries, if they are not next
/// to the running program.
pub const PROGRAMS_VARIABLE: &str = "HOLDFAST_PROGRAMS";

/// The paths of the Holdfast binaries.
#[derive(Debug, Clone)]
pub struct Programs {
    /// The path of the `holdfastd` daemon.
    pub holdfastd: PathBuf,
    /// The path of `holdfast`, the operator's CLI.
    pub holdfast: PathBuf,
    /// The path of `holdfast-target`, the agent that runs on targets (backend servers).
    pub holdfast_target: PathBuf,
}

impl Programs {
    /// Returns the paths of the Holdfast binaries in `dir`.
    pub fn in_dir(dir: &Path) -> Self {
        Self {
            holdfastd: dir.join("holdfastd"),
            holdfast: dir.join("holdfast"),
            holdfast_target: dir.join("holdfast-target"),
        }
    }

    /// Returns the daemon for a witness. Earlier releases have only `holdfastd`.
    pub fn witness(&self) -> PathBuf {
        let own = self.holdfastd.with_file_name("holdfast-witness");
        if own.exists() { own } else { self.holdfastd.clone() }
    }

    /// Returns the binaries in `dir` if it is given, otherwise the result of [`Programs::find`].
    ///
    /// # Errors
    /// Fails if no directory is given and the binaries are not found.
    pub fn in_dir_or_found(dir: Option<&Path>) -> Result<Self, TestbedError> {
        dir.map_or_else(Self::find, |dir| Ok(Self::in_dir(dir)))
    }

    /// Finds the binaries in the directory named by [`PROGRAMS_VARIABLE`] or, if that is unset,
    /// next to the running program.
    ///
    /// # Errors
    /// Fails if the binaries are not there.
    pub fn find() -> Result<Self, TestbedError> {
        let named = std::env::var_os(PROGRAMS_VARIABLE).map(PathBuf::from);
        let own = std::env::current_exe().ok();
        let beside = own.and_then(|path| path.parent().map(Path::to_owned));
        let dir = named.or(beside).unwrap_or_default();
        let programs = Self::in_dir(&dir);
        if programs.holdfastd.exists() && programs.holdfast.exists() {
            return Ok(programs);
        }
        Err(TestbedError::Answer {
            program: "holdfastd".to_owned(),
            detail: format!("is not in {}; set {PROGRAMS_VARIABLE}", dir.display()),
        })
    }
}
