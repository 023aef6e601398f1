//! Permissions and limits are checked when a command is applied, not when it was sent.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::accounts::{Command as Accounts, KeyHash, Limits, NO_KEY, Pattern, Role};
use crate::calls::{self, CallId, CallKind, Content, NewCall};
use crate::functions::{EngineKind, Program, ScalingPolicy, Source, Spec};
use crate::ids::{ChangeId, ClusterId, Incarnation, InstanceId, KeyId, NodeId, PackageDigest, TokenId};
use crate::instances::{self, LaunchCause, Trigger};
use crate::nodes::{self, Profile, Resources};
use crate::units::{Millis, Timestamp};
use crate::{Applied, Entry, ProposalId, Reply, functions, packages};

struct World {
    state: ClusterState,
    sequence: u64,
}

fn account(name: &str) -> AccountName {
    AccountName::new(name).unwrap()
}

fn function(name: &str) -> FunctionName {
    FunctionName::new(name).unwrap()
}

fn caller(name: &str, key: u64) -> Caller {
    Caller { account: account(name), key: KeyId(key) }
}

fn spec(memory_mb: u32) -> Spec {
    Spec {
        memory_mb,
        cpu_millis: 10,
        timeout: Millis(1000),
        startup_timeout: Millis(1000),
        scaling: ScalingPolicy { max: 100, ..ScalingPolicy::default() },
        max_waiting: 1,
        ..Spec::new(Program::Command(vec!["serve".into()]).into())
    }
}

fn put(name: &str, owner: &str, spec: Spec) -> Command {
    let change = ChangeId(spec.env.len() as u64 + u64::from(spec.memory_mb) * 1000);
    let name = function(name);
    let owner = account(owner);
    Command::Functions(functions::Command::Put {
        name,
        owner,
        spec,
        change,
        image: None,
        restart: false,
        if_version: None,
    })
}

impl World {
    /// A state with `root` (key 1), the admin `mallory` (key 2), and `alice` (keys 3 and 4), who manages `team-a-*`.
    fn new() -> World {
        let mut world = World { state: ClusterState::default(), sequence: 0 };
        let cluster = ClusterId(1);
        let hash = KeyHash::of("x");
        world.ok(Command::Bootstrap { cluster, key: KeyId(1), hash });
        for (name, role, keys) in [("mallory", Role::Admin, &[2][..]), ("alice", Role::User, &[3, 4])] {
            world.ok(Command::Accounts(Accounts::Create { name: account(name), role }));
            for id in keys {
                let account = account(name);
                let id = KeyId(*id);
                world.ok(Command::Accounts(Accounts::CreateKey {
                    account,
                    id,
                    hash,
                    expires_at: None,
                    name: None,
                    encrypted: None,
                    person: None,
                    scope: None,
                }));
            }
        }
        let pattern = Pattern::new("team-a-*").unwrap();
        let actions = BTreeSet::from([Action::Manage]);
        world.ok(Command::Accounts(Accounts::Grant { account: account("alice"), pattern, actions }));
        let profile = Profile {
            http: "h:1".into(),
            peer: "h:2".into(),
            capacity: Resources { memory_mb: 1000, cpu_millis: 1000 },
            cpu_overcommit: 1,
            engines: BTreeSet::from([EngineKind::Process]),
            labels: BTreeMap::new(),
            version: String::new(),
        };
        let node = NodeId(1);
        let incarnation = Incarnation(1);
        world.ok(Command::Nodes(nodes::Command::Register { node, incarnation, profile }));
        world
    }

