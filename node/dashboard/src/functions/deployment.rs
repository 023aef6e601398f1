//! Changes of a function's spec. Each begins with the whole current spec, and is refused if the function is no longer the one
//! that its form showed.

use axum::body::Body;
use axum::response::Response;
use data_encoding::HEXLOWER;
use http::Method;
use maud::{Html, html};
use muster_api::{Function, FunctionSpec};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{api_path, path_of};
use crate::failure::Failure;
use crate::forms::{Fields, done};
use crate::visitor::{Visitor, name, parse};

/// The version alone is not enough: some settings can be changed in place, and a function that is deleted and created again
/// counts anew.
pub(super) fn revision(function: &Function) -> String {
    blake3::hash(json!([function.version, function.created_at, function.spec]).to_string().as_bytes())
        .to_string()
}

pub(super) fn revision_field(function: &Function) -> Html {
    html! { input type="hidden" name="revision" value=(revision(function)); }
}

/// The function that a form has shown.
pub(super) async fn unchanged(
    visitor: &Visitor,
    function: &str,
    fields: &Fields,
) -> Result<Function, Failure> {
    let function: Function = visitor.get_latest(&api_path(function)?).await?;
    if fields.text("revision") != revision(&function) {
        return Err(Failure::conflict(format!(
            "nothing was deployed, because the function was changed after this page was loaded: it is at version {} now. \
             Copy your changes, reload the page, and apply them again",
            function.version
        )));
    }
    Ok(function)
}

/// Replaces version `based_on`, which is 0 for a new function, and leads to one of the function's pages.
pub(super) async fn put(
    visitor: &Visitor,
    function: &str,
    based_on: u64,
    spec: &FunctionSpec,
    page: &str,
) -> Result<Response, Failure> {
    let path = format!("{}?if_version={based_on}", api_path(function)?);
    put_at(visitor, &path, based_on, spec, page).await
}

/// As [`put`], with the API's path and query.
pub(super) async fn put_at(
    visitor: &Visitor,
    path: &str,
    based_on: u64,
    spec: &FunctionSpec,
    page: &str,
) -> Result<Response, Failure> {
    let response = visitor.send(Method::PUT, path, spec).await?;
    let Function { name, version, .. } = parse(&response)?;
    if version == based_on {
        return Ok(done(visitor, &format!("{}{page}", path_of(&name)), "Nothing has changed."));
    }
    deployed(visitor, &response, page)
}

/// `response` is the API's to a deployment or rollback. The new version may still fail to start.
pub(super) fn deployed(visitor: &Visitor, response: &[u8], page: &str) -> Result<Response, Failure> {
    let Function { name, version, warning, .. } = parse(response)?;
    let warning = warning.map(|warning| format!(" Warning: {warning}")).unwrap_or_default();
    Ok(done(
        visitor,
        &format!("{}{page}", path_of(&name)),
        &format!("Version {version} is created.{warning}"),
    ))
}

/// An account can only name packages that it has uploaded itself, so this uploads one that a colleague has deployed.
pub(super) async fn adopt(visitor: &Visitor, digest: &str) -> Result<(), Failure> {
    let path = format!("/v1/packages/{}", name(digest)?);
    if visitor.open(&path).await.is_err() {
        let content = visitor.open(&format!("{path}/content")).await?.into_body();
        visitor.send_body(Method::PUT, &path, content).await?;
    }
    Ok(())
}

/// Returns the package's digest.
pub(super) async fn upload(visitor: &Visitor, package: Vec<u8>) -> Result<String, Failure> {
    let digest = format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(&package)));
    visitor.send_body(Method::PUT, &format!("/v1/packages/{digest}"), Body::from(package)).await?;
    Ok(digest)
}
