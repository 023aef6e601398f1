//! Counts the units that a function reports, such as tokens.
//!
//! `request` makes sure that a caller cannot keep a report from being sent, `tally` collects the reports of one response, and
//! `scanner` finds those in its body. `tokens` knows the formats of model servers. `unasked` hides a report that only the gateway
//! has asked for. `stored` recognizes a response that is read again, and `paths` remembers which paths report.

mod paths;
pub(crate) mod request;
mod scanner;
pub(crate) mod stored;
pub(crate) mod tally;
mod tokens;
pub(crate) mod unasked;

#[cfg(test)]
mod servers_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use muster_core::ids::{InstanceId, UnitName};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};

use self::request::Server;

/// This many bad reports of an instance are logged. After that, one is logged each time their number has doubled.
const COMPLAINTS_MAX: u64 = 16;

/// The units that the function of one instance declares, and where bad reports about them are logged.
#[derive(Debug)]
pub(crate) struct Units {
    names: BTreeSet<UnitName>,
    /// Whether the function uses the stdio protocol. Its responses have no content type of their own, so any may be JSON.
    is_stdio: bool,
    instance: InstanceId,
    complaints: mpsc::Sender<(InstanceId, String)>,
    complained: AtomicU64,
    /// Whether a `Server` header has said that the instance itself is llama.cpp.
    is_llama_cpp: AtomicBool,
    /// The server that has responded for each model. A proxy may have a different one for each.
    servers: Mutex<BTreeMap<String, Server>>,
    /// One permit for each byte of the requests that the gateway buffers in order to change them. They may take a quarter of
    /// the instance's memory, because each request is copied.
    pub(crate) room: Arc<Semaphore>,
    pub(crate) paths: Mutex<paths::Paths>,
}

impl Units {
    pub(crate) fn new(
        names: BTreeSet<UnitName>,
        is_stdio: bool,
        instance: InstanceId,
        memory_mb: u64,
        complaints: mpsc::Sender<(InstanceId, String)>,
    ) -> Self {
        let quarter_bytes = usize::try_from(memory_mb << 18).unwrap_or(Semaphore::MAX_PERMITS);
        let room = Arc::new(Semaphore::new(quarter_bytes));
        Units {
            names,
            is_stdio,
            instance,
            complaints,
            room,
            complained: AtomicU64::new(0),
            is_llama_cpp: AtomicBool::new(false),
            servers: Mutex::default(),
            paths: Mutex::default(),
        }
    }

    fn complain(&self, problem: &str) {
        let text = match self.complained.fetch_add(1, Relaxed) + 1 {
            ..=COMPLAINTS_MAX => format!("bad usage report: {problem}"),
            count if count.is_power_of_two() => {
                format!("{count} bad usage reports so far, the last: {problem}")
            }
            _ => return,
        };
        let _is_full = self.complaints.try_send((self.instance, text));
    }
}

fn hash(text: &str) -> u128 {
    u128::from_le_bytes(*blake3::hash(text.as_bytes()).as_bytes().first_chunk().expect("it has 32 bytes"))
}

#[cfg(test)]
fn for_test(names: &[&str]) -> (Arc<Units>, mpsc::Receiver<(InstanceId, String)>) {
    let (complaints, received) = mpsc::channel(64);
    let names = names.iter().map(|name| name.parse().unwrap()).collect();
    (Units::new(names, false, InstanceId(1), 128, complaints).into(), received)
}
