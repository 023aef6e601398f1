//! The operations of clients, and checks of what their responses guarantee.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_api::InvocationState;
use muster_chaos::chaos::rng::Rng;
use muster_core::accounts::{self, KeyHash, Role};
use muster_core::functions::{self, KeepAlive, Payer, Program, ScalingPolicy, Spec, UsageDurability};
use muster_core::ids::{AccountName, ChangeId, FunctionName, InstanceId, KeyId};
use muster_core::ledger::{Usage, UsageRow};
use muster_core::units::Millis;
use muster_core::{ClusterState, Command, CommandResult, Reply};
use muster_gateway::Meter;
use muster_net::tasks::Retry;
use muster_node::services::Services;
use parking_lot::{Mutex, MutexGuard};

use crate::admin::{self, RULED, Rights};
use crate::background::{self, Background};
use crate::host::Host;
use crate::invocation::request;
use crate::trace::Trace;

pub const FUNCTIONS: u64 = 4;
/// The function whose responses wait until their usage is durable.
const DURABLE: u64 = 3;
/// A function that the random operations neither change nor keep busy.
pub(crate) const WITNESS: u64 = FUNCTIONS + 1;
pub const OWNER: &str = "owner";
/// Almost the maximum size of a spec.
const LARGE_TEXT_BYTES: usize = 23_000;

/// Everything that responses have guaranteed. Clones share it.
#[derive(Clone, Debug)]
pub struct History(Arc<Mutex<ClientGuarantees>>);

#[derive(Debug, Default)]
struct ClientGuarantees {
    /// The names of accounts, and whether their creation was acknowledged.
    accounts: BTreeMap<String, bool>,
    /// Keys whose revocation was acknowledged.
    revoked: BTreeSet<KeyId>,
    /// Revoked keys that no node may accept any more.
    withdrawn: BTreeSet<KeyId>,
    /// Keys that certainly exist: their creation was acknowledged, and no revocation has begun.
    keys: BTreeSet<KeyId>,
    /// The newest version of each function in a response.
    versions: BTreeMap<String, u64>,
    /// An index that a node had applied when an operation ended. Later reads must include it.
    floor: u64,
    /// Guarantees from responses of the admin API.
    rights: Rights,
    background: Background,
    recorded: u64,
    acknowledged: u64,
    /// Whether clocks are accurate enough for leases.
    keeps_time: bool,
    figures: Figures,
    violation: Option<String>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    pub begun: u64,
    pub writes: u64,
    pub reads: u64,
    pub usage: u64,
    pub withdrawn: u64,
    /// Invocations that succeeded, and those that failed.
    pub served: u64,
    pub unserved: u64,
    /// Invocations that were served on another node than they entered.
    pub forwarded: u64,
    /// Requests with the keys of deleted admins.
    revoked_uses: u64,
    /// Acknowledged calls in the background.
    calls: u64,
}

/// The least that a read must include.
struct ReadLowerBound {
    index: u64,
    accounts: BTreeSet<String>,
    revoked: BTreeSet<KeyId>,
    versions: BTreeMap<String, u64>,
}

impl History {
    /// `keeps_time`: whether clocks are accurate enough for leases.
    pub fn new(keeps_time: bool) -> History {
        History(Arc::new(Mutex::new(ClientGuarantees { keeps_time, ..ClientGuarantees::default() })))
    }

    pub(crate) fn rights<T>(&self, with: impl FnOnce(&mut Rights) -> T) -> T {
        with(&mut self.lock().rights)
    }

    pub(crate) fn background<T>(&self, with: impl FnOnce(&mut Background) -> T) -> T {
        with(&mut self.lock().background)
    }

    pub(crate) fn called(&self) {
        self.lock().figures.calls += 1;
    }

    /// The revocation of a permission was acknowledged.
    pub(crate) fn withdrew(&self) {
        self.lock().figures.withdrawn += 1;
    }

