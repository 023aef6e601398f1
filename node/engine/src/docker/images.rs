//! Finds the image for a name, on this host or in its registry. Pulled images get names of the node's own: so the names
//! that an operator has given to images on this host do not change, and no account can use what was pulled for another.

use std::collections::BTreeSet;

use bollard::auth::DockerCredentials;
use bollard::models::ImageInspect;
use bollard::query_parameters::{RemoveImageOptionsBuilder, TagImageOptionsBuilder};
use muster_core::functions::{ImageDigest, ImageRef, PinnedImage};
use muster_registry::credentials::{self, DockerCredential};

use super::DockerEngine;
use super::api::{READ_DEADLINE, docker_status, within};
use crate::error::EngineError;
use crate::images::{Declared, PullFailure, WantedImage};
use crate::instance::Progress;

/// Comes before the manifest's digest in the name of a pulled image.
pub(super) const PULLED: &str = "pulled:";

impl DockerEngine {
    /// Finds the wanted image on this host. After [`EngineError::NoSuchImage`] it may be pulled.
    pub(super) async fn find(&self, wanted: &WantedImage) -> Result<PinnedImage, EngineError> {
        let image = self.without_default_registry(&wanted.image).await?;
        let missing = || EngineError::NoSuchImage { image: wanted.image.to_string() };
        let may_use = self.images.may_use(&image, &wanted.account, wanted.is_admin);
        let may_pull = self.images.pull(&image, &wanted.account, wanted.is_admin).is_some();
        let pinned_here = match wanted.pinned {
            Some(pinned) => self.look_up(&pinned.id.to_string(), &image).await?,
            None => None,
        };
        if let Some(found) = pinned_here
            && may_use
            && may_pull
        {
            return Ok(found);
        }
        // An image that has this very name was put on the host by an operator.
        let named = self.look_up(&image.to_string(), &image).await?;
        let allowed = if named.is_some() { may_use } else { may_pull };
        if !allowed {
            return Err(not_allowed(wanted));
        }
        let Some(pinned) = wanted.pinned else { return named.ok_or_else(missing) };
        if let Some(found) = pinned_here {
            return Ok(found);
        }
        let Some(manifest) = pinned.manifest else {
            let other = || EngineError::OtherImage { image: wanted.image.to_string() };
            return Err(if named.is_some() { other() } else { missing() });
        };
        // The image was pinned by a host with another architecture, where it has another id.
        for name in [self.pulled_name(manifest), image.at(manifest).to_string()] {
            if let Some(found) = self.look_up(&name, &image).await? {
                return Ok(found);
            }
        }
        Err(missing())
    }

