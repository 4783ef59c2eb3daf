//! Loads configurations into strongSwan itself, and compares its view of each connection with what
//! `config import` writes.
//!
//! A connection whose name begins with `refused-` must become a comment. All others must be
//! imported.

use holdfast::convert::import::{Import, ImportOptions, Outcome, import};
use holdfast_ike::testing::certificates::{CA, CLIENT, GATEWAY};
use holdfast_testbed::cleanup::{temp_dir_in, unique_prefix};
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::process::{Process, run};
use holdfast_testbed::wait::wait_until;
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

const IPSEC_FILES: [&str; 3] = [
    include_str!("import/sides.ipsec.conf"),
    include_str!("import/inheritance.ipsec.conf"),
    include_str!("import/logins.ipsec.conf"),
];
const SWANCTL_FILE: &str = include_str!("import/all.swanctl.conf");
const GATEWAY_ADDRESS: &str = "198.51.100.100";
/// The name of a marker connection that the test appends to each `ipsec.conf`. Once it appears,
/// strongSwan's `starter` has loaded all the other connections.
const LAST: &str = "end-of-file";

/// A section of the output of `swanctl --pretty`.
#[derive(Debug, Default)]
struct Tree {
    values: BTreeMap<String, Vec<String>>,
    sections: Vec<(String, Self)>,
}

impl Tree {
    fn parse<'a>(lines: &mut impl Iterator<Item = &'a str>) -> Self {
        let mut tree = Self::default();
        while let Some(line) = lines.next().map(str::trim).filter(|line| *line != "}") {
            if let Some(name) = line.strip_suffix(" {") {
                tree.sections.push((name.to_owned(), Self::parse(lines)));
            } else if let Some(key) = line.strip_suffix(" = [") {
                let items = lines.by_ref().map(str::trim).take_while(|item| *item != "]");
                tree.values.insert(key.to_owned(), items.map(str::to_owned).collect());
            } else if let Some((key, value)) = line.split_once(" = ") {
                tree.values.insert(key.to_owned(), vec![value.to_owned()]);
            }
        }
        tree
    }

    fn section(&self, name: &str) -> &Self {
        &self.sections.iter().find(|(own, _)| own == name).expect("strongSwan lists this section").1
    }

    fn list(&self, key: &str) -> &[String] {
        self.values.get(key).map_or(&[], Vec::as_slice)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.list(key).first().map(String::as_str)
    }
}

/// A running strongSwan `starter`, which reads `ipsec.conf`, and its charon daemon. Both see the
/// programs from an unpacked package in place of the installed programs, and have their own `/run`.
struct Charon {
    starter: Process,
    namespace: Namespace,
    dir: PathBuf,
}

impl Charon {
    fn start(dir: &Path) -> Self {
        let programs = Path::new(env!("CARGO_BIN_EXE_holdfast"))
            .ancestors()
            .nth(2)
            .expect("the build directory");
        let unpacked = programs.join("starter/usr/lib/ipsec");
        assert!(unpacked.exists(), "{} is missing: ./scripts/test unpacks it", unpacked.display());
        let at = dir.display();
        for from in ["/usr/lib/ipsec/.".to_owned(), format!("{}/.", unpacked.display())] {
            run("cp", &["-a", &from, &format!("{at}/lib")]).expect("the programs are copied");
        }
        let settings = format!(
            "charon {{\n load = random nonce aes sha1 sha2 hmac kdf openssl pem pkcs1 pkcs8 x509 pubkey drbg \
             kernel-libipsec kernel-netlink socket-default vici stroke\n plugins {{\n\
             vici {{ socket = unix://{at}/vici }}\n stroke {{ socket = unix://{at}/stroke\n secrets_file = /dev/null }}\n}}\n}}\n\
             swanctl {{ load = pem x509 openssl }}\n"
        );
        let conf = dir.join("charon.conf");
        fs::write(&conf, settings).expect("the settings are written");
        fs::write(dir.join("loaded.conf"), format!("conn {LAST}\n\tauto=add\n"))
            .expect("the file is written");
        let namespace =
            Namespace::create(&format!("{}import", unique_prefix())).expect("a namespace");
        let links = format!(
            "link add name va type veth peer name vb\naddress add {GATEWAY_ADDRESS}/32 dev va\nlink set va up\nlink set vb up\n"
        );
        namespace.ip_batch(&links).expect("the gateway has its address");
        let script = "mount -t tmpfs run /run && mount --bind \"$0/lib\" /usr/lib/ipsec && \
                      exec /usr/lib/ipsec/starter --nofork --conf \"$0/loaded.conf\"";
        let command = ["unshare", "--mount", "sh", "-c", script, &at.to_string()];
        let environment = [("STRONGSWAN_CONF", conf.as_os_str())];
        let starter =
            Process::start(&namespace, "starter", &dir.join("log"), &environment, &command);
        let mut charon =
            Self { starter: starter.expect("starter starts"), namespace, dir: dir.to_owned() };
        charon.wait_for(LAST);
        charon
    }

