//! The clusters that `muster login` remembers: their addresses and keys, in a file that only its owner can read.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use muster_files::atomic;
use serde::{Deserialize, Serialize};

use super::failure::Failure;
use super::pin::Pin;
use super::private;

/// The name of a login that was given none.
pub(super) const DEFAULT: &str = "default";
/// The variable that leads to the user's configuration directory, unless `XDG_CONFIG_HOME` is set.
const HOME: &str = if cfg!(windows) { "APPDATA" } else { "HOME" };

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Logins {
    /// The login that is used if none is chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) current: Option<String>,
    #[serde(default)]
    pub(super) clusters: BTreeMap<String, Login>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Login {
    pub(super) urls: Vec<String>,
    pub(super) key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ca_file: Option<PathBuf>,
    /// The account that commands act as, unless they have `--as`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) team: Option<String>,
}

impl Login {
    pub(super) fn has_url(&self, url: &str) -> bool {
        // As the client reads them: `http://` may be left out.
        let plain = |url: &str| url.trim_end_matches('/').trim_start_matches("http://").to_owned();
        self.urls.iter().any(|known| plain(known) == plain(url))
    }
}

impl Logins {
    /// The saved logins; none if there is no file.
    pub(super) fn load() -> Result<Self, Failure> {
        let Some(file) = file() else { return Ok(Logins::default()) };
        let cannot = |why: String| {
            Failure::Usage(format!("cannot read the saved logins in {}: {why}", file.display()))
        };
        match muster_files::text::read(&file) {
            Ok(text) => toml::from_str(&text).map_err(|error| cannot(error.message().to_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Logins::default()),
            Err(error) => Err(cannot(error.to_string())),
        }
    }

    /// Changes the saved logins, and returns their file. Commands that do so at the same time wait for each other.
    pub(super) fn update(change: impl FnOnce(&mut Logins)) -> Result<PathBuf, Failure> {
        let file = file_to_write()?;
        let cannot = |error: io::Error| Failure::failed(format!("cannot write {}: {error}", file.display()));
        let _lock = lock(&file).map_err(cannot)?;
        let mut logins = Logins::load()?;
        change(&mut logins);
        let text = toml::to_string(&logins).map_err(|error| Failure::failed(error.to_string()))?;
        // Tools that manage dotfiles make the file a symbolic link.
        let target = fs::canonicalize(&file).unwrap_or_else(|_| file.clone());
        atomic::write_shared(&target, text.as_bytes(), atomic::PRIVATE).map_err(cannot)?;
        Ok(file)
    }

    /// Saves a pinned certificate beside the logins, and returns its file.
    pub(super) fn save_authority(pin: Pin, pem: &str) -> Result<PathBuf, Failure> {
        let file = file_to_write()?.with_file_name(format!("ca-{pin}.pem"));
        (file.parent().map_or(Ok(()), private::create_dir_all))
            .and_then(|()| atomic::write_shared(&file, pem.as_bytes(), atomic::PRIVATE))
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))?;
        Ok(file)
    }

    /// The login with this name, or else the current one.
    pub(super) fn chosen(&self, name: Option<&str>) -> Result<Option<&Login>, Failure> {
        let Some(name) = name else {
            return Ok(self.current.as_ref().and_then(|name| self.clusters.get(name)));
        };
        let known = self.clusters.keys().map(String::as_str);
        let meant = super::similar::closest(name, known);
        let meant = meant.map(|meant| format!("; did you mean `{meant}`?")).unwrap_or_default();
        let missing = || format!("there is no login `{name}`: see `muster login`{meant}");
        self.clusters.get(name).map(Some).ok_or_else(|| Failure::Usage(missing()))
    }

    /// A login for these addresses, preferably the current one. A key is never sent to another address than the one it was saved for.
    pub(super) fn of_urls(&self, urls: &[String]) -> Option<&Login> {
        let current = self.current.as_ref().and_then(|name| self.clusters.get(name));
        let mut logins = current.into_iter().chain(self.clusters.values());
        logins.find(|login| urls.iter().all(|url| login.has_url(url)))
    }
}

/// `muster/logins.toml` in the user's configuration directory.
fn file() -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let usual = || absolute(HOME).map(|home| if cfg!(windows) { home } else { home.join(".config") });
    Some(absolute("XDG_CONFIG_HOME").or_else(usual)?.join("muster").join("logins.toml"))
}

fn file_to_write() -> Result<PathBuf, Failure> {
    file().ok_or_else(|| Failure::Usage(format!("{HOME} is not set, so nothing can be saved")))
}

/// Locks a file beside `file`, because that one is replaced.
fn lock(file: &Path) -> io::Result<File> {
    if let Some(folder) = file.parent() {
        private::create_dir_all(folder)?;
    }
    let lock = File::create(file.with_extension("lock"))?;
    // Some network file systems have no locks. The write is atomic there too.
    let _unsupported = lock.lock();
    Ok(lock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_key_is_used_only_for_its_own_addresses() {
        let login = |urls: &[&str], key: &str| Login {
            urls: urls.iter().map(|url| (*url).to_owned()).collect(),
            key: key.to_owned(),
            ca_file: None,
            team: None,
        };
        let clusters = BTreeMap::from([
            ("a".to_owned(), login(&["http://a1:1", "http://a2:1/"], "mk_a")),
            ("b".to_owned(), login(&["https://b"], "mk_b")),
        ]);
        let logins = Logins { current: Some("a".into()), clusters };
        let text = toml::to_string(&logins).unwrap();
        assert!(toml::from_str::<Logins>(&text).unwrap() == logins);
        for (urls, key) in [
            (&["http://a2:1"][..], Some("mk_a")),
            (&["a2:1", "a1:1"], Some("mk_a")),
            (&["https://b/"], Some("mk_b")),
            (&["http://b"], None),
            (&["http://a1:1", "http://evil"], None),
        ] {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            assert_eq!(logins.of_urls(&urls).map(|login| login.key.as_str()), key, "{urls:?}");
        }
        assert!(logins.chosen(Some("c")).is_err() && matches!(logins.chosen(None), Ok(Some(_))));
    }
}
