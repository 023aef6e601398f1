//! Tests of pulls over bad lines, from registries with limits, through mirrors, and with private CAs.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use muster_core::functions::PinnedImage;
use muster_engine::images::{PullFailure, RegistryHost};
use muster_engine::{EngineError, ImageRules};
use muster_testing::DOCKER;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;

use super::Fault::{Corrupt, Cut, ExpireTokens, IgnoreRange, NoDigestHeader, Stall, Status};
use super::{Access, Fault, INDEX, LOGIN, Registry, digest};
use crate::bench::{Bench, sandbox_engine, wanted};
use crate::image::{native, tar_of};
use crate::needs::SANDBOX;

/// An image with two layers.
struct Sample {
    config: String,
    layers: [Vec<u8>; 2],
}

impl Sample {
    fn new(seed: &str) -> Sample {
        let layers =
            ["first", "second"].map(|name| tar_of(&[(name, seed.repeat(9000).as_bytes(), 0o644)]).unwrap());
        let rootfs = json!({ "type": "layers", "diff_ids": [digest(&layers[0]), digest(&layers[1])] });
        Sample {
            config: json!({ "architecture": native(), "os": "linux", "rootfs": rootfs }).to_string(),
            layers,
        }
    }

    /// Returns the image's name.
    fn push(&self, registry: &Registry, name: &str) -> String {
        registry.push(name, "1", &self.config, &self.layers);
        format!("{}/{name}:1", registry.addr)
    }

    /// The request for a layer, as [`Registry::fail`] and [`Registry::seen`] take it.
    fn layer(&self, name: &str, index: usize) -> String {
        format!("GET /v2/{name}/blobs/{}", digest(&self.layers[index]))
    }
}

fn status(code: u16) -> Fault {
    Status(code, "server", "stand-in".to_owned())
}

fn pause(code: u16, retry_after: &str) -> Fault {
    Status(code, "retry-after", retry_after.to_owned())
}

async fn pull(bench: &Bench, image: &str) -> Result<PinnedImage, EngineError> {
    bench.engine.pull(&wanted(image, "root"), &|progress| assert!(progress.done <= progress.all)).await
}

async fn failure(bench: &Bench, image: &str) -> (PullFailure, String) {
    let error = pull(bench, image).await.unwrap_err();
    (PullFailure::of(&error), error.reason())
}

async fn restart(bench: &mut Bench, rules: ImageRules) {
    bench.engine = sandbox_engine(&bench.folder().join("own"), |settings| settings.images = rules).await;
}

fn logged_in(bench: &Bench, registry: &Registry) -> ImageRules {
    let file = bench.folder().join("auth.json");
    fs::write(&file, json!({ "auths": { registry.addr.to_string(): { "auth": LOGIN } } }).to_string())
        .unwrap();
    ImageRules { admins_auth_file: Some(file), ..ImageRules::default() }
}

/// Where each request for a blob began.
fn offsets(registry: &Registry, part: &str) -> Vec<usize> {
    let offset = |range: String| range.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap();
    registry.seen(part).into_iter().map(|seen| seen.range.map_or(0, offset)).collect()
}

#[test(needs(SANDBOX))]
#[ignore = "left to .ci/full: waits for the backoff of many retries"]
async fn a_layer_is_resumed_or_repeated_alone() {
    let bench = Bench::sandbox().await;
    let registry = Registry::empty(Access::Open, None).await;
    let wrong_range = Status(206, "content-range", "bytes 7-9/10".to_owned());
    let cases: [(Vec<Fault>, &[usize], Option<PullFailure>); 11] = [
        (vec![Cut(100); 7], &[0, 100, 200, 300, 400, 500, 600, 700], None),
        (vec![status(500), status(502), Cut(0)], &[0, 0, 0, 0], None),
        (vec![Cut(100), IgnoreRange], &[0, 100], None),
        (vec![Cut(100), status(400)], &[0, 100, 0], None),
        (vec![Cut(100), status(416)], &[0, 100, 0], None),
        (vec![Cut(100), wrong_range], &[0, 100, 0], None),
        (vec![Cut(100), Corrupt], &[0, 100, 0], None),
        (vec![Cut(100), pause(429, "1")], &[0, 100, 100], None),
        (vec![Corrupt, Corrupt], &[0, 0], Some(PullFailure::Permanent)),
        (vec![status(404)], &[0], Some(PullFailure::Permanent)),
        (vec![Cut(0); 5], &[0; 5], Some(PullFailure::Temporary)),
    ];
    for (case, (faults, expected, failure)) in cases.into_iter().enumerate() {
        let name = format!("case{case}");
        let sample = Sample::new("a");
        registry.fail(&sample.layer(&name, 1), faults);
        let pulled = pull(&bench, &sample.push(&registry, &name)).await;
        assert_eq!(pulled.as_ref().err().map(PullFailure::of), failure, "{name}: {pulled:?}");
        assert_eq!(offsets(&registry, &sample.layer(&name, 1)), expected, "{name}");
        assert_eq!(offsets(&registry, &sample.layer(&name, 0)), [0], "{name}");
        assert_eq!(registry.seen(&format!("GET /v2/{name}/manifests")).len(), 1, "{name}");
    }
}

