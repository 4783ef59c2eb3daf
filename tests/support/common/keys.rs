//! Extracts the keys of a client's Child SAs from charon's debug log.

use holdfast_testbed::peer::StrongSwan;
use std::fs;

/// Makes charon write the keys of Child SAs to its log.
pub(crate) fn log_keys(client: &StrongSwan) {
    let path = client.log().with_file_name("strongswan.conf");
    let text = fs::read_to_string(&path).expect("charon's configuration");
    let verbose = text.replace("default = 1", "default = 1\n      chd = 4");
    assert_ne!(text, verbose);
    fs::write(&path, verbose).expect("charon's configuration");
    client.swanctl(&["--reload-settings"]).expect("charon reads it again");
}

/// Returns the client's outbound key and salt, which is the first initiator key in charon's log.
pub(crate) fn logged_key(client: &StrongSwan) -> Vec<u8> {
    let log = fs::read_to_string(client.log()).expect("charon's log");
    let (_, rest) = log.split_once("encryption initiator key => ").expect("a logged key");
    let (length, rest) = rest.split_once(" bytes").expect("its length");
    let length: usize = length.parse().expect("a number");
    let rows = rest.lines().skip(1).filter_map(|line| line.split_once("[CHD]"));
    let bytes = rows.flat_map(|(_, row)| {
        let (_, row) = row.split_once(": ").expect("a row of a dump");
        let columns = row.get(..48).unwrap_or(row);
        columns.split_whitespace().map(|byte| u8::from_str_radix(byte, 16))
    });
    let key: Vec<u8> = bytes.take(length).map(|byte| byte.expect("hexadecimal")).collect();
    assert_eq!(key.len(), length);
    key
}
