//! How a new node joins the cluster: it sends its token to a member, which answers with the node's id and certificate.
//!
//! This is the only request that a node answers to a caller without a certificate. The token contains the fingerprint
//! of the cluster's certificate authority, so the new node can verify the member before it sends the secret. The
//! cluster accepts each token once, because its use is committed to the log.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use muster_consensus::Consensus;
use muster_core::accounts::KeyHash;
use muster_core::ids::{NodeId, StoreId, TokenId};
use muster_core::members::{Addresses, Command as Members};
use muster_core::version::Range;
use muster_core::{Command, Reply, with_causes};
use muster_identity::join_token::Token;
use muster_net::LogLimiter;
use muster_storage::codec;
use muster_tls::{Authority, Chain, Credentials, JoinTls, NodeKey, Validity};
use rustls::pki_types::CertificateSigningRequestDer;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::config::{Config, Join};

pub(crate) const ENROLL_PATH: &str = "/peer/enroll";
/// The largest message. Messages contain a certificate or a request for one, which are much smaller.
pub(crate) const MESSAGE_MAX: usize = 64 * 1024;
/// The format of both messages.
const FORMAT: u8 = 1;
/// How long one member may take to answer. It commits the use of the token and signs a certificate.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(15);
/// The pause before all members are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The environment variable with the token, if the configuration names no file.
const TOKEN_VARIABLE: &str = "MUSTER_JOIN_TOKEN";

/// The request of a new node.
#[derive(Serialize, Deserialize)]
struct JoinRequest {
    token: TokenId,
    secret: String,
    store: StoreId,
    addresses: Addresses,
    /// A PKCS #10 request in DER, signed with the new node's key.
    request: Vec<u8>,
    /// The cluster versions that the new node supports.
    versions: Range,
}

#[derive(Debug, Serialize, Deserialize)]
enum JoinResponse {
    /// The node's id, and its certificate with those of its authority, in DER.
    Enrolled { node: NodeId, chain: Vec<Vec<u8>> },
    /// Permanently: another attempt would also fail.
    Refused(String),
    /// Temporarily.
    NotNow(String),
}

/// Answers a new node. An error means that the message is malformed.
pub(crate) async fn answer(
    consensus: &Consensus,
    lasts: Duration,
    body: &[u8],
    remote: SocketAddr,
    log_limiter: &LogLimiter,
) -> Result<Vec<u8>, String> {
    let join_request = codec::decode(&[FORMAT], MESSAGE_MAX, body).map_err(|error| error.to_string())?;
    let decision = decide(consensus, lasts, join_request).await;
    match &decision {
        JoinResponse::Enrolled { node, .. } => tracing::info!(%node, "a node joined"),
        JoinResponse::Refused(why) | JoinResponse::NotNow(why) => {
            if let Some(suppressed) = log_limiter.check(remote.ip(), None, "not enrolled") {
                tracing::warn!(%remote, why, suppressed, "a node could not join");
            }
        }
    }
    codec::encode(FORMAT, &decision).map_err(|error| error.to_string())
}

async fn decide(consensus: &Consensus, lasts: Duration, join_request: JoinRequest) -> JoinResponse {
    let JoinRequest { token, secret, store, addresses, request, versions } = join_request;
    let hash = KeyHash::of(&secret);
    // Checked before anything is proposed, so that guessed tokens do not fill the log.
    let check = || {
        consensus
            .with_state(|state| state.members.would_enroll(token, hash, store, &addresses, consensus.now()))
    };
    if check().is_err()
        && let Err(error) = consensus.linearize().await
    {
        return JoinResponse::NotNow(error.to_string());
    }
    if let Err(rejection) = check() {
        return JoinResponse::Refused(rejection.to_string());
    }
    // Before the token is used.
    if let Err(unsupported) = versions.check(consensus.version()) {
        return JoinResponse::Refused(unsupported.to_string());
    }
    let Some(seed) = consensus.with_state(|state| state.authority) else {
        return JoinResponse::NotNow("the cluster has no certificate authority yet".into());
    };
    let enroll = Members::Enroll { token, hash, store, addresses };
    let node = match consensus.propose(Command::Members(enroll)).await {
        Ok(Ok(Reply::Enrolled { node })) => node,
        Ok(Ok(other)) => return JoinResponse::Refused(format!("an unexpected answer: {other:?}")),
        Ok(Err(rejection)) => return JoinResponse::Refused(rejection.to_string()),
        Err(error) => return JoinResponse::NotNow(error.to_string()),
    };
    let issued = Authority::from_seed(seed.0).and_then(|authority| {
        let request = CertificateSigningRequestDer::from(request);
        // The earlier of two clocks, because other nodes refuse a certificate whose validity begins in the future.
        let now = SystemTime::now().min(SystemTime::UNIX_EPOCH + Duration::from_millis(consensus.now().0));
        authority.issue(node, &request, Validity { now, lasts })
    });
    match issued {
        Ok(chain) => JoinResponse::Enrolled { node, chain: chain.to_der() },
        Err(error) => JoinResponse::Refused(with_causes(&error)),
    }
}

