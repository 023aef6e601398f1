//! Credentials for registries, from a file as `docker login` writes it, or from the credential helpers that the file
//! names. They are looked up for each pull, so changes need no restart.

use std::path::Path;
use std::time::Duration;

pub use docker_credential::DockerCredential;
use docker_credential::{CredentialRetrievalError, get_credential_from_reader};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// A helper may ask a remote service. One that takes this long hangs.
const HELPER_DEADLINE: Duration = Duration::from_secs(20);

/// How helpers report that they have no credentials for a registry.
const NOT_FOUND: &str = "credentials not found in native keychain";

/// The credentials for a registry: `host`, `host:port`, or the URL of Docker's default registry. `None` if there are
/// none. This can run a helper, so the caller must have checked that the registry may be used.
pub async fn find(file: &Path, registry: &str) -> Result<Option<DockerCredential>, String> {
    let named = |problem: String| format!("{}: {problem}", file.display());
    let text = tokio::fs::read(file).await.and_then(|bytes| muster_files::text::decode(&bytes));
    let text = text.map_err(|error| named(error.to_string()))?;
    let server = registry.to_owned();
    let finding = spawn_blocking(move || get_credential_from_reader(text.as_bytes(), &server));
    let found = match timeout(HELPER_DEADLINE, finding).await {
        Ok(found) => found.map_err(|panicked| named(panicked.to_string()))?,
        Err(_elapsed) => return Err(named("the credential helper takes too long".to_owned())),
    };
    found.map(Some).or_else(|error| explain(error, registry).map_err(named))
}

/// Errors reach the owners of functions, so they do not contain what a helper has written.
fn explain(error: CredentialRetrievalError, registry: &str) -> Result<Option<DockerCredential>, String> {
    match error {
        CredentialRetrievalError::NoCredentialConfigured => Ok(None),
        CredentialRetrievalError::HelperFailure { stdout, .. } if stdout.trim() == NOT_FOUND => Ok(None),
        CredentialRetrievalError::HelperFailure { helper, stdout, stderr } => {
            tracing::warn!(helper, registry, stdout, stderr, "a credential helper failed");
            Err(format!(
                "the credential helper `{helper}` failed for `{registry}`: the node's log has its output"
            ))
        }
        CredentialRetrievalError::HelperCommunicationError => Err(format!(
            "the credential helper for `{registry}` cannot be run: it must be in the node's PATH"
        )),
        CredentialRetrievalError::ConfigReadError => {
            Err("it is not a Docker configuration file in JSON".to_owned())
        }
        other => Err(format!("the credentials for `{registry}` are not valid: {other}")),
    }
}

/// The host and port of a registry's URL.
pub fn host(server: &str) -> &str {
    let rest = server.split_once("://").map_or(server, |(_, rest)| rest);
    rest.split('/').next().unwrap_or(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn find_in(text: &str, registry: &str) -> Result<Option<DockerCredential>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        find(file.path(), registry).await
    }

    #[tokio::test]
    async fn credentials_are_found_by_registry_and_invalid_ones_are_named() {
        // `alice:s3cret:x`
        let text = r#"{"auths": {
            "https://registry.test/v1/": {"auth": "YWxpY2U6czNjcmV0Ong="},
            "https://index.docker.io/v1/": {"auth": "YWxpY2U6czNjcmV0Ong="},
            "tokens.test:5000": {"identitytoken": "abc", "auth": ""},
            "broken.test": {"auth": "%%"}},
            "credHelpers": {"helper.test": "muster-absent"}}"#;
        for registry in ["registry.test", "https://index.docker.io/v1/"] {
            let found = find_in(text, registry).await.unwrap().unwrap();
            assert_eq!(found, DockerCredential::UsernamePassword("alice".into(), "s3cret:x".into()));
        }
        let found = find_in(text, "tokens.test:5000").await.unwrap().unwrap();
        assert_eq!(found, DockerCredential::IdentityToken("abc".into()));
        assert!(find_in(text, "other.test").await.unwrap().is_none());
        assert!(find_in("{}", "registry.test").await.unwrap().is_none());
        for (text, registry, problem) in [
            (text, "helper.test", "the credential helper for `helper.test` cannot be run"),
            (text, "broken.test", "the credentials for `broken.test` are not valid"),
            ("{", "registry.test", "not a Docker configuration file"),
        ] {
            let error = find_in(text, registry).await.unwrap_err();
            assert!(error.contains(problem), "{error}");
        }
    }

    #[test]
    fn a_helper_without_credentials_is_no_error_and_its_output_is_not_passed_on() {
        let failure = |stdout: &str| CredentialRetrievalError::HelperFailure {
            helper: "docker-credential-x".into(),
            stdout: stdout.into(),
            stderr: String::new(),
        };
        assert!(explain(failure(&format!("{NOT_FOUND}\n")), "registry.test").unwrap().is_none());
        let error = explain(failure("s3cret"), "registry.test").unwrap_err();
        assert!(error.contains("docker-credential-x") && !error.contains("s3cret"), "{error}");
    }
}
