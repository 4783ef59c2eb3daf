use super::*;
use crate::Problem;
use crate::sections::{self, Origin};
use crate::shared::{Document, Reader};
use holdfast_member::Takeback;

const MEMBER: &str = include_str!("../check_tests/member.toml");
const POOL: &str = "addresses = [\"10.9.0.0/24\"]\n";

/// Returns a member's file with `count` shards and one connection that can be spread.
fn file(count: u8) -> String {
    let list = |network: &str, first: u8| {
        Vec::from_iter((0..count).map(|it| format!("{network}.{}", first + it)))
    };
    let entry = |number: u8| {
        format!(
            "[[shard]]\nnumber = {number}\ncpus = [{number}]\n\
                 outside_device = \"0000:{number:02}:00.0\"\ninside_device = \"0000:{number:02}:00.1\"\n"
        )
    };
    format!(
        "{MEMBER}{}[shards]\noutside = {:?}\ninside = {:?}\n[[pool]]\nname = \"p\"\n{POOL}\
         [[connection]]\nname = \"road\"\npsk = \"hush\"\npool = \"p\"\n",
        String::from_iter((1..count).map(entry)),
        list("198.51.100", 101),
        list("192.0.2", 100),
    )
}

fn site(network: &str, shard: u8) -> String {
    format!(
        "[[connection]]\nname = \"site{shard}\"\npsk = \"key{shard}\"\nremote_id = \"s{shard}.example\"\n\
             remote_addresses = [\"203.0.113.9\"]\nremote_ts = [\"{network}\"]\nshard = {shard}\n"
    )
}

fn parse(text: &str, shard: u8) -> Result<Config, Vec<Problem>> {
    sections::parse(text, Origin { shard, ..Origin::new(Path::new("/")) })
}

fn document(text: &str, shard: u8) -> Document {
    Document::parse(text, Path::new("/")).unwrap().in_shard(shard)
}

fn pool_part(config: &Config) -> String {
    let pool = config.expect_traffic().connections[0].pool.as_ref().unwrap();
    Vec::from_iter(pool.ranges.iter().map(ToString::to_string)).join(" ")
}

#[test]
fn shard_derives_its_ports_paths_and_addresses_from_the_file_and_from_a_revision() {
    let text = file(3)
        .replace("[addresses]\n", "[addresses]\nvirtual_router_id = 51\n")
        .replace("[[radius]]\n", "[[radius]]\ndisconnect_port = 3799\n");
    let split = document(&text, 2);
    for config in [parse(&text, 2).unwrap(), split.config(split.settings()).unwrap()] {
        assert_eq!(config.own_address().unwrap().port(), 7_020);
        assert_eq!(config.member.data_dir, Path::new("/data/shard-2"));
        assert_eq!(config.member.socket, Path::new("/run/holdfast-shard-2/holdfast.sock"));
        assert_eq!(config.worker_cpus, [1, 2]);
        let traffic = config.expect_traffic();
        assert_eq!(traffic.inside.device, "0000:02:00.1");
        assert_eq!(traffic.dpdk.cpus, [2]);
        assert_eq!(traffic.addresses.inside, Ipv4Addr::new(192, 0, 2, 102));
        assert_eq!(traffic.addresses.virtual_router, Some(53));
        assert_eq!(traffic.radius[0].disconnect_port, Some(3_819));
        assert_eq!(traffic.takeover.takeback, Takeback::Now);
    }
    assert_eq!(parse(&file(1), 0).unwrap().expect_traffic().takeover.takeback, Takeback::Never);
    assert!(parse(&text, 3).is_err());
}

#[test]
fn pools_are_divided_evenly_or_as_listed_and_a_pinned_pool_stays_whole() {
    let parts = |text: &str, count| {
        Vec::from_iter((0..count).map(|it| pool_part(&parse(text, it).unwrap())))
    };
    assert_eq!(parts(&file(2), 2), ["10.9.0.1-10.9.0.127", "10.9.0.128-10.9.0.254"]);
    assert_eq!(
        parts(&file(3), 3),
        ["10.9.0.1-10.9.0.79", "10.9.0.80-10.9.0.159", "10.9.0.160-10.9.0.254"]
    );
    let with = |more: &str| file(2).replace(POOL, &format!("{POOL}{more}\n"));
    let listed = with("shard_addresses = [['10.9.0.64-10.9.0.255'], ['10.9.0.0/26']]");
    assert_eq!(parts(&listed, 2), ["10.9.0.64-10.9.0.254", "10.9.0.1-10.9.0.63"]);
    assert_eq!(parts(&with("fixed = { ann = '10.9.0.200' }"), 2), ["10.9.0.1-10.9.0.254", ""]);
    assert_eq!(parts(&(file(2) + "shard = 1\n"), 2), ["", "10.9.0.1-10.9.0.254"]);
}

