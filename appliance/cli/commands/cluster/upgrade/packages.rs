//! Chooses each member's package by its package format, its architecture and its role.

use super::remote::{Remote, SHORT_TIMEOUT};
use crate::cli::answer::Fault;
use holdfast_api::FailureCode;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The depth of the packages in a release's directory, with room to spare.
const DEPTH_MAX: usize = 6;
/// The names of each architecture for dpkg, and for rpm and the kernel.
const ARCHITECTURES: [[&str; 2]; 2] = [["amd64", "x86_64"], ["arm64", "aarch64"]];

/// Prints a member's kind. A machine can have both package managers, so the installed package decides.
const PROBE: &str = "find /usr/bin -name holdfast-witness; uname -m; \
    if rpm --query --file /usr/bin/holdfast >/dev/null 2>&1; then echo rpm; fi";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Deb,
    Rpm,
}

impl Format {
    pub(super) fn of(file: &Path) -> Option<Self> {
        match file.extension()?.to_str()? {
            "deb" => Some(Self::Deb),
            "rpm" => Some(Self::Rpm),
            _ => None,
        }
    }

    /// Returns the command that prints a file's package name, a tab and its version.
    pub(super) const fn show(self) -> &'static str {
        match self {
            Self::Deb => "dpkg-deb --show",
            Self::Rpm => r"rpm --query --queryformat '%{NAME}\t%{VERSION}' --package",
        }
    }

    /// Returns the command that installs a file. It accepts the installed version, but no earlier one.
    pub(super) fn install(self, file: &str) -> String {
        let rpm = "rpm --upgrade --replacepkgs";
        match self {
            // With a pseudo-terminal, apt would mix the reason for a refusal into its standard output.
            Self::Deb => format!(
                "DEBIAN_FRONTEND=noninteractive apt-get install -q -y -o Dpkg::Use-Pty=0 {file}"
            ),
            // dnf needs its repositories and would downgrade, so it runs only for missing dependencies.
            Self::Rpm => format!(
                "{rpm} --test --nodeps {file} && if {rpm} --test {file}; then {rpm} {file}; else dnf install -q -y {file}; fi"
            ),
        }
    }
}

/// The kind of package that a member has.
#[derive(Debug)]
pub(super) struct Kind {
    name: &'static str,
    format: Format,
    architecture: Option<[&'static str; 2]>,
}

impl Kind {
    pub(super) fn of(remote: &Remote<'_>) -> Result<Self, Fault> {
        let output = remote.run(PROBE, SHORT_TIMEOUT)?;
        let has = |word| output.lines().any(|it| it == word);
        Ok(Self {
            // The full package would replace a witness's own, and bring DPDK along.
            name: if has("/usr/bin/holdfast-witness") { "holdfast-witness" } else { "holdfast" },
            format: if has("rpm") { Format::Rpm } else { Format::Deb },
            architecture: ARCHITECTURES.into_iter().find(|[_, it]| has(it)),
        })
    }

    /// Returns the member's package in the directory `given`, or that of the same version beside the file `given`.
    pub(super) fn choose(&self, given: &Path) -> Result<PathBuf, Fault> {
        let files =
            if given.is_dir() { files_in(given, DEPTH_MAX) } else { vec![given.to_owned()] };
        let versions: BTreeSet<_> = files.iter().filter_map(|it| version_of(name_of(it))).collect();
        let fault = |what, fix| Fault::of(FailureCode::FileAccess, what, fix);
        if given.is_dir() && versions.len() != 1 {
            let what = format!("{} has packages of {} versions", given.display(), versions.len());
            return Err(fault(what, "give a directory with one release, or one of its packages"));
        }
        let Self { name, format, architecture } = *self;
        let wanted = match (versions.first().zip(architecture), format) {
            (Some((version, [cpu, _])), Format::Deb) => format!("{name}_{version}_{cpu}.deb"),
            (Some((version, [_, cpu])), Format::Rpm) => format!("{name}-{version}-1.{cpu}.rpm"),
            // Only the package manager can judge a file that was renamed.
            (None, _) => name_of(given).replacen("holdfast_", &format!("{name}_"), 1),
        };
        let found = files.iter().find(|it| name_of(it) == wanted).cloned();
        let found = found.or_else(|| given.is_file().then(|| given.with_file_name(&wanted)));
        found.filter(|it| it.is_file() && Format::of(it) == Some(format)).ok_or_else(|| {
            fault(
                format!("its package {wanted} is missing, or has the wrong format"),
                "put the release's packages into one directory, and keep their names",
            )
        })
    }
}

pub(super) fn name_of(file: &Path) -> &str {
    file.file_name().and_then(|it| it.to_str()).unwrap_or_default()
}

/// Returns whether a file's name can be a part of a shell command.
pub(super) fn is_plain(name: &str) -> bool {
    name.chars().all(|it| it.is_ascii_alphanumeric() || "._+~-".contains(it))
}

fn version_of(name: &str) -> Option<&str> {
    let rest = ["holdfast-witness", "holdfast"].iter().find_map(|it| name.strip_prefix(it))?;
    let rest = rest.strip_prefix(['_', '-'])?;
    let endings = ARCHITECTURES.map(|[deb, rpm]| [format!("_{deb}.deb"), format!("-1.{rpm}.rpm")]);
    let version = endings.as_flattened().iter().find_map(|it| rest.strip_suffix(it.as_str()))?;
    (version.starts_with(|it: char| it.is_ascii_digit()) && is_plain(version)).then_some(version)
}

fn files_in(directory: &Path, depth: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.flat_map(|it| match it.file_type() {
        Ok(kind) if kind.is_dir() && depth > 0 => files_in(&it.path(), depth - 1),
        _ => vec![it.path()],
    });
    files.collect()
}
