//! A client that moves from a public address to a network behind a NAT (RFC 4555).

use std::net::SocketAddr;

use holdfast_packet::Nanos;

use super::Client;
use crate::addressing::nat::nat_hash;
use crate::codec::{Chain, ExchangeType, Notify, NotifyType};
use crate::sa::{Path, Pending};

impl Client {
    /// Offers MOBIKE in future handshakes.
    pub const fn offer_mobike(&mut self) {
        self.config.mobike = true;
    }

    /// Switches to UDP encapsulation and announces it. Does nothing while a request is outstanding.
    pub fn move_behind_nat(&mut self, now: Nanos) {
        let free = self.ike.sas.by_spi.values().find(|sa| sa.outstanding.is_none());
        let Some(spi) = free.map(|sa| sa.local_spi) else { return };
        let Some(mut sa) = self.ike.sas.by_spi.remove(&spi) else { return };
        let (gateway, port) = (sa.path.remote.ip(), self.config.gateway_ports.1);
        let path = Path { local_port: port, remote: SocketAddr::new(gateway, port), ..sa.path };
        let hash = nat_hash(sa.spi_i(), sa.spi_r(), gateway, port);
        let mut chain = Chain::new();
        chain.notify(&Notify::new(NotifyType::UPDATE_SA_ADDRESSES, &[]));
        chain.notify(&Notify::new(NotifyType::NAT_DETECTION_SOURCE_IP, &[0; 20]));
        chain.notify(&Notify::new(NotifyType::NAT_DETECTION_DESTINATION_IP, &hash));
        let cx = &mut self.ike.sa_context(now);
        sa.nat.local = true;
        sa.relocate(cx, path);
        sa.send_request(cx, ExchangeType::Informational, &chain, Pending::Liveness);
        self.ike.sas.put_back(sa);
        self.ike.flush(now);
    }
}
