//! The requests about functions with the types of `muster-wire`, for the CLI. Not covered by the compatibility promise.

use http::header::{CONNECTION, HOST, UPGRADE};
use http::{HeaderValue, Method, StatusCode};
use muster_api::headers::TCP_UPGRADE;
use muster_api::{ChangeOwner, Rollback};
use muster_wire::{
    EditFunction, Function, FunctionSettings, FunctionSpec, ImageInspection, InspectImage, Version,
};

use crate::client::route;
use crate::invoke::InvocationPath;
use crate::lists::list;
use crate::transport::RetryRule;
use crate::{Body, Client, Error, Invocation, List, Request};

/// Its methods do what those of [`Client`] with the same names do.
#[derive(Clone, Copy, Debug)]
pub struct Wire<'a>(pub(crate) &'a Client);

impl Client {
    #[doc(hidden)]
    pub fn wire(&self) -> Wire<'_> {
        Wire(self)
    }
}

impl Wire<'_> {
    pub fn function_list() -> List<Function> {
        list(&["functions"], &[])
    }

    pub fn version_list(function: &str) -> List<Version> {
        list(&["functions", function, "versions"], &[])
    }

    pub async fn function(self, name: &str) -> Result<Function, Error> {
        self.0.get(&["v1", "functions", name], &[]).await
    }

    pub async fn functions(self) -> Result<Vec<Function>, Error> {
        self.0.get(&["v1", "functions"], &[]).await
    }

    pub async fn versions(self, name: &str) -> Result<Vec<Version>, Error> {
        self.0.get(&["v1", "functions", name, "versions"], &[]).await
    }

    pub async fn inspect_image(self, function: &str, image: &str) -> Result<ImageInspection, Error> {
        let asked = InspectImage { image: image.to_owned() };
        self.0.post(&["v1", "functions", function, "inspect-image"], &asked).await
    }

    /// `query`: `restart` or `if_version`.
    pub async fn put_function(
        self,
        name: &str,
        spec: &FunctionSpec,
        query: &[(&str, &str)],
    ) -> Result<(bool, Function), Error> {
        let (status, function) = self.0.put(&["v1", "functions", name], query, spec).await?;
        Ok((status == StatusCode::CREATED, function))
    }

    pub async fn roll_back(self, name: &str, to: Option<u64>) -> Result<Function, Error> {
        self.0.post(&["v1", "functions", name, "rollback"], &Rollback { to }).await
    }

    pub async fn set_owner(self, name: &str, account: &str) -> Result<Function, Error> {
        self.transfer(name, account, false).await
    }

    /// With `use_existing_secrets`, the app takes the new owner's values of the secrets that both accounts have.
    pub async fn transfer(
        self,
        name: &str,
        account: &str,
        use_existing_secrets: bool,
    ) -> Result<Function, Error> {
        let body = ChangeOwner { account: account.to_owned() };
        let query: &[_] = if use_existing_secrets { &[("use_existing_secrets", "true")] } else { &[] };
        Ok(self.0.put(&["v1", "functions", name, "owner"], query, &body).await?.1)
    }

    pub async fn start_function(self, name: &str) -> Result<Function, Error> {
        let path = route(&["v1", "functions", name, "start"], &[])?;
        self.0.call(Method::POST, path, Body::empty(), RetryRule::Harmless).await?.json()
    }

    /// Opens a connection to a function with `protocol = "tcp"`.
    pub async fn connect(self, name: &str) -> Result<reqwest::Upgraded, Error> {
        let request = Request::get()
            .header(CONNECTION, HeaderValue::from_static("upgrade"))
            .header(UPGRADE, HeaderValue::from_static(TCP_UPGRADE));
        self.0.invoke(name, request).await?.body.upgrade().await
    }

    /// Requests a page of an app through the client's node, so that the app's host name need not resolve here.
    pub async fn get_at_host(self, host: HeaderValue, path: &str) -> Result<Invocation, Error> {
        self.0.invoke_at(InvocationPath::Exact(path.to_owned()), Request::get().header(HOST, host)).await
    }

    pub async fn function_settings(self, name: &str) -> Result<FunctionSettings, Error> {
        self.0.get(&["v1", "functions", name, "settings"], &[]).await
    }

    pub async fn edit_function(self, name: &str, edit: &EditFunction) -> Result<FunctionSettings, Error> {
        self.0.patch(&["v1", "functions", name, "settings"], edit).await
    }
}
