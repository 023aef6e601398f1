//! The image of a service: from a registry, from its Dockerfile, or from a generated one that adds files and a user.

use std::path::Path;

use serde_json::json;

use super::conversion::{Converter, Part};
use super::mounts::Copied;
use super::service::{Role, Service};
use crate::detect::tree::matches;
use crate::detect::usage::{entries, items};

/// The directory of the generated files. They are committed with `function.toml`.
pub(crate) const GENERATED: &str = "muster-images";

impl<'d> Converter<'_, 'd> {
    pub(super) fn image(&mut self, service: &Service<'d>, copies: &[Copied<'_>], part: &mut Part) {
        self.usage.take(&service.keys["image"]);
        if service.is_built() {
            return self.build(service, part);
        }
        let user = service.keys["user"]
            .as_str()
            .map(str::to_owned)
            .or(service.keys["user"].as_u64().map(|id| id.to_string()));
        let user = user.filter(|user| matches(r"\A\w[\w.-]*(:[\w.-]+)?\z", user));
        // Beside a Dockerfile, the app's `image` would name what that builds.
        let is_ambiguous = service.role == Role::Web && self.dir.join("Dockerfile").is_file();
        if copies.is_empty() && user.is_none() && !is_ambiguous
            || service.image().contains(char::is_whitespace)
        {
            return part.set("image", service.image());
        }
        // The smallest context, to which the project's `.dockerignore` may not apply.
        let mut context = copies.first().map_or_else(|| self.dir.join(GENERATED), |copy| copy.source.clone());
        while !copies.is_empty()
            && (!context.is_dir() || !copies.iter().all(|copy| copy.source.starts_with(&context)))
        {
            if !context.pop() {
                break;
            }
        }
        let mut text = format!("FROM {}\n", service.image());
        for copy in copies {
            text += &format!("COPY {}\n", json!([relative(&context, &copy.source), copy.target]));
        }
        if let Some(user) = user {
            self.usage.take(&service.keys["user"]);
            text += &format!("USER {user}\n");
        }
        self.warn_of_ignored(service, &context, copies);
        if copies.iter().any(|copy| copy.source.is_dir()) {
            self.leave_out_data(&context);
        }
        part.set("dockerfile.path", self.generate(service, text));
        part.set("dockerfile.context", relative(self.dir, &context));
    }

    fn build(&mut self, service: &Service<'d>, part: &mut Part) {
        let build = service.build;
        let path = match build["dockerfile_inline"].as_str() {
            Some(text) if !self.passwords.is_password("", text) => {
                self.usage.take(&build["dockerfile_inline"]);
                self.generate(service, text.to_owned())
            }
            _ => relative(self.dir, &service.dockerfile()),
        };
        self.leave_out_data(service.context());
        part.set("dockerfile.path", path);
        part.set("dockerfile.context", relative(self.dir, service.context()));
        if let Some(target) = build["target"].as_str().filter(|target| !target.is_empty()) {
            part.set("dockerfile.target", target);
        }
        for key in ["context", "dockerfile", "target"] {
            self.usage.take(&build[key]);
        }
        for (name, given) in entries(&build["args"]) {
            let Some(value) = given.as_str() else { continue };
            self.usage.take(given);
            if self.passwords.is_secret(name, value) {
                part.set("dockerfile.args_from", service.name);
            } else {
                part.set_in("dockerfile.args", name, value);
            }
        }
        let document = self.usage.document;
        for mount in items(&build["secrets"]) {
            let name = mount["source"].as_str().unwrap_or_default();
            let source = &document["secrets"][name];
            if let Some(variable) = source["environment"].as_str() {
                self.usage.take(mount);
                self.usage.take(source);
                part.set_in("dockerfile.secrets", mount["target"].as_str().unwrap_or(name), variable);
            }
        }
    }

    /// Returns the path of a service's generated Dockerfile.
    fn generate(&mut self, service: &Service<'_>, text: String) -> String {
        let path = format!("{GENERATED}/{}.Dockerfile", service.key());
        self.out.files.insert(path.clone(), text);
        path
    }
}

/// With `/` on every system, so that the file works in every checkout.
pub(super) fn relative(from: &Path, to: &Path) -> String {
    let common = from.iter().zip(to).take_while(|(one, other)| one == other).count();
    let up = from.iter().skip(common).map(|_| "..".to_owned());
    let names: Vec<String> =
        up.chain(to.iter().skip(common).map(|name| name.to_string_lossy().into_owned())).collect();
    if names.is_empty() { ".".to_owned() } else { names.join("/") }
}
