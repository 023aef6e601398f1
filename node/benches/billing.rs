//! Measures how long a call waits for its authorization, and a reader for a statement, in a large cluster: 10,000 accounts
//! that may each invoke 1,000 functions, 1,000,000 ledger rows and 1,000 running instances.
//!
//! `cargo bench -p muster-bench --bench billing` needs 6 GiB of memory and prints a table and a line of JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::time::{Duration, Instant};

use imbl::OrdMap;
use muster_core::accounts::{
    Account, Action, Actions, Key, KeyHash, Pattern, ROOT, Role, SECRET_BYTES, format_key, parse_key,
};
use muster_core::authority::AuthoritySeed;
use muster_core::functions::{self, EngineKind, Program, Spec};
use muster_core::ids::{
    AccountName, ChangeId, ClusterId, FunctionName, Incarnation, InstanceId, KeyId, NodeId, StoreId,
};
use muster_core::instances::{self, LaunchCause, Trigger};
use muster_core::ledger::{self, ROWS_PER_BATCH_MAX, Usage, UsageRow};
use muster_core::nodes::{self, Profile, Resources};
use muster_core::quota::Subject;
use muster_core::state::AccountScope;
use muster_core::units::Timestamp;
use muster_core::{Applied, ClusterState, Command, Entry, ProposalId};

const ACCOUNTS: usize = 10_000;
const FUNCTIONS: usize = 1_000;
const ROWS: usize = 1_000_000;
const INSTANCES: usize = 1_000;
/// 2026-12-01T00:00:00Z.
const NOW: Timestamp = Timestamp(1_796_083_200_000);
const NODE: NodeId = NodeId(1);
const INCARNATION: Incarnation = Incarnation(1);
const CHECKS: usize = 100_000;
const ROUNDS: usize = 5;

struct World {
    state: ClusterState,
    sequence: u64,
    accounts: Vec<AccountName>,
    functions: Vec<FunctionName>,
    keys: Vec<String>,
}

impl World {
    fn apply(&mut self, commands: Vec<Command>) {
        self.sequence += 1;
        let proposal = ProposalId { node: NODE, incarnation: INCARNATION, sequence: self.sequence };
        let Applied::Results(results) =
            self.state.apply(&Entry { at: NOW, proposal, commands: commands.into() })
        else {
            panic!("a new entry")
        };
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }

    fn new() -> Self {
        let names = |prefix: &str, count| (0..count).map(|n| format!("{prefix}-{n:05}")).collect::<Vec<_>>();
        let mut world = World {
            state: ClusterState::default(),
            sequence: 0,
            accounts: names("account", ACCOUNTS).iter().map(|name| name.parse().expect("a name")).collect(),
            functions: names("function", FUNCTIONS)
                .iter()
                .map(|name| name.parse().expect("a name"))
                .collect(),
            keys: Vec::new(),
        };
        let hash = KeyHash::of("root");
        let node = Profile {
            http: String::new(),
            peer: String::new(),
            capacity: Resources { memory_mb: 1 << 30, cpu_millis: 1 << 30 },
            cpu_overcommit: 1,
            engines: BTreeSet::from([EngineKind::Process]),
            labels: Default::default(),
            version: String::new(),
        };
        world.apply(vec![
            Command::Bootstrap { cluster: ClusterId(1), key: KeyId(1), hash },
            Command::SetAuthority { seed: AuthoritySeed([1; 32]) },
            Command::Nodes(nodes::Command::Claim { node: NODE, store: StoreId(1) }),
            Command::Nodes(nodes::Command::Register { node: NODE, incarnation: INCARNATION, profile: node }),
        ]);
        world.functions();
        world.accounts();
        world.usage();
        world
    }

    /// All belong to `root`. Each has one running instance.
    fn functions(&mut self) {
        for (number, name) in (0..).zip(self.functions.clone()) {
            let put = functions::Command::Put {
                name: name.clone(),
                spec: Spec::new(Program::Command(vec!["serve".into()]).into()),
                owner: ROOT.parse().expect("a name"),
                change: ChangeId(number),
                image: None,
                restart: false,
                if_version: None,
            };
            self.apply(vec![Command::Functions(put)]);
            let place = instances::Command::Place {
                instance: InstanceId(number),
                function: name,
                version: 1,
                by_version: false,
                tenant: None,
                node: NODE,
                cause: LaunchCause { trigger: Trigger::Queued, accounts: Vec::new() },
            };
            if number < INSTANCES as u64 {
                self.apply(vec![Command::Instances(place)]);
            }
        }
    }