    fn apply(&mut self, command: Command) -> CommandResult {
        self.sequence += 1;
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: self.sequence };
        match self.state.apply(&Entry { at: Timestamp(60_000), proposal, commands: [command].into() }) {
            Applied::Results(mut answers) => answers.remove(0),
            Applied::Repeated => panic!("each proposal has its own number"),
        }
    }

    fn ok(&mut self, command: Command) -> Reply {
        self.apply(command).unwrap()
    }

    fn place(&mut self, id: u64, name: &str) -> CommandResult {
        let cause = LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() };
        let version = self.state.functions.get(name).unwrap().current().number;
        let instance = InstanceId(id);
        let function = function(name);
        let node = NodeId(1);
        self.apply(Command::Instances(instances::Command::Place {
            instance,
            function,
            version,
            node,
            cause,
            by_version: false,
            tenant: None,
        }))
    }
}

#[test]
fn a_change_needs_the_permission_when_it_is_applied() {
    let create = || Command::Accounts(Accounts::Create { name: account("backdoor"), role: Role::Admin });
    let revoke = |name, id| Command::Accounts(Accounts::RevokeKey { account: account(name), id: KeyId(id) });
    let delete = |name| Command::Accounts(Accounts::Delete { name: account(name) });
    let demote = |name| Command::Accounts(Accounts::SetRole { name: account(name), role: Role::User });
    let pattern = || Pattern::new("team-a-*").unwrap();
    let take_grant = || Command::Accounts(Accounts::Revoke { account: account("alice"), pattern: pattern() });
    let forbidden = |name: &str| Rejection::Forbidden(format!("the account `{name}` may not do this"));
    type Row = (Option<Command>, Caller, Command, Option<Rejection>);
    let rows: Vec<Row> = vec![
        (None, caller("mallory", 2), create(), None),
        (Some(delete("mallory")), caller("mallory", 2), create(), Some(Rejection::KeyRevoked)),
        (Some(revoke("mallory", 2)), caller("mallory", 2), create(), Some(Rejection::KeyRevoked)),
        (Some(demote("mallory")), caller("mallory", 2), create(), Some(forbidden("mallory"))),
        (None, caller("alice", 3), create(), Some(forbidden("alice"))),
        (None, caller("alice", 1), create(), Some(Rejection::KeyRevoked)),
        (None, caller("alice", 3), put("team-a-x", "alice", spec(8)), None),
        (None, caller("alice", 3), put("team-b-x", "alice", spec(8)), Some(forbidden("alice"))),
        (None, caller("alice", 3), put("team-a-x", "root", spec(8)), Some(forbidden("alice"))),
        (Some(take_grant()), caller("alice", 3), put("team-a-x", "alice", spec(8)), Some(forbidden("alice"))),
        (None, caller("alice", 3), revoke("alice", 4), None),
        (None, caller("alice", 3), revoke("mallory", 2), Some(forbidden("alice"))),
        (None, caller("mallory", 2), create().by(caller("root", 1)), Some(forbidden("mallory"))),
    ];
    for (before, by, command, refused) in rows {
        let mut world = World::new();
        if let Some(before) = &before {
            world.ok(before.clone());
        }
        let answer = world.apply(command.clone().by(by.clone()));
        assert_eq!(answer.err(), refused, "{by:?} after {before:?}: {command:?}");
    }
}

#[test]
fn a_join_token_ends_with_the_permissions_of_its_creator() {
    let demote = Command::Accounts(Accounts::SetRole { name: account("mallory"), role: Role::User });
    let revoke = Command::Accounts(Accounts::RevokeKey { account: account("mallory"), id: KeyId(2) });
    let other = Command::Accounts(Accounts::RevokeKey { account: account("alice"), id: KeyId(3) });
    for (revocation, valid) in
        [(None, true), (Some(other), true), (Some(demote), false), (Some(revoke), false)]
    {
        let mut world = World::new();
        let token = TokenId(1);
        let hash = KeyHash::of("secret");
        let store = crate::ids::StoreId(1);
        let expires_in = Millis(1000);
        let above = NodeId(1);
        let made = members::Command::CreateToken { token, hash, expires_in, above, replaces: None };
        world.ok(Command::Members(made).by(caller("mallory", 2)));
        if let Some(command) = revocation {
            world.ok(command);
        }
        let addresses = members::Addresses { http: "h:3".into(), peer: "h:4".into() };
        let joined =
            world.apply(Command::Members(members::Command::Enroll { token, hash, store, addresses }));
        assert_eq!(joined.is_ok(), valid, "{joined:?}");
    }
}

