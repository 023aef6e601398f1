//! Builds or opens the images of accessories, and fills in the ports and volumes that these declare.

use std::collections::BTreeMap;
use std::path::Path;

use muster_client::Client;
use muster_client::api::{Accessory, ImageFacts};

use crate::deployment::source::platform;
use crate::deployment::workers::name_of;
use crate::failure::Failure;
use crate::function_file::{FunctionFile, Source};
use crate::output::note;
use crate::project::package::{PackageFile, Upload};
use crate::project::{image, mounts};

type Accessories = BTreeMap<String, Accessory>;

/// Where the images come from that no registry has.
#[derive(Clone, Copy)]
pub(crate) enum Images<'a> {
    Build,
    /// Archives are read, but what was built for the deployed app is kept.
    Keep,
    /// From this deployed app, which is another environment.
    Promote(&'a str),
}

/// Completes the accessories of the file, whose directory is `dir`. Returns the archives of their images.
pub(crate) async fn prepare(
    client: &Client,
    dir: &Path,
    file: &mut FunctionFile,
    images: Images<'_>,
) -> Result<Vec<Upload>, Failure> {
    if let Some(composed) = file.composed.clone() {
        if let Some(deployed) = crate::deployment::image::deployed(client, &file.name).await? {
            composed.follow(&deployed.spec, &mut file.spec)?;
        }
        composed.prepare(dir)?;
    }
    let mut packages = pack_mounts(dir, file)?;
    if file.spec.accessories.is_empty() {
        return Ok(packages);
    }
    let nodes = platform(client, &BTreeMap::new()).await?;
    let architecture = &nodes.architecture;
    let deployed = accessories_of(client, &file.name).await?;
    let built = match images {
        Images::Build => Accessories::new(),
        Images::Keep => deployed.clone(),
        Images::Promote(from) => accessories_of(client, from).await?,
    };
    for (key, mut accessory) in file.spec.accessories.clone() {
        let before = deployed.get(&key);
        let mut facts = None;
        match (file.sources.get(&key), images) {
            (None, _) if accessory.runs_code_of_app() => {
                accessory.revision = accessory.revision.or_else(|| built.get(&key)?.revision.clone());
            }
            (None, _) => {}
            (Some(source), Images::Build) | (Some(source @ Source::Archive(_)), Images::Keep) => {
                let (name, mut archive) = archive_of(dir, source, &accessory, architecture).await?;
                facts = archive.facts(&name, architecture)?;
                accessory.package = Some(archive.measure()?.0);
                accessory.image = Some(name);
                packages.push(Upload::File(archive));
            }
            (Some(_), _) => {
                let origin = built.get(&key).filter(|origin| origin.package.is_some()).ok_or_else(|| {
                    Failure::failed(format!(
                        "no image of `accessories.{key}` is deployed yet: `muster up` builds it"
                    ))
                })?;
                facts = Some(facts_of(origin));
                accessory.image.clone_from(&origin.image);
                accessory.package.clone_from(&origin.package);
            }
        }
        let lists_volumes = file.has_key(&format!("accessories.{key}.volumes"));
        if let Some(before) = before.filter(|before| is_unchanged(&accessory, before, lists_volumes)) {
            // The tag may have moved, and the facts of its new image must not restart a database.
            accessory = before.clone();
        } else if let Some(name) = accessory.image.clone() {
            if accessory.package.is_none() {
                facts = crate::deployment::image::inspect(client, &file.name, &name).await;
            }
            let facts = facts.or(before.map(facts_of)).unwrap_or_default();
            let listed = accessory.volumes.clone();
            complete(&name_of(&file.name, &key), &mut accessory, &facts, before, lists_volumes);
            let known = listed.iter().chain(before.iter().flat_map(|before| &before.volumes));
            image::keep_apart(
                &key,
                accessory.stack.as_ref(),
                &mut accessory.volumes,
                &known.collect::<Vec<_>>(),
            );
            if accessory.stack.is_some() && accessory.publish.is_none() {
                accessory.port.get_or_insert(0);
            }
            if accessory.port.is_none() {
                return Err(Failure::Usage(format!(
                    "no port of `{name}` is known: set `accessories.{key}.port`, or `image_archive` if no registry has the image"
                )));
            }
        }
        file.spec.accessories.insert(key, accessory);
    }
    Ok(packages)
}

/// Sets `container.files` of the app and its accessories, and returns those packages.
fn pack_mounts(dir: &Path, file: &mut FunctionFile) -> Result<Vec<Upload>, Failure> {
    let spec = &mut file.spec;
    let accessories = spec.accessories.values_mut().map(|it| (&mut it.container, &it.volumes));
    let mut packages = Vec::new();
    for (container, volumes) in accessories.chain([(&mut spec.container, &spec.volumes)]) {
        if container.files.is_none()
            && let Some(mut package) = mounts::pack(dir, container, volumes, file.composed.as_deref())?
        {
            container.files = Some(package.measure()?.0);
            packages.push(Upload::File(package));
        }
    }
    Ok(packages)
}

