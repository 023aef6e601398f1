//! A founding node that has lost all but its configuration takes itself for a new one, and may know no other address. So the
//! voters send a silent member its member file. The peer secret tells the node that the file is genuine.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use muster_consensus::{Consensus, Identity};
use muster_core::accounts::KeyHash;
use muster_core::authority::AuthoritySeed;
use muster_core::ids::NodeId;
use muster_net::rpc::{Endpoint, Router};
use muster_net::socket::listen;
use muster_tls::{Authority, JoinTls};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::member_file::{self, MemberFile};
use super::{admission, standby};
use crate::config::Config;
use crate::credentials::peer_keys;
use crate::invitations;
use crate::join::{MESSAGE_MAX, bincode};

const REMIND: Endpoint<Reminder, ()> = Endpoint::new("/peer/remind", MESSAGE_MAX, bincode(), bincode());
const SEND_EVERY: Duration = Duration::from_secs(1);
const SEND_LIMIT: Duration = Duration::from_secs(2);
/// Enough for the members to find this node silent, and for a round of reminders.
const WAIT: Duration = Duration::from_secs(5);
/// How long a node listens before it founds a cluster. Members try to connect to a missing one ten times a second.
const LISTEN: Duration = Duration::from_millis(300);
/// The same if something suggests that it has been in a cluster before, such as a root key.
const LISTEN_AGAIN: Duration = Duration::from_secs(2);
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Clone, Serialize, Deserialize)]
struct Reminder {
    file: MemberFile,
    has_quorum: bool,
}

/// The last genuine reminder for this node. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Inbox(watch::Sender<Option<Reminder>>);

impl std::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inbox").finish_non_exhaustive()
    }
}

impl Inbox {
    pub(crate) fn register(router: &mut Router, own: NodeId, seed: Option<AuthoritySeed>) -> Inbox {
        let inbox = Inbox::default();
        router.add_anonymous(&REMIND, &inbox, move |inbox, _, reminder: Reminder| async move {
            let expected = seed.map(|seed| KeyHash::of(&seed.membership_proof(reminder.file.cluster, own)));
            if expected.is_some_and(|expected| expected.matches(&reminder.file.proof)) {
                inbox.0.send_replace(Some(reminder));
            }
            Ok(())
        });
        inbox
    }

    /// For a running node that started without a cluster: resolves when a cluster knows it with another store. If the node
    /// has founded a second cluster meanwhile, it gives that up only while it is alone in it, and only for one with a quorum.
    pub(crate) async fn claimed(&self, own: Identity, consensus: &Consensus) -> MemberFile {
        self.wait_for(|Reminder { file, has_quorum }| {
            let is_new = consensus.with_state(|state| state.cluster.is_none());
            file.store != own.store && (is_new || *has_quorum && consensus.status().members.len() == 1)
        })
        .await
    }

    async fn wait_for(&self, applies: impl Fn(&Reminder) -> bool) -> MemberFile {
        let mut reminders = self.0.subscribe();
        let found = reminders.wait_for(|reminder| reminder.as_ref().is_some_and(&applies)).await;
        found.ok().and_then(|reminder| reminder.clone()).expect("the inbox has the sender").file
    }
}

/// Sends the reminders while this node votes. It sleeps while all members respond.
pub(crate) async fn send(consensus: Consensus, mut silent: watch::Receiver<BTreeSet<NodeId>>) {
    while silent.wait_for(|silent| !silent.is_empty()).await.is_ok() {
        let members = consensus.status().members;
        let silent = silent.borrow().clone();
        if members.get(&consensus.node()).is_some_and(|own| own.voter) {
            let mut calls = Vec::new();
            for (node, status) in &members {
                if silent.contains(node) {
                    calls.push(remind(&consensus, *node, &status.member.peer));
                }
            }
            join_all(calls).await;
        }
        sleep(SEND_EVERY).await;
    }
}

