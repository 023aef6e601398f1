//! Makes the working directory and the volumes of an image writable, with the files that the image has there.
//!
//! Docker's own writable layer and volumes could fill the disk, and a tmpfs would hide the files. So Docker mounts an overlay, as an
//! anonymous volume. Its lower directory is a *seed*: a copy of the files that is made once for each image. Its upper directory is in
//! the host's shared memory, where the kernel charges each page to the container that wrote it.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bollard::models::{
    ContainerCreateBody, HostConfig, ImageInspect, Mount, MountType, MountVolumeOptions,
    MountVolumeOptionsDriverConfig,
};
use muster_core::ids::{ClusterId, InstanceId, NodeId};
use muster_hostnet::tools::run;
use rustix::thread::{CapabilitySet, capabilities};
use tokio::sync::Mutex;

use super::api::docker_status;
use super::inherited::InheritedSettings;
use super::{DockerEngine, container};
use crate::error::EngineError;
use crate::instance::Launch;
use crate::secrets::make_private;

const PARTIAL: &str = "partial";
pub(super) const NO_LINK: &str = "on this host, an SQLite file can be a volume only beside the image's files in its working directory: use a directory";
/// The most images to remember. Beyond this, some are tried again.
const UNSUPPORTED_MAX: usize = 1000;

#[derive(Debug)]
pub(super) struct Overlays {
    /// Has `BOOT.IMAGE/NUMBER` for each writable directory of an image. A power cut may have damaged those of an earlier boot.
    seeds: PathBuf,
    boot: String,
    /// Has `INSTANCE/NUMBER/upper`.
    changes: PathBuf,
    /// The name of the container from which a seed is copied. Locked while seeds are made or removed.
    copier: Mutex<String>,
    /// The images for which Docker has failed to mount a volume, for example because it runs in a virtual machine. An image can
    /// cause such an error too, so it says nothing about the others.
    unsupported: parking_lot::Mutex<BTreeSet<String>>,
}

impl Overlays {
    /// `None` if the node could not remove the files of other users.
    pub(super) fn new(seeds: &Path, cluster: ClusterId, node: NodeId) -> Option<Overlays> {
        let needed = CapabilitySet::CHOWN | CapabilitySet::DAC_OVERRIDE | CapabilitySet::FOWNER;
        capabilities(None).ok()?.effective.contains(needed).then_some(Overlays {
            seeds: std::path::absolute(seeds).ok()?,
            boot: fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned(),
            changes: format!("/dev/shm/muster-{cluster}-{node}-changes").into(),
            copier: Mutex::new(format!("muster-{cluster}-seed-{node}")),
            unsupported: parking_lot::Mutex::default(),
        })
    }

    /// Whether an error shows that an image cannot have overlays here. Then its later launches do without.
    pub(super) fn give_up_after(&self, image: &str, error: &EngineError) -> bool {
        if !is_mount_failure(error) {
            return false;
        }
        tracing::warn!(
            image,
            "the working directory of an image is read-only, and its volumes start empty: {}",
            error.reason()
        );
        let mut unsupported = self.unsupported.lock();
        if unsupported.len() >= UNSUPPORTED_MAX {
            unsupported.clear();
        }
        unsupported.insert(image.to_owned());
        true
    }

    pub(super) async fn remove(&self, instance: InstanceId) {
        remove(&self.changes.join(instance.to_string())).await;
    }

    /// Removes the changes of all other instances in the background. No launch may be under way.
    pub(super) fn retain(&self, instances: &BTreeSet<InstanceId>) {
        for (name, path) in entries(&self.changes) {
            if name.parse().is_ok_and(|instance| !instances.contains(&instance)) {
                tokio::spawn(async move { remove(&path).await });
            }
        }
    }

