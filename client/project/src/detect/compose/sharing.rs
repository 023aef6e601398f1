//! Gives services their volumes. Those that share one form a group, whose volumes all belong to one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_core::volumes::MOUNTS_MAX;
use serde_json::json;

use super::conversion::Converter;
use super::mounts::{has_files, push};
use super::service::Service;
use crate::detect::shell::quote;
use crate::detect::usage::items;
use crate::image::volume_name;

/// Mounts with the same one have the same volume.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source<'d> {
    Named(&'d str),
    /// A directory of this machine.
    Bound(&'d str),
    /// One whose own files are mounted over the volume.
    Beside(&'d str),
    /// With the name of its service, and its path.
    Anonymous(&'d str, &'d str),
}

/// A mount that needs a volume.
pub(super) struct Data<'a, 'd> {
    pub(super) service: &'a Service<'d>,
    pub(super) source: Source<'d>,
    pub(super) target: &'d str,
    pub(super) is_read_only: bool,
}

impl<'d> Converter<'_, 'd> {
    pub(super) fn add_volumes(&mut self, all: &[Data<'_, 'd>]) {
        // One within another is a directory of that.
        let (nested, mut rest): (Vec<_>, Vec<_>) =
            all.iter().partition(|data| place_within(all, data).is_some());
        for data in nested {
            let is_apart = |other: &Data<'_, 'd>| {
                other.source == data.source && place_within(all, other) != place_within(all, data)
            };
            if all.iter().any(is_apart) {
                let why = format!(
                    "mounts a shared volume at {} within another volume: mount it elsewhere",
                    data.target
                );
                self.refuse(data.service, &why);
            }
        }
        for data in all {
            if let Some(outer) = all.iter().find(|outer| is_inside(data, outer)) {
                let why = format!(
                    "mounts at {} a part of what `{}` mounts: let both mount the same directory",
                    data.target, outer.service.name
                );
                self.refuse(data.service, &why);
            }
        }
        rest.sort_by_key(|data| !self.project.is_app(data.service));
        while let Some(first) = rest.first() {
            let mut members = BTreeSet::from([first.service.name]);
            let is_linked = |members: &BTreeSet<&str>, data: &Data<'_, 'd>| {
                rest.iter().any(|other| other.source == data.source && members.contains(other.service.name))
            };
            while let Some(new) =
                rest.iter().find(|it| !members.contains(it.service.name) && is_linked(&members, it))
            {
                members.insert(new.service.name);
            }
            let group: Vec<_> = rest.extract_if(.., |data| members.contains(data.service.name)).collect();
            self.add_group(&group, members.len() > 1);
        }
    }

    fn add_group(&mut self, group: &[&Data<'_, 'd>], is_shared: bool) {
        let project = self.project;
        let rank = |data: &&&Data<'_, 'd>| {
            let service = data.service;
            let is_first = group.iter().all(|other| service.condition_for(other.service).is_none());
            (!project.runs_once(service), !data.is_read_only, service.is_store(), is_first)
        };
        let owner = group.iter().rev().max_by_key(rank).expect("a group has a member").service;
        let mut names = BTreeMap::<Source<'d>, String>::new();
        let (named, others): (Vec<&Data<'_, 'd>>, Vec<_>) =
            group.iter().partition(|it| matches!(it.source, Source::Named(_)));
        for data in named.into_iter().chain(others) {
            if names.contains_key(&data.source) {
                continue;
            }
            let label = if let Source::Named(name) = data.source { name } else { data.target };
            let name = volume_name(label, |name| names.values().any(|other| other == name));
            if let Source::Bound(path) = data.source
                && has_files(path)
            {
                let command =
                    format!("muster volume import {}/{name} {}", self.function_of(owner), quote(path));
                let text = format!(
                    "has a volume at {} without the files on this machine; to replace its files with those: {command}",
                    data.target
                );
                self.note(data.service, &text);
            }
            names.insert(data.source, name);
        }
        for data in group {
            let service = data.service;
            let mut volume = json!({"name": names[&data.source], "path": data.target});
            // Only a database syncs what it must not lose.
            let has_store = group.iter().any(|other| other.source == data.source && other.service.is_store());
            if is_shared || !has_store && !project.is_app(service) {
                volume["durability"] = if has_store { "synced" } else { "replicated" }.into();
            }
            let volumes = &mut self.part(service)["volumes"];
            if items(volumes).any(|other| other["name"] == volume["name"]) {
                self.refuse(
                    service,
                    &format!(
                        "mounts the volume at {} a second time: give that path another one",
                        data.target
                    ),
                );
                continue;
            }
            push(volumes, volume);
            if items(volumes).count() == MOUNTS_MAX + 1 {
                self.refuse(
                    service,
                    &format!("has more than {MOUNTS_MAX} volumes: mount a directory above some of them"),
                );
            }
            if is_shared {
                self.part(service)["stack"]["volumes_of"] = project.key_of(owner).into();
                // A volume begins with what its first user's image has there, and a database must have it to itself.
                if service.name != owner.name
                    && (data.is_read_only || owner.is_store())
                    && !self.comes_after(owner, service)
                {
                    push(&mut self.part(service)["stack"]["after"], project.key_of(owner).into());
                }
            }
        }
    }

    fn comes_after(&self, later: &Service<'_>, earlier: &Service<'_>) -> bool {
        let mut reached = BTreeSet::new();
        let mut next = vec![later.name];
        while let Some(name) = next.pop() {
            let after = &self.parts[name]["stack"]["after"];
            let awaited = self
                .project
                .services
                .iter()
                .filter(|it| items(after).any(|key| *key == self.project.key_of(it)));
            next.extend(awaited.map(|it| it.name).filter(|name| reached.insert(*name)));
        }
        reached.contains(earlier.name)
    }
}

/// The outermost other volume of its service that it is mounted in, and its path there.
fn place_within<'d>(all: &[Data<'_, 'd>], data: &Data<'_, 'd>) -> Option<(Source<'d>, &'d Path)> {
    let own =
        all.iter().filter(|outer| outer.service.name == data.service.name && outer.target != data.target);
    let around =
        own.filter_map(|outer| Some((outer.source, Path::new(data.target).strip_prefix(outer.target).ok()?)));
    around.max_by_key(|(_, path)| path.as_os_str().len())
}

/// Whether another service binds a directory above it.
fn is_inside(data: &Data<'_, '_>, outer: &Data<'_, '_>) -> bool {
    let Source::Bound(inner) = data.source else { return false };
    let Source::Bound(above) = outer.source else { return false };
    data.service.name != outer.service.name && inner != above && Path::new(inner).starts_with(above)
}
