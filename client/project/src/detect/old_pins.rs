//! Chooses a Python for a project that declares none, but pins releases that current ones cannot install or run.

use super::settings::Detected;
use super::tree::{Tree, capture};
use crate::python::Dependencies;
use crate::range::numbers;

/// The earliest Python that is chosen, because uv has no earlier one for every platform.
const MINOR_MIN: usize = 8;
/// Distributions, with their first releases for Python 3.9, 3.10, 3.11 and 3.12. For compiled ones, that means with wheels.
const FIRST_RELEASES: [(&str, &str); 17] = [
    ("aiohttp", "3.7 3.8 3.8.2 3.9"),
    ("cffi", "1.14.3 1.15 1.15.1 1.16"),
    ("django", "2.1"),
    ("gevent", "20.6.1 21.12 22.10.1 23.7"),
    ("greenlet", "0.4.17 1.1 1.1.3 3"),
    ("httptools", "0.1.2 0.3 0.5 0.6.1"),
    ("jinja2", "0 2.11"),
    ("lxml", "4.5.2 4.6.3 4.9.1 4.9.3"),
    ("matplotlib", "3.3.3 3.5 3.6 3.7.3"),
    ("numpy", "1.19.3 1.21.2 1.23.2 1.26"),
    ("pandas", "1.1.3 1.3.3 1.5 2.1.1"),
    ("pillow", "8 8.3.2 9.2 10"),
    ("psycopg2(?:-binary)?", "2.8.6 2.9.1 2.9.5 2.9.9"),
    ("scikit[-_]learn", "0.24 1.0.2 1.1.3 1.3.1"),
    ("scipy", "1.5.4 1.7.2 1.9.2 1.11.2"),
    ("uvicorn", "0.12"),
    ("uvloop", "0.15 0.16 0.17 0.18"),
];

pub(super) fn apply(tree: &Tree, found: &mut Detected) {
    let Ok(Some(needs)) = Dependencies::read(&tree.dir) else { return };
    let list = needs.requirements.join("\n");
    let last_python = |(name, releases): &(&str, &str)| {
        let pin = capture(&format!(r"(?i)^({name} *== *[\d.]*\d) *(?:$|--hash)"), &list)?;
        let version = numbers(pin.rsplit('=').next()?);
        Some((MINOR_MIN + releases.split(' ').position(|first| version < numbers(first))?, pin))
    };
    let Some((minor, pin)) = FIRST_RELEASES.iter().filter_map(last_python).min() else { return };
    if !crate::interpreters::declares_python(&tree.dir) {
        found.set("interpreters.python", format!("3.{minor}"));
        found.notes.push(format!(
            "`interpreters.python` is 3.{minor}, because `{pin}` was made for no later one; such old releases may lack security fixes"
        ));
    }
}
