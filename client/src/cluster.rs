//! The cluster and its nodes.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue, Method};
use muster_api::{Cluster, CreateToken, CreatedToken, KeyRotation, Node, Platform, Transferred};

use crate::client::{given, route};
use crate::transport::{Call, RetryRule};
use crate::{Body, Client, Consistency, Error, ResponseBody};

impl Client {
    /// Leader, members and health, as the node that responds knows them.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.get(&["v1", "cluster"], &[]).await
    }

    /// The host names of routes, with the state of their certificates.
    pub async fn domains(&self) -> Result<Vec<muster_api::Domain>, Error> {
        self.get(&["v1", "domains"], &[]).await
    }

    /// Restarts the back-off of a host name whose certificate orders have failed.
    pub async fn retry_certificate(&self, host: &str) -> Result<(), Error> {
        self.post_empty(&["v1", "domains", host, "retry"]).await
    }

    /// The nodes with their capacity, reserved resources and condition.
    pub async fn nodes(&self) -> Result<Vec<Node>, Error> {
        self.get(&["v1", "nodes"], &[]).await
    }

    /// The architecture and C library of the node that responds, and the interpreters of the nodes that have these labels.
    pub async fn platform(&self, placement: &BTreeMap<String, String>) -> Result<Platform, Error> {
        let labels: Vec<_> = placement.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let labels = (!labels.is_empty()).then(|| labels.join(","));
        self.get(&["v1", "platform"], &given([("placement", labels.as_deref())])).await
    }

    /// Streams a backup of the whole state, the bodies of async invocations, and the packages unless `packages` is false. It
    /// is complete only if [`muster_archive::Decoder`] accepts its end. The node aborts it if a file is lost.
    ///
    /// # Errors
    /// If the backup cannot be started. Later errors come from [`ResponseBody::chunk`].
    pub async fn backup(&self, packages: bool) -> Result<ResponseBody, Error> {
        let query: &[_] = if packages { &[] } else { &[("packages", "false")] };
        self.get_streamed(&["v1", "cluster", "backup"], query).await
    }

    /// Like [`backup`](Self::backup), but files that no reachable node has are left out. [`muster_archive::Report`] counts them.
    ///
    /// # Errors
    /// If the backup cannot be started. Later errors come from [`ResponseBody::chunk`].
    pub async fn lenient_backup(&self, packages: bool) -> Result<ResponseBody, Error> {
        let local = (self.consistency() == Consistency::Local).then_some(("consistency", "local"));
        let query: Vec<_> = (!packages).then_some(("packages", "false")).into_iter().chain(local).collect();
        let prefer = (HeaderName::from_static("prefer"), HeaderValue::from_static("handling=lenient"));
        let options = &self.transport.options;
        let call = Call {
            method: Method::GET,
            path: route(&["v1", "cluster", "backup"], &query)?,
            headers: HeaderMap::from_iter([prefer]),
            body: Body::empty(),
            repeat: RetryRule::Harmless,
            limit: None,
            head_limit: Some(options.attempt_timeout),
            deadline: options.deadline,
            wait_and_retry: options.wait_and_retry,
            streams: true,
            invocation: false,
        };
        Ok(self.transport.send(&call).await?.body)
    }

    /// The metrics of one node, in Prometheus' text format. Use a client that has only this node.
    pub async fn metrics(&self) -> Result<String, Error> {
        let body = self.get_streamed(&["metrics"], &[]).await?.bytes().await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// What any node of the cluster has counted by function, in Prometheus' text format: invocations, their durations,
    /// and waiting requests.
    pub async fn traffic(&self, node: u64) -> Result<String, Error> {
        self.get_text(&["v1", "nodes", &node.to_string(), "traffic"], &[]).await
    }

    /// Creates a token with which one node can join. Only this response contains it. The client never retries
    /// this after sending it; an unused token expires.
    pub async fn create_join_token(&self, create: &CreateToken) -> Result<CreatedToken, Error> {
        self.post(&["v1", "cluster", "tokens"], create).await
    }

    /// Removes a node permanently: after it is drained, or immediately with `force`. This returns when the
    /// removal has started; it is complete when [`cluster`](Self::cluster) no longer lists the node.
    pub async fn remove_node(&self, node: u64, force: bool) -> Result<(), Error> {
        let query: &[(&str, &str)] = if force { &[("force", "true")] } else { &[] };
        self.delete(&["v1", "cluster", "nodes", &node.to_string()], query).await
    }

    /// Transfers the leadership to node `to`, or to any voter that has caught up. Returns the new leader.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<u64, Error> {
        let transferred: Transferred =
            self.post(&["v1", "cluster", "transfer"], &serde_json::json!({ "to": to })).await?;
        Ok(transferred.leader)
    }

    /// Starts the work that a cluster holds after `muster-node restore --paused`. Has no effect on other clusters.
    pub async fn resume(&self) -> Result<(), Error> {
        self.post_empty(&["v1", "cluster", "resume"]).await
    }

    /// Confirms that today is `date`, such as `2026-11-23`, so that a cluster clock that is behind advances to the hosts' time.
    /// This cannot be undone. Returns 409 if a voter's host has another date.
    pub async fn confirm_date(&self, date: &str) -> Result<(), Error> {
        let path = route(&["v1", "cluster", "resume"], &[("date", date)])?;
        self.call(Method::POST, path, Body::empty(), RetryRule::Harmless).await.map(drop)
    }

    /// Dismisses the warning that the cluster has continued from old copies of its data. Has no effect without one.
    pub async fn dismiss_revert(&self) -> Result<(), Error> {
        self.post_empty(&["v1", "cluster", "dismiss"]).await
    }

    /// Begins to replace the peer secret, and then the key for secrets. [`key_rotation`](Self::key_rotation) shows the
    /// progress.
    pub async fn rotate_peer_secret(&self) -> Result<(), Error> {
        self.post_empty(&["v1", "cluster", "rotation", "peer-secret"]).await
    }

    /// Begins to replace the key for secrets. Later backups need the new key, so save a node's `secrets.key_file` once
    /// [`key_rotation`](Self::key_rotation) shows that the rotation is complete.
    pub async fn rotate_secrets_key(&self) -> Result<(), Error> {
        self.post_empty(&["v1", "cluster", "rotation", "secrets-key"]).await
    }

    /// The progress of the rotation of the cluster's keys.
    pub async fn key_rotation(&self) -> Result<KeyRotation, Error> {
        self.get(&["v1", "cluster", "rotation"], &[]).await
    }

    /// Moves a node's instances to other nodes and places no new ones there until it is undrained.
    pub async fn drain_node(&self, node: u64) -> Result<(), Error> {
        self.put_empty(&["v1", "nodes", &node.to_string(), "drain"]).await
    }

    /// Allows new instances on a node again.
    pub async fn undrain_node(&self, node: u64) -> Result<(), Error> {
        self.delete(&["v1", "nodes", &node.to_string(), "drain"], &[]).await
    }

    /// Succeeds if any node is ready to serve. Tries each node at most once, without waiting.
    ///
    /// # Errors
    /// The error of the last node.
    pub async fn readyz(&self) -> Result<(), Error> {
        self.probe("/readyz").await
    }

    /// As [`readyz`](Self::readyz), for a node that has started its engines and can run instances.
    pub async fn engine_readyz(&self) -> Result<(), Error> {
        self.probe("/readyz/engine").await
    }

    /// As [`readyz`](Self::readyz), for a node whose process responds, with or without a quorum.
    pub async fn livez(&self) -> Result<(), Error> {
        self.probe("/livez").await
    }

    /// The OpenAPI document of the HTTP API.
    pub async fn openapi(&self) -> Result<serde_json::Value, Error> {
        self.call(Method::GET, "/openapi.json".to_owned(), Body::empty(), RetryRule::Harmless).await?.json()
    }
}
