//! Writes the data directories of a cluster with many functions and ledger rows. The real state machine applies real commands
//! and saves a snapshot, but the log stays empty. Prints one line of JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Parser;
use muster_consensus::{Machine, Member, TypeConfig, Versions};
use muster_core::accounts::{self, Action, KeyHash, Pattern, Role, SECRET_BYTES};
use muster_core::functions::{self, Program, Spec};
use muster_core::ids::{
    AccountName, ChangeId, ClusterId, FunctionName, Incarnation, InstanceId, KeyId, NodeId, StoreId,
};
use muster_core::ledger::{self, ROWS_PER_BATCH_MAX, Usage, UsageRow};
use muster_core::units::Hour;
use muster_core::{Applied, ClusterState, Command, Entry, ProposalId};
use muster_storage::{Options, Store};
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{CommittedLeaderId, EntryPayload, LogId, Membership, RaftSnapshotBuilder, Vote};

/// The number of accounts that own the functions.
const ACCOUNTS: u64 = 1_000;
/// 2026-01-01T00Z, in hours.
const FIRST_HOUR: u32 = 490_896;
const FIRST_NODE: NodeId = NodeId(1);
/// The node's first start gets the next number, so its proposals are not taken for repetitions.
const INCARNATION: Incarnation = Incarnation(1);
const STORE: StoreId = StoreId(1);

type LogEntry = openraft::Entry<TypeConfig>;

#[derive(Debug, Parser)]
struct Arguments {
    /// The folder for `node1/`, `node2/`, … and `root.key`.
    #[arg(long)]
    dir: PathBuf,
    /// The addresses of each node as `http,peer`, ordered by id.
    #[arg(long = "member", required = true)]
    members: Vec<String>,
    #[arg(long, default_value_t = 10_000)]
    functions: u64,
    #[arg(long, default_value_t = 1_000_000)]
    rows: u64,
    /// Further accounts, each with one key and one grant.
    #[arg(long, default_value_t = 0)]
    users: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let mut history = History::new(members(&arguments.members)?);
    let key = history.bootstrap()?;
    history.functions(arguments.functions)?;
    history.users(arguments.users)?;
    history.usage(arguments.functions, arguments.rows)?;
    let mut snapshot_bytes = 0;
    for number in (1..).take(arguments.members.len()) {
        snapshot_bytes = save(&arguments.dir, NodeId(number), &history.log).await?;
    }
    std::fs::write(arguments.dir.join("root.key"), format!("{key}\n"))?;
    let report = serde_json::json!({
        "functions": history.state.functions.len(),
        "ledger_rows": history.state.ledger.usage().len(),
        "snapshot_bytes": snapshot_bytes,
    });
    println!("{report}");
    Ok(())
}

fn members(texts: &[String]) -> anyhow::Result<BTreeMap<NodeId, Member>> {
    let member = |(id, text): (u64, &String)| {
        let (http, peer) = text.split_once(',').context("`--member` is `http,peer`")?;
        Ok((NodeId(id), Member { http: http.to_owned(), peer: peer.to_owned() }))
    };
    (1..).zip(texts).map(member).collect()
}

/// Writes one node's directory: its identity, a snapshot of `entries`, and a log that begins after them. Returns the size of
/// the snapshot in bytes.
async fn save(dir: &Path, node: NodeId, entries: &[LogEntry]) -> anyhow::Result<u64> {
    let store = Store::open(&dir.join(format!("node{node}")), Options::default())?;
    store.claim_node(node, STORE)?;
    ensure!(store.begin_incarnation()? == INCARNATION, "{} is not empty", dir.display());
    let mut machine = Machine::open(node, INCARNATION, store.snapshots(), Versions::of_release()).await?;
    machine.apply(entries.iter().cloned()).await?;
    machine.get_snapshot_builder().await.build_snapshot().await?;
    let mut log = store.log::<TypeConfig>()?;
    let last = entries.last().context("there are no entries")?.log_id;
    log.save_vote(&Vote::new(last.leader_id.term, FIRST_NODE)).await?;
    log.purge(last).await?;
    log.save_committed(Some(last)).await?;
    let bytes = store.snapshots().current().context("the snapshot was not saved")?.bytes();
    store.close();
    Ok(bytes)
}

fn log_id(index: u64) -> LogId<NodeId> {
    LogId::new(CommittedLeaderId::new(1, FIRST_NODE), index)
}

/// Log entries, and the state that results from them.
struct History {
    log: Vec<LogEntry>,
    state: ClusterState,
}

impl History {
    fn new(members: BTreeMap<NodeId, Member>) -> Self {
        let voters: BTreeSet<NodeId> = members.keys().copied().collect();
        let payload = EntryPayload::Membership(Membership::new(vec![voters], members));
        History { log: vec![LogEntry { log_id: log_id(0), payload }], state: ClusterState::default() }
    }

