//! Tests that a witness follows an encrypted log exactly, without learning its secrets.

use super::*;
use holdfast_crypto::Random;
use holdfast_packet::testing::Prng;

/// The states of a full member and of a witness that apply the same entries.
struct Pair {
    full: State,
    witness: State,
    key: RecipientKey,
    random: Random,
}

impl Pair {
    fn new() -> (Self, Owner) {
        let (Log(full), owner) = with_children();
        let (key, random) = (RecipientKey::new(&[1; 32]), Random::from_seed(&mut [2; 32]));
        (Self { witness: full.clone(), full, key, random }, owner)
    }

    fn apply(&mut self, command: &Command) {
        let entry = match self.full.keyring() {
            Some(ring) => self.full.encrypt(command, ring).unwrap(),
            None => command.encode().unwrap().to_vec(),
        };
        assert!(self.full.keyring().is_none() || !has_secret(&entry));
        assert_eq!(self.full.decode(&entry).as_ref(), Ok(command));
        let index = self.full.applied() + 1;
        let (effects, _) = self.full.apply_as(Some(&self.key), index, command).unwrap();
        let seen = self.witness.decode(&entry).unwrap();
        assert_eq!(self.witness.apply_as(None, index, &seen).unwrap().0, effects);
        assert_eq!(self.witness.hash(), self.full.hash(), "after {command:?}");
    }

    fn change_key(&mut self) {
        let (ring, transition) = match self.full.keyring() {
            Some(ring) => (ring.renewed(&mut self.random).unwrap(), SecretBytes::default()),
            None => Keyring::first(&mut self.random).unwrap(),
        };
        let keys = ring.wrap([(MemberId(1), self.key.public_key())], &mut self.random).unwrap();
        self.apply(&Command::SetLogKeys { keys: keys.into(), transition });
    }
}

fn has_secret(bytes: &[u8]) -> bool {
    bytes.windows(8).any(|it| it == [SECRET; 8] || it == b"password")
}

/// Draws a step from so few values that old and new settings are often equal.
fn settings_step(settings: &Settings, random: &mut Prng) -> SettingsCommand {
    let generation = settings.generation();
    let mut draw = |count| random.next_u64() % count;
    match draw(8) {
        0 => SettingsCommand::Revert { generation, unix_s: 1 },
        _ if settings.proposed().is_some() => SettingsCommand::Activate(generation + 1),
        kind => {
            let text = format!("groups = [{}]\npassword = '{}'\n", draw(2), draw(2));
            let to = (kind > 1).then(|| Setting::new(draw(8) / 7, text.as_bytes().into()));
            let confirm_within_s = draw(6) as u32;
            SettingsCommand::Propose {
                generation: generation + 1,
                edits: vec![SettingEdit { name: "user.ann".to_owned(), to }],
                is_last: draw(4) > 0,
                metadata: ChangeMetadata {
                    confirm_within_s,
                    is_tracked: true,
                    keeps_trial: confirm_within_s == 0 && draw(2) == 0,
                    ..Default::default()
                },
            }
        }
    }
}

#[test]
fn witness_reaches_the_state_of_a_full_member_across_key_changes_without_any_secret() {
    for seed in 0..20 {
        let ((mut pair, owner), mut random) = (Pair::new(), Prng::new(seed));
        for _ in 0..150 {
            let other_keys =
                ChildSaParameters { outbound_key: key(7), ..parameters(0x1000, false) };
            let ike = |change| Command::Ike { owner, changes: vec![put_ike(IKE), change] };
            match random.next_u64() % 24 {
                0..3 => pair.change_key(),
                3 => pair.witness = State::restore(&pair.witness.snapshot()).unwrap(),
                4 if seed % 2 == 0 => pair.witness = State::restore(&pair.full.snapshot()).unwrap(),
                5 => pair.apply(&ike(put_child(IKE, parameters(0x1000, false)))),
                6 => pair.apply(&ike(put_child(IKE, other_keys))),
                7 => pair.apply(&ike(delete_child(0x1000, None))),
                8 => pair.apply(&ike(redirect(0x2000, true))),
                9 => pair.apply(&Command::SetMarkSecret { owner, secret: vec![SECRET; 32].into() }),
                _ => {
                    let command = settings_step(pair.full.settings(), &mut random);
                    pair.apply(&Command::Settings { owner, command });
                }
            }
        }
        let snapshot = pair.witness.snapshot();
        assert!(!has_secret(&snapshot) && !has_secret(&pair.full.snapshot()), "seed {seed}");
        assert_eq!(State::restore_as(Some(&pair.key), &snapshot).as_ref(), Ok(&pair.full));
        let recovered = |key| Settings::recover(key, Some(&snapshot), []).unwrap();
        assert_eq!(recovered(Some(&pair.key)), *pair.full.settings());
        assert_eq!(recovered(None).generation(), 0);
    }
}

