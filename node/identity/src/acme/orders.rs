//! The leader orders and renews certificates. If two nodes believe that they lead, one order is wasted, which does no harm.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::{StreamExt, stream};
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use muster_consensus::Consensus;
use muster_core::certificates::{Certificate, Command, Host};
use muster_net::tasks::{Next, while_leader};
use muster_tls::HostCertificate;
use tokio::sync::OnceCell;

use super::authority::{Authority, retry_after};
use super::renewal_info::certificate_id;
use super::{AcmeConfig, CHECK_EVERY};
use crate::secrets::{Purpose, Secrets};

/// How long the authority may take to check a challenge, and again to sign.
const POLL_POLICY: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(90));
/// Orders at the same time, so that a slow host name does not delay the others much.
const ORDERS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Orders {
    pub(super) config: AcmeConfig,
    pub(super) consensus: Consensus,
    pub(super) secrets: Secrets,
    pub(super) authority: Authority,
}

impl Orders {
    /// Never returns.
    pub(super) async fn run(self) {
        // A node that restarts as the leader first applies its log.
        tokio::time::sleep(CHECK_EVERY).await;
        let next = Next::After(CHECK_EVERY);
        while_leader(self.consensus.clone(), next, async move || {
            // A new leader may not have applied the last certificates yet.
            if !self.due().await.is_empty() && self.consensus.linearize().await.is_ok() {
                let account = OnceCell::new();
                let due = stream::iter(self.due().await);
                due.for_each_concurrent(ORDERS_MAX, |(host, known)| self.attempt(&account, host, known))
                    .await;
            }
            if self.consensus.is_leader() {
                self.forget_unused().await;
            }
            next
        })
        .await;
    }

    /// The host names that need an order now, each with what the cluster has for it.
    async fn due(&self) -> Vec<(String, Host)> {
        let state = Arc::clone(&self.consensus.state().state);
        let mut due = Vec::new();
        if state.paused {
            return due;
        }
        let new = self.config.new_app_hosts(&state, self.consensus.now());
        let mut hosts = self.config.wanted(&state);
        hosts.extend(new.iter().map(String::as_str));
        for host in hosts {
            let mut known = state.certificates.hosts.get(host).cloned().unwrap_or_default();
            // The private key is lost after a restore without `secrets.key_file`.
            if let Some(certificate) = &known.certificate
                && self.secrets.decrypt(Purpose::Certificate(host), &certificate.key).await.is_err()
            {
                known.certificate = None;
            }
            if known.order_at(&self.config.directory) <= self.consensus.now() {
                due.push((host.to_owned(), known));
            }
        }
        due
    }

    /// A certificate is kept until it expires, so that a route that comes back needs no new one. So is a
    /// `Retry-After`.
    async fn forget_unused(&self) {
        let now = self.consensus.now();
        let unused = self.consensus.with_state(|state| {
            let wanted = self.config.wanted(state);
            let mut unwanted =
                state.certificates.hosts.iter().filter(|(host, _)| !wanted.contains(host.as_str()));
            let found = unwanted.find(|(_, known)| {
                let not_before = known.failure.as_ref().and_then(|failure| failure.not_before);
                known.certificate.as_ref().map(|last| last.expires_at).max(not_before) < Some(now)
            });
            found.map(|(host, _)| host.clone())
        });
        if let Some(host) = unused {
            let _tried_again_later = self.commit(Command::Forget { host }).await;
        }
    }

    /// The orders of a round share the account, or the failure to get it.
    async fn attempt(&self, account: &OnceCell<anyhow::Result<Account>>, host: String, known: Host) {
        if !self.consensus.is_leader() {
            return;
        }
        let ordered = match account.get_or_init(|| self.account()).await {
            Ok(account) => self.order(account, &host, &known).await,
            Err(shared) => return self.record_failure(host, &known, shared).await,
        };
        match ordered {
            Ok(()) => tracing::info!(host, "a certificate was issued"),
            Err(error) => self.record_failure(host, &known, &error).await,
        }
    }

    async fn record_failure(&self, host: String, known: &Host, error: &anyhow::Error) {
        tracing::warn!(host, "no certificate was issued: {error:#}");
        let reason = format!("{:.500}", format!("{error:#}"));
        let failures =
            known.failure_at(&self.config.directory).map_or(0, |failure| failure.count).saturating_add(1);
        let directory = Some(self.config.directory.clone());
        let not_before = retry_after(error).map(|pause| self.consensus.now() + pause);
        let _tried_again_later =
            self.commit(Command::Fail { host, failures, reason, not_before, directory }).await;
    }

    /// Names the certificate that the order replaces, which exempts it from Let's Encrypt's rate limits.
    async fn new_order(&self, account: &Account, host: &str, known: &Host) -> anyhow::Result<Order> {
        let identifiers = [Identifier::Dns(host.to_owned())];
        let present = known.certificate.as_ref().filter(|present| present.directory == self.config.directory);
        if let Some(id) = present.and_then(|present| certificate_id(&present.chain)) {
            match account
                .new_order(&NewOrder::new(&identifiers).replaces(id))
                .await
                .map_err(anyhow::Error::from)
            {
                // The authority may lack ARI, or know the certificate as replaced, or as that of another account.
                Err(error) if retry_after(&error).is_none() => {}
                decided => return decided,
            }
        }
        Ok(account.new_order(&NewOrder::new(&identifiers)).await?)
    }

    async fn order(&self, account: &Account, host: &str, known: &Host) -> anyhow::Result<()> {
        let unconfirmed =
            || format!("the authority could not confirm that port 80 of `{host}` leads to `acme.listen`");
        let mut order = self.new_order(account, host, known).await?;
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status == AuthorizationStatus::Pending {
                let challenge = authorization.challenge(ChallengeType::Http01);
                let mut challenge = challenge.context("the authority offers no challenge over HTTP")?;
                let answer = challenge.key_authorization().as_str().to_owned();
                self.commit(Command::SetChallenge { host: host.to_owned(), answer }).await?;
                challenge.set_ready().await.with_context(unconfirmed)?;
            }
        }
        let status = match order.poll_ready(&POLL_POLICY).await.map_err(anyhow::Error::from) {
            Err(error) if retry_after(&error).is_some() => return Err(error),
            status => status,
        };
        if !matches!(status, Ok(OrderStatus::Ready)) {
            let why = challenge_error(&mut order)
                .await
                .or(status.err().map(|error| error.to_string()))
                .unwrap_or_default();
            bail!("{}: {why}", unconfirmed());
        }
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLL_POLICY).await?;
        let parsed = HostCertificate::parse(&chain, &key)?;
        // Authorities backdate certificates. One that has expired by this clock would be ordered endlessly.
        let issued_at = parsed.not_before.max(self.consensus.now());
        let expires_at = parsed.not_after;
        anyhow::ensure!(issued_at < expires_at, "the new certificate has expired already: check the clocks");
        let directory = self.config.directory.clone();
        let key = self.secrets.encrypt(Purpose::Certificate(host), &key).await?;
        let certificate = Arc::new(Certificate { directory, chain, key, issued_at, expires_at });
        self.commit(Command::Store { host: host.to_owned(), certificate }).await
    }

    pub(super) async fn commit(&self, command: Command) -> anyhow::Result<()> {
        super::commit(&self.consensus, command).await
    }
}

async fn challenge_error(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let challenges = &authorization.refresh().await.ok()?.challenges;
    challenges.iter().find_map(|challenge| challenge.error.as_ref()?.detail.clone())
}
