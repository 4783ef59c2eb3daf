//! Holds the passwords and profiles of a change until that change is made.
//!
//! The files are written first, so that no generated password is lost. They get their places last,
//! so that a command that is killed leaves nothing in the way of the next attempt.

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::interruption;
use crate::cli::render::escape;
use crate::common::durable::sync_dir;
use crate::common::joining::machine::directory;
use holdfast_api::FailureCode;
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The beginning of the name of a directory in which files wait for their change.
const PENDING_PREFIX: &str = "holdfast-pending-";

/// The files that were written for a change that is not made yet. Dropping this removes them.
#[derive(Default)]
pub(super) struct NewFiles {
    /// The directory in which files wait, by the directory that they are meant for.
    pending: BTreeMap<PathBuf, PathBuf>,
    files: Vec<NewFile>,
}

struct NewFile {
    pending: PathBuf,
    place: PathBuf,
}

impl NewFiles {
    /// Adds the file `place`, and others beside it. `write` gets the path at which to create that
    /// file for now, and returns all that it has created.
    pub(super) fn add(
        &mut self,
        place: &Path,
        write: impl FnOnce(&Path) -> Result<Vec<PathBuf>, Fault>,
    ) -> Result<(), Fault> {
        check_free(place).map_err(|error| unusable(place, &error))?;
        let name = place.file_name().ok_or_else(|| unusable(place, &ErrorKind::NotFound.into()))?;

        let written = interruption::write_unsent(|unsent| {
            let pending = self.pending_in(directory(place), unsent);
            write(&pending.map_err(|error| unusable(place, &error))?.join(name))
        })?;

        for pending in written {
            let place = place.with_file_name(pending.file_name().unwrap_or_default());
            check_free(&place).map_err(|error| unusable(&place, &error))?;
            self.files.push(NewFile { pending, place });
        }
        Ok(())
    }

    fn pending_in(&mut self, parent: &Path, unsent: &mut Vec<PathBuf>) -> io::Result<PathBuf> {
        if let Some(known) = self.pending.get(parent) {
            return Ok(known.clone());
        }

        let created = tempfile::Builder::new()
            .prefix(PENDING_PREFIX)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)?
            .keep();
        unsent.push(created.clone());
        self.pending.insert(parent.to_owned(), created.clone());
        Ok(created)
    }

    /// Makes the files so far survive a power failure.
    pub(super) fn sync(&self) -> Result<(), Fault> {
        let mut all = self.pending.iter().flat_map(|(parent, pending)| [pending, parent]);
        all.try_for_each(|it| sync_dir(it).map_err(|error| unusable(it, &error)))
    }

    /// Moves the files to their places if the change was made, and returns their names. They stay
    /// where they are if the change may still take effect.
    pub(super) fn settle(mut self, outcome: Outcome) -> Result<(Answer, Vec<String>), Fault> {
        let mut answer = match outcome {
            Ok(answer) => answer,
            Err(mut fault) if fault.cause.may_take_effect() && !self.files.is_empty() => {
                let kept = std::mem::take(&mut self.pending);
                let kept = Vec::from_iter(kept.values().map(|it| it.display().to_string()));
                fault.message.push_str(&format!(
                    "; the new files are kept in {}, and are valid if `holdfast user list` shows their users",
                    escape(&kept.join(" and "))
                ));
                return Err(fault);
            }
            Err(fault) => return Err(fault),
        };

        let mut names = Vec::new();
        for NewFile { pending, place } in &self.files {
            let moved = check_free(place).and_then(|()| fs::rename(pending, place));
            names.push(if moved.is_ok() { place } else { pending }.display().to_string());
            if let Err(error) = moved {
                let (pending, place) = (pending.display(), place.display());
                let note = format!("warning: cannot move {pending} to {place}: {error}");
                answer.notes.push(escape(&note));
            }
        }

        // This removes only empty directories, and each file is safe under one of its two names.
        for (parent, pending) in std::mem::take(&mut self.pending) {
            let _kept = fs::remove_dir(pending).and_then(|()| sync_dir(&parent));
        }
        Ok((answer, names))
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        for pending in self.pending.values() {
            let _gone = fs::remove_dir_all(pending);
        }
    }
}

fn check_free(place: &Path) -> io::Result<()> {
    match place.symlink_metadata() {
        Ok(_) => Err(io::Error::new(ErrorKind::AlreadyExists, "the file already exists")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn unusable(place: &Path, error: &io::Error) -> Fault {
    Fault::of(
        FailureCode::FileAccess,
        escape(&format!("{}: {error}", place.display())),
        "choose a new file in a writable directory; existing files are never overwritten, and nothing was changed",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_passwords(place: &Path, text: &str) -> Result<NewFiles, Fault> {
        let mut files = NewFiles::default();
        files.add(place, |file| {
            fs::write(file, text).unwrap();
            Ok(vec![file.to_owned()])
        })?;
        Ok(files)
    }

    #[test]
    fn generated_passwords_are_removed_only_if_the_change_was_certainly_not_made() {
        for (code, is_kept) in
            [(FailureCode::OutcomeUnknown, true), (FailureCode::ConsentNeeded, false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let files = with_passwords(&dir.path().join("passwords.csv"), "secret").unwrap();
            let pending = files.files[0].pending.clone();

            files.settle(Err(Fault::of(code, "", ""))).unwrap_err();
            assert_eq!(pending.exists(), is_kept);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), usize::from(is_kept));
        }
    }

    #[test]
    fn files_of_a_killed_command_do_not_block_the_next_attempt_and_are_not_lost() {
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().join("passwords.csv");
        // Like a killed command, this one never settles or removes its files.
        let killed = with_passwords(&place, "first").unwrap();

        let again = with_passwords(&place, "second").unwrap();
        let (_, names) = again.settle(Answer::new(String::new(), &())).unwrap();

        assert_eq!(names, [place.display().to_string()]);
        assert_eq!(fs::read_to_string(&place).unwrap(), "second");
        assert_eq!(fs::read_to_string(&killed.files[0].pending).unwrap(), "first");
        assert!(with_passwords(&place, "third").is_err());
    }
}
