//! Finds the manifest of an image. Registries count each GET of a manifest as a pull, but no HEAD. So a name is resolved
//! with HEAD, and a manifest that has arrived once is read from the [`Downloads`].

use hyper::header::{ACCEPT, HeaderMap, HeaderValue};
use muster_core::functions::ImageDigest;
use muster_image::program_image::architecture;
use reqwest::{Method, Response};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::downloads::Downloads;
use crate::error::RegistryError;
use crate::http;
use crate::session::Session;

const MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
                           application/vnd.docker.distribution.manifest.list.v2+json, \
                           application/vnd.docker.distribution.manifest.v2+json";
/// The size that the OCI distribution specification expects registries and clients to support.
const BYTES_MAX: usize = 4 << 20;
/// The most platforms that an error lists.
const LISTED_MAX: usize = 8;

/// An index, which has `manifests`, or the manifest of an image.
#[derive(Debug, Deserialize)]
pub struct Document {
    pub manifests: Option<Vec<Descriptor>>,
    pub config: Option<Descriptor>,
    pub layers: Option<Vec<Descriptor>>,
}

/// Its `urls` are ignored, because they could lead to the node's own network.
#[derive(Debug, Deserialize)]
pub struct Descriptor {
    digest: String,
    pub size: u64,
    platform: Option<Platform>,
}

#[derive(Debug, Deserialize)]
struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

/// The manifests of one repository.
#[derive(Debug)]
pub struct Manifests<'a> {
    pub downloads: &'a Downloads,
    pub repository: &'a str,
}

impl Manifests<'_> {
    /// The digest for a tag or digest. The server is always asked, so it decides whether these credentials may pull.
    pub async fn resolve(
        &self,
        session: &mut Session<'_>,
        reference: &str,
    ) -> Result<ImageDigest, RegistryError> {
        let response = request(session, Method::HEAD, reference).await?;
        let wanted = reference.parse::<ImageDigest>().ok();
        match response.status().as_u16() {
            200 => {
                let named = response.headers().get("docker-content-digest");
                if let Some(digest) = wanted.or_else(|| named?.to_str().ok()?.parse().ok()) {
                    return Ok(digest);
                }
            }
            // It does not support HEAD.
            400 | 405 | 501 => {}
            _ => return Err(session.refusal(response, "the manifest").await),
        }
        let (digest, text) = get(session, reference).await?;
        let mut download = self.downloads.begin(self.repository, digest).await?;
        if !download.is_complete() {
            download.clear().await?;
            download.append(&text).await?;
        }
        Ok(digest)
    }

    pub async fn read(
        &self,
        session: &mut Session<'_>,
        digest: ImageDigest,
    ) -> Result<Document, RegistryError> {
        let mut download = self.downloads.begin(self.repository, digest).await?;
        if !download.is_complete() {
            let (_, text) = get(session, &digest.to_string()).await?;
            download.clear().await?;
            download.append(&text).await?;
        }
        serde_json::from_slice(&download.finish().await.read()?).map_err(|error| {
            RegistryError::permanent(format!("the manifest is invalid: {:.200}", error.to_string()))
        })
    }
}

impl Descriptor {
    pub fn digest(&self) -> Result<ImageDigest, RegistryError> {
        self.digest.parse().map_err(|_| RegistryError::permanent("a digest is not SHA-256"))
    }
}

/// The entry of an index for this host. The error lists the platforms that it has instead.
pub fn for_this_host(index: &[Descriptor]) -> Result<&Descriptor, String> {
    // Other variants, such as amd64/v3, need more than every CPU has.
    let rank = |entry: &Descriptor| match &entry.platform {
        Some(Platform { os, architecture: its, variant }) if os == "linux" && its == architecture() => {
            Some(if matches!(variant.as_deref(), None | Some("" | "v1" | "v8")) { 0 } else { 1 })
        }
        Some(_) => None,
        None => Some(2),
    };
    index.iter().filter(|entry| rank(entry).is_some()).min_by_key(|entry| rank(entry)).ok_or_else(|| {
        let platforms = index.iter().filter_map(|entry| entry.platform.as_ref());
        // Attestations have this system.
        let platforms = platforms.filter(|platform| platform.os != "unknown").take(LISTED_MAX);
        let names: Vec<_> = platforms.map(|it| format!("{:.32}/{:.32}", it.os, it.architecture)).collect();
        if names.is_empty() { "no platform".to_owned() } else { names.join(", ") }
    })
}

async fn get(session: &mut Session<'_>, reference: &str) -> Result<(ImageDigest, Vec<u8>), RegistryError> {
    let response = request(session, Method::GET, reference).await?;
    if !response.status().is_success() {
        return Err(session.refusal(response, "the manifest").await);
    }
    let text = http::body(response, BYTES_MAX).await?;
    let digest = ImageDigest(Sha256::digest(&text).into());
    if reference.parse().is_ok_and(|wanted: ImageDigest| wanted != digest) {
        return Err(RegistryError::permanent(format!("the manifest {reference} has the digest {digest}")));
    }
    Ok((digest, text))
}

async fn request(
    session: &mut Session<'_>,
    method: Method,
    reference: &str,
) -> Result<Response, RegistryError> {
    let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(MEDIA_TYPES))]);
    session.request(method, &format!("manifests/{reference}"), headers).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plainest_variant_of_this_platform_is_chosen() {
        for (platforms, expected) in [
            (
                &["unknown/unknown", "windows/native", "linux/native/v3", "linux/native", "linux/native"][..],
                Ok(3),
            ),
            (&["", "linux/native/v3"], Ok(1)),
            (&["linux/other", ""], Ok(1)),
            (&["linux/other", "unknown/unknown", "plan9/other"], Err("linux/other, plan9/other")),
            (&[], Err("no platform")),
        ] {
            let entry = |(size, text): (u64, &&str)| {
                let mut parts = text.split('/').map(|part| part.replace("native", architecture()));
                let platform = parts.next().zip(parts.next()).map(|(os, architecture)| Platform {
                    os,
                    architecture,
                    variant: parts.next(),
                });
                Descriptor { digest: String::new(), size, platform }
            };
            let index: Vec<_> = (0..).zip(platforms).map(entry).collect();
            assert_eq!(for_this_host(&index).map(|entry| entry.size), expected.map_err(str::to_owned));
        }
    }
}