    pub(crate) fn count_revoked_use(&self) {
        self.lock().figures.revoked_uses += 1;
    }

    /// Records that a revoked permission was accepted, which is a violation if clocks are accurate.
    pub(crate) fn wrong_decision(&self, what: String) {
        let mut guarantees = self.lock();
        if guarantees.keeps_time {
            guarantees.violation.get_or_insert(what);
        }
    }

    pub fn figures(&self) -> Figures {
        self.lock().figures
    }

    pub fn violation(&self) -> Option<String> {
        self.lock().violation.clone()
    }

    fn lock(&self) -> MutexGuard<'_, ClientGuarantees> {
        self.0.lock()
    }

    fn floor(&self) -> ReadLowerBound {
        let guarantees = self.lock();
        let made = guarantees.accounts.iter().filter(|(_, made)| **made);
        ReadLowerBound {
            index: guarantees.floor,
            accounts: made.map(|(name, _)| name.clone()).collect(),
            revoked: guarantees.revoked.clone(),
            versions: guarantees.versions.clone(),
        }
    }

    /// Checks that a node with this state accepts no revoked permission.
    ///
    /// # Errors
    /// With the key or grant.
    pub fn check_admission(&self, node: u64, state: &ClusterState) -> Result<(), String> {
        let guarantees = self.lock();
        if !guarantees.keeps_time {
            return Ok(());
        }
        if let Some(pattern) = guarantees.rights.stale_grant(state) {
            return Err(format!("node {node} admits by the revoked grant for {pattern}"));
        }
        let owner = state.accounts.get(OWNER);
        let key =
            owner.and_then(|owner| guarantees.withdrawn.iter().find(|key| owner.keys.contains_key(*key)));
        key.map_or(Ok(()), |key| Err(format!("node {node} admits the revoked key {key}")))
    }

    pub(crate) fn violated(&self, what: String) {
        self.lock().violation.get_or_insert(what);
    }

    /// Checks the final state against all guarantees.
    ///
    /// # Errors
    /// With the violated guarantee.
    pub fn check_final(&self, state: &ClusterState) -> Result<(), String> {
        self.floor().check(state)?;
        let guarantees = self.lock();
        for (name, _) in state.accounts.iter().filter(|(name, _)| name.as_str().starts_with('a')) {
            if !guarantees.accounts.contains_key(name.as_str()) {
                return Err(format!("account {name} was never created"));
            }
        }
        let owner = state.accounts.get(OWNER).ok_or("the owner's account is gone")?;
        if let Some(pattern) = guarantees.rights.lost_grant(state) {
            return Err(format!("the acknowledged grant for {pattern} is gone"));
        }
        if let Some(key) = guarantees.keys.iter().find(|key| !owner.keys.contains_key(*key)) {
            return Err(format!("the acknowledged key {key} is gone"));
        }
        guarantees.background.check(state)?;
        let hours = state.ledger.usage().values().map(|usage| usage.invocations);
        let rollups = state.ledger.rollups().days().values().chain(state.ledger.rollups().months().values());
        let counted: u64 = hours.chain(rollups.map(|sums| sums.usage.invocations)).sum();
        if counted < guarantees.acknowledged || counted > guarantees.recorded {
            let ClientGuarantees { acknowledged, recorded, .. } = &*guarantees;
            return Err(format!(
                "{counted} invocations in the ledger, {acknowledged} acknowledged, {recorded} made"
            ));
        }
        Ok(())
    }
}

impl ReadLowerBound {
    fn check(&self, state: &ClusterState) -> Result<(), String> {
        if let Some(name) = self.accounts.iter().find(|name| state.accounts.get(name).is_none()) {
            return Err(format!("the acknowledged account {name} is not there"));
        }
        let holder = state.accounts.get(OWNER);
        let key = holder.and_then(|owner| self.revoked.iter().find(|key| owner.keys.contains_key(*key)));
        if let Some(key) = key {
            return Err(format!("the revoked key {key} is there"));
        }
        for (name, version) in &self.versions {
            let found = state.functions.get(name).map_or(0, |function| function.current().number);
            if found < *version {
                return Err(format!("{name} is at version {found}, and {version} was acknowledged"));
            }
        }
        Ok(())
    }
}

