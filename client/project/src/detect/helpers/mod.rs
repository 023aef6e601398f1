//! Scripts that become part of a package if its function file names them. So they need no support from the nodes.

use std::path::Path;

use muster_api::FunctionSpec;

use crate::failure::Failure;
use crate::tools::{self, Built};

/// The file server in the adapter, which needs no script.
pub(crate) const STATIC: &str = muster_core::functions::FILE_SERVER;
/// For the function files of 1.0.0.
const STATIC_SCRIPT: &str = ".muster/helpers/static.py";
pub(super) const PHP_ROUTER: &str = ".muster/helpers/router.php";
pub(super) const LISTEN_PYTHON: &str = ".muster/helpers/listen.py";
pub(super) const LISTEN_NODE: &str = ".muster/helpers/listen.cjs";
/// A handler of Lambda is a module, so this one is at the top of the package.
pub(super) const LAMBDA_ROUTER: &str = "muster_routes.handle";
pub(crate) const DJANGO_VARIABLE: &str = "MUSTER_DJANGO";

const SCRIPTS: [(&str, &str); 4] = [
    (STATIC_SCRIPT, include_str!("static.py")),
    (PHP_ROUTER, include_str!("router.php")),
    (LISTEN_PYTHON, include_str!("listen.py")),
    (LISTEN_NODE, include_str!("listen.cjs")),
];
pub(crate) const DJANGO_FOLDER: &str = ".muster/django";
pub(crate) const DJANGO: [(&str, &str); 2] = [
    (".muster/django/sitecustomize.py", include_str!("sitecustomize.py")),
    (".muster/django/muster_django.py", include_str!("muster_django.py")),
];

/// Whether the function only serves files, so that dependencies matter only to its `build`.
pub(crate) fn is_static(dir: &Path, spec: &FunctionSpec) -> bool {
    spec.command.iter().flatten().any(|word| word == STATIC || word == STATIC_SCRIPT)
        && !tools::read(&dir.join("index.html")).is_ok_and(|page| page.contains("node_modules/"))
}

pub(crate) fn is_file_server(word: &str) -> bool {
    word == STATIC || word.ends_with(STATIC_SCRIPT)
}

pub(crate) fn is_php(spec: &FunctionSpec) -> bool {
    spec.command.iter().flatten().any(|word| word.contains(PHP_ROUTER))
}

pub(super) fn routes_lambda(spec: &FunctionSpec) -> bool {
    spec.command.iter().flatten().any(|word| word == LAMBDA_ROUTER)
}

pub(crate) fn add(spec: &FunctionSpec, built: &mut Built) -> Result<(), Failure> {
    let is_named = |(path, _): &(&str, &str)| spec.command.iter().flatten().any(|word| word.contains(path));
    let mut files: Vec<_> = SCRIPTS.into_iter().filter(is_named).collect();
    if is_php(spec) {
        files.push((".muster/helpers/htaccess.php", include_str!("htaccess.php")));
    }
    if routes_lambda(spec) {
        files.push(("muster_routes.py", include_str!("muster_routes.py")));
        files.push(("muster_routes.cjs", include_str!("muster_routes.cjs")));
    }
    if spec.env.contains_key(DJANGO_VARIABLE) {
        files.extend(DJANGO);
        built.environment.add_path("PYTHONPATH", DJANGO_FOLDER);
    }
    files.into_iter().try_for_each(|(path, text)| built.add_file(Path::new(path), text.as_bytes()))
}
