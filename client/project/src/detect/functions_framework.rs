//! A function for Google's Functions Framework.

use super::settings::Detected;
use super::shell::ADDRESS;
use super::tree::{Tree, matches, regex};

pub(super) fn in_python(tree: &Tree) -> Option<Detected> {
    const DECORATED: &str = r"^@(?:functions_framework\.(?:aio\.)?)?(?:http|cloud_event|typed)\b.*\n(?:@.*\n)*(?:async )?def (\w+)";
    const PLAIN: &str = r"^def ([a-zA-Z]\w*)\(request\b[^,\n]*\)";
    let source = tree.text("main.py");
    let is_decorated = source.contains("functions_framework") && matches(DECORATED, source);
    // Google's platform installs the framework itself, so a project may not list it.
    let is_plain = tree.needs("functions-framework").is_some()
        || !matches(r"^(if __name__|app\w* *[=:])|\(__name__\)\n+@|Starlette\(|run_app\(", source);
    let pattern = if is_decorated { DECORATED } else { is_plain.then_some(PLAIN)? };
    let mut found = with_target(pattern, source, &format!("--host {ADDRESS} --port $PORT"))?;
    // It would start threads for each of the host's cores.
    found.set_shared("THREADS", found.concurrency.to_string());
    Some(found)
}

pub(super) fn in_node(tree: &Tree) -> Option<Detected> {
    const DECLARED: &str = r#"(?:\b(?:http|cloudEvent)\(\s*["']|^(?:module\.)?exports\.|^export (?:const|(?:async )?function) )([\w-]+)"#;
    tree.needs("@google-cloud/functions-framework")?;
    with_target(DECLARED, tree.text(tree.find(r"\.[cm]?[jt]s$", DECLARED)?), "--port $PORT")
}

fn with_target(pattern: &str, source: &str, options: &str) -> Option<Detected> {
    let names: Vec<_> = regex(pattern).captures_iter(source).map(|found| found[1].to_owned()).collect();
    let (target, others) = names.split_first()?;
    let what = format!("the function `{target}` for the Functions Framework");
    let mut found = Detected::new(&what, &format!("functions-framework --target {target} {options}"), 256, 8);
    if !others.is_empty() {
        found.notes.push(format!(
            "not used: the functions {}; `--target` in `command` chooses one",
            others.join(", ")
        ));
    }
    Some(found)
}
