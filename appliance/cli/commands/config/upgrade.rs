//! Adds to `holdfast config check` the changed defaults that an upgrade will bring into force.

use crate::cli::answer::{Answer, Outcome};
use crate::cli::host_setup::closed_by_upgrade;
use crate::cli::render::escape;
use crate::cli::request::status;
use crate::cli::settings::{as_map, fetch};
use crate::config::shared::{Document, render};
use holdfast_cluster::{SettingMap, level};
use holdfast_plan::{ChangedDefault, Parsed, changed_defaults};
use serde_json::{Value, json};
use std::fmt::Write;
use std::path::Path;

/// Appends the changed defaults, if a cluster runs at the level of an earlier release. `file` is this
/// member's configuration file.
pub(super) fn announce(socket: &Path, file: &Path, mut answer: Answer) -> Outcome {
    let cluster = status(socket).ok().and_then(|it| it.cluster);
    let Some(found) = cluster.map(|it| it.level).filter(|it| *it < level::SAFE_DEFAULTS) else {
        return Ok(answer);
    };
    if found < level::FLOOR {
        let _infallible = write!(
            answer.text,
            "\nafter the upgrade: this release serves nothing at the cluster's feature level {found}; upgrade to 0.3.0 and finalize first, or stop all members and start them with this release"
        );
    }

    let settings = fetch(socket, false).ok().map(|it| as_map(&it));
    let Some((mut found, settings)) = settings.as_ref().and_then(of_cluster).zip(settings.as_ref())
    else {
        let note = "the changed defaults are not checked, because this member cannot show the running configuration; run this command on a full member";
        answer.notes.push(note.to_owned());
        return Ok(answer);
    };
    // The file of a joined member lacks the connections and pools.
    let running = Document::load_own(file, 0).and_then(|it| it.inspect(settings).ok());
    let of_machine = running.map(|it| closed_by_upgrade(&it)).unwrap_or_default();
    let closed = |(what, remedy)| ChangedDefault { code: "machine_networks", what, remedy };
    found.extend(of_machine.into_iter().map(closed));

    for ChangedDefault { code, what, remedy } in &found {
        let line = escape(&format!("after the upgrade: {what}; {remedy} [{code}]"));
        let _infallible = write!(answer.text, "\n{line}");
    }
    let listed =
        |it: &ChangedDefault| json!({ "code": it.code, "what": it.what, "remedy": it.remedy });
    let mut value: Value = serde_json::from_str(&answer.json).unwrap_or_default();
    value["changed_defaults"] = found.iter().map(listed).collect();
    Ok(Answer { notes: answer.notes, exit: answer.exit, ..Answer::new(answer.text, &value)? })
}

fn of_cluster(settings: &SettingMap) -> Option<Vec<ChangedDefault>> {
    let checked =
        Document::check_cluster_wide(&render(settings), Path::new("."), &SettingMap::new());
    Parsed::new(settings, &checked?.ok()?).map(changed_defaults)
}
