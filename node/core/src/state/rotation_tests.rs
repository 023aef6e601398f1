use std::sync::Arc;

use super::*;
use crate::accounts::{KeyHash, ROOT};
use crate::ids::{AccountName, ClusterId, KeyId, StoreId, TokenId};
use crate::rotation::Confirmation;
use crate::secrets::Encrypted;
use crate::units::{Millis, Timestamp};
use crate::{Command as Any, certificates, members, secrets};

const OLD: AuthoritySeed = AuthoritySeed([1; 32]);
const NEW: AuthoritySeed = AuthoritySeed([2; 32]);
const BEGIN: Command = Command::RotatePeerSecret { seed: NEW, and_dependents: true };

/// Three members, of which these have a pass.
fn cluster(with_pass: &[u64]) -> ClusterState {
    let mut state = ClusterState { version: ROTATION_SINCE, ..ClusterState::default() };
    state.bootstrap(ClusterId(1), KeyId(1), KeyHash::of("")).unwrap();
    state.set_authority(OLD);
    for node in 1..=3 {
        let enroll = invite(&mut state, node);
        state.execute(&enroll).unwrap();
    }
    confirm(&mut state, with_pass);
    state
}

/// Creates a join token, and returns the command that redeems it.
fn invite(state: &mut ClusterState, node: u64) -> Any {
    let token = TokenId(node);
    let hash = KeyHash::of("");
    let create = members::Command::CreateToken {
        token,
        hash,
        expires_in: Millis(9),
        above: NodeId(0),
        replaces: None,
    };
    state.execute(&Any::Members(create)).unwrap();
    let addresses = members::Addresses { http: format!("h:{node}"), peer: format!("p:{node}") };
    Any::Members(members::Command::Enroll { token, hash, store: StoreId(node), addresses })
}

/// Applies a command twice, which must have the same effect as once.
fn run(state: &mut ClusterState, command: Command) {
    state.rotation_command(&command).unwrap();
    let once = state.clone();
    state.rotation_command(&command).unwrap();
    assert_eq!(*state, once, "{command:?}");
}

fn confirm(state: &mut ClusterState, nodes: &[u64]) {
    let epoch = state.rotation.epoch;
    for node in nodes {
        let confirmation = Confirmation { epoch, pass: KeyHash::of(&format!("{node} at {epoch}")) };
        run(state, Command::Confirm { node: NodeId(*node), confirmation });
    }
}

fn advance(state: &mut ClusterState) {
    run(state, Command::Advance { epoch: state.rotation.epoch });
}

fn root() -> AccountName {
    ROOT.parse().unwrap()
}

#[test]
fn both_authorities_count_until_the_old_one_is_refused() {
    let mut state = cluster(&[1, 2, 3]);
    let session = state.session_key(&root(), Timestamp(9)).unwrap();
    let enroll = invite(&mut state, 4);
    run(&mut state, BEGIN);
    assert!(state.execute(&enroll).is_err(), "earlier tokens are invalid");
    for (step, trusted) in [
        (Step::TrustNew(NEW), &[OLD, NEW][..]),
        (Step::UseNew, &[NEW, OLD]),
        (Step::RefuseOld, &[NEW]),
        (Step::CreateKey, &[NEW]),
    ] {
        // As a founder does that restarts with its unchanged file.
        state.set_authority(OLD);
        run(&mut state, Command::ReplacePeerSecret { seed: OLD, key: SealingKeyId(1) });
        assert_eq!((state.rotation.step, &state.trusted_seeds().collect::<Vec<_>>()[..]), (step, trusted));
        assert_eq!(state.authenticate(&session, Timestamp(0)).is_ok(), trusted.contains(&OLD), "{step:?}");
        let backup = state.rotation.for_backup();
        let bytes = bincode::serde::encode_to_vec(&backup, bincode::config::standard()).unwrap();
        assert!(backup.was_replaced(OLD) && !bytes.windows(32).any(|part| part == OLD.0 || part == NEW.0));
        advance(&mut state);
    }
}

#[test]
fn a_request_during_a_rotation_gets_keys_of_its_own() {
    let newer = AuthoritySeed([3; 32]);
    for steps_before in 0..=3 {
        let mut state = cluster(&[1, 2, 3]);
        run(&mut state, BEGIN);
        (0..steps_before).for_each(|_| advance(&mut state));
        run(&mut state, Command::RotatePeerSecret { seed: newer, and_dependents: true });
        (steps_before..6).for_each(|_| advance(&mut state));
        assert_eq!((state.trusted_seeds().collect(), state.rotation.step), (vec![newer], Step::CreateKey));
        let epoch = state.rotation.epoch;
        run(&mut state, Command::OfferKey { epoch, key: SealingKeyId(1) });
        run(&mut state, Command::RotateSecretsKey);
        assert_eq!(state.rotation.step, Step::CreateKey);
    }
}