#[test(needs(SANDBOX))]
#[tokio::main(flavor = "current_thread")]
async fn a_stalled_layer_is_resumed() {
    let bench = Bench::sandbox().await;
    let registry = Registry::empty(Access::Open, None).await;
    let sample = Sample::new("a");
    let stalled = Notify::new();
    registry.fail(&sample.layer("a", 0), [Stall(100)]);
    let image = wanted(&sample.push(&registry, "a"), "root");
    let skip_the_wait = async {
        stalled.notified().await;
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(31)).await;
        tokio::time::resume();
    };
    let on_progress = |progress: muster_engine::Progress| {
        if progress.done == 100 {
            stalled.notify_one();
        }
    };
    tokio::join!(bench.engine.pull(&image, &on_progress), skip_the_wait).0.unwrap();
    assert_eq!(offsets(&registry, &sample.layer("a", 0)), [0, 100]);
}

#[test(needs(SANDBOX))]
async fn what_has_arrived_outlives_a_failed_pull_and_a_restart() {
    let mut bench = Bench::sandbox().await;
    let registry = Registry::empty(Access::Open, None).await;
    let sample = Sample::new("a");
    let mut entry = registry.push("a", "native", &sample.config, &sample.layers);
    entry["platform"] = json!({ "os": "linux", "architecture": native() });
    let other =
        json!({ "digest": digest(b""), "size": 0, "platform": { "os": "linux", "architecture": "z80" } });
    let index = registry.push_manifest("a", "1", INDEX, json!({ "manifests": [other, entry] }));
    let image = format!("{}/a:1", registry.addr);

    registry.fail(&sample.layer("a", 1), [Cut(100), status(403)]);
    assert_eq!(failure(&bench, &image).await.0, PullFailure::Permanent);
    bench.engine.retain_images(&BTreeSet::new()).await.unwrap();
    restart(&mut bench, ImageRules::default()).await;
    let (pinned, again) = tokio::join!(pull(&bench, &image), pull(&bench, &image));
    let pinned = pinned.unwrap();
    assert_eq!((again.unwrap(), pull(&bench, &image).await.unwrap()), (pinned, pinned));
    assert_eq!(pinned.manifest.unwrap().to_string(), index["digest"]);
    assert_eq!(pinned.id.to_string(), digest(sample.config.as_bytes()));
    assert_eq!(offsets(&registry, &sample.layer("a", 0)), [0]);
    assert_eq!(offsets(&registry, &sample.layer("a", 1)), [0, 100, 100]);
    assert_eq!(registry.seen("GET /v2/a/manifests").len(), 2, "the index and the manifest");
    let kept = fs::read_dir(bench.folder().join("own/downloads")).unwrap();
    assert!(
        kept.map(|file| file.unwrap().metadata().unwrap().len()).all(|bytes| bytes < 1000),
        "a layer is left"
    );

    let moved = Sample::new("b");
    assert_ne!(pull(&bench, &moved.push(&registry, "a")).await.unwrap().id, pinned.id);
    registry.push_manifest("a", "1", INDEX, json!({ "manifests": [other] }));
    assert!(failure(&bench, &image).await.1.contains("is built for linux/z80"));
}

#[test(needs(SANDBOX))]
async fn a_bad_image_costs_at_most_one_get_of_each_part() {
    let bench = Bench::sandbox().await;
    let registry = Registry::empty(Access::Open, None).await;
    let swapped = Sample { config: Sample::new("b").config, ..Sample::new("a") };
    let foreign = Sample { config: Sample::new("a").config.replace(native(), "z80"), ..Sample::new("a") };
    for (name, sample, problem, gets) in [
        ("absent", None, "404 Not Found", 0),
        ("foreign", Some(foreign), "linux/z80", 2),
        ("swapped", Some(swapped), "has the digest", 4),
    ] {
        let image = sample.map_or(format!("{}/{name}:1", registry.addr), |it| it.push(&registry, name));
        for _again in 0..3 {
            let (failure, why) = failure(&bench, &image).await;
            assert!(failure == PullFailure::Permanent && why.contains(problem), "{failure:?}: {why}");
        }
        assert_eq!(registry.seen(&format!("GET /v2/{name}/")).len(), gets, "{name}");
    }
    registry.fail("GET /v2/forged/manifests", [Corrupt]);
    let (_, why) = failure(&bench, &Sample::new("a").push(&registry, "forged")).await;
    assert!(why.contains("the manifest sha256:"), "{why}");
}

