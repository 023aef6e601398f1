//! Sign-in through identity providers (OpenID Connect). People sign in with a browser and get an API key for some hours
//! ([`sign_in`](Identities::sign_in)). Services send a token of their provider in place of an API key; the node checks it
//! and replaces it by a session key ([`replace_token`](Identities::replace_token)), so everything behind the listener
//! deals with keys only.

mod admission;
mod claims;
pub mod config;
mod people;
mod provider;
mod signatures;
mod standing;
mod token_endpoint;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use muster_consensus::Consensus;
use muster_core::accounts::Link;
use muster_core::authority::AuthoritySeed;
use muster_core::ids::AccountName;
use muster_core::teams::{self, MemberRole};
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Command, Reply};
use muster_gateway::bearer_token;
use muster_problem::ApiError;
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use self::config::ProviderConfig;
use self::people::{Person, log_refusal};
use self::provider::Provider;
use self::tokens::{TokenCache, unverified_issuer};

pub use self::admission::Admission;
pub use self::people::Endpoints;
pub use self::token_endpoint::Code;

/// People that may sign in at the same time. The node asks the provider for each of them.
const SIGN_INS_MAX: usize = 16;
const KEY_HEADER: &str = muster_api::headers::KEY;

/// Why a token or a sign-in was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The token is not valid, or no rule accepts it.
    #[error("{0}")]
    Refused(String),
    /// The provider or the cluster does not answer.
    #[error("{0}")]
    Unavailable(String),
}

impl From<IdentityError> for ApiError {
    fn from(error: IdentityError) -> Self {
        match error {
            IdentityError::Refused(why) => ApiError::BadIdentity(why),
            IdentityError::Unavailable(why) => ApiError::Unavailable(why),
        }
    }
}

/// The identity providers of this node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Identities(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    providers: Vec<Provider>,
    consensus: Consensus,
    known: RwLock<(CacheBasis, TokenCache)>,
    sign_ins: Semaphore,
}

/// What the session key of a token depends on. When it changes, all tokens are checked again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CacheBasis {
    seed: Option<AuthoritySeed>,
    link_changes: u64,
}

impl CacheBasis {
    fn of(state: &ClusterState) -> Self {
        CacheBasis { seed: state.authority, link_changes: state.accounts.link_changes() }
    }
}

impl Identities {
    pub fn new(configs: &[ProviderConfig], consensus: Consensus) -> anyhow::Result<Self> {
        signatures::install();
        let providers = configs.iter().map(Provider::new).collect::<anyhow::Result<_>>()?;
        let known = RwLock::default();
        let sign_ins = Semaphore::new(SIGN_INS_MAX);
        Ok(Identities(Arc::new(Inner { providers, consensus, known, sign_ins })))
    }

    /// Replaces a provider's token in `Authorization` by a session key of the account that it stands for. Leaves the
    /// tokens of others alone: they belong to the function.
    pub async fn replace_token(&self, headers: &mut HeaderMap) -> Result<(), IdentityError> {
        let Inner { providers, known, consensus, .. } = &*self.0;
        if providers.is_empty() || headers.contains_key(KEY_HEADER) {
            return Ok(());
        }
        let Some(token) = headers.get(AUTHORIZATION).and_then(bearer_token) else { return Ok(()) };
        let now = consensus.now();
        let basis = consensus.with_state(CacheBasis::of);
        let session = match &*known.read() {
            (of_cache, cache) if *of_cache == basis => cache.get(token, now),
            _ => None,
        };
        let session = match session {
            Some(session) => session,
            // Boxed, because few requests need its large future.
            None => match Box::pin(self.check(token, now)).await? {
                Some(session) => session,
                None => return Ok(()),
            },
        };
        headers.insert(AUTHORIZATION, session);
        Ok(())
    }

    /// Checks a token that was not seen before. `None` if it is of no known provider, or not meant for this cluster.
    async fn check(&self, token: &str, now: Timestamp) -> Result<Option<HeaderValue>, IdentityError> {
        let Some((issuer, audiences)) = unverified_issuer(token) else { return Ok(None) };
        let accepts = |provider: &&Provider| provider.accepts(&issuer, &audiences);
        let Some(provider) = self.0.providers.iter().find(accepts) else { return Ok(None) };
        let (identity, expires_at) = provider.service(token).await?;
        let admission = self.admit(&identity).await?;
        self.follow_token(&admission, &identity).await?;
        let Admission { account, state, .. } = admission;
        let basis = CacheBasis::of(&state);
        let key = state.session_key(&account, expires_at);
        let unavailable = || IdentityError::Unavailable("the cluster has no secret for sessions yet".into());
        let mut session = HeaderValue::try_from(format!("Bearer {}", key.ok_or_else(unavailable)?))
            .map_err(|_| IdentityError::Refused("the token names no valid account".into()))?;
        session.set_sensitive(true);
        let (of_cache, cache) = &mut *self.0.known.write();
        if std::mem::replace(of_cache, basis) != basis {
            *cache = TokenCache::default();
        }
        cache.insert(token, session.clone(), expires_at, now);
        Ok(Some(session))
    }