async fn accessories_of(client: &Client, app: &str) -> Result<Accessories, Failure> {
    let found = crate::deployment::image::deployed(client, app).await?;
    Ok(found.map(|function| function.spec.accessories).unwrap_or_default())
}

/// The name of the image, and an archive that contains it.
async fn archive_of(
    dir: &Path,
    source: &Source,
    accessory: &Accessory,
    architecture: &str,
) -> Result<(String, PackageFile), Failure> {
    let name =
        accessory.image.clone().expect("an accessory with a source gets an image when its file is read");
    match source {
        Source::Dockerfile(dockerfile) => {
            dockerfile.build(dir, &name, architecture).await?;
            image::add_helper(&name, &accessory.env, architecture).await?;
            let archive = image::save(&name).await?;
            Ok((name, archive))
        }
        Source::Archive(path) => {
            let mut archive = PackageFile::open(&dir.join(path))?;
            let only =
                archive.images()?.filter(|names| names.len() == 1).and_then(|mut names| names.pop_first());
            Ok((only.unwrap_or(name), archive))
        }
    }
}

/// Whether `before` is what the file says, apart from what an image fills in.
fn is_unchanged(accessory: &Accessory, before: &Accessory, lists_volumes: bool) -> bool {
    let mut completed = accessory.clone();
    if accessory.image.is_some() {
        completed.port = accessory.port.or(before.port);
        if !lists_volumes {
            // Its image may have been unreadable, and its data would then be at risk for ever.
            if before.volumes.is_empty() {
                return false;
            }
            completed.volumes.clone_from(&before.volumes);
        }
    }
    completed == *before
}

/// For an image that cannot be read here.
fn facts_of(deployed: &Accessory) -> ImageFacts {
    let paths = deployed.volumes.iter().map(|volume| volume.path.clone());
    ImageFacts {
        ports: deployed.port.into_iter().collect(),
        volumes: paths.filter(|path| path.starts_with('/')).collect(),
        ..ImageFacts::default()
    }
}

fn complete(
    function: &str,
    accessory: &mut Accessory,
    facts: &ImageFacts,
    before: Option<&Accessory>,
    lists_volumes: bool,
) {
    if accessory.port.is_none() {
        let kept = before.and_then(|before| before.port).filter(|port| facts.ports.contains(port));
        accessory.port = kept.or(facts.port());
        if let Some(port) = accessory.port
            && facts.ports.len() > 1
        {
            note(&format!(
                "`{function}` is reached at port {port}: its `port` chooses another of {:?}",
                facts.ports
            ));
        }
    }
    let obstacle = if lists_volumes && accessory.volumes.is_empty() {
        Some("it has `volumes = []`")
    } else {
        (accessory.scaling.max > 1).then_some("it may have several instances")
    };
    let deployed = match before {
        Some(before) if obstacle.is_none() => before.volumes.as_slice(),
        _ => &[],
    };
    // A later image may write to a path that it has ceased to declare.
    if !lists_volumes {
        accessory.volumes = deployed.to_vec();
    }
    image::add_volumes(function, facts, &mut accessory.volumes, deployed, obstacle);
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATA: &str = "volumes = [{ name = 'old', path = '/data' }]";

    fn accessory(keys: &str) -> Accessory {
        toml::from_str(&format!("image = 'db:1'\n{keys}")).unwrap()
    }

    #[test]
    fn an_image_fills_in_only_what_the_file_leaves_open() {
        let facts =
            ImageFacts { ports: vec![22, 80, 90], volumes: vec!["/data".into()], ..ImageFacts::default() };
        for (keys, before, port, count) in [
            ("", None, 80, 1),
            ("port = 7", None, 7, 1),
            ("", Some("port = 90"), 90, 1),
            ("", Some("port = 7"), 80, 1),
            (DATA, None, 80, 1),
            ("", Some(DATA), 80, 1),
            ("", Some("volumes = [{ name = 'old', path = '/undeclared' }]"), 80, 2),
            ("volumes = []", Some(DATA), 80, 0),
            ("scaling.max = 2", None, 80, 0),
        ] {
            let mut completed = accessory(keys);
            complete(
                "a-db",
                &mut completed,
                &facts,
                before.map(accessory).as_ref(),
                keys.contains("volumes"),
            );
            assert_eq!((completed.port, completed.volumes.len()), (Some(port), count), "{keys} {before:?}");
        }
    }

    #[test]
    fn what_an_image_has_filled_in_is_no_change() {
        let before = accessory(&format!("port = 80\n{DATA}"));
        for (keys, is_same) in [
            ("", true),
            (DATA, true),
            ("port = 90", false),
            ("volumes = []", false),
            ("memory_mb = 9", false),
        ] {
            assert_eq!(is_unchanged(&accessory(keys), &before, keys.contains("volumes")), is_same, "{keys}");
        }
        assert!(!is_unchanged(&accessory(""), &accessory("port = 80"), false), "its image is read again");
    }
}
