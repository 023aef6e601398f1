//! ACME Renewal Information (ARI, RFC 9773): the leader asks the authority when to renew each certificate. So it learns
//! that one is about to be revoked.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use data_encoding::BASE64URL_NOPAD;
use instant_acme::CertificateIdentifier;
use muster_consensus::Consensus;
use muster_core::certificates::{Certificate, Command, Renewal, backoff};
use muster_core::units::{Millis, Timestamp};
use muster_net::tasks::{Next, while_leader};
use muster_util::time::parse_time;
use serde::Deserialize;
use x509_parser::extensions::ParsedExtension;

use super::authority::{Authority, retry_after};
use super::{AcmeConfig, CHECK_EVERY, commit};

/// If the authority names no time. Let's Encrypt names the same.
const ASK_EVERY: Millis = Millis::from_secs(6 * 3600);
const ASK_AFTER_ERROR: Millis = Millis::from_secs(3600);
/// The bounds of the authority's `Retry-After`. Each response is written to the log.
const ASK_MIN: Millis = Millis::from_secs(10);
const ASK_MAX: Millis = Millis::from_secs(24 * 3600);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    renewal_info: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Information {
    suggested_window: Window,
}

#[derive(Deserialize)]
struct Window {
    start: String,
    end: String,
}

/// Keeps the renewal times in the state current. Never returns.
pub(super) async fn follow(config: AcmeConfig, consensus: Consensus, authority: Authority) {
    // For each host, how many certificates in a row were due at once. Such an authority must not cause endless orders.
    let mut due_at_once = BTreeMap::<String, u32>::new();
    let next = Next::After(CHECK_EVERY);
    while_leader(consensus.clone(), next, async move || {
        let due = due(&config, &consensus);
        if due.is_empty() {
            return next;
        }
        due_at_once
            .retain(|host, _| consensus.with_state(|state| state.certificates.hosts.contains_key(host)));
        let directory = authority.get::<Directory>(&config.directory).await;
        for (host, certificate, before) in due {
            let now = consensus.now();
            let asked = match &directory {
                Ok((Directory { renewal_info: Some(url) }, _)) => {
                    ask(&authority, url, &certificate).await.map_err(|error| failed(&host, &error))
                }
                Ok(_) => Ok((None, ASK_EVERY)),
                Err(error) => Err(failed(&host, error)),
            };
            let (mut at, pause) = asked.unwrap_or_else(|pause| (before.and_then(|before| before.at), pause));
            if before.is_none() {
                let count = due_at_once.entry(host.clone()).or_default();
                *count = if at.is_some_and(|at| at <= now + ASK_MIN) { count.saturating_add(1) } else { 0 };
            }
            if let Some(count) = due_at_once.get(&host).filter(|count| **count > 1) {
                at = at.map(|at| at.max(certificate.issued_at + backoff(count - 1)));
            }
            let renewal = Renewal { at, check_at: now + pause.clamp(ASK_MIN, ASK_MAX) };
            let command = Command::SetRenewal { host, issued_at: certificate.issued_at, renewal };
            if commit(&consensus, command).await.is_err() {
                return Next::After(ASK_MIN.to_duration());
            }
        }
        next
    })
    .await;
}

/// The valid certificates to ask about now, each with its host and the last advice.
fn due(config: &AcmeConfig, consensus: &Consensus) -> Vec<(String, Arc<Certificate>, Option<Renewal>)> {
    let now = consensus.now();
    consensus.with_state(|state| {
        if state.paused {
            return Vec::new();
        }
        let due = config.wanted(state).into_iter().filter_map(|host| {
            let known = state.certificates.hosts.get(host)?;
            let certificate = known.certificate.as_ref()?;
            let is_valid = certificate.directory == config.directory && now < certificate.expires_at;
            let is_due = known.renewal.is_none_or(|renewal| renewal.check_at <= now);
            (is_valid && is_due).then(|| (host.to_owned(), Arc::clone(certificate), known.renewal))
        });
        due.collect()
    })
}

/// When to renew, and the pause until the next request.
async fn ask(
    authority: &Authority,
    url: &str,
    certificate: &Certificate,
) -> anyhow::Result<(Option<Timestamp>, Millis)> {
    let id =
        certificate_id(&certificate.chain).context("the certificate names no authority key")?.to_string();
    let (Information { suggested_window: window }, pause) =
        authority.get(&format!("{}/{id}", url.trim_end_matches('/'))).await?;
    let start = parse_time("start", &window.start).map_err(anyhow::Error::msg)?;
    let end = parse_time("end", &window.end).map_err(anyhow::Error::msg)?;
    anyhow::ensure!(start < end, "the suggested window is empty");
    // Spread over the window, but the same at every request: drawing again each time would favor its start.
    let [first, second, ..] = *blake3::hash(id.as_bytes()).as_bytes();
    let share = u64::from(u16::from_le_bytes([first, second]));
    let offset = Millis(end.since(start).0.saturating_mul(share) >> u16::BITS);
    Ok((Some(start + offset), pause.unwrap_or(ASK_EVERY)))
}

/// Returns the pause until the next request.
fn failed(host: &str, error: &anyhow::Error) -> Millis {
    tracing::warn!(host, "the ACME renewal information of a certificate cannot be read: {error:#}");
    retry_after(error).unwrap_or(ASK_AFTER_ERROR)
}

/// How the authority knows the first certificate of a chain (RFC 9773, section 4.1).
pub(super) fn certificate_id(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(chain.as_bytes()).ok()?;
    let leaf = pem.parse_x509().ok()?;
    let key = leaf.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
        _ => None,
    })?;
    Some(CertificateIdentifier {
        authority_key_identifier: BASE64URL_NOPAD.encode(key.0).into(),
        serial: BASE64URL_NOPAD.encode(leaf.raw_serial()).into(),
    })
}
