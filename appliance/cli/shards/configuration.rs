//! Compares the configurations of shards, and carries secrets from one shard to the others.
//!
//! Each shard computes the digests in `holdfast config show` with a key of its own. Equal secrets
//! therefore have different digests, and no shard accepts the digests of another.

use super::{Shards, grouped};
use crate::cli::render::{TERMINAL_COLUMNS, abbreviated_list, escape};
use crate::cli::settings::fetch;
use holdfast_api::{Problem, Setting, Settings};
use holdfast_options::stored::{self, Statement};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Returns a statement without the prefix of a previous key.
fn as_current<'a>(statement: &Statement<'a>) -> &'a str {
    statement.split_previous().1.text
}

fn statements(settings: &[Setting]) -> impl Iterator<Item = Statement<'_>> {
    settings.iter().flat_map(|setting| stored::parse(setting.text.as_deref().unwrap_or_default()))
}

/// Replaces the digests that any shard has shown with their secrets. A digest that cannot be
/// resolved stays, and a daemon that does not know it refuses the change.
pub(in crate::cli) fn restore_secrets(shards: &Shards, desired: &mut [Setting]) {
    for (_, socket) in shards.sockets() {
        if !statements(desired).any(|it| it.digest_of().is_some()) {
            return;
        }
        let (Ok(shown), Ok(clear)) = (fetch(&socket, false), fetch(&socket, true)) else {
            continue;
        };
        if shown.revision != clear.revision {
            continue;
        }
        let pairs = statements(&shown.settings).zip(statements(&clear.settings));
        let secrets: BTreeMap<_, _> = pairs
            .filter(|(shown, _)| shown.digest_of().is_some())
            .map(|(a, b)| (as_current(&a), as_current(&b)))
            .collect();
        for text in desired.iter_mut().filter_map(|setting| setting.text.as_mut()) {
            let restored = stored::parse(text).flat_map(|it| {
                let (prefix, rest) = it.split_previous();
                [prefix, secrets.get(rest.text.trim_end()).copied().unwrap_or(rest.text), it.ending]
            });
            *text = restored.collect();
        }
    }
}

/// Returns the parts of a configuration that must be equal in all shards, each with its name.
fn comparable(settings: &Settings) -> BTreeSet<(&str, Vec<Cow<'_, str>>)> {
    let parts = settings.settings.iter().map(|setting| {
        let written = statements(std::slice::from_ref(setting));
        let public =
            written.map(|it| if it.digest_of().is_some() { it.name } else { it.text.into() });
        (setting.name.as_str(), public.collect())
    });
    // The first connection that fits a peer wins, so the order matters, but the ranks do not.
    let mut connections: Vec<_> =
        settings.settings.iter().filter(|it| it.name.starts_with("connection.")).collect();
    connections.sort_by_key(|it| it.rank);
    let order = connections.into_iter().map(|it| Cow::from(&it.name)).collect();
    parts.chain([("the order of connections", order)]).collect()
}

/// Reports the shards whose configuration differs from that of the first shard that answers.
/// Comparing secrets takes full access to the daemons, so `with_secrets` is only an attempt.
pub(in crate::cli) fn differences(shards: &Shards, with_secrets: bool) -> Vec<Problem> {
    if !shards.are_several() {
        return Vec::new();
    }
    let mut all = shards.sockets().filter_map(|(shard, socket)| {
        Some((shard, fetch(&socket, with_secrets).ok().filter(|it| it.revision > 0)?))
    });
    let Some((first, reference)) = all.next() else {
        return if with_secrets { differences(shards, false) } else { Vec::new() };
    };
    let reference = comparable(&reference);
    let differing = all.filter_map(|(shard, settings)| {
        let own = comparable(&settings);
        let mut names: Vec<_> =
            own.symmetric_difference(&reference).map(|it| escape(it.0)).collect();
        names.dedup();
        (!names.is_empty()).then(|| (shard, abbreviated_list(&names, TERMINAL_COLUMNS)))
    });
    let problem = |(others, names)| Problem::shard_config_differs(others, first, names);
    grouped(differing).into_iter().map(problem).collect()
}
