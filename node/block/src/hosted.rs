//! The node's part of an image: it sends the log to the followers, tells the server which flushes may return, and reads the
//! checkpoint for it. When this is dropped, the server keeps the image for the next node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_core::ids::{NodeId, PackageDigest};
use muster_pieces::Store;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

use crate::protocol::{Append, Epoch, Primary};
use crate::segments::{LogFiles, LogReader};
use crate::wire::{self, FromNode, FromServer, Greeting, Welcome};
use crate::{Blocks, Checkpoint, Position, helper, server};

/// Writes wait while the log is this far beyond its checkpoint. That bounds the disk of each member, and the time of a failover.
const LOG_BYTES_MAX: u64 = 512 << 20;
/// So little of the log is still in the page cache, and is read without another thread.
const FRESH_BYTES_MAX: u64 = 256 << 10;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A follower that no flush has needed gets its next records this much later, and so in fewer and larger parts.
const SPARE_PAUSE: Duration = Duration::from_millis(10);
const RACES_EVERY: u32 = 64;
/// The first reads from a large pack load only this many blocks each.
const NEAR_BLOCKS: u32 = 32;
const NEAR_LOADS_MAX: u8 = 4;
const SMALL_PACK_BYTES: u64 = 1 << 20;
/// For how long a read waits for a piece, whose nodes may be restarting.
const UNREADABLE_MAX: Duration = Duration::from_secs(30);
const UNREADABLE_PAUSE: Duration = Duration::from_millis(500);

/// What a hosted image needs of its node.
pub trait Cluster: Send + Sync + 'static {
    /// What [`take`](crate::protocol::take) returns on a follower. `None` if that refuses, fails or takes too long.
    fn append(&self, follower: NodeId, append: Append) -> impl Future<Output = Option<Position>> + Send;

    /// It is used on a thread that may block. If it keeps failing, so does the image.
    fn store(&self) -> Box<dyn Store + Send>;
}

#[derive(Clone, Debug)]
pub struct Opening {
    /// The server's working directory.
    pub server_directory: PathBuf,
    /// An absolute path. For a new epoch, it must be empty.
    pub log_directory: PathBuf,
    pub epoch: Epoch,
    /// That of the epoch.
    pub checkpoint: Arc<Checkpoint>,
}

#[derive(Debug)]
pub struct HostedImage {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    log: LogFiles,
    primary: watch::Sender<Primary>,
    /// Any of the epoch's has the blocks that were not written in it. But only the pieces of the latest one stay.
    checkpoint: watch::Sender<Arc<Checkpoint>>,
    failure: watch::Sender<Option<String>>,
    holds_writes: AtomicBool,
    server: Mutex<OwnedWriteHalf>,
}

impl HostedImage {
    /// Begins an epoch, and starts `program` as the server if none runs. The image lasts until its file is closed, so a loop device
    /// can keep it.
    ///
    /// # Errors
    /// If the server cannot be started, or cannot mount.
    pub async fn create(
        program: PathBuf,
        opening: Opening,
        cluster: impl Cluster,
    ) -> io::Result<(HostedImage, File)> {
        let mut server = server::HELPER.connect_or_start(&program, &opening.server_directory).await?;
        let greeting = Greeting::Create {
            epoch: opening.epoch.id,
            directory: opening.log_directory.clone(),
            blocks: opening.checkpoint.blocks(),
        };
        let Welcome { path, end } = greet(&mut server, &greeting).await?.map_err(io::Error::other)?;
        let path = path.ok_or_else(|| io::Error::other("the server has named no file"))?;
        let file = spawn_blocking(move || File::options().read(true).write(true).open(path)).await??;
        server.write_all(&wire::encode(&FromNode::Opened)).await?;
        Ok((HostedImage::start(server, opening, end, cluster), file))
    }

    /// Continues the epoch of an earlier process of this node, all of whose proposals must be decided. `None` if the image has
    /// ended or failed, so that the epoch must be sealed.
    ///
    /// # Errors
    /// If that is not known.
    pub async fn resume(opening: Opening, cluster: impl Cluster) -> io::Result<Option<HostedImage>> {
        let mut server = match server::HELPER.connect(&opening.server_directory).await {
            Err(error) if helper::is_absent(&error) => return Ok(None),
            connected => connected?,
        };
        let welcome = greet(&mut server, &Greeting::Resume { epoch: opening.epoch.id }).await?;
        Ok(welcome.ok().map(|welcome| HostedImage::start(server, opening, welcome.end, cluster)))
    }

    /// The log up to here has all writes before the latest flush.
    pub fn end(&self) -> Position {
        self.shared.primary.borrow().end()
    }

