//! The accounts and functions that a run creates before it starts.

use anyhow::{Context, Result};
use muster_api::{CatchUp, FunctionSpec, Overlap, Payer, Queue, Retry, Scaling, Schedule, UsageDurability};

use super::execution_log::ExecutionLog;
use super::job_log::JobLog;
use crate::functions;

/// Accounts whose keys and grants never change, so that their usage can be checked.
pub const ACCOUNTS: [&str; 2] = ["user-a", "user-b"];
/// Owns [`HOG`] and [`MODEST`], and may have [`INSTANCES_MAX`] instances. An admin, because they are binaries of the host.
pub const TENANT: &str = "tenant";

pub const ACKNOWLEDGED: &str = "acknowledged";
pub const REPLICATED: &str = "replicated";
pub const INTERVAL: &str = "interval";
/// Has a short keep-alive, so that most of its invocations are cold starts.
pub const COLD: &str = "cold";
pub const IDEMPOTENT: &str = "idempotent";
/// Sleeps as soon as it is idle, so that most of its invocations wake it.
pub const DROWSY: &str = "drowsy";
/// Is sometimes asked to exit or hang.
pub const FRAGILE: &str = "fragile";
pub const CRASH: &str = "crash";
pub const NONSENSE: &str = "nonsense";
pub const TRUNCATE: &str = "truncate";
/// Has `serve_without_quorum` and an instance on each node. One worker per node invokes it.
pub const OUTLIVING: &str = "outliving";

// Called in the background.
/// Is called until it has answered, whatever fails meanwhile.
pub const BACKGROUND: &str = "background";
/// Always fails, so that its calls become dead letters.
pub const DOOMED: &str = "doomed";
/// Called only by its schedule.
pub const SCHEDULED: &str = "scheduled";
pub const SCHEDULE: &str = "tick";
pub const SCHEDULE_PERIOD_MS: i64 = 1_000;
/// Gets long jobs with ordering keys.
pub const LONG: &str = "long";
/// Gets jobs that crash their instance, and healthy ones.
pub const POISONED: &str = "poisoned";

// Invoked only by faults.
/// Invoked by many clients at once while it has no instances.
pub const HERD: &str = "herd";
/// Invoked by clients that are slow or disconnect.
pub const CROWD: &str = "crowd";
pub const NEVER_READY: &str = "never-ready";
/// Asked to use more memory than its limit, if it has one.
pub const HUNGRY: &str = "hungry";
/// Gets more requests than it can serve.
pub const OVERLOADED: &str = "overloaded";
/// Keeps all instances busy that its owner may have.
pub const HOG: &str = "hog";
/// Invoked only while [`HOG`] leaves no room for it.
pub const MODEST: &str = "modest";

/// Has a volume. Deployed only in runs with the [workload](super::volume) for it.
pub const STATEFUL: &str = "stateful";
/// Has tenants. Deployed only in runs with the [workload](super::tenants) for them.
pub const PER_TENANT: &str = "per-tenant";

/// The most instances of each function.
pub const INSTANCES_MAX: u32 = 3;
/// With their pauses, this many attempts take longer than any fault.
const ATTEMPTS_MAX: u32 = 100;
/// The queue of [`HERD`] at each node; further requests are refused.
const HERD_WAITING_MAX: u32 = 50;
/// How long a request to [`OVERLOADED`] or [`HOG`] occupies the only slot of its instance.
pub const SLOT_MS: u64 = 500;
/// Short, so that an unlimited queue outgrows it within six seconds.
pub const OVERLOADED_TIMEOUT_MS: u64 = 4_000;

/// The invoked functions with their weights.
pub const INVOKED: [(u64, &str); 10] = [
    (25, ACKNOWLEDGED),
    (15, REPLICATED),
    (20, INTERVAL),
    (12, COLD),
    (8, IDEMPOTENT),
    (8, FRAGILE),
    (2, DROWSY),
    (3, CRASH),
    (3, NONSENSE),
    (3, TRUNCATE),
];

/// Functions that the workload makes fail even without a fault, so they rightly have problems.
pub const FAILING: [&str; 6] = [FRAGILE, CRASH, NONSENSE, TRUNCATE, DOOMED, POISONED];

/// Functions that get new versions during the run.
pub const REDEPLOYED: [&str; 3] = [ACKNOWLEDGED, INTERVAL, DROWSY];

/// An account whose grant one worker changes.
pub fn guest(worker: u64) -> String {
    format!("guest-{worker}")
}

/// An account whose keys one worker creates and revokes.
pub fn holder(worker: u64) -> String {
    format!("holder-{worker}")
}

/// An admin that one worker creates and deletes. Each name is used only once.
pub fn deputy(worker: u64, number: u64) -> String {
    format!("deputy-{worker}-{number}")
}

/// The label of this admin's only key.
pub fn deputy_key(worker: u64, number: u64) -> String {
    format!("admin-key-{worker}-{number}")
}

/// A function that one worker changes with these admins' keys.
pub fn ruled(worker: u64) -> String {
    format!("ruled-{worker}")
}