    fn run(&self, command: &[&str]) -> Option<String> {
        let at = self.dir.display();
        let (conf, dir) =
            (format!("STRONGSWAN_CONF={at}/charon.conf"), format!("SWANCTL_DIR={at}"));
        self.namespace.run(&[&["env", &conf, &dir], command].concat()).ok()
    }

    fn swanctl(&self, command: &str) -> Option<String> {
        let uri = format!("unix://{}/vici", self.dir.display());
        self.run(&["/usr/sbin/swanctl", command, "--pretty", "--uri", &uri])
    }

    /// Runs a `swanctl` list command, and returns each connection or address pool in its output.
    fn list(&self, command: &str) -> Vec<(String, Tree)> {
        let events = Tree::parse(&mut self.swanctl(command).expect("swanctl lists").lines());
        events.sections.into_iter().flat_map(|(_, event)| event.sections).collect()
    }

    fn wait_for(&mut self, name: &str) {
        let loaded = wait_until("starter to load its file", Duration::from_secs(30), || {
            self.starter.expect_running()?;
            Ok(self.swanctl("--list-conns").filter(|list| list.contains(name)))
        });
        assert!(loaded.is_ok(), "{loaded:?}\n{}", self.starter.log_tail(20));
    }

    /// Returns the names and sizes of the address pools that strongSwan has created for all
    /// `ipsec.conf` files loaded so far.
    fn stroke_pools(&self) -> BTreeMap<String, u32> {
        let leases = self
            .run(&[&format!("{}/lib/stroke", self.dir.display()), "leases"])
            .expect("stroke lists");
        let pool = |line: &str| {
            let (name, rest) = line.strip_prefix("Leases in pool '")?.split_once("', usage: 0/")?;
            Some((name.to_owned(), rest.split_once(',')?.0.parse().ok()?))
        };
        leases.lines().filter_map(pool).collect()
    }
}

/// strongSwan's view of a connection and its children.
struct Theirs<'a> {
    name: &'a str,
    ike: &'a Tree,
    children: Vec<&'a Tree>,
}

fn tables(import: &Import, kind: &str) -> Vec<toml::Table> {
    let file: toml::Table = import.text.parse().expect("the result is TOML");
    let all = file.get(kind).and_then(toml::Value::as_array).into_iter().flatten();
    all.filter_map(|table| table.as_table().cloned()).collect()
}

fn texts(table: &toml::Table, key: &str) -> BTreeSet<String> {
    let all = table.get(key).and_then(toml::Value::as_array).into_iter().flatten();
    all.filter_map(toml::Value::as_str)
        .map(|text| text.trim_end_matches("/32").to_owned())
        .collect()
}

fn method(round: &Tree) -> &'static str {
    match (round.get("class"), round.get("eap-type")) {
        (Some("pre-shared key"), _) => "psk",
        (Some("public key") | None, _) => "certificate",
        (_, Some("EAP_MSCHAPV2")) => "eap",
        (_, Some("EAP_TLS")) => "eap-tls",
        _ => "another method",
    }
}