#[test]
fn an_account_stays_within_its_limits() {
    let mut world = World::new();
    let limits = |limits: Limits| Command::Accounts(Accounts::SetLimits { name: account("alice"), limits });
    let limited = |answer: CommandResult, named: &str| match answer {
        Err(Rejection::AccountLimit { what, .. }) => assert!(what.contains(named), "{what}"),
        other => panic!("{named}: {other:?}"),
    };
    world.ok(limits(Limits { functions: Some(2), ..Limits::default() }));
    let deploy = |world: &mut World, name: &str, memory_mb| {
        world.apply(put(name, "alice", spec(memory_mb)).by(caller("alice", 3)))
    };
    deploy(&mut world, "team-a-1", 300).unwrap();
    deploy(&mut world, "team-a-2", 300).unwrap();
    limited(deploy(&mut world, "team-a-3", 300), "functions");
    // A new version of an existing function does not count, and a deleted function counts no more.
    deploy(&mut world, "team-a-2", 301).unwrap();
    let delete = Command::Functions(functions::Command::Delete { name: function("team-a-1"), force: false });
    world.ok(delete.by(caller("alice", 3)));
    deploy(&mut world, "team-a-3", 300).unwrap();

    // A lowered limit does not affect existing functions, which can still be changed.
    world.ok(limits(Limits { functions: Some(1), spec_bytes: Some(1), ..Limits::default() }));
    deploy(&mut world, "team-a-3", 299).unwrap();
    deploy(&mut world, "team-a-3", 300).unwrap();
    world.ok(limits(Limits::default()));

    // The default limit is half of the cluster's 1,000 MB. Other accounts are not affected.
    world.place(1, "team-a-2").unwrap();
    limited(world.place(2, "team-a-3"), "memory");
    world.ok(put("root-1", "root", spec(600)));
    world.place(3, "root-1").unwrap();
    world.ok(limits(Limits { memory_mb: Some(700), instances: Some(1), ..Limits::default() }));
    limited(world.place(2, "team-a-3"), "instances");

    let mut large = spec(8);
    large.env = (0..200).map(|n| (format!("V{n}"), "x".repeat(100))).collect();
    world.ok(limits(Limits { spec_bytes: Some(40_000), ..Limits::default() }));
    limited(world.apply(put("team-a-3", "alice", large).by(caller("alice", 3))), "specs");
}

#[test]
fn the_first_instance_of_an_account_fits_on_a_small_cluster() {
    let mut world = World::new();
    world.ok(put("team-a-1", "alice", spec(900)).by(caller("alice", 3)));
    world.place(1, "team-a-1").unwrap();
    let taken = world.state.instances.totals(&account("alice"));
    assert_eq!((taken.instances, taken.resources.memory_mb), (1, 900));
}

#[test]
fn a_key_can_be_revoked_after_the_limit_of_changes() {
    let mut world = World::new();
    let limits = Limits { changes_per_minute: Some(1), ..Limits::default() };
    world.ok(Command::Accounts(Accounts::SetLimits { name: account("alice"), limits }));
    world.ok(put("team-a-1", "alice", spec(8)).by(caller("alice", 3)));
    let refused = world.apply(put("team-a-1", "alice", spec(9)).by(caller("alice", 3)));
    assert!(matches!(refused, Err(Rejection::Rate { max: 1, .. })), "{refused:?}");
    let revoke = |id| Command::Accounts(Accounts::RevokeKey { account: account("alice"), id: KeyId(id) });
    world.ok(revoke(4).by(caller("alice", 3)));
    let refused = world.apply(revoke(99).by(caller("alice", 3)));
    assert!(matches!(refused, Err(Rejection::Rate { .. })), "only existing keys are exempt: {refused:?}");
}

