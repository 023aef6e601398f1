//! The RPC by which a host asks for a new id. It needs no certificate, which may be lost: the host verifies the member, and
//! then shows the proof from its member file.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use muster_consensus::Consensus;
use muster_core::accounts::KeyHash;
use muster_core::ids::{ClusterId, NodeId, StoreId};
use muster_core::members::{Addresses, Command as Members};
use muster_core::nodes::Condition;
use muster_core::rebuild::{self, Denial};
use muster_core::version::Range;
use muster_core::{Command, Reply, with_causes};
use muster_net::rpc::{Endpoint, Router};
use muster_tls::{Authority, Chain, Credentials, JoinTls, NodeKey};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use super::member_file::MemberFile;
use super::set_aside;
use crate::config::Config;
use crate::credentials::newest_seed;
use crate::join::{self, MESSAGE_MAX, bincode};

const REBUILD: Endpoint<Request, Response> =
    Endpoint::new("/peer/rebuild", MESSAGE_MAX, bincode(), bincode());
/// The time for the connection, on top of the member's own limits.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

#[derive(Clone, Serialize, Deserialize)]
struct Request {
    first: NodeId,
    proof: String,
    addresses: Addresses,
    versions: Range,
    /// The id of the new store, once it is chosen.
    store: Option<StoreId>,
    /// A PKCS #10 request in DER. Without it, the member only says whether it would agree.
    certificate: Option<Vec<u8>>,
}

/// The new member's file and certificate chain, if they were requested.
type Response = Result<Option<(MemberFile, Vec<Vec<u8>>)>, Denial>;

/// A member's end.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    pub(crate) consensus: Consensus,
    /// The members that do not respond to this node.
    pub(crate) silent: watch::Receiver<BTreeSet<NodeId>>,
}

impl Admission {
    /// `lasts` is the validity of certificates.
    pub(crate) fn register(&self, router: &mut Router, lasts: Duration) {
        router.add_anonymous(&REBUILD, self, move |admission, _, request| async move {
            Ok(admission.respond(request, lasts).await)
        });
    }

    /// Commits a new id for a host that has proved who it is.
    pub(crate) async fn admit(
        &self,
        first: NodeId,
        store: StoreId,
        addresses: Addresses,
    ) -> Result<NodeId, Denial> {
        let old = self.check(first, Some(store), &addresses.peer).await?;
        let above = self.consensus.status().members.into_keys().max().unwrap_or_default();
        let command = Command::Members(Members::Rebuild { first, old, store, addresses, above });
        match self.consensus.propose(command).await.map_err(not_now)?.map_err(not_now)? {
            Reply::Enrolled { node } => {
                tracing::warn!(%old, %node, "a member's data was wrong, and it joins again under a new id");
                Ok(node)
            }
            other => unreachable!("a rebuild returned {other:?}"),
        }
    }

    async fn respond(&self, request: Request, lasts: Duration) -> Response {
        let Request { first, proof, addresses, versions, store, certificate } = request;
        let consensus = &self.consensus;
        let proven = consensus.with_state(|state| {
            let cluster = state.cluster?;
            state
                .trusted_seeds()
                .find(|seed| KeyHash::of(&seed.membership_proof(cluster, first)).matches(&proof))
        });
        let Some(seed) = proven else {
            return Err(if consensus.has_quorum() { Denial::Unproven } else { no_quorum() });
        };
        versions.check(consensus.version()).map_err(|error| Denial::Unsupported(error.to_string()))?;
        let Some((store, certificate)) = store.zip(certificate) else {
            return self.check(first, store, &addresses.peer).await.map(|_| None);
        };
        let node = self.admit(first, store, addresses).await?;
        let seed = consensus.with_state(|state| state.authority).unwrap_or(seed);
        let chain = join::issue(consensus, seed, node, certificate, lasts).map_err(not_now)?;
        Ok(MemberFile::of(consensus, node, store).map(|file| (file, chain.to_der())))
    }

    /// Returns the host's present id.
    async fn check(&self, first: NodeId, store: Option<StoreId>, peer: &str) -> Result<NodeId, Denial> {
        self.consensus.linearize().await.map_err(|_| no_quorum())?;
        let state = self.consensus.cluster_state();
        if let Some(node) = store.and_then(|store| rebuild::granted(&state, first, store)) {
            return Ok(node);
        }
        let old = rebuild::check(&state, first, peer, self.consensus.now())?;
        // Both this node and the leader must miss it, because one broken link proves nothing.
        let is_down = state.nodes.get(old).is_none_or(|old| old.condition == Condition::Down);
        if is_down && self.silent.borrow().contains(&old) { Ok(old) } else { Err(Denial::Alive(old)) }
    }
}

/// The end of the host that rebuilds itself.
pub(super) struct Applicant<'a> {
    config: &'a Config,
    cluster: ClusterId,
    tls: JoinTls,
    peers: BTreeSet<String>,
    request: Request,
}