    /// Puts a symbolic link into the overlay that has `path`.
    pub(super) fn link(
        &self,
        instance: InstanceId,
        inherited: &InheritedSettings,
        path: &str,
        target: &str,
    ) -> io::Result<()> {
        let within = |(number, directory): (usize, &String)| {
            let upper = self.changes.join(format!("{instance}/{number}/upper"));
            Some((upper, Path::new(path).strip_prefix(directory).ok()?))
        };
        let deepest = inherited.writable().into_iter().enumerate().filter_map(within).last();
        let (upper, rest) =
            deepest.filter(|(upper, _)| upper.is_dir()).ok_or_else(|| io::Error::other(NO_LINK))?;
        // A launch may be repeated.
        if upper.join(rest).symlink_metadata().is_ok() {
            return Ok(());
        }
        let mut directory = upper.clone();
        for name in rest.parent().into_iter().flatten() {
            directory.push(name);
            if !directory.symlink_metadata().is_ok_and(|found| found.is_dir()) {
                fs::create_dir(&directory)?;
                fs::set_permissions(&directory, Permissions::from_mode(0o777))?;
            }
        }
        std::os::unix::fs::symlink(target, upper.join(rest))
    }

    fn mount(&self, instance: InstanceId, number: usize, lower: &Path, target: &str) -> io::Result<Mount> {
        make_private(&self.changes)?;
        let [upper, work] =
            ["upper", "work"].map(|name| self.changes.join(format!("{instance}/{number}/{name}")));
        fs::create_dir_all(&upper).and_then(|()| fs::create_dir_all(&work))?;
        // Only Docker knows the id of the image's user.
        fs::set_permissions(&upper, Permissions::from_mode(0o777))?;
        let [lower, upper, work] = [lower, &upper, &work].map(Path::display);
        let options = format!(
            "nosuid,nodev,index=off,redirect_dir=on,lowerdir={lower},upperdir={upper},workdir={work}"
        );
        Ok(volume(target, [("type", "overlay"), ("device", "overlay"), ("o", &options)], false))
    }
}

impl Drop for Overlays {
    fn drop(&mut self) {
        let _has_instances = fs::remove_dir(&self.changes);
    }
}

impl DockerEngine {
    /// Changes the settings of a container so that it can write to the directories of its image, if this host allows that.
    pub(super) async fn add_overlays(
        &self,
        body: &mut ContainerCreateBody,
        launch: &Launch,
        image: &ImageInspect,
        inherited: &InheritedSettings,
    ) -> Result<(), EngineError> {
        let Some((overlays, seed)) = self.seed(image, inherited).await? else { return Ok(()) };
        let host = body.host_config.get_or_insert_default();
        let tmpfs = host.tmpfs.get_or_insert_default();
        let mounts = host.mounts.get_or_insert_default();
        for (number, target) in inherited.writable().into_iter().enumerate() {
            let lower = seed.join(number.to_string());
            if mounts.iter().any(|mount| mount.target.as_ref() == Some(target)) {
                continue;
            }
            if entries(&lower).next().is_none() {
                tmpfs.insert(target.clone(), container::tmpfs_options(launch.spec.memory_mb));
            } else {
                tmpfs.remove(target);
                mounts.push(overlays.mount(launch.instance, number, &lower, target).map_err(failed)?);
            }
        }
        Ok(())
    }

    /// Copies the files of an image now, so that its first launch does not wait for that.
    pub(super) async fn prepare_seed(&self, id: &str) -> Result<(), EngineError> {
        let image = super::api::inspect_image(&self.docker, id).await?;
        self.seed(&image, &InheritedSettings::read(id, &image)?).await.map(drop)
    }

    /// Removes the seeds of images that are gone, and what a crash has left.
    pub(super) async fn remove_unused_seeds(&self) -> Result<(), EngineError> {
        let Some(overlays) = &self.overlays else { return Ok(()) };
        let Ok(copier) = overlays.copier.try_lock() else { return Ok(()) };
        for (name, path) in entries(&overlays.seeds) {
            if let Some((_, id)) = name.split_once('.').filter(|(boot, _)| *boot == overlays.boot) {
                let found = super::api::inspect_image(&self.docker, id).await;
                if !found.is_err_and(|error| docker_status(&error) == Some(404)) {
                    continue;
                }
            }
            self.remove(&copier).await?;
            // Renamed first, so that a partly removed seed is never mistaken for a complete one.
            let removed = overlays.seeds.join(format!("{:x}", muster_util::random::id()));
            fs::rename(path, &removed).map_err(failed)?;
            remove(&removed).await;
        }
        Ok(())
    }

