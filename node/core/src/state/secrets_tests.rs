//! Who may use which secret and call which function, and what a changed secret does to functions.

use std::collections::BTreeSet;

use super::*;
use crate::accounts::{self, Caller, KeyHash, Pattern, Role, Unauthenticated};
use crate::authority::AuthoritySeed;
use crate::functions::{self, Program, Spec};
use crate::ids::{ClusterId, Generation, Incarnation, InstanceId, KeyId, NodeId, SealingKeyId};
use crate::instances::{self, LaunchCause, Trigger};
use crate::secrets::Sealed;
use crate::units::Timestamp;
use crate::{Applied, Command as Any, Entry, ProposalId, nodes};

struct World {
    state: ClusterState,
    sequence: u64,
}

fn account(name: &str) -> AccountName {
    name.parse().unwrap()
}

fn spec(secrets: &[&str], calls: &[&str]) -> Spec {
    Spec {
        secrets: secrets.iter().map(|name| name.parse().unwrap()).collect(),
        calls: calls.iter().map(|name| name.parse().unwrap()).collect(),
        ..Spec::new(Program::Command(vec!["serve".into()]).into())
    }
}

fn set(owner: &str, name: &str, change: u64) -> Any {
    Any::Secrets(Command::Set {
        owner: account(owner),
        name: name.parse().unwrap(),
        change: ChangeId(change),
        key: SealingKeyId(1),
        continues: false,
        part: Sealed([1, 2, 3].into()),
    })
}

impl World {
    /// `root` is an admin. `alice` owns `shop` and `resize`, and `bob` may manage `shop`.
    fn new() -> World {
        let mut world = World { state: ClusterState::default(), sequence: 0 };
        let hash = KeyHash::of("x");
        world.ok(Any::Bootstrap { cluster: ClusterId(1), key: KeyId(1), hash });
        for name in ["alice", "bob"] {
            world.ok(Any::Accounts(accounts::Command::Create { name: account(name), role: Role::User }));
        }
        let pattern = Pattern::new("shop").unwrap();
        let actions = BTreeSet::from([Action::Manage]);
        world.ok(Any::Accounts(accounts::Command::Grant { account: account("bob"), pattern, actions }));
        world.ok(set("alice", "db", 1));
        world.ok(set("alice", "other", 2));
        world.put("resize", "alice", spec(&[], &[])).unwrap();
        world.put("shop", "alice", spec(&["db"], &[])).unwrap();
        world
    }

    fn apply(&mut self, command: Any) -> CommandResult {
        self.sequence += 1;
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: self.sequence };
        match self.state.apply(&Entry { at: Timestamp(60_000), proposal, commands: [command].into() }) {
            Applied::Results(mut answers) => answers.remove(0),
            Applied::Repeated => panic!("each proposal has its own number"),
        }
    }

    fn ok(&mut self, command: Any) -> Reply {
        self.apply(command).unwrap()
    }

    fn put(&mut self, name: &str, by: &str, spec: Spec) -> CommandResult {
        let name = name.parse().unwrap();
        let owner = account(by);
        let change = ChangeId(1000 + self.sequence);
        let put = functions::Command::Put {
            name,
            spec,
            owner,
            change,
            image: None,
            restart: false,
            if_version: None,
        };
        self.apply(Any::Functions(put))
    }

    fn delete(&mut self, name: &str, force: bool) -> CommandResult {
        let owner = account("alice");
        let name = name.parse().unwrap();
        self.apply(Any::Secrets(Command::Delete { owner, name, force }))
    }

    fn version(&self, name: &str) -> u64 {
        self.state.functions.get(name).unwrap().current().number
    }
}

