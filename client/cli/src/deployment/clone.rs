//! `--clone-data`: an environment or a preview that begins with the data of production.
//!
//! The CLI only asks for fresh snapshots. The cluster gives them to the new volumes, with the deployment.

use futures_util::future::try_join_all;
use muster_client::api::{Function, FunctionSpec};
use muster_client::{Client, PutOptions};
use muster_core::volumes::OUTSIDE;

use crate::confirm::Confirmation;
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::output::note;
use crate::volumes;

#[derive(clap::Args, Default)]
pub(crate) struct CloneData {
    /// Begin the volumes of an environment or a preview, and of its accessories, with production's data. If it has data already,
    /// replacing that needs confirmation
    #[arg(long, conflicts_with_all = ["keep", "plan"])]
    pub(crate) clone_data: bool,
}

pub(crate) struct Cloning {
    source: Function,
    /// Whether the user has agreed that present data is replaced.
    replaces: bool,
}

impl CloneData {
    /// `app`: the name of production. `file`: what is deployed.
    pub(crate) async fn choose(
        &self,
        client: &Client,
        app: &str,
        file: &FunctionFile,
        confirmation: &Confirmation,
    ) -> Result<Option<Cloning>, Failure> {
        if !self.clone_data {
            return Ok(None);
        }
        let name = &file.name;
        if name == app {
            return Err(Failure::Usage(format!(
                "--clone-data copies the data of `{app}`: add --environment or --name for the function that gets it"
            )));
        }
        let source = client.function(app).await.doing(format_args!("clone the data of `{app}`"))?;
        let present = volumes::of_app(client, name, &file.spec).await?;
        let replaces = present.iter().any(|volume| !volume.snapshots.is_empty());
        if replaces {
            note(&format!("`{name}` has data already, which it keeps without --clone-data"));
            confirmation.require(&format!("replace the data of `{name}` with that of `{app}`"))?;
        }
        Ok(Some(Cloning { source, replaces }))
    }
}

impl Cloning {
    /// Takes the snapshots, and returns the options of the deployment. Call it right before that.
    pub(crate) async fn begin(&self, client: &Client) -> Result<PutOptions, Failure> {
        let Function { name, spec, .. } = &self.source;
        let mut used = volumes::of_app(client, name, spec).await?;
        used.retain(|volume| volume.path.is_some());
        try_join_all(used.into_iter().map(|volume| volumes::with_fresh_snapshot(client, volume))).await?;
        let mut options = PutOptions::default();
        options.clone_data = Some(name.clone());
        options.replace_data = self.replaces;
        Ok(options)
    }

    /// Waits until the volumes of the deployed function have the data.
    pub(crate) async fn finish(
        &self,
        client: &Client,
        name: &str,
        spec: &FunctionSpec,
    ) -> Result<(), Failure> {
        let source = &self.source.name;
        let failures = volumes::failed_restores(client, volumes::of_app(client, name, spec).await?).await?;
        if !failures.is_empty() {
            return Err(Failure::failed(format!("`{name}` is deployed, but {}", failures.join("; "))));
        }
        let exception = if self.source.tenants.is_some() { ", without that of its tenants" } else { "" };
        note(&format!("`{name}` has a copy of the data of `{source}`{exception}"));
        if client.volumes(Some(source)).await.is_ok_and(|all| all.iter().any(|it| it.state == OUTSIDE)) {
            note(&format!("  it lacks what `{source}` has written outside of volumes"));
        }
        if self.replaces {
            note("  its previous files are snapshots: see `muster volume list`");
        }
        Ok(())
    }
}
