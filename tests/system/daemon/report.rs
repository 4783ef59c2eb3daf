//! Tests that the support report contains no configured secret, so that it is safe to share.

use super::*;

/// Returns the encodings in which a secret could appear in text.
fn forms(secret: &[u8]) -> Vec<String> {
    let hex = hex::encode(secret);
    let list = secret.iter().map(u8::to_string).collect::<Vec<_>>().join(",");
    let text = std::str::from_utf8(secret).map(str::to_owned);
    let base64 = openssl::base64::encode_block(secret).trim_end_matches('=').to_owned();
    // Drop the last character, which also depends on the bytes that follow.
    let base64 = base64[..base64.len() - 1].to_owned();
    text.into_iter().chain([hex.to_uppercase(), hex, list, base64]).collect()
}

#[test]
fn support_report_covers_several_members_and_contains_no_secret() {
    let mut cluster = Cluster::new(78);
    let (password, shared) = ("hush hush, alice", "between us and the directory");
    for member in 1..=3 {
        let text = fs::read_to_string(cluster.config(member)).unwrap();
        let more = format!(
            "[[user]]\nname = \"alice\"\npassword = \"{password}\"\n\
             [[radius]]\nname = \"directory\"\naddress = \"127.78.7.9\"\nsecret = \"{shared}\"\n"
        );
        fs::write(cluster.config(member), text + &more).unwrap();
        cluster.start(member);
    }
    cluster.wait_for_owner(&[1, 2, 3]);
    cluster.wait_for_revision(1);

    let file = cluster.path("report.json");
    let file = file.to_str().unwrap();
    let second = cluster.path("socket-2");
    let (code, output) = cluster.run_cli(1, &["report", file, "--also", second.to_str().unwrap()]);
    assert_eq!(code, Some(0), "{output}");
    let run = "ssh root@127.78.7.3 holdfast report - > report-3.json";
    assert!(output.contains("Wrote a report on 2 members to") && output.contains(run), "{output}");
    assert!(!output.contains("member 2 is not included"), "{output}");

    let text = fs::read_to_string(file).unwrap();
    let report: serde_json::Value = serde_json::from_str(&text).unwrap();
    for (at, member) in [(0, 1), (1, 2)] {
        let answers = &report["members"][at];
        assert_eq!(answers["cluster"]["cluster_status"]["member"], member, "{answers:#}");
        for part in ["status", "configuration", "events", "refusals", "targets", "drops"] {
            assert!(answers[part].get("not_answered").is_none(), "{}", answers[part]);
        }
    }
    assert!(
        text.contains("alice") && text.contains("road"),
        "the entries that have keys are listed"
    );

    let mut secrets: Vec<Vec<u8>> = [KEY, password, shared].map(|it| it.as_bytes().to_vec()).into();
    for member in 1..=3 {
        let key = fs::read(cluster.path(&format!("pki/member-{member}.key"))).unwrap();
        let key = openssl::pkey::PKey::private_key_from_pem(&key).unwrap();
        secrets.push(key.ec_key().unwrap().private_key().to_vec());
    }
    for secret in secrets {
        for form in forms(&secret) {
            assert!(!text.contains(&form), "{form} is in the report");
        }
    }
}