#[test]
fn a_function_may_use_only_the_secrets_and_permissions_of_its_owner() {
    for (function, by, secrets, calls, refusal) in [
        ("shop", "alice", &["db", "other"][..], &["resize"][..], None),
        ("shop", "alice", &["missing"], &[], Some("`secrets`: the account `alice` has no secret `missing`")),
        ("shop", "alice", &[], &["secret-tool"], Some("`calls`: the account `alice` may not invoke")),
        // An account that manages a function may not add more of its owner's secrets and rights.
        ("shop", "bob", &["db"], &[], None),
        ("shop", "bob", &["db", "other"], &[], Some("`secrets`: only the function's owner `alice`")),
        ("shop", "bob", &["db"], &["resize"], Some("`calls`: only the function's owner `alice`")),
        ("shop", "root", &["other"], &["resize"], None),
        // The secrets of others do not exist for an account, and neither do their functions.
        ("own", "bob", &["db"], &[], Some("`secrets`: the account `bob` has no secret `db`")),
        ("own", "bob", &[], &["resize"], Some("`calls`: the account `bob` may not invoke `resize`")),
        ("own", "bob", &[], &["own", "open"], None),
    ] {
        let mut world = World::new();
        world.put("secret-tool", "root", spec(&[], &[])).unwrap();
        world.put("open", "root", Spec { public: true, ..spec(&[], &[]) }).unwrap();
        let put = world.put(function, by, spec(secrets, calls));
        let reported = put.as_ref().err().map(ToString::to_string);
        let fits = match (&reported, refusal) {
            (Some(reported), Some(wanted)) => reported.starts_with(wanted),
            (reported, wanted) => reported.is_none() && wanted.is_none(),
        };
        assert!(fits, "{function} by {by} with {secrets:?} and {calls:?}: {reported:?}");
    }
}

/// Such answers are sent with the owner's secret, and functions are invoked in the owner's name.
#[test]
fn only_the_owner_may_set_destinations() {
    let mut world = World::new();
    let sending = || {
        let mut spec = spec(&["db"], &[]);
        spec.background.on_success = Some(functions::Destination::Url("https://x/".into()));
        spec
    };
    let refused = world.put("shop", "bob", sending()).unwrap_err().to_string();
    assert!(refused.starts_with("`on_success`: only the function's owner `alice`"), "{refused}");
    world.put("shop", "alice", sending()).unwrap();
    world.put("shop", "bob", Spec { memory_mb: 64, ..sending() }).unwrap();
    let mut only_sending = sending();
    only_sending.secrets.clear();
    world.put("shop", "alice", only_sending).unwrap();
    let give = functions::Command::SetOwner { name: "shop".parse().unwrap(), owner: account("bob") };
    assert!(matches!(world.apply(Any::Functions(give)), Err(Rejection::Conflict(_))));
}

#[test]
fn a_changed_secret_replaces_the_instances_of_its_users() {
    let mut world = World::new();
    world.ok(set("alice", "other", 3));
    assert_eq!(world.version("shop"), 1, "it does not use this secret");
    world.ok(set("bob", "db", 4));
    assert_eq!(world.version("shop"), 1, "another account's secret has the same name");
    world.ok(set("alice", "db", 5));
    assert_eq!((world.version("shop"), world.version("resize")), (2, 1));
    world.ok(set("alice", "db", 5));
    assert_eq!(world.version("shop"), 2, "a repetition changes nothing");
    for change in 6..20 {
        world.ok(set("alice", "db", change));
    }
    let shop = world.state.functions.get("shop").unwrap();
    assert_eq!((shop.current().number, shop.versions().len()), (16, functions::VERSIONS_MAX));
}

#[test]
fn events_are_sent_only_with_the_rights_and_the_consent_of_the_owner() {
    let mut world = World::new();
    let sending = |to: &str| {
        let mut spec = spec(&[], &[]);
        spec.background.events_to = Some(to.parse().unwrap());
        spec
    };
    for (name, why) in [("feed", "may not invoke `resize`"), ("shop", "only the function's owner")] {
        let refused = world.put(name, "bob", sending("resize")).unwrap_err().to_string();
        assert!(refused.contains("`sends_events_to`") && refused.contains(why), "{refused}");
    }
    world.put("shop", "alice", sending("resize")).unwrap();
    let give = functions::Command::SetOwner { name: "shop".parse().unwrap(), owner: account("bob") };
    assert!(matches!(world.apply(Any::Functions(give)), Err(Rejection::Conflict(_))));
}

#[test]
fn a_secret_in_use_is_deleted_only_by_force() {
    let mut world = World::new();
    let refused = world.delete("db", false).unwrap_err().to_string();
    assert!(refused.contains("`shop`") && refused.contains("`force`"), "{refused}");
    world.delete("other", false).unwrap();
    world.delete("db", true).unwrap();
    assert!(matches!(world.delete("db", true), Err(Rejection::NotFound { .. })));
    assert!(world.put("shop", "alice", spec(&["db"], &[])).is_err(), "it must be set again first");
}