    /// `None` if the image needs none, or cannot have one.
    async fn seed(
        &self,
        image: &ImageInspect,
        inherited: &InheritedSettings,
    ) -> Result<Option<(&Overlays, PathBuf)>, EngineError> {
        let overlays = if inherited.writable().is_empty() { None } else { self.overlays.as_ref() };
        let Some((overlays, id)) = overlays.zip(image.id.as_deref()) else { return Ok(None) };
        if overlays.unsupported.lock().contains(id) {
            return Ok(None);
        }
        let seed = overlays.seeds.join(format!("{}.{}", overlays.boot, id.trim_start_matches("sha256:")));
        if seed.exists() {
            return Ok(Some((overlays, seed)));
        }
        let copier = overlays.copier.lock().await;
        if !seed.exists() {
            make_private(&overlays.seeds).map_err(failed)?;
            let room = self.logs.disk().of(&overlays.seeds).room_for(image.size.unwrap_or(0).unsigned_abs());
            room.map_err(|source| EngineError::NoRoom { image: id.to_owned(), source })?;
            let partial = overlays.seeds.join(PARTIAL);
            match self.copy_out(&copier, id, inherited, &partial).await {
                Err(error) if overlays.give_up_after(id, &error) => return Ok(None),
                copied => copied?,
            }
            fs::rename(partial, &seed).map_err(failed)?;
        }
        Ok(Some((overlays, seed)))
    }

    /// Docker fills the empty volumes of a container from its image when it creates it. This one is never started.
    async fn copy_out(
        &self,
        name: &str,
        image: &str,
        inherited: &InheritedSettings,
        to: &Path,
    ) -> Result<(), EngineError> {
        self.remove(name).await?;
        remove(to).await;
        let mut mounts = Vec::new();
        for (number, target) in inherited.writable().into_iter().enumerate() {
            let directory = to.join(number.to_string());
            fs::create_dir_all(&directory).map_err(failed)?;
            mounts.push(volume(
                target,
                [("type", "none"), ("device", &directory.to_string_lossy()), ("o", "bind")],
                true,
            ));
        }
        let blank = inherited.labels.iter().map(|label| (label.clone(), String::new()));
        let body = ContainerCreateBody {
            image: Some(image.to_owned()),
            entrypoint: Some(vec!["/never-started".to_owned()]),
            labels: Some(blank.chain([(container::CLUSTER.to_owned(), self.cluster.to_string())]).collect()),
            host_config: Some(HostConfig {
                mounts: Some(mounts),
                network_mode: Some("none".into()),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        if !self.create(name, image, body).await? {
            return Err(EngineError::NameTaken { name: name.to_owned() });
        }
        self.remove(name).await?;
        if !inherited.has_user {
            // Such an image expects to run as root, who may change all of its files.
            let given = run("chown", &["-hR", container::USER, &to.to_string_lossy()], "").await;
            given.map_err(io::Error::other).map_err(failed)?;
        }
        Ok(())
    }
}

pub(super) fn is_mount_failure(error: &EngineError) -> bool {
    let reason = error.reason();
    reason.contains("failed to mount local volume") && !reason.contains("no space left")
}

/// An anonymous volume, which is removed with its container.
pub(super) fn volume(target: &str, options: [(&str, &str); 3], is_filled: bool) -> Mount {
    let options = HashMap::from(options.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let driver = MountVolumeOptionsDriverConfig { name: Some("local".into()), options: Some(options) };
    Mount {
        typ: Some(MountType::VOLUME),
        target: Some(target.to_owned()),
        volume_options: Some(MountVolumeOptions {
            no_copy: Some(!is_filled),
            driver_config: Some(driver),
            ..MountVolumeOptions::default()
        }),
        ..Mount::default()
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name().display().to_string(), entry.path()))
}

/// With `rm`, because a function can nest directories deeply enough to overflow the stack of `remove_dir_all`.
async fn remove(directory: &Path) {
    if directory.exists()
        && let Err(why) = run("rm", &["-rf", &directory.to_string_lossy()], "").await
    {
        tracing::warn!(directory = %directory.display(), "the files of a container cannot be removed: {why:.300}");
    }
}

fn failed(error: io::Error) -> EngineError {
    EngineError::Refused { operation: "make the directories of the image writable", source: error.into() }
}