/// A client that did not get the response repeats the request, and must get the same result.
#[test]
fn a_repeated_revocation_has_the_same_result() {
    let pattern = Pattern::new("team-a-*").unwrap();
    let actions = BTreeSet::from([Action::Manage]);
    let narrow = Accounts::Grant { account: account("alice"), pattern, actions };
    let demote = Accounts::SetRole { name: account("mallory"), role: Role::User };
    let mut world = World::new();
    for command in [narrow, demote] {
        for _ in 0..2 {
            assert_eq!(world.ok(Command::Accounts(command.clone())), Reply::Revoked, "{command:?}");
        }
    }
}

#[test]
fn an_account_does_not_see_the_usage_of_a_deleted_one() {
    let mut world = World::new();
    let create = || Command::Accounts(Accounts::Create { name: account("bob"), role: Role::User });
    world.ok(create());
    assert_eq!(world.state.accounts.get("bob").unwrap().usage_from, None);
    // The usage of its last call may not be recorded yet.
    world.ok(Command::Accounts(Accounts::Delete { name: account("bob") }));
    world.ok(create());
    assert_eq!(world.state.accounts.get("bob").unwrap().usage_from, Some(crate::units::Hour(1)));
}

#[test]
fn later_accounts_and_functions_get_no_calls_of_earlier_ones() {
    let create = || Command::Accounts(Accounts::Create { name: account("bob"), role: Role::User });
    let delete_account = || Command::Accounts(Accounts::Delete { name: account("bob") });
    let delete_function =
        || Command::Functions(functions::Command::Delete { name: function("team-a-x"), force: false });
    let deploy = || put("team-a-x", "root", spec(8));
    // Who sees a call of Bob: Bob, Alice, who manages the function, and an admin.
    for (changes, seen) in [
        (vec![], [true, true, true]),
        (vec![delete_account(), create()], [false, false, true]),
        (vec![delete_function(), deploy()], [true, false, true]),
    ] {
        let mut world = World::new();
        world.ok(create());
        world.ok(deploy());
        let call = NewCall {
            tenant: None,
            starter_tenant: None,
            authority: None,
            id: CallId(7),
            account: account("bob"),
            function: function("team-a-x"),
            kind: CallKind::Request,
            request: Content::Inline([].into()),
            key: None,
            worker: None,
            depth: 0,
            not_before: None,
            recipient: None,
            started_by: None,
            order: None,
        };
        world.ok(Command::Calls(calls::Command::Accept(call)));
        world.state.clock = Timestamp(70_000);
        let is_changed = !changes.is_empty();
        for change in changes {
            world.ok(change);
        }
        let call = &*world.state.calls.get(CallId(7)).unwrap();
        assert_eq!(
            ["bob", "alice", "mallory"].map(|name| world.state.may_see_call(&account(name), call)),
            seen
        );
        assert_eq!(world.state.misdirected(call).is_some(), is_changed);
    }
}

#[test]
fn packages_can_be_used_by_their_account_and_by_a_new_owner_of_the_function() {
    let mut world = World::new();
    let package = PackageDigest([1; 32]);
    let mut packaged = spec(8);
    packaged.source = Source { program: Program::Command(vec!["run".into()]), package: Some(package) };
    let sizes = packages::Sizes { bytes: 1, unpacked_bytes: 1 };
    world.ok(Command::Packages(packages::Command::Store {
        package,
        sizes,
        owner: account("mallory"),
        dependencies: None,
        share: None,
    }));
    let stolen = world.apply(put("team-a-1", "alice", packaged.clone()).by(caller("alice", 3)));
    assert!(matches!(stolen, Err(Rejection::Conflict(_))), "{stolen:?}");
    world.ok(put("team-a-1", "mallory", packaged.clone()).by(caller("mallory", 2)));
    // An account that may manage the function may change it and keep the package.
    let changed = Spec { memory_mb: 9, ..packaged.clone() };
    world.ok(put("team-a-1", "alice", changed).by(caller("alice", 3)));
    let give = functions::Command::SetOwner { name: function("team-a-1"), owner: account("alice") };
    assert_eq!(world.ok(Command::Functions(give).by(caller("root", 1))), Reply::Revoked);
    world.ok(put("team-a-2", "alice", packaged).by(caller("alice", 3)));
}

