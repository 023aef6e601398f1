//! The variables, the commands and the secrets of services.

use serde_json::Value;

use super::conversion::Converter;
use super::mounts::push;
use super::passwords::named_word;
use super::service::Service;
use crate::detect::tree::matches;
use crate::detect::usage::items;
use crate::detect::variables::SIGNING_KEY;
use crate::random_secrets::{self, COMPOSE_PREFIX, IMPORTED_PREFIX};

impl<'d> Converter<'_, 'd> {
    /// Sets all that may hold a password.
    pub(super) fn values(&mut self, service: &Service<'d>, part: &mut Value) {
        self.secret_files(service, part);
        for (name, value) in service.variables() {
            let is_key = self.has_key_of_app(service, name, value);
            let may_be_secret = matches(r"\A[\w.-]+\z", name) && !matches(r"\A(PATH\z|PORT\z|MUSTER_)", name);
            if may_be_secret && (is_key && value.is_empty() || self.out.passwords.is_secret(name, value)) {
                self.secret(service, name, value, part);
            } else {
                part["env"][name] = value.into();
            }
        }
        for (key, words) in [("entrypoint", service.words("entrypoint")), ("args", service.words("command"))]
        {
            if let Some(words) = words {
                part["container"][key] = self.without_secrets(service, "ARG", &words, part).into();
            }
        }
        if let Some(words) = service.health_command() {
            part["health_command"] = self.without_secrets(service, "CHECK", &words, part).into();
        }
    }

    /// The words, with a variable in place of each secret.
    fn without_secrets(
        &mut self,
        service: &Service<'_>,
        prefix: &str,
        words: &[String],
        part: &mut Value,
    ) -> Vec<String> {
        let mut shown = words.to_vec();
        for (at, word) in words.iter().enumerate() {
            let (name, value) = named_word(words, at);
            let passwords = &self.out.passwords;
            let is_named = passwords.is_secret(name, value) && !passwords.is_secret("", name);
            if !is_named && !passwords.is_secret("", word) {
                continue;
            }
            let value = if is_named { value } else { word.as_str() };
            let label = if is_named { name.trim_start_matches('-') } else { "" };
            let mut variable =
                format!("{prefix}_{}_{label}", service.key()).to_uppercase().replace(['-', '.'], "_");
            if label.is_empty() {
                variable += &at.to_string();
            }
            while part.get("secret_env").is_some_and(|taken| taken.get(&variable).is_some()) {
                variable += "_";
            }
            self.secret(service, &variable, value, part);
            shown[at] = format!("{}$({variable})", word.strip_suffix(value).unwrap_or_default());
        }
        shown
    }

    /// Whether a variable has the key with which the app signs. Its workers must have the same one.
    fn has_key_of_app(&self, service: &Service<'_>, name: &str, value: &str) -> bool {
        let app = self.project.app();
        matches(SIGNING_KEY, name) && app.variable(name) == Some(value) && service.has_image_of(app)
    }

    /// The secret's name decides what environments and previews get: a password of their own, a random key, or nothing.
    fn secret(&mut self, service: &Service<'_>, variable: &str, value: &str, part: &mut Value) {
        let project = self.project;
        let is_inside = |other: &Service<'_>| {
            let mut names = project.names(other).into_iter();
            names.any(|host| matches(&format!(r"(?i)@{}([:/]|$)", regex_lite::escape(&host)), value))
        };
        let label =
            format!("{}.{}", service.key(), variable.replace(|it: char| !it.is_ascii_alphanumeric(), "_"));
        let name = if self.out.passwords.opens_accessory(value) || project.services.iter().any(is_inside) {
            random_secrets::name_with(COMPOSE_PREFIX, self.name, &label)
        } else if self.has_key_of_app(service, variable, value) {
            random_secrets::name_for(self.name, variable)
        } else {
            random_secrets::name_with(IMPORTED_PREFIX, self.name, &label)
        };
        part["secret_env"][variable] = name.as_str().into();
        if !value.is_empty() {
            self.out.secrets.insert(name, value.as_bytes().to_vec());
        }
    }

    /// All apps of an account share the names of secrets, so each gets one of its own, and is mounted where the service expects it.
    fn secret_files(&mut self, service: &Service<'d>, part: &mut Value) {
        for mount in items(&service.keys["secrets"]) {
            let Some((label, target)) = mount["source"].as_str().zip(mount["target"].as_str()) else {
                continue;
            };
            let name = random_secrets::name_with(COMPOSE_PREFIX, self.name, label);
            let source = &self.document["secrets"][label];
            let value = match source["file"].as_str() {
                Some(path) => std::fs::read(path).ok(),
                None => source["content"].as_str().map(|content| content.as_bytes().to_vec()),
            };
            let is_password =
                |(variable, path): &(&str, &str)| *path == target && matches("(?i)PASS", variable);
            match value {
                Some(value) if value.is_empty() => {
                    self.mount_text(part, target, &format!("secret:{label}"), "");
                    continue;
                }
                Some(value) => {
                    if !self.project.is_app(service) && service.variables().iter().any(is_password) {
                        self.out.passwords.add_of_accessory(String::from_utf8_lossy(&value).trim());
                    }
                    self.out.secrets.insert(name.clone(), value);
                }
                None => self.note(
                    service,
                    &format!(
                        "has a secret whose value is not here, so it gets that of `muster secret set {name}`"
                    ),
                ),
            }
            part["container"]["mounts"][target] = format!("/run/secrets/{name}").into();
            push(&mut part["secrets"], name.into());
        }
    }
}
