//! The leader orders and renews certificates. If two nodes believe that they lead, one order is wasted, which does no harm.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, HttpClient, Identifier,
    NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use muster_consensus::Consensus;
use muster_core::certificates::{Certificate, Command};
use muster_net::tasks::{Next, while_leader};
use muster_tls::HostCertificate;
use tokio::sync::OnceCell;

use super::{AcmeConfig, CHECK_EVERY};
use crate::secrets::{Purpose, Secrets};

const REQUEST_LIMIT: Duration = Duration::from_secs(30);
/// How long the authority may take to check a challenge, and again to sign.
const POLL_POLICY: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(90));
/// Orders at the same time, so that a slow host name does not delay the others much.
const ORDERS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Orders {
    config: AcmeConfig,
    consensus: Consensus,
    secrets: Secrets,
    client: reqwest::Client,
}

impl Orders {
    pub(super) fn new(config: AcmeConfig, consensus: Consensus, secrets: Secrets) -> anyhow::Result<Self> {
        let client = muster_net::web_client::builder(config.ca_file.as_deref()).context("`acme.ca_file`")?;
        let client = muster_outbound::rule().apply(client).timeout(REQUEST_LIMIT).build()?;
        Ok(Orders { client, config, consensus, secrets })
    }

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
                due.for_each_concurrent(ORDERS_MAX, |(host, failures)| {
                    self.attempt(&account, host, failures)
                })
                .await;
            }
            if self.consensus.is_leader() {
                self.forget_unused().await;
            }
            next
        })
        .await;
    }

    /// The host names that need an order now, each with its failures so far.
    async fn due(&self) -> Vec<(String, u32)> {
        let (state, mut due) = (Arc::clone(&self.consensus.state().state), Vec::new());
        if state.paused {
            return due;
        }
        for host in self.config.wanted(&state) {
            let mut known = state.certificates.hosts.get(host).cloned().unwrap_or_default();
            // The private key is lost after a restore without `secrets.key_file`.
            if let Some(certificate) = &known.certificate
                && self.secrets.decrypt(Purpose::Certificate(host), &certificate.key).await.is_err()
            {
                known.certificate = None;
            }
            if known.order_at(&self.config.directory) <= self.consensus.now() {
                due.push((host.to_owned(), known.failure.map_or(0, |failure| failure.count)));
            }
        }
        due
    }

    /// A certificate is kept until it expires, so that a route that comes back needs no new one.
    async fn forget_unused(&self) {
        let now = self.consensus.now();
        let unused = self.consensus.with_state(|state| {
            let wanted = self.config.wanted(state);
            let mut unwanted =
                state.certificates.hosts.iter().filter(|(host, _)| !wanted.contains(host.as_str()));
            let found = unwanted
                .find(|(_, known)| known.certificate.as_ref().is_none_or(|last| last.expires_at < now));
            found.map(|(host, _)| host.clone())
        });
        if let Some(host) = unused {
            let _tried_again_later = self.commit(Command::Forget { host }).await;
        }
    }

    async fn attempt(&self, account: &OnceCell<Account>, host: String, failures: u32) {
        if !self.consensus.is_leader() {
            return;
        }
        let order = async { self.order(account.get_or_try_init(|| self.account()).await?, &host).await };
        let Err(error) = order.await else { return tracing::info!(host, "a certificate was issued") };
        tracing::warn!(host, "no certificate was issued: {error:#}");
        let reason = format!("{:.500}", format!("{error:#}"));
        let _tried_again_later = self.commit(Command::Fail { host, failures: failures + 1, reason }).await;
    }

    /// The cluster's account. It is created if there is none, or if the authority does not know it any more.
    async fn account(&self) -> anyhow::Result<Account> {
        let AcmeConfig { directory, email, .. } = &self.config;
        let builder = || Account::builder_with_http(Box::new(AcmeHttpClient(self.client.clone())));
        let unreachable = || format!("cannot use the ACME directory {directory}");
        let contact = email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = Vec::from_iter(contact.as_deref());
        let stored = self.consensus.with_state(|state| state.certificates.account.clone());
        if let Some((_, credentials)) = stored.filter(|(known, _)| known == directory)
            && let Ok(credentials) = self.secrets.decrypt(Purpose::AcmeAccount, &credentials).await
        {
            let account = builder()
                .from_credentials(serde_json::from_str(&credentials)?)
                .await
                .with_context(unreachable)?;
            let is_gone =
                |kind: &str| kind.ends_with(":accountDoesNotExist") || kind.ends_with(":unauthorized");
            match account.update_contacts(&contact).await {
                Err(instant_acme::Error::Api(problem)) if problem.r#type.as_deref().is_some_and(is_gone) => {}
                _ => return Ok(account),
            }
        }
        let new =
            NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) =
            builder().create(&new, directory.clone(), None).await.with_context(unreachable)?;
        let credentials =
            self.secrets.encrypt(Purpose::AcmeAccount, &serde_json::to_string(&credentials)?).await?;
        self.commit(Command::SetAccount { directory: directory.clone(), credentials }).await?;
        Ok(account)
    }

    async fn order(&self, account: &Account, host: &str) -> anyhow::Result<()> {
        let unconfirmed =
            || format!("the authority could not confirm that port 80 of `{host}` leads to `acme.listen`");
        let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(host.to_owned())])).await?;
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
        let status = order.poll_ready(&POLL_POLICY).await;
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
        let (issued_at, expires_at) = (parsed.not_before.max(self.consensus.now()), parsed.not_after);
        anyhow::ensure!(issued_at < expires_at, "the new certificate has expired already: check the clocks");
        let (directory, key) =
            (self.config.directory.clone(), self.secrets.encrypt(Purpose::Certificate(host), &key).await?);
        let certificate = Arc::new(Certificate { directory, chain, key, issued_at, expires_at });
        self.commit(Command::Store { host: host.to_owned(), certificate }).await
    }

    async fn commit(&self, command: Command) -> anyhow::Result<()> {
        self.consensus.propose(muster_core::Command::Certificates(command)).await??;
        Ok(())
    }
}

async fn challenge_error(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let challenges = &authorization.refresh().await.ok()?.challenges;
    challenges.iter().find_map(|challenge| challenge.error.as_ref()?.detail.clone())
}

struct AcmeHttpClient(reqwest::Client);

impl HttpClient for AcmeHttpClient {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let (client, (head, body)) = (self.0.clone(), request.into_parts());
        let url = head.uri.to_string();
        let exchange = async move {
            let request = http::Request::from_parts(head, body.collect().await?.to_bytes());
            anyhow::Ok(
                http::Response::<reqwest::Body>::from(client.execute(request.try_into()?).await?).into(),
            )
        };
        let explained = move |error: anyhow::Error| {
            instant_acme::Error::Other(
                muster_outbound::rule().explain(&url, format_args!("{error:#}")).into(),
            )
        };
        Box::pin(async move { exchange.await.map_err(explained) })
    }
}
