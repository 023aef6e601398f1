//! Requests about functions.

use std::io;

use futures_util::{Stream, TryStreamExt, stream};
use http::{Method, StatusCode};
use muster_api::{ErrorCode, Function, FunctionSpec, LogLine};
use tokio::io::AsyncBufReadExt;
use tokio_util::io::StreamReader;

use crate::{Api, Client, Refusal, encode};

/// How often a change is attempted if the function is modified concurrently.
const CHANGE_ATTEMPTS: usize = 10;

impl<A: Api + ?Sized> Client<A> {
    pub async fn function(&self, name: &str) -> Result<Function, Refusal> {
        self.get(&function_path(name, "")).await
    }

    /// Creates a function. 409 if it exists.
    pub async fn create(&self, name: &str, spec: &FunctionSpec) -> Result<Function, Refusal> {
        self.put(&function_path(name, "?if_version=0"), spec).await
    }

    /// Changes some fields of a function's spec, without undoing what others change at the same time.
    pub async fn change(
        &self,
        name: &str,
        edit: impl Fn(&mut Function) -> Result<(), Refusal>,
    ) -> Result<Function, Refusal> {
        let mut function = self.function(name).await?;
        for _ in 0..CHANGE_ATTEMPTS {
            let version = function.version;
            edit(&mut function)?;
            match self.put(&function_path(name, &format!("?if_version={version}")), &function.spec).await {
                Err(refusal) if refusal.status == StatusCode::CONFLICT => {
                    function = self.function(name).await?;
                    if function.version == version {
                        return Err(refusal);
                    }
                }
                done => return done,
            }
        }
        Err(Refusal::new(ErrorCode::Stale, format!("others keep changing `{name}`: try again")))
    }

    /// Starts an instance of the current version, unless one is ready.
    pub async fn start(&self, name: &str) -> Result<(), Refusal> {
        self.send(Method::POST, &function_path(name, "/start"), ()).await.map(drop)
    }

    /// The output of a function. An empty `instance` or `since` selects everything.
    pub async fn logs(
        &self,
        name: &str,
        instance: &str,
        since: &str,
        follow: bool,
    ) -> Result<impl Stream<Item = LogLine> + Send + Unpin + use<A>, Refusal> {
        let query = format!("/logs?instance={}&since={}&follow={follow}", encode(instance), encode(since));
        let body = self.send(Method::GET, &function_path(name, &query), ()).await?.into_body();
        let lines = StreamReader::new(body.into_data_stream().map_err(io::Error::other)).lines();
        Ok(Box::pin(stream::unfold(lines, |mut lines| async move {
            let line = lines.next_line().await.ok()??;
            Some((serde_json::from_str(&line).ok()?, lines))
        })))
    }
}

pub fn function_path(name: &str, rest: &str) -> String {
    format!("/v1/functions/{}{rest}", encode(name))
}