    fn apply(&mut self, commands: Vec<Command>) -> anyhow::Result<()> {
        let sequence = self.log.len() as u64;
        let proposal = ProposalId { node: FIRST_NODE, incarnation: INCARNATION, sequence };
        let entry = Entry { at: Hour(FIRST_HOUR).start(), proposal, commands: commands.into() };
        let Applied::Results(answers) = self.state.apply(&entry) else {
            anyhow::bail!("an entry was taken for a repetition");
        };
        for answer in answers {
            answer?;
        }
        self.log.push(LogEntry { log_id: log_id(sequence), payload: EntryPayload::Normal(entry) });
        Ok(())
    }

    /// Returns the root key.
    fn bootstrap(&mut self) -> anyhow::Result<String> {
        let mut secret = [0; SECRET_BYTES];
        getrandom::fill(&mut secret)?;
        let text = accounts::format_key(KeyId(1), &secret);
        let (key, secret) = accounts::parse_key(&text).context("a formatted key parses")?;
        let cluster = ClusterId(getrandom::u64()?);
        self.apply(vec![Command::Bootstrap { cluster, key, hash: KeyHash::of(secret) }])?;
        Ok(text)
    }

    fn functions(&mut self, count: u64) -> anyhow::Result<()> {
        for number in 0..ACCOUNTS {
            let command = accounts::Command::Create { name: account(number)?, role: Role::User };
            self.apply(vec![Command::Accounts(command)])?;
        }
        for number in 0..count {
            let name = function(number)?;
            let owner = account(number)?;
            let command = functions::Command::Put {
                name,
                spec: spec(),
                owner,
                change: ChangeId(number),
                image: None,
                restart: false,
                if_version: None,
            };
            self.apply(vec![Command::Functions(command)])?;
        }
        Ok(())
    }

    fn users(&mut self, count: u64) -> anyhow::Result<()> {
        for number in 0..count {
            let account = AccountName::new(&format!("user-{number:05}"))?;
            let create = accounts::Command::Create { name: account.clone(), role: Role::User };
            let key = accounts::Command::CreateKey {
                account: account.clone(),
                id: KeyId(getrandom::u64()?),
                hash: KeyHash::of(&number.to_string()),
                expires_at: None,
                name: None,
                encrypted: None,
                person: None,
                scope: None,
            };
            let pattern = Pattern::new(function(number)?.as_str())?;
            let grant = accounts::Command::Grant { account, pattern, actions: [Action::Invoke].into() };
            self.apply([create, key, grant].map(Command::Accounts).into())?;
        }
        Ok(())
    }

    /// Row `n` belongs to function `n % functions`. Each round of functions is one hour later.
    fn usage(&mut self, functions: u64, rows: u64) -> anyhow::Result<()> {
        let mut pending = Vec::with_capacity(ROWS_PER_BATCH_MAX);
        let mut batch = 0;
        for number in 0..rows {
            let hour = Hour(FIRST_HOUR + u32::try_from(number / functions)?);
            let usage = Usage {
                invocations: 1_000 + number,
                failures: number % 3,
                errors: 0,
                cold_starts: number % 5,
                busy_ms: 75 * (1_000 + number),
                memory_mb_ms: 128 * 75 * (1_000 + number),
                request_bytes: 500 * number,
                response_bytes: 700 * number,
                ..Usage::default()
            };
            let of = number % functions;
            let account = account(of)?;
            let function = function(of)?;
            pending.push(UsageRow {
                account,
                function,
                instance: InstanceId(of),
                hour,
                usage,
                tenant: None,
                detail: ledger::RowDetail::default(),
            });
            if pending.len() == ROWS_PER_BATCH_MAX || number + 1 == rows {
                batch += 1;
                let rows = std::mem::take(&mut pending);
                let command =
                    ledger::Command::RecordUsage { node: FIRST_NODE, incarnation: INCARNATION, batch, rows };
                self.apply(vec![Command::Ledger(command)])?;
            }
        }
        Ok(())
    }
}

fn account(number: u64) -> anyhow::Result<AccountName> {
    Ok(AccountName::new(&format!("account-{:04}", number % ACCOUNTS))?)
}

fn function(number: u64) -> anyhow::Result<FunctionName> {
    Ok(FunctionName::new(&format!("function-{number:05}"))?)
}

fn spec() -> Spec {
    Spec {
        env: BTreeMap::from([("MODE".to_owned(), "echo".to_owned())]),
        cpu_millis: 100,
        ..Spec::new(Program::Command(vec!["/usr/local/bin/function".to_owned()]).into())
    }
}
