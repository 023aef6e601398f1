//! How a host reaches registries: mirrors, plain HTTP and certificate authorities.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use muster_core::functions::ImageRef;
use muster_outbound::trust::CaFile;
use serde::Deserialize;
use url::{Host, Url};

/// The name of Docker's default registry, and the server behind it.
pub const DEFAULT_REGISTRY: &str = "docker.io";
const DEFAULT_SERVER: &str = "index.docker.io";
/// A pull may wait for each mirror in turn.
const MIRRORS_MAX: usize = 8;

/// How the sandbox engine reaches a registry. An entry permits no pull: `engine.registries` does. The Docker engine
/// refuses these entries, because its daemon has such settings.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegistryHost {
    /// The registry as image names spell it: `host` or `host:port`. Docker's default registry is `docker.io`.
    pub host: String,
    /// Up to 8 URLs that are tried in order before the registry itself, such as `https://mirror.example.com`. A path is
    /// put before the name of the repository.
    #[serde(default)]
    pub mirrors: Vec<String>,
    /// Whether to use HTTP without TLS. If absent, only for a registry on loopback that has no `ca_file`.
    pub plain_http: Option<bool>,
    /// A PEM file with certificates that are trusted besides the system's, for this registry and its mirrors. The file
    /// is read for each pull.
    pub ca_file: Option<PathBuf>,
}

/// A server that may have the images of a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Ends with `/v2/`.
    pub(crate) api: Url,
    /// Comes before the name of a repository. Empty, or ends with `/`.
    pub(crate) prefix: String,
    /// The registry for which it stands in, if it is a mirror.
    pub mirror_of: Option<String>,
    pub(crate) ca_file: Option<PathBuf>,
    /// Whether plain HTTP is only a guess.
    pub(crate) may_need_tls: bool,
    /// The name of its entry in a file of `docker login`.
    pub(crate) login_entry: String,
}

impl RegistryHost {
    /// Checks all entries, and reads their `ca_file`.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn check_all(hosts: &[RegistryHost]) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for entry in hosts {
            let named = |problem: String| format!("`engine.registry_hosts`, `{}`: {problem}", entry.host);
            entry.check().map_err(named)?;
            if !seen.insert(normalized(&entry.host)) {
                return Err(named("the registry has two entries: merge them".to_owned()));
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let image = format!("{}/name", self.host).parse::<ImageRef>();
        if !image.is_ok_and(|image| image.registry() == Some(&self.host)) {
            return Err(format!(
                "`host` must be `host` or `host:port` as in the name of an image, without a scheme or a path, such as \
                 `registry.example.com:5000` or `{DEFAULT_REGISTRY}`"
            ));
        }
        if self.mirrors.len() > MIRRORS_MAX {
            return Err(format!("`mirrors` may have at most {MIRRORS_MAX} entries"));
        }
        let mut has_tls = self.plain_http != Some(true);
        for mirror in &self.mirrors {
            has_tls |= parse_mirror(mirror)?.0.scheme() == "https";
        }
        match &self.ca_file {
            Some(_) if !has_tls => {
                Err("`ca_file` has no effect with `plain_http`: remove one of them".into())
            }
            Some(file) => read_ca_file(file).map(drop),
            None => Ok(()),
        }
    }
}

/// The name of an image's registry, which is the same for all spellings of the default one.
pub fn registry_of(image: &ImageRef) -> &str {
    image.registry().filter(|registry| *registry != DEFAULT_SERVER).unwrap_or(DEFAULT_REGISTRY)
}