/// The functions to deploy. They report their executions to `executions` or `jobs`.
///
/// # Errors
/// If the recording function cannot be created.
pub fn invoked(
    executions: &ExecutionLog,
    jobs: &JobLog,
    timeout_ms: u64,
) -> Result<Vec<(&'static str, FunctionSpec)>> {
    let recording = executions.function()?;
    let faulty = |mode| executions.faulty(mode);
    let scaled = |spec: &FunctionSpec, min, keep_alive_ms: u64, durability| {
        let keep_alive_ms = keep_alive_ms.into();
        let scaling =
            Scaling { min, max: INSTANCES_MAX, window_ms: 2_000, keep_alive_ms, ..Scaling::default() };
        let startup_timeout_ms = executions.startup_timeout_ms();
        let spec = spec.clone();
        FunctionSpec {
            concurrency: 4,
            scaling,
            usage_durability: durability,
            timeout_ms,
            startup_timeout_ms,
            ..spec
        }
    };
    use UsageDurability::{Acknowledged, Interval, Replicated};
    let called = |attempts, durability| FunctionSpec {
        retry: Retry { attempts, min_wait_ms: 100, max_wait_ms: 1_000 },
        ..scaled(&faulty("echo"), 0, 5_000, durability)
    };
    let job = |attempts| FunctionSpec {
        retry: called(attempts, Interval).retry,
        ..scaled(&jobs.reporting(faulty("job")), 0, 5_000, Interval)
    };
    let tick = Schedule {
        overlap: Overlap::Allow,
        catch_up: CatchUp::One,
        ..Schedule::new(SCHEDULE, "* * * * * *")
    };
    let herd = scaled(&recording, 0, 500, Acknowledged);
    let one_slot = FunctionSpec { concurrency: 1, ..scaled(&recording, 0, 500, Acknowledged) };
    let never_ready = scaled(&faulty("never-ready"), 0, 500, Interval);
    let mut drowsy = scaled(&recording, 2, 5_000, Acknowledged);
    drowsy.scaling.sleep_after_ms = Some(0.into());
    Ok(vec![
        (DROWSY, drowsy),
        (ACKNOWLEDGED, scaled(&recording, 1, 5_000, Acknowledged)),
        (REPLICATED, scaled(&recording, 0, 5_000, Replicated)),
        (INTERVAL, scaled(&recording, 1, 5_000, Interval)),
        // Most of its instances end during the run, so their cost can be added up.
        (COLD, FunctionSpec { payer: Payer::Callers, ..scaled(&recording, 0, 500, Acknowledged) }),
        (IDEMPOTENT, FunctionSpec { idempotent: true, ..scaled(&recording, 0, 5_000, Acknowledged) }),
        (
            OUTLIVING,
            FunctionSpec {
                serve_without_quorum: true,
                ..scaled(&recording, INSTANCES_MAX, 5_000, Acknowledged)
            },
        ),
        (FRAGILE, scaled(&recording, 0, 5_000, Acknowledged)),
        (CRASH, scaled(&faulty("crash"), 0, 5_000, Interval)),
        (NONSENSE, scaled(&faulty("nonsense"), 0, 5_000, Interval)),
        (TRUNCATE, scaled(&faulty("truncate"), 0, 5_000, Interval)),
        (BACKGROUND, called(ATTEMPTS_MAX, Acknowledged)),
        (DOOMED, called(3, Interval)),
        (LONG, job(ATTEMPTS_MAX)),
        (POISONED, FunctionSpec { concurrency: 8, ..job(2) }),
        (SCHEDULED, FunctionSpec { schedules: vec![tick], ..called(ATTEMPTS_MAX, Acknowledged) }),
        (HERD, FunctionSpec { queue: Queue { max_waiting: HERD_WAITING_MAX, max_wait_ms: None }, ..herd }),
        (CROWD, scaled(&recording, 0, 2_000, Acknowledged)),
        (NEVER_READY, FunctionSpec { startup_timeout_ms: 2_000, ..never_ready }),
        (HUNGRY, scaled(&recording, 0, 2_000, Acknowledged)),
        (OVERLOADED, FunctionSpec { timeout_ms: timeout_ms.min(OVERLOADED_TIMEOUT_MS), ..one_slot.clone() }),
        (HOG, one_slot.clone()),
        (MODEST, one_slot),
    ])
}

/// The usage durability of a function; `None` if it is not deployed.
pub fn durability(function: &str) -> Option<UsageDurability> {
    match function {
        ACKNOWLEDGED | COLD | IDEMPOTENT | FRAGILE | BACKGROUND | SCHEDULED | HERD | CROWD | HUNGRY
        | OUTLIVING | DROWSY | OVERLOADED | HOG | MODEST => Some(UsageDurability::Acknowledged),
        REPLICATED => Some(UsageDurability::Replicated),
        INTERVAL | CRASH | NONSENSE | TRUNCATE | DOOMED | LONG | POISONED | NEVER_READY => {
            Some(UsageDurability::Interval)
        }
        _ => None,
    }
}

/// A spec that is only used as a register: its value is `REV`.
///
/// # Errors
/// Never: the harness only creates valid specs.
pub fn register(rev: u64) -> Result<serde_json::Value> {
    let mut spec = functions::command("/never/launched");
    spec.env.insert("REV".into(), rev.to_string());
    serde_json::to_value(spec).context("a spec is plain data")
}
