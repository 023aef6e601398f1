//! Release 1.2 wrote the whole conversion into `function.toml`. Such a file is replaced by one with only what keeps the app on its
//! volumes.

use std::fs;
use std::path::Path;

use data_encoding::HEXLOWER;
use muster_api::VolumeSpec;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::images::relative;
use super::publishing::Project;
use super::service::Service;
use super::{ComposeSettings, convert, first_settings};
use crate::compose;
use crate::detect::tree;
use crate::detect::usage::items;
use crate::failure::Failure;
use crate::function_file::{self, FunctionFile};
use crate::image::GENERATED;
use crate::terminal::note;
use crate::tools::cannot_write;
use crate::{chosen_name, random_secrets, volumes};

const HEADER: &str = "# `muster up` updates this file from the Compose file, until you edit it. Digest: ";

pub(crate) fn upgrade(dir: &Path, file: &Path) -> Result<(), Failure> {
    let text = fs::read_to_string(file).unwrap_or_default().replace("\r\n", "\n");
    let Some((written, body)) = text.strip_prefix(HEADER).and_then(|rest| rest.split_once('\n')) else {
        return Ok(());
    };
    let Ok(earlier) = function_file::parse(&text, false) else { return Ok(()) };
    let (body, environments) = body.split_at(body.find("\n[environments.").unwrap_or(body.len()));
    if written != digest(dir, body) {
        note(
            "warning: function.toml was edited, so it does not follow the Compose file\n  to follow that again, remove all from it \
             but `name`, `annotations`, `volumes` and your own keys",
        );
        return Ok(());
    }
    let Some(model) = compose::load(dir, &[])? else { return Ok(()) };
    let project = Project::new(&model, None).map_err(Failure::Usage)?;
    let app =
        [project.app()].into_iter().chain(&project.services).find(|it| was_app(dir, &earlier, &project, it));
    let settings = ComposeSettings { app: app.map(|service| service.name.to_owned()), files: Vec::new() };
    let Some((converted, composed)) = convert(dir, Some(&earlier.name), &settings, &[])? else {
        return Ok(());
    };

    let spec = &earlier.spec;
    let mut new =
        first_settings(&composed, &[]) + &format!("name = {}\n", toml::Value::from(earlier.name.as_str()));
    let has_one_off = project.services.iter().any(|it| project.runs_once(it) || it.name.contains("migrat"));
    for line in body.split_inclusive('\n').take_while(|line| !line.starts_with('[')) {
        let key = line.split(" = ").next().unwrap_or_default();
        // What detection has found in the sources.
        let is_key = |variable: &str| {
            spec.secret_env.get(variable).is_some_and(|name| random_secrets::is_random(name))
                && converted["secret_env"][variable].is_null()
                && converted["env"][variable].is_null()
        };
        if line.contains(chosen_name::ANNOTATION)
            || key == "shared_env"
            || key == "release" && !has_one_off
            || key == "port" && converted["port"] != spec.port
            || key.strip_prefix("secret_env.").is_some_and(is_key)
        {
            new += line;
        }
    }
    if converted["protocol"] != "http" {
        new += "protocol = \"http\"\n";
    }
    new += &own_volumes("volumes", &spec.volumes, &converted);
    for (key, accessory) in
        spec.accessories.iter().filter(|(key, _)| converted["accessories"][*key].is_object())
    {
        new += &own_volumes(
            &format!("accessories.{key}.volumes"),
            &accessory.volumes,
            &converted["accessories"][key],
        );
    }
    fs::write(file, new + environments).map_err(|why| cannot_write(file, &why))?;
    note(&format!(
        "{} now only adds to the Compose file: commit it, and delete {GENERATED}/ if you have that",
        file.display()
    ));
    Ok(())
}

fn was_app(dir: &Path, earlier: &FunctionFile, project: &Project<'_>, service: &Service<'_>) -> bool {
    let FunctionFile { spec, dockerfile, .. } = earlier;
    let key = service.key();
    let has_image = match dockerfile.as_ref().and_then(|dockerfile| dockerfile.path.as_ref()) {
        Some(path) if path.starts_with(GENERATED) => *path == format!("{GENERATED}/{key}.Dockerfile"),
        Some(path) => service.is_built() && *path == relative(dir, &service.dockerfile()),
        None => spec.image.as_deref().is_some_and(|image| repository(image) == repository(service.image())),
    };
    has_image
        && !spec.accessories.contains_key(&key)
        && !spec.workers.contains_key(&key)
        && !project.runs_once(service)
}

/// The tag may have changed since.
fn repository(image: &str) -> &str {
    image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(image, |(name, _)| name)
}

/// A line with the volumes that the conversion does not name in the same way.
fn own_volumes(key: &str, earlier: &[VolumeSpec], converted: &Value) -> String {
    let is_named = |volume: &VolumeSpec| items(&converted["volumes"]).any(|it| it["name"] == volume.name);
    let tables: Vec<_> = earlier
        .iter()
        .filter(|it| !is_named(it))
        .map(|it| format!("{{ {} }}", volumes::entries_of(it).join(", ")))
        .collect();
    if tables.is_empty() { String::new() } else { format!("{key} = [{}]\n", tables.join(", ")) }
}

/// An edit of a generated Dockerfile counts too.
fn digest(dir: &Path, body: &str) -> String {
    let generated = fs::read_dir(dir.join(GENERATED)).into_iter().flatten().flatten();
    let mut paths: Vec<_> = generated.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "Dockerfile"));
    paths.sort();
    let settings: String =
        body.split_inclusive('\n').filter(|line| !line.starts_with("shared_env")).collect();
    let mut all = settings.trim_end().to_owned();
    all.extend(paths.iter().map(|path| tree::read(path)));
    HEXLOWER.encode(&Sha256::digest(&all)[..8])
}