#[test]
fn the_code_of_a_former_owner_gets_no_secret_of_the_new_one() {
    let mut world = World::new();
    world.ok(set("bob", "db", 9));
    let give = || functions::Command::SetOwner { name: "shop".parse().unwrap(), owner: account("bob") };
    assert!(matches!(world.apply(Any::Functions(give())), Err(Rejection::Conflict(_))));
    world.put("shop", "alice", spec(&[], &[])).unwrap();
    world.ok(Any::Functions(give()));
    let versions = world.state.functions.get("shop").unwrap().versions();
    assert_eq!(
        versions.iter().map(|version| version.number).collect::<Vec<_>>(),
        [2],
        "others would have `db`"
    );
}

#[test]
fn secrets_belong_to_the_account_that_set_them() {
    let mut world = World::new();
    let hash = KeyHash::of("x");
    let create = |name: &str, id| accounts::Command::CreateKey {
        account: account(name),
        id: KeyId(id),
        hash,
        expires_at: None,
        name: None,
        encrypted: None,
        person: None,
        scope: None,
    };
    world.ok(Any::Accounts(create("bob", 7)));
    let bob = || Caller { account: account("bob"), key: KeyId(7) };
    assert!(matches!(world.apply(set("alice", "db", 30).by(bob())), Err(Rejection::Forbidden(_))));
    world.ok(set("bob", "own", 31).by(bob()));
    world.ok(Any::Accounts(accounts::Command::Delete { name: account("bob") }));
    world.ok(Any::Accounts(accounts::Command::Create { name: account("bob"), role: Role::User }));
    assert_eq!(world.state.secrets.owned_by(&account("bob")).count(), 0);
}

#[test]
fn the_key_of_an_instance_ends_with_it() {
    let mut world = World::new();
    let seed = AuthoritySeed([5; 32]);
    world.ok(Any::SetAuthority { seed });
    let profile = nodes::Profile {
        http: "h:1".into(),
        peer: "h:2".into(),
        capacity: nodes::Resources { memory_mb: 1000, cpu_millis: 4000 },
        cpu_overcommit: 1,
        engines: BTreeSet::from([functions::EngineKind::Process]),
        labels: std::collections::BTreeMap::new(),
        version: String::new(),
    };
    world.ok(Any::Nodes(nodes::Command::Register { node: NodeId(1), incarnation: Incarnation(1), profile }));
    world.put("shop", "alice", spec(&["db"], &["resize"])).unwrap();
    let place = instances::Command::Place {
        instance: InstanceId(3),
        function: "shop".parse().unwrap(),
        version: 2,
        node: NodeId(1),
        by_version: false,
        cause: LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() },
        tenant: None,
    };
    let Reply::Placed { generation } = world.ok(Any::Instances(place)) else { panic!("it is placed") };
    let key = seed.instance_key(InstanceId(3), generation);
    let calling = world.state.calling_instance(&key).unwrap();
    assert_eq!((calling.owner.as_str(), calling.calls.len()), ("alice", 1));
    assert!(world.state.accounts.authenticate(&key, Timestamp(0)).is_err(), "it is not a key of the account");
    let next = Generation(generation.0 + 1);
    for (wrong, why) in [
        (seed.instance_key(InstanceId(4), generation), Unauthenticated::Unknown),
        (seed.instance_key(InstanceId(3), next), Unauthenticated::Unknown),
        (AuthoritySeed([6; 32]).instance_key(InstanceId(3), generation), Unauthenticated::Unknown),
        (key[..key.len() - 1].to_owned(), Unauthenticated::Malformed),
        (format!("{key}_"), Unauthenticated::Malformed),
        ("mk_i-".to_owned(), Unauthenticated::Malformed),
    ] {
        assert_eq!(world.state.calling_instance(&wrong).unwrap_err(), why, "{wrong}");
    }
    let stop = instances::Command::MarkStopped { instance: InstanceId(3), generation };
    world.ok(Any::Instances(stop));
    assert_eq!(world.state.calling_instance(&key).unwrap_err(), Unauthenticated::Unknown);
}
