//! `--keep`: a new volume that begins with the files of the running instance.
//!
//! The CLI only adds the volume, and names the instance in an annotation. The cluster moves the files.

use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_client::api::{Function, FunctionSpec, UnsavedFiles, VolumeSpec};
use muster_core::unsaved::keep_annotation;
use muster_core::volumes::{SIZE_MB_DEFAULT, SIZE_MB_ELASTIC};

use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::project::volumes::{add, to_toml};
use crate::{file, function_file};

#[derive(clap::Args, Default)]
pub(crate) struct Keep {
    /// Make this directory or SQLite file a volume that begins with the files of the running instance, and add it to
    /// function.toml. Can be repeated
    #[arg(long, value_name = "PATH", conflicts_with = "plan")]
    keep: Vec<String>,
}

/// The volumes that a deployment fills from its instance.
#[derive(Default)]
pub(crate) struct Kept {
    volumes: Vec<VolumeSpec>,
    /// The function file, and the environment in it that is deployed.
    path: PathBuf,
    environment: Option<String>,
    /// The new text of that file, if it lacks some of the volumes.
    edit: Option<String>,
}

impl Keep {
    /// A path that is in a volume already is left out, so that a script can repeat the option. `spec` is from the function
    /// file at `file`.
    pub(crate) async fn choose(
        &self,
        client: &Client,
        deployed: Option<&Function>,
        spec: &FunctionSpec,
        file: &Path,
        environment: Option<&str>,
    ) -> Result<Kept, Failure> {
        let mut kept =
            Kept { path: file.to_owned(), environment: environment.map(str::to_owned), ..Kept::default() };
        if self.keep.is_empty() {
            return Ok(kept);
        }
        let Some(Function { name: app, .. }) = deployed else {
            return Err(refused("the function is not deployed, so it has no files to keep".into()));
        };
        if deployed.is_some_and(|function| function.tenants.is_some()) {
            return Err(refused("each tenant has its own files, and they cannot be taken from all".into()));
        }
        let mut filled = client.volumes(Some(app)).await.doing("list the volumes")?;
        filled.retain(|it| !it.detached && (!it.snapshots.is_empty() || it.state == "shared"));
        let mut all = spec.volumes.clone();
        for given in &self.keep {
            let path = cleaned(given);
            if ["", "/"].contains(&path.as_str()) || path.contains(char::is_control) {
                return Err(Failure::Usage(format!(
                    "--keep `{given}`: name a directory or an SQLite file of the app"
                )));
            }
            add(&mut all, &path);
            let Some(volume) = all.iter().find(|it| Path::new(&path).starts_with(cleaned(&it.path))) else {
                return Err(refused(format!("`{path}` contains another volume, or the app has too many")));
            };
            match filled.iter().find(|it| it.name == volume.name) {
                Some(known) if known.path == Some(cleaned(&volume.path)) && spec.volumes.contains(volume) => {
                    note(&format!("`{path}` is in the volume `{}` already", volume.name));
                }
                Some(known) => {
                    return Err(refused(format!(
                        "the volume `{}` has other files: in function.toml, give `{path}` a volume with another name",
                        known.name
                    )));
                }
                None if kept.volumes.contains(volume) => {}
                None => kept.volumes.push(volume.clone()),
            }
        }
        if !kept.is_empty() {
            note(
                "--keep takes the files as after a power cut: what the app has only in memory, as Redis may, is not kept",
            );
        }
        Ok(kept)
    }
}

impl Kept {
    pub(crate) fn is_empty(&self) -> bool {
        self.volumes.is_empty()
    }

    /// Fails if the files cannot be taken.
    async fn check(&self, client: &Client, name: &str) -> Result<UnsavedFiles, Failure> {
        let paths: Vec<_> = self.volumes.iter().map(|volume| cleaned(&volume.path)).collect();
        let checked = client.check_keep(name, &paths).await;
        checked.doing(format_args!("keep the files of `{name}`, so nothing was deployed"))
    }

