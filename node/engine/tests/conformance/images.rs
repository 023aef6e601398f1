//! Tests of images from packages, from registries, and from the host, with the rules about who may use them.

use std::collections::BTreeSet;

use bollard::query_parameters::RemoveImageOptions;
use muster_core::functions::{ImageDigest, PinnedImage, Program, Source};
use muster_core::ids::PackageDigest;
use muster_engine::images::{ImageRule, RegistryRule};
use muster_engine::package::StoredPackage;
use muster_engine::{DockerEngine, Engine, EngineError, ImageRules, Progress, WantedImage};
use muster_testing::DOCKER;
use parking_lot::Mutex;

use crate::bench::{Bench, Leftovers, NO_GRACE, NODE, client, logs_in, ready, wanted};
use crate::docker::{image, inspect};
use crate::image::{Image, native, tar_of};
use crate::registry::Registry;

async fn with_rules(bench: &Bench, rules: ImageRules) -> DockerEngine {
    let logs = logs_in(&bench.folder().join("rules"));
    DockerEngine::connect(None, bench.cluster, NODE, logs).await.unwrap().with_image_rules(rules)
}

async fn id_of(name: &str) -> Option<String> {
    client().inspect_image(name, None::<bollard::query_parameters::InspectImageOptions>).await.ok()?.id
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: works with images in Docker"]
async fn the_image_of_a_package_does_not_replace_another_one_with_its_name() {
    let bench = Bench::docker().await;
    // An image on the host has the same name as the one in the package.
    let (_leftovers, tag) = image(&bench, native(), "1234", &["/program"]).await;
    let namesake = id_of(&tag).await;
    let program = std::fs::read(crate::program::path()).unwrap();
    let packed = Image { tag: &tag, architecture: native(), user: "", entrypoint: &["/program"] };
    let file = bench.folder().join("image.tar");
    std::fs::write(&file, packed.archive(&program).unwrap()).unwrap();

    let package = PackageDigest([7; 32]);
    let source = Source { program: Program::Image(tag.clone()), package: Some(package) };
    let launch = bench.launch_of(source.clone(), "serve");
    let error = bench.engine.launch(&launch).await.unwrap_err();
    assert!(matches!(&error, EngineError::NoSuchPackage { .. }), "{error:?}");
    for _again in 0..2 {
        bench.engine.take_package(&source, &StoredPackage::new(&file, 0)).await.unwrap();
        assert!(bench.engine.has_package(&source).await.unwrap());
    }
    assert_eq!(id_of(&tag).await, namesake, "the host's own tag was moved");
    bench.engine.launch(&launch).await.unwrap();
    let run = inspect(&launch).await;
    assert!(run.image.is_some() && run.image != namesake, "the wrong image runs: {:?}", run.image);
    let labels = run.config.unwrap().labels.unwrap();
    assert!(!labels.contains_key("tag"), "the image's labels must be removed: {labels:?}");

    let absent = Source { program: Program::Image("absent:1".into()), package: Some(package) };
    let error = bench.engine.take_package(&absent, &StoredPackage::new(&file, 0)).await.unwrap_err();
    assert!(matches!(&error, EngineError::NotInPackage { .. }), "{error:?}");

    // The image stays while a container uses it.
    bench.engine.retain_packages(&BTreeSet::new()).await.unwrap();
    assert!(bench.engine.has_package(&source).await.unwrap());
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    bench.engine.retain_packages(&BTreeSet::new()).await.unwrap();
    assert!(!bench.engine.has_package(&source).await.unwrap());
    assert_eq!(id_of(&tag).await, namesake);
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: works with images in Docker"]
async fn a_package_without_an_image_is_rejected() {
    let bench = Bench::docker().await;
    let source = Source { program: Program::Image("a:1".into()), package: Some(PackageDigest([8; 32])) };
    let file = bench.folder().join("no.tar");
    std::fs::write(&file, tar_of(&[("a", b"b", 0o644)]).unwrap()).unwrap();
    let error = bench.engine.take_package(&source, &StoredPackage::new(&file, 0)).await.unwrap_err();
    assert!(error.reason().contains("manifest.json") && !error.may_retry(), "{error:?}");
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: works with images in Docker"]
async fn a_pinned_image_runs_after_its_name_was_moved() {
    let bench = Bench::docker().await;
    let (_leftovers, tag) = image(&bench, native(), "1", &["/program"]).await;
    let first = bench.engine.find_image(&wanted(&tag, "a")).await.unwrap().unwrap();
    // Another image gets the name, as after a build.
    Image { tag: &tag, architecture: native(), user: "2", entrypoint: &["/program"] }
        .load(&client())
        .await
        .unwrap();
    let second = bench.engine.find_image(&wanted(&tag, "a")).await.unwrap().unwrap();
    assert!(!first.is_same(&second));
    let pinned = |image| WantedImage { pinned: Some(image), ..wanted(&tag, "a") };
    assert_eq!(bench.engine.find_image(&pinned(first)).await.unwrap(), Some(first));
    let mut launch = bench.launch("serve");
    launch.image = Some(first.id);
    bench.engine.launch(&launch).await.unwrap();
    assert_eq!(inspect(&launch).await.image, Some(first.id.to_string()));
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    client().remove_image(&first.id.to_string(), None::<RemoveImageOptions>, None).await.unwrap();
    // Now the host has only the other image.
    let error = bench.engine.find_image(&pinned(first)).await.unwrap_err();
    assert!(matches!(error, EngineError::OtherImage { .. }), "{error:?}");
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: works with images in Docker"]
async fn ids_and_names_of_internal_images_are_not_accepted() {
    let bench = Bench::docker().await;
    let tag = bench.source.image().expect("an image").to_owned();
    let id = id_of(&tag).await.unwrap();
    let id = id.strip_prefix("sha256:").unwrap();
    // The prefix of an id does not name an image.
    let error = bench.engine.find_image(&wanted(&id[..12], "a")).await.unwrap_err();
    assert!(matches!(error, EngineError::NoSuchImage { .. }), "{error:?}");
    let first = format!("library/sha256:{}", &id[..6]);
    for name in [id, &first, "sha256:0123456789ab", "../containers/x/json", "muster-pause:1"] {
        let launch = bench.launch_of(Program::Image(name.to_owned()).into(), "serve");
        let error = bench.engine.launch(&launch).await.unwrap_err();
        assert!(matches!(error, EngineError::BadImageName { .. }), "{name}: {error:?}");
    }
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: works with images in Docker"]
async fn pulled_images_can_be_used_only_by_accounts_that_may_pull_them() {
    let bench = Bench::docker().await;
    let name = format!("muster-engine-test/{:x}", crate::bench::random());
    let fixture = Image { tag: &name, architecture: native(), user: "", entrypoint: &["/program"] };
    let (config, layer) = fixture.parts(&std::fs::read(crate::program::path()).unwrap()).unwrap();
    let registry = Registry::start(&name, "latest", config, layer).await;
    let image = format!("{}/{name}", registry.addr);
    let auth = bench.folder().join("config.json");
    let rule = |pattern: String, account: Option<&str>, auth_file| RegistryRule {
        pattern: pattern.try_into().unwrap(),
        accounts: account.map(|account| vec![account.parse().unwrap()]),
        auth_file,
    };
    let rules = ImageRules {
        registries: vec![
            rule(format!("{}/muster-engine-test/*", registry.addr), Some("b"), Some(auth.clone())),
            rule(format!("{}/*", registry.addr), Some("c"), None),
        ],
        ..ImageRules::default()
    };
    let engine = with_rules(&bench, rules).await;
    let reported = Mutex::new(Vec::new());
    let on_progress = |progress| reported.lock().push(progress);
    let pull = async |account: &str| engine.pull(&wanted(&image, account), &on_progress).await;

    assert!(pull("b").await.unwrap_err().reason().contains("config.json"), "the file is missing");
    let login = crate::registry::LOGIN;
    let logins = format!(r#"{{"auths": {{"http://{}": {{"auth": "{login}"}}}}}}"#, registry.addr);
    std::fs::write(&auth, logins).unwrap();
    let found = pull("b").await.unwrap();
    let last = reported.lock().last().copied();
    assert!(last.is_none_or(|Progress { done, all }| 0 < done && done <= all), "{last:?}");

    // The image has no name that functions could use, here or on other nodes of this host.
    assert_eq!(id_of(&image).await, None);
    assert!(matches!(pull("a").await, Err(EngineError::ImageNotAllowed { .. })));
    let error = engine.find_image(&wanted(&image, "a")).await.unwrap_err();
    assert!(matches!(error, EngineError::ImageNotAllowed { .. }), "{error:?}");
    let error = engine.find_image(&wanted(&image, "c")).await.unwrap_err();
    assert!(matches!(error, EngineError::NoSuchImage { .. }), "{error:?}");
    assert!(
        pull("c").await.unwrap_err().reason().contains("pull the image"),
        "there are no credentials for this rule"
    );

    let pinned = WantedImage { pinned: Some(found), ..wanted(&image, "b") };
    assert_eq!(engine.find_image(&pinned).await.unwrap().map(|found| found.id), Some(found.id));
    // The image was pinned by a host with another architecture, where it has another id.
    let elsewhere = PinnedImage { id: ImageDigest([1; 32]), ..found };
    let pinned = WantedImage { pinned: Some(elsewhere), ..pinned };
    assert_eq!(engine.find_image(&pinned).await.unwrap().map(|found| found.id), Some(found.id));

    let mut launch = bench.launch_of(Program::Image(image.clone()).into(), "serve");
    launch.image = Some(found.id);
    ready(engine.launch(&launch).await.unwrap()).await;
    engine.stop(launch.instance, NO_GRACE).await.unwrap();
    engine.retain_images(&BTreeSet::from([found.manifest.unwrap()])).await.unwrap();
    assert!(id_of(&found.id.to_string()).await.is_some());
    engine.retain_images(&BTreeSet::new()).await.unwrap();
    assert_eq!(id_of(&found.id.to_string()).await, None, "the unused image must be removed");
    // It can be pulled by its manifest, for a version that was pinned on another host.
    assert_eq!(engine.pull(&pinned, &on_progress).await.unwrap(), found);
    engine.retain_images(&BTreeSet::new()).await.unwrap();
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: works with images in Docker"]
async fn only_some_accounts_may_use_restricted_images() {
    let bench = Bench::docker().await;
    let (_leftovers, tag): (Leftovers, String) = image(&bench, native(), "", &["/program"]).await;
    let pattern = "library/muster-engine-test".to_owned().try_into().unwrap();
    let given = ImageRule { pattern, accounts: vec!["b".parse().unwrap()] };
    let engine = with_rules(&bench, ImageRules { images: vec![given], ..ImageRules::default() }).await;
    for (account, may) in [("a", false), ("b", true), ("root", true)] {
        let found = engine.find_image(&wanted(&tag, account)).await;
        assert_eq!(found.is_ok(), may, "{account}: {found:?}");
    }
    // With the host of the default registry, the name means the same image.
    let server = client().info().await.unwrap().index_server_address.unwrap();
    let host = server.split('/').nth(2).unwrap();
    for host in [host, host.trim_start_matches("index.")] {
        let found = engine.find_image(&wanted(&format!("{host}/library/{tag}"), "a")).await;
        assert!(matches!(found, Err(EngineError::ImageNotAllowed { .. })), "{host}: {found:?}");
    }
}
