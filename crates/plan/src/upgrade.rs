//! Finds the defaults that have changed since the previous release, and that affect a configuration.

use crate::Parsed;
use holdfast_api::quoted;
use holdfast_cluster::HASH_PASSWORDS;
use holdfast_datapath::METADATA_SERVICES;
use holdfast_ipsec::{AddressRange, is_site};
use holdfast_member::{Connection, summarized};
use holdfast_options::daemon::{addresses, tunnel};
use holdfast_options::{Declaration, SettingName};

/// A changed default, and the way to keep the previous behaviour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedDefault {
    /// A stable name for programs.
    pub code: &'static str,
    /// The effect on this configuration.
    pub what: String,
    /// The steps that avoid the effect.
    pub remedy: String,
}

/// Returns the changed defaults that affect a configuration which the previous release runs.
#[must_use]
pub fn changed_defaults(parsed: Parsed<'_>) -> Vec<ChangedDefault> {
    let all =
        [peers_via_router, nat_bypass, ipv6_routes, metadata, crl_points, passwords, replaced_keys];
    all.into_iter().filter_map(|find| find(parsed)).collect()
}

/// Lists the enabled connections that are affected, if there are any.
fn connections(parsed: Parsed<'_>, is_affected: impl Fn(&Connection) -> bool) -> Option<String> {
    let affected = parsed.traffic.connections.iter().filter(|it| !it.disabled && is_affected(it));
    let names: Vec<_> = affected.map(|it| quoted(&it.name)).collect();
    (!names.is_empty()).then(|| summarized(&names))
}

fn before_finalizing(option: &Declaration) -> String {
    format!(
        "upgrade with finalize = \"by hand\", and run `holdfast config set tunnel.{option}=true` before `holdfast cluster finalize`"
    )
}

fn peers_via_router(parsed: Parsed<'_>) -> Option<ChangedDefault> {
    let traffic = parsed.traffic;
    let is_routing = traffic.addresses.inside_hosts || traffic.addresses.inside_gateway.is_some();
    if !is_routing || traffic.tunnel.peers_via_router {
        return None;
    }

    let mut remote: Vec<(&str, AddressRange)> = Vec::new();
    for connection in traffic.connections.iter().filter(|it| !it.transport && !it.disabled) {
        let ranges = connection.remote_ranges();
        let sites = ranges.filter(|range| is_site(range) || connection.bgp().is_some());
        remote.extend(sites.map(|(range, _)| (connection.name.as_str(), range)));
    }
    let reaches_peers = |it: &Connection| {
        let is_alone = it.pool.is_none() && it.fixed_identity().is_some();
        let local = it.inside_ts();
        let mut others = remote.iter().filter(|(name, _)| !is_alone || *name != it.name);
        others.any(|(_, range)| local.iter().any(|it| it.addresses.intersect(range).is_some()))
    };

    let names = connections(parsed, |it| !it.forwarding.forward_to_peers && reaches_peers(it))?;
    Some(ChangedDefault {
        code: tunnel::PEERS_VIA_ROUTER.name,
        what: format!(
            "packets from the peers of {names} to a pool or another site will be dropped instead of going to the inside router"
        ),
        remedy: format!(
            "set forward_to_peers where peers should meet, or {}",
            before_finalizing(tunnel::PEERS_VIA_ROUTER)
        ),
    })
}

fn nat_bypass(parsed: Parsed<'_>) -> Option<ChangedDefault> {
    // Rules in both directions never kept the machine's other networks from opening flows.
    let has_other_networks = parsed.traffic.addresses.nat.machine_networks;
    let is_guarded = |it: &Connection| {
        it.allow.is_some() && it.forwarding.allow_both_ways && !has_other_networks
    };
    let is_open = parsed.traffic.tunnel.allows_nat_bypass;

    let names = connections(parsed, |it| it.source_nat.is_on() && !is_guarded(it) && !is_open)?;
    Some(ChangedDefault {
        code: tunnel::ALLOW_NAT_BYPASS.name,
        what: format!(
            "inside hosts will reach the peers of {names} only through their source NAT, and no longer at their own IPv4 addresses"
        ),
        remedy: format!("to keep that traffic, {}", before_finalizing(tunnel::ALLOW_NAT_BYPASS)),
    })
}

fn ipv6_routes(parsed: Parsed<'_>) -> Option<ChangedDefault> {
    let own = &parsed.traffic.addresses;
    if own.ipv6.is_none() || !own.inside_hosts {
        return None;
    }

    let is_routed = |range: AddressRange| {
        let is_service = range.span() == 0 && own.services().any(|it| it == range.first());
        range.first().is_ipv6() && !is_service
    };
    let names = connections(parsed, |it| it.inside_ts().iter().any(|it| is_routed(it.addresses)))?;
    Some(ChangedDefault {
        code: "ipv6_routes",
        what: format!(
            "on a shared interface or without inside_gateway, the peers of {names} will reach the IPv6 hosts in their local_ts directly, and no longer only through the IPv4 router"
        ),
        remedy: "to keep hosts closed, narrow local_ts or add access rules".to_owned(),
    })
}

