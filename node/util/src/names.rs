//! The addresses of nodes that are configured by name (ADR 105).
//!
//! A lookup can take much longer than a connection may, so it runs on a thread of its own and outlives its caller. Its result
//! stays in use until another lookup succeeds.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use muster_files::{atomic, text};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// The least time between two lookups of one name. A dead node is dialled many times a second.
const PAUSE: Duration = Duration::from_secs(2);
/// Two names for each node of a large cluster. Beyond this, the one that was looked up longest ago is forgotten.
const NAMES_MAX: usize = 4096;

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;
type Saved = BTreeMap<String, Vec<SocketAddr>>;

pub struct Names {
    lookup: Box<Lookup>,
    pause: Duration,
    known: Mutex<BTreeMap<String, watch::Sender<Known>>>,
    /// Locked while the file is written.
    file: Mutex<Option<(PathBuf, Saved)>>,
}

#[derive(Default)]
struct Known {
    addresses: Vec<SocketAddr>,
    /// Of the last lookup.
    error: Option<String>,
    ended: Option<Instant>,
    is_pending: bool,
}

/// The cache in front of the system's resolver.
pub fn system() -> &'static Arc<Names> {
    static SYSTEM: LazyLock<Arc<Names>> =
        LazyLock::new(|| Names::new(Box::new(|name| Ok(name.to_socket_addrs()?.collect())), PAUSE));
    &SYSTEM
}

impl Names {
    fn new(lookup: Box<Lookup>, pause: Duration) -> Arc<Self> {
        Arc::new(Names { lookup, pause, known: Mutex::default(), file: Mutex::default() })
    }

    /// Reads the addresses that an earlier run found, and saves new ones, so that a node can start without a name server.
    /// The file is only a cache, and is ignored if it cannot be read.
    pub fn remember_in(&self, path: PathBuf) {
        let saved: Saved =
            text::read(&path).ok().and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
        for (name, addresses) in &saved {
            self.entry(name).send_modify(|known| {
                if known.addresses.is_empty() {
                    known.addresses.clone_from(addresses);
                }
            });
        }
        *self.file.lock() = Some((path, saved));
        self.save();
    }

    /// The addresses of `host:port`. If some are known, waits at most `patience` for newer ones.
    ///
    /// # Errors
    /// If no lookup of the name has ever succeeded.
    pub async fn resolve(self: &Arc<Self>, name: &str, patience: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let entry = self.entry(name);
        self.look_up_if_due(name, &entry);
        let is_new = entry.borrow().addresses.is_empty();
        let ended = async { entry.subscribe().wait_for(|known| !known.is_pending).await.is_ok() };
        if is_new {
            ended.await;
        } else if !patience.is_zero() {
            let _still_pending = timeout(patience, ended).await;
        }
        let known = entry.borrow();
        if known.addresses.is_empty() {
            let why = known.error.as_deref().unwrap_or("it has no address");
            return Err(io::Error::other(format!("cannot resolve {name}: {why}")));
        }
        Ok(known.addresses.clone())
    }

    fn entry(&self, name: &str) -> watch::Sender<Known> {
        let mut known = self.known.lock();
        if known.len() >= NAMES_MAX && !known.contains_key(name) {
            let oldest =
                known.iter().min_by_key(|(_, entry)| entry.borrow().ended).map(|(name, _)| name.clone());
            known.remove(&oldest.expect("the map is not empty"));
        }
        known.entry(name.to_owned()).or_default().clone()
    }

    fn look_up_if_due(self: &Arc<Self>, name: &str, entry: &watch::Sender<Known>) {
        let is_due = entry.send_if_modified(|known| {
            let is_due = !known.is_pending && known.ended.is_none_or(|at| at.elapsed() >= self.pause);
            known.is_pending |= is_due;
            is_due
        });
        if !is_due {
            return;
        }
        let names = Arc::clone(self);
        let asked = name.to_owned();
        let result = entry.clone();
        // Not the runtime's blocking pool, for which a stopping node would wait.
        let started = std::thread::Builder::new().name("lookup".into()).spawn(move || {
            let found = (names.lookup)(&asked);
            result.send_modify(|known| known.update(&asked, found));
            names.save();
        });
        if let Err(error) = started {
            entry.send_modify(|known| known.update(name, Err(error)));
        }
    }

    fn save(&self) {
        // Threads must not pile up behind a frozen disk. The next lookup saves what this one found.
        let Some(mut file) = self.file.try_lock_for(PAUSE) else { return };
        let Some((path, saved)) = &mut *file else { return };
        let addresses = |(name, entry): (&String, &watch::Sender<Known>)| {
            // Name servers rotate their records, which is no reason to write.
            let mut addresses = entry.borrow().addresses.clone();
            addresses.sort_unstable();
            (!addresses.is_empty()).then(|| (name.clone(), addresses))
        };
        let current: Saved = self.known.lock().iter().filter_map(addresses).collect();
        if current != *saved {
            match atomic::write(path, &serde_json::to_vec(&current).expect("plain data"), atomic::PRIVATE) {
                Ok(()) => *saved = current,
                Err(error) => tracing::debug!(%error, "cannot save the addresses of the nodes"),
            }
        }
    }
}

impl std::fmt::Debug for Names {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Names").finish_non_exhaustive()
    }
}

impl Known {
    fn update(&mut self, name: &str, found: io::Result<Vec<SocketAddr>>) {
        self.is_pending = false;
        self.ended = Some(Instant::now());
        match found {
            Ok(addresses) => (self.addresses, self.error) = (addresses, None),
            Err(error) => {
                if self.error.replace(error.to_string()).is_none() {
                    tracing::warn!(name, %error, still_using = ?self.addresses, "cannot resolve the name of a node");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
