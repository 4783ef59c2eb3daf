//! Tests that `config reload` and `config rollback` warn when they install an older CRL, which
//! undoes certificate revocations.

use super::*;
use holdfast_api::{Setting, SettingChange, Settings, SettingsPlan};
use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};

/// Returns two daemon responses that each contain a configuration: the CA's CRL has the CRL number
/// 1 in the first and 4 in the second.
fn older_and_newer() -> [ResponseKind; 2] {
    let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
    [1_u64, 4].map(|number| {
        let crl = rcgen::CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2120, 1, 1),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let pem = crl.signed_by(&issuer).unwrap().pem().unwrap();
        let text = Some(format!("name = \"company\"\ncrl = {pem:?}\n"));
        let settings = vec![Setting { name: "authority.company".into(), rank: 0, text }];
        ResponseKind::Settings(Box::new(Settings { revision: 2, settings, ..Settings::default() }))
    })
}

/// Runs a command against a mock daemon that gives one answer on each connection.
fn against_each(answers: Vec<ResponseKind>, words: &[&str]) -> Ran {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    thread::spawn(move || {
        for answer in answers {
            let (mut stream, _) = listener.accept().unwrap();
            let (mut reader, mut piece) = (FrameReader::default(), [0; 1_024]);
            while reader.next_message().unwrap().is_none() {
                let read @ 1.. = stream.read(&mut piece).unwrap() else { return };
                reader.push(&piece[..read]);
            }
            stream.write_all(&encode_frame(&Response { kind: Some(answer) }).unwrap()).unwrap();
        }
    });
    holdfast(&[&["--socket", path.to_str().unwrap()], words].concat())
}

#[test]
fn reload_and_rollback_warn_only_when_they_install_an_older_crl() {
    let [older, newer] = older_and_newer();
    let done = ResponseKind::Done(Done { operation: 3, text: "revision 3".into(), plan: None });
    let changes = vec![SettingChange { name: "authority.company".into(), kind: 0 }];
    let plan = ResponseKind::SettingsPlan(SettingsPlan { changes, ..SettingsPlan::default() });
    let warning = "holdfast: warning: CA \"company\": the new CRL is older than the CRL that it replaces, \
                   so later revocations no longer apply\n";
    for (command, first) in [("reload", &done), ("rollback", &plan)] {
        for (before, after, expected) in [(&newer, &older, warning), (&older, &newer, "")] {
            let answers = [before, first, &done, after].map(Clone::clone).into();
            let ran = against_each(answers, &["config", command]);
            assert_eq!((ran.exit, ran.stderr.as_str()), (Exit::Ok, expected), "{command}");
        }
    }
}

#[test]
fn config_reload_warns_if_it_cannot_fetch_the_previous_crls() {
    let done = ResponseKind::Done(Done { operation: 3, text: "revision 3".into(), plan: None });
    let ran = against_each(vec![done; 3], &["config", "reload"]);
    assert_eq!(ran.exit, Exit::Ok);
    assert!(ran.stderr.contains("cannot compare the new CRLs"), "{}", ran.stderr);
}
