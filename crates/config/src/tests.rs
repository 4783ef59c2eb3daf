use super::*;
use holdfast_cluster::MemberId;
use holdfast_datapath::{Affinity, DontFragment, FlowLabel};
use holdfast_ike::EspProposal;
use holdfast_ipsec::{AddressRange, TrafficSelector};
use std::fs;
use std::os::unix::fs::PermissionsExt;

const EXAMPLE: &str = include_str!("example.toml");

/// Writes the pre-shared key file that the example configuration names into `directory`, and
/// returns that configuration.
fn example_in(directory: &Path) -> String {
    let key = directory.join("road.psk");
    fs::write(&key, "swordfish-swordfish\n").unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    EXAMPLE.to_owned()
}

fn example() -> String {
    EXAMPLE.replace("psk_file = \"road.psk\"", "psk = \"swordfish-swordfish\"")
}

/// Returns the errors in the example configuration after replacing `from` with `to`.
fn problems_after(from: &str, to: &str) -> Vec<String> {
    let text = example();
    assert!(text.contains(from), "the example does not contain {from:?}");
    match Config::parse(&text.replacen(from, to, 1), Path::new("/etc/holdfast")) {
        Ok(_) => Vec::new(),
        Err(problems) => problems.iter().map(ToString::to_string).collect(),
    }
}

#[test]
fn the_example_member_configuration_is_valid() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config::parse(&example_in(directory.path()), directory.path()).unwrap();
    assert_eq!(config.member.id, 1);
    assert_eq!(config.cluster.members.len(), 3);
    assert_eq!(config.own_address(), Some("10.99.0.1:7000".parse().unwrap()));
    assert_eq!(config.expect_traffic().connections[0].psk.as_bytes(), b"swordfish-swordfish");
    assert_eq!(config.expect_traffic().connections[0].liveness_s, Some(30));
    assert_eq!(
        config.expect_traffic().connections[0].remote_identity,
        Some(Identity::Email("client@example.org".into()))
    );
    assert_eq!(config.expect_traffic().ike.local_id, Identity::Ipv4([198, 51, 100, 100].into()));
    assert_eq!(config.expect_traffic().ike.nat_traversal_port, 4500);
    assert_eq!(config.expect_traffic().targets[1].weight, 1);
    assert_ne!(config.expect_traffic().targets[0].id, config.expect_traffic().targets[1].id);
}

/// A function that returns the problems of a configuration text.
type Parser = fn(&str) -> Vec<Problem>;

/// Returns the options that the configuration parser knows in the TOML section `header`, taken from
/// its message about an unknown option.
fn known_keys(header: &str, parse: Parser) -> Vec<String> {
    let problems = parse(&format!("{header}\nxyzzy = 1\n"));
    let unknown = problems.iter().find(|problem| problem.what.contains("\"xyzzy\""));
    let known = unknown.and_then(|problem| problem.remedy.strip_prefix("valid names are "));
    known
        .unwrap_or_else(|| panic!("{header}: {problems:?}"))
        .split(", ")
        .map(str::to_owned)
        .collect()
}