    /// Adds the volumes to `spec`. Call it right before the deployment.
    pub(crate) async fn apply(
        &mut self,
        client: &Client,
        name: &str,
        spec: &mut FunctionSpec,
    ) -> Result<(), Failure> {
        if self.is_empty() {
            return Ok(());
        }
        let UnsavedFiles { kept_from, kept_bytes, room_mb, .. } = self.check(client, name).await?;
        let instance = kept_from.ok_or_else(|| refused("the cluster has named no instance".into()))?;
        let mut added = Vec::new();
        let mut total_mb = 0;
        for (volume, bytes) in self.volumes.iter().zip(kept_bytes) {
            // A file system needs room of its own, and the app writes until it stops.
            let needed_mb =
                u32::try_from(bytes.saturating_add(bytes / 4).div_ceil(1 << 20)).unwrap_or(u32::MAX);
            let is_reserved = volume.durability == Some(muster_client::api::Durability::Snapshot);
            let most_mb =
                volume.size_mb.unwrap_or(if is_reserved { SIZE_MB_DEFAULT } else { SIZE_MB_ELASTIC });
            if needed_mb > most_mb {
                let path = &volume.path;
                return Err(refused(format!(
                    "`{path}` needs {needed_mb} MiB, but its volume can have only {most_mb}: list it in function.toml with a larger `size_mb`"
                )));
            }
            if !spec.volumes.contains(volume) {
                added.push(volume.clone());
            }
            total_mb += u64::from(if is_reserved { most_mb } else { needed_mb });
            spec.annotations.insert(keep_annotation(&volume.name), instance.clone());
        }
        if let Some(room_mb) = room_mb.filter(|room_mb| total_mb > *room_mb) {
            return Err(refused(format!(
                "the volumes would take {total_mb} MiB, but the host has room for {room_mb}"
            )));
        }
        if !added.is_empty() {
            self.edit = Some(add_to_file(&self.path, self.environment.as_deref(), &added, spec)?);
        }
        Ok(())
    }

    /// Writes the function file, once the cluster has accepted the deployment.
    pub(crate) fn save(&self) -> Result<(), Failure> {
        for VolumeSpec { name, path, .. } in &self.volumes {
            note(&format!("the files in `{path}` move into the volume `{name}` when their instance stops"));
        }
        let Some(text) = &self.edit else { return Ok(()) };
        let shown = file::shown(&self.path);
        std::fs::write(&self.path, text).map_err(|error| {
            Failure::failed(format!(
                "it is deployed, but {shown} cannot be written: {error}\n  it should be:\n{text}"
            ))
        })?;
        note(&format!("  {shown} has the new `[[volumes]]`: commit it"));
        Ok(())
    }
}

/// Returns the new text of the function file, and changes `spec` as that text does.
fn add_to_file(
    path: &Path,
    environment: Option<&str>,
    added: &[VolumeSpec],
    spec: &mut FunctionSpec,
) -> Result<String, Failure> {
    let by_hand =
        || refused(format!("add this to {}, and repeat the command:{}", file::shown(path), to_toml(added)));
    if path == Path::new("-") {
        return Err(by_hand());
    }
    let edited = function_file::read(path, true)?.with_volumes(added).ok_or_else(by_hand)?;
    let wanted = match environment {
        Some(name) => edited.in_environment(name)?.spec,
        None => edited.spec.clone(),
    };
    // An environment may have its own list.
    if !added.iter().all(|volume| wanted.volumes.contains(volume)) {
        return Err(by_hand());
    }
    // Those of the image are not in the file.
    spec.volumes.retain(|volume| !wanted.volumes.contains(volume));
    spec.volumes.splice(..0, wanted.volumes);
    // Its default depends on the volumes.
    spec.scaling.max = wanted.scaling.max;
    spec.disposable_files = wanted.disposable_files;
    Ok(edited.text().to_owned())
}

/// Without `.`, empty names and a final `/`.
fn cleaned(path: &str) -> String {
    let names: Vec<_> = path.split('/').filter(|name| !["", "."].contains(name)).collect();
    format!("{}{}", if path.starts_with('/') { "/" } else { "" }, names.join("/"))
}

fn refused(why: String) -> Failure {
    Failure::failed(format!("nothing was deployed: --keep: {why}"))
}
