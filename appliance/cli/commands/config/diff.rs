//! `holdfast config diff`: compares the running configuration with a file, or two revisions.

use super::{Desired, Kinds, for_shard};
use crate::cli::answer::{Answer, Exit, Outcome};
use crate::cli::consent;
use crate::cli::render::escape;
use crate::cli::settings::{as_map, fetch, fetch_revision, format_plan, format_values, preview};
use crate::cli::shards::Shards;
use crate::config::shared::shown_name;
use clap::Args;
use holdfast_api::{SettingChange, SettingChangeKind};
use holdfast_plan::changed_values;
use serde_json::json;
use std::path::Path;

#[derive(Debug, Args)]
#[command(mut_arg("file", |it| it.required(false).required_unless_present("from")))]
pub(in crate::cli) struct DiffArguments {
    #[command(flatten)]
    desired: Option<Desired>,
    /// Show what has changed since this revision, instead of comparing a file.
    #[arg(long, value_name = "REVISION", conflicts_with = "file")]
    from: Option<u64>,
    /// Compare with this revision instead of the running configuration.
    #[arg(long, value_name = "REVISION", requires = "from", conflicts_with = "file")]
    to: Option<u64>,
    #[command(flatten)]
    kinds: Kinds,
}

pub(super) fn run(shards: &Shards, arguments: &DiffArguments) -> Outcome {
    let DiffArguments { desired, from, to, kinds } = arguments;
    let Some(desired) = desired else {
        return of_revisions(&shards.first(), [*from, *to], kinds);
    };

    let file = desired.load(shards, kinds)?;
    let (request, notes) = desired.request(shards, &file, kinds)?;
    shards.each(|shard, socket| {
        let plan = preview(socket, for_shard(shards, shard, &request))?;
        let notes = [notes.clone(), consent::warnings(&plan)].concat();
        let exit = if plan.changes.is_empty() { Exit::Ok } else { Exit::Different };
        Ok(Answer { notes, exit, ..Answer::new(format_plan(&plan), &plan)? })
    })
}

/// Compares two revisions. `None` stands for the running configuration.
fn of_revisions(socket: &Path, revisions: [Option<u64>; 2], kinds: &Kinds) -> Outcome {
    let [from, to] = revisions
        .map(|it| it.map_or_else(|| fetch(socket, false), |it| fetch_revision(socket, it)));
    let (from, to) = (from?, to?);
    let [old, new] = [&from, &to].map(as_map);

    let mut names = old.differences(&new);
    names.retain(|it| kinds.cover(it));
    let values = changed_values(names.iter().copied(), [&old, &new]);

    let (mut text, mut changes) = (String::new(), Vec::new());
    for name in names {
        let (sign, kind) = match (old.contains_key(name), new.contains_key(name)) {
            (false, _) => ('+', SettingChangeKind::Added),
            (_, false) => ('-', SettingChangeKind::Removed),
            _ => ('~', SettingChangeKind::Changed),
        };
        text += &format!("{sign} {}\n{}", escape(&shown_name(name)), format_values(&values, name));
        changes.push(SettingChange { name: name.clone(), kind: kind.into() });
    }

    let exit = if changes.is_empty() { Exit::Ok } else { Exit::Different };
    if changes.is_empty() {
        text = format!("No changes from revision {} to revision {}.", from.revision, to.revision);
    }
    let value = json!({ "base_revision": from.revision, "revision": to.revision, "changes": changes, "values": values });
    Ok(Answer::new(text, &value)?.with_exit(exit))
}
