//! Implements `holdfast connection trace`: selects the IKE messages of one connection or address.
//!
//! A peer names its connection only in IKE_AUTH. Messages are therefore shown a moment late, when the
//! SA or the refusal that they led to shows whose they are.

use crate::limits;
use crate::member::Member;
use holdfast_api::{Failure, FailureCode, Trace, TraceRequest, TracedMessage, quoted};
use holdfast_cluster::IkeSpi;
use holdfast_ike::{PeerAddress, Traced};
use holdfast_packet::Nanos;
use std::collections::BTreeSet;
use std::net::IpAddr;

impl Member {
    pub(super) fn trace(&mut self, now: Nanos, request: &TraceRequest) -> Result<Trace, Failure> {
        self.cx.require_owner()?;
        let given = request.addresses.iter().take(limits::TRACE_PAGE_MAX).map(|it| it.parse());
        let mut addresses: BTreeSet<IpAddr> = given
            .collect::<Result<_, _>>()
            .map_err(|_| Failure::invalid("an address to trace is not an IP address"))?;

        let epoch = self.cx.ownership.owner().map_or(0, |it| it.epoch.0);
        let latest = self.ike.keep_tracing(now);
        let after = match request.epoch {
            0 => latest,
            known if known == epoch => request.after,
            _ => 0,
        };
        let pending = || self.ike.traced_after(after).take(limits::TRACE_EXAMINED_MAX);
        if !request.connection.is_empty() {
            let found = &self.addresses_of(&request.connection, pending())? - &addresses;
            addresses.extend(found.into_iter().take(limits::TRACE_PAGE_MAX - addresses.len()));
        }

        let first = pending().next().filter(|_| request.epoch == epoch).map(|it| it.number);
        let skipped = first.map_or(0, |it| it.saturating_sub(after.saturating_add(1)));
        let mut trace = Trace { epoch, last: after, skipped, ..Trace::default() };
        for message in pending().take_while(|it| now.ms_since(it.at) >= limits::TRACE_DELAY_MS) {
            if trace.messages.len() == limits::TRACE_PAGE_MAX {
                break;
            }
            trace.last = message.number;
            trace.messages.extend(addresses.contains(&message.peer.ip()).then(|| TracedMessage {
                unix_ms: self.unix_ms(message.at),
                peer: message.peer.to_string(),
                sent: message.is_sent,
                exchange: message.exchange.clone(),
                payloads: message.payloads.clone(),
            }));
        }
        trace.skipped = if trace.last == after { 0 } else { trace.skipped };
        trace.addresses = addresses.iter().map(ToString::to_string).collect();
        Ok(trace)
    }

    /// Returns the addresses at which a connection's peers are expected, or have appeared.
    fn addresses_of<'a>(
        &self,
        name: &str,
        messages: impl Iterator<Item = &'a Traced>,
    ) -> Result<BTreeSet<IpAddr>, Failure> {
        let connection = self.cx.config.connection(name).ok_or_else(|| {
            let message = format!("there is no connection {}", quoted(&name));
            Failure::of(FailureCode::NotFound, &message, "see `holdfast connection list`")
        })?;
        let configured = connection.remote_addresses.iter().filter_map(PeerAddress::ip);
        let initiated = self.initiator.status_of(name).and_then(|it| it.address);

        let is_own =
            |spi| self.state().ike_sa(IkeSpi(spi)).is_some_and(|it| *it.connection == *name);
        let established = messages.filter(|it| is_own(it.ike.0)).map(|it| it.peer.ip());
        let refused = self
            .exchanges
            .refused_peers()
            .into_iter()
            .filter(|it| it.connection.split(", ").any(|it| it == name));
        Ok(configured
            .chain(initiated.and_then(|it| it.ip()))
            .chain(established)
            .chain(refused.map(|it| it.peer.ip()))
            .collect())
    }
}
