//! The problems that `status` reports about certificate revocation lists.

use super::*;
use holdfast_ike::RemoteAuth;
use holdfast_ike::testing::certificates::CA as CA_WITHOUT_CRL;
use holdfast_member::MemberConfig;
use holdfast_pki::{CrlProblem, Trust};
use holdfast_sim::world::traffic_of;
use std::sync::Arc;

const CA: &str = include_str!("crls/ca.pem");
/// An empty CRL of [`CA`]. Its next update is due five seconds after the time at which a test
/// member boots.
const CRL: &str = include_str!("crls/crl.pem");
const STANDBY: MemberId = MemberId(2);

fn trust(ca: &str) -> Arc<Trust> {
    Arc::new(Trust::new(&[ca.as_bytes()], &[CRL.as_bytes()]).unwrap())
}

/// Adds a second IKE connection to `config`, and makes both connections trust `ca`, each with its
/// own copy of the CRL.
fn use_ca(config: &mut MemberConfig, ca: &str) {
    let connections = &mut traffic_of(config).ike.connections;
    connections.push(connections[0].clone().with(|it| it.name = "second".into()));
    for connection in connections {
        connection.remote_auth = RemoteAuth::Certificate(trust(ca));
    }
}

/// Returns a simulation whose standby has just restarted with an edited configuration.
fn restarted_with(edit: fn(&mut MemberConfig)) -> World {
    let mut world = connected(Setup::default());
    world.kill(STANDBY);
    world.edit(STANDBY, edit);
    world.restart(STANDBY, false).unwrap();
    world.run_for_ms(1_000);
    world
}

fn crl_problems(world: &mut World) -> Vec<(String, String)> {
    problems(world, STANDBY).into_iter().filter(|(what, _)| what.contains("CRL")).collect()
}

#[test]
fn status_reports_an_expired_crl_once_and_only_after_its_next_update() {
    let mut world = restarted_with(|config| use_ca(config, CA));
    assert_eq!(crl_problems(&mut world), []);

    world.run_for_ms(6_000);
    let found = crl_problems(&mut world);
    let [(what, next_action)] = &found[..] else { panic!("{found:?}") };
    assert_eq!(what, "a revocation list (CRL) of connection peers has expired");
    assert!(next_action.starts_with("put the CA's current CRL into its [[ca]]"), "{next_action}");
}

#[test]
fn status_reports_a_crl_of_another_ca_once() {
    let problem = trust(CA_WITHOUT_CRL).problems().pop_first().expect("a problem");
    assert!(matches!(problem, CrlProblem::Unbound(_)), "{problem}");
    let mut world = restarted_with(|config| use_ca(config, CA_WITHOUT_CRL));
    let expected = (format!("connection peers: {problem}"), problem.remedy().to_owned());
    assert_eq!(crl_problems(&mut world), [expected]);
}
