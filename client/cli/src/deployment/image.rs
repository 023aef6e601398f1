//! Completes the spec of an image with what the image declares. The cluster cannot do that: it does not know what a file left unset.
//!
//! An annotation keeps the facts, for the deployments that bring no archive or cannot reach the registry.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_client::Client;
use muster_client::api::{Function, FunctionSpec, ImageFacts, ImageInspection, Platform, Protocol};
use muster_project::image::add_volumes;
use tokio::time::{Instant, sleep};

use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::output::note;

const ANNOTATION: &str = "muster/image";
/// Enough for the connections of a dozen browsers, which matters because a volume means one instance.
const SERVER_CONCURRENCY: u32 = 80;
const SERVER_MEMORY_MB: u32 = 512;
/// How long a deployment waits for a node to pull its image, and the pause between two requests.
const PULL_LIMIT: Duration = Duration::from_secs(900);
const PULL_PAUSE: Duration = Duration::from_secs(1);

/// The keys that an image may choose, and whether the function file sets them itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Given {
    port: bool,
    concurrency: bool,
    memory: bool,
    max: bool,
    volumes: bool,
}

impl Given {
    pub(crate) fn of(file: &FunctionFile) -> Given {
        Given {
            port: file.has_key("port"),
            concurrency: file.has_key("concurrency"),
            memory: file.has_key("memory_mb"),
            max: file.has_key("scaling.max"),
            volumes: file.has_key("volumes"),
        }
    }
}

/// What the image of a deployed spec has declared.
pub(crate) fn recorded(spec: &FunctionSpec) -> Option<ImageFacts> {
    serde_json::from_str(spec.annotations.get(ANNOTATION)?).ok()
}

/// The function that a deployment replaces. An account that may not see it gets the reason from the attempt to change it.
pub(crate) async fn deployed(client: &Client, name: &str) -> Result<Option<Function>, Failure> {
    match client.function(name).await {
        Err(error) if matches!(error.status(), Some(403 | 404)) => Ok(None),
        found => found.map(Some).doing(format_args!("look at function `{name}`")),
    }
}

/// `facts`: those of the image's archive, if the deployment has one. `before`: the function that it replaces.
pub(crate) async fn complete(
    client: &Client,
    name: &str,
    spec: &mut FunctionSpec,
    given: Given,
    facts: Option<ImageFacts>,
    before: Option<&Function>,
) -> Result<(), Failure> {
    let Some(image) = &spec.image else { return Ok(()) };
    let facts =
        if facts.is_none() && spec.package.is_none() { inspect(client, name, image).await } else { facts };
    let facts = facts.or_else(|| recorded(&before?.spec)).unwrap_or_default();
    if facts.ports.is_empty() && facts.volumes.is_empty() {
        return Ok(());
    }
    let nodes = super::source::platform(client, &BTreeMap::new()).await?;
    fit_server(spec, given, &facts, &nodes, before.map(|function| &function.spec));
    if !facts.volumes.is_empty() {
        let has_aliases = before.is_some() && client.aliases(name).await.is_ok_and(|all| !all.is_empty());
        let obstacle = obstacle(spec, given, before, has_aliases);
        let is_off = given.volumes && spec.volumes.is_empty();
        let present = before.map(|function| function.spec.volumes.as_slice()).unwrap_or_default();
        let listed = spec.volumes.clone();
        add_volumes(name, &facts, &mut spec.volumes, if is_off { &[] } else { present }, obstacle);
        let known: Vec<_> = listed.iter().chain(present).collect();
        crate::project::image::keep_apart(".", spec.stack.as_ref(), &mut spec.volumes, &known);
        if spec.has_local_volumes() && !given.max && spec.tenants.is_none() {
            spec.scaling.max = spec.scaling.min.max(1);
        }
    }
    let noted = serde_json::to_string(&facts).expect("strings and numbers can be written as JSON");
    spec.annotations.insert(ANNOTATION.to_owned(), noted);
    Ok(())
}

/// Asks the cluster about a registry's image, with the rights to deploy `function`. `None`, after a warning, if it cannot tell.
pub(crate) async fn inspect(client: &Client, function: &str, image: &str) -> Option<ImageFacts> {
    let deadline = Instant::now() + PULL_LIMIT;
    let mut has_waited = false;
    let why = loop {
        match client.inspect_image(function, image).await {
            Ok(ImageInspection { facts: Some(facts) }) => return Some(facts),
            Ok(_) if Instant::now() >= deadline => break "its pull takes too long".to_owned(),
            Ok(_) => {}
            // The deployment is refused for the same reason.
            Err(error) if matches!(error.status(), Some(401 | 403 | 429)) => return None,
            Err(error) if error.status() == Some(404) => break "the nodes are too old to tell".to_owned(),
            Err(error) => break error.to_string(),
        }
        if !std::mem::replace(&mut has_waited, true) {
            note(&format!("waiting for the cluster to pull `{image}`"));
        }
        sleep(PULL_PAUSE).await;
    };
    note(&format!(
        "warning: if `{image}` declares volumes, list them in `volumes`, because they are unknown: {why}"
    ));
    None
}