/// Returns whether the example configuration has `key = ` below `header`, even if commented out.
fn explains(example: &str, header: &str, key: &str) -> bool {
    let mut section = "";
    example.lines().map(|line| line.trim_start_matches("# ")).any(|line| {
        if line.starts_with('[') {
            section = line.split_whitespace().next().unwrap_or_default();
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        section == header && words.windows(2).any(|pair| pair == [key, "="])
    })
}

fn problems_of_member(text: &str) -> Vec<Problem> {
    Config::parse(text, Path::new("/")).unwrap_err()
}

fn problems_of_target(text: &str) -> Vec<Problem> {
    AgentConfig::parse(text, Path::new("/")).unwrap_err()
}

#[test]
fn every_option_appears_in_the_example_files() {
    const TARGET: &str = include_str!("target-example.toml");
    for (example, parse) in [(EXAMPLE, problems_of_member as Parser), (TARGET, problems_of_target)]
    {
        let mut names = known_keys("", parse);
        names.push("cluster.member".to_owned());
        for name in names {
            let problems = parse(&format!("[{name}]"));
            let is_list = problems.iter().any(|problem| problem.what.contains("written as [["));
            let header = if is_list { format!("[[{name}]]") } else { format!("[{name}]") };
            for key in known_keys(&header, parse) {
                let is_section = key == "member" && name == "cluster";
                assert!(is_section || explains(example, &header, &key), "{key} in {header}");
            }
        }
    }
}

#[test]
fn the_example_proposals_parse_and_its_esp_proposals_are_the_defaults() {
    let text = example().replace("# ike_proposals =", "ike_proposals =");
    let text = text.replace("# esp_proposals =", "esp_proposals =");
    let config = Config::parse(&text, Path::new("/")).unwrap();
    assert_eq!(config.expect_traffic().connections[0].ike_proposals.len(), 2);
    assert_eq!(config.expect_traffic().connections[0].esp_proposals, EspProposal::defaults());
}

#[test]
fn connections_with_different_ike_proposals_get_a_warning() {
    let other =
        "[[connection]]\nname = \"old\"\npsk = \"another\"\nremote_ts = [\"10.78.0.0/16\"]\n";
    let warnings = |settings: &str| {
        let text = format!("{}\n{other}{settings}", example());
        let warnings = Config::parse(&text, Path::new("/")).unwrap().warnings.into_iter();
        warnings.filter(|one| one.to_string().contains("ike_proposals")).collect::<Vec<_>>()
    };
    assert!(warnings("").is_empty());
    let named = warnings("ike_proposals = [\"aes256-sha256-modp2048\"]");
    assert!(
        named[0].to_string().contains("\"road\" and \"old\" differ in ike_proposals"),
        "{named:?}"
    );
    assert!(!named[0].is_fault);
}

#[test]
fn explicitly_listed_weak_algorithms_are_accepted_with_a_warning() {
    let text = example()
        .replace(
            "# ike_proposals = [",
            "ike_proposals = [\"aes256-sha1-modp1024\", \"aes256-sha256-modp3072\", ",
        )
        .replace("# esp_proposals = [", "esp_proposals = [\"aes256-sha1\", ");
    let config = Config::parse(&text, Path::new("/")).unwrap();
    let reported: Vec<String> = config.warnings.iter().map(ToString::to_string).collect();
    let reports = |what: &str| reported.iter().any(|warning| warning.contains(what));
    assert!(
        reports("\"road\" allows weak algorithms in ike_proposals: modp1024, prfsha1, sha1"),
        "{reported:?}"
    );
    assert!(reports("\"road\" allows weak algorithms in esp_proposals: sha1"), "{reported:?}");
    assert!(config.warnings.iter().all(|warning| !warning.is_fault));
    let by_default = Config::parse(&example(), Path::new("/")).unwrap().warnings;
    assert!(by_default.iter().all(|warning| !warning.to_string().contains("weak")));
}

#[test]
fn connection_failover_policy_option_is_parsed() {
    let text = example()
        .replace("takeback = \"never\"", "takeback = \"idle\"")
        .replace("hold_down_s = 60", "hold_down_s = 5")
        .replace("preference = 0", "preference = 9");
    let config = Config::parse(&text, Path::new("/etc/holdfast")).unwrap();
    let takeback = Takeback::Idle;
    assert_eq!(config.expect_traffic().takeover, Takeover { takeback, hold_down_s: 5, idle_s: 10 });
    assert_eq!(config.cluster.members.iter().map(|m| m.preference).collect::<Vec<_>>(), [9, 0, 0]);
}

#[test]
fn checksum_completion_in_software_is_on_by_default_if_a_port_is_a_kernel_interface() {
    let text = example().replace("finish_checksums = true", "");
    let (outside, inside) = ("net_af_packet0,iface=out0", "net_af_packet1,iface=in0");
    for (nics, finishes) in
        [(&[][..], true), (&[outside], true), (&[inside], true), (&[outside, inside], false)]
    {
        let addresses = ["0000:41:00.0", "0000:41:00.1"];
        let text = nics.iter().zip(addresses).fold(text.clone(), |text, (device, address)| {
            assert!(text.contains(device), "the example does not contain {device:?}");
            text.replace(device, address)
        });
        let config = Config::parse(&text, Path::new("/etc/holdfast")).unwrap();
        assert_eq!(config.expect_traffic().tunnel.finish_checksums, finishes, "{nics:?} are cards");
    }
}

#[test]
fn tunnel_section_of_the_config_file_is_parsed() {
    let text = example()
        .replace("affinity = \"flow\"", "affinity = \"peer\"")
        .replace("# fail_open = true", "fail_open = true")
        .replace("dscp = \"copy\"", "dscp = 46")
        .replace("ecn = true", "ecn = false")
        .replace("dont_fragment = \"copy\"", "dont_fragment = \"set\"")
        .replace("flow_label = \"sa\"", "flow_label = \"copy\"")
        .replace("clamp_mss = true", "clamp_mss = false")
        .replace("finish_checksums = true", "finish_checksums = false");
    let config = Config::parse(&text, Path::new("/etc/holdfast")).unwrap();
    let dont_fragment = DontFragment::Set;
    let expected = TunnelRules {
        dscp: Some(46),
        ecn: false,
        dont_fragment,
        flow_label: FlowLabel::Copy,
        clamp_segment_size: false,
        finish_checksums: false,
        spread: Affinity::Peer,
        fail_open: true,
        peers_via_router: false,
        allows_nat_bypass: false,
    };
    assert_eq!(config.expect_traffic().tunnel, expected);
}

#[test]
fn transport_mode_config_needs_backends_that_serve_the_cluster_vip() {
    let text = example().replace("mode = \"tunnel\"", "mode = \"transport\"");
    let config = Config::parse(&text, Path::new("/etc/holdfast")).unwrap();
    assert!(config.expect_traffic().connections[0].transport);
    let elsewhere = text.replace("service = [\"198.51.100.100\"]", "service = [\"198.51.100.7\"]");
    let problems = Config::parse(&elsewhere, Path::new("/etc/holdfast")).unwrap_err();
    assert!(problems[0].what.contains("no target serves the common address"), "{problems:?}");
}

#[test]
fn omitted_daemon_config_options_get_their_defaults() {
    let shortened: Vec<&str> =
        EXAMPLE.lines().filter(|line| !line.ends_with("default") || line.contains("=")).collect();
    let required: Vec<&str> =
        shortened.into_iter().filter(|line| !line.contains("# default")).collect();
    let text = required.join("\n").replace("psk_file = \"road.psk\"", "psk = \"x\"");
    let config = Config::parse(&text, Path::new("/etc/holdfast")).unwrap();
    assert_eq!(
        config.expect_traffic().addresses.service,
        [config.expect_traffic().addresses.common]
    );
    assert_eq!(
        config.expect_traffic().connections[0].local_ts,
        [TrafficSelector::host(config.expect_traffic().addresses.common)]
    );
    assert!(!config.expect_traffic().tunnel.fail_open);
    assert_eq!(config.cluster.timing, Timing::Default);
    assert_eq!(config.expect_traffic().dpdk.idle, Idle::Adaptive);
    assert_eq!(config.expect_traffic().dpdk.aead, None);
}

#[test]
fn dpdk_memory_and_ring_sizes_are_automatic_or_fixed_depending_on_device_and_packet_rate() {
    let sizes = |device: &str, dpdk: &str| {
        let text = example().replace("net_af_packet0,iface=out0", device);
        let lines: Vec<&str> = text.lines().filter(|line| !line.contains("# default")).collect();
        let text = lines.join("\n").replace("[dpdk]", &format!("[dpdk]\n{dpdk}"));
        let dpdk = Config::parse(&text, Path::new("/")).unwrap().expect_traffic().dpdk.clone();
        (dpdk.memory_mb, dpdk.rx_descriptors, dpdk.tx_descriptors)
    };
    assert_eq!(sizes("net_null0", ""), (None, Some(512), Some(512)));
    assert_eq!(sizes("net_null0", "peak_pps_per_worker = 100000"), (None, Some(512), Some(512)));
    assert_eq!(sizes("net_af_xdp0,iface=out0", ""), (Some(64), None, Some(512)));
    assert_eq!(sizes("41:00.0", ""), (None, None, None));
    assert_eq!(
        sizes("41:00.0", "memory_mb = 64\nrx_descriptors = 512"),
        (Some(64), Some(512), None)
    );
}

#[test]
fn config_with_backend_agents_requires_the_targets_listen_option() {
    let listen = "[targets]\nlisten = \"10.99.0.1:7001\"\n";
    for (from, to) in [
        ("delivery = \"clear\"", "delivery = \"gue\""),
        ("weight_by_load = false", "weight_by_load = true"),
    ] {
        assert_eq!(problems_after(from, to), Vec::<String>::new());
        let text = example().replacen(from, to, 1).replacen(listen, "", 1);
        let problems = Config::parse(&text, Path::new("/etc/holdfast")).unwrap_err();
        assert!(
            problems[0].what.contains("\"web1\" uses GUE delivery or weight_by_load, which need"),
            "{problems:?}"
        );
    }
    let same = problems_after("listen = \"10.99.0.1:7001\"", "listen = \"10.99.0.1:7000\"");
    assert!(same[0].contains("is the address and port on which this member listens"), "{same:?}");
    let config = Config::parse(&example(), Path::new("/etc/holdfast")).unwrap();
    assert_eq!(
        config.expect_traffic().agent_listen_address,
        Some("10.99.0.1:7001".parse().unwrap())
    );
}

#[test]
fn backend_on_a_cluster_nodes_host_requires_gue_and_a_local_config_section() {
    let local = "[local]\ndevice = \"net_af_packet2,iface=hf1\"\ninterface = \"hf0\"\n";
    let with = |target: &str, local: &str| {
        let text = example().replacen("delivery = \"clear\"", target, 1);
        let text = text.replacen("[dpdk]", &format!("{local}\n[dpdk]"), 1);
        match Config::parse(&text, Path::new("/etc/holdfast")) {
            Ok(config) => Ok((
                config.expect_traffic().local.clone(),
                config.expect_traffic().targets[0].member,
            )),
            Err(problems) => Err(problems.iter().map(ToString::to_string).collect::<String>()),
        }
    };
    let (own, other) = ("delivery = \"gue\"\nmember = 1", "delivery = \"gue\"\nmember = 2");
    let (found, member) = with(own, local).unwrap();
    assert_eq!((found.unwrap().interface, member), ("hf0".to_owned(), Some(MemberId(1))));
    assert_eq!(with(other, "").unwrap(), (None, Some(MemberId(2))), "on another member's host");
    let unlisted = with("delivery = \"gue\"\nmember = 9", "").unwrap();
    assert_eq!(unlisted, (None, Some(MemberId(9))), "the file need not list every member");
    for (target, local, expected) in [
        (own, "", "the section [local] is missing; add [local]"),
        (other, local, "has a [local] section, but no target runs on this member's host"),
        ("member = 2", "", "requires GUE delivery; set delivery = \"gue\""),
        (own, &local.replace("hf0", "hf0; rm"), "is not an interface name such as"),
    ] {
        let problems = with(target, local).unwrap_err();
        assert!(problems.contains(expected), "{expected}: {problems}");
    }
}

#[test]
fn an_unknown_option_is_refused_with_its_position_and_a_suggestion() {
    let line_of =
        |needle: &str| 1 + example().lines().position(|line| line.contains(needle)).unwrap();
    for (from, to, section, suggestion) in [
        ("data_dir =", "datadir =", "[member]", "did you mean \"data_dir\"?"),
        ("timing =", "timings =", "[cluster]", "did you mean \"timing\"?"),
        (
            "address = \"10.99.0.1",
            "adress = \"10.99.0.1",
            "[[cluster.member]]",
            "did you mean \"address\"?",
        ),
        (
            "outside_gateway =",
            "outside_gatway =",
            "[addresses]",
            "did you mean \"outside_gateway\"?",
        ),
        ("hold_down_s =", "holddown_s =", "[takeover]", "did you mean \"hold_down_s\"?"),
        ("# memory_mb =", "memory =", "[dpdk]", "did you mean \"memory_mb\"?"),
        ("local_id =", "localid =", "[ike]", "did you mean \"local_id\"?"),
        ("remote_ts =", "remote_tss =", "[[connection]]", "did you mean \"remote_ts\"?"),
        ("weight = 1", "wieght = 1", "[[target]]", "did you mean \"weight\"?"),
        ("format = \"text\"", "fromat = \"text\"", "[log]", "did you mean \"format\"?"),
        ("[log]", "[logs]", "the file", "did you mean \"log\"?"),
        (
            "idle = \"adaptive\"",
            "xyzzy = \"adaptive\"",
            "[dpdk]",
            "valid names are devices, hugepages, memory_mb, peak_pps_per_worker, commit_time_ms, flows, cpus, idle, rx_descriptors, tx_descriptors, telemetry, aead",
        ),
    ] {
        let problems = problems_after(from, to);
        let wrong = to.split(' ').next().unwrap().trim_matches(['[', ']']);
        let column = 1 + usize::from(to.starts_with('['));
        let noun = if to.starts_with('[') { "section" } else { "option" };
        let expected = format!(
            "{}:{column}: unknown {noun} {wrong:?} in {section}; {suggestion}",
            line_of(from),
        );
        assert!(problems.contains(&expected), "{expected}\nnot in {problems:#?}");
    }
}

#[test]
fn invalid_config_option_values_are_refused() {
    for (from, to, expected) in [
        ("id = 1  ", "id = 0  ", "id: must be an integer from 1"),
        ("id = 1  ", "id = \"1\"", "id: must be an integer"),
        (
            "timing = \"default\"",
            "timing = \"fast\"",
            "must be \"default\", \"relaxed\" or \"brisk\"",
        ),
        ("takeback = \"never\"", "takeback = \"maybe\"", "\"never\", \"idle\" or \"now\""),
        ("dscp = \"copy\"", "dscp = 64", "must be an integer from 0 to 63, or \"copy\""),
        ("hold_down_s = 60", "hold_down_s = 0", "must be an integer from 1"),
        ("traversal_port = 4500", "traversal_port = 500", "nat_traversal_port: must not be 500"),
        ("traversal_port = 4500", "traversal_port = 65536", "an integer from 1 to 65535"),
        ("idle_s = 10", "idle_s = \"10\"", "idle_s: must be an integer"),
        ("preference = 0", "preference = 256", "preference: must be an integer from 0 to 255"),
        ("inside = \"192.0.2.100\"", "inside = \"192.0.2.300\"", "is not an IPv4 address"),
        (
            "outside_prefix = \"198.51.100.0/24\"",
            "outside_prefix = \"198.51.100.1/24\"",
            "did you mean 198.51.100.0/24?",
        ),
        (
            "address = \"10.99.0.2:7000\"",
            "address = \"10.99.0.2\"",
            "is not an IP address with a port",
        ),
        (
            "policy = \"rekey\"",
            "policy = \"wait\"",
            "must be \"rekey\", \"sync\", \"strict\" or \"reestablish\"",
        ),
        ("esn = \"allow\"", "esp_proposals = [\"rot13\"]", "rot13"),
        ("esn = \"allow\"", "ike_proposals = [\"aes256gcm16\"]", "pseudorandom function"),
        ("level = \"info\"", "level = \"in=fo=\"", "is not a log level"),
        ("psk = \"swordfish-swordfish\"", "", "has no pre-shared key; set psk or psk_file"),
        (
            "psk = \"swordfish-swordfish\"",
            "psk = \"a\"\npsk_file = \"b\"",
            "both psk and psk_file are set",
        ),
        ("psk = \"swordfish-swordfish\"", "former_psk = \"a\"", "has no pre-shared key"),
        (
            "esn = \"allow\"",
            "former_psk = \"a\"\nformer_psk_octets = \"0a\"",
            "both former_psk and former_psk_octets are set; keep only one of them",
        ),
        ("esn = \"allow\"", "former_psk_octets = \"0a20\"", "contains only whitespace"),
        ("name = \"web2\"", "name = 2", "name: must be a string in quotes"),
        ("name = \"web2\"", "", "[[target]] lacks the required option \"name\""),
    ] {
        let problems = problems_after(from, to);
        assert!(problems.iter().any(|p| p.contains(expected)), "{expected}\nnot in {problems:#?}");
    }
}

#[test]
fn contradictory_config_values_are_refused_with_a_suggested_fix() {
    for (from, to, expected) in [
        (
            "id = 1  ",
            "id = 9  ",
            "member 9 is not in the list of members; add a [[cluster.member]]",
        ),
        ("id = 2\n", "id = 3\n", "member id 3 is used twice"),
        ("common = \"198.51.100.100\"", "common = \"203.0.113.1\"", "is not within outside_prefix"),
        ("inside = \"192.0.2.100\"", "inside = \"10.0.0.1\"", "is not within inside_prefix"),
        (
            "outside_gateway = \"198.51.100.1\"",
            "outside_gateway = \"198.51.100.100\"",
            "must be another address",
        ),
        (
            "address = \"192.0.2.12\"",
            "address = \"192.0.2.11\"",
            "target address 192.0.2.11 is used twice",
        ),
        (
            "address = \"192.0.2.12\"",
            "address = \"192.0.3.12\"",
            "192.0.3.12 is not within inside_prefix",
        ),
        (
            "address = \"192.0.2.12\"",
            "address = \"192.0.2.100\"",
            "has the same address as the cluster's inside address",
        ),
        ("name = \"web2\"", "name = \"web1\"", "target name web1 is used twice"),
        (
            "net_af_packet1,iface=in0",
            "net_af_packet0,iface=out0",
            "use the same device and the same VLAN",
        ),
        (
            "queues = 1   ",
            "queues = 2   ",
            "outside.queues is 2 but inside.queues is 1; set both to the same",
        ),
        ("service = [", "service = [\"198.51.100.100\", ", "198.51.100.100 is used twice"),
        ("service = [", "service = [\"192.0.2.100\", ", "which no target can serve"),
        (
            "inside_prefix",
            "inside_gateway = \"10.1.1.1\"\ninside_prefix",
            "must be another address",
        ),
        ("queues = 1   ", "queues = 3   ", "is not a power of two"),
        ("mode = \"tunnel\"", "mode = \"host\"", "must be \"tunnel\" or \"transport\""),
        ("remote_ts = [\"10.77.0.0/16\"]", "remote_ts = []", "remote_ts is empty"),
    ] {
        let problems = problems_after(from, to);
        assert!(problems.iter().any(|p| p.contains(expected)), "{expected}\nnot in {problems:#?}");
    }
}

#[test]
fn config_allows_up_to_32_worker_threads_per_node() {
    let with = |queues: u16| {
        let text = example().replace("queues = 1", &format!("queues = {queues}"));
        Config::parse(&text, Path::new("/etc/holdfast"))
    };
    assert_eq!(with(32).unwrap().expect_traffic().outside.queues, 32);
    assert!(with(64).is_err());
}

#[test]
fn ipv6_in_tunnels_requires_a_service_address_and_an_inside_address() {
    let service = ("service = [", "service = [\"2001:db8::100\", ");
    let inside = ("inside_prefix", "inside_ipv6 = \"fd00::100\"\ninside_prefix");
    let remote = ("remote_ts = [", "remote_ts = [\"fd77::/64\", ");
    let local = ("local_ts", "# local_ts");
    let with = |changes: &[(&str, &str)]| {
        let text = changes.iter().fold(example(), |text, (from, to)| text.replacen(from, to, 1));
        Config::parse(&text, Path::new("/etc/holdfast"))
    };
    let config = with(&[service, inside, remote, local]).unwrap();
    let own = config.expect_traffic().addresses.ipv6.unwrap();
    assert_eq!(
        (own.service.to_string(), own.inside.to_string()),
        ("2001:db8::100".into(), "fd00::100".into())
    );
    let served = TrafficSelector::any_of(AddressRange::V6(own.service, own.service));
    assert!(
        config.expect_traffic().connections[0].local_ts.contains(&served),
        "the default is every service address"
    );
    assert_eq!(config.expect_traffic().connections[0].remote_ts.len(), 2);

    let second = ("service = [", "service = [\"2001:db8::101\", ");
    let two = with(&[service, second, inside, remote, local]).unwrap();
    assert_eq!(two.expect_traffic().addresses.additional_services().count(), 1);
    assert_eq!(two.expect_traffic().connections[0].local_ts.len(), 3, "all of them");
    let prefix = ("inside_prefix", "inside_prefix_ipv6 = \"fd00::/64\"\ninside_prefix");
    let elsewhere = ("address = \"192.0.2.12\"", "address = \"fd20::12\"");
    let router = ("inside_prefix", "inside_gateway = \"192.0.2.1\"\ninside_prefix");
    let router_v6 = ("inside_prefix =", "inside_gateway_ipv6 = \"fe80::1\"\ninside_prefix =");
    let routed = with(&[service, inside, remote, local, prefix, router_v6]).unwrap();
    assert!(routed.expect_traffic().addresses.inside_hosts);
    for (changes, expected) in [
        (&[service, inside, remote, prefix, elsewhere][..], "not within inside_prefix_ipv6"),
        (
            &[service, inside, remote, prefix, elsewhere, router],
            "behind the router 192.0.2.1, which cannot forward",
        ),
        (
            &[service, ("inside_prefix", "inside_ipv6 = \"fd01::1\"\ninside_prefix"), prefix],
            "inside_ipv6 fd01::1",
        ),
        (
            &[service, inside, remote, prefix, elsewhere, router, router_v6],
            "behind the router fe80::1",
        ),
        (&[service, inside, router_v6], "inside_gateway_ipv6 requires"),
        (
            &[service, inside, prefix, router_v6, ("fe80::1\"\ninside", "fd01::1\"\ninside")],
            "inside_gateway_ipv6 fd01::1",
        ),
        (&[service], "set inside_ipv6"),
        (&[inside], "service has no IPv6 address"),
        (&[remote], "IPv6 is not configured inside the tunnels"),
    ] {
        let problems: Vec<String> =
            with(changes).unwrap_err().iter().map(ToString::to_string).collect();
        assert!(problems.iter().any(|p| p.contains(expected)), "{expected}\nnot in {problems:#?}");
    }
}

#[test]
fn additional_vips_and_references_to_them_in_the_config_are_validated() {
    let with = |further: &str, common: &str| {
        let further = format!("further_common = [{further}]\ninside_prefix");
        let text = example().replace("local_id = ", "# ").replacen("inside_prefix", &further, 1);
        let text = text.replacen("[[connection]]", &format!("[[connection]]\n{common}"), 1);
        Config::parse(&text, Path::new("/etc/holdfast"))
    };
    let two = "\"203.0.113.100/24 via 203.0.113.1\", \"198.51.100.101\"";
    let config = with(two, "common = \"203.0.113.100\"").expect("the file is valid");
    let carrying = config.expect_traffic();
    assert_eq!(carrying.addresses.common_addresses().count(), 3);
    assert_eq!(carrying.ike.other_local_ids.len(), 2, "peers look for them by these names");
    assert_eq!(carrying.connections[0].common, Some([203, 0, 113, 100].into()));
    for (further, common, what) in [
        ("\"203.0.113.100\"", "", "is not within the outside network"),
        (
            "\"203.0.113.100/24 via 198.51.100.1\"",
            "",
            "must be another address in the same network",
        ),
        ("\"198.51.100.100\"", "", "is already a common address"),
        ("\"2001:db8::9/64\"", "", "common_ipv6 is not set"),
        ("\"203.0.113.0 /24\"", "", "is not an IP address such as"),
        (two, "common = \"203.0.113.7\"", "is restricted to 203.0.113.7"),
    ] {
        let problems: Vec<String> =
            with(further, common).unwrap_err().iter().map(ToString::to_string).collect();
        assert!(problems.iter().any(|p| p.contains(what)), "{what}\nnot in {problems:#?}");
    }
}

#[test]
fn port_mappings_must_be_one_to_one() {
    let with = |mapped: &str| {
        let mapped = format!("mapped_ports = [{mapped}]\ninside_prefix");
        Config::parse(&example().replacen("inside_prefix", &mapped, 1), Path::new("/etc/holdfast"))
    };
    let two = with("\"443 -> 8443\", \"198.51.100.100:80->8080\"").unwrap();
    let two = two.expect_traffic().addresses.mapped_ports.clone();
    assert_eq!(
        two.iter().map(|it| (it.port, it.served)).collect::<Vec<_>>(),
        [(443, 8443), (80, 8080)]
    );
    assert_eq!(two[1].service, Some([198, 51, 100, 100].into()));
    for (mapped, what) in [
        ("\"443\"", "is not a port mapping such as"),
        ("\"0 -> 80\"", "is not a port mapping such as"),
        ("\"203.0.113.7:443 -> 8443\"", "which is not a service address"),
        ("\"443 -> 8443\", \"444 -> 8443\"", "shares a port with another mapping"),
        ("\"443 -> 8443\", \"8443 -> 443\"", "both as a port that peers connect to"),
        ("\"443 -> 443\"", "both as a port that peers connect to"),
    ] {
        let problems: Vec<String> =
            with(mapped).unwrap_err().iter().map(ToString::to_string).collect();
        assert!(problems.iter().any(|p| p.contains(what)), "{what}\nnot in {problems:#?}");
    }
}

#[test]
fn config_has_a_separate_service_address_only_if_one_differs_from_the_cluster_vip() {
    let with = |service: &str| {
        let text = example().replacen("service = [\"198.51.100.100\"]", service, 1);
        Config::parse(&text, Path::new("/etc/holdfast")).unwrap().traffic.unwrap().addresses
    };
    assert!(!with("").has_separate_service_address());
    assert!(!with("service = [\"198.51.100.100\"]").has_separate_service_address());
    let both = with("service = [\"198.51.100.100\", \"203.0.113.8\"]");
    assert!(both.has_separate_service_address());
    assert_eq!(both.additional_services().collect::<Vec<_>>(), [IpAddr::from([203, 0, 113, 8])]);
}

#[test]
fn ipv6_vip_in_the_config_requires_a_matching_outside_ipv6_prefix() {
    let with = |lines: &str| {
        let text = example().replacen("inside_prefix", &format!("{lines}\ninside_prefix"), 1);
        Config::parse(&text, Path::new("/etc/holdfast"))
    };
    let common = "common_ipv6 = \"2001:db8::100\"";
    let network = "outside_prefix_ipv6 = \"2001:db8::/64\"";
    let gateway = |address| format!("outside_gateway_ipv6 = \"{address}\"");
    let config = with(&[common, network, &gateway("fe80::1")].join("\n")).unwrap();
    let own = config.expect_traffic().addresses.outside_ipv6.unwrap();
    assert_eq!(own.prefix.length, 64);
    assert_eq!(own.gateway, Some("fe80::1".parse().unwrap()));
    assert_eq!(config.expect_traffic().ike.other_local_ids, [], "local_id is given");
    let unnamed = example().replace("local_id = ", "# ");
    let unnamed =
        unnamed.replacen("inside_prefix", &format!("{common}\n{network}\ninside_prefix"), 1);
    let ike = Config::parse(&unnamed, Path::new("/etc/holdfast")).unwrap().traffic.unwrap().ike;
    assert_eq!(ike.other_local_ids, [Identity::Ipv6("2001:db8::100".parse().unwrap())]);
    for (lines, expected) in [
        (common.to_owned(), "set outside_prefix_ipv6"),
        (network.to_owned(), "set common_ipv6"),
        (gateway("fe80::1"), "set common_ipv6"),
        ([common, "outside_prefix_ipv6 = \"2001:db8:1::/64\""].join("\n"), "is not within"),
        ([common, "outside_prefix_ipv6 = \"10.0.0.0/8\""].join("\n"), "such as 2001:db8::/64"),
        ([common, network, &gateway("2001:db8::100")].join("\n"), "must be another address"),
        ([common, network, &gateway("2001:db8:1::1")].join("\n"), "must be another address"),
    ] {
        let problems: Vec<String> =
            with(&lines).unwrap_err().iter().map(ToString::to_string).collect();
        assert!(problems.iter().any(|p| p.contains(expected)), "{expected}\nnot in {problems:#?}");
    }
}

#[test]
fn all_config_errors_are_reported_at_once_in_file_order() {
    let text = example().replace("timing =", "timng =").replace("weight = 1", "weight = 1000");
    let problems = Config::parse(&text, Path::new("/")).unwrap_err();
    assert_eq!(problems.len(), 2, "{problems:#?}");
    assert!(problems[0].line < problems[1].line);
}

#[test]
fn missing_required_config_sections_are_reported() {
    let problems = Config::parse("", Path::new("/")).unwrap_err();
    let whats: Vec<_> = problems.iter().map(|p| p.what.as_str()).collect();
    for section in ["member", "cluster", "addresses", "outside"] {
        let expected = format!("the required section [{section}] is missing");
        assert!(whats.contains(&expected.as_str()), "{expected} not in {whats:?}");
    }
}

#[test]
fn config_errors_and_debug_output_never_contain_a_secret_key() {
    // The pre-shared key is on the line that has the error.
    for to in [
        "psk = \"swordfish-swordfish\" oops",
        "psk = \"swordfish-swordfish\", 1",
        "psk = [\"swordfish-swordfish\"]",
    ] {
        let problems = problems_after("psk = \"swordfish-swordfish\"", to);
        assert!(!problems.is_empty());
        assert!(!format!("{problems:?}").contains("swordfish"), "{problems:?}");
    }
    let config = Config::parse(&example(), Path::new("/")).unwrap();
    assert!(!format!("{config:?}").contains("swordfish"));
}

#[test]
fn a_key_file_that_others_may_read_is_refused_with_the_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let text = example_in(directory.path());
    let key = directory.path().join("road.psk");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    let problems = Config::parse(&text, directory.path()).unwrap_err();
    assert!(problems[0].what.contains("chmod 600"), "{problems:?}");
}