/// Checks that no cluster misses this node, before it founds one. Returns its member file otherwise.
pub(super) async fn before_founding(config: &Config) -> anyhow::Result<Option<MemberFile>> {
    let Some(bootstrap) = &config.bootstrap else { return Ok(None) };
    let span = if bootstrap.root_key_file.exists() { LISTEN_AGAIN } else { LISTEN };
    let mut rounds = 0_u64;
    while is_sought(config, if rounds > 0 { LISTEN_AGAIN } else { span }).await? {
        let file = wait(config).await?;
        // The other founders of a new cluster look for this node too.
        if file.is_some() || bootstrap.members.len() > 1 {
            return Ok(file);
        }
        rounds += 1;
        // One handshake may come from a port scanner.
        if rounds == 2 {
            member_file::leave_placeholder(config)?;
            tracing::warn!("{}", refusal_to_found(config));
        }
    }
    // The members stop looking once this node is removed, or while they are down.
    anyhow::ensure!(
        bootstrap.members.len() > 1 || !member_file::is_unreadable(config),
        refusal_to_found(config)
    );
    Ok(None)
}

fn refusal_to_found(config: &Config) -> String {
    format!(
        "this node creates no cluster, because another one has had a member at {}. Put that member's data back, or join \
         with a token (docs/operations/cluster.md). For a new cluster, remove that member from the old one, and delete {}",
        config.peer_address(),
        member_file::path(config).display()
    )
}

/// For a node that does not run: its member file, if the members send it.
pub(super) async fn receive(config: &Config) -> anyhow::Result<Option<MemberFile>> {
    if is_sought(config, LISTEN_AGAIN).await? { wait(config).await } else { Ok(None) }
}

/// Whether somebody begins a TLS handshake at the peer port. A check of the port sends nothing. Hosts that this one has
/// invited may ask to join before it has founded the cluster.
async fn is_sought(config: &Config, span: Duration) -> anyhow::Result<bool> {
    let listener = listen(config.peer.listen)?;
    let has_invited =
        config.bootstrap.as_ref().is_some_and(|bootstrap| invitations::path(bootstrap).exists());
    let listening = async {
        loop {
            let (mut stream, _) = listener.accept().await?;
            let seeks = async {
                if has_invited {
                    muster_tls::asks_for_a_node(stream).await
                } else {
                    matches!(stream.read_u8().await, Ok(TLS_HANDSHAKE))
                }
            };
            if timeout(span / 2, seeks).await == Ok(true) {
                return Ok(true);
            }
        }
    };
    timeout(span, listening).await.unwrap_or(Ok(false))
}

/// Waits for a reminder, and saves it.
async fn wait(config: &Config) -> anyhow::Result<Option<MemberFile>> {
    let Some(own) = config.node_id else { return Ok(None) };
    let Some(seed) = peer_keys(config)?.seed() else { return Ok(None) };
    let authority = Authority::from_seed(seed.0)?;
    let mut router = Router::default();
    let inbox = Inbox::register(&mut router, NodeId(own), Some(seed));
    admission::decline(&mut router);
    let waiting = timeout(WAIT, inbox.wait_for(|_| true));
    let file = standby::serve_peers(config, &authority, router, waiting).await?.ok();
    if let Some(Err(error)) = file.clone().map(|file| file.save(config)) {
        tracing::warn!("the member file that the cluster has sent cannot be saved: {error:#}");
    }
    Ok(file)
}

async fn remind(consensus: &Consensus, node: NodeId, address: &str) -> Option<()> {
    let store = consensus.with_state(|state| {
        let members = &state.members;
        let has_token = members.first_id(node) == node && members.enrolled().any(|(id, _)| id == node);
        if !has_token && members.may_serve(node) { state.nodes.store(node) } else { None }
    })?;
    let file = MemberFile::of(consensus, node, store)?;
    let tls = JoinTls::new(file.authority().ok()?).ok()?;
    let reminder = Reminder { file, has_quorum: consensus.has_quorum() };
    timeout(SEND_LIMIT, REMIND.call_anonymously(&tls, address, &reminder)).await.ok()?.ok()
}
