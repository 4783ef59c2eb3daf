//! Adds up the sizes of the files that a configuration names, before any of them is read.

use crate::files::CONFIG_BYTES_MAX;
use crate::read::Problems;
use holdfast_cluster::limits::SETTINGS_BYTES_MAX;
use holdfast_options::{Content, daemon};
use std::path::Path;
use toml::de::DeTable;

/// Reports files that cannot fit into the cluster-wide configuration together. A conversion can
/// shrink a file, so the exact limit is only checked afterwards.
pub(super) fn check_total(table: &DeTable<'_>, directory: &Path, problems: &Problems<'_>) {
    let mut total = 0_u64;
    for (offset, name) in named_files(table) {
        // The reader reports a file that is missing, or too large by itself.
        let bytes = directory.join(name).metadata().map_or(0, |it| it.len());
        if bytes <= CONFIG_BYTES_MAX {
            total = total.saturating_add(bytes);
        }

        if total > CONFIG_BYTES_MAX {
            let what = format!(
                "the configuration and the files that it names exceed the limit of {} MiB",
                SETTINGS_BYTES_MAX >> 20
            );
            return problems.exceed(offset, what, "check that it names the right files");
        }
    }
}

/// Returns the offset and the value of each option whose file becomes part of a setting.
fn named_files<'t>(table: &'t DeTable<'_>) -> Vec<(usize, &'t str)> {
    let mut named = Vec::new();
    for section in daemon::shared().filter(|it| it.is_list) {
        let lists =
            crate::spellings("", section.name).filter_map(|it| table.get(it)?.get_ref().as_array());
        let entries = lists.flat_map(|it| it.iter()).filter_map(|it| it.get_ref().as_table());

        for (key, value) in entries.flat_map(|it| it.iter()) {
            let option = section.option(key.get_ref());
            if option.is_some_and(|it| matches!(it.content, Content::FileOf(_))) {
                named.extend(value.get_ref().as_str().map(|name| (value.span().start, name)));
            }
        }
    }
    named
}