#[test]
fn the_last_key_of_an_admin_cannot_be_removed() {
    let revoke = |name, id| Command::Accounts(Accounts::RevokeKey { account: account(name), id: KeyId(id) });
    let mut world = World::new();
    world.ok(revoke("root", 1));
    for command in [
        revoke("mallory", 2),
        Command::Accounts(Accounts::Delete { name: account("mallory") }),
        Command::Accounts(Accounts::SetRole { name: account("mallory"), role: Role::User }),
    ] {
        let refused = world.apply(command.clone());
        assert!(matches!(refused, Err(Rejection::Conflict(_))), "{command:?}: {refused:?}");
    }
    let hash = KeyHash::of("y");
    let expires_at = None;
    world.ok(Command::Accounts(Accounts::CreateKey {
        account: account("root"),
        id: KeyId(9),
        hash,
        expires_at,
        name: None,
        encrypted: None,
        person: None,
        scope: None,
    }));
    world.ok(revoke("mallory", 2));
}

#[test]
fn a_name_is_free_when_the_instances_of_its_previous_owner_have_ended() {
    let mut world = World::new();
    world.ok(put("team-a-1", "root", spec(8)));
    let Ok(Reply::Placed { generation }) = world.place(1, "team-a-1") else { panic!("the node has room") };
    world.ok(Command::Functions(functions::Command::Delete { name: function("team-a-1"), force: true }));
    let mine = || put("team-a-1", "alice", spec(8)).by(caller("alice", 3));
    let refused = world.apply(mine());
    assert!(matches!(refused, Err(Rejection::Conflict(_))), "{refused:?}");
    let stopped = instances::Command::MarkStopped { instance: InstanceId(1), generation };
    world.ok(Command::Instances(stopped));
    world.ok(mine());
}

/// `root` has no limits. `alice`, who may manage its function, must not use that to exceed her own.
#[test]
fn limits_apply_to_users_who_deploy_functions_of_an_admin() {
    let mut world = World::new();
    world.ok(put("team-a-1", "root", spec(300)));
    world.place(1, "team-a-1").unwrap();
    world.place(2, "team-a-1").unwrap();
    world.ok(put("team-a-1", "alice", spec(200)).by(caller("alice", 3)));
    world.place(3, "team-a-1").unwrap();
    let limits = Limits { instances: Some(1), ..Limits::default() };
    world.ok(Command::Accounts(Accounts::SetLimits { name: account("alice"), limits }));
    let refused = world.place(4, "team-a-1");
    assert!(matches!(refused, Err(Rejection::AccountLimit { .. })), "{refused:?}");
}

