//! A user and the peers that carry the user's traffic: one device or router, and perhaps a backup.
//!
//! A branch sends through its main router whenever that router's line works, and accepts replies
//! through either router.

use super::cast::{Event, Kind};
use super::farm::{Destination, Farm};
use super::journal::Journal;
use super::judge::Absence;
use super::remote::Remote;
use super::user::User;
use crate::world::World;
use holdfast_packet::Nanos;

pub(super) struct Site {
    /// The positions of the main peer and of its backup among all peers.
    main: usize,
    backup: Option<usize>,
    pub(super) user: User,
    /// The latest time at which the peer that was then in use could lose packets.
    troubled_at: Nanos,
}

impl Site {
    /// Returns the site of a peer, unless that peer is a backup.
    pub(super) fn new(now: Nanos, remotes: &[Remote], main: usize, seed: u64) -> Option<Self> {
        let is_backup =
            |at: &usize| remotes.get(*at).is_some_and(|it| it.role.kind == Kind::Backup);
        let backup = Some(main + 1).filter(is_backup);
        let user = User::new(now, &remotes[main], seed);
        (!is_backup(&main)).then_some(Self { main, backup, user, troubled_at: now })
    }

    fn peers(&self) -> std::ops::RangeInclusive<usize> {
        self.main..=self.backup.unwrap_or(self.main)
    }

    fn router(&self, remotes: &[Remote]) -> usize {
        self.backup.filter(|_| remotes[self.main].is_cut()).unwrap_or(self.main)
    }

    pub(super) fn deadline(&self, remotes: &[Remote]) -> Nanos {
        let user = if remotes[self.main].is_asleep() { Nanos::MAX } else { self.user.deadline() };
        remotes[self.peers()].iter().map(Remote::deadline).fold(user, Nanos::min)
    }

    pub(super) fn rush(&mut self, now: Nanos, destination: Destination, remotes: &mut [Remote]) {
        let router = self.router(remotes);
        self.user.rush(now, destination, &mut remotes[router]);
    }

    /// Does what is due, and returns the events that have begun with the positions of their peers.
    pub(super) fn run(
        &mut self,
        world: &mut World,
        remotes: &mut [Remote],
        farm: &Farm,
        journal: &mut Journal<'_>,
    ) -> Vec<(usize, Event)> {
        let now = world.now();
        let (mut events, mut packets) = (Vec::new(), Vec::new());
        for number in self.peers() {
            if let Some(event) = remotes[number].run(world, journal) {
                self.user.note_event(event);
                events.push((number, event));
            }
            packets.append(&mut remotes[number].received);
        }
        for remote in &mut remotes[self.peers()] {
            packets.retain(|packet| !remote.take_reply(now, packet, journal));
        }

        let router = self.router(remotes);
        let mut absence = remotes[self.main].judge.absence();
        if let Some(backup) = self.backup {
            remotes[backup].set_needed(now, router == backup);
            absence.away_at = absence.away_at.min(remotes[backup].judge.absence().away_at);
        }
        self.troubled_at = self.troubled_at.max(remotes[router].judge.absence().troubled_at);

        if !remotes[router].is_asleep() {
            let absence = Absence { troubled_at: self.troubled_at, ..absence };
            self.user.run(world, (&mut remotes[router], absence), &packets, farm, journal);
        }
        events
    }
}