#[test]
fn every_shard_reports_the_same_conflict_with_its_place_and_a_fix() {
    let edited = |from: &str, to: &str| file(3).replace(from, to);
    let after = |line: &str, more: &str| edited(line, &format!("{line}{more}\n"));
    for (text, expected) in [
        (file(3) + &site("10.9.0.200/32", 1), "10.9.0.200 belong both to shard 1"),
        (file(3) + &site("10.7.0.0/24", 3), "there is no shard 3"),
        (file(3) + &site("10.7.0.0/24", 1) + &site("10.7.1.0/24", 2), "in different shards"),
        (file(3) + "shard = 1\ncommon = '198.51.100.103'\n", "address of shard 2"),
        (edited("10.9.0.0/24", "10.9.0.0/31"), "no IPv4 address that shard 0"),
        (after(POOL, "shard_addresses = [['10.9.0.0/24']]"), "has 1 instead of 3"),
        (after(POOL, "shard_addresses = [['10.9.0.1'], ['10.9.0.2'], ['10.9.0.3']]"), "omits"),
        (edited("0000:02:00.0", "0000:01:00.0"), "which shard 1 also uses"),
        (edited("cpus = [2]", "cpus = [1]"), "uses CPU 1"),
        (edited("192.0.2.102", "192.0.2.11"), "is also target \"web1\""),
        (edited("198.51.100.103", "198.51.100.100"), "is also a common address"),
        (after("cpus = [2]\n", "inside_address = '192.0.2.101'"), "is also an address of shard 1"),
        (edited("198.51.100.103", "203.0.113.1"), "not within the network"),
        (edited("[\"192.0.2.100\"", "[\"192.0.2.99\""), "does not begin with"),
        (after("[shards]\n", "inside_ipv6 = ['fd00::1']"), "addresses.inside_ipv6 is not"),
        (edited("10.99.0.3:7000", "10.99.0.2:7020"), "too high or already used"),
        (edited("10.99.0.3:7000", "10.99.0.3:65530"), "too high or already used"),
        (after("[addresses]\n", "virtual_router_id = 254"), "would exceed 255"),
        (file(3) + "[targets]\nlisten = '127.0.0.1:7001'\n", "more than one shard"),
        (
            file(3) + "[[service]]\nname = 'a'\ntargets = ['web1']\navoid_silent_targets = true\n",
            "avoid_silent_targets cannot be used",
        ),
        (
            file(3)
                + "[[service]]\nname = 'a'\ntargets = ['web1']\nports = [80]\ndirect_from = ['::/0']\n",
            "direct_from cannot be used",
        ),
    ] {
        let problems = parse(&text, 0).expect_err(expected);
        let found = problems.iter().find(|it| it.what.contains(expected));
        assert!(
            found.is_some_and(|it| it.line > 1 && !it.remedy.is_empty()),
            "{expected}: {problems:?}"
        );
        assert_eq!(parse(&text, 2).unwrap_err(), problems);
    }
}

#[test]
fn running_shard_accepts_a_new_shard_and_restarts_only_for_its_own_entry() {
    let (mut running, later) = (document(&file(2), 1), document(&file(3), 0));
    let config = running.config(later.settings()).unwrap();
    assert_eq!(config.shard_count(), 3);
    assert!(config.warnings.iter().all(|it| !it.is_in_status));
    assert_eq!(running.follow(&later), [""; 0]);
    assert_eq!(running.follow(&document(&file(3).replace("cpus = [1]", ""), 0)), ["[[shard]]"]);
    let shown = crate::shared::render(later.settings());
    assert_eq!(&Document::parse_proposed(&shown, Path::new("/")).unwrap(), later.settings());
}

#[test]
fn incremental_parse_of_a_shard_equals_the_full_parse() {
    let users =
        String::from_iter((0..520).map(|it| format!("[[user]]\nname = 'u{it}'\npassword = 'p'\n")));
    let settings = |more: &str| document(&(file(2) + &users + more), 0).settings().clone();
    let mut reader = Reader::new(document(&file(2), 1), None);
    let first = reader.config(&settings("")).unwrap();
    let changed = settings(&site("10.7.0.0/24", 1));
    let (reused, full) =
        (reader.config(&changed).unwrap(), reader.document().config(&changed).unwrap());
    assert!(std::sync::Arc::ptr_eq(&first.expect_traffic().cas, &reused.expect_traffic().cas));
    assert_eq!(format!("{:?}", reused.traffic), format!("{:?}", full.traffic));
    assert!(reader.config(&settings(&site("10.9.0.5/32", 1))).is_err());
}

#[test]
fn witness_and_damaged_file_take_their_shards_from_the_local_entries() {
    let own = MEMBER.split("[addresses]").next().unwrap();
    let witness = own.replace("id = 1\n", "id = 1\nrole = 'witness'\n") + "[[shard]]\nnumber = 1\n";
    let damaged = file(2) + "[[pool]]\nshard_addresses = [\n  [\"10.9.0.0/25\"],\n  [\"fd00:";
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("holdfast.toml");
    for text in [witness, damaged] {
        std::fs::write(&path, text).unwrap();
        let config = Config::load_own_shard(&path, 1).unwrap();
        assert_eq!((config.shard_count(), config.own_address().unwrap().port()), (2, 7_010));
        assert!(Config::load_own_shard(&path, 2).is_err());
    }
}

#[test]
fn shard_notes_name_the_pinned_connections_and_the_routes() {
    let notes = parse(&(file(2) + &site("10.7.0.0/24", 1)), 0).unwrap().shard_notes();
    assert!(notes[0].starts_with("connection \"site1\" cannot be spread and stays in shard 1"));
    assert_eq!(
        notes[1..],
        [
            "targets must route 10.9.0.0/25 via 192.0.2.100",
            "targets must route 10.7.0.0/24, 10.9.0.128/25 via 192.0.2.101"
        ]
    );
    assert_eq!(parse(&file(1), 0).unwrap().shard_notes(), [""; 0]);
}