#[test]
fn psk_file_with_a_byte_order_mark_and_quotes_gets_warnings_and_also_works_without_them() {
    let directory = tempfile::tempdir().unwrap();
    let text = example_in(directory.path());
    fs::write(directory.path().join("road.psk"), "\u{feff}\"swordfish\"\r\n").unwrap();
    let config = Config::parse(&text, directory.path()).unwrap();
    let connection = &config.expect_traffic().connections[0];
    assert_eq!(connection.psk.as_bytes(), "\u{feff}\"swordfish\"".as_bytes());
    assert!(connection.other_keys.iter().any(|other| other.psk.as_bytes() == b"swordfish"));
    let said: Vec<String> = config.warnings.iter().map(ToString::to_string).collect();
    for expected in [
        "road.psk begins with a byte order mark; save the key as UTF-8",
        "road.psk is enclosed in quotes",
    ] {
        assert!(said.iter().any(|line| line.contains(expected)), "{expected}: {said:?}");
    }
    assert!(!format!("{said:?}").contains("swordfish"));
}

#[test]
fn previous_psk_with_a_0x_prefix_is_accepted_both_as_text_and_hex_decoded() {
    let directory = tempfile::tempdir().unwrap();
    let text = example_in(directory.path()).replace("# previous_psk_file", "previous_psk_file");
    let old = directory.path().join("road-old.psk");
    fs::write(&old, "0x6162\n").unwrap();
    fs::set_permissions(&old, fs::Permissions::from_mode(0o600)).unwrap();
    let config = Config::parse(&text, directory.path()).unwrap();
    let connection = &config.expect_traffic().connections[0];
    assert_eq!(connection.psk.as_bytes(), b"swordfish-swordfish");
    for key in ["0x6162", "ab"] {
        let other = connection.other_keys.iter().find(|it| it.psk.as_bytes() == key.as_bytes());
        assert_eq!(other.map(|it| it.reading), Some("as it was before"), "{key}");
    }
}

