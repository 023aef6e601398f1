//! An environment or a preview is private, unless its own table or `--public` opens it.

use muster_client::api::FunctionSpec;

use super::isolation;
use super::overrides::Overrides;
use crate::function_file::FunctionFile;
use crate::output::note;

/// Marks a function that is public because its own table says so. It is private again once the table does not.
const ANNOTATION: &str = "muster/public-by-table";

/// Removes what production's keys would open. A function that is public already, as `before`, stays so.
pub(super) fn apply(file: &mut FunctionFile, before: Option<&FunctionSpec>, overrides: &Overrides) {
    let mut withheld = Vec::new();
    if !own_table_sets(file, "public_paths") {
        withheld = isolation::remove(&mut file.spec, ["public_paths"]);
    }
    if file.spec.public {
        let was_public = before.is_some_and(|spec| spec.public && !spec.annotations.contains_key(ANNOTATION));
        if own_table_sets(file, "public") {
            file.spec.annotations.insert(ANNOTATION.to_owned(), "true".to_owned());
        } else if !overrides.public().unwrap_or(was_public) {
            file.spec.public = false;
            withheld.insert(0, "`public`".to_owned());
        }
    }
    if !withheld.is_empty() {
        let table = file.environment.as_ref().map(|name| format!(", or set that in `[environments.{name}]`"));
        note(&format!(
            "  it does not inherit {} from production: to admit callers without a key, add --public{}",
            withheld.join(" and "),
            table.unwrap_or_default()
        ));
    }
}

fn own_table_sets(file: &FunctionFile, key: &str) -> bool {
    file.environment.as_ref().is_some_and(|name| file.sets(name, key, None))
}
