//! Tests for the Windows domains of RADIUS users.

use holdfast_eap::Offer;
use holdfast_eap::radius::SessionFilter;
use holdfast_eap::testing::Peer;

use super::access::{connection_of, gateway, log_in, verdict};
use super::logins::device;
use super::the_ike_sa;
use crate::testing::Pair;
use crate::{IkeConfig, Refusal, RemoteAuth, Verdict, shadowed_connections};

fn with_default(descriptions: &[&str], domain: Option<&str>) -> IkeConfig {
    let mut config = gateway(descriptions);
    config.connections.iter_mut().for_each(|it| it.default_domain = domain.map(str::to_owned));
    config
}

fn log_in_as(name: &str, config: &IkeConfig) -> Pair {
    let password = if name.ends_with("alice") { "wonderland" } else { "builder" };
    log_in(config.clone(), device(Peer::new(name, &[password])))
}

#[test]
fn remote_id_with_a_domain_matches_only_radius_users_of_that_domain() {
    let all = ["radius", "radius *ob", r"radius AP\*", "radius bob", r"radius EU\bob"];
    for (count, default, name, wanted) in [
        (5, None, r"eu\Bob", 4),
        (5, None, r"US\bob", 3),
        (5, None, "bob", 3),
        (5, Some("eu"), "bob", 4),
        (5, Some("eu"), r"US\bob", 0),
        (5, Some("us"), r"US\bob", 3),
        (5, Some("us"), "bob", 3),
        (3, None, r"ap\bob", 2),
        (3, None, r"US\bob", 1),
        (3, Some("ap"), "bob", 2),
        (3, Some("eu"), r"US\bob", 0),
        (3, Some("ap"), "bob@us.example.com", 0),
    ] {
        let config = with_default(&all[..count], default);
        let mut pair = log_in_as(name, &config);
        assert_eq!(connection_of(&pair).unwrap(), all[wanted], "{name} with {default:?}");
        assert_eq!(verdict(&mut pair, &config), Verdict::Stays);
    }
    let both = gateway(&[r"radius EU\bob", r"radius US\bob", r"radius eu\Bob"]);
    assert_eq!(shadowed_connections(&both.connections), [(2, 0)]);
    assert_eq!(connection_of(&log_in_as(r"AP\bob", &both)), None);
}

#[test]
fn user_who_leaves_out_the_domain_of_a_named_connection_does_not_get_a_general_one() {
    for (kind, name) in [("radius", "bob"), ("eap", "alice")] {
        let config = gateway(&[kind, &format!(r"{kind} EU\{name}")]);
        let pair = log_in_as(name, &config);
        assert_eq!(connection_of(&pair), None, "{kind}");
        assert_eq!(pair.gateway.counters().refused(Refusal::NameUnproven), 1, "{kind}");
    }
    let config = with_default(&["radius", r"radius EU\bob"], Some("us"));
    assert_eq!(connection_of(&log_in_as("bob", &config)).unwrap(), "radius");
}

#[test]
fn setting_the_default_domain_ends_only_the_sessions_of_other_domains() {
    for (name, wanted) in
        [("bob", Verdict::Stays), (r"EU\bob", Verdict::Stays), (r"US\bob", Verdict::Ends)]
    {
        let mut pair = log_in_as(name, &gateway(&["radius bob"]));
        assert_eq!(verdict(&mut pair, &with_default(&["radius bob"], Some("eu"))), wanted);
    }
}

#[test]
fn local_user_has_no_domain() {
    let mut config = with_default(&["eap alice", r"eap EU\alice"], Some("eu"));
    assert_eq!(connection_of(&log_in_as(r"EU\alice", &config)).unwrap(), "eap alice");
    config.connections.remove(0);
    assert_eq!(connection_of(&log_in_as(r"EU\alice", &config)), None);
    config.connections[0].remote_auth = RemoteAuth::Eap(Offer::Passwords);
    assert_eq!(connection_of(&log_in_as("alice", &config)).unwrap(), r"eap EU\alice");
}

#[test]
fn radius_user_keeps_the_domain_in_a_failover_and_the_record_suits_older_members() {
    for (name, default, recorded) in [(r"EU\Bob", None, "bob"), ("Bob", Some("eu"), r"eu\bob")] {
        let config = with_default(&["radius"], default);
        let mut pair = log_in_as(name, &config);
        let record = pair.committed.ike_sas[&the_ike_sa(&pair)].as_bytes();
        let identity = [&[2, 0, 0, 0], recorded.as_bytes()].concat();
        assert!(record.windows(identity.len()).any(|it| it == identity), "{name}");
        let shown = |pair: &Pair| pair.gateway.sas().next().unwrap().identity.to_string();
        assert_eq!(shown(&pair), r"eu\bob");
        pair.take_over_with(config);
        assert_eq!(shown(&pair), r"eu\bob");
    }
}

#[test]
fn disconnect_request_with_a_domain_selects_only_that_domain() {
    for (name, default, wanted) in [
        (r"EU\bob", None, [true, false, true]),
        ("bob", None, [false, false, true]),
        ("bob", Some("eu"), [true, false, true]),
        (r"US\bob", Some("eu"), [false, true, false]),
    ] {
        let pair = log_in_as(name, &with_default(&["radius"], default));
        let session = pair.gateway.open_radius_session(the_ike_sa(&pair)).unwrap();
        let selected = [r"eu\BOB", r"US\bob", "bob"].map(|user| {
            let attribute = [&[1, user.len() as u8 + 2], user.as_bytes()].concat();
            SessionFilter::parse(&attribute).unwrap().matches(&session)
        });
        assert_eq!(selected, wanted, "{name} with {default:?}");
    }
}
