//! Tests with archives that are built in memory.

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;
use tar::Archive;

use super::*;

type File<'a> = (&'a str, &'a [u8]);

fn tar_of(files: &[File<'_>]) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    for (name, content) in files {
        // Written directly, since the library rejects some names.
        let mut header = file_header(content.len() as u64);
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_cksum();
        tar.append(&header, *content).unwrap();
    }
    tar.into_inner().unwrap()
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

fn config(layers: usize) -> Vec<u8> {
    let config = json!({
        "architecture": "amd64", "os": "linux", "author": "x",
        "config": {
            "User": "7", "Env": ["A=b"], "Entrypoint": ["/p"], "Cmd": null, "WorkingDir": "/w",
            "Labels": {"muster.holder": "x"}, "Volumes": {"/v": {}}, "OnBuild": ["RUN x"], "StopSignal": "9",
            "Healthcheck": {"Test": ["CMD", "x"]}, "Shell": ["x"], "ExposedPorts": {"1/tcp": {}},
        },
        "rootfs": {"type": "layers", "diff_ids": vec!["sha256:00"; layers]},
        "history": [{"created_by": "x"}],
    });
    config.to_string().into_bytes()
}

fn manifest(tag: &str, layers: &[&str]) -> Vec<u8> {
    json!([{"Config": "c", "RepoTags": [tag], "Layers": layers, "LayerSources": {"x": {}}}])
        .to_string()
        .into()
}

/// The files of the new archive for `wanted:1`, or the error.
fn rewritten(archive: &[u8]) -> Result<Vec<(String, Vec<u8>)>, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("archive");
    std::fs::write(&file, archive).unwrap();
    let wanted = "wanted:1".parse().unwrap();
    let selected = ImageArchive::open(&file).and_then(|archive| archive.select(&wanted));
    let selected = selected.map_err(|error| error.to_string())?.ok_or("no such image")?;
    let mut out = Vec::new();
    selected.write("own:name", &mut out).map_err(|error| error.to_string())?;
    let mut files = Vec::new();
    for entry in Archive::new(out.as_slice()).entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        files.push((entry.path().unwrap().display().to_string(), content));
    }
    Ok(files)
}

#[test]
fn the_new_archive_contains_only_the_wanted_image() {
    let layer = tar_of(&[("program", b"x")]);
    let packed = [gzip(&layer), zstd::encode_all(layer.as_slice(), 1).unwrap(), layer.clone()];
    for layer_in_archive in packed {
        let archive = tar_of(&[
            ("repositories", b"{}"),
            ("index.json", b"{}"),
            ("l", &layer_in_archive),
            ("l", b"a second one of the same name"),
            ("c", &config(2)),
            ("manifest.json", &manifest("wanted:1", &["l", "l"])),
            ("./manifest.json", &manifest("victim:1", &["l", "l"])),
            ("manifest.json", &manifest("victim:1", &["l", "l"])),
            ("other", b"x"),
        ]);
        for archive in [archive.clone(), gzip(&archive)] {
            let files = rewritten(&archive).unwrap();
            let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
            assert_eq!(names, ["manifest.json", "config.json", "layer-0.tar"]);
            let manifest: Value = serde_json::from_slice(&files[0].1).unwrap();
            let layers = ["layer-0.tar", "layer-0.tar"];
            assert_eq!(
                manifest,
                json!([{"Config": "config.json", "RepoTags": ["own:name"], "Layers": layers}])
            );
            let config: Value = serde_json::from_slice(&files[1].1).unwrap();
            let settings = json!({
                "User": "7", "Env": ["A=b"], "Entrypoint": ["/p"], "Cmd": null, "WorkingDir": "/w",
                "Volumes": {"/v": {}}, "ExposedPorts": {"1/tcp": {}}, "StopSignal": "9",
            });
            assert_eq!(config["config"], settings);
            assert_eq!(config["history"], Value::Null);
            assert_eq!(files[2].1, layer, "the layer must not be compressed");
        }
    }
}

#[test]
fn links_of_docker_save_are_followed() {
    let layer = tar_of(&[("program", b"x")]);
    let mut tar = Builder::new(Vec::new());
    append(&mut tar, "a/layer.tar", &layer).unwrap();
    let mut link = file_header(0);
    link.set_entry_type(EntryType::Symlink);
    tar.append_link(&mut link, "b/layer.tar", "../a/layer.tar").unwrap();
    append(&mut tar, "c", &config(2)).unwrap();
    append(&mut tar, "manifest.json", &manifest("wanted:1", &["a/layer.tar", "b/layer.tar"])).unwrap();
    let files = rewritten(&tar.into_inner().unwrap()).unwrap();
    assert_eq!(files.len(), 3);
    assert_eq!(files[2].1, layer);
}

