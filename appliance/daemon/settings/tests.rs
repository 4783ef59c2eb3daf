mod file_users;

use super::*;

const FILE: &str = r#"
member = { id = 1, data_dir = "data", socket = "run/holdfast.sock" }
cluster = { ca = "ca", certificate = "pem", key = "key", member = [{ id = 1, address = "10.99.0.1:7000" }] }
addresses = { common = "198.51.100.100", inside = "192.0.2.100", outside_prefix = "198.51.100.0/24", inside_prefix = "192.0.2.0/24" }
outside = { device = "net_null0" }
inside = { device = "net_null1" }
shard = [{ number = 1, outside_device = "net_null0", inside_device = "net_null1" }]
connection = [{ name = "a", psk = "hush", remote_ts = ["10.77.0.0/16"] }]
target = [{ name = "a", address = "192.0.2.11" }]
"#;
const ONE: &str =
    "shards = { outside = ['198.51.100.101'], inside = ['192.0.2.100'], ecmp = true }\n";
const TWO: &str = "shards = { outside = ['198.51.100.101', '198.51.100.102'], inside = ['192.0.2.100', '192.0.2.101'] }\n";

fn document(more: &str) -> Document {
    Document::parse(&[FILE, more].concat(), Path::new("/")).unwrap()
}

/// Returns the sections that wait for a restart after a change of `[shards]`.
fn waiting(from: &str, to: &str) -> Result<Vec<String>, String> {
    let (from, to) = (document(from), document(to));
    let [started, parsed] = [&from, &to].map(|it| Arc::new(it.config(it.settings()).unwrap()));
    let parser = Parser {
        started,
        started_settings: from.settings().clone(),
        for_reads: Arc::new(Mutex::new(Reader::new(from.clone(), None))),
        reader: Arc::new(Mutex::new(Reader::new(from, None))),
        connection_seeds: [0; 2],
        unshared: None,
        in_force: None,
    };
    read(&parser, &parser.started, to.settings(), Ok(parsed)).map(|(_, later)| later)
}

#[test]
fn first_shard_needs_a_restart_and_further_shards_are_added_live_only_after_it() {
    assert_eq!(waiting("", ONE).unwrap(), ["[shards]"]);
    assert_eq!(waiting(ONE, TWO).unwrap(), [""; 0]);
    assert_eq!(waiting(TWO, &TWO.replace("100.101", "100.111")).unwrap(), ["[shards]"]);
    assert_eq!(waiting("", TWO).unwrap_err(), SHARDS_NEED_RESTART);
}

#[test]
fn file_of_a_new_shard_is_outdated_by_a_removed_user_or_a_changed_password() {
    let user = |name: &str, password: &str| {
        format!("[[user]]\nname = '{name}'\npassword = '{password}'\n")
    };
    let current = document(&[ONE, &user("ann", "new"), &user("bob", "same")].concat());
    let texts =
        current.settings().iter().map(|(name, it)| (name.clone(), text_of(it).to_owned().into()));
    let file =
        document(&[TWO, &user("ann", "old"), &user("bob", "same"), &user("eve", "gone")].concat());
    let outdated = new_shard::outdated(file.settings(), &texts.collect());
    assert_eq!(Vec::from_iter(outdated), ["user.ann", "user.eve"]);
}

#[test]
fn new_shard_needs_a_running_shard_0_and_refuses_its_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    crate::common::pki::init(directory.path(), "test", &[1]).unwrap();
    let keys =
        Credentials::load(&file("ca.pem"), &file("member-1.pem"), &file("member-1.key")).unwrap();
    let path = file("holdfast.toml");
    std::fs::write(&path, [FILE, TWO].concat()).unwrap();
    let [first, mut second] = [0, 1].map(|shard| config_at_start(&path, shard).unwrap());
    new_shard::check_file(&second, &path).expect("a new system has nothing to compare with");

    drop(open_store(&first, &keys).unwrap());
    let mut applied = AppliedFile::load(&first.member.data_dir, 0);
    applied.mark_applied(&SettingMap::new(), None, &Names::new()).unwrap();
    let error = new_shard::check_file(&second, &path).unwrap_err().to_string();
    assert!(error.contains("start shard 0"), "{error}");

    second.member.data_dir = first.member.data_dir;
    let error = open_store(&second, &keys).unwrap_err().to_string();
    assert!(error.contains("in shard 1"), "{error}");
}

#[test]
fn refusal_of_a_planned_change_includes_the_fix() {
    let file =
        document("service = [{ name = 's', ports = [80], targets = ['a'], check_fall = 5 }]");
    let problems = file.config(file.settings()).err().unwrap();
    let said = describe_problems(ReadingPurpose::Plan { operator: 1 }, &problems);
    assert!(said.contains("or remove check_fall)"), "{said}");
}