impl<'a> Applicant<'a> {
    pub(super) fn new(config: &'a Config, member: &MemberFile) -> anyhow::Result<Self> {
        let hints = config.hints();
        let addresses = Addresses { http: config.http_address(), peer: config.peer_address() };
        let all = member.peers.iter().cloned().chain(hints.members.into_values()).chain(hints.others);
        let peers = all.filter(|peer| *peer != addresses.peer).collect();
        let first = member.first;
        let proof = member.proof.clone();
        let versions = config.raft.versions;
        let request = Request { first, proof, addresses, versions, store: None, certificate: None };
        Ok(Applicant {
            config,
            cluster: member.cluster,
            tls: JoinTls::new(member.authority()?)?,
            peers,
            request,
        })
    }

    /// Asks all members at once, and returns the address of one that would agree. Changes no data.
    pub(super) async fn inquire(&mut self) -> Result<String, Denial> {
        let mut obstacles = Vec::new();
        let mut offer = self.ask_all(&mut obstacles).await;
        // The member file may be from before a rotation of the peer secret.
        if matches!(offer, Some(Err(Denial::Unproven)))
            && let Some(seed) =
                newest_seed(self.config, self.peers.clone().into_iter().collect::<Vec<_>>()).await
        {
            // Whoever has the replaced secret must not get the new proof.
            self.tls = Authority::from_seed(seed.0)
                .and_then(|new| JoinTls::new(new.fingerprint()))
                .map_err(not_now)?;
            self.request.proof = seed.membership_proof(self.cluster, self.request.first);
            obstacles.clear();
            offer = self.ask_all(&mut obstacles).await;
        }
        let waiting = format!("it reaches no member that has a quorum ({})", obstacles.join("; "));
        match offer {
            // One address may belong to another cluster by now, while the real members are down.
            Some(Err(denial @ Denial::Unproven)) if !obstacles.is_empty() => {
                Err(Denial::NotNow(format!("{waiting}, and according to another node, {denial}")))
            }
            offer => offer.unwrap_or(Err(Denial::NotNow(waiting))),
        }
    }

    /// `None` if no node has decided. `obstacles` gets the reasons of those that have not.
    async fn ask_all(&self, obstacles: &mut Vec<String>) -> Option<Result<String, Denial>> {
        let store = set_aside::begun(&self.config.data_dir).map(|mark| mark.store);
        let request = &Request { store, ..self.request.clone() };
        let limit_ms = self.config.raft.read_timeout_ms;
        let ask = |peer: String| async move { (self.call(&peer, request, limit_ms).await, peer) };
        let mut responses: FuturesUnordered<_> = self.peers.iter().cloned().map(ask).collect();
        let mut refusal = None;
        while let Some((response, peer)) = responses.next().await {
            match response {
                Ok(_) => return Some(Ok(peer)),
                Err(Denial::NotNow(why)) => obstacles.push(format!("{peer}: {why}")),
                // Another node may still agree.
                Err(denial @ (Denial::Unproven | Denial::Unsupported(_))) => refusal = Some(denial),
                Err(denial) => return Some(Err(denial)),
            }
        }
        refusal.map(Err)
    }

    /// Gets the new id and its certificate. Can be repeated with the same store.
    pub(super) async fn enroll(
        &self,
        peer: &str,
        store: StoreId,
    ) -> Result<(MemberFile, Credentials), Denial> {
        let key = NodeKey::generate().map_err(not_now)?;
        let certificate = Some(key.request().map_err(not_now)?.as_ref().to_vec());
        let request = Request { store: Some(store), certificate, ..self.request.clone() };
        let limit_ms = self.config.raft.read_timeout_ms.saturating_add(self.config.raft.propose_timeout_ms);
        let response = self.call(peer, &request, limit_ms).await?;
        let (file, chain) = response.ok_or_else(|| Denial::NotNow(format!("{peer} sent no certificate")))?;
        Ok((file, Chain::from_der(chain).and_then(|chain| Credentials::new(chain, key)).map_err(not_now)?))
    }

    async fn call(&self, peer: &str, request: &Request, limit_ms: u64) -> Response {
        let limit = Duration::from_millis(limit_ms) + CONNECT_LIMIT;
        match timeout(limit, REBUILD.call_anonymously(&self.tls, peer, request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => Err(not_now(error)),
            Err(_elapsed) => Err(Denial::NotNow("no response".into())),
        }
    }
}

/// For a node that listens, but takes part in no cluster.
pub(super) fn decline(router: &mut Router) {
    router.add_anonymous(&REBUILD, &(), async |(), _, _| Ok(Err(no_quorum())));
}

fn not_now(error: impl std::error::Error) -> Denial {
    Denial::NotNow(with_causes(&error))
}

fn no_quorum() -> Denial {
    Denial::NotNow("no quorum".into())
}