/// Returns the differences between strongSwan's reading of a connection and the imported
/// connection, except those that the import itself reports.
fn differences(theirs: &Theirs<'_>, all: &[Theirs<'_>], import: &Import) -> Vec<String> {
    let outcome =
        |name: &str| import.connections.iter().find(|it| it.name == name).expect("it is imported");
    let Outcome { reasons, sections, wider, remarks, disabled, .. } = outcome(theirs.name);
    if theirs.name.starts_with("refused-") || !reasons.is_empty() {
        let is_right = theirs.name.starts_with("refused-") && !reasons.is_empty();
        return Vec::from_iter((!is_right).then(|| format!("reasons: {reasons:?}")));
    }
    let connections = tables(import, "connection");
    let ours = connections
        .iter()
        .find(|it| it["name"].as_str() == Some(&sections[0]))
        .expect("it has a section");
    let text = |key: &str| ours.get(key).and_then(toml::Value::as_str);
    let is_marked = |word: &str| wider.iter().any(|line| line.contains(word));
    let mut found = Vec::new();
    let mut check = |what: &str, is_same: bool| found.extend((!is_same).then(|| what.to_owned()));

    let (local, remote) = (theirs.ike.section("local-1"), theirs.ike.section("remote-1"));
    let hosts = |key| {
        theirs
            .ike
            .list(key)
            .iter()
            .filter(|it| it.parse::<IpAddr>().is_ok())
            .cloned()
            .collect::<BTreeSet<_>>()
    };
    let header =
        |start: &str| import.text.lines().find(|line| line.starts_with(start)).unwrap_or_default();
    check(
        "local address",
        hosts("local_addrs").iter().all(|it| header("# [addresses]: peers look").contains(it)),
    );
    let names = theirs.ike.list("remote_addrs");
    let names =
        names.iter().filter(|it| matches!(it.parse(), Ok(holdfast_ike::PeerAddress::Name(_))));
    let peers: BTreeSet<_> = hosts("remote_addrs").into_iter().chain(names.cloned()).collect();
    check("remote address", peers == texts(ours, "remote_addresses"));
    let is_open =
        theirs.ike.list("remote_addrs").iter().any(|it| it == "%any" || it == "0.0.0.0/0");
    let sources = texts(ours, "allowed_sources");
    check("address restriction", is_open != (!sources.is_empty() || is_marked("from any address")));
    check("allowed sources", sources.is_empty() || sources.is_superset(&hosts("remote_addrs")));

    let auth = text("auth").unwrap_or("psk");
    check("auth", auth == method(remote));
    let is_narrowed = remarks.iter().any(|line| line.contains("accepted any method"));
    check("any method", remote.get("class").is_none() == is_narrowed);
    check("local_auth", text("local_auth").unwrap_or(auth) == method(local));
    // Without local_id the gateway's identity is its address.
    let is_own = |id: &str| match header("# [ike] needs") {
        _ if text("local_id").is_some() => text("local_id") == Some(id),
        "" => hosts("local_addrs").contains(id),
        line => line.contains(&format!("\"{id}\"")),
    };
    check("local id", local.get("id").is_none_or(is_own));
    let [id, eap_id] = ["id", "eap_id"].map(|key| remote.get(key));
    check("remote id", eap_id.or(id).filter(|id| *id != "%any") == text("remote_id"));
    check("IKE identity beside EAP", eap_id.and(id).is_some() == is_marked("IKE identity"));
    // The gateway has one CA, which every connection with certificates must name.
    let has_certificates = ["certificate", "eap-tls"].contains(&auth);
    check("CA", texts(ours, "cas").len() == usize::from(has_certificates));
    check("disabled", ours.contains_key("disabled") != disabled.is_empty());
    check("pinned and enabled", remote.list("certs").is_empty() || !disabled.is_empty());
    check("pinning", remote.list("certs").is_empty() != is_marked("pinned"));
    let mut groups: BTreeSet<_> = remote.list("groups").iter().cloned().collect();
    if auth == "eap" && groups.is_empty() && text("remote_id").is_none() {
        groups.insert("imported".to_owned());
    }
    check("groups", (groups == texts(ours, "groups")) != is_marked("groups"));

    let joined: Vec<&Theirs<'_>> =
        all.iter().filter(|it| outcome(it.name).sections == *sections).collect();
    check("joined although separate", joined.iter().all(|it| std::ptr::eq(it.ike, theirs.ike)));
    let selectors =
        |key| joined.iter().flat_map(|it| &it.children).flat_map(move |child| child.list(key));
    let has_ports = selectors("local-ts").chain(selectors("remote-ts")).any(|it| it.contains('['));
    // No rule can give two networks of one peer different ports.
    let is_restricted = ours.contains_key("allow") || is_marked("different rights");
    check("protocols and ports", has_ports == is_restricted);
    for (key, option) in [("local-ts", "local_ts"), ("remote-ts", "remote_ts")] {
        let addresses = selectors(key).flat_map(|selector| {
            match selector.split('[').next().unwrap_or_default() {
                "dynamic" => hosts("remote_addrs"),
                prefix => BTreeSet::from([prefix.trim_end_matches("/32").to_owned()]),
            }
        });
        check(option, addresses.collect::<BTreeSet<_>>() == texts(ours, option));
    }
    found
}