#[test]
fn world_readable_files_with_secrets_get_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("holdfast.toml");
    let key = directory.path().join("member-1.key");
    let text = example().replace("/etc/holdfast/member-1.key", key.to_str().unwrap());
    for path in [&file, &key] {
        fs::write(path, &text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    }
    assert!(Config::load(&file).unwrap().warnings.is_empty());
    for path in [&file, &key] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    }
    let warnings = Config::load(&file).unwrap().warnings;
    let [tls, psk] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(
        tls.to_string()
            .contains("member-1.key is readable by every user of this machine; run `chmod 600"),
        "{tls}"
    );
    assert!(psk.to_string().contains("pre-shared key and is readable by every user of this machine; run `chmod 600` on this file"), "{psk}");
}

#[test]
fn paths_are_relative_to_the_directory_of_the_configuration_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("holdfast.toml");
    fs::write(&file, example_in(directory.path())).unwrap();
    assert!(Config::load(&file).is_ok());

    fs::write(&file, "[member]\nidd = 1\n").unwrap();
    let report = Config::load(&file).unwrap_err().to_string();
    let first =
        format!("{}:2:1: unknown option \"idd\" in [member]; did you mean \"id\"?", file.display());
    assert!(report.contains(&first), "{report}");

    let missing = Config::load(&directory.path().join("nowhere.toml")).unwrap_err().to_string();
    assert!(missing.contains("nowhere.toml"));
}