/// Everything that an account with few rights of its own may change goes into the chain of users.
#[test]
fn accepted_changes_are_in_the_audit_log_without_secrets() {
    let mut world = World::new();
    let mut secret = spec(8);
    secret.env.insert("TOKEN".into(), "hunter2".into());
    secret.source = Program::Command(vec!["serve".into(), "--password=hunter2".into()]).into();
    let address = "192.0.2.7".parse().unwrap();
    let by_alice = |command: Command| command.by_client(caller("alice", 3), Some(address));
    world.ok(by_alice(put("team-a-x", "alice", secret.clone())));
    // Unchanged, refused, and part of the cluster's own work.
    world.ok(by_alice(put("team-a-x", "alice", secret.clone())));
    world.apply(by_alice(put("team-b-x", "alice", secret))).unwrap_err();
    world.place(1, "team-a-x").unwrap();
    let limits = Limits { functions: Some(3), ..Limits::default() };
    let name = account("alice");
    world.ok(Command::Accounts(Accounts::SetLimits { name: name.clone(), limits }).by(caller("root", 1)));
    let role = Command::Accounts(Accounts::SetRole { name, role: Role::Auditor });
    world.ok(role.by(caller("mallory", 2)));

    let listed = world.state.audit.list(Timestamp(0), Timestamp(u64::MAX));
    let text = format!("{listed:?}");
    assert!(!text.contains("hunter2"), "{text}");
    let line = |listed: &crate::audit::AuditEntry| {
        let by = listed.record.by.as_ref().map_or("", |by| by.account.as_str());
        let from = listed.record.from.map(|from| from.to_string()).unwrap_or_default();
        let change = &listed.record.change;
        let chain = listed.chain.as_str();
        format!("{chain} {by} {from} {} {}: {}", change.action, change.object, change.detail)
    };
    let lines: Vec<String> = listed.iter().map(line).collect();
    for (found, expected) in lines.iter().zip([
        "administration   cluster.create c-0000000000000001: with the key 0000000000000001 of `root`",
        "administration   account.create mallory: admin",
        "administration   key.create mallory: key 0000000000000002, does not expire",
        "administration   account.create alice: user",
        "administration   key.create alice: key 0000000000000003, does not expire",
        "administration   key.create alice: key 0000000000000004, does not expire",
        "administration   grant.put alice: manage on `team-a-*`",
        "administration root  account.limits alice: functions 3",
        "administration mallory  account.role alice: auditor, before: user",
        "users alice 192.0.2.7 function.put team-a-x: version 1, command serve",
    ]) {
        assert_eq!(found.as_str(), expected);
    }
    assert_eq!(lines.len(), 10, "{lines:#?}");
}

#[test]
fn roles_limit_what_grants_and_ownership_allow() {
    use Action::{Invoke, Manage};
    // A granted function, an own one, another's and a free name: may invoke, may manage or create.
    for (role, invokes, manages) in [
        (Role::Admin, [true; 4], [true; 4]),
        (Role::User, [true, true, false, false], [true, true, false, false]),
        (Role::Operator, [true, true, false, false], [true, true, false, false]),
        (Role::Billing, [true, true, false, false], [true, true, false, false]),
        (Role::Developer, [true, true, false, false], [true, true, false, true]),
        (Role::Invoker, [true, true, false, false], [false; 4]),
        (Role::Auditor, [false; 4], [false; 4]),
    ] {
        let mut world = World::new();
        world.ok(put("granted", "root", spec(8)));
        world.ok(put("own", "alice", spec(8)));
        world.ok(put("others", "root", spec(8)));
        let name = account("alice");
        let actions = BTreeSet::from([Invoke, Manage]);
        let pattern = Pattern::new("granted").unwrap();
        world.ok(Command::Accounts(Accounts::Grant { account: name.clone(), pattern, actions }));
        world.ok(Command::Accounts(Accounts::SetRole { name: name.clone(), role }));
        let names = ["granted", "own", "others", "free"].map(function);
        let state = &world.state;
        assert_eq!(names.each_ref().map(|function| state.allows(&name, Invoke, function)), invokes, "{role}");
        assert_eq!(names.each_ref().map(|function| state.may_put(&name, function)), manages, "{role}");
        assert_eq!(state.may_deploy(&name), manages != [false; 4], "{role}");
    }
}

