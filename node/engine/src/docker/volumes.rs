//! Gives a container the volumes of its app.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;

use bollard::models::{ContainerCreateBody, HostConfig, ImageInspect, Mount, MountType};
use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use futures_util::StreamExt;
use muster_core::volumes::is_database;

use super::DockerEngine;
use super::api::{READ_DEADLINE, docker_status, within};
use super::inherited::InheritedSettings;
use super::{container, overlays};
use crate::volumes::{FILES_IN_CONTAINER, PASSWD, VolumeUser, user_id};
use crate::{EngineError, Launch};

const NOBODY: u32 = 65_534;

impl DockerEngine {
    /// Call it after the overlays were added.
    pub(super) fn add_volumes(
        &self,
        body: &mut ContainerCreateBody,
        launch: &Launch,
        image: &ImageInspect,
        inherited: &InheritedSettings,
    ) -> Result<(), EngineError> {
        let host = body.host_config.get_or_insert_default();
        let tmpfs = host.tmpfs.get_or_insert_default();
        let mounts = host.mounts.get_or_insert_default();
        for volume in &launch.volumes {
            let mut target = absolute(launch, image, &volume.path);
            if let Some(hiding) = inherited
                .writable()
                .into_iter()
                .find(|own| **own != target && Path::new(own).starts_with(&target))
            {
                return Err(failed(io::Error::other(format!(
                    "the image has a directory of its own at {hiding}, within {target}"
                ))));
            }
            if let Some(name) = volume.file_name() {
                let directory = format!("{FILES_IN_CONTAINER}/{}", volume.name);
                let overlays = self
                    .overlays
                    .as_ref()
                    .ok_or_else(|| io::Error::other(overlays::NO_LINK))
                    .map_err(failed)?;
                overlays
                    .link(launch.instance, inherited, &target, &format!("{directory}/{name}"))
                    .map_err(failed)?;
                target = directory;
            }
            tmpfs.remove(&target);
            mounts.retain(|mount| mount.target.as_ref() != Some(&target));
            mounts.push(mount(volume, target));
        }
        Ok(())
    }

    pub(super) async fn user_of_volumes(&self, launch: &Launch) -> Result<VolumeUser, EngineError> {
        let (id, image) = self.inspected(launch).await?;
        Ok(if InheritedSettings::read(&id, &image)?.has_user {
            VolumeUser::OfImage(0)
        } else {
            VolumeUser::One(NOBODY, NOBODY)
        })
    }

    pub(super) async fn user_of_image(&self, launch: &Launch) -> Result<Option<u32>, EngineError> {
        let (id, image) = self.inspected(launch).await?;
        let Some(user) = image.config.as_ref().and_then(|config| config.user.clone()) else {
            return Ok(None);
        };
        let mut out = tempfile::tempfile().map_err(failed)?;
        self.read_as_tar(launch, (&id, &image), PASSWD, &mut out).await?;
        let mut archive = tar::Archive::new(out);
        let passwd = archive.entries().map_err(failed)?.next().and_then(Result::ok);
        Ok(user_id(&user, passwd))
    }

    pub(super) async fn archive(
        &self,
        launch: &Launch,
        path: &str,
        out: &mut File,
    ) -> Result<bool, EngineError> {
        let (id, image) = self.inspected(launch).await?;
        let path = absolute(launch, &image, path) + if is_database(path) { "" } else { "/." };
        self.read_as_tar(launch, (&id, &image), &path, out).await
    }

    /// Writes what an image has at `path` as a tar. Docker reads it through a container, which is never started.
    async fn read_as_tar(
        &self,
        launch: &Launch,
        (id, image): (&str, &ImageInspect),
        path: &str,
        out: &mut File,
    ) -> Result<bool, EngineError> {
        let blank =
            InheritedSettings::read(id, image)?.labels.into_iter().map(|label| (label, String::new()));
        let body = ContainerCreateBody {
            image: Some(id.to_owned()),
            entrypoint: Some(vec!["/never-started".to_owned()]),
            labels: Some(blank.chain([(container::CLUSTER.to_owned(), self.cluster.to_string())]).collect()),
            host_config: Some(HostConfig { network_mode: Some("none".into()), ..HostConfig::default() }),
            ..ContainerCreateBody::default()
        };
        let name = format!("muster-{}-seed-{}", self.cluster, launch.instance);
        self.create(&name, id, body).await?;
        let copied = self.download(&name, path, out).await;
        self.remove(&name).await?;
        match copied {
            Err(error) if docker_status(&error) == Some(404) => Ok(false),
            copied => copied.and_then(|()| out.rewind().map_err(failed)).map(|()| true),
        }
    }

    async fn download(&self, container: &str, path: &str, out: &mut File) -> Result<(), EngineError> {
        let options = DownloadFromContainerOptionsBuilder::new().path(path).build();
        let mut chunks = self.docker.download_from_container(container, Some(options));
        while let Some(chunk) =
            within("read the image's files", READ_DEADLINE, async { chunks.next().await.transpose() }).await?
        {
            self.logs.disk().room_for(chunk.len() as u64).map_err(|full| failed(full.into()))?;
            out.write_all(&chunk).map_err(failed)?;
        }
        Ok(())
    }

    async fn inspected(&self, launch: &Launch) -> Result<(String, ImageInspect), EngineError> {
        let id = self.image_of(launch).await?;
        let image = super::api::inspect_image(&self.docker, &id).await?;
        Ok((id, image))
    }
}

pub(super) fn mount(volume: &crate::Mount, target: String) -> Mount {
    let source = volume.source.display().to_string();
    if volume.is_device {
        return overlays::volume(
            &target,
            [("type", "ext4"), ("device", &source), ("o", "nosuid,nodev,noatime")],
            false,
        );
    }
    Mount { typ: Some(MountType::BIND), source: Some(source), target: Some(target), ..Mount::default() }
}

fn absolute(launch: &Launch, image: &ImageInspect, path: &str) -> String {
    let of_image = image.config.as_ref().and_then(|config| config.working_dir.as_deref());
    let working_dir = launch.spec.container.working_dir.as_deref().or(of_image).unwrap_or("/");
    Path::new("/").join(working_dir).join(path).display().to_string()
}

fn failed(error: io::Error) -> EngineError {
    EngineError::Unexpected { operation: "mount a volume", problem: error.to_string() }
}
