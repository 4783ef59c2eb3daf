use super::*;
use crate::Config;
use crate::sections::{self, Origin};
use crate::shared::{Document, OWN_SECTIONS_FILE, config_of};
use holdfast_packet::MacAddr;

const NEW: &str = "
member = { id = 1, data_dir = '.' }
cluster = { ca = 'ca', certificate = 'pem', key = 'key', member = [{ id = 1, address = 'machine:7000' }] }
outside = { device = 'hf-none', address = 'machine' }
ike = { local_id = 'vpn.example.org' }
pool = [{ name = 'a', addresses = ['10.213.0.0/24'], dns = ['10.0.1.10', '10.0.1.2'] }]
connection = [{ name = 'a', psk = 'a key of some length', pool = 'a', local_ts = ['0.0.0.0/0'] }]
[addresses]
common = 'machine'
";

fn released() -> String {
    NEW.replace("machine", "10.0.1.10")
        + "outside_prefix = '10.0.1.0/24'\noutside_gateway = '10.0.1.1'"
}

struct Site {
    data: tempfile::TempDir,
    file: String,
    mac: MacAddr,
    has_others: bool,
}

impl Site {
    fn new(file: &str) -> Self {
        let data = tempfile::tempdir().unwrap();
        Self { data, file: file.to_owned(), mac: MacAddr([2; 6]), has_others: false }
    }

    /// Starts the member on an interface with these addresses, each in a /24.
    fn start(&self, addresses: &[&str], router: &str) -> Config {
        let table = DeTable::parse(&self.file).unwrap();
        let mut machine = Machine::examine(table.get_ref(), self.data.path());
        machine.interfaces[0].as_mut().unwrap().attachment = Some(Attachment {
            mac: self.mac,
            mtu: 1_500,
            addresses: addresses.iter().filter_map(|it| Some((it.parse().ok()?, 24))).collect(),
            router: router.parse().ok(),
            addresses_v6: addresses.iter().filter_map(|it| Some((it.parse().ok()?, 64))).collect(),
            router_v6: None,
        });
        machine.interfaces[0].as_mut().unwrap().resolvers = router.parse().into_iter().collect();
        let origin = Origin { machine: Some(&machine), ..Origin::new(self.data.path()) };
        let config = sections::parse(&self.file, origin).unwrap();
        machine.interfaces[0].as_mut().unwrap().remember(self.has_others).unwrap();
        config
    }

    /// Returns the member's own address, common address, network and router, or why it waits.
    fn runs(&self, addresses: &[&str], router: &str) -> String {
        let config = self.start(addresses, router);
        let (all, own) = (&config.expect_traffic().addresses, config.own_address().unwrap().ip());
        assert_eq!(config.expect_traffic().outside.address.unwrap(), own);
        let place = format!("{own} {} {} {:?}", all.common, all.inside_prefix, all.inside_gateway);
        config.machine.outside().unwrap().absence().unwrap_or(place)
    }
}

#[test]
fn new_and_released_gateways_follow_the_machines_address_network_and_router() {
    for site in [NEW, &released()].map(Site::new) {
        for (addresses, router, expected) in [
            (&["10.0.1.10"][..], "10.0.1.1", "10.0.1.10 10.0.1.10 10.0.1.0/24 Some(10.0.1.1)"),
            (
                &["10.0.1.9", "10.0.1.10"],
                "10.0.1.3",
                "10.0.1.10 10.0.1.10 10.0.1.0/24 Some(10.0.1.3)",
            ),
            (&["10.0.1.57"], "10.0.1.1", "10.0.1.57 10.0.1.57 10.0.1.0/24 Some(10.0.1.1)"),
            (&["10.0.2.8"], "10.0.2.1", "10.0.2.8 10.0.2.8 10.0.2.0/24 Some(10.0.2.1)"),
            (&["10.0.2.8"], "172.31.1.1", "10.0.2.8 10.0.2.8 10.0.2.8/32 Some(172.31.1.1)"),
        ] {
            assert_eq!(site.runs(addresses, router), expected);
        }
        assert!(site.runs(&[], "").starts_with("waiting for"));
        let config = site.start(&["10.0.1.57"], "10.0.1.1");
        let pool = config.expect_traffic().connections[0].pool.as_ref().unwrap();
        assert_eq!(format!("{:?}", pool.dns), "[10.0.1.57, 10.0.1.2]");
    }
}

