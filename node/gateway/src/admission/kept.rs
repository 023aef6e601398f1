//! Admits a request by the decision about an earlier one with the same key and callee.
//!
//! **Invariant.** A decision is used only while the state that it was made with is the current one, and while its key is valid. So it
//! is the one that [`admit`](super::admit::admit) would make. Each worker has its own, with copies of all that requests clone.
//!
//! A request that names a tenant always gets a new decision. There may be so many tenants that they would displace all others.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;

use http::request::Parts;
use muster_core::ClusterState;
use muster_core::functions::{Callee, Protocol, Spec};
use muster_core::references::Owner;
use muster_core::units::{Millis, Timestamp};
use muster_net::shards::{Local, PerWorker};

use super::admit::{AdmittedRequest, PermissionCheck, called, check_head, target_of};
use super::credential::Credential;
use crate::config::Config;
use crate::deps::ControlPlane;
use crate::headers::TENANT;

/// A key must be valid for this long, too.
const KEPT_FOR: Millis = Millis::from_secs(1);
/// For each worker. With more, all are forgotten.
const KEPT_MAX: usize = 1024;

/// By the hash of the key and the callee, which clients cannot predict.
#[derive(Default)]
pub(crate) struct KeptDecisions(PerWorker<HashMap<u64, Decision>>);

struct Decision {
    /// What the path calls.
    called: Box<str>,
    admitted: AdmittedRequest,
}

/// The key, or nothing for an anonymous caller. `None` for other credentials, whose use is audited or depends on more.
fn plain_key<'a>(credential: Option<&'a Credential<'_>>) -> Option<Option<&'a str>> {
    match credential {
        None => Some(None),
        Some(Credential::Key(key)) => Some(Some(key)),
        Some(Credential::Acting(..) | Credential::Visit(_)) => None,
    }
}

/// Takes a time that depends on the lengths alone.
fn is_same(kept: Option<&str>, key: Option<&str>) -> bool {
    let Some((kept, key)) = kept.zip(key) else { return kept.is_none() && key.is_none() };
    let differences = kept.bytes().zip(key.bytes()).fold(0, |all, (a, b)| all | (a ^ b));
    kept.len() == key.len() && std::hint::black_box(differences) == 0
}

impl KeptDecisions {
    /// `None` if the request needs a new decision. That includes all that are refused.
    pub(crate) fn admit(
        &self,
        control: &dyn ControlPlane,
        config: &Config,
        head: &Parts,
        credential: Option<&Credential<'_>>,
    ) -> Option<AdmittedRequest> {
        let key = plain_key(credential)?;
        if head.headers.contains_key(TENANT) {
            return None;
        }
        let called = called(head.uri.path());
        let decisions = self.0.local();
        let decision = decisions.get(&decisions.hasher().hash_one((key, called)))?;
        let kept = &decision.admitted;
        let kept_key = kept.credential.as_ref().and_then(Credential::key);
        if *decision.called != *called || !is_same(kept_key, key) || !kept.checked.holds(control) {
            return None;
        }
        check_head(head, config, &kept.callee.function, &kept.spec).ok()?;
        Some(AdmittedRequest {
            credential: kept.credential.clone(),
            account: kept.account.clone(),
            callee: kept.callee.clone(),
            created_at: kept.created_at,
            owner: kept.owner.clone(),
            alias: None,
            spec: kept.spec.clone(),
            target: target_of(head).ok()?,
            unverified: None,
            checked: kept.checked.clone(),
        })
    }

    /// Keeps a decision, unless it depends on more than the key, the callee and the state.
    pub(crate) fn keep(
        &self,
        state: &Arc<ClusterState>,
        now: Timestamp,
        head: &Parts,
        admitted: &AdmittedRequest,
    ) {
        let AdmittedRequest { credential, account, callee, owner, spec, .. } = admitted;
        let Some(key) = plain_key(credential.as_ref()) else { return };
        let until = now + KEPT_FOR;
        let is_plain = |spec: &Spec| !matches!(spec.protocol, Protocol::Lambda | Protocol::None);
        let resolved =
            if callee.tenant.is_some() { state.called(callee, now) } else { state.functions.called(callee) };
        let is_settled = resolved.is_some_and(|called| {
            called.health.consecutive_failures == 0
                && called.version.release.has_passed()
                && called.function.admits_all_paths_alike()
        });
        if admitted.alias.is_some()
            || head.headers.contains_key(TENANT)
            || !is_plain(spec)
            || !is_settled
            || credential.as_ref().is_some_and(|credential| credential.account(state, until).is_err())
        {
            return;
        }
        const VALID: &str = "it is a name already";
        let admitted = AdmittedRequest {
            credential: credential.clone(),
            account: account.as_str().parse().expect(VALID),
            callee: Callee { function: callee.function.as_str().parse().expect(VALID), ..callee.clone() },
            created_at: admitted.created_at,
            owner: Owner { account: owner.account.as_str().parse().expect(VALID), ..*owner },
            alias: None,
            spec: Local::new(Arc::clone(spec)),
            target: http::Uri::default(),
            unverified: None,
            checked: PermissionCheck::new(state, until),
        };
        let mut decisions = self.0.local();
        let called = called(head.uri.path());
        if decisions.len() >= KEPT_MAX {
            decisions.clear();
        }
        let hash = decisions.hasher().hash_one((key, called));
        decisions.insert(hash, Decision { called: called.into(), admitted });
    }

    /// Frees their memory, and the keys in it. To be called regularly.
    pub(crate) fn forget_outdated(&self, control: &dyn ControlPlane) {
        for mut decisions in self.0.all() {
            decisions.retain(|_, decision| decision.admitted.checked.holds(control));
        }
    }
}
