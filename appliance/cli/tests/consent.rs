//! Tests changes against a daemon of an earlier release, which knows neither findings nor consent.

use super::*;
use holdfast_api::{SettingChange, SettingsPlan};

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
fn earlier_daemon_makes_a_plain_change_and_is_never_given_a_strict_one() {
    let done = ResponseKind::Done(Done { operation: 3, text: "revision 3".into(), plan: None });
    let changes = vec![SettingChange { name: "target.web".into(), kind: 0 }];
    let plan = ResponseKind::SettingsPlan(SettingsPlan { changes, ..SettingsPlan::default() });
    let unknown = ResponseKind::Failure(Failure::invalid("unknown request"));

    for (words, answers) in [
        (
            &["user", "add", "ann", "--generate-password"][..],
            [ResponseKind::Settings(Box::default()), plan, done.clone()],
        ),
        (&["config", "reload"], [done.clone(), unknown, done]),
    ] {
        let plain = against_each(answers.to_vec(), words);
        assert_eq!((plain.exit, plain.stderr.as_str()), (Exit::Ok, ""), "{words:?}");

        let strict = against_each(answers.to_vec(), &[words, &["--strict", "--json"]].concat());
        assert_eq!(strict.json()["error"]["code"], "release_mismatch", "{words:?}");
    }
}