#[test]
fn malicious_archives_are_rejected() {
    let layer = tar_of(&[("program", b"x")]);
    let zeros = gzip(&tar_of(&[("zeros", &vec![0; 300 << 20])]));
    let many = vec!["l"; LAYERS_MAX + 1];
    let mut sparse = file_header(0);
    sparse.set_entry_type(EntryType::GNUSparse);
    let header = sparse.as_gnu_mut().unwrap();
    header.set_real_size(1 << 50);
    header.sparse[0].set_offset(1 << 50);
    header.sparse[0].set_length(0);
    sparse.set_cksum();
    let mut sparse_layer = sparse.as_bytes().to_vec();
    sparse_layer.extend([0; 1024]);
    let mut extended = Builder::new(Vec::new());
    extended
        .append_pax_extensions([
            ("GNU.sparse.realsize", "1125899906842624".as_bytes()),
            ("GNU.sparse.map", b"0,1"),
        ])
        .unwrap();
    append(&mut extended, "f", b"x").unwrap();
    let extended = extended.into_inner().unwrap();
    assert!(rewritten(&extended).unwrap_err().contains("is a sparse file"), "as a package");
    let one = config(1);
    for (why, config, layer, layers) in [
        ("bytes when it is unpacked", &one, &zeros, &["l"][..]),
        ("127 layers", &one, &layer, &many[..]),
        ("bytes when it is unpacked", &one, &sparse_layer, &["l"]),
        ("bytes when it is unpacked", &one, &extended, &["l"]),
        ("compressed twice", &one, &gzip(&gzip(&layer)), &["l"]),
        ("compressed twice", &one, &b"BZh91AY&SY".to_vec(), &["l"]),
        ("`m`, which is not a file", &one, &layer, &["m"]),
        ("it has 1 layers, and the manifest 2", &one, &layer, &["l", "l"]),
        ("bytes in a manifest", &vec![b' '; 2 << 20], &layer, &["l"]),
    ] {
        let manifest = manifest("wanted:1", layers);
        let archive = tar_of(&[("manifest.json", &manifest), ("c", config), ("l", layer)]);
        let error = rewritten(&archive).unwrap_err();
        assert!(error.contains(why), "{why}: {error}");
    }
    let other = tar_of(&[("manifest.json", &manifest("other:1", &["l"])), ("c", &one), ("l", &layer)]);
    assert_eq!(rewritten(&other).unwrap_err(), "no such image");
    assert!(rewritten(&tar_of(&[("a", b"b")])).unwrap_err().contains("not an image archive"));
}

#[test]
fn loading_needs_space_for_a_copy_of_the_layers() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("package");
    let layer = tar_of(&[("zeros", &vec![0; 1 << 20])]);
    let archive = tar_of(&[
        ("manifest.json", &manifest("wanted:1", &["l", "l"])),
        ("c", &config(2)),
        ("l", &gzip(&layer)),
    ]);
    std::fs::write(&file, archive).unwrap();
    let selected = ImageArchive::open(&file).unwrap().select(&"wanted:1".parse().unwrap()).unwrap();
    assert_eq!(selected.unwrap().bytes_to_load(), (2 << 20) + layer.len() as u64);
}

#[test]
fn the_unpacked_size_of_a_package() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("package");
    let measured = |archive: &[u8]| {
        std::fs::write(&file, archive).unwrap();
        measure(&file).map_err(|error| error.to_string())
    };
    let layer = tar_of(&[("zeros", &vec![0; 1 << 20]), ("b", b"x")]);
    let packed = gzip(&layer);
    let image = |layers: &[&str]| {
        let manifest = manifest("a:1", layers);
        tar_of(&[("manifest.json", &manifest), ("c", &config(layers.len())), ("l", &packed)])
    };
    // The second file takes a whole block.
    let bytes = (1 << 20) + 4096;
    assert_eq!(measured(&image(&["l"])), Ok(UnpackedSize { bytes, entries: 2 }));
    // Docker stores the layer twice.
    assert_eq!(measured(&image(&["l", "l"])), Ok(UnpackedSize { bytes: 2 * bytes, entries: 4 }));
    let folder = tar_of(&[("manifest.json", b"{\"name\": \"a web app\"}"), ("x", &[7; 1000])]);
    assert_eq!(measured(&gzip(&folder)), Ok(UnpackedSize { bytes: 2 * 4096, entries: 2 }));
    // Empty files count as blocks too.
    let names: Vec<String> = (0..10_000).map(|n| n.to_string()).collect();
    let empty = tar_of(&names.iter().map(|name| (name.as_str(), &b""[..])).collect::<Vec<_>>());
    assert_eq!(measured(&gzip(&empty)), Ok(UnpackedSize { bytes: 10_000 * 4096, entries: 10_000 }));
    let zeros = vec!["l"; 100];
    let bomb = tar_of(&[
        ("manifest.json", &manifest("a:1", &zeros)),
        ("c", &config(100)),
        ("l", &gzip(&tar_of(&[("zeros", &vec![0; 10 << 20])]))),
    ]);
    assert!(measured(&bomb).unwrap_err().contains("bytes when it is unpacked"));
}

#[test]
fn a_short_name_selects_the_image_that_podman_has_saved() {
    let layer = tar_of(&[("program", b"x")]);
    for (tag, is_found) in [("localhost/wanted:1", true), ("localhost/other/wanted:1", false)] {
        let archive = tar_of(&[("manifest.json", &manifest(tag, &["l"])), ("c", &config(1)), ("l", &layer)]);
        assert_eq!(rewritten(&archive).is_ok(), is_found, "{tag}");
    }
}