/// Chooses and starts operations.
#[derive(Debug)]
pub struct Workload {
    rng: Rng,
    history: History,
    trace: Trace,
    begun: u64,
}

impl Workload {
    pub fn new(seed: u64, history: History, trace: Trace) -> Workload {
        Workload { rng: Rng::new(seed, 2), history, trace, begun: 0 }
    }

    /// What must exist before the other operations.
    pub fn prepare() -> Vec<Command> {
        let owner = Command::Accounts(accounts::Command::Create { name: account(OWNER), role: Role::Admin });
        let mut commands = vec![owner];
        commands
            .extend((0..FUNCTIONS).map(|number| put(&format!("f{number}"), number, number, number % 3, 0)));
        commands.push(put(RULED, FUNCTIONS, FUNCTIONS, 0, 0));
        commands.push(background::function());
        commands
    }

    /// Starts one operation through a node.
    pub fn step(&mut self, host: &Host) {
        let Some(services) = host.services().cloned() else { return };
        self.begun += 1;
        let number = self.begun;
        self.history.lock().figures.begun += 1;
        let history = self.history.clone();
        let trace = self.trace.clone();
        let function = self.rng.below(FUNCTIONS);
        match self.rng.below(20) {
            18.. => background::step(host, services, &history, &mut self.rng, number),
            14..18 => {
                let work_ms = *self.rng.pick(&[1, 20, 200, 3_000]);
                host.spawn(async move {
                    call(services, history, function, work_ms).await;
                });
            }
            10..14 => admin::step(host, services, &history, &mut self.rng, number),
            0 | 1 => {
                let name = format!("a{number}");
                history.lock().accounts.insert(name.clone(), false);
                host.spawn(create(services, history, trace, name));
            }
            2 => {
                let name = format!("f{function}");
                let text_bytes = *self.rng.pick(&[0, 0, LARGE_TEXT_BYTES]);
                let mut command = put(&name, function, number + 1_000, self.rng.below(4), text_bytes);
                let sleep_after = *self.rng.pick(&[None, Some(0), Some(0), Some(500)]);
                if let Command::Functions(functions::Command::Put { spec, .. }) = &mut command
                    && services.consensus.version() == muster_core::version::SUPPORTED.newest
                {
                    spec.scaling.sleep_after = sleep_after.map(|millis| KeepAlive::Fixed(Millis(millis)));
                }
                host.spawn(change(services, history, trace, function, command));
            }
            3 => {
                let key = KeyId(number);
                host.spawn(make_key(services, history, key));
            }
            4 => {
                let key = history.lock().keys.pop_first();
                if let Some(key) = key {
                    host.spawn(revoke_key(services, history, key));
                }
            }
            5 | 6 => host.spawn(read(services, history, trace)),
            _ => {
                let durability = *self.rng.pick(&[
                    UsageDurability::Interval,
                    UsageDurability::Acknowledged,
                    UsageDurability::Replicated,
                ]);
                let busy_ms = self.rng.between(1, 500);
                host.spawn(invoke(services, history, function, busy_ms, durability));
            }
        }
    }
}

/// Writes and reads through a node until both work.
pub async fn prove_alive(services: Services, history: History, trace: Trace, name: String) {
    // A node that is still catching up refuses at once.
    services.consensus.reach_floor().await;
    history.lock().accounts.insert(name.clone(), false);
    create(services.clone(), history.clone(), trace.clone(), name.clone()).await;
    if !history.lock().accounts[&name] {
        // If the outcome of a proposal is unknown, it is not repeated; the next attempt uses another name.
        return Box::pin(prove_alive(services, history, trace, format!("{name}x"))).await;
    }
    while services.consensus.linearize().await.is_err() {}
    read(services, history, trace).await;
}