#[test(needs(SANDBOX))]
async fn a_registry_need_not_support_head() {
    let bench = Bench::sandbox().await;
    let registry = Registry::empty(Access::Open, None).await;
    for (name, fault) in [("a", status(405)), ("b", NoDigestHeader), ("c", status(500))] {
        registry.fail("HEAD", [fault]);
        pull(&bench, &Sample::new("a").push(&registry, name)).await.unwrap();
        assert_eq!(registry.seen(&format!("GET /v2/{name}/manifests")).len(), 1, "{name}");
    }
}

#[test(needs(SANDBOX))]
async fn a_pause_holds_for_all_images_of_its_registry() {
    let mut bench = Bench::sandbox().await;
    let sample = Sample::new("a");
    let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(600));
    let mut paused = Vec::new();
    for (part, fault) in [
        (sample.layer("a", 1), pause(429, "600")),
        ("HEAD".to_owned(), pause(429, &date)),
        ("GET /token".to_owned(), pause(503, "600")),
    ] {
        let registry = Registry::empty(Access::Token, None).await;
        let rules = logged_in(&bench, &registry);
        restart(&mut bench, rules.clone()).await;
        registry.fail(&part, [fault]);
        let first = failure(&bench, &sample.push(&registry, "a")).await;
        restart(&mut bench, rules).await;
        for (failure, why) in [first, failure(&bench, &sample.push(&registry, "b")).await] {
            assert!(
                matches!(failure, PullFailure::Throttled(rest) if (500..=600).contains(&rest.as_secs())),
                "{why}"
            );
        }
        assert!(registry.seen("").last().unwrap().line.contains(&part), "a request has followed {part}");
        // So that the next one gets another port.
        paused.push(registry);
    }

    let registry = Registry::empty(Access::Open, None).await;
    registry.fail("HEAD", [pause(429, "2")]);
    pull(&bench, &sample.push(&registry, "a")).await.unwrap();
    let heads = registry.seen("HEAD");
    assert!(heads[1].at - heads[0].at >= Duration::from_secs(2));
}

#[test(needs(SANDBOX))]
async fn tokens_are_renewed_and_a_blob_store_gets_no_credentials() {
    let mut bench = Bench::sandbox().await;
    let sample = Sample::new("a");
    let registry = Registry::empty(Access::Token, None).await;
    let store = Registry::empty(Access::Open, None).await;
    let image = sample.push(&registry, "team/a");
    sample.push(&store, "team/a");
    let (failure_without, why) = failure(&bench, &image).await;
    assert!(failure_without == PullFailure::Permanent && why.contains("needs credentials"), "{why}");
    let rules = logged_in(&bench, &registry);
    restart(&mut bench, rules).await;

    let second = sample.layer("team/a", 1);
    let signed = format!("http://{}{}?signature=s3cret", store.addr, &second["GET ".len()..]);
    let challenge = format!(r#"Bearer realm="http://{}/token""#, store.addr);
    registry.fail(&sample.layer("team/a", 0), [Cut(100), ExpireTokens]);
    registry.fail(&second, vec![Status(307, "location", signed); 5]);
    store.fail(&second, [Cut(100), status(403), Status(401, "www-authenticate", challenge), status(404)]);
    let (_, why) = failure(&bench, &image).await;
    assert!(why.contains(&store.addr.to_string()) && !why.contains("s3cret"), "{why}");
    assert_eq!(registry.seen("/token").len(), 3, "without a password, with it, and after the expiry");
    pull(&bench, &image).await.unwrap();
    assert_eq!(offsets(&registry, &sample.layer("team/a", 0)), [0, 100, 100]);
    assert_eq!(offsets(&store, ""), [0, 100, 100, 100, 100]);
    assert!(store.seen("").iter().all(|seen| seen.authorization.is_none()));

    restart(&mut bench, ImageRules::default()).await;
    assert!(pull(&bench, &image).await.is_err(), "what is on the host does not replace the credentials");
}

#[test(needs(SANDBOX))]
async fn mirrors_are_tried_in_order_before_the_registry() {
    let mut bench = Bench::sandbox().await;
    let sample = Sample::new("a");
    let registry = Registry::empty(Access::Password, None).await;
    let mirror = Registry::empty(Access::Open, None).await;
    let mirrors = vec!["http://127.0.0.1:0".to_owned(), format!("http://{}/cache", mirror.addr)];
    let hosts = vec![RegistryHost { host: registry.addr.to_string(), mirrors, ..RegistryHost::default() }];
    let rules = ImageRules { hosts, ..logged_in(&bench, &registry) };
    restart(&mut bench, rules).await;

    sample.push(&mirror, "cache/a");
    pull(&bench, &sample.push(&registry, "a")).await.unwrap();
    assert!(registry.seen("").is_empty());
    pull(&bench, &sample.push(&registry, "b")).await.unwrap();

    // The registry continues where the mirror has failed.
    sample.push(&mirror, "cache/c");
    mirror.fail(&sample.layer("cache/c", 1), [Cut(100), pause(429, "600")]);
    pull(&bench, &sample.push(&registry, "c")).await.unwrap();
    assert_eq!(offsets(&registry, "GET /v2/c/"), [100]);
    assert!(mirror.seen("").iter().all(|seen| seen.authorization.is_none()));

    let (failure, why) = failure(&bench, &format!("{}/absent:1", registry.addr)).await;
    assert!(failure == PullFailure::Temporary && why.contains("pause") && why.contains("404"), "{why}");
}

/// A registry with a certificate for `name`, and the file with its CA. Without `has_ca` it is its own CA.
async fn with_tls(bench: &Bench, name: &str, has_ca: bool) -> (Registry, PathBuf) {
    let key = KeyPair::generate().unwrap();
    let ca_key = KeyPair::generate().unwrap();
    let mut ca = CertificateParams::new([name.to_owned()]).unwrap();
    let own = ca.clone();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "a private CA");
    let root = ca.self_signed(if has_ca { &ca_key } else { &key }).unwrap();
    let own = if has_ca { own.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap() } else { root.clone() };
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der());
    let config = rustls::ServerConfig::builder_with_provider(muster_outbound::trust::provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![own.der().clone()], key.into()).unwrap();
    let registry = Registry::empty(Access::Open, Some(TlsAcceptor::from(Arc::new(config)))).await;
    let file = bench.folder().join(format!("{}.pem", registry.addr.port()));
    fs::write(&file, root.pem()).unwrap();
    (registry, file)
}

