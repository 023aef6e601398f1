//! Reads what an image declares from its archive. Nodes check the archive, so what cannot be read here is only reported.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use muster_api::ImageFacts;
use muster_core::functions::ImageRef;
use serde_json::Value;

use super::dockerfile::docker_architecture;
use crate::failure::Failure;
use crate::package::{MANIFEST, PackageFile, entry, open_tar, unreadable};
use crate::terminal::note;

/// The layout's index, an index of an image's architectures, and a manifest.
const LEVELS: usize = 3;
const CODE: [&str; 8] = ["py", "rb", "php", "js", "mjs", "cjs", "ts", "jar"];

/// The names of an image's files in its archive.
struct Parts {
    config: String,
    layers: BTreeSet<String>,
}

impl PackageFile {
    /// The facts of `image`, without the volumes that contain its code. `None`, after a warning, if the archive does not tell.
    pub fn facts(&mut self, image: &str, architecture: &str) -> Result<Option<ImageFacts>, Failure> {
        let facts = read(&mut self.file, image, architecture).map_err(|why| unreadable(&self.shown, &why))?;
        if facts.is_none() {
            note(&format!("warning: the volumes of `{image}` cannot be read from {}", self.shown));
        }
        Ok(facts)
    }
}

fn read(file: &mut File, image: &str, architecture: &str) -> io::Result<Option<ImageFacts>> {
    let parts = match json(file, MANIFEST)? {
        Value::Array(images) => of_manifest(&images, image),
        _ => of_layout(file, image, docker_architecture(architecture))?,
    };
    let Some(parts) = parts else { return Ok(None) };
    let document = json(file, &parts.config)?;
    if document.is_null() {
        return Ok(None);
    }
    let config = &document["config"];
    let keys = |name: &str| -> Vec<String> {
        config[name].as_object().into_iter().flatten().map(|(key, _)| key.clone()).collect()
    };
    let working_dir = config["WorkingDir"].as_str().unwrap_or_default();
    let mut facts = ImageFacts::new(&keys("ExposedPorts"), &keys("Volumes"), working_dir);
    if !facts.volumes.is_empty() {
        let command: Vec<&str> = strings(&config["Entrypoint"]).chain(strings(&config["Cmd"])).collect();
        for path in volumes_with_code(file, &parts, &facts, &command)? {
            note(&format!(
                "the image's VOLUME {path} contains its code, so it gets no volume: list the directories with \
                 data in `volumes`"
            ));
            facts.volumes.retain(|other| *other != path);
        }
    }
    Ok(Some(facts))
}

/// As nodes select an image: by its exact name, or else by a name that adds a host to it.
fn of_manifest(images: &[Value], image: &str) -> Option<Parts> {
    let wanted = image.parse::<ImageRef>().ok()?;
    let names = |entry: &Value| -> Vec<ImageRef> {
        strings(&entry["RepoTags"]).filter_map(|name| name.parse().ok()).collect()
    };
    let is_qualified = |entry: &&Value| names(entry).iter().any(|name| name.in_default_registry() == wanted);
    let exact = images.iter().find(|entry| names(entry).contains(&wanted));
    let found = exact.or_else(|| images.iter().find(is_qualified))?;
    Some(Parts {
        config: found["Config"].as_str()?.to_owned(),
        layers: strings(&found["Layers"]).map(str::to_owned).collect(),
    })
}

fn of_layout(file: &mut File, image: &str, architecture: &str) -> io::Result<Option<Parts>> {
    let blob = |entry: &Value| Some(format!("blobs/{}", entry["digest"].as_str()?.replace(':', "/")));
    let is_named = |entry: &Value| {
        let mut names =
            entry["annotations"].as_object().into_iter().flatten().filter_map(|(_, it)| it.as_str());
        names.any(|name| name.parse::<ImageRef>().ok() == image.parse().ok())
    };
    let mut name = "index.json".to_owned();
    for _ in 0..LEVELS {
        let document = json(file, &name)?;
        if let Some(config) = blob(&document["config"]) {
            return Ok(Some(Parts { config, layers: items(&document["layers"]).filter_map(blob).collect() }));
        }
        let fitting = items(&document["manifests"])
            .filter(|entry| entry["platform"].is_null() || entry["platform"]["architecture"] == architecture);
        let Some(next) = fitting.min_by_key(|entry| !is_named(entry)).and_then(blob) else { break };
        name = next;
    }
    Ok(None)
}