#[test]
fn an_account_from_an_identity_provider_belongs_to_its_first_subject() {
    let mut world = World::new();
    let sign_in = |name: &str, role, subject: Option<&str>| {
        Command::Accounts(Accounts::SignIn { name: account(name), role, subject: subject.map(Into::into) })
    };
    for (name, role, subject, accepted) in [
        ("bob", None, Some("id#1"), Some(Role::User)),
        // An older token does not undo what an admin has changed.
        ("bob", Some(Role::Operator), Some("id#1"), Some(Role::User)),
        ("bob", Some(Role::Admin), Some("id#2"), None),
        ("root", None, Some("id#1"), None),
        ("ci", Some(Role::Developer), None, Some(Role::Developer)),
        ("ci", None, Some("id#1"), None),
        ("alice", Some(Role::Developer), None, Some(Role::User)),
    ] {
        let answer = world.apply(sign_in(name, role, subject));
        let found = answer.ok().map(|_| world.state.accounts.get(name).unwrap().role);
        assert_eq!(found, accepted, "{name} {subject:?}");
    }
    // A person who has signed in gets a key of their own account, for some hours.
    let hash = KeyHash::of("x");
    let hour = 3_600_000;
    let create = |owner: &str, expires_at| {
        let account = account(owner);
        let id = KeyId(50);
        let command = Accounts::CreateKey {
            account,
            id,
            hash,
            expires_at,
            name: None,
            encrypted: None,
            person: None,
            scope: None,
        };
        Command::Accounts(command).by(Caller { account: self::account("bob"), key: NO_KEY })
    };
    let soon = Some(Timestamp(60_000 + 12 * hour));
    for (owner, expires_at) in [("bob", None), ("bob", Some(Timestamp(48 * hour))), ("alice", soon)] {
        assert!(matches!(world.apply(create(owner, expires_at)), Err(Rejection::Forbidden(_))), "{owner}");
    }
    world.ok(create("bob", soon));
}

#[test]
fn a_rotated_key_and_its_successor_work_for_a_while() {
    let mut world = World::new();
    let hash = KeyHash::of("new");
    let overlap = Millis(5_000);
    let rotate = |old, id| {
        let account = account("alice");
        let old = KeyId(old);
        let id = KeyId(id);
        Command::Accounts(Accounts::RotateKey { account, old, id, hash, overlap, encrypted: None })
    };
    let ends = |world: &World| {
        [3, 30].map(|id| world.state.accounts.key(KeyId(id)).map(|key| key.expires_at.map(|end| end.0)))
    };
    assert_eq!(ends(&world), [Some(None), None]);
    world.ok(rotate(3, 30));
    // The second time is the retry of a client.
    world.ok(rotate(3, 30));
    assert_eq!(ends(&world), [Some(Some(65_000)), Some(None)]);
    assert!(matches!(world.apply(rotate(99, 31)), Err(Rejection::NotFound { .. })));
    world.ok(Command::Accounts(Accounts::MarkKeysUsed { keys: vec![KeyId(30), KeyId(99)] }));
    let used = world.state.accounts.key(KeyId(30)).unwrap().last_used_at;
    assert_eq!(used, Some(Timestamp(60_000)));
}

/// Its code could read what the function may read now.
#[test]
fn a_version_of_a_former_manager_is_not_used_as_a_fallback() {
    let mut world = World::new();
    world.ok(put("team-a-x", "root", spec(8)));
    world.ok(put("team-a-x", "alice", spec(9)));
    let Ok(Reply::Placed { generation }) = world.place(1, "team-a-x") else { panic!("it fits") };
    let instance = InstanceId(1);
    world.ok(Command::Instances(instances::Command::MarkReady { instance, generation }));
    world.ok(put("team-a-x", "root", spec(10)));
    let fallback = |world: &World| {
        let called = world.state.fallback(&function("team-a-x").into(), Timestamp(70_000));
        called.map(|called| called.version.number)
    };
    assert_eq!(fallback(&world), Some(2));
    let serving = |world: &World| world.state.serving_fallback(&function("team-a-x"));
    assert_eq!(serving(&world), Some(2), "its instance is still ready");
    let account = account("alice");
    let pattern = Pattern::new("team-a-*").unwrap();
    world.ok(Command::Accounts(Accounts::Revoke { account, pattern }));
    assert_eq!((fallback(&world), serving(&world)), (None, None));
}
