//! `--public` and `--env`, which last until they are revoked.
//!
//! An annotation of the function names them. `function.toml` would be the wrong place: previews share it, and it is committed.

use std::collections::BTreeSet;

use muster_client::api::FunctionSpec;
use serde::{Deserialize, Serialize};

use crate::deploy::variable_of;
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::output::note;

pub(super) const ANNOTATION: &str = "muster/up-options";

#[derive(clap::Args, Default)]
pub(super) struct Overrides {
    /// Admit callers without an API key, such as browsers. Later deployments keep this, unless the file sets `public`
    #[arg(long)]
    public: bool,
    /// Undo an earlier --public
    #[arg(long, conflicts_with = "public")]
    no_public: bool,
    /// Set an environment variable, in place of the file's; without a value, it gets the one that it has here. Later deployments
    /// keep it, until the file begins to take it from a secret. Can be repeated
    #[arg(long, short, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Undo an earlier --env. Can be repeated
    #[arg(long, value_name = "NAME")]
    no_env: Vec<String>,
}

/// The settings of a function that come from options.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Given {
    public: bool,
    pub(super) env: BTreeSet<String>,
    /// Those of `env` for which the file had no secret. One that it names later takes their place. Release 1.2 did not store this.
    #[serde(skip_serializing_if = "Option::is_none")]
    plain: Option<BTreeSet<String>>,
}

impl Given {
    pub(super) fn of(spec: &FunctionSpec) -> Given {
        let noted = spec.annotations.get(ANNOTATION).and_then(|text| serde_json::from_str(text).ok());
        let Given { public, mut env, plain } = noted.unwrap_or_default();
        // What was changed since, as in the dashboard, stays so.
        env.retain(|name| spec.env.contains_key(name));
        Given { public: public && spec.public, env, plain }
    }
}

impl Overrides {
    /// What `--public` or `--no-public` asks for.
    pub(super) fn public(&self) -> Option<bool> {
        (self.public || self.no_public).then_some(self.public)
    }

    /// Adds these options to the file's spec, and those with which `before` was deployed.
    pub(super) fn apply(
        &self,
        before: Option<&FunctionSpec>,
        file: &mut FunctionFile,
    ) -> Result<(), Failure> {
        let variables = self.env.iter().map(|text| variable_of(text)).collect::<Result<_, _>>()?;
        if self.no_public && file.spec.public {
            return Err(Failure::Usage(
                "--no-public: function.toml has `public = true`: remove it there".into(),
            ));
        }
        self.merge(before.unwrap_or(&FunctionSpec::default()), variables, file)
    }

    fn merge(
        &self,
        before: &FunctionSpec,
        mut variables: Vec<(String, String)>,
        file: &mut FunctionFile,
    ) -> Result<(), Failure> {
        let mut kept = Given::of(before);
        kept.public &= !self.public && !self.no_public && file.location_of("public").is_none();
        kept.env.retain(|name| !self.no_env.contains(name) && variables.iter().all(|(new, _)| new != name));
        let is_secret = |name: &String| file.spec.secret_env.contains_key(name);
        if let Some(name) = kept.env.iter().find(|name| kept.plain.is_none() && is_secret(name)) {
            return Err(Failure::Usage(format!(
                "`{name}` has a secret in function.toml, and a value from an earlier `muster up --env`\n  \
                 choose one with `muster up --no-env {name}`, or with `muster up --env {name}=VALUE`"
            )));
        }
        let has_moved =
            |name: &String| kept.plain.iter().any(|plain| plain.contains(name)) && is_secret(name);
        for name in kept.env.extract_if(.., has_moved) {
            note(&format!("`{name}` comes from its secret now, and no longer from --env"));
        }
        if kept.public || !kept.env.is_empty() {
            let public = kept.public.then(|| " --public".to_owned());
            let options: String =
                public.into_iter().chain(kept.env.iter().map(|name| format!(" --env {name}"))).collect();
            note(&format!(
                "keeping{options} from an earlier `muster up`; its --no-public and --no-env undo that"
            ));
        }
        variables.extend(before.env.clone().into_iter().filter(|(name, _)| kept.env.contains(name)));

        let env: BTreeSet<_> = variables.iter().map(|(name, _)| name.clone()).collect();
        let plain = (!env.is_empty()).then(|| env.iter().filter(|name| !is_secret(name)).cloned().collect());
        let given = Given { public: (kept.public || self.public) && !file.spec.public, env, plain };
        let spec = &mut file.spec;
        spec.public |= given.public;
        // A `.env` file may still have the value of the secret.
        let replaced = spec.secret_env.extract_if(.., |name, _| given.env.contains(name));
        file.withheld.extend(replaced.map(|(name, _)| name));
        spec.env.extend(variables);
        if given != Given::default() {
            let noted = serde_json::to_string(&given).expect("strings can be written as JSON");
            spec.annotations.insert(ANNOTATION.to_owned(), noted);
        }
        Ok(())
    }
}

/// Adds the options with which `muster up` has deployed `before`.
pub(crate) fn keep(before: &FunctionSpec, file: &mut FunctionFile) -> Result<(), Failure> {
    Overrides::default().merge(before, Vec::new(), file)
}
