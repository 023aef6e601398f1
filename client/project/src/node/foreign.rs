//! Makes pnpm and Yarn install the binaries for the nodes, if this machine is of another kind. Unlike npm, they are told in a file.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::{Manager, PACKAGE};
use crate::document;
use crate::failure::Failure;
use crate::platform::Target;
use crate::tools::{self, cannot_write};

pub(super) const YARN_SETTINGS: &str = ".yarnrc.yml";
const KEY: &str = "supportedArchitectures";

/// `copy` is the copy of the project in which the manager runs.
pub(super) fn configure(manager: Manager, target: &Target, copy: &Path) -> Result<(), Failure> {
    let (name, table) = match manager {
        _ if target.is_native() => return Ok(()),
        Manager::Npm { .. } | Manager::Yarn1 => return Ok(()),
        Manager::Pnpm => (PACKAGE, Some("pnpm")),
        Manager::YarnBerry => (YARN_SETTINGS, None),
    };
    let path = copy.join(name);
    let mistake = |why: &str| Failure::Usage(format!("in {name}: {why}"));
    let mut settings: Value = match manager {
        Manager::YarnBerry if path.is_file() => {
            serde_norway::from_str(&tools::read(&path)?).map_err(|why| mistake(&why.to_string()))?
        }
        _ => document::json(&path)?,
    };
    let mut place = &mut settings;
    for key in table.into_iter().chain([KEY]) {
        if !place.is_object() && !place.is_null() {
            return Err(mistake(&format!("expected a table for `{key}`")));
        }
        place = &mut place[key];
    }
    *place = json!({"os": ["linux"], "cpu": [target.architecture_as(["x64", "arm64"])], "libc": ["glibc"]});
    let text = match manager {
        Manager::YarnBerry => serde_norway::to_string(&settings).map_err(|why| mistake(&why.to_string()))?,
        _ => settings.to_string(),
    };
    // It may be a link to one of the user's files.
    let _may_be_missing = fs::remove_file(&path);
    fs::write(&path, text).map_err(|why| cannot_write(&path, &why))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_manager_is_told_of_other_nodes_and_keeps_its_settings() {
        let files = [(PACKAGE, r#"{"pnpm": {"own": 1}}"#), (YARN_SETTINGS, "own: 1")];
        let other = Target { architecture: "riscv64".to_owned(), ..Target::new(None) };
        for (manager, (name, text), table) in
            [(Manager::Pnpm, files[0], "/pnpm"), (Manager::YarnBerry, files[1], "")]
        {
            let copy = crate::tests::folder(&files);
            configure(manager, &Target::new(None), copy.path()).unwrap();
            assert_eq!(fs::read_to_string(copy.path().join(name)).unwrap(), text);

            configure(manager, &other, copy.path()).unwrap();
            let written: Value =
                serde_norway::from_str(&fs::read_to_string(copy.path().join(name)).unwrap()).unwrap();
            let wanted = json!({"own": 1, KEY: {"os": ["linux"], "cpu": ["riscv64"], "libc": ["glibc"]}});
            assert_eq!(written.pointer(table), Some(&wanted));
        }
    }
}
