//! The ways in which a change reaches the gateway, and what its author can have overlooked.

use super::hub::{self, PARTNERS, for_partner};
use super::{Difference, Survey};
use crate::draw::Draw;
use crate::terms::{Auth, Configuration};
use holdfast_api::{ChangeSettings, FindingCode, Intent};
use holdfast_cluster::{Setting, SettingMap};
use holdfast_plan::{Origin, Request};
use std::collections::BTreeSet;

#[derive(Debug)]
pub(super) enum Author {
    /// An edit of a member's own file.
    Reload,
    /// A file without a revision line.
    PlainFile,
    /// A file that `holdfast config show` wrote at this revision.
    Copy(u64),
    Command,
    /// `holdfast connection add` with a name that exists.
    PartnerAddition(String),
    /// `holdfast user add --connection`.
    UserAddition {
        user: &'static str,
        connection: String,
    },
}

impl Author {
    pub(super) const fn writes_file(&self) -> bool {
        matches!(self, Self::Reload | Self::PlainFile | Self::Copy(_))
    }

    pub(super) fn request(&self) -> Request {
        let edit = Intent { is_edit: true, ..Intent::default() };
        let intent = match self {
            Self::Reload => return Origin::Reload.into(),
            Self::PlainFile => Intent::default(),
            Self::Copy(revision) => Intent { file_revision: Some(*revision), ..Intent::default() },
            Self::Command => edit,
            Self::PartnerAddition(_) => Intent { is_addition: true, ..edit },
            Self::UserAddition { connection, .. } => {
                Intent { is_addition: true, connection: connection.clone(), ..edit }
            }
        };
        let whole = self.writes_file();
        Request::from(&ChangeSettings { whole, intent: Some(intent), ..ChangeSettings::default() })
    }
}

/// Draws an author and a change of the latest of the `surveys`. `name` is unused so far.
pub(super) fn draw_change(
    draw: &mut Draw,
    surveys: &[Survey],
    name: &str,
) -> (Author, Configuration) {
    let (now, earlier) = surveys.split_last().unwrap();
    loop {
        let mut config = now.config.clone();
        let author = match draw.below(20) {
            0 => add_partner(draw, &mut config),
            1 => Some(add_user(draw, &mut config)),
            2 => earlier.last().map(|saved| {
                config.clone_from(&saved.config);
                Author::Copy(saved.revision)
            }),
            kind => {
                hub::change(draw, &mut config, name);
                Some(match kind {
                    ..=8 => Author::Command,
                    9..=14 => Author::PlainFile,
                    15..=17 => Author::Reload,
                    _ => Author::Copy(now.revision),
                })
            }
        };
        if let Some(author) = author.filter(|_| config != now.config) {
            return (author, config);
        }
    }
}

/// Adds a partner under the name of a partner's connection, if there is one.
fn add_partner(draw: &mut Draw, config: &mut Configuration) -> Option<Author> {
    let old = config.connections.iter_mut().find(|it| matches!(it.auth, Auth::Psk(_)))?;
    *old = for_partner(&old.name, draw.one(&[0, 1, 2]), &[]);
    Some(Author::PartnerAddition(old.name.clone()))
}

fn add_user(draw: &mut Draw, config: &mut Configuration) -> Author {
    let user = hub::user(draw);
    let with_pool: Vec<_> = config.connections.iter().filter(|it| it.has_pool).collect();
    let connection = draw.one(&with_pool).name.clone();

    let author = Author::UserAddition { user: user.name, connection };
    if !config.users.contains(&user) {
        config.users.retain(|it| it.name != user.name);
        config.users.push(user);
    }
    author
}

/// The stored entries that a command has created, and that no file has written since.
#[derive(Default)]
pub(super) struct Ledger(BTreeSet<String>);

impl Ledger {
    /// Records the change between the last two `surveys`, and returns what its author has overlooked.
    pub(super) fn record(&mut self, author: &Author, surveys: &[Survey]) -> Vec<Difference> {
        let [before, after] = surveys.last_chunk().unwrap();
        let mut overlooked = Vec::new();
        for name in differing(&before.stored, &after.stored) {
            if matches!(author, Author::Reload | Author::PlainFile) {
                let is_deleted = self.0.remove(name) && !after.stored.contains_key(name);
                // A reload deletes only what the member's file had before.
                if is_deleted && matches!(author, Author::PlainFile) {
                    overlooked.push(about(FindingCode::EntriesDeleted, name).harmful());
                }
            } else if !before.stored.contains_key(name) {
                self.0.insert(name.clone());
            }
        }

        match author {
            Author::Reload | Author::PlainFile | Author::Command => {}
            Author::Copy(revision) => {
                let saved = surveys.iter().find(|it| it.revision == *revision).unwrap();
                overlooked.extend(undone_changes([saved, before, after].map(|it| &it.stored)));
            }
            Author::PartnerAddition(name) => {
                overlooked.extend(replaced_partner([before, after], name));
            }
            Author::UserAddition { user, connection } => {
                if !after.gives(user, connection) {
                    let subject = format!("user.{user}");
                    overlooked.push(about(FindingCode::WrongConnection, &subject).harmful());
                }
            }
        }
        overlooked
    }
}

/// Returns a difference of the stored setting `name`.
fn about(code: FindingCode, name: &str) -> Difference {
    Difference::new(&[code], name.replace("authority.", "ca."), String::new())
}

fn differing<'a>(one: &'a SettingMap, other: &'a SettingMap) -> BTreeSet<&'a String> {
    let names = one.iter().chain(other.iter()).map(|(name, _)| name);
    names.filter(|name| one.get(*name) != other.get(*name)).collect()
}

/// Returns the entries that someone changed after a file was saved, and that the file changes again.
fn undone_changes([saved, before, after]: [&SettingMap; 3]) -> Vec<Difference> {
    let undone = |name: &&String| {
        let [saved, before, after] = [saved, before, after].map(|it| it.get(*name));
        let [saved, before, after] = [saved, before, after].map(|it| it.map(Setting::text));
        // An entry that only moves may keep its place among the others.
        let is_harm = saved != before && saved == after;
        Difference { is_named: !is_harm, is_harm, ..about(FindingCode::FileOutdated, name) }
    };
    differing(saved, before).intersection(&differing(before, after)).map(undone).collect()
}

/// Returns a difference if a partner has lost the connection `name` to another partner.
fn replaced_partner([before, after]: [&Survey; 2], name: &str) -> Option<Difference> {
    let new = super::model(&after.config).connection(name);
    let is_replaced =
        |it: &str| before.gives(it, name) && !after.gives(it, name) && new.remote_id != Some(it);

    let difference = about(FindingCode::PartnerReplaced, &super::subject_of(new));
    PARTNERS.into_iter().any(is_replaced).then(|| difference.harmful())
}
