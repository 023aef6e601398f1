//! Before cluster version 10, a package does not describe its environment, and `muster up` writes the paths of dependencies into the
//! spec. The function file lacks them, so a deployment of the same package takes them from the deployed spec.

use muster_client::api::FunctionSpec;

/// Where a package has Python's dependencies.
const PACKAGES: [&str; 2] = ["packages", "python_packages"];

pub(crate) fn keep(before: &FunctionSpec, spec: &mut FunctionSpec) {
    if spec.package.is_none() || spec.package != before.package {
        return;
    }
    if let Some(path) = python_path(before, spec) {
        spec.env.insert("PYTHONPATH".to_owned(), path);
    }
    if let Some((old, new)) = before.command.as_ref().zip(spec.command.as_mut())
        && let Some(words) = new.first().and_then(|program| resolved(old, program))
    {
        new.splice(..1, words.iter().cloned());
    }
}

fn python_path(before: &FunctionSpec, spec: &FunctionSpec) -> Option<String> {
    let old =
        before.env.get("PYTHONPATH").filter(|path| path.split(':').any(|part| PACKAGES.contains(&part)))?;
    let own: Vec<_> = spec.env.get("PYTHONPATH").into_iter().flat_map(|path| path.split(':')).collect();
    let added =
        old.split(':').filter(|part| (*part == "src" || PACKAGES.contains(part)) && !own.contains(part));
    Some(own.iter().copied().chain(added).collect::<Vec<_>>().join(":"))
}

/// The first words of a deployed command, if `muster up` has made them of `program`.
fn resolved<'a>(deployed: &'a [String], program: &str) -> Option<&'a [String]> {
    let is_installed = |word: &str| {
        let folder = word.strip_suffix(program).unwrap_or_default();
        !word.starts_with('/')
            && (folder.ends_with("packages/bin/") || folder.ends_with("node_modules/.bin/"))
    };
    let count = match deployed.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["sh", "-c", script, shell, ..] if shell == program && script.starts_with("PATH=\"$PWD/") => 4,
        ["python3" | "node", script, ..] if is_installed(script) => 2,
        [first, ..] if is_installed(first) || (first, program) == ("python3", "python") => 1,
        _ => return None,
    };
    Some(&deployed[..count])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_paths_of_dependencies_stay_with_their_package() {
        let spec = |command: &str, path: &str| FunctionSpec {
            package: Some("same".into()),
            command: Some(command.split(' ').map(str::to_owned).collect()),
            env: [("PYTHONPATH".into(), path.into())].into(),
            ..FunctionSpec::default()
        };
        for (deployed, in_file, want) in [
            ("python3 packages/bin/gunicorn a", "gunicorn b", "python3 packages/bin/gunicorn b"),
            ("python3 packages/bin/gunicorn a", "unicorn a", "unicorn a"),
            ("node_modules/.bin/next", "next start", "node_modules/.bin/next start"),
            ("sh -c PATH=\"$PWD/x bash a", "bash b", "sh -c PATH=\"$PWD/x bash b"),
            ("python3 a", "python a", "python3 a"),
        ] {
            let mut new = spec(in_file, "new");
            keep(&spec(deployed, "old:src:packages"), &mut new);
            assert_eq!(new, spec(want, "new:src:packages"));
        }
    }
}
