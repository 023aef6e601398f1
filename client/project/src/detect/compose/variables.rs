//! The variables and the secrets of services.

use serde_json::Value;

use super::conversion::{Converter, Part};
use super::passwords::named_word;
use super::service::{Role, Service};
use crate::detect::shell::quote;
use crate::detect::tree::matches;
use crate::detect::usage::items;
use crate::detect::variables::SIGNING_KEY;
use crate::random_secrets::{self, COMPOSE_PREFIX, IMPORTED_PREFIX};

const SECRETS_DIR: &str = "/run/secrets/";

impl<'d> Converter<'_, 'd> {
    pub(super) fn variables(&mut self, service: &Service<'d>, part: &mut Part) {
        self.secret_files(service, part);
        for (name, value) in service.variables().into_iter().filter(|(name, _)| is_free(name)) {
            self.variable(service, name, value, part);
        }
    }

    /// An `env` command for the variables in which a worker or a release differs from the app, whose other variables it has.
    /// `is_program` says whether its command may begin with any program.
    pub(super) fn own_variables(
        &mut self,
        service: &Service<'d>,
        is_program: bool,
        app: &mut Part,
    ) -> Vec<String> {
        let web = self.stack.web();
        self.secret_files(service, app);
        let mut words = vec!["env".to_owned()];
        let mut names = Vec::new();
        for (name, value) in service.variables().into_iter().filter(|(name, _)| is_free(name)) {
            let is_own = web.variable(name) != Some(value);
            if is_own {
                names.push(name);
                words.push(format!("{name}={}", self.with_secret_path(service, value)));
            }
            if is_program || !is_own {
                self.usage.take(&service.keys["environment"][name]);
            }
        }
        if !names.is_empty() && !is_program {
            self.out.refusals.push(format!(
                "service `{}` differs from `{}` in {}, but a worker behind an image's entrypoint has the variables of its app\n  \
                 give both services the same values, or set them in the worker's `command`",
                service.name,
                web.name,
                names.join(", ")
            ));
        }
        if is_program && !names.is_empty() { words } else { Vec::new() }
    }

    /// A command as a line for a shell, with a variable in place of each word that is secret. `None` if no word is.
    pub(super) fn without_secrets(
        &mut self,
        service: &Service<'_>,
        words: &[String],
        part: &mut Part,
    ) -> Option<String> {
        let mut line = Vec::new();
        let mut has_secret = false;
        for (at, word) in words.iter().enumerate() {
            let (name, value) = named_word(words, at);
            let is_named = self.passwords.is_secret(name, value) && !self.passwords.is_secret("", name);
            if !is_named && !self.passwords.is_secret("", word) {
                line.push(quote(word));
                continue;
            }
            let value = if is_named { value } else { word.as_str() };
            // A secret keeps its first value, so its name should not change when the word moves.
            let label = if is_named { name.trim_start_matches('-') } else { "" };
            let mut variable =
                format!("ARG_{}_{label}", service.key()).to_uppercase().replace(['-', '.'], "_");
            if label.is_empty() || part.keys.contains_key(&format!("secret_env.{variable}")) {
                variable += &at.to_string();
            }
            self.secret(service, &variable, value, part);
            line.push(format!("{}\"${variable}\"", word.strip_suffix(value).unwrap_or_default()));
            has_secret = true;
        }
        has_secret.then(|| line.join(" "))
    }

    fn variable(&mut self, service: &Service<'d>, name: &str, value: &str, part: &mut Part) {
        self.usage.take(&service.keys["environment"][name]);
        let is_missing_key = value.is_empty() && service.role == Role::Web && matches(SIGNING_KEY, name);
        if is_missing_key || self.passwords.is_secret(name, value) && name != "PATH" {
            self.secret(service, name, value, part);
        } else {
            part.set_in("env", name, &self.with_secret_path(service, value));
        }
    }

    /// The secret's name decides what environments and previews get: a password of their own, a random key, or nothing.
    fn secret(&mut self, service: &Service<'_>, variable: &str, value: &str, part: &mut Part) {
        let stack = self.stack;
        let is_inside = |other: &&Service<'_>| {
            stack
                .names(other)
                .iter()
                .any(|host| matches(&format!(r"@{}([:/]|$)", regex_lite::escape(host)), value))
        };
        let label =
            format!("{}.{}", service.key(), variable.replace(|it: char| !it.is_ascii_alphanumeric(), "_"));
        let name = if self.passwords.opens_accessory(value)
            || stack.with_role(Role::Accessory).iter().any(is_inside)
        {
            random_secrets::name_with(COMPOSE_PREFIX, self.name, &label)
        } else if service.role == Role::Web && matches(SIGNING_KEY, variable) {
            random_secrets::name_for(self.name, variable)
        } else {
            random_secrets::name_with(IMPORTED_PREFIX, self.name, &label)
        };
        part.set_in("secret_env", variable, &name);
        if !value.is_empty() {
            self.out.secrets.insert(name, value.as_bytes().to_vec());
        }
    }

    /// Compose's `secrets` are files in the same directory as Muster's.
    fn secret_files(&mut self, service: &Service<'d>, part: &mut Part) {
        let document = self.usage.document;
        for mount in items(&service.keys["secrets"]) {
            let Some(name) = self.name_of_file(service, mount) else { continue };
            let source = &document["secrets"][mount["source"].as_str().unwrap_or_default()];
            let value = match source["file"].as_str() {
                Some(path) => std::fs::read(path).ok(),
                None => source["content"].as_str().map(|content| content.as_bytes().to_vec()),
            };
            let is_password =
                |(variable, path): &(&str, &str)| mount["target"] == *path && matches("(?i)PASS", variable);
            if let Some(content) = &value
                && service.role == Role::Accessory
                && service.variables().iter().any(is_password)
            {
                self.passwords.add_of_accessory(String::from_utf8_lossy(content).trim());
            }
            match value {
                Some(value) => drop(self.out.secrets.insert(name.clone(), value)),
                None => self.note(
                    service,
                    &format!("needs a secret whose value is not here: run `muster secret set {name}`"),
                ),
            }
            if !random_secrets::is_of_compose(&name) {
                self.note(
                    service,
                    &format!(
                        "reads `{SECRETS_DIR}{name}`, so it gets your secret `{name}` if you have one already"
                    ),
                );
            }
            for used in [source, &mount["source"], &mount["target"]] {
                self.usage.take(used);
            }
            let list = part.keys.entry("secrets".to_owned()).or_insert(toml::Value::Array(Vec::new()));
            let entry = toml::Value::from(name);
            if let Some(list) = list.as_array_mut().filter(|list| !list.contains(&entry)) {
                list.push(entry);
            }
        }
    }

    /// A secret's name is that of its file, and all apps of an account share those names. So it gets one of its own if the
    /// service finds it through a variable.
    fn name_of_file(&self, service: &Service<'_>, mount: &Value) -> Option<String> {
        let target = mount["target"].as_str()?;
        if service.variables().iter().any(|(_, value)| *value == target) {
            return Some(random_secrets::name_with(COMPOSE_PREFIX, self.name, mount["source"].as_str()?));
        }
        target.strip_prefix(SECRETS_DIR).filter(|name| !name.contains('/')).map(str::to_owned)
    }

    fn with_secret_path(&self, service: &Service<'_>, value: &str) -> String {
        let mount = items(&service.keys["secrets"]).find(|mount| mount["target"] == value);
        let name = mount.and_then(|mount| self.name_of_file(service, mount));
        name.map_or_else(|| value.to_owned(), |name| format!("{SECRETS_DIR}{name}"))
    }
}

/// Muster sets the others.
fn is_free(variable: &str) -> bool {
    variable != "PORT" && !variable.starts_with("MUSTER_")
}