/// The complete configuration file of a witness.
const WITNESS: &str = "\
[member]
id = 3
role = \"witness\"
data_dir = \"/var/lib/holdfast\"

[cluster]
timing = \"brisk\"
ca = \"ca.pem\"
certificate = \"member-3.pem\"
key = \"member-3.key\"
member = [
  { id = 1, address = \"10.99.0.1:7000\" },
  { id = 2, address = \"10.99.0.2:7000\" },
  { id = 3, address = \"10.99.0.3:7000\", role = \"witness\" },
]
";

fn witness_problems(text: &str) -> Vec<String> {
    match Config::parse(text, Path::new("/etc/holdfast")) {
        Ok(_) => Vec::new(),
        Err(problems) => problems.iter().map(ToString::to_string).collect(),
    }
}

#[test]
fn witness_config_needs_only_the_member_and_cluster_sections() {
    let config = Config::parse(WITNESS, Path::new("/etc/holdfast")).unwrap();
    assert!(config.is_witness());
    assert_eq!(config.cluster.timing, Timing::Brisk);
    assert_eq!(config.cluster.members[2].role, Role::Witness);
}

#[test]
fn witness_config_with_network_ports_or_inconsistent_roles_is_refused() {
    let with_port = format!("{WITNESS}\n[outside]\ndevice = \"net_null0\"\n");
    let problems = witness_problems(&with_port);
    assert!(
        problems.iter().any(|p| p.contains("a witness must not have the section [outside]")),
        "{problems:?}"
    );
    let elsewhere = WITNESS.replace(", role = \"witness\" }", " }");
    let problems = witness_problems(&elsewhere);
    assert!(problems.iter().any(|p| p.contains("the role of member 3 differs")), "{problems:?}");
}

#[test]
fn member_list_that_cannot_be_a_whole_cluster_is_a_warning_unless_the_member_joins() {
    let all_witnesses = WITNESS.replace(":7000\" }", ":7000\", role = \"witness\" }");
    let first = WITNESS.lines().find(|line| line.contains("{ id = 1,")).unwrap();
    for (text, expected) in [
        (all_witnesses, "every member in the file is a witness"),
        (WITNESS.replace(first, ""), "a cluster of two has no automatic failover"),
    ] {
        let warnings = |text: &str| Config::parse(text, Path::new("/")).unwrap().warnings;
        let founding = warnings(&text);
        assert!(
            matches!(&founding[..], [it] if it.problem.what.contains(expected)),
            "{founding:?}"
        );
        assert!(!founding[0].is_in_status);
        assert_eq!(warnings(&text.replace("[cluster]\n", "[cluster]\njoin = true\n")), []);
    }
}

#[test]
fn initiated_connection_needs_a_usable_address_or_name_of_its_peer() {
    let site = "[[connection]]\nname = 'branch'\npsk = 'for the test'\nstart = 'now'\n\
                remote_ts = ['10.78.0.0/16']\nremote_addresses = [\"203.0.113.9\"]\n";
    let with = |site: &str| {
        let (before, rest) = EXAMPLE.split_once("[[connection]]").unwrap();
        let (_, after) = rest.split_once("[[target]]").unwrap();
        Config::parse(&format!("{before}{site}\n[[target]]{after}"), Path::new("/nowhere"))
    };
    let connection = with(site).unwrap().traffic.unwrap().connections.remove(0);
    assert_eq!(connection.start, holdfast_ike::Start::Now);
    assert_eq!(connection.remote_addresses, [IpAddr::from([203, 0, 113, 9]).into()]);
    let address = "remote_addresses = [\"203.0.113.9\"]";
    let named = site.replace(address, "remote_addresses = [\"site.example.org\", \"203.0.113.9\"]");
    let connection = with(&named).unwrap().traffic.unwrap().connections.remove(0);
    assert_eq!(format!("{:?}", connection.remote_addresses), "[site.example.org, 203.0.113.9]");
    for (instead, expected) in [
        ("", "but no remote_addresses"),
        ("remote_addresses = [\"198.51.100.100\"]", "cannot be the address of a peer"),
        ("remote_addresses = [\"2001:db8::9\"]", "no IPv6 common address"),
        ("remote_addresses = [\"203.0.113.256\"]", "is not an IP address such as"),
    ] {
        let problems = with(&site.replace(address, instead)).unwrap_err();
        assert!(problems.iter().any(|it| it.to_string().contains(expected)), "{problems:?}");
    }
}
