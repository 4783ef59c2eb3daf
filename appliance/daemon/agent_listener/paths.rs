//! Tracks the connections of each target's agent, and finds those that have fallen silent. This
//! module does no I/O.

use holdfast_cluster::TargetId;
use holdfast_packet::Nanos;
use mio::Token;
use std::collections::BTreeMap;

/// The maximum number of connections of one agent: one on each link, and as many through other
/// addresses that lead to this member. A further connection replaces the oldest.
const PATHS_MAX: usize = 4;

/// The interval at which connections are checked for silence. An agent reports as often.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// The number of checks without a message after which a connection is silent. Checks are counted
/// instead of time, so that a member that was paused does not blame its agents.
const SILENT_CHECKS: u32 = 5;

#[derive(Debug)]
struct Path {
    token: Token,
    /// The address to which the agent connected.
    name: String,
    checks_since_message: u32,
}

/// The connections of all agents.
#[derive(Debug, Default)]
pub(super) struct Paths {
    /// The connections of each connected target, oldest first.
    by_target: BTreeMap<TargetId, Vec<Path>>,
    next_check: Nanos,
}

impl Paths {
    /// Adds a connection, and returns the one that it replaces, which the caller must remove.
    pub(super) fn add(&mut self, target: TargetId, token: Token, name: String) -> Option<Token> {
        let paths = self.by_target.entry(target).or_default();
        let oldest = paths.first().filter(|_| paths.len() >= PATHS_MAX);
        let replaced = paths.iter().find(|path| path.name == name).or(oldest).map(|it| it.token);
        paths.push(Path { token, name, checks_since_message: 0 });
        replaced
    }

    pub(super) fn remove(&mut self, target: TargetId, token: Token) {
        let Some(paths) = self.by_target.get_mut(&target) else { return };
        paths.retain(|path| path.token != token);
        if paths.is_empty() {
            self.by_target.remove(&target);
        }
    }

    pub(super) fn has_any(&self, target: TargetId) -> bool {
        self.by_target.contains_key(&target)
    }

    pub(super) fn tokens(&self, target: TargetId) -> Vec<Token> {
        self.by_target.get(&target).into_iter().flatten().map(|path| path.token).collect()
    }

    /// Records a message on a connection.
    pub(super) fn hear(&mut self, target: TargetId, token: Token) {
        let mut paths = self.by_target.get_mut(&target).into_iter().flatten();
        if let Some(path) = paths.find(|path| path.token == token) {
            path.checks_since_message = 0;
        }
    }

    /// Returns the time of the next check for silence.
    pub(super) fn due(&self) -> Option<Nanos> {
        (!self.by_target.is_empty()).then_some(self.next_check)
    }

    /// Returns the silent connections, if a check is due.
    pub(super) fn find_silent(&mut self, now: Nanos) -> Vec<Token> {
        if now < self.next_check {
            return Vec::new();
        }
        self.next_check = now.plus_ms(CHECK_INTERVAL_MS);
        let silent = self.by_target.values_mut().flatten().filter_map(|path| {
            path.checks_since_message = path.checks_since_message.saturating_add(1);
            (path.checks_since_message >= SILENT_CHECKS).then_some(path.token)
        });
        silent.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: TargetId = TargetId(1);

    #[test]
    fn only_the_silent_link_of_an_agent_is_closed_and_a_pause_closes_none() {
        let mut paths = Paths::default();
        paths.add(TARGET, Token(1), "first".into());
        paths.add(TARGET, Token(2), "second".into());
        let silent = [0, 60, 61, 62, 63].map(|second| {
            paths.hear(TARGET, Token(2));
            paths.find_silent(Nanos::from_secs(second))
        });
        assert_eq!(silent, [vec![], vec![], vec![], vec![], vec![Token(1)]]);
    }

    #[test]
    fn connection_replaces_the_one_on_its_path_or_else_the_oldest_beyond_the_limit() {
        let mut paths = Paths::default();
        let replaced = (0..).zip(["z", "a", "b", "a", "c", "d"]).map(|(token, name)| {
            let replaced = paths.add(TARGET, Token(token), name.into());
            replaced.inspect(|token| paths.remove(TARGET, *token))
        });
        let replaced: Vec<_> = replaced.collect();
        assert_eq!(replaced, [None, None, None, Some(Token(1)), None, Some(Token(0))]);
    }
}