#[test]
fn a_leaving_node_holds_a_rotation_back_until_it_gets_no_log() {
    let mut state = cluster(&[]);
    let leaving = |state: &ClusterState, last| state.leaving_replica((1..=last).map(NodeId));
    assert_eq!(leaving(&state, 3), None);
    state.members.remove(NodeId(3), true, Timestamp(0)).unwrap();
    assert_eq!(leaving(&state, 3), Some(NodeId(3)));
    state.members.expel(NodeId(3)).unwrap();
    assert_eq!((leaving(&state, 3), leaving(&state, 2)), (Some(NodeId(3)), None));
}

#[test]
fn when_a_step_is_complete() {
    for (with_pass, confirmed, is_overdue, want) in [
        (&[1, 2, 3][..], &[1, 2, 3][..], false, true),
        (&[1, 2, 3], &[1, 2], false, false),
        (&[1, 2, 3], &[1, 2], true, true),
        (&[1, 2, 3], &[1], true, false),
        (&[1, 2], &[1, 2], true, false),
        (&[], &[1, 2, 3], false, true),
    ] {
        let mut state = cluster(with_pass);
        run(&mut state, BEGIN);
        confirm(&mut state, confirmed);
        let may = state.may_advance_rotation(&[1, 2, 3].map(NodeId).into(), is_overdue);
        assert_eq!(may, want, "{with_pass:?} {confirmed:?} {is_overdue}");
    }
}

#[test]
fn only_the_latest_pass_of_a_member_counts() {
    let mut state = cluster(&[1, 2, 3]);
    run(&mut state, BEGIN);
    confirm(&mut state, &[1]);
    state.members.remove(NodeId(3), true, Timestamp(0)).unwrap();
    for (pass, holder) in [("1 at 0", None), ("1 at 1", Some(1)), ("2 at 0", Some(2)), ("3 at 0", None)] {
        assert_eq!(state.holder_of_pass(pass), holder.map(NodeId), "{pass}");
    }
    state.set_authority(AuthoritySeed([3; 32]));
    assert_eq!(state.holder_of_pass("2 at 0"), None, "an offline change ends all passes");
}

#[test]
fn an_old_seed_gives_no_key_of_a_new_instance() {
    let mut state = cluster(&[]);
    state.authority = Some(NEW);
    state.rotation.retire(OLD, Generation(5));
    assert_eq!([5, 6].map(|number| state.instance_seed(Generation(number))), [Some(OLD), Some(NEW)]);
}

#[test]
fn a_value_is_converted_only_if_it_is_unchanged_and_complete() {
    let sealed = |text: &str| Sealed(text.as_bytes().into());
    let before = Encrypted { key: SealingKeyId(1), value: sealed("old") };
    let mut state = cluster(&[]);
    let owner = root();
    let name = "db".parse().unwrap();
    let part = sealed("old");
    let set =
        secrets::Command::Set { owner, name, change: ChangeId(1), key: before.key, continues: false, part };
    state.execute(&Any::Secrets(set)).unwrap();
    state.certificates.account = Some((String::new(), before.clone()));
    state.certificates.hosts.entry("a".into()).or_default().certificate =
        Some(Arc::new(certificates::Certificate {
            directory: String::new(),
            chain: String::new(),
            key: before.clone(),
            issued_at: Timestamp(0),
            expires_at: Timestamp(1),
        }));
    let mut signing = crate::accounts::Key::new(KeyHash::of("s"), Timestamp(0), None);
    signing.encrypted = Some(before.clone());
    state.accounts.create_key(&root(), KeyId(2), signing, ROTATION_SINCE).unwrap();
    let deleted = Arc::clone(state.secrets.get(&root(), &"db".parse().unwrap()).unwrap());
    state.trash.secrets.insert((root(), "gone".parse().unwrap()), deleted);
    run(&mut state, Command::ReplacePeerSecret { seed: NEW, key: SealingKeyId(2) });
    assert_eq!(state.values_with_old_keys().len(), 5);

    for (place, _) in state.values_with_old_keys() {
        for (old, first, rest, key, is_converted) in [
            ("old", None, "new", 2, true),
            ("old", Some("ne"), "w", 2, true),
            ("old", Some("other"), "new", 2, true),
            ("old", Some("other"), "w", 2, false),
            ("old", None, "w", 2, false),
            ("older", None, "new", 2, false),
            ("old", None, "new", 3, false),
        ] {
            let mut state = state.clone();
            if let Some(first) = first {
                run(&mut state, Command::BeginValue { part: sealed(first) });
            }
            let old = ValueDigest::of(old.as_bytes());
            let new = ValueDigest::of(b"new");
            let key = SealingKeyId(key);
            run(&mut state, Command::Reencrypt { place: place.clone(), old, new, key, rest: sealed(rest) });
            let want = if is_converted { Encrypted { key, value: sealed("new") } } else { before.clone() };
            assert!(state.encrypted_values().contains(&(place.clone(), want)), "{place}: {first:?} {rest}");
        }
    }
}
