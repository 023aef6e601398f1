//! `[dockerfile]`: how an image is built.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::context;
use crate::detect::{build_arguments, matches};
use crate::failure::Failure;
use crate::terminal::note;
use crate::tools;

pub(super) const NAME: &str = "Dockerfile";

/// The options of a build. Both paths are relative to the directory of the function file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Dockerfile {
    /// If absent, `Dockerfile` beside the function file, or else in the context.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// The stage to build.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub args: BTreeMap<String, String>,
    /// The service of the Compose file that has further arguments, which may be secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub args_from: Option<String>,
    /// The id of each secret, and the environment variable that has its value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// Further arguments, from a Compose file.
    #[serde(skip)]
    pub(crate) secret_args: BTreeMap<String, String>,
}

impl Dockerfile {
    /// Builds `image` with this machine's Docker. `architecture` is that of the nodes, such as `x86_64`, or empty if it is unknown.
    pub async fn build(&self, dir: &Path, image: &str, architecture: &str) -> Result<(), Failure> {
        let mut options = self.clone();
        let staged = context::without_ignored(dir, self)?;
        if let Some(staged) = &staged {
            options.path = Some(self.paths(dir)?.1.display().to_string());
            options.context = Some(staged.path().join(context::CONTEXT).display().to_string());
        }
        let docker = options.command(dir, image, architecture)?;
        note(&format!("building the image `{image}` for {}", platform(architecture)));
        let needs =
            if self.secrets.is_empty() { "" } else { ", whose `secrets` need Docker's BuildKit (buildx)" };
        let lacks =
            if staged.is_some() { ", which has not got the files that were left out above" } else { "" };
        tools::check(docker, &format!("{}{needs}{lacks}", self.path.as_deref().unwrap_or(NAME))).await
    }

    /// The context and the Dockerfile.
    pub(super) fn paths(&self, dir: &Path) -> Result<(PathBuf, PathBuf), Failure> {
        let context = self.context.as_ref().map_or_else(|| dir.to_owned(), |context| dir.join(context));
        let context = crate::folder(&context).map_err(|why| mistake("context", &why.to_string()))?;
        let file = match &self.path {
            Some(path) => dir.join(path),
            None if dir.join(NAME).is_file() => dir.join(NAME),
            None => context.join(NAME),
        };
        if !file.is_file() {
            return Err(mistake("path", &format!("there is no file {}", file.display())));
        }
        Ok((context, file))
    }

    pub(super) fn command(&self, dir: &Path, image: &str, architecture: &str) -> Result<Command, Failure> {
        let (context, file) = self.paths(dir)?;
        let mut docker = Command::new("docker");
        docker.args(["build", "--quiet", "--platform", &platform(architecture), "--tag", image]);
        docker.arg("--file").arg(file);
        // An attestation has the time of its build, so each deployment would be a change.
        docker.env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
        if let Some(target) = &self.target {
            docker.args(["--target", target]);
        }
        for (name, value) in &self.args {
            docker.arg("--build-arg").arg(format!("{name}={value}"));
        }
        for (name, value) in self.secret_args.iter().filter(|(name, _)| !self.args.contains_key(*name)) {
            docker.arg("--build-arg").arg(name).env(name, value);
        }
        if let Some(service) = &self.args_from {
            let all = build_arguments(dir, service)?.ok_or_else(|| {
                mistake("args_from", &format!("no Compose file builds a service `{service}`"))
            })?;
            for (name, value) in all.iter().filter(|(name, _)| !self.args.contains_key(*name)) {
                if value.is_empty() {
                    return Err(mistake(
                        "args_from",
                        &format!("the argument {name} is empty: set it in .env or in the shell"),
                    ));
                }
                // Other users of this machine can see a command line.
                docker.arg("--build-arg").arg(name).env(name, value);
            }
        }
        for (id, variable) in &self.secrets {
            // A comma would begin another option. The value is not shown, because it may be the secret itself.
            if !matches(r"\A[\w.-]+\z", id) {
                return Err(mistake("secrets", "an id may have only letters, digits, `_`, `.` and `-`"));
            }
            if !matches(r"\A[A-Z_][A-Z0-9_]*\z", variable) && std::env::var_os(variable).is_none() {
                return Err(mistake(
                    &format!("secrets.{id}"),
                    "expected the name of a variable that is set here",
                ));
            }
            if std::env::var_os(variable).is_none() {
                return Err(mistake(
                    &format!("secrets.{id}"),
                    &format!("the variable {variable} is not set"),
                ));
            }
            // Before version 23, Docker's default builder has no secrets.
            docker.arg("--secret").arg(format!("id={id},env={variable}")).env("DOCKER_BUILDKIT", "1");
        }
        docker.arg(context);
        Ok(docker)
    }
}

