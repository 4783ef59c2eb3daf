//! Carries the distribution points and their CRLs from one cluster to the next, in a backup.
//!
//! Without them, a rebuilt gateway would admit revoked certificates until it reaches the CRL server.
//! Such a CRL only revokes, so an old one admits nobody. The CRLs from a `crl_url` are not carried,
//! because an old one would end the refusal of logins that protects a gateway without a CRL.

use super::CrlKeeper;
use super::deltas::configured_url;
use super::job::ParsedList;
use super::points::{has_room, is_point};
use crate::context::Context;
use crate::io::{Discarded, Output};
use crate::member::Member;
use holdfast_api::CrlPart;
use holdfast_cluster::{CrlCommand, CrlOrigin, Crls, StoredCrl};
use holdfast_pki::CrlPoint;
use std::sync::Arc;

/// What the cluster stores for one distribution point, or for its delta CRL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedCrl {
    /// The name under which it is stored.
    pub name: String,
    /// The certificates of the point's CAs, followed by the CRL if there is one.
    pub bytes: Vec<u8>,
    /// The time of the download, in seconds since 1970.
    pub unix_s: u64,
}

impl SavedCrl {
    fn parse(self) -> Option<(String, ParsedList)> {
        let (point, crl) = CrlPoint::from_bytes(configured_url(&self.name), &self.bytes)?;
        let origin = CrlOrigin { signer: point.signer(), unix_s: self.unix_s };
        let stored = Arc::new(StoredCrl::new(&self.bytes, origin));
        Some((self.name, ParsedList { stored, crl, point: Some(Arc::new(point)) }))
    }
}

/// Returns one part of the stored points. Copying all at once could take longer than a lease lasts.
pub(crate) fn saved_part(crls: &Crls, index: u32) -> Option<CrlPart> {
    let points = crls.lists().iter().filter(|(name, _)| is_point(name));
    let mut parts = points.flat_map(|(name, list)| {
        let parts = (0..).map_while(move |number| list.part(name, number));
        parts.map(move |part| (part, list.origin().unix_s))
    });

    let (CrlCommand::Part { url, bytes, .. }, unix_s) = parts.nth(index as usize)? else {
        return None;
    };
    Some(CrlPart { name: url, bytes: bytes.to_vec(), unix_s, version: crls.version() })
}

impl CrlKeeper {
    /// Forgets the restored points that the log has by now, or that no `[[ca]]` section uses.
    pub(super) fn retire_restored(&mut self, cx: &mut Context) {
        let is_needed = |(name, list): &(String, ParsedList)| {
            let logged = self.parsed.lists.get(name);
            let is_logged = logged.is_some_and(|it| it.crl.is_some() || list.crl.is_none());
            !is_logged && list.point.as_ref().is_some_and(|it| self.source_of(it).is_some())
        };
        let (needed, retired): (Vec<_>, Vec<_>) =
            self.restored.clone().into_iter().partition(is_needed);

        self.restored = needed.into_iter().collect();
        if !retired.is_empty() {
            cx.out.push(Output::Discard(Discarded::new("restored CRLs", retired)));
        }
    }

    /// Returns the next restored point to replicate. One that has no room stays in force here.
    pub(super) fn next_restored(&self, crls: &Crls) -> Option<(String, Arc<StoredCrl>)> {
        // The delta CRLs sort first, and the owner would remove one whose point is not in the log.
        let mut all = self.restored.iter().rev();
        let (name, list) = all.find(|(name, it)| has_room(crls, name, it.stored.size()))?;
        Some((name.clone(), Arc::clone(&list.stored)))
    }
}

impl Member {
    /// Gives a member that has just got its CAs the distribution points from a backup. They apply at
    /// once, and the owner replicates them. `load` is not called if the cluster has its own points.
    pub fn restore_crls(&mut self, load: impl FnOnce() -> Vec<SavedCrl>) {
        if self.crls.parsed.lists.keys().any(|name| is_point(name)) {
            return;
        }

        self.crls.restored = load().into_iter().filter_map(SavedCrl::parse).collect();
        if !self.crls.restored.is_empty() {
            self.crls.install(&mut self.cx);
        }
    }
}
