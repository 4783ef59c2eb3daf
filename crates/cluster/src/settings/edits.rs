//! Computes a small set of edits that turns one configuration into another.

use super::{Setting, SettingEdit, SettingMap, Settings};
use holdfast_crypto::SecretBytes;
use std::collections::BTreeMap;

/// The gap between the sort keys (ranks) of adjacent entries in a configuration list, which leaves
/// room for insertions.
const RANK_STEP: u64 = 1 << 20;

impl Settings {
    /// Returns the edits that turn the active cluster-wide configuration into `wanted`, including
    /// the order of its lists.
    #[must_use]
    pub fn diff_to(&self, wanted: &SettingMap) -> Vec<SettingEdit> {
        let gone = self.active.keys().filter(|name| !wanted.contains_key(*name));
        let gone = gone.map(|name| SettingEdit { name: name.clone(), to: None });
        let mut edits: Vec<_> = gone.collect();
        let mut kinds: BTreeMap<&str, Vec<(&str, &Setting)>> = BTreeMap::new();
        for (name, setting) in wanted {
            kinds.entry(kind_of(name)).or_default().push((name, setting));
        }
        for mut entries in kinds.into_values() {
            entries.sort_by_key(|(name, setting)| (setting.rank(), *name));
            let names: Vec<&str> = entries.iter().map(|(name, _)| *name).collect();
            let is_list = entries.iter().any(|(_, setting)| setting.rank() > 0);
            let ranks = if is_list { self.ranks(&names) } else { vec![0; names.len()] };
            for ((name, setting), rank) in entries.into_iter().zip(ranks) {
                let known = self.active.get(name);
                let stays =
                    known.is_some_and(|it| it.rank() == rank && it.text() == setting.text());
                if !stays {
                    let to = Some(Setting::new(rank, setting.text().clone()));
                    edits.push(SettingEdit { name: name.to_owned(), to });
                }
            }
        }
        edits
    }

    /// Returns the edits that set the named configuration settings to these texts, or remove them
    /// for `None`. New list entries are appended.
    #[must_use]
    pub fn edits_for(
        &self,
        texts: &[(String, Option<SecretBytes>)],
        is_list: fn(&str) -> bool,
    ) -> Vec<SettingEdit> {
        // A rank above that of every list is above that of the entry's own list.
        let mut last = self.active.totals().rank;
        let mut edits = Vec::new();
        for (name, text) in texts {
            let known = self.active.get(name);
            if known.map(Setting::text) == text.as_ref() {
                continue;
            }
            let mut rank = || {
                last = last.saturating_add(RANK_STEP);
                last
            };
            let rank = match known {
                Some(known) => known.rank(),
                None if is_list(name) && text.is_some() => rank(),
                None => 0,
            };
            let to = text.as_ref().map(|text| Setting::new(rank, text.clone()));
            edits.push(SettingEdit { name: name.clone(), to });
        }
        edits
    }

    /// Returns ascending sort keys (ranks) for the entries of a configuration list, keeping
    /// existing ranks where possible.
    fn ranks(&self, names: &[&str]) -> Vec<u64> {
        let current: Vec<_> =
            names.iter().map(|name| self.active.get(*name).map(Setting::rank)).collect();
        // `last` only grows, so a rank that was passed over once is never a candidate again.
        let mut behind = current.iter().copied().enumerate().peekable();
        let mut ranks = Vec::with_capacity(names.len());
        let mut last = 0;
        for (place, own) in current.iter().enumerate() {
            let rank = own.filter(|rank| *rank > last).unwrap_or_else(|| {
                while behind.next_if(|(at, rank)| *at <= place || *rank <= Some(last)).is_some() {}
                match behind.peek().and_then(|(_, rank)| *rank) {
                    Some(next) => last.midpoint(next),
                    None => last.saturating_add(RANK_STEP),
                }
            });
            if rank <= last {
                // No room is left between two ranks, so renumber the whole list.
                return (1..)
                    .map(|at: u64| at.saturating_mul(RANK_STEP))
                    .take(names.len())
                    .collect();
            }
            ranks.push(rank);
            last = rank;
        }
        ranks
    }
}

/// Returns the configuration list or section to which a setting belongs.
fn kind_of(name: &str) -> &str {
    name.split_once('.').map_or(name, |(kind, _)| kind)
}

#[cfg(test)]
mod tests {
    use super::super::edited;
    use super::*;

    fn text(text: &str) -> SecretBytes {
        text.as_bytes().into()
    }

    /// Returns an ordered configuration list for tests, with one entry for each word in `names`.
    /// Each entry's text is its name.
    fn list(names: &str) -> SettingMap {
        let entry = |(place, name): (usize, &str)| {
            (format!("list.{name}"), Setting::new(place as u64 + 1, text(name)))
        };
        names.split_whitespace().enumerate().map(entry).collect()
    }

    fn order(settings: &SettingMap) -> String {
        let mut names: Vec<_> = settings.iter().map(|(name, it)| (it.rank(), &name[5..])).collect();
        names.sort_unstable();
        names.into_iter().map(|(_, name)| name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn config_list_diff_uses_few_edits_and_yields_the_wanted_order() {
        for (from, to, most) in [
            ("", "a b c", 3),
            ("a b c", "a b c", 0),
            ("a b c", "a b c d", 1),
            ("a b c", "a x b c", 1),
            ("a b c", "x a b c", 1),
            ("a b c", "b c", 1),
            ("a b c", "b c a", 1),
            ("a b c", "c b a", 2),
        ] {
            let empty = Settings::default();
            let before = edited(&SettingMap::new(), &empty.diff_to(&list(from)));
            let settings = Settings { active: before, ..Settings::default() };
            let edits = settings.diff_to(&list(to));
            assert_eq!(order(&edited(&settings.active, &edits)), to, "{from} -> {to}");
            assert_eq!(edits.len(), most, "{from} -> {to}");
        }
    }

    #[test]
    fn config_list_keeps_its_order_after_many_insertions_at_one_position() {
        let mut settings = Settings::default();
        let mut names = vec!["a".to_owned(), "z".to_owned()];
        for number in 0..100 {
            names.insert(1, format!("n{number}"));
            let wanted = list(&names.join(" "));
            settings.active = edited(&settings.active, &settings.diff_to(&wanted));
            assert_eq!(order(&settings.active), names.join(" "));
        }
    }

    #[test]
    fn partial_config_update_edits_only_the_named_settings_that_differ() {
        let settings = Settings { active: list("a b"), ..Settings::default() };
        let is_list = |name: &str| name.starts_with("list.");
        let wish = |name: &str, it: Option<&str>| (name.to_owned(), it.map(text));
        let texts = [
            wish("list.a", Some("a")),
            wish("list.b", Some("new")),
            wish("list.c", Some("c")),
            wish("list.none", None),
            wish("rule.x", Some("1")),
        ];
        let edits = settings.edits_for(&texts, is_list);
        let names: Vec<_> = edits.iter().map(|edit| edit.name.as_str()).collect();
        assert_eq!(names, ["list.b", "list.c", "rule.x"]);
        let after = edited(&settings.active, &edits);
        assert_eq!(after["rule.x"].rank(), 0);
        assert!(after["list.b"].rank() < after["list.c"].rank());
    }
}