    /// For each state that the node applies. `None` if the epoch has ended. After a seal, all requests for the image fail.
    pub fn observe(&self, epoch: Option<&Epoch>) {
        if Some(self.shared.primary.borrow().epoch()) != epoch {
            self.shared.primary.send_modify(|primary| primary.observe(epoch));
        }
    }

    /// For a checkpoint of this epoch that was committed.
    pub fn read_from(&self, checkpoint: Arc<Checkpoint>) {
        self.shared.checkpoint.send_replace(checkpoint);
    }

    /// Replaces the followers while writes go on. `propose` is called once the new ones have caught up, and must return only
    /// when its outcome was [observed](Self::observe). Returns `false` if they have not caught up within `limit`.
    ///
    /// If this is cancelled, flushes need both majorities from then on, and no other change is possible.
    pub async fn change_followers(
        &self,
        followers: BTreeSet<NodeId>,
        limit: Duration,
        propose: impl Future<Output = ()>,
    ) -> bool {
        let primary = &self.shared.primary;
        primary.send_modify(|primary| primary.begin_change(followers));
        let mut changes = primary.subscribe();
        let has_caught_up =
            tokio::time::timeout(limit, changes.wait_for(Primary::may_propose_change)).await.is_ok();
        if has_caught_up {
            propose.await;
        }
        primary.send_modify(Primary::end_change);
        has_caught_up
    }

    /// Waits until the image has ended or failed, and says why.
    pub async fn ended(&self) -> String {
        let mut failure = self.shared.failure.subscribe();
        let why = failure.wait_for(Option::is_some).await.expect("this has the sender");
        why.clone().unwrap_or_default()
    }

    /// While this is set, writes wait as if the log were full.
    pub fn hold_writes(&self, holds: bool) {
        if self.shared.holds_writes.swap(holds, Ordering::SeqCst) != holds {
            self.shared.primary.send_modify(|_is_reported_again| ());
        }
    }

    /// Why the image has ended or failed, if it has.
    pub fn failure(&self) -> Option<String> {
        self.shared.failure.borrow().clone()
    }

    /// Makes all requests for the image fail.
    pub async fn fail(&self, why: String) {
        self.shared.tell(&FromNode::Fail(why.clone())).await;
        self.shared.failure.send_modify(|failure| _ = failure.get_or_insert(why));
    }

    /// Has the server write these blocks to the log again, as far as it still has them. That replaces pieces which are lost.
    pub async fn rewrite(&self, extents: Vec<Blocks>) {
        for part in extents.chunks(1 << 16) {
            self.shared.tell(&FromNode::Rewrite(part.to_vec())).await;
        }
    }

    /// Lets the image be unmounted without this node. Nothing that is written from now on is kept.
    pub async fn dismiss(&self) {
        self.shared.tell(&FromNode::Dismiss).await;
    }

    fn start(server: UnixStream, opening: Opening, end: Position, cluster: impl Cluster) -> HostedImage {
        let (messages, server) = server.into_split();
        let shared = Arc::new(Shared {
            log: LogFiles { directory: opening.log_directory, epoch: opening.epoch.id },
            primary: watch::Sender::new(Primary::new(opening.epoch, end)),
            checkpoint: watch::Sender::new(opening.checkpoint),
            failure: watch::Sender::new(None),
            holds_writes: false.into(),
            server: Mutex::new(server),
        });
        let cluster = Arc::new(cluster);
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&shared).listen(messages, Arc::clone(&cluster)));
        tasks.spawn(Arc::clone(&shared).report_progress(cluster));
        HostedImage { shared, _tasks: tasks }
    }
}

impl Shared {
    async fn listen(self: Arc<Self>, messages: OwnedReadHalf, cluster: Arc<impl Cluster>) {
        let mut messages = BufReader::new(messages);
        let mut misses = BTreeMap::new();
        let why = loop {
            match wire::receive(&mut messages).await {
                Ok(FromServer::Written(end)) => self.primary.send_modify(|primary| primary.note_written(end)),
                Ok(FromServer::Missing(block)) => {
                    let wanted = self.worth_loading(block, &mut misses);
                    self.fill(block, wanted, cluster.as_ref()).await;
                }
                Ok(FromServer::Failed(why)) => break why,
                Err(_closed) => break "its server has ended, or has released it".to_owned(),
            }
        };
        self.failure.send_replace(Some(why));
    }

    /// Copying a whole pack takes ten times as long as unpacking it, and a database's recovery reads a few pages of each.
    fn worth_loading(&self, block: u32, misses: &mut BTreeMap<PackageDigest, u8>) -> Blocks {
        let near = block..block.saturating_add(NEAR_BLOCKS);
        let large =
            self.checkpoint.borrow().pack_of(block).filter(|pack| pack.unpacked_bytes > SMALL_PACK_BYTES);
        match large.map(|pack| misses.entry(pack.digest).or_default()) {
            Some(count) if *count < NEAR_LOADS_MAX => {
                *count += 1;
                near
            }
            _ => 0..u32::MAX,
        }
    }