/// A volume would keep such code as it was at the first deployment: the files that `command` names, and the sources in the working
/// directory.
fn volumes_with_code(
    file: &mut File,
    parts: &Parts,
    facts: &ImageFacts,
    command: &[&str],
) -> io::Result<BTreeSet<String>> {
    let working_dir = Path::new("/").join(&facts.working_dir);
    let programs: BTreeSet<PathBuf> = command.iter().map(|word| working_dir.join(word)).collect();
    let is_code = |path: &Path, mode: u32| {
        let is_source = path.extension().is_some_and(|ending| CODE.iter().any(|code| ending == *code));
        let is_in_app = !facts.working_dir.is_empty() && path.starts_with(&working_dir);
        is_source && is_in_app || programs.contains(path) && (is_source || mode & 0o111 != 0)
    };
    let mut found = BTreeSet::new();
    io::Seek::rewind(file)?;
    for layer in open_tar(file)?.entries()? {
        let layer = layer?;
        if !parts.layers.contains(layer.path()?.to_string_lossy().trim_start_matches("./")) {
            continue;
        }
        // A layer in another compression yields no entries.
        for entry in open_tar(layer)?.entries()?.map_while(Result::ok) {
            let path = Path::new("/").join(entry.path()?);
            if entry.header().entry_type().is_file() && is_code(&path, entry.header().mode().unwrap_or(0)) {
                found.extend(facts.volumes.iter().filter(|volume| path.starts_with(volume)).cloned());
            }
        }
    }
    Ok(found)
}

/// `Null` if the file is missing, or is no JSON.
fn json(file: &mut File, name: &str) -> io::Result<Value> {
    Ok(entry(file, name)?.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    items(list).filter_map(Value::as_str)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use serde_json::json;

    use super::*;

    fn tar_of(files: &[(&str, Vec<u8>)]) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        for (name, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(if name.ends_with("server") { 0o755 } else { 0o644 });
            tar.append_data(&mut header, name, content.as_slice()).unwrap();
        }
        tar.into_inner().unwrap()
    }

    fn gzip(plain: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }

    fn text(value: Value) -> Vec<u8> {
        value.to_string().into_bytes()
    }

    fn exposing(port: &str) -> Vec<u8> {
        text(json!({"config": {"ExposedPorts": {port: {}}}}))
    }

    fn facts(archive: &[u8], image: &str, architecture: &str) -> Option<ImageFacts> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(archive).unwrap();
        PackageFile::new(file, "a.tar".into()).facts(image, architecture).unwrap()
    }

    #[test]
    fn the_named_image_of_docker_save_is_read() {
        let manifest = json!([
            {"Config": "1.json", "RepoTags": ["localhost/a:latest", "localhost/b:1"]},
            {"Config": "2.json", "RepoTags": ["a:latest"]},
            {"Config": "gone.json", "RepoTags": ["c:latest"]},
        ]);
        let plain = tar_of(&[
            ("1.json", exposing("1/tcp")),
            ("2.json", exposing("2/tcp")),
            (MANIFEST, text(manifest)),
        ]);
        for archive in [gzip(&plain), plain] {
            for (image, port) in [("a", Some(2)), ("b:1", Some(1)), ("c", None), ("d", None)] {
                assert_eq!(facts(&archive, image, "").and_then(|facts| facts.port()), port, "{image}");
            }
        }
    }

    #[test]
    fn a_layout_is_read_for_the_architecture_of_the_nodes() {
        let index = json!({"manifests": [
            {"digest": "x:amd", "platform": {"architecture": "amd64"}},
            {"digest": "x:arm", "platform": {"architecture": "arm64"}},
        ]});
        let archive = tar_of(&[
            ("blobs/x/1", exposing("1")),
            ("blobs/x/2", exposing("2")),
            ("blobs/x/amd", text(json!({"config": {"digest": "x:1"}}))),
            ("blobs/x/arm", text(json!({"config": {"digest": "x:2"}}))),
            ("blobs/x/all", text(index)),
            ("index.json", text(json!({"manifests": [{"digest": "x:all"}]}))),
        ]);
        for (architecture, port) in [("x86_64", Some(1)), ("aarch64", Some(2)), ("riscv64", None)] {
            assert_eq!(facts(&archive, "a", architecture).and_then(|facts| facts.port()), port);
        }
    }

    #[test]
    fn a_volume_with_the_code_of_the_image_is_left_out() {
        let files = ["app/main.py", "app/data/seed.db", "opt/server", "plugins/a.js", "conf/a.toml"];
        let layer = gzip(&tar_of(&files.map(|name| (name, Vec::new()))));
        let config = json!({"config": {
            "WorkingDir": "/app",
            "Cmd": ["/opt/server", "/conf/a.toml"],
            "Volumes": {"/app": {}, "/app/data": {}, "/opt": {}, "/plugins": {}, "/conf": {}},
        }});
        let manifest = json!([{"Config": "c", "RepoTags": ["a:latest"], "Layers": ["l"]}]);
        let archive = tar_of(&[("l", layer), ("c", text(config)), (MANIFEST, text(manifest))]);
        assert_eq!(facts(&archive, "a", "").unwrap().volumes, ["/app/data", "/conf", "/plugins"]);
    }
}