#[test]
fn written_address_follows_only_with_the_members_data_directory() {
    let site = Site::new(&released());
    assert_eq!(
        site.runs(&["10.0.2.8"], "10.0.2.1"),
        "waiting for the address 10.0.1.10 on hf-none"
    );
    std::fs::write(site.data.path().join(OWN_SECTIONS_FILE), "").unwrap();
    std::fs::write(site.data.path().join("interface-outside"), "address = \"10.\0").unwrap();
    for _start in 0..2 {
        assert_eq!(
            site.runs(&["10.0.2.8"], "10.0.2.1"),
            "10.0.2.8 10.0.2.8 10.0.2.0/24 Some(10.0.2.1)"
        );
    }
}

#[test]
fn address_and_router_that_the_operator_chose_do_not_follow_the_machine() {
    let site = Site::new(&released());
    assert!(site.runs(&["10.0.1.9", "10.0.1.10"], "10.0.1.3").ends_with("Some(10.0.1.1)"));
    assert!(site.runs(&["10.0.1.9"], "10.0.1.3").starts_with("waiting for"));
    let closed = Site::new(&released().replace("outside_gateway", "# "));
    assert!(closed.runs(&["10.0.1.10"], "10.0.1.1").ends_with("None"));
    assert!(closed.runs(&["10.0.2.10"], "10.0.2.1").ends_with("10.0.2.0/24 None"));
}

#[test]
fn member_with_partners_follows_its_machine_but_a_copy_waits_for_the_operator() {
    let file = NEW.replace("common = 'machine'", "common = '10.0.1.100'");
    let mut site = Site { has_others: true, ..Site::new(&file) };
    site.start(&["10.0.1.10"], "10.0.1.1");
    assert!(site.runs(&["10.0.1.57"], "10.0.1.1").starts_with("10.0.1.57 10.0.1.100"));
    site.mac = MacAddr([4; 6]);
    assert!(site.runs(&["10.0.1.58"], "10.0.1.1").contains("may be a copy"));
    site.file = file.replace("machine", "10.0.1.58");
    assert!(site.runs(&["10.0.1.58"], "10.0.1.1").starts_with("10.0.1.58 10.0.1.100"));
}

#[test]
fn references_are_valid_on_any_machine_but_need_a_shared_interface() {
    config_of(Document::parse(NEW, Path::new("/")).unwrap().settings()).unwrap();
    for (from, to, words) in [
        ("hf-none", "net_null0", "needs a device that is shared"),
        ("machine:7000", "machine:70000", "with a port"),
        ("local_id = 'vpn.example.org'", "", "set local_id"),
        ("'0.0.0.0/0'", "'0.0.0.0/0', '::/0'", "reject_ipv6"),
    ] {
        let problems = Config::parse(&NEW.replace(from, to), Path::new("/")).unwrap_err();
        assert!(format!("{problems:?}").contains(words), "{problems:?}");
    }
}

#[test]
fn alias_only_stands_in_until_the_machines_address_returns() {
    let site = Site::new(NEW);
    site.start(&["10.0.1.10", "10.0.1.99"], "10.0.1.1");
    assert!(site.runs(&["10.0.1.99"], "").starts_with("waiting for"));
    assert!(site.runs(&["10.0.1.99"], "10.0.1.1").starts_with("10.0.1.99"));
    assert!(site.runs(&["10.0.1.99", "10.0.1.10"], "10.0.1.1").starts_with("10.0.1.10"));
}

#[test]
fn ipv6_address_for_peers_stays_while_it_is_valid() {
    let site = Site::new(NEW);
    for (addresses, expected) in [
        (&["fd00::7"][..], "fd00::7"),
        (&["2001:db8::7", "fd00::7"], "2001:db8::7"),
        (&["2001:db8::2", "2001:db8::7"], "2001:db8::7"),
        (&["2001:db8::2"], "2001:db8::2"),
        (&["2001:db8::2", "2001:db8::7"], "2001:db8::7"),
    ] {
        let config = site.start(&[addresses, &["10.0.1.10"]].concat(), "10.0.1.1");
        assert_eq!(config.machine.outside().unwrap().address_v6().unwrap().0.to_string(), expected);
    }
}

#[test]
fn pools_copy_of_the_machines_resolver_follows_only_into_another_network() {
    let site = Site::new(&NEW.replace("'10.0.1.10', ", "'10.0.1.1', "));
    for (address, resolver, expected) in [
        ("10.0.1.10", "10.0.1.1", "10.0.1.1"),
        ("10.0.1.10", "10.0.1.3", "10.0.1.1"),
        ("10.0.2.8", "10.0.2.1", "10.0.2.1"),
    ] {
        let config = site.start(&[address], resolver);
        let pool = config.expect_traffic().connections[0].pool.as_ref().unwrap();
        assert_eq!(format!("{:?}", pool.dns), format!("[{expected}, 10.0.1.2]"));
    }
}