/// Creates the function [`WITNESS`], with two instances.
pub(crate) fn witness() -> Command {
    put(&format!("f{WITNESS}"), WITNESS, WITNESS, 2, 0)
}

/// A function with one instance, which computes for `cpu_ms` before it is ready, and may take three times as long.
pub(crate) fn expensive(name: &str, cpu_ms: u64) -> Command {
    let mut command = put(name, 0, 0, 1, 0);
    if let Command::Functions(functions::Command::Put { spec, .. }) = &mut command {
        spec.env.insert(crate::containers::LOAD_CPU_MS.into(), cpu_ms.to_string());
        spec.cpu_millis = 1_000;
        spec.startup_timeout = Millis(3 * cpu_ms);
    }
    command
}

/// Returns once an entry of several packets is committed through this node. Its command is refused, so it changes nothing.
pub(crate) async fn write_large(services: Services) {
    let mut command = put("never", 0, 0, 0, LARGE_TEXT_BYTES / 4);
    if let Command::Functions(functions::Command::Put { if_version, .. }) = &mut command {
        *if_version = Some(u64::MAX);
    }
    Retry::every(Duration::from_millis(100))
        .until_ok(|| services.consensus.propose(command.clone()), drop)
        .await
        .expect_err("the function has no such version");
}

async fn create(services: Services, history: History, trace: Trace, name: String) {
    let command = Command::Accounts(accounts::Command::Create { name: account(&name), role: Role::User });
    let answer = services.consensus.propose(command).await;
    let index = services.consensus.state().applied_index();
    trace.note(&[1, index, u64::from(answer.is_ok())]);
    match answer {
        Ok(Ok(_)) => {
            history.lock().accounts.insert(name, true);
            acknowledged(&history, index);
        }
        Ok(Err(rejection)) => history.violated(format!("account {name} was refused: {rejection}")),
        Err(_) => {}
    }
}

fn acknowledged(history: &History, index: u64) {
    let mut guarantees = history.lock();
    guarantees.floor = guarantees.floor.max(index);
    guarantees.figures.writes += 1;
}

async fn change(services: Services, history: History, trace: Trace, function: u64, command: Command) {
    let answer: Result<CommandResult, _> = services.consensus.propose(command).await;
    let index = services.consensus.state().applied_index();
    trace.note(&[2, index, u64::from(answer.is_ok())]);
    if let Ok(Ok(Reply::Put { version, .. })) = answer {
        acknowledged(&history, index);
        let mut guarantees = history.lock();
        let known = guarantees.versions.entry(format!("f{function}")).or_default();
        *known = version.max(*known);
    }
}

async fn make_key(services: Services, history: History, id: KeyId) {
    let hash = KeyHash::of("a simulated secret");
    let command = accounts::Command::CreateKey {
        account: account(OWNER),
        id,
        hash,
        expires_at: None,
        name: None,
        encrypted: None,
        person: None,
        scope: None,
    };
    if let Ok(Ok(_)) = services.consensus.propose(Command::Accounts(command)).await {
        history.lock().keys.insert(id);
        acknowledged(&history, services.consensus.state().applied_index());
    }
}

async fn revoke_key(services: Services, history: History, id: KeyId) {
    let command = accounts::Command::RevokeKey { account: account(OWNER), id };
    if let Ok(Ok(_)) = services.consensus.propose(Command::Accounts(command)).await {
        history.lock().revoked.insert(id);
        acknowledged(&history, services.consensus.state().applied_index());
        // As the admin API does before it answers.
        services.consensus.wait_for_revocations().await;
        let mut guarantees = history.lock();
        guarantees.withdrawn.insert(id);
        guarantees.figures.withdrawn += 1;
    }
}