    async fn fill(&self, block: u32, wanted: Blocks, cluster: &impl Cluster) {
        let began = Instant::now();
        let read = loop {
            let checkpoint = Arc::clone(&self.checkpoint.borrow());
            let mut store = cluster.store();
            let wanted = wanted.clone();
            let reading = spawn_blocking(move || checkpoint.around(block, &wanted, store.as_mut()));
            match reading.await.map_err(io::Error::from).flatten() {
                Err(_) if began.elapsed() < UNREADABLE_MAX => sleep(UNREADABLE_PAUSE).await,
                read => break read,
            }
        };
        match read {
            Ok(mut parts) => {
                // The read that waits goes on first.
                parts.sort_by_key(|(blocks, _)| !blocks.contains(&block));
                for (blocks, data) in parts {
                    self.tell(&FromNode::Fill { blocks, data }).await;
                }
            }
            Err(error) => self.tell(&FromNode::Fail(format!("its checkpoint cannot be read: {error}"))).await,
        }
    }

    /// Also keeps one sender running for each follower.
    async fn report_progress(self: Arc<Self>, cluster: Arc<impl Cluster>) {
        let mut changes = self.primary.subscribe();
        let mut tasks = JoinSet::new();
        let mut senders = BTreeMap::new();
        let mut told = None;
        loop {
            let progress = {
                let primary = changes.borrow_and_update();
                let receivers = primary.receivers();
                for (_, sender) in senders.extract_if(.., |node, _| !receivers.contains(node)) {
                    tokio::task::AbortHandle::abort(&sender);
                }
                for node in receivers {
                    senders
                        .entry(node)
                        .or_insert_with(|| tasks.spawn(Arc::clone(&self).send(node, Arc::clone(&cluster))));
                }
                let holds_writes = self.holds_writes.load(Ordering::SeqCst);
                let room = if holds_writes { 0 } else { primary.epoch().checkpoint + LOG_BYTES_MAX };
                primary.replicated().map(|replicated| (replicated, room))
            };
            let Some((replicated, room)) = progress else {
                return self.tell(&FromNode::Fail("its epoch has ended".to_owned())).await;
            };
            if told != progress {
                told = progress;
                self.tell(&FromNode::Progress { replicated, room }).await;
            }
            changes.changed().await.expect("this has the sender");
        }
    }

    async fn send(self: Arc<Self>, follower: NodeId, cluster: Arc<impl Cluster>) {
        let mut changes = self.primary.subscribe();
        let mut reader = self.log.reader();
        let mut late_appends = 0_u32;
        loop {
            // Now and then it tries to be the first, because it may be the faster one by now.
            if !late_appends.is_multiple_of(RACES_EVERY) {
                sleep(SPARE_PAUSE).await;
            }
            let (due, checkpoint) = {
                let primary =
                    changes.wait_for(|it| it.due(follower).is_some()).await.expect("this has the sender");
                (primary.due(follower).expect("it was just found"), primary.epoch().checkpoint)
            };
            let start = due.start;
            let records = match self.read(&mut reader, due).await {
                Ok(records) => records,
                // A checkpoint has freed them.
                Err(_) if self.primary.borrow().epoch().checkpoint > start => continue,
                Err(error) => {
                    return self.tell(&FromNode::Fail(format!("its log cannot be read: {error}"))).await;
                }
            };
            match cluster.append(follower, Append { epoch: self.log.epoch, checkpoint, start, records }).await
            {
                Some(synced) => self.primary.send_modify(|primary| {
                    let is_late = primary.replicated() >= Some(synced)
                        && synced.saturating_sub(start) < FRESH_BYTES_MAX;
                    late_appends = if is_late { late_appends.wrapping_add(1) } else { 0 };
                    primary.note_synced(follower, synced);
                }),
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn read(&self, reader: &mut LogReader, range: std::ops::Range<Position>) -> io::Result<Vec<u8>> {
        if range.end - range.start <= FRESH_BYTES_MAX {
            return reader.read(range);
        }
        let mut own = self.log.reader();
        spawn_blocking(move || own.read(range)).await?
    }

    async fn tell(&self, message: &FromNode) {
        let _the_listener_sees_it_close = self.server.lock().await.write_all(&wire::encode(message)).await;
    }
}

async fn greet(server: &mut UnixStream, greeting: &Greeting) -> io::Result<Result<Welcome, String>> {
    server.write_all(&wire::encode(greeting)).await?;
    wire::receive(server).await
}