/// The mirrors of a registry, and then the registry itself.
pub fn endpoints(hosts: &[RegistryHost], registry: &str) -> Result<Vec<Endpoint>, String> {
    let entry_of = |name: &str| {
        // With TLS, a name is the same with and without the default port.
        let short = |host: &str| normalized(host.trim_end_matches(":443"));
        let is_same =
            |entry: &&RegistryHost| entry.plain_http != Some(true) && short(&entry.host) == short(name);
        hosts
            .iter()
            .find(|entry| normalized(&entry.host) == normalized(name))
            .or_else(|| hosts.iter().find(is_same))
    };
    let RegistryHost { mirrors, plain_http, ca_file, .. } = entry_of(registry).cloned().unwrap_or_default();
    let mut endpoints = Vec::new();
    for mirror in &mirrors {
        let (api, prefix) = parse_mirror(mirror)?;
        let own_ca_file = entry_of(api.authority()).and_then(|entry| entry.ca_file.clone());
        endpoints.push(Endpoint {
            login_entry: api.authority().to_owned(),
            mirror_of: Some(registry.to_owned()),
            ca_file: own_ca_file.or_else(|| ca_file.clone()),
            may_need_tls: false,
            api,
            prefix,
        });
    }
    let (server, login_entry) = match registry {
        DEFAULT_REGISTRY => (DEFAULT_SERVER, format!("https://{DEFAULT_SERVER}/v1/")),
        other => (other, other.to_owned()),
    };
    let api = |scheme: &str| {
        Url::parse(&format!("{scheme}://{server}/v2/")).map_err(|error| format!("`{server}`: {error}"))
    };
    let may_need_tls = plain_http.is_none() && ca_file.is_none() && is_loopback(&api("http")?);
    let api = api(if plain_http.unwrap_or(may_need_tls) { "http" } else { "https" })?;
    endpoints.push(Endpoint {
        api,
        prefix: String::new(),
        mirror_of: None,
        ca_file,
        may_need_tls,
        login_entry,
    });
    Ok(endpoints)
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

pub(crate) fn read_ca_file(file: &Path) -> Result<CaFile, String> {
    CaFile::read(file).map_err(|error| format!("`ca_file` {}: {error}", file.display()))
}

fn normalized(host: &str) -> String {
    match host.to_ascii_lowercase().as_str() {
        DEFAULT_SERVER | "registry-1.docker.io" => DEFAULT_REGISTRY.to_owned(),
        other => other.to_owned(),
    }
}

/// The URL of a mirror's API, and the prefix of its repositories.
fn parse_mirror(text: &str) -> Result<(Url, String), String> {
    // Checked first, because the other message repeats the URL.
    if text.contains('@') {
        return Err("a mirror's URL must have no credentials: put them in an `auth_file`".to_owned());
    }
    let is_usable = |url: &Url| {
        matches!(url.scheme(), "http" | "https") && url.query().is_none() && url.fragment().is_none()
    };
    let mut url = Url::parse(text).ok().filter(is_usable).ok_or_else(|| {
        format!("the mirror `{text}` must be a URL with `https://` or `http://`, and without a query")
    })?;
    let mut parts = url.path().split('/').filter(|part| !part.is_empty()).peekable();
    // containerd's settings spell out this part.
    parts.next_if_eq(&"v2");
    let prefix = parts.flat_map(|part| [part, "/"]).collect();
    url.set_path("/v2/");
    Ok((url, prefix))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn hosts(entries: Value) -> Vec<RegistryHost> {
        serde_json::from_value(entries).unwrap()
    }

    #[test]
    fn mirrors_come_first_and_only_loopback_is_plain_by_default() {
        let hosts = hosts(json!([
            { "host": "index.docker.io", "mirrors": ["http://a.test:5000", "https://b.test/v2/hub/", "https://c.test/x/y"] },
            { "host": "Plain.test:5000", "plain_http": true },
            { "host": "localhost:1", "plain_http": false },
            { "host": "localhost:2", "ca_file": "ca.pem" },
            { "host": "tls.test", "mirrors": ["http://a.test"] },
        ]));
        for (registry, expected) in [
            (
                "docker.io",
                "http://a.test:5000/v2/ https://b.test/v2/hub/ https://c.test/v2/x/y/ https://index.docker.io/v2/",
            ),
            ("plain.test:5000", "http://plain.test:5000/v2/"),
            ("plain.test", "https://plain.test/v2/"),
            ("tls.test:443", "http://a.test/v2/ https://tls.test/v2/"),
            ("localhost:1", "https://localhost:1/v2/"),
            ("localhost:2", "https://localhost:2/v2/"),
            ("localhost:3", "http://localhost:3/v2/"),
            ("127.0.0.2:443", "http://127.0.0.2:443/v2/"),
        ] {
            let found = endpoints(&hosts, registry).unwrap();
            let urls: Vec<_> = found.iter().map(|it| format!("{}{}", it.api, it.prefix)).collect();
            assert_eq!(urls.join(" "), expected);
        }
    }

    #[test]
    fn invalid_entries_are_named() {
        let empty = tempfile::NamedTempFile::new().unwrap();
        for (entries, problem) in [
            (json!([{ "host": "https://r.test" }]), "without a scheme"),
            (json!([{ "host": "r.test/team" }]), "without a scheme or a path"),
            (json!([{ "host": "" }]), "`host` must be"),
            (json!([{ "host": "*.test" }]), "`host` must be"),
            (json!([{ "host": "docker.io" }, { "host": "index.docker.io" }]), "two entries"),
            (json!([{ "host": "r.test", "mirrors": ["m.test:5000"] }]), "`m.test:5000` must be a URL"),
            (json!([{ "host": "r.test", "mirrors": ["https://a:s3cret@m.test"] }]), "no credentials"),
            (json!([{ "host": "r.test", "mirrors": vec!["https://m.test"; 9] }]), "at most 8"),
            (json!([{ "host": "r.test", "plain_http": true, "ca_file": "a" }]), "has no effect"),
            (json!([{ "host": "r.test", "ca_file": "/absent.pem" }]), "/absent.pem: No such file"),
            (json!([{ "host": "r.test", "ca_file": empty.path() }]), "no certificate"),
        ] {
            let error = RegistryHost::check_all(&hosts(entries)).unwrap_err();
            assert!(error.contains(problem) && !error.contains("s3cret"), "{error}");
        }
        let good =
            json!([{ "host": "docker.io", "mirrors": ["http://[::1]:5000/"] }, { "host": "r.test:1" }]);
        assert_eq!(RegistryHost::check_all(&hosts(good)), Ok(()));
    }
}
