//! Chooses the Python and the Node that run a project: the version that is [`declared`], from the nodes or else from an
//! [`installation`] on this machine, of which the package gets a [`copy`].

mod copy;
mod declared;
mod installation;

use std::path::Path;

use serde::Deserialize;

pub(super) use installation::{Installation, ask_version, installations};

use super::platform::Target;
use super::range::{dotted, numbers};
use crate::failure::Failure;
use crate::terminal::note;
use declared::Declared;

/// How many release series a substitute from this machine may be away from the declared one.
const SUBSTITUTE_DISTANCE_MAX: u64 = 2;

/// The table `interpreters` of a function file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Interpreters {
    /// A version of Python such as `"3.13"`, a range, or the directory of an installation for the nodes' platform. It overrides
    /// what the project's own files declare.
    pub python: Option<String>,
    /// A version of Node such as `"22"`, a range, or the directory of an installation for the nodes' platform. It overrides what
    /// the project's own files declare. With `"none"`, `package.json` is not installed.
    pub node: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Language {
    Python,
    Node,
}

#[derive(Clone, Debug)]
pub(super) struct Chosen {
    /// Its name in the nodes' PATH, unless it is packed.
    pub(super) program: String,
    /// Empty if it is unknown.
    pub(super) version: Vec<u64>,
    pub(super) packed: Option<Installation>,
}

impl Language {
    fn program(self) -> &'static str {
        match self {
            Language::Python => "python3",
            Language::Node => "node",
        }
    }

    fn key(self) -> &'static str {
        self.program().trim_end_matches('3')
    }

    /// How many numbers name a series of compatible releases.
    fn series(self) -> usize {
        match self {
            Language::Python => 2,
            Language::Node => 1,
        }
    }
}

impl Chosen {
    /// A program of the nodes.
    pub(super) fn of_nodes(program: &str, target: &Target) -> Chosen {
        let in_name =
            || numbers(program.strip_prefix("python").filter(|end| end.contains('.')).unwrap_or_default());
        let version = target.interpreters.get(program).map_or_else(in_name, |version| numbers(version));
        Chosen { program: program.to_owned(), version, packed: None }
    }

    fn packed(found: Installation) -> Chosen {
        Chosen {
            program: found.language.program().to_owned(),
            version: found.version.clone(),
            packed: Some(found),
        }
    }

    fn describe(&self, language: Language) -> String {
        let version = dotted(&self.version, 3);
        match &self.packed {
            Some(found) => format!("{language:?} {version} from {}", found.dir.display()),
            None if version.is_empty() => format!("the nodes' `{}`, if they have one", self.program),
            None => format!("the nodes' {language:?} {version}"),
        }
    }
}

pub(super) fn declares_python(dir: &Path) -> bool {
    declared::read(Language::Python, dir).is_ok_and(|all| !all.is_empty())
}

/// `setting` is that of the function file. Says what is used, unless the nodes have what the project asks for.
pub(super) async fn choose(
    language: Language,
    dir: &Path,
    setting: Option<&str>,
    target: &Target,
) -> Result<Chosen, Failure> {
    let field = format!("in function.toml: field `interpreters.{}`", language.key());
    let declared = match setting.map(|text| (text, Declared::new(language, "function.toml", text))) {
        None => declared::read(language, dir)?,
        Some((_, Some(version))) => vec![version],
        Some((path, None)) => {
            return Installation::at(language, &dir.join(path), target).await.map(Chosen::packed).ok_or_else(|| {
                Failure::Usage(format!(
                    "{field}: `{path}` is neither a version nor a directory with `bin/{}` and its libraries for {} Linux",
                    language.program(),
                    target.architecture
                ))
            });
        }
    };
    let mut default = Chosen::of_nodes(language.program(), target);
    let Some(first) = declared.first() else { return Ok(default) };
    if target.is_this_machine {
        default.version = ask_version(Path::new(language.program())).await.unwrap_or_default();
    }
    let chosen = if first.accepts(&default.version) {
        default
    } else {
        search(language, &declared, default, target).await
    };
    let asks = format!("{} asks for {language:?} {}", first.file, first.text);
    let used = chosen.describe(language);
    if !first.accepts(&chosen.version) {
        let uv = if language == Language::Python { "let uv download it, or " } else { "" };
        let remedy = format!("{uv}name its directory as `interpreters.{}` in function.toml", language.key());
        note(&format!(
            "warning: {asks}, which was not found: using {used} instead\n  to get that version, {remedy}"
        ));
    } else if chosen.packed.is_some() || !first.range.allows(&chosen.version) {
        note(&format!("{asks}: using {used}"));
    }
    Ok(chosen)
}

