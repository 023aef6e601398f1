//! Admits a request with this node's current state, which is refreshed if it may be stale.

use std::net::IpAddr;
use std::sync::Arc;

use http::request::Parts;
use muster_api::ErrorCode;
use muster_core::{ClusterState, mutant};

use super::admit::{AdmittedRequest, PermissionCheck, admit};
use super::lease::Needs;
use crate::error::{ErrorKind, InvocationError};
use crate::gateway::Gateway;
use crate::headers::api_key::api_key;

/// Admits a request. Before it is refused, the state is refreshed.
pub(crate) async fn admit_fresh(
    gateway: &Gateway,
    head: &Parts,
    address: Option<IpAddr>,
    needs: Needs<'_>,
) -> Result<AdmittedRequest, InvocationError> {
    gateway.renew_lease(needs).await?;
    let key = api_key(&head.headers)
        .map_err(|error| InvocationError::not_started(ErrorKind::Unauthenticated, error.to_string()))?;
    let key = key.as_deref();
    let state = permissions(gateway, key);
    let admit = |state: &Arc<ClusterState>| {
        let now = gateway.control.now();
        let mut admitted = admit(state, now, head, key, &gateway.config, address, &gateway.alias_calls)?;
        admitted.checked = PermissionCheck::new(state, now);
        Ok::<_, InvocationError>(admitted)
    };
    match admit(&state) {
        // The key, function or grant may have been created through another node a moment ago, or a private version drained.
        Err(error) if error.kind.may_be_stale() || error.code() == ErrorCode::Unavailable => {
            gateway.refresh(needs).await;
            admit(&gateway.control.state())
        }
        decided => decided,
    }
}

/// The state that decides what the holder of a key may do.
#[cfg_attr(
    not(feature = "mutants"),
    expect(unused_variables, reason = "a seeded bug keeps the state by the key")
)]
pub(crate) fn permissions(gateway: &Gateway, key: Option<&str>) -> Arc<ClusterState> {
    mutant!("permissions-kept", kept by key => gateway.control.state())
}