/// The defaults of functions suit a handler of one small request at a time, and no server.
fn fit_server(
    spec: &mut FunctionSpec,
    given: Given,
    facts: &ImageFacts,
    nodes: &Platform,
    before: Option<&FunctionSpec>,
) {
    let is_http = matches!(spec.protocol, Protocol::Http | Protocol::H2c);
    if !is_http && spec.protocol != Protocol::Tcp {
        return;
    }
    // Hosts find the port of an HTTP/1 server themselves.
    let is_observed = spec.protocol == Protocol::Http;
    if !given.port && !is_observed && !facts.ports.contains(&spec.port) {
        spec.port = facts.port().unwrap_or(spec.port);
    }
    // Memory is billed, so a function that runs with the default keeps it.
    if !given.memory && before.is_none_or(|before| before.memory_mb != spec.memory_mb) {
        spec.memory_mb = SERVER_MEMORY_MB;
    }
    if is_http && !given.concurrency {
        spec.concurrency = SERVER_CONCURRENCY;
    }
    if is_http {
        spec.body_max_bytes = spec.body_max_bytes.or(nodes.body_max_bytes);
    }
}

/// Why the function gets no new volume.
fn obstacle(
    spec: &FunctionSpec,
    given: Given,
    before: Option<&Function>,
    has_aliases: bool,
) -> Option<&'static str> {
    let runs_several = before.is_some_and(|function| function.instances.ready > 1);
    let needs_several = if given.max { spec.scaling.max > 1 } else { spec.scaling.min > 1 || runs_several };
    if spec.has_local_volumes() {
        None
    } else if given.volumes && spec.volumes.is_empty() {
        Some("the file has `volumes = []`")
    } else if spec.serve_without_quorum {
        Some("a function with `serve_without_quorum` cannot have a volume")
    } else if has_aliases {
        Some("a function with aliases cannot have a volume")
    } else if needs_several && spec.tenants.is_none() {
        Some("the function has several instances; set `scaling.max = 1`, or list the path in `volumes`")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Given = Given { port: true, concurrency: true, memory: true, max: true, volumes: true };

    fn spec(json: &str) -> FunctionSpec {
        serde_json::from_str(json).unwrap()
    }

    fn nodes() -> Platform {
        Platform { body_max_bytes: Some(7), ..Platform::default() }
    }

    #[test]
    fn a_server_gets_what_its_file_leaves_unset() {
        let facts = ImageFacts { ports: vec![22, 3000], ..ImageFacts::default() };
        for (given, file, wanted) in [
            (Given::default(), "{}", r#"{"concurrency":80,"memory_mb":512,"body_max_bytes":7}"#),
            (Given::default(), r#"{"protocol":"tcp"}"#, r#"{"protocol":"tcp","memory_mb":512,"port":3000}"#),
            (ALL, r#"{"body_max_bytes":1}"#, r#"{"body_max_bytes":1}"#),
            (Given::default(), r#"{"protocol":"lambda"}"#, r#"{"protocol":"lambda"}"#),
        ] {
            let mut fitted = spec(file);
            fit_server(&mut fitted, given, &facts, &nodes(), None);
            assert_eq!(fitted, spec(wanted), "{file}");
        }
    }

    #[test]
    fn a_deployed_function_keeps_the_default_memory() {
        for (before, memory_mb) in [("{}", 128), (r#"{"memory_mb":512}"#, 512), (r#"{"memory_mb":900}"#, 512)]
        {
            let mut fitted = spec("{}");
            fit_server(&mut fitted, Given::default(), &ImageFacts::default(), &nodes(), Some(&spec(before)));
            assert_eq!(fitted.memory_mb, memory_mb, "{before}");
        }
    }

    #[test]
    fn a_function_gets_no_volume_that_would_break_it() {
        let max = Given { max: true, ..Given::default() };
        for (given, file, has_aliases, part) in [
            (Given::default(), "{}", false, None),
            (max, r#"{"scaling":{"max":1}}"#, false, None),
            (ALL, r#"{"scaling":{"max":3},"volumes":[{"name":"a","path":"/a"}]}"#, false, None),
            (ALL, "{}", false, Some("volumes = []")),
            (max, "{}", false, Some("several instances")),
            (Given::default(), r#"{"scaling":{"min":2}}"#, false, Some("several instances")),
            (Given::default(), r#"{"serve_without_quorum":true}"#, false, Some("quorum")),
            (Given::default(), "{}", true, Some("aliases")),
        ] {
            let found = obstacle(&spec(file), given, None, has_aliases);
            assert_eq!(found.is_some(), part.is_some(), "{file}: {found:?}");
            assert!(found.unwrap_or_default().contains(part.unwrap_or_default()), "{file}: {found:?}");
        }
    }
}