pub(super) fn platform(architecture: &str) -> String {
    format!("linux/{}", docker_architecture(architecture))
}

/// An architecture as images name it. An empty one is this machine's.
pub(super) fn docker_architecture(architecture: &str) -> &str {
    match if architecture.is_empty() { std::env::consts::ARCH } else { architecture } {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn mistake(key: &str, why: &str) -> Failure {
    Failure::Usage(format!("`dockerfile.{key}`: {why}"))
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    /// The arguments of `docker` for a table in `app/function.toml`, with `TOP` for the directory above.
    fn words(table: &str, architecture: &str) -> Result<String, String> {
        let top =
            crate::tests::folder(&[("app/Dockerfile", ""), ("app/deploy/Other", ""), ("b/Dockerfile", "")]);
        let top = crate::folder(top.path()).unwrap();
        let dockerfile: Dockerfile = toml::from_str(table).unwrap();
        let docker =
            dockerfile.command(&top.join("app"), "a", architecture).map_err(|why| why.to_string())?;
        let words: Vec<_> = docker.as_std().get_args().map(|word| word.to_string_lossy()).collect();
        Ok(words.join(" ").replace(top.to_str().unwrap(), "TOP"))
    }

    #[test]
    fn each_key_reaches_docker() {
        assert_eq!(
            words("", "x86_64").unwrap(),
            "build --quiet --platform linux/amd64 --tag a --file TOP/app/Dockerfile TOP/app"
        );
        let all = "path = 'deploy/Other'\ncontext = '..'\ntarget = 't'\nargs.V = '3'\nsecrets.token = 'PATH'";
        assert_eq!(
            words(all, "aarch64").unwrap(),
            "build --quiet --platform linux/arm64 --tag a --file TOP/app/deploy/Other --target t --build-arg V=3 \
             --secret id=token,env=PATH TOP"
        );
    }

    #[test]
    fn an_argument_from_compose_has_its_value_or_fails() {
        let services = "services: {web: {build: {context: ., args: {V: 1, TOKEN: '${TOKEN_OF_TEST}'}}}}";
        let dir = crate::tests::folder(&[(NAME, ""), ("compose.yaml", services)]);
        let dockerfile: Dockerfile = toml::from_str("args_from = 'web'\nargs.V = '2'").unwrap();
        let mistake = dockerfile.command(dir.path(), "a", "").unwrap_err().to_string();
        assert!(mistake.contains("TOKEN is empty"), "{mistake}");

        std::fs::write(dir.path().join(".env"), "TOKEN_OF_TEST=hunter2").unwrap();
        let docker = dockerfile.command(dir.path(), "a", "").unwrap();
        let words: Vec<_> = docker.as_std().get_args().map(|word| word.to_string_lossy()).collect();
        assert!(words.join(" ").contains("--build-arg V=2 --build-arg TOKEN /"), "{words:?}");
        let (_, value) = docker.as_std().get_envs().find(|(name, _)| *name == "TOKEN").unwrap();
        assert_eq!(value.unwrap(), "hunter2");
    }

    #[test]
    fn a_build_has_no_attestation() {
        let dir = crate::tests::folder(&[(NAME, "")]);
        let docker = Dockerfile::default().command(dir.path(), "a", "").unwrap();
        assert!(docker.as_std().get_envs().any(|(name, _)| name == "BUILDX_NO_DEFAULT_ATTESTATIONS"));
    }

    #[test]
    fn a_mistake_names_its_key() {
        for (table, part) in [
            ("path = 'missing'", "`dockerfile.path`: there is no file"),
            ("context = 'missing'", "`dockerfile.context`: there is no directory"),
            ("secrets.'a,src=b' = 'PATH'", "`dockerfile.secrets`: an id"),
            ("secrets.a = 'NOT_SET_ANYWHERE'", "NOT_SET_ANYWHERE is not set"),
            ("secrets.a = 'hunter2'", "expected the name of a variable"),
        ] {
            let mistake = words(table, "").unwrap_err();
            assert!(mistake.contains(part) && !mistake.contains("hunter2"), "{mistake}");
        }
    }
}