    /// Creates the accounts as a node does when it loads a snapshot: ten million commands would take minutes.
    fn accounts(&mut self) {
        let invoke = Actions::from(BTreeSet::from([Action::Invoke]));
        let pattern = |name: &FunctionName| name.as_str().parse::<Pattern>().expect("a pattern");
        let grants = self.functions.iter().map(|name| (pattern(name), invoke)).collect();
        let root = self.state.accounts.get(ROOT).expect("it exists");
        let user = Account { role: Role::User, keys: OrdMap::new(), grants, ..Account::clone(root) };
        let mut by_name = BTreeMap::from([(ROOT.parse().expect("a name"), Account::clone(root))]);
        let mut key_owners = BTreeMap::from([(KeyId(1), ROOT.parse().expect("a name"))]);
        for (number, name) in (2..).zip(self.accounts.clone()) {
            let id = KeyId(number);
            let key = format_key(KeyId(number), &[7; SECRET_BYTES]);
            let hash = KeyHash::of(parse_key(&key).expect("a formatted key parses").1);
            let stored = Key {
                hash,
                created_at: NOW,
                expires_at: None,
                name: None,
                last_used_at: None,
                encrypted: None,
                maker: None,
                successor: None,
                session_of: None,
                person: None,
                scope: None,
            };
            by_name.insert(name.clone(), Account { keys: OrdMap::unit(id, stored), ..user.clone() });
            key_owners.insert(id, name.clone());
            self.keys.push(key);
        }
        let nothing = BTreeMap::<AccountName, u64>::new();
        // The fields of `Accounts`.
        let snapshot = (by_name, key_owners, &nothing, &nothing);
        let format = bincode::config::standard();
        let snapshot = bincode::serde::encode_to_vec(snapshot, format).expect("it is in memory");
        (self.state.accounts, _) =
            bincode::serde::decode_from_slice(&snapshot, format).expect("the fields of `Accounts`");
    }

    /// The first account has used all functions, and the others an equal part of the rest.
    fn usage(&mut self) {
        let each = (ROWS - FUNCTIONS) / (ACCOUNTS - 1);
        let first = (0..FUNCTIONS).map(|function| (0, function));
        let others = (1..ACCOUNTS)
            .flat_map(|account| (0..=each).map(move |function| (account, (account + function) % FUNCTIONS)));
        let all: Vec<(usize, usize)> = first.chain(others).take(ROWS).collect();
        for (batch, pairs) in (1..).zip(all.chunks(ROWS_PER_BATCH_MAX)) {
            let usage = Usage { invocations: 7, busy_ms: 1_000, memory_mb_ms: 128_000, ..Usage::default() };
            let row = |(account, function): &(usize, usize)| UsageRow {
                account: self.accounts[*account].clone(),
                function: self.functions[*function].clone(),
                instance: InstanceId(*function as u64),
                hour: NOW.hour(),
                usage: usage.clone(),
                tenant: None,
                detail: ledger::RowDetail::default(),
            };
            let rows = pairs.iter().map(row).collect();
            let node = NODE;
            let incarnation = INCARNATION;
            self.apply(vec![Command::Ledger(ledger::Command::RecordUsage {
                node,
                incarnation,
                batch,
                rows,
            })]);
        }
    }
}

/// The median time of one of `count` repetitions.
fn measure(count: usize, mut act: impl FnMut(usize)) -> Duration {
    let mut rounds: Vec<Duration> = (0..ROUNDS)
        .map(|round| {
            let began = Instant::now();
            (0..count).for_each(|at| act(round * count + at));
            began.elapsed()
        })
        .collect();
    rounds.sort();
    rounds[ROUNDS / 2] / u32::try_from(count).expect("a small number")
}

fn main() {
    let world = World::new();
    let World { state, accounts, functions, keys, .. } = &world;
    assert_eq!(state.ledger.usage().len(), ROWS);
    // Steps that are no divisors, so that the order of the names does not help.
    let authorize = |callers: usize, key: &dyn Fn(usize) -> String| {
        let asked: Vec<(String, &FunctionName)> =
            (0..CHECKS).map(|at| (key(at * 7_919 % callers), &functions[at * 611 % FUNCTIONS])).collect();
        measure(CHECKS, |at| {
            let (key, function) = &asked[at % CHECKS];
            let account = state.authenticate(black_box(key), NOW).expect("a valid key");
            assert!(state.allows(account, Action::Invoke, function));
        })
    };
    let session =
        |at: usize| state.session_key(&accounts[at], Timestamp(NOW.0 + 1_000)).expect("an authority");
    let statement = |account: &AccountName| {
        state
            .statement(account, NOW.month(), None, AccountScope::Present, NOW)
            .expect("the account has a plan")
    };
    let results = [
        ("authorization with an API key, 10 accounts call", authorize(10, &|at| keys[at].clone())),
        // Nothing is in the processor's cache.
        ("authorization with an API key, all accounts call", authorize(ACCOUNTS, &|at| keys[at].clone())),
        ("authorization between nodes, 10 accounts call", authorize(10, &session)),
        (
            "statement of an account with 100 functions",
            measure(1_000, |at| {
                black_box(statement(&accounts[1 + at * 7_919 % (ACCOUNTS - 1)]));
            }),
        ),
        (
            "statement of an account with 1,000 functions",
            measure(100, |_| drop(black_box(statement(&accounts[0])))),
        ),
        (
            "balance of a budget, 1,000 functions",
            measure(100, |_| {
                black_box(state.balance(&Subject::Caller(accounts[0].clone()), NOW));
            }),
        ),
        ("margin of all accounts", measure(1, |_| drop(black_box(state.margin(NOW.month(), NOW))))),
    ];
    println!("| {ACCOUNTS} accounts, {FUNCTIONS} functions, {ROWS} ledger rows | median of {ROUNDS} |");
    println!("|---|---|");
    for (what, took) in results {
        println!("| {what} | {took:.2?} |");
    }
    let line: Vec<String> =
        results.iter().map(|(what, took)| format!("\"{what}\": {}", took.as_nanos())).collect();
    println!("{{{}}}", line.join(", "));
}