#[test(needs(SANDBOX))]
async fn a_ca_is_trusted_for_its_registry_only() {
    let mut bench = Bench::sandbox().await;
    let (signed, ca) = with_tls(&bench, "127.0.0.1", true).await;
    let (own, own_ca) = with_tls(&bench, "127.0.0.1", false).await;
    let (misnamed, misnamed_ca) = with_tls(&bench, "other.test", false).await;
    let plain = Registry::empty(Access::Open, None).await;
    for (registry, entry_for, ca_file, problem) in [
        (&signed, &own, &ca, Some("set `ca_file`")),
        (&signed, &signed, &own_ca, Some("certificate")),
        (&own, &own, &ca, Some("set `ca_file`")),
        (&misnamed, &misnamed, &misnamed_ca, Some("not valid for name")),
        (&plain, &plain, &ca, Some("set `plain_http`")),
        (&signed, &signed, &ca, None),
        (&own, &own, &own_ca, None),
    ] {
        let host = entry_for.addr.to_string();
        let ca_file = Some(ca_file.clone());
        let hosts = vec![RegistryHost { host, ca_file, ..RegistryHost::default() }];
        RegistryHost::check_all(&hosts).unwrap();
        restart(&mut bench, ImageRules { hosts, ..ImageRules::default() }).await;
        let why = pull(&bench, &Sample::new("a").push(registry, "a")).await.err().map(|error| error.reason());
        assert_eq!(why.is_some(), problem.is_some(), "{why:?}");
        assert!(
            why.as_ref().zip(problem).is_none_or(|(why, problem)| why.contains(problem)),
            "{problem:?}: {why:?}"
        );
    }
}

#[test(needs(DOCKER))]
#[ignore = "left to .ci/full: works with images in Docker"]
async fn dockers_errors_show_whether_to_pull_again() {
    let bench = Bench::docker().await;
    let registry = Registry::empty(Access::Open, None).await;
    let (absent, why) = failure(&bench, &format!("{}/absent:1", registry.addr)).await;
    assert_eq!(absent, PullFailure::Permanent, "{why}");
    registry.fail("/v2/a/manifests", vec![pause(429, "600"); 20]);
    let (limited, why) = failure(&bench, &Sample::new("a").push(&registry, "a")).await;
    assert_eq!(limited, PullFailure::RateLimited, "{why}");
    assert!(registry.seen("GET /v2/a/manifests").len() <= 1, "no pull may follow the lookup");
    let (unreachable, why) = failure(&bench, "127.0.0.1:0/a:1").await;
    assert_eq!(unreachable, PullFailure::Temporary, "{why}");
}