    /// Reads the providers' keys if that is due. Returns the issuer of the first provider for which it fails.
    pub async fn failing_provider(&self) -> Option<String> {
        for provider in &self.0.providers {
            if !provider.refresh().await {
                return Some(provider.config.issuer.clone());
            }
        }
        None
    }

    /// The provider through which people sign in.
    pub async fn endpoints(&self) -> Result<Option<Endpoints>, IdentityError> {
        let Some(provider) = self.for_people() else { return Ok(None) };
        provider.endpoints().await.map(Some)
    }

    /// Each issuer once, even if several providers have it.
    pub fn issuers(&self) -> BTreeSet<&str> {
        self.0.providers.iter().map(|provider| provider.config.issuer.as_str()).collect()
    }

    /// Redeems the code that a browser brought back from the provider. Also returns the person's name if others share the
    /// account.
    pub async fn sign_in(&self, code: &Code) -> Result<(Admission, Option<Box<str>>), IdentityError> {
        let provider = self.for_people();
        let provider = provider.ok_or_else(|| IdentityError::Refused("no provider is configured".into()))?;
        let busy = |_| IdentityError::Unavailable("too many people sign in at the moment".into());
        let _permit = self.0.sign_ins.try_acquire().map_err(busy)?;
        let state = self.0.consensus.cluster_state();
        let Person { identity, link, name, teams, doubt, doubt_of_rule } =
            provider.person(code, &state.accounts).await?;
        let identity = match identity {
            Ok(identity) => identity,
            Err(refusal) => {
                log_refusal(&name, &refusal);
                if let Some(link) = &link
                    && doubt_of_rule.is_none()
                {
                    self.suspend(link, &name).await?;
                }
                if let Some(link) = link
                    && let Err(error) = self.reduce_teams(&link, teams, doubt).await
                {
                    tracing::warn!(person = &*name, %error, "the memberships of a refused person were not updated");
                }
                return Err(refusal);
            }
        };
        let admission = self.admit(&identity).await.inspect_err(|error| log_refusal(&name, error))?;
        let followed = self.follow_sign_in(&admission, &identity, &name, doubt_of_rule).await;
        followed.inspect_err(|error| log_refusal(&name, error))?;
        // People who share an account would get each other's teams.
        if admission.is_shared {
            return Ok((admission, Some(name)));
        }
        let followed = self.follow_teams(&admission.account, teams, doubt).await;
        followed.inspect_err(|error| log_refusal(&name, error))?;
        Ok((admission, None))
    }

    /// Ends or lowers the memberships that a refused person has lost, and adds none. Those whose entries still match stay, so
    /// that a mistake in `rules` does not end the keys that managers have made for their teams.
    async fn reduce_teams(
        &self,
        person: &Link,
        teams: BTreeMap<AccountName, MemberRole>,
        doubt: Option<IdentityError>,
    ) -> Result<(), IdentityError> {
        let consensus = &self.0.consensus;
        consensus.linearize().await.map_err(|error| IdentityError::Unavailable(error.to_string()))?;
        let state = consensus.cluster_state();
        let Some(member) = state.accounts.of_person(person, None) else { return Ok(()) };
        let mut kept = BTreeMap::new();
        for (team, role) in teams {
            if let Some(present) = state.teams.get(&team, member).map(|it| it.role) {
                kept.insert(team, role.min(present));
            }
        }
        self.follow_teams(member, kept, doubt).await
    }

    /// In doubt, the sign-in fails rather than end a membership, and with it the keys that its manager has made.
    async fn follow_teams(
        &self,
        member: &AccountName,
        teams: BTreeMap<AccountName, MemberRole>,
        doubt: Option<IdentityError>,
    ) -> Result<(), IdentityError> {
        let consensus = &self.0.consensus;
        consensus.linearize().await.map_err(|error| IdentityError::Unavailable(error.to_string()))?;
        let state = consensus.cluster_state();
        let changes = state.changes_by_provider(member, &teams);
        let present = |team| state.teams.get(team, member);
        if let Some(doubt) = doubt
            && changes.iter().any(|(team, role)| *role < present(team).map(|it| it.role))
        {
            return Err(doubt);
        }
        for team in
            teams.keys().filter(|team| present(team).is_none() && changes.iter().all(|(new, _)| new != *team))
        {
            tracing::warn!(%team, %member, "an account was not added to its team of `[[oidc.teams]]`: `muster members add` says why");
        }
        if !changes.is_empty() {
            let command = Command::Teams(teams::Command::Follow { member: member.clone(), teams });
            let reply = consensus.propose(command).await;
            if reply.map_err(|error| IdentityError::Unavailable(error.to_string()))? == Ok(Reply::Revoked) {
                consensus.wait_for_revocations().await;
            }
        }
        Ok(())
    }

    fn for_people(&self) -> Option<&Provider> {
        self.0.providers.iter().find(|provider| provider.config.client_id.is_some())
    }
}
