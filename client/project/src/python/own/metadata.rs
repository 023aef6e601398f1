//! The metadata of a project, as its `pyproject.toml` states it or its build backend has written it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::Path;

use serde_json::Value;

use super::super::super::document::{at, entries, one_or_many, text, texts};
use super::super::line::{self, distribution};
use super::super::pyproject::poetry;
use super::super::site::Distribution;

#[derive(Clone, Debug, Default)]
pub(in super::super) struct Metadata {
    name: String,
    version: String,
    summary: String,
    /// With the extra that needs each.
    requires: Vec<(Option<String>, String)>,
    /// Lines of the form `name = module:object`, by their groups.
    entry_points: BTreeMap<String, Vec<String>>,
}

impl Metadata {
    pub(in super::super) fn of_pyproject(file: &Value) -> Metadata {
        let project = &file["project"];
        let of_poetry = &file["tool"]["poetry"];
        let field = |key| text(project, key).or(text(of_poetry, key)).and_then(|text| text.lines().next());
        let mut requires: Vec<_> =
            texts(project, "dependencies").map(|line| (None, line.to_owned())).collect();
        for (extra, lines) in entries(project, "optional-dependencies") {
            requires.extend(
                one_or_many(lines)
                    .filter_map(Value::as_str)
                    .map(|line| (Some(distribution(extra)), line.to_owned())),
            );
        }
        let listed = entries(of_poetry, "dependencies")
            .filter(|(name, _)| *name != "python" && at(project, "dependencies").is_none());
        for (name, choices) in listed {
            let has_it = |names: &Value| {
                one_or_many(names).any(|listed| listed.as_str().map(distribution) == Some(distribution(name)))
            };
            for choice in one_or_many(choices) {
                let extras = entries(of_poetry, "extras")
                    .filter(|(_, names)| has_it(names))
                    .map(|(extra, _)| Some(distribution(extra)));
                let always = (choice["optional"] != true).then_some(None);
                requires.extend(extras.chain(always).map(|extra| (extra, poetry::requirement(name, choice))));
            }
        }
        let scripts = [&project["scripts"], &of_poetry["scripts"]].map(|table| ("console_scripts", table));
        let plugins = entries(project, "entry-points").chain(entries(of_poetry, "plugins"));
        let mut entry_points: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (group, table) in plugins.map(|(group, table)| (group.as_str(), table)).chain(scripts) {
            for (name, value) in table.as_object().into_iter().flatten() {
                let object = value.as_str().or(text(value, "callable")).or(text(value, "reference"));
                entry_points
                    .entry(group.to_owned())
                    .or_default()
                    .extend(object.map(|object| format!("{name} = {object}")));
            }
        }
        let [name, summary] = ["name", "description"].map(|key| field(key).unwrap_or_default().to_owned());
        Metadata {
            name,
            version: field("version").unwrap_or("0").to_owned(),
            summary,
            requires,
            entry_points,
        }
    }

    /// Only its name and requirements.
    pub(super) fn of_installed(found: &Distribution) -> Metadata {
        let read = |name| fs::read_to_string(found.info.join(name));
        match read("METADATA") {
            Ok(text) => Metadata::parse(&text),
            Err(_) => Metadata::of_egg(&found.name, &read("requires.txt").unwrap_or_default()),
        }
    }

    /// The text has sections of the form `[extra:marker]`.
    fn of_egg(name: &str, text: &str) -> Metadata {
        let mut requires = Vec::new();
        let mut extra = "";
        let mut marker = "";
        for line in text.lines().filter(|line| !line.is_empty()) {
            match line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                Some(section) => (extra, marker) = section.split_once(':').unwrap_or((section, "")),
                None => requires.push((
                    (!extra.is_empty()).then(|| distribution(extra)),
                    line::only_if(line, Some(marker)),
                )),
            }
        }
        Metadata { name: name.to_owned(), requires, ..Metadata::default() }
    }

    fn parse(text: &str) -> Metadata {
        let values = |key| {
            text.lines().take_while(|line| !line.is_empty()).filter_map(move |line| line.strip_prefix(key))
        };
        let requires = values("Requires-Dist: ").flat_map(|line| {
            let mut line = line.replace('\'', "\"");
            let mut extras = Vec::new();
            while let Some((start, rest)) = line.split_once("extra == \"") {
                let (extra, end) = rest.split_once('"').unwrap_or((rest, ""));
                extras.push(Some(distribution(extra)));
                // Markers have no constant for "true".
                line = format!("{start}os_name != \"\"{end}");
            }
            extras.extend(extras.is_empty().then_some(None));
            extras.into_iter().map(move |extra| (extra, line.clone()))
        });
        Metadata {
            name: values("Name: ").take(1).collect(),
            requires: requires.collect(),
            ..Metadata::default()
        }
    }

    /// What the project needs with these extras. An extra may name others through the project itself.
    pub(in super::super) fn requirements(&self, extras: &[String]) -> Vec<String> {
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        let mut unread: Vec<_> =
            extras.iter().cloned().map(Some).chain([None]).map(|extra| (extra, None::<String>)).collect();
        while let Some((extra, condition)) = unread.pop() {
            let is_new = seen.insert(extra.clone());
            for (_, line) in self.requires.iter().filter(|(needed_by, _)| is_new && *needed_by == extra) {
                let line = line::only_if(line, condition.as_deref());
                if distribution(&line) == distribution(&self.name) {
                    unread.extend(
                        line::extras(&line)
                            .into_iter()
                            .map(|extra| (Some(extra), line::marker(&line).map(str::to_owned))),
                    )
                } else {
                    found.push(line)
                }
            }
        }
        found
    }

    /// Writes the `.dist-info` directory by which `importlib.metadata` finds the project.
    pub(super) fn write(&self, site: &Path) -> io::Result<()> {
        let Metadata { name, version, summary, .. } = self;
        if name.is_empty() {
            return Ok(());
        }
        let escaped =
            |part: &str| part.replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '.', "_");
        let info = format!("{}-{}.dist-info", escaped(&distribution(name)), escaped(version));
        let requires: String =
            self.requirements(&[]).iter().map(|line| format!("Requires-Dist: {line}\n")).collect();
        let groups =
            self.entry_points.iter().map(|(group, lines)| format!("[{group}]\n{}\n", lines.join("\n")));
        fs::create_dir(site.join(&info))?;
        [
            (
                "METADATA",
                format!(
                    "Metadata-Version: 2.1\nName: {name}\nVersion: {version}\nSummary: {summary}\n{requires}"
                ),
            ),
            ("entry_points.txt", groups.collect()),
            ("RECORD", format!("{info}/METADATA,,\n{info}/entry_points.txt,,\n{info}/RECORD,,\n")),
        ]
        .into_iter()
        .try_for_each(|(file, text)| fs::write(site.join(&info).join(file), text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backends_metadata_gives_the_requirements_of_the_chosen_extras() {
        let egg = Metadata::of_egg("a", "b\n\n[web:M]\nc\n[dev]\nd");
        assert_eq!(egg.requirements(&["web".into()]), ["b", "c ; M"]);
        let text = "Name: a\nRequires-Dist: b\nRequires-Dist: c; extra == 'web'\nRequires-Dist: d; extra == \"dev\"\n\nRequires-Dist: e";
        assert_eq!(Metadata::parse(text).requirements(&["web".into()]), ["b", "c; os_name != \"\""]);
    }
}
