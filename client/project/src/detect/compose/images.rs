//! The image of a service: from a registry, or from its Dockerfile.

use std::path::Path;

use serde_json::{Value, json};

use super::conversion::Converter;
use super::service::{Service, scalar};
use crate::detect::tree::Tree;
use crate::detect::usage::{entries, items};
use crate::detect::{from_sources, helpers};
use crate::image::default_name;
use crate::walk::BUILD_DIR;

impl<'d> Converter<'_, 'd> {
    pub(super) fn image(&mut self, service: &Service<'d>, part: &mut Value) {
        for key in ["working_dir", "user", "stop_signal"] {
            let value = &service.keys[key];
            if !value.is_null() && value != "" {
                part["container"][key] = scalar(value).into();
            }
        }
        if service.is_built() {
            self.build(service, part);
        } else {
            part["image"] = service.image().into();
        }
    }

    fn build(&mut self, service: &Service<'d>, part: &mut Value) {
        let project = self.project;
        let build = service.build;
        // Services with the same build have the same package.
        let mut all = [project.app()].into_iter().chain(&project.services);
        let first = all.find(|other| other.has_image_of(service)).unwrap_or(service);
        part["image"] = default_name(&self.function_of(first)).into();
        let mut path = relative(self.dir, &service.dockerfile());
        if let Some(text) = build["dockerfile_inline"].as_str() {
            path = format!("{BUILD_DIR}/compose/{}.Dockerfile", first.key());
            self.out.files.insert(path.clone(), text.to_owned());
        }
        let mut dockerfile = json!({"path": path, "context": relative(self.dir, service.context())});
        if let Some(target) = build["target"].as_str().filter(|target| !target.is_empty()) {
            dockerfile["target"] = target.into();
        }
        for (name, value) in entries(&build["args"]).filter_map(|(name, value)| Some((name, value.as_str()?)))
        {
            if self.out.passwords.is_secret(name, value) {
                let own = self.out.secret_build_args.entry(project.key_of(service)).or_default();
                own.insert(name.clone(), value.to_owned());
            } else {
                dockerfile["args"][name] = value.into();
            }
        }
        for mount in items(&build["secrets"]) {
            let name = mount["source"].as_str().unwrap_or_default();
            match self.document["secrets"][name]["environment"].as_str() {
                Some(variable) => {
                    dockerfile["secrets"][mount["target"].as_str().unwrap_or(name)] = variable.into()
                }
                None => self.refuse(
                    service,
                    &format!("is built with the secret `{name}` from a file: give that an `environment`"),
                ),
            }
        }
        part["dockerfile"] = dockerfile;
        if let Some(parts) = django_helper(service.context()) {
            part["env"][helpers::DJANGO_VARIABLE] = parts.into();
        }
    }
}

/// Django refuses every host name but those in its settings, which cannot know the one that it gets here.
fn django_helper(context: &Path) -> Option<String> {
    let tree = Tree::read(context).ok().filter(|tree| !tree.paths(r"(^|/)manage\.py$").is_empty())?;
    let found = from_sources(&tree).ok()??;
    Some(found.more.get(&format!("env.{}", helpers::DJANGO_VARIABLE))?.as_str()?.to_owned())
}

/// With `/` on every system.
pub(super) fn relative(from: &Path, to: &Path) -> String {
    let common = from.iter().zip(to).take_while(|(one, other)| one == other).count();
    let up = from.iter().skip(common).map(|_| "..".to_owned());
    let names: Vec<String> =
        up.chain(to.iter().skip(common).map(|name| name.to_string_lossy().into_owned())).collect();
    if names.is_empty() { ".".to_owned() } else { names.join("/") }
}
