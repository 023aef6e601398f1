//! Generates the reference pages of the CLI, `function.toml` and `node.toml`, and checks that they are current.
//!
//! Each page begins with an introduction that is written by hand. Everything below [`MARKER`] is generated.

mod commands;
mod debug_tree;
mod keys;
mod markdown;
mod source;

use std::fs;
use std::path::Path;

use muster_client::api::FunctionSpec;
use muster_node::Config;

use self::keys::Page;
use self::source::Sources;

/// Cargo runs a test in the directory of its package.
const REPOSITORY: &str = "../..";
const UPDATE_VARIABLE: &str = "MUSTER_UPDATE_DOCS";
const UPDATE_COMMAND: &str = "MUSTER_UPDATE_DOCS=1 cargo test --workspace --test programs reference::";
const MARKER: &str = "<!-- Generated from the code below this line.";

/// Every table that has no default, with only its required keys. What the parser adds are the defaults.
/// The volume would lower the default of `scaling.max`, so that is given too.
const FUNCTION_TABLES: &str = r#"
    scaling = { max = 10 }
    webhook = { scheme = "github", secret = "" }
    routes = [{ host = "" }]
    schedules = [{ name = "", cron = "" }]
    events = [{}]
    affinity = {}
    connector = { from = "" }
    volumes = [{ name = "", path = "" }]
    tenants = { from = "header" }
    workers.NAME = { command = [] }
    stack = {}
    accessories.NAME = { stack = {}, volumes = [{ name = "", path = "" }] }
"#;

/// As [`FUNCTION_TABLES`].
const NODE_TABLES: &str = r#"
    data_dir = ""
    http = { listen = "127.0.0.1:1", tls = { certificate_file = "", key_file = "" } }
    peer = { listen = "127.0.0.1:1" }
    engine = { registries = [{ pattern = "*" }], images = [{ pattern = "*", accounts = [] }], registry_hosts = [{ host = "" }] }
    telemetry = { traces = { url = "" }, logs = { loki = { url = "" } } }
    callbacks = {}
    backup = { dir = "" }
    acme = { directory = "", listen = "127.0.0.1:1" }
    oidc = [{ issuer = "", rules = [{}], teams = [{ claims = {}, team = "" }] }]
    bootstrap = { root_key_file = "", members = [{ id = 1, http = "", peer = "" }] }
    join = { addresses = [] }
"#;

#[test]
fn the_cli_page_is_current() {
    check("cli.md", &commands::render([muster_cli::command(), muster_node::command_line::command()]));
}

#[test]
fn the_function_toml_page_is_current() {
    let sources = Sources::below(&["node/api/src/spec", "client/cli/src", "client/project/src"]);
    let mut page = Page::new(&sources);
    page.add_key("FunctionFile", "name", "required");
    page.add_key("FunctionFile", "build", "unset");
    page.add_key("FunctionFile", "dockerfile", "unset");
    page.add_key("FunctionFile", "compose", "unset");
    page.add_key("FunctionFile", "interpreters", "unset");
    page.add_key("FunctionFile", "shared_env", "unset");
    page.add_key("FunctionFile", "environments", "unset");
    assert_eq!(FunctionSpec::default().scaling.max, 10, "the page has this default");
    check("function-toml.md", &page.render::<FunctionSpec>(FUNCTION_TABLES));
    for mut example in examples("function-toml.md") {
        assert!(example.remove("name").is_some(), "an example has no `name`");
        example.try_into::<FunctionSpec>().expect("a valid example");
    }
}

#[test]
fn the_node_toml_page_is_current() {
    check("node-toml.md", &Page::new(&Sources::below(&["node"])).render::<Config>(NODE_TABLES));
    for example in examples("node-toml.md") {
        example.try_into::<Config>().expect("a valid example");
    }
}

fn check(name: &str, generated: &str) {
    let page = read(name);
    let (introduction, _) = page.split_once(MARKER).expect("the page has the marker");
    let current = format!("{introduction}{MARKER} To update: {UPDATE_COMMAND} -->\n{generated}");
    if std::env::var_os(UPDATE_VARIABLE).is_some() {
        fs::write(path_of(name), current).expect("the page is writable");
    } else {
        assert!(page == current, "docs/reference/{name} is out of date. Run:\n\n    {UPDATE_COMMAND}\n");
    }
}

/// The TOML blocks of a page.
fn examples(name: &str) -> Vec<toml::Table> {
    let page = read(name);
    let blocks = page.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let examples: Vec<_> = blocks.map(|block| block.parse().expect("an example in TOML")).collect();
    assert!(!examples.is_empty(), "{name} has no example");
    examples
}

fn read(name: &str) -> String {
    fs::read_to_string(path_of(name)).expect("the page exists")
}

fn path_of(name: &str) -> std::path::PathBuf {
    Path::new(REPOSITORY).join("docs/reference").join(name)
}