#[test]
fn witness_follows_amendments_although_the_key_changes_between_the_parts() {
    let (mut pair, owner) = Pair::new();
    let ann = |text: &str| Some(Setting::new(0, text.as_bytes().into()));
    let edit = |text| SettingEdit { name: "user.ann".to_owned(), to: ann(text) };
    let amend = |place: Amendment, text| place.edit("user.ann", ann(text));
    let permanent = ChangeMetadata { is_tracked: true, ..Default::default() };
    let trial = ChangeMetadata { confirm_within_s: 9, ..permanent.clone() };
    let withdrawal = ChangeMetadata { keeps_trial: true, ..permanent.clone() };

    let changes = [
        (vec![edit("password = 1")], &permanent),
        (vec![edit("password = 2")], &permanent),
        (
            vec![
                amend(Amendment::Active, "nt_hash = 2"),
                amend(Amendment::Before(2), "nt_hash = 1"),
                edit("groups = 1\nnt_hash = 2"),
            ],
            &permanent,
        ),
        (vec![edit("groups = 2\nnt_hash = 2")], &trial),
        (
            vec![
                edit("groups = 2\nnt_hash = 3"),
                amend(Amendment::Trial, "groups = 1\nnt_hash = 3"),
            ],
            &withdrawal,
        ),
    ];
    for (generation, (edits, metadata)) in (1..).zip(changes) {
        for edit in &edits {
            let (is_last, metadata) = (edits.last() == Some(edit), metadata.clone());
            let command = SettingsCommand::Propose {
                generation,
                edits: vec![edit.clone()],
                is_last,
                metadata,
            };
            pair.change_key();
            pair.apply(&Command::Settings { owner, command });
            pair.witness = State::restore(&pair.witness.snapshot()).unwrap();
        }
        pair.apply(&Command::Settings { owner, command: SettingsCommand::Activate(generation) });
        assert_eq!(pair.witness.settings().is_login_revoked("ann", 2), generation == 5);
    }
    pair.apply(&Command::Settings {
        owner,
        command: SettingsCommand::Revert { generation: 5, unix_s: 1 },
    });

    let at = |revision| pair.full.settings().as_of(revision).unwrap().get("user.ann").cloned();
    assert_eq!(
        [1, 2, 6].map(at),
        ["nt_hash = 1", "nt_hash = 2", "groups = 1\nnt_hash = 3"].map(ann)
    );
    assert!(!pair.witness.settings().is_login_revoked("ann", 5));
    assert_eq!(State::restore_as(Some(&pair.key), &pair.witness.snapshot()), Ok(pair.full));
}

#[test]
fn encrypted_log_refuses_plaintext_damage_and_other_keys() {
    let (mut pair, owner) = Pair::new();
    assert!(has_secret(&pair.witness.snapshot()));
    pair.change_key();
    let removed = pair.full.clone();
    pair.change_key();
    let stranger = RecipientKey::new(&[9; 32]);
    assert!(State::restore_as(Some(&stranger), &pair.full.snapshot()).unwrap().is_locked());
    for change in [put_ike(IKE), put_child(IKE, parameters(0x3000, true))] {
        let command = Command::Ike { owner, changes: vec![change] };
        let mut entry = pair.full.encrypt(&command, pair.full.keyring().unwrap()).unwrap();
        assert_eq!(removed.decode(&entry), Err(CodecError::Undecryptable));
        *entry.last_mut().unwrap() ^= 1;
        assert_eq!(pair.full.decode(&entry), Err(CodecError::Undecryptable));
        assert_eq!(pair.full.decode(&command.encode().unwrap()), Err(CodecError::Undecryptable));
    }
}

#[test]
fn forced_quorum_keeps_sessions_only_if_the_survivor_has_the_log_key() {
    let (mut pair, _) = Pair::new();
    pair.apply(&Command::Members(MemberCommand::RaiseLevel(25)));
    pair.change_key();

    for (mut state, records) in [(pair.full, 3), (pair.witness, 0)] {
        state.force_quorum(state.applied() + 1, MemberId(1), &[], SessionPolicy::Keep);
        assert_eq!(state.records(), records);
        assert_eq!(State::restore(&state.snapshot()).unwrap().hash(), state.hash());
    }
}

#[test]
fn witness_keeps_the_patch_of_an_ike_sa_for_a_full_member_without_reading_it() {
    let (mut pair, owner) = Pair::new();
    for check in 1..=6 {
        let state = SecretBytes::concat(&[&[SECRET; 64], &[check], b"password"]);
        let patch = pair.full.ike_sa(IKE).unwrap().patch_to(&state).unwrap();
        let changes = vec![StateChange::PatchIkeSa { spi: IKE, patch }];
        pair.apply(&Command::Ike { owner, changes });
        assert_eq!(*pair.full.ike_sa(IKE).unwrap().state, state);

        // The first change of the key finds a patch in plaintext.
        if check % 2 == 0 {
            pair.change_key();
        }
        let snapshot = pair.witness.snapshot();
        assert_eq!(has_secret(&snapshot), check == 1);
        assert_eq!(State::restore_as(Some(&pair.key), &snapshot).as_ref(), Ok(&pair.full));
        pair.witness = State::restore(&snapshot).unwrap();
        assert_eq!(pair.witness.hash(), pair.full.hash());
    }
}

#[test]
fn witness_and_full_member_agree_on_refused_and_damaged_patches() {
    let (mut pair, owner) = Pair::new();
    pair.change_key();
    let before = pair.full.ike_sa(IKE).cloned();
    let patch = |spi, bytes: &[u8]| StateChange::PatchIkeSa { spi, patch: bytes.into() };

    let too_long = [0; limits::IKE_PATCH_BYTES_MAX + 1];
    for refused in [patch(IkeSpi(9), &[0, 0, 8]), patch(IKE, &too_long)] {
        pair.apply(&Command::Ike { owner, changes: vec![patch(IKE, &[0, 0, 8]), refused] });
        assert_eq!(pair.full.ike_sa(IKE), before.as_ref());
    }

    pair.apply(&Command::Ike { owner, changes: vec![patch(IKE, &[9])] });
    assert!(pair.full.ike_sa(IKE).unwrap().state.is_empty());

    pair.apply(&Command::Ike { owner, changes: vec![put_ike(IKE)] });
    assert_eq!(pair.full.ike_sa(IKE), before.as_ref());
    assert_eq!(before.unwrap().patch_to(&vec![SECRET; 63].into()), None);
}