/// Joins the cluster and saves the node's certificate. Asks the members until one has decided.
pub(crate) async fn join(config: &Config, settings: &Join, store: StoreId) -> anyhow::Result<NodeId> {
    let token = read_token(settings.token_file.as_deref())?;
    let key = NodeKey::generate().context("cannot make a key")?;
    let request = key.request().context("cannot make a certificate request")?;
    let tls = JoinTls::new(token.authority).context("cannot set up TLS")?;
    let join_request = JoinRequest {
        token: token.id,
        secret: token.secret.clone(),
        store,
        addresses: Addresses { http: config.http_address(), peer: config.peer_address() },
        request: request.as_ref().to_vec(),
        versions: config.raft.versions,
    };
    let body = Bytes::from(codec::encode(FORMAT, &join_request).context("cannot encode the request")?);
    loop {
        for address in &settings.addresses {
            let asking = timeout(ATTEMPT_LIMIT, ask(&tls, address, body.clone()));
            let why = match asking.await {
                Ok(Ok(JoinResponse::Enrolled { node, chain })) => {
                    let chain = Chain::from_der(chain).context("the member sent no certificate")?;
                    let credentials = Credentials::new(chain, key)
                        .context("the member sent a certificate for another key")?;
                    ensure!(credentials.node() == node, "the member sent the certificate of another node");
                    credentials.save(&config.credentials_dir()).context("cannot save the certificate")?;
                    return Ok(node);
                }
                Ok(Ok(JoinResponse::Refused(why))) => {
                    bail!("the member at {address} refuses this node: {why}")
                }
                Ok(Ok(JoinResponse::NotNow(why))) => why,
                Ok(Err(error)) => format!("{error:#}"),
                Err(_elapsed) => "no answer".to_owned(),
            };
            tracing::info!(address, why, "this node could not join yet");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn ask(tls: &JoinTls, address: &str, body: Bytes) -> anyhow::Result<JoinResponse> {
    let answer = muster_net::call_without_certificate(tls, address, ENROLL_PATH, body).await?;
    codec::decode(&[FORMAT], MESSAGE_MAX, &answer).context("cannot decode its answer")
}

fn read_token(file: Option<&Path>) -> anyhow::Result<Token> {
    let (text, from) = match file {
        Some(file) => {
            let text = std::fs::read_to_string(file);
            let from = format!("`join.token_file` {}", file.display());
            (text.with_context(|| format!("cannot read {from}"))?, from)
        }
        None => {
            let text = std::env::var(TOKEN_VARIABLE).ok();
            let text =
                text.with_context(|| format!("neither `join.token_file` nor {TOKEN_VARIABLE} is set"))?;
            (text, TOKEN_VARIABLE.to_owned())
        }
    };
    Token::parse(&text)
        .with_context(|| format!("{from} does not contain a valid token: `muster cluster join` creates one"))
}

#[cfg(test)]
mod tests {
    use muster_core::version::Version;

    use super::*;

    /// Nodes of other releases must understand the messages.
    #[test]
    fn messages_keep_their_format() {
        let join_request = JoinRequest {
            token: TokenId(1),
            secret: "s".into(),
            store: StoreId(2),
            addresses: Addresses { http: "h".into(), peer: "p".into() },
            request: vec![9],
            versions: Range { oldest: Version(1), newest: Version(2) },
        };
        let bytes = codec::encode(FORMAT, &join_request).unwrap();
        assert_eq!(bytes, [1, 1, 1, b's', 2, 1, b'h', 1, b'p', 1, 9, 1, 2]);
        let read: JoinRequest = codec::decode(&[FORMAT], MESSAGE_MAX, &bytes).unwrap();
        assert_eq!((read.versions, read.request), (join_request.versions, join_request.request));
        for (decision, bytes) in [
            (JoinResponse::Enrolled { node: NodeId(4), chain: vec![vec![7]] }, &[1, 0, 4, 1, 1, 7][..]),
            (JoinResponse::Refused("r".into()), &[1, 1, 1, b'r']),
            (JoinResponse::NotNow("n".into()), &[1, 2, 1, b'n']),
        ] {
            assert_eq!(codec::encode(FORMAT, &decision).unwrap(), bytes, "{decision:?}");
        }
    }
}
