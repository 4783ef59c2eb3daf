//! Tests of connections that are pinned to one shard.

use super::crowd::Crowd;
use super::devices::{at, gateway};
use super::lease::pool;
use crate::ConnectionOptions;
use crate::{Connection, IkeConfig, Refusal};

#[test]
fn peer_of_a_pinned_connection_does_not_get_a_broader_connection_in_another_shard() {
    for (shard, is_served) in [(1, true), (2, false)] {
        let mut config = IkeConfig { shard: Some(shard), ..gateway(pool()) };
        config.connections[0].remote_identity = None;
        config.connections.push(Connection::from(ConnectionOptions {
            name: "pinned".to_owned(),
            remote_identity: Some(at(1).identity),
            shard: Some(1),
            ..config.connections[0].options()
        }));
        let mut crowd = Crowd::new(config);
        assert_eq!(crowd.log_in(at(1)).len(), usize::from(is_served));
        assert_eq!(crowd.refusals(Refusal::WrongShard).len(), usize::from(!is_served));
    }
}