async fn read(services: Services, history: History, trace: Trace) {
    let floor = history.floor();
    if services.consensus.linearize().await.is_err() {
        return;
    }
    let published = services.consensus.state();
    let index = published.applied_index();
    trace.note(&[5, index]);
    let node = services.consensus.node();
    if index < floor.index {
        history.violated(format!("a read through node {node} saw index {index} after {}", floor.index));
    }
    if let Err(what) = floor.check(&published.state) {
        history.violated(format!("a read through node {node} at index {index}: {what}"));
    }
    let mut guarantees = history.lock();
    guarantees.floor = guarantees.floor.max(index);
    guarantees.figures.reads += 1;
}

/// An invocation through this node. Returns whether it succeeded.
pub async fn call(services: Services, history: History, function: u64, work_ms: u64) -> bool {
    // Counted first, because this task may end with the node's process.
    history.lock().recorded += 1;
    let response = request(&format!("f{function}?work_ms={work_ms}")).send(&services).await;
    let mut guarantees = history.lock();
    let is_served = response.status == 200;
    if is_served {
        guarantees.acknowledged += u64::from(function == DURABLE);
        guarantees.figures.served += 1;
        guarantees.figures.forwarded += u64::from(response.host != Some(services.consensus.node().0));
    } else {
        guarantees.recorded -= u64::from(response.state() == Some(InvocationState::NotStarted));
        guarantees.figures.unserved += 1;
    }
    is_served
}

/// Records the usage of one invocation on this node.
async fn invoke(
    services: Services,
    history: History,
    function: u64,
    busy_ms: u64,
    durability: UsageDurability,
) {
    let state = services.consensus.state();
    let name = format!("f{function}");
    let mut here =
        state.state.instances.of_function(&name).filter(|(_, i)| i.node == services.consensus.node());
    let instance = here.next().map_or(InstanceId(1), |(id, _)| id);
    let row = UsageRow {
        account: account(OWNER),
        function: FunctionName::new(&name).expect("a valid name"),
        instance,
        hour: muster_consensus::now().hour(),
        usage: Usage { invocations: 1, busy_ms, ..Usage::default() },
        tenant: None,
        detail: muster_core::ledger::RowDetail::default(),
    };
    history.lock().recorded += 1;
    if let Some(durable) = services.meter().record(row, durability)
        && durable.await.is_ok()
    {
        let mut guarantees = history.lock();
        guarantees.acknowledged += 1;
        guarantees.figures.usage += 1;
    }
}

pub(crate) fn account(name: &str) -> AccountName {
    AccountName::new(name).expect("a valid name")
}

fn put(name: &str, function: u64, change: u64, min: u64, text_bytes: usize) -> Command {
    let spec = Spec {
        env: BTreeMap::from([("CHANGE".into(), change.to_string()), ("TEXT".into(), "x".repeat(text_bytes))]),
        port: 80,
        memory_mb: 64,
        cpu_millis: 100,
        concurrency: 1,
        timeout: Millis::from_secs(10),
        startup_timeout: Millis::from_secs(10),
        scaling: ScalingPolicy {
            min: u32::try_from(min).expect("a few"),
            max: 4,
            window: Millis::from_secs(2),
            keep_alive: KeepAlive::Fixed(Millis::from_secs(5)),
            ..ScalingPolicy::default()
        },
        max_waiting: 10,
        usage_durability: if function == DURABLE {
            UsageDurability::Acknowledged
        } else {
            UsageDurability::Interval
        },
        payer: if function.is_multiple_of(2) { Payer::Owner } else { Payer::Callers },
        ..Spec::new(Program::Image("simulated".into()).into())
    };
    let name = FunctionName::new(name).expect("a valid name");
    let change = ChangeId(change + 1);
    Command::Functions(functions::Command::Put {
        name,
        spec,
        owner: account(OWNER),
        change,
        image: None,
        restart: false,
        if_version: None,
    })
}
