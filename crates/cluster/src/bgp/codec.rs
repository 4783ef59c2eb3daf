//! The encoding of BGP sessions. A snapshot holds the changes that create each session.

use super::{Bgp, BgpChange, BgpRoute, BgpSession, BgpStep};
use crate::record_map::RecordMap;
use crate::wire::bgp_step::Kind;
use crate::{CodecError, limits, wire};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

impl BgpStep {
    fn to_wire(&self) -> wire::BgpStep {
        use wire::BgpStep as Wire;
        let of = |kind: Kind, prefixes: &[IpNet]| Wire {
            kind: kind.into(),
            prefixes: prefixes.iter().map(prefix_to_wire).collect(),
            ..Wire::default()
        };
        match self {
            Self::Learn(path, all) => Wire { path: Some((**path).clone()), ..of(Kind::Learn, all) },
            Self::Forget(all) => of(Kind::Forget, all),
            &Self::MarkStale { is_v6 } => Wire { is_v6, ..of(Kind::MarkStale, &[]) },
            &Self::DropStale { is_v6 } => Wire { is_v6, ..of(Kind::DropStale, &[]) },
            Self::Announce(stamp, all) => Wire { stamp: *stamp, ..of(Kind::Announce, all) },
            Self::Withdraw(all) => of(Kind::Withdraw, all),
            Self::WithdrawAll => of(Kind::WithdrawAll, &[]),
        }
    }

    fn from_wire(step: wire::BgpStep) -> Option<Self> {
        let wire::BgpStep { kind, prefixes, path, stamp, is_v6, .. } = step;
        let prefixes = prefixes.iter().map(|it| prefix_from_wire(it)).collect::<Option<_>>()?;
        let path = path.filter(|path| path.as_path.len() <= limits::BGP_AS_PATH_MAX);
        Some(match Kind::try_from(kind).ok()? {
            Kind::Learn => Self::Learn(Arc::new(path?), prefixes),
            Kind::Forget => Self::Forget(prefixes),
            Kind::MarkStale => Self::MarkStale { is_v6 },
            Kind::DropStale => Self::DropStale { is_v6 },
            Kind::Announce => Self::Announce(stamp, prefixes),
            Kind::Withdraw => Self::Withdraw(prefixes),
            Kind::WithdrawAll => Self::WithdrawAll,
        })
    }
}

fn prefix_to_wire(prefix: &IpNet) -> Vec<u8> {
    match prefix.network() {
        IpAddr::V4(address) => [&address.octets()[..], &[prefix.prefix_len()]].concat(),
        IpAddr::V6(address) => [&address.octets()[..], &[prefix.prefix_len()]].concat(),
    }
}

fn prefix_from_wire(bytes: &[u8]) -> Option<IpNet> {
    let (len, address) = bytes.split_last()?;
    let v4 = <[u8; 4]>::try_from(address).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(address).map(IpAddr::from)).ok()?;
    IpNet::new(address, *len).ok().filter(|prefix| prefix.network() == address)
}

impl BgpChange {
    pub(crate) fn to_wire(&self) -> wire::BgpChange {
        let steps = self.steps.iter().map(BgpStep::to_wire).collect();
        wire::BgpChange { session: self.session, record: self.record.clone(), steps }
    }

    pub(crate) fn from_wire(change: wire::BgpChange) -> Result<Self, CodecError> {
        let steps = change.steps.into_iter().map(BgpStep::from_wire).collect::<Option<_>>();
        let steps = steps.ok_or(CodecError::Invalid("a BGP route"))?;
        Ok(Self { session: change.session, record: change.record, steps })
    }
}

fn grouped<K: Ord>(routes: impl Iterator<Item = (IpNet, K)>) -> BTreeMap<K, Vec<IpNet>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    routes.for_each(|(prefix, key)| groups.entry(key).or_default().push(prefix));
    groups
}

fn learning(routes: &RecordMap<IpNet, BgpRoute>) -> impl Iterator<Item = wire::BgpStep> {
    let groups = grouped(routes.iter().map(|(prefix, it)| (prefix, (it.since, &it.path))));
    groups.into_iter().map(|((since, path), prefixes)| wire::BgpStep {
        since,
        ..BgpStep::Learn(Arc::clone(path), prefixes).to_wire()
    })
}

impl BgpSession {
    fn to_wire(&self, session: u64) -> wire::BgpChange {
        let mut steps = Vec::new();
        for (is_v6, family) in [(false, &self.v4), (true, &self.v6)] {
            steps.extend(learning(&family.stale));
            steps.push(BgpStep::MarkStale { is_v6 }.to_wire());
            steps.extend(learning(&family.fresh));
        }
        let announced = grouped(self.announced.iter()).into_iter();
        steps.extend(announced.map(|(stamp, all)| BgpStep::Announce(*stamp, all).to_wire()));
        wire::BgpChange { session, record: Some(self.record.clone()), steps }
    }
}

impl Bgp {
    pub(crate) fn to_wire(&self) -> Vec<wire::BgpChange> {
        self.sessions().map(|(id, session)| session.to_wire(id)).collect()
    }

    pub(crate) fn from_wire(stored: Vec<wire::BgpChange>) -> Result<Self, CodecError> {
        let mut bgp = Self::default();
        for change in stored {
            let since: Vec<u64> = change.steps.iter().map(|step| step.since).collect();
            let BgpChange { session, record, steps } = BgpChange::from_wire(change)?;
            record
                .and_then(|record| bgp.put(session, &record, since.into_iter().zip(&steps)).ok())
                .ok_or(CodecError::Invalid("a BGP session"))?;
        }
        Ok(bgp)
    }
}