    /// Pulls the wanted image.
    pub(super) async fn obtain(
        &self,
        wanted: &WantedImage,
        on_progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<PinnedImage, EngineError> {
        let image = self.without_default_registry(&wanted.image).await?;
        let pull = self.images.pull(&image, &wanted.account, wanted.is_admin);
        let auth_file = pull.ok_or_else(|| not_allowed(wanted))?.auth_file;
        let credentials = match auth_file {
            None => None,
            Some(file) => {
                let registry = match image.registry() {
                    Some(registry) => registry.to_owned(),
                    None => self.default_registry().await?,
                };
                let found = credentials::find(file, &registry).await;
                let found = found.map(|found| found.map(|credential| for_docker(credential, registry)));
                let operation = "get the credentials for the registry";
                found.map_err(|problem| EngineError::Refused {
                    operation,
                    source: std::io::Error::other(problem).into(),
                })?
            }
        };
        let manifest = match wanted.pinned.and_then(|pinned| pinned.manifest).or(image.digest()) {
            Some(manifest) => Some(manifest),
            None => self.manifest_of(&image, credentials.clone()).await?,
        };
        // By its digest, so that the pull neither creates nor moves a tag on this host.
        let exact = manifest.map_or_else(|| image.clone(), |manifest| image.at(manifest));
        let name = exact.to_string();
        let was_here = self.look_up(&name, &image).await?.is_some();
        self.pull_image(&exact, credentials, on_progress).await?;
        let found = self.look_up(&name, &image).await?;
        let found = found.ok_or_else(|| EngineError::NoSuchImage { image: name.clone() })?;
        let found = PinnedImage { manifest: manifest.or(found.manifest), ..found };
        let own = self.pulled_name(found.manifest.unwrap_or(found.id));
        let (repository, tag) = own.split_once(':').expect("it has a tag");
        let options = TagImageOptionsBuilder::new().repo(repository).tag(tag).build();
        within("name the image", READ_DEADLINE, self.docker.tag_image(&name, Some(options))).await?;
        if !was_here {
            let options = RemoveImageOptionsBuilder::new().force(false).build();
            let removal = self.docker.remove_image(&name, Some(options), None);
            within("remove the image's first name", READ_DEADLINE, removal).await?;
        }
        match wanted.pinned {
            Some(pinned) if !pinned.is_same(&found) => {
                Err(EngineError::OtherImage { image: wanted.image.to_string() })
            }
            _ => Ok(found),
        }
    }

    pub(super) async fn read_declared(&self, id: ImageDigest) -> Result<Declared, EngineError> {
        let name = id.to_string();
        let found = super::api::inspect_image(&self.docker, &name).await?;
        let config = found.config.unwrap_or_default();
        Ok(Declared {
            ports: config.exposed_ports.unwrap_or_default(),
            volumes: config.volumes.unwrap_or_default(),
            working_dir: config.working_dir.unwrap_or_default(),
        })
    }

    /// The manifest that the registry has for a tag now. `None` if the lookup fails. The pull will then return the
    /// error, except that of a rate limit, after which the registry must get no more requests.
    async fn manifest_of(
        &self,
        image: &ImageRef,
        credentials: Option<DockerCredentials>,
    ) -> Result<Option<ImageDigest>, EngineError> {
        let operation = "ask the registry for the image";
        let name = image.to_string();
        let asked = self.docker.inspect_registry_image(&name, credentials);
        match within(operation, READ_DEADLINE, asked).await {
            Ok(found) => Ok(found.descriptor.digest.and_then(|digest| digest.parse().ok())),
            Err(error) if PullFailure::of(&error) == PullFailure::RateLimited => Err(error),
            Err(error) => {
                tracing::debug!(image = name, reason = error.reason(), "the registry returned no manifest");
                Ok(None)
            }
        }
    }

    /// Removes pulled images, except those with these manifests or ids.
    pub(super) async fn remove_pulled_but(&self, keep: &BTreeSet<ImageDigest>) -> Result<(), EngineError> {
        let kept: BTreeSet<String> = keep.iter().map(ImageDigest::hex).collect();
        self.remove_own(&self.pulled_prefix(), |hex| kept.contains(hex)).await
    }

    fn pulled_prefix(&self) -> String {
        self.own_folder() + PULLED
    }

    fn pulled_name(&self, manifest: ImageDigest) -> String {
        self.pulled_prefix() + &manifest.hex()
    }

    /// Removes the registry from a reference if it is Docker's default one. Docker treats both forms alike.
    async fn without_default_registry(&self, image: &ImageRef) -> Result<ImageRef, EngineError> {
        let Some(registry) = image.registry() else { return Ok(image.clone()) };
        let default = self.default_registry().await?;
        let default = credentials::host(&default);
        let is_default = registry == default || default.strip_prefix("index.") == Some(registry);
        Ok(if is_default { image.in_default_registry() } else { image.clone() })
    }

    /// The address of the registry for images whose names have none.
    async fn default_registry(&self) -> Result<String, EngineError> {
        let asked = self.default_registry.get_or_try_init(async || {
            let info = within("ask Docker for its registry", READ_DEADLINE, self.docker.info()).await?;
            Ok::<_, EngineError>(info.index_server_address.unwrap_or_default())
        });
        asked.await.cloned()
    }

    /// The image with this name or complete id on this host, with its manifest in the repository of `image`.
    async fn look_up(&self, name: &str, image: &ImageRef) -> Result<Option<PinnedImage>, EngineError> {
        const OPERATION: &str = "inspect the image";
        let found = match super::api::inspect_image(&self.docker, name).await {
            Err(error) if docker_status(&error) == Some(404) => return Ok(None),
            found => found?,
        };
        if !is_called(&found, name) {
            return Ok(None);
        }
        let id = found.id.as_deref().and_then(|id| id.parse().ok());
        let problem = || format!("its id is {:?}", found.id);
        let id = id.ok_or_else(|| EngineError::Unexpected { operation: OPERATION, problem: problem() })?;
        let digests = found.repo_digests.iter().flatten();
        let digests = digests.filter_map(|text| text.parse::<ImageRef>().ok());
        let manifest = digests.filter(|of| of.is_in_repository_of(image)).find_map(|of| of.digest());
        Ok(Some(PinnedImage { id, manifest }))
    }
}

/// Whether an image has exactly this name or id. Docker also finds images by a prefix of their id.
fn is_called(found: &ImageInspect, name: &str) -> bool {
    let names = found.repo_tags.iter().chain(&found.repo_digests).flatten();
    names.chain(&found.id).any(|known| known == name)
}

fn not_allowed(wanted: &WantedImage) -> EngineError {
    EngineError::ImageNotAllowed { image: wanted.image.to_string(), account: wanted.account.clone() }
}

fn for_docker(credential: DockerCredential, registry: String) -> DockerCredentials {
    let server = DockerCredentials { serveraddress: Some(registry), ..Default::default() };
    match credential {
        DockerCredential::UsernamePassword(user, password) => {
            DockerCredentials { username: Some(user), password: Some(password), ..server }
        }
        DockerCredential::IdentityToken(token) => DockerCredentials { identitytoken: Some(token), ..server },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_found_only_by_complete_names_and_ids() {
        let id = format!("sha256:{}", "9a".repeat(32));
        let found = ImageInspect {
            id: Some(id.clone()),
            repo_tags: Some(vec!["alpha:1".into()]),
            repo_digests: Some(vec![format!("alpha@{id}")]),
            ..Default::default()
        };
        for (name, is_found) in [
            ("alpha:1", true),
            (&format!("alpha@{id}"), true),
            (&id, true),
            ("sha256:9", false),
            (&id[..70], false),
            ("9a9a9a9a9a9a", false),
            // An old form: Docker takes the tag as a prefix of an id.
            ("alpha:9a9a9a9a9a9a", false),
        ] {
            assert_eq!(is_called(&found, name), is_found, "{name}");
        }
    }

    #[test]
    fn docker_gets_credentials_with_their_registry() {
        let fields = |credential| {
            let it = for_docker(credential, "r.test".into());
            [it.serveraddress, it.username, it.password, it.identitytoken].map(Option::unwrap_or_default)
        };
        assert_eq!(
            fields(DockerCredential::UsernamePassword("a".into(), "b".into())),
            ["r.test", "a", "b", ""]
        );
        assert_eq!(fields(DockerCredential::IdentityToken("c".into())), ["r.test", "", "", "c"]);
    }
}