/// A Python of at least 3.`minor`, if there is one that the project's own files allow.
pub(super) async fn later_python(dir: &Path, minor: u64, target: &Target) -> Option<Chosen> {
    let language = Language::Python;
    let needed = Declared::new(language, "a dependency", &format!(">=3.{minor}"));
    let declared: Vec<_> = needed.into_iter().chain(declared::read(language, dir).ok()?).collect();
    let has_room =
        (minor..minor + 10).any(|minor| declared.iter().all(|one| one.accepts(&[3, minor, u64::MAX])));
    if !has_room {
        return None;
    }
    let found = search(language, &declared, Chosen::of_nodes(language.program(), target), target).await;
    declared.iter().all(|one| one.accepts(&found.version)).then(|| {
        let used = found.describe(language);
        let series = dotted(&found.version, 2);
        note(&format!("a dependency asks for Python 3.{minor}: trying {used}\n  to begin with it, write {series} into .python-version"));
        found
    })
}

async fn search(language: Language, declared: &[Declared], default: Chosen, target: &Target) -> Chosen {
    let others = target.interpreters.keys().filter(|name| name.starts_with(language.program()));
    let mut candidates = vec![default.clone()];
    candidates.extend(others.map(|name| Chosen::of_nodes(name, target)));
    candidates.extend(installations(language, target).await.into_iter().map(Chosen::packed));
    if language == Language::Python
        && !candidates.iter().any(|found| declared[0].accepts(&found.version))
        && installation::download_python(&declared[0], &default.version, target).await
    {
        candidates.extend(installations(language, target).await.into_iter().map(Chosen::packed));
    }
    best(language, declared, candidates).unwrap_or(default)
}

/// Of equally good candidates, the first.
fn best(language: Language, declared: &[Declared], candidates: Vec<Chosen>) -> Option<Chosen> {
    let first = declared.first()?;
    let series = language.series() - 1;
    candidates.into_iter().min_by_key(|found| {
        let refusals: Vec<_> = declared.iter().map(|wanted| !wanted.accepts(&found.version)).collect();
        let named = numbers(first.text.trim_start_matches(|letter: char| !letter.is_ascii_digit()));
        let distance =
            named.get(series).zip(found.version.get(series)).map(|(named, own)| named.abs_diff(*own));
        let distance = distance.filter(|distance| refusals[0] && *distance <= SUBSTITUTE_DISTANCE_MAX);
        (refusals, distance.unwrap_or(u64::MAX), found.packed.is_some(), !first.range.allows(&found.version))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_come_first_then_this_machine_then_a_near_version() {
        let language = Language::Python;
        let mut candidates =
            vec![Chosen { program: "python3".into(), version: numbers("3.11.7"), packed: None }];
        let local = ["3.11.4", "3.12.1", "3.12.5", "3.13.0"];
        candidates.extend(local.map(|version| {
            Chosen::packed(Installation { language, dir: "a".into(), version: numbers(version) })
        }));
        for (asked, used) in [
            ("3.11.4", "3.11.7"),
            (">=3.9", "3.11.7"),
            ("3.12.5", "3.12.5"),
            (">=3.12", "3.12.1"),
            ("3.14", "3.13.0"),
            ("3.20", "3.11.7"),
            ("3.20 >=3.13", "3.13.0"),
        ] {
            let declared: Vec<_> =
                asked.split(' ').filter_map(|text| Declared::new(language, "a", text)).collect();
            assert_eq!(
                best(language, &declared, candidates.clone()).unwrap().version,
                numbers(used),
                "{asked}"
            );
        }
    }

    #[tokio::test]
    async fn a_named_directory_must_have_the_interpreter() {
        let dir = super::super::tests::folder(&[("own/bin/node", "MZ")]);
        let refused = choose(Language::Node, dir.path(), Some("own"), &Target::new(None)).await;
        assert!(matches!(refused, Err(Failure::Usage(text)) if text.contains("`interpreters.node`: `own`")));
    }
}