fn compare(all: &[Theirs<'_>], path: &Path, pool_sizes: Vec<u32>) {
    let given =
        ImportOptions { local: vec![GATEWAY_ADDRESS.to_owned()], ..ImportOptions::default() };
    let [informed, guessed] =
        [given, ImportOptions::default()].map(|it| import(path, &it).expect("the file is read"));
    let ours: BTreeSet<&str> = informed.connections.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(ours, all.iter().map(|it| it.name).collect(), "the same connections are loaded");
    for theirs in all {
        let Theirs { name, ike, .. } = theirs;
        let found = differences(theirs, all, &informed);
        assert!(found.is_empty(), "{name}: {found:?}\n{ike:?}\n{}", *informed.text);
        // Without the gateway's address the import may take the wrong side, but must then say that
        // it guessed.
        let mut remarks =
            guessed.connections.iter().filter(|it| it.name == *name).flat_map(|it| &it.remarks);
        let found = differences(theirs, all, &guessed);
        assert!(
            found.is_empty() || remarks.any(|it| it.contains("--local")),
            "{name}: {found:?}\n{}",
            *guessed.text
        );
    }
    let size = |text: String| match (text.split_once('-'), text.split_once('/')) {
        (Some((first, last)), _) => {
            let number = |text: &str| text.parse::<Ipv4Addr>().expect("an address").to_bits();
            number(last) - number(first) + 1
        }
        (_, length) => {
            (1 << (32 - length.expect("a prefix").1.parse::<u32>().expect("a length"))) - 2
        }
    };
    let pools = tables(&informed, "pool");
    let ours: BTreeSet<u32> =
        pools.iter().flat_map(|pool| texts(pool, "addresses")).map(size).collect();
    assert_eq!(ours, BTreeSet::from_iter(pool_sizes), "the pools have the same sizes");
}

#[test]
fn config_import_agrees_with_strongswans_reading_of_the_same_files() {
    let dir = temp_dir_in(&std::env::temp_dir()).expect("a directory");
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("the directory is made");
        fs::write(&path, text.replace("FOLDER", &dir.path().display().to_string()))
            .expect("the file is written");
        path
    };
    write("x509/gateway.pem", GATEWAY);
    write("x509/client.pem", CLIENT);
    write("x509ca/ours.pem", CA);
    write("private/gateway.pem", GATEWAY);
    write("ipsec.secrets", ": PKCS8 FOLDER/private/gateway.pem\n: PSK key\nann : EAP password\n");
    let mut charon = Charon::start(dir.path());

    for (number, text) in IPSEC_FILES.iter().enumerate() {
        let (last, earlier_pools) = (format!("{LAST}-{number}"), charon.stroke_pools());
        write("loaded.conf", &format!("{text}\nconn {last}\n\tright=192.0.2.1\n\tauto=add\n"));
        charon.starter.signal(Signal::USR1);
        charon.wait_for(&last);
        // Each `conn` is a child, and strongSwan puts those for the same peer under one name.
        let listed = charon.list("--list-conns");
        let all = listed.iter().flat_map(|(_, ike)| {
            let children = ike.section("children").sections.iter();
            children.map(move |(name, child)| Theirs { name, ike, children: vec![child] })
        });
        let all: Vec<_> = all.filter(|it| it.name != last).collect();
        let pools =
            charon.stroke_pools().into_iter().filter(|(name, _)| !earlier_pools.contains_key(name));
        compare(&all, &write("ipsec.conf", text), pools.map(|(_, size)| size).collect());
    }

    write("loaded.conf", &format!("conn {LAST}-swanctl\n\tauto=add\n"));
    charon.starter.signal(Signal::USR1);
    charon.wait_for(&format!("{LAST}-swanctl"));
    let path = write("swanctl.conf", SWANCTL_FILE);
    for command in ["--load-conns", "--load-pools"] {
        charon.swanctl(command).expect("swanctl loads the file");
    }
    let listed = charon.list("--list-conns");
    let all = listed.iter().filter(|(name, _)| !name.starts_with(LAST)).map(|(name, ike)| Theirs {
        name,
        ike,
        children: ike.section("children").sections.iter().map(|(_, child)| child).collect(),
    });
    let pools = charon.list("--list-pools");
    let sizes = pools.iter().filter_map(|(_, pool)| pool.get("size")?.parse().ok());
    compare(&all.collect::<Vec<_>>(), &path, sizes.collect());
}
