//! Connects the configuration with the node's [peer keys](muster_identity::peer_keys).

use anyhow::Context;
use muster_core::authority::AuthoritySeed;
use muster_core::rotation;
use muster_core::{ClusterState, Command};
use muster_identity::peer_keys::{PeerKeys, readmission};
use muster_identity::secrets::derived_key_id;
use muster_tls::{Authority, Credentials};

use crate::config::Config;

/// The authorities that this node knows without its store.
pub(crate) fn peer_keys(config: &Config) -> anyhow::Result<PeerKeys> {
    let configured = config.peer_secret()?.as_deref().map(seed_of).transpose()?;
    Ok(PeerKeys::load(&config.credentials_dir(), config.secrets.key_file.as_deref(), configured))
}

/// Saves the certificate that a member has issued for this node.
pub(crate) fn save_issued(config: &Config, credentials: &Credentials) -> anyhow::Result<()> {
    credentials.save(&config.credentials_dir())?;
    Ok(peer_keys(config)?.defer_to(credentials.authority())?)
}

/// For a node that does not run: the newest seed that it has, or that the members at these addresses give it.
pub(crate) async fn newest_seed(config: &Config, addresses: Vec<String>) -> Option<AuthoritySeed> {
    let mut keys = peer_keys(config).ok()?;
    if let readmission::Response::Readmitted(trust) = readmission::ask(&keys, addresses).await {
        keys.set(trust);
        let _then_it_asks_again = keys.save();
    }
    keys.seed()
}

/// The command that makes this node's seed the cluster's, if the state does not know it: after a restore, an interrupted
/// bootstrap, or a restart of all nodes with a new secret.
pub(crate) fn announcement(config: &Config, seed: AuthoritySeed, state: &ClusterState) -> Option<Command> {
    if state.knows_authority(seed) {
        return None;
    }
    let secret = config.peer_secret().ok().flatten();
    Some(match secret.filter(|secret| seed_of(secret).is_ok_and(|configured| configured == seed)) {
        Some(secret) => {
            Command::Rotation(rotation::Command::ReplacePeerSecret { seed, key: derived_key_id(&secret) })
        }
        None => Command::SetAuthority { seed },
    })
}

fn seed_of(secret: &str) -> anyhow::Result<AuthoritySeed> {
    let authority =
        Authority::from_secret(secret).context("cannot make the cluster's certificate authority")?;
    Ok(AuthoritySeed(authority.seed()))
}
