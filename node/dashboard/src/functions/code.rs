//! The editor for the text files of a small package.

use axum::body::Body;
use axum::extract::{Path, Query};
use axum::response::Response;
use http::Method;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use maud::{Html, html};
use muster_api::{Function, FunctionSpec};
use serde::Deserialize;
use tokio::task::spawn_blocking;

use super::archive::{Archive, PACKED_BYTES_MAX, TEXT_BYTES_MAX};
use super::deployment::{adopt, put, revision_field, unchanged, upload};
use super::{api_path, changeable, function_page, path_of, rollout};
use crate::failure::Failure;
use crate::forms::{done, encoded, form, textarea};
use crate::visitor::{VerifiedForm, Visitor};

const FILES_SHOWN: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Params {
    file: String,
}

pub(super) async fn show(
    visitor: Visitor,
    Path(function): Path<String>,
    Query(Params { file }): Query<Params>,
) -> Result<Html, Failure> {
    let (function, versions) = changeable(&visitor, &function).await?;
    let content = match open(&visitor, &function.spec).await {
        Ok(archive) => editor(&visitor, &function, &archive, &file),
        Err(failure) => html! {
            p.empty { "The code cannot be edited here: " (failure.into_reason()?) ". Deploy it with " code { "muster up" } "." }
        },
    };
    let state = rollout::section(&visitor, &function, &versions).await;
    let content = html! { (state) (content) };
    Ok(function_page(&visitor, &function, "/code", content).await)
}

fn editor(visitor: &Visitor, function: &Function, archive: &Archive, chosen: &str) -> Html {
    let files = archive.texts();
    let command = function.spec.command.as_deref().unwrap_or_default();
    let is_run = |file: &&str| command.iter().any(|word| word.trim_start_matches("./") == *file);
    let file = match chosen {
        "" => files.iter().copied().find(is_run).or(files.first().copied()).unwrap_or_default(),
        chosen => chosen,
    };
    html! {
        div.editor {
            nav.panel aria-label="Files" {
                @for path in files.iter().take(FILES_SHOWN) {
                    a href={ "?file=" (encoded(path)) } aria-current=[(*path == file).then_some("true")] { (path) }
                }
                @if files.len() > FILES_SHOWN { small { "and " (files.len() - FILES_SHOWN) " more" } }
            }
            @if let Some(text) = archive.text(file) {
                (form(visitor, &format!("{}/code", path_of(&function.name)), html! {
                    (revision_field(function))
                    input type="hidden" name="file" value=(file);
                    label.wide data-editor { (file) (textarea("text", 22, text)) }
                    div.actions {
                        button.primary { "Deploy" }
                        small { "The other files and the settings stay. Nothing is built or installed, and " code { "function.toml" } " is not read." }
                    }
                }))
            } @else {
                p.empty { "The package has no such text file of at most " (TEXT_BYTES_MAX >> 10) " KiB." }
            }
        }
    }
}

pub(super) async fn deploy(
    Path(function): Path<String>,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let Function { name: function, version, mut spec, .. } = unchanged(&visitor, &function, &fields).await?;
    let archive = open(&visitor, &spec).await?;
    let file = fields.lines("file");
    let text = fields.lines("text");
    let page = format!("/code?file={}", encoded(&file));
    let Some(before) = archive.text(&file) else {
        return Err(Failure::bad_request(format!("the package has no text file `{file}`")));
    };
    if text.len() > TEXT_BYTES_MAX {
        return Err(Failure::bad_request(format!("a file may have {} KiB here", TEXT_BYTES_MAX >> 10)));
    }
    if before.replace("\r\n", "\n") == text {
        return Ok(done(&visitor, &format!("{}{page}", path_of(&function)), "Nothing has changed."));
    }
    if let Some(digest) = archive.dependencies() {
        adopt(&visitor, digest).await?;
    }
    let package =
        spawn_blocking(move || archive.with_text(&file, &text)).await.map_err(Failure::unexpected)?;
    spec.package = Some(upload(&visitor, package.map_err(Failure::bad_request)?).await?);
    let response = put(&visitor, &function, version, &spec, &page).await?;
    // Otherwise only the next request would show whether the code starts. The version is deployed even if this is refused.
    let start = format!("{}/start", api_path(&function)?);
    let _started = visitor.send_body(Method::POST, &start, Body::empty()).await;
    Ok(response)
}

async fn open(visitor: &Visitor, spec: &FunctionSpec) -> Result<Archive, Failure> {
    let digest = match (&spec.image, &spec.package) {
        (Some(_), _) => return Err(Failure::conflict("the function runs an image")),
        (None, None) => return Err(Failure::conflict("the function has no package")),
        (None, Some(digest)) => digest,
    };
    let body = visitor.open(&format!("/v1/packages/{digest}/content")).await?.into_body();
    let package = match Limited::new(body, PACKED_BYTES_MAX).collect().await {
        Ok(package) => package.to_bytes(),
        Err(error) if error.is::<LengthLimitError>() => {
            return Err(Failure::conflict(format!(
                "its package has more than {} MiB",
                PACKED_BYTES_MAX >> 20
            )));
        }
        Err(error) => return Err(Failure::unexpected(error)),
    };
    let archive = spawn_blocking(move || Archive::open(&package)).await.map_err(Failure::unexpected)?;
    archive.map_err(|why| Failure::conflict(format!("its package cannot be opened: {why}")))
}