fn metadata(parsed: Parsed<'_>) -> Option<ChangedDefault> {
    // Only a gateway on a shared interface, where the addresses were always closed, omits the prefix.
    let is_prefix = |name: &String| {
        let option = SettingName::parse(name).and_then(|it| it.option());
        option.is_some_and(|it| it.name == addresses::OUTSIDE_PREFIX.name)
    };
    let may_be_dedicated = parsed.settings.keys().any(is_prefix);
    let reaches = |it: &Connection| {
        let local = it.inside_ts();
        METADATA_SERVICES
            .into_iter()
            .any(|to| local.iter().any(|it| it.addresses.contains(to.into())))
    };

    let names = connections(parsed, |it| may_be_dedicated && reaches(it))?;
    let [azure, alibaba] = METADATA_SERVICES;
    Some(ChangedDefault {
        code: "metadata_addresses",
        what: format!(
            "on dedicated NICs, the peers of {names} will reach the cloud metadata addresses {azure} and {alibaba} only at port 53"
        ),
        remedy: "if a host of your own has one of these addresses, give it another".to_owned(),
    })
}

fn crl_points(parsed: Parsed<'_>) -> Option<ChangedDefault> {
    let names = crate::crls::cas_that_use_points(parsed.settings);
    (!names.is_empty()).then(|| ChangedDefault {
        code: "crl_distribution_points",
        what: format!(
            "the gateway will download the CRLs that the certificates of {} name, and disconnect revoked peers",
            summarized(&names)
        ),
        remedy: "reissue revoked certificates that are still in use, or set crl_url = [] in each [[ca]]"
            .to_owned(),
    })
}

fn passwords(parsed: Parsed<'_>) -> Option<ChangedDefault> {
    let has_users = !parsed.traffic.users.is_empty();
    (has_users && !parsed.settings.contains_key(HASH_PASSWORDS)).then(|| ChangedDefault {
        code: "hash_passwords",
        what: "new passwords will be stored as hashes, backups and exports will contain only hashes, and `holdfast client profile --with-password` will ask for the password".to_owned(),
        remedy: "to keep passwords readable, run `holdfast config set ike.hash_passwords=false`"
            .to_owned(),
    })
}

fn replaced_keys(parsed: Parsed<'_>) -> Option<ChangedDefault> {
    let names = connections(parsed, |it| it.peer_uses_psk())?;
    Some(ChangedDefault {
        code: "replaced_keys",
        what: format!(
            "replacing the pre-shared key of {names} without a rotation will close the tunnels that the key has opened"
        ),
        remedy: "rotate keys with `holdfast connection key`, or add --keep-connected".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{HUB, ca, parsed, with_acme};
    use holdfast_ike::testing::certificates::CA;

    fn codes(text: &str) -> Vec<&'static str> {
        let routed =
            text.replace("inside_prefix =", "inside_gateway = '192.0.2.1', inside_prefix =");
        let (settings, config) = parsed(&routed);
        let found = changed_defaults(Parsed::new(&settings, &config).unwrap());
        found.iter().map(|it| it.code).collect()
    }

    #[test]
    fn changed_default_is_named_only_while_it_affects_the_configuration() {
        assert_eq!(codes(HUB), ["hash_passwords", "replaced_keys"]);

        let with = |option: &str, text: &str| format!("{option} = true\n{text}");
        let (to_guests, hidden) =
            (with_acme("local_ts = ['10.61.0.0/24']"), with_acme("source_nat = true"));
        let dual = |local: &str| {
            let options =
                "inside_ipv6 = 'fd00::100', service = ['198.51.100.100', 'fd00:5::1'], common =";
            let text = with_acme(&format!("local_ts = ['198.51.100.100/32', '{local}']"));
            text.replacen("common =", options, 1)
        };
        let trusting = HUB.to_owned() + &ca("ours", CA);
        for (code, affected, spared) in [
            ("peers_via_router", &to_guests, with("tunnel.peers_via_router", &to_guests)),
            ("peers_via_router", &to_guests, with_acme("local_ts = ['10.60.0.0/16']")),
            (
                "peers_via_router",
                &to_guests,
                with_acme("local_ts = ['10.61.0.0/24']\nforward_to_peers = true"),
            ),
            ("allow_nat_bypass", &hidden, with("tunnel.allow_nat_bypass", &hidden)),
            (
                "allow_nat_bypass",
                &hidden,
                with_acme("source_nat = true\nallow = ['0.0.0.0/0']\nallow_both_ways = true"),
            ),
            ("ipv6_routes", &dual("fd00::/64"), dual("fd00:5::1/128")),
            ("metadata_addresses", &with_acme("local_ts = ['100.64.0.0/10']"), HUB.to_owned()),
            ("crl_distribution_points", &trusting, format!("{trusting}crl_url = []\n")),
            ("hash_passwords", &HUB.to_owned(), format!("ike.hash_passwords = false\n{HUB}")),
            ("replaced_keys", &HUB.to_owned(), with_acme("disabled = true")),
        ] {
            assert!(codes(affected).contains(&code), "{code}");
            assert!(!codes(&spared).contains(&code), "{code}: {spared}");
        }
    }
}
