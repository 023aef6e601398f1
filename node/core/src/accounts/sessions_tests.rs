use super::*;
use crate::accounts::{Caller, KEYS_PER_ACCOUNT_MAX, Limits, Role, SECRET_BYTES, format_key, parse_key};
use crate::ids::{Incarnation, NodeId};
use crate::{Applied, ClusterState, Entry, ProposalId, Reply};

const KEY: KeyId = KeyId(1);
const END: Timestamp = Timestamp(1_000_000);

/// The account `alice` with the key [`KEY`]. Each command takes a millisecond.
struct World {
    state: ClusterState,
    now: u64,
}

fn alice() -> AccountName {
    "alice".parse().unwrap()
}

fn token(id: u64) -> String {
    format_key(KeyId(id), &[7; SECRET_BYTES])
}

fn hash() -> KeyHash {
    KeyHash::of(parse_key(&token(1)).unwrap().1)
}

impl World {
    fn new(version: u16) -> World {
        let mut world = World { state: ClusterState::default(), now: 0 };
        world.state.version = Version(version);
        world.change(Command::Create { name: alice(), role: Role::User }).unwrap();
        world.key(KEY.0).unwrap();
        world
    }

    fn apply(&mut self, command: crate::Command) -> Result<Reply, Rejection> {
        self.now += 1;
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: self.now };
        match self.state.apply(&Entry { at: Timestamp(self.now), proposal, commands: [command].into() }) {
            Applied::Results(mut results) => results.remove(0),
            Applied::Repeated => panic!("each proposal has its own number"),
        }
    }

    fn change(&mut self, command: Command) -> Result<Reply, Rejection> {
        self.apply(crate::Command::Accounts(command))
    }

    fn key(&mut self, id: u64) -> Result<Reply, Rejection> {
        let account = alice();
        let id = KeyId(id);
        let hash = hash();
        self.change(Command::CreateKey {
            account,
            id,
            hash,
            expires_at: None,
            name: None,
            encrypted: None,
            person: None,
            scope: None,
        })
    }

    fn session(&mut self, id: u64, parent: KeyId) -> Result<Reply, Rejection> {
        let command = Command::create_session(alice(), KeyId(id), hash(), parent, END);
        self.apply(crate::Command::Accounts(command).by(Caller { account: alice(), key: NO_KEY }))
    }

    fn rotate(&mut self, old: u64, id: u64) -> Result<Reply, Rejection> {
        let account = alice();
        let old = KeyId(old);
        let id = KeyId(id);
        let overlap = Millis(100);
        self.change(Command::RotateKey { account, old, id, hash: hash(), overlap, encrypted: None })
    }

    fn accepts(&self, id: u64, at: u64) -> bool {
        self.state.authenticate(&token(id), Timestamp(at)).is_ok()
    }
}

#[test]
fn a_session_ends_with_its_key_at_every_cluster_version() {
    for version in [6, 7] {
        let mut world = World::new(version);
        world.session(10, KEY).unwrap();
        world.session(11, NO_KEY).unwrap();
        assert!(world.accepts(10, END.0 - 1) && !world.accepts(10, END.0));
        world.rotate(KEY.0, 2).unwrap();
        assert!(world.accepts(10, world.now + 99) && !world.accepts(10, world.now + 100));
        world.change(Command::RevokeKey { account: alice(), id: KEY }).unwrap();
        assert!(!world.accepts(10, 0) && world.accepts(11, END.0 - 1));
        // Replicas of the previous release keep it, so the others must too.
        assert_eq!(world.state.accounts.has_key(&alice(), KeyId(10)), version == 6);
    }
}

#[test]
fn sessions_from_before_and_after_the_raise_have_one_shape() {
    let mut world = World::new(19);
    world.session(10, KEY).unwrap();
    world.session(11, NO_KEY).unwrap();
    world.apply(crate::Command::Version(crate::version::Command::Raise { to: SAFE_DEFAULTS_SINCE })).unwrap();
    world.session(12, KEY).unwrap();
    let keys = world.state.accounts.get("alice").unwrap().keys.values();
    let shapes: Vec<_> = keys.map(|key| (key.session_of, key.name.is_some())).collect();
    assert_eq!(shapes, [None, Some(KEY), Some(NO_KEY), Some(KEY)].map(|parent| (parent, false)));
    assert!([10, 11, 12].iter().all(|id| world.accepts(*id, END.0 - 1) && !world.accepts(*id, END.0)));
    world.change(Command::RevokeKey { account: alice(), id: KEY }).unwrap();
    assert_eq!([10, 11, 12].map(|id| world.accepts(id, 0)), [false, true, false]);
}

#[test]
fn a_session_cannot_be_extended_or_outlive_a_revocation() {
    let mut world = World::new(7);
    world.session(10, KEY).unwrap();
    assert_eq!(world.session(11, KeyId(10)), Err(Rejection::KeyRevoked));
    assert_eq!(world.session(11, KeyId(99)), Err(Rejection::KeyRevoked));
    assert!(matches!(world.rotate(10, 11), Err(Rejection::NotFound { .. })));
}

#[test]
fn the_oldest_session_makes_room_and_keys_have_their_own_limit() {
    let mut world = World::new(7);
    let sessions = SESSIONS_PER_ACCOUNT_MAX as u64;
    let keys = KEYS_PER_ACCOUNT_MAX as u64;
    for id in 1_000..1_000 + sessions {
        assert_eq!(world.session(id, KEY), Ok(Reply::Done));
    }
    for id in 2..=keys {
        world.key(id).unwrap();
    }
    assert!(matches!(world.key(keys + 1), Err(Rejection::Limit { .. })));
    assert_eq!(world.session(500, KEY), Ok(Reply::Revoked));
    assert_eq!(world.session(500, KEY), Ok(Reply::Done), "a retry ends no other one");
    assert_eq!([1_000, 1_001, 500].map(|id| world.accepts(id, 0)), [false, true, true]);
    world.now = END.0;
    assert_eq!(world.session(501, KEY), Ok(Reply::Done));
    assert_eq!(world.state.accounts.get("alice").unwrap().sessions_of(KEY), [KeyId(501)]);
}

#[test]
fn an_account_without_changes_left_can_sign_in_a_few_times() {
    let mut world = World::new(7);
    let limits = Limits { changes_per_minute: Some(0), ..Limits::default() };
    world.change(Command::SetLimits { name: alice(), limits }).unwrap();
    assert_eq!((10..30).filter(|id| world.session(*id, KEY).is_ok()).count(), 10);
}
