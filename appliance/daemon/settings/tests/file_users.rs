//! Users in the member's file, whose passwords the cluster stores in another form.

use super::*;
use crate::common::applied_record::{FILE as RECORD, Record};
use holdfast_member::without_passwords;
use std::fs;

const OLD: &str = "password = 'the old secret'";
const NEW: &str = "password = 'the new secret'";

/// Returns the file's text for the user bob, or nothing if there are no `options`.
fn bob(options: &str) -> String {
    match options {
        "" => String::new(),
        _ => format!("[[user]]\nname = 'bob'\n{options}\n"),
    }
}

fn readable(options: &str) -> SettingMap {
    document(&bob(options)).settings().clone()
}

fn hashed(options: &str) -> SettingMap {
    without_passwords(&readable(options))
}

fn edit_to(options: &str) -> Edits {
    vec![("user.bob".to_owned(), readable(options).get("user.bob").map(|it| it.text().clone()))]
}

/// A member's file thread, whose tasks a test runs in any order.
struct Watched {
    directory: tempfile::TempDir,
    watcher: FileWatcher,
    applied: AppliedFile,
}

impl Watched {
    fn start(options: &str, in_force: Option<SettingMap>) -> Self {
        let (directory, file) = (tempfile::tempdir().unwrap(), document(""));
        let watcher = FileWatcher {
            started: Arc::new(file.config(file.settings()).unwrap()),
            readers: [file.clone(), file].map(|it| Arc::new(Mutex::new(Reader::new(it, None)))),
            path: directory.path().join("holdfast.toml"),
            seed: 0,
            in_force,
        };
        let applied = AppliedFile::load(directory.path(), 0);
        let mut member = Self { directory, watcher, applied };
        let version = member.find(options).unwrap().version;
        member.confirm(&version);
        member
    }

    fn write(&self, options: &str) {
        fs::write(&self.watcher.path, [FILE, &bob(options)].concat()).unwrap();
    }

    fn find(&mut self, options: &str) -> Result<Findings, String> {
        self.write(options);
        let started = Config::clone(&self.watcher.started);
        let file = (started, document(&bob(options)));
        find_file_edits(&self.watcher, &file, &mut self.applied, &Removals::All)
    }

    fn follow(&mut self, revision: SettingMap) {
        self.applied.follow_file(&self.watcher.path, &revision).unwrap();
        self.watcher.in_force = Some(revision);
    }

    fn confirm(&mut self, Version { settings, held }: &Version) {
        self.applied.mark_applied(settings, self.watcher.in_force.as_ref(), held).unwrap();
    }

    fn restart(&mut self) {
        self.applied = AppliedFile::load(self.directory.path(), 0);
    }

    /// Restarts the member with a record that has only the fields of release 0.3.0.
    fn upgrade(&mut self) {
        let record =
            Record { hashed: BTreeMap::new(), ..Record::load(self.directory.path()).unwrap() };
        fs::write(self.directory.path().join(RECORD), toml::to_string(&record).unwrap()).unwrap();
        self.restart();
    }

    #[track_caller]
    fn assert_editable(&mut self) {
        for options in ["password = 'a third secret'", ""] {
            assert_eq!(self.find(options).unwrap().edits, edit_to(options));
            self.restart();
        }
    }
}

#[test]
fn user_that_a_reload_has_added_or_changed_can_be_edited_however_the_password_is_stored() {
    let before = [("", readable("")), (OLD, readable(OLD)), (OLD, hashed(OLD))];
    for (written, in_force) in before {
        for stored in [readable(NEW), hashed(NEW)] {
            // A standby may get the owner's answer before the revision.
            for is_answer_first in [false, true] {
                let mut member = Watched::start(written, Some(in_force.clone()));
                let Findings { edits, version, .. } = member.find(NEW).unwrap();
                assert_eq!(edits, edit_to(NEW));

                if is_answer_first {
                    member.confirm(&version);
                    member.write("");
                    member.follow(stored.clone());
                } else {
                    member.follow(stored.clone());
                    member.confirm(&version);
                }
                member.assert_editable();
                assert_eq!(member.find(NEW).unwrap().edits, []);
            }
        }
    }
}

#[test]
fn user_of_the_first_file_can_be_edited() {
    let mut member = Watched::start(OLD, None);
    member.follow(hashed(OLD));
    member.assert_editable();
}

#[test]
fn upgraded_user_can_be_edited_while_the_cluster_hashes_the_password() {
    let mut member = Watched::start(OLD, Some(readable(OLD)));
    member.upgrade();
    assert_eq!(member.find(NEW).unwrap().edits, edit_to(NEW));

    member.follow(hashed(OLD));
    member.assert_editable();
}

#[test]
fn hash_in_the_file_replaces_the_same_readable_password() {
    let mut member = Watched::start(OLD, Some(readable(OLD)));
    let stored = hashed(OLD);
    let hash = text_of(&stored["user.bob"]).lines().find(|it| it.starts_with("nt_hash")).unwrap();
    assert_eq!(member.find(hash).unwrap().edits, edit_to(hash));
}

#[test]
fn new_password_in_the_file_keeps_a_group_from_a_command_but_undoes_no_reset() {
    let [old, new] = [OLD, NEW].map(|it| format!("groups = ['staff']\n{it}"));
    let mut member = Watched::start(OLD, Some(readable(OLD)));
    member.follow(readable(&old));
    member.upgrade();
    assert_eq!(member.find(NEW).unwrap().edits, edit_to(&new));
    member.follow(hashed(&old));
    assert_eq!(member.find(NEW).unwrap().edits, edit_to(&new));

    member.write(OLD);
    member.follow(hashed("password = 'from the help desk'"));
    assert!(member.find(NEW).is_err());
    assert_eq!(member.find(OLD).unwrap().edits, []);
}
