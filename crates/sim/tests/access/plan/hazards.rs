//! The hazards that the trials must need. Every code of the product counts as one, unless it is listed
//! here, so a new code fails the test until a trial shows its harm or a list explains its absence.

use super::Trial;
use holdfast_api::{FindingCode, Severity};
use holdfast_config::Check;

/// The consequences that are at most a warning.
const HARMLESS: [FindingCode; 10] = [
    FindingCode::DirectAccess,
    FindingCode::DirectAccessLost,
    FindingCode::DirectOverlap,
    FindingCode::DefaultServiceChanged,
    FindingCode::PresentKept,
    FindingCode::PasswordWeak,
    FindingCode::PskShort,
    FindingCode::UserNameUnusable,
    FindingCode::ProfilesOutdated,
    // The owner refuses such a change whatever the consent.
    FindingCode::DiskFull,
];

/// The hazards that no trial's plan has, each with the reason and with its own test.
const WITHOUT_TRIAL: [FindingCode; 3] = [
    // The surveys have only peers, and no direct clients.
    // `site_that_takes_the_addresses_of_known_direct_clients_is_a_hazard`
    FindingCode::DirectClientsDisplaced,
    // `direct_sources_in_a_remote_network_wider_than_a_site_are_a_hazard`
    FindingCode::DirectSourcesAmbiguous,
    // A drain changes no setting.
    // `draining_the_last_healthy_target_needs_consent_in_every_form_and_on_every_member`
    FindingCode::ServiceEmptied,
];

/// The checks that never report a fault, and whose warning never needs consent.
const HARMLESS_CHECKS: &[Check] = &[
    Check::MemberList,
    Check::SecretReadable,
    Check::SecretFormat,
    Check::PpkShort,
    Check::KeyShared,
    Check::CertificateEarly,
    Check::CertificateExpiring,
    Check::CertificateChain,
    Check::CrlIncomplete,
    Check::ClientUnsupported,
    Check::IdentityOpen,
    Check::IdentityDomain,
    Check::ConnectionsOverlap,
    Check::UserMissing,
    Check::GroupEmpty,
    Check::ProposalsDiffer,
    Check::AlgorithmWeak,
    Check::RuleUnused,
    Check::NothingReachable,
    Check::DnsUnreachable,
    Check::LocalOverlap,
    Check::NetworkNested,
    Check::NetworkContested,
    Check::RoutesShared,
    Check::Announcement,
    Check::SiteInconsistent,
    Check::TargetUnchecked,
    Check::TargetUnreachable,
    Check::TargetUnused,
];

/// The faults whose harm a simulated cluster cannot show, each with the reason and with a test that
/// finds the fault. `fault_is_refused_unless_it_is_accepted_or_part_of_a_restore` makes any fault a hazard.
const BEYOND_SIMULATION: [Check; 10] = [
    // Only the preflight of a real machine reports these two. A plan never has them.
    Check::MachineUnfit,
    Check::TooLarge,
    // The network must be a real machine's, and the daemon refuses such a change whatever the consent.
    // `gateway_that_leaves_the_network_of_its_floating_address_says_so_and_takes_another`
    Check::MachineNetwork,
    // The daemon refuses such a change whatever the consent.
    // `stated_maximum_lengths_work_and_one_more_byte_is_refused`
    Check::ValueTooLong,
    // The unused certificate changes nothing, and the harm is to peers that the cluster has never seen.
    // `appended_ca_that_is_not_plain_pem_is_a_fault_and_stays_untrusted_in_files_and_stored_settings`
    Check::CertificateUnused,
    // The simulated members have no sockets.
    // `config_check_reports_ike_connections_that_cannot_work`
    Check::PortInUse,
    // The simulator has no shards.
    // `existing_cluster_gains_a_shard_without_losing_a_tunnel_and_spreads_peers_without_ecmp`
    Check::ShardMismatch,
    // The simulated clients have no profile to compare the gateway's identity with.
    // `local_id_of_a_connection_must_be_exact_and_in_a_certificate`
    Check::CertificateName,
    // Only real phones send the packets for the common address outside their tunnel.
    // `config_check_accepts_a_vpn_address_pool_once_a_service_has_an_address_other_than_the_vip`
    Check::ServiceUnreachable,
    // This code only counts further faults, and never occurs without them.
    // `config_errors_beyond_the_limit_are_counted_and_long_ones_are_shortened`
    Check::MoreFindings,
];

/// A hazard's code, and words that tell it from other hazards with that code.
pub(super) type Hazard = (&'static str, &'static str);

/// The hazards that share their code with one that has another cause.
const FORMS: [Hazard; 7] = [
    (FindingCode::LoginMoves.name(), "inner addresses"),
    (FindingCode::LoginMoves.name(), "too many cases"),
    (FindingCode::AccessWidened.name(), "allows more"),
    (FindingCode::AccessWidened.name(), "local_ts"),
    (FindingCode::AccessWidened.name(), "OtherRoot"),
    (FindingCode::RestrictionOmitted.name(), "local_ts"),
    (FindingCode::RestrictionOmitted.name(), "disabled"),
];

/// Returns the hazards that can be switched off without making a trial fail.
pub(super) fn needless(trials: &[Trial]) -> Vec<Hazard> {
    let consequences = FindingCode::ALL.iter();
    let consequences =
        consequences.filter(|it| !HARMLESS.contains(it) && !WITHOUT_TRIAL.contains(it));
    let checks = Check::ALL.iter();
    let checks =
        checks.filter(|it| !HARMLESS_CHECKS.contains(it) && !BEYOND_SIMULATION.contains(it));
    let codes = consequences.map(|it| it.name()).chain(checks.map(|it| it.name()));

    let mut all: Vec<_> = codes.map(|code| (code, "")).chain(FORMS).collect();
    all.retain(|hazard| !trials.iter().any(|trial| needs(trial, *hazard)));
    all
}

/// Returns the codes that the lists exempt, although a plan has them as a hazard.
pub(super) fn underrated(trials: &[Trial]) -> Vec<&'static str> {
    let listed = HARMLESS.iter().chain(&WITHOUT_TRIAL).map(|it| it.name());
    let listed = listed.chain(HARMLESS_CHECKS.iter().map(|it| it.name()));

    let findings = trials.iter().flat_map(|it| &it.findings);
    listed.filter(|code| findings.clone().any(|it| it.is_hazard() && it.code == *code)).collect()
}

fn needs(trial: &Trial, (code, words): Hazard) -> bool {
    let mut findings = trial.findings.clone();
    let chosen = findings.iter_mut().filter(|it| it.code == code && it.what.contains(words));
    chosen.for_each(|it| it.set_severity(Severity::Warning));

    trial.check(&trial.findings).is_ok() && trial.check(&findings).is_err()
}
