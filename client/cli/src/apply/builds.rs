//! The deployments of a directory's functions and connectors, which are all built before anything is planned.

use std::collections::BTreeMap;
use std::path::Path;

use muster_client::Client;

use super::directory::{Content, Directory, Resource};
use crate::context::Context;
use crate::deployment::accessories::Images;
use crate::deployment::source::Packed;
use crate::deployment::{Deployment, image};
use crate::failure::Failure;
use crate::output::note;
use crate::{function_file, project};

#[derive(Default)]
pub(super) struct Builds {
    pub(super) by_name: BTreeMap<String, Deployment>,
    /// The generated projects of connectors, which have their packages.
    generated: Vec<tempfile::TempDir>,
}

impl Builds {
    pub(super) async fn of(context: &Context, directory: &Directory) -> Result<Builds, Failure> {
        let mut builds = Builds::default();
        for resource in &directory.resources {
            let failed = |_: &Failure| {
                note(&format!("nothing was changed, because {} cannot be built", resource.file.display()))
            };
            if let Some(packed) = builds.pack(&context.client, resource).await.inspect_err(failed)? {
                builds.by_name.insert(resource.name.clone(), Deployment::of_spec(packed, None));
            }
        }
        Ok(builds)
    }

    /// `None` for a plan or an account.
    async fn pack(&mut self, client: &Client, resource: &Resource) -> Result<Option<Packed>, Failure> {
        let packed = match &resource.content {
            Content::Function(file) => {
                let dir = resource.file.parent().unwrap_or(&resource.file);
                // What an image has declared is kept with its function. Other files need no request here.
                let before =
                    if file.spec.image.is_some() { image::deployed(client, &file.name).await? } else { None };
                Packed::of_file(client, dir, (**file).clone(), None, before.as_ref(), Images::Build).await?
            }
            Content::Project(dir, _) => build(client, dir).await?,
            Content::Connector(connector) => {
                let generated = connector.write_project()?;
                let dir = project::folder(generated.path())?;
                self.generated.push(generated);
                build(client, &dir).await?
            }
            Content::Plan(_) | Content::Account(_) => return Ok(None),
        };
        Ok(Some(packed))
    }
}

async fn build(client: &Client, dir: &Path) -> Result<Packed, Failure> {
    let file = function_file::read(&project::ensure_function_file(dir)?, false)?;
    Packed::of_project(client, dir, file).await
}
