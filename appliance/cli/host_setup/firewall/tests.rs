//! Tests with rules in the form of `iptables-save`. The system test of `init` uses real nftables.

use super::*;

const CLUSTER: Probe<'_> = Probe {
    interface: "eth0",
    protocol: "tcp",
    source: Some(Ipv4Addr::new(10, 0, 1, 11)),
    destination: Some(Ipv4Addr::new(10, 0, 1, 10)),
    port: 7000,
};

fn firewall(text: &str) -> Firewall {
    Firewall { chains: iptables::parse("iptables", text), errors: Vec::new() }
}

#[test]
fn ufw_blocks_a_port_unless_a_rule_may_accept_it() {
    for (rule, is_blocked) in [
        ("-p tcp -m tcp --dport 22 -j ACCEPT", true),
        ("-p udp -m udp --dport 7000 -j ACCEPT", true),
        ("! -i eth+ -j ACCEPT", true),
        ("-s 10.0.2.0/24 -j ACCEPT", true),
        (r#"-m comment --comment "not \" -j ACCEPT " -j LOG"#, true),
        ("-s 10.0.1.0/24 -j ACCEPT", false),
        ("-p tcp -m multiport --dports 22,6990:7010 -j ACCEPT", false),
        ("-m set --match-set members src -j ACCEPT", false),
        ("-m recent --update -j DROP\n-A ufw-user-input -j ACCEPT", false),
        ("-j ufw-user-input", false),
    ] {
        let rules = firewall(&format!(
            "*filter\n:INPUT DROP [0:0]\n:ufw-user-input - [0:0]\n-A INPUT -i lo -j ACCEPT\n\
             -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
             -A INPUT -j ufw-user-input\n-A ufw-user-input {rule}\nCOMMIT\n"
        ));
        let remedy = rules.dropping(&["input"], &CLUSTER).map(|it| it.remedy("eth0", Some(7000)));
        assert_eq!(remedy.as_deref(), is_blocked.then_some("ufw allow 7000/tcp"), "{rule}");
    }
}

#[test]
fn dockers_published_ports_are_found_and_its_forward_policy_is_no_conflict() {
    let rules = firewall(
        "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD DROP [0:0]\nCOMMIT\n*nat\n:DOCKER - [0:0]\n\
         -A DOCKER -d 127.0.0.1/32 -p tcp -m tcp --dport 61500 -j DNAT --to-destination 172.17.0.2:80\n\
         -A DOCKER ! -i docker0 -p tcp -m tcp --dport 62000 -j DNAT --to-destination 172.17.0.3:80\n",
    );
    assert!(rules.dropping(&["input"], &CLUSTER).is_none());
    let (chain, port) = rules.redirecting(&CLUSTER, &(61_000..=65_535)).unwrap();
    assert_eq!((chain.to_string().as_str(), port), ("Docker (table nat, chain DOCKER)", 62_000));
    assert!(rules.redirecting(&CLUSTER, &(63_000..=65_535)).is_none());
}
