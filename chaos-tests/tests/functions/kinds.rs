//! The kinds of projects for which `muster up` brings a server, or moves one.

use std::ops::Deref;

use muster_chaos::{Access, Engine};
use muster_testing::{DOCKER, Need};

use super::projects::{Desk, PYTHON};
use crate::needs::SANDBOX;

const NODE: Need = Need::program("node");
const PHP: Need = Need::program("php");
const COMPOSER: Need = Need::program("composer");
const BUNDLER: Need = Need::program("bundle");

/// The response with its head. Options for curl may follow the path.
fn get(desk: &Desk<impl Deref<Target = Access>>, name: &str, path: &str) -> String {
    let curl = r#"curl -sSi --path-as-is -H "Authorization: Bearer $MUSTER_KEY" "${MUSTER_URL##*,}""#;
    desk.shell(&format!("{curl}/function/{name}{path}")).0
}

#[test]
async fn a_static_site_serves_its_pages_and_nothing_private() {
    let desk = Desk::shared().await;
    let site = desk.cluster.name("site");
    let files = [
        ("index.html", "home"),
        ("a b/index.html", "inner"),
        ("a.css", "0123"),
        ("404.html", "lost"),
        (".key", ""),
        ("long.js", &"let a = 1;\n".repeat(1000)),
    ];
    assert_eq!(desk.up(site, &files).0, "home");
    let styles = get(&desk, site, "/a.css");
    let tag = styles.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    for (path, status, part) in [
        ("/a.css", 200, "text/css"),
        (&format!("/a.css -H 'If-None-Match: {tag}'"), 304, tag),
        ("/a.css -r 1-2", 206, "\n12"),
        ("/a.css -r -99999", 206, "\n0123"),
        ("/a.css -r 9-", 416, "*/4"),
        ("/a.css -d x", 405, "GET"),
        ("/a.css -I", 200, "content-length: 4"),
        ("/long.js --compressed", 200, "content-encoding: "),
        ("/a%20b", 301, "./a%20b/"),
        ("/a%20b/", 200, "inner"),
        ("/function.toml", 404, "lost"),
        ("/%2ekey", 404, "lost"),
        ("/.muster/helpers/static.py", 404, "lost"),
    ] {
        let response = get(&desk, site, path);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(part),
            "{path}\n{response}"
        );
    }
}

#[test(needs(SANDBOX))]
async fn a_static_site_runs_in_a_sandbox() {
    serves_site(Engine::Sandbox).await;
}

#[test(slow, needs(DOCKER))]
#[ignore = "left to .ci/full: builds an image"]
async fn a_static_site_runs_in_a_container() {
    serves_site(Engine::Docker).await;
}

async fn serves_site(engine: Engine) {
    let desk = Desk::new(engine).await;
    assert_eq!(desk.up("site", &[("index.html", "home")]).0, "home");
    assert_eq!(desk.shell("muster exec site -- cat index.html").0, "home");
}

#[test(needs(PYTHON))]
async fn a_site_whose_build_gains_a_server_is_refused() {
    let desk = Desk::shared().await;
    let site = desk.cluster.name("hybrid");
    let settings =
        "command = ['python3', '.muster/helpers/static.py', 'dist']\nbuild = 'rm -rf dist; cp -r src dist'";
    assert_eq!(desk.up(site, &[("function.toml", settings), ("src/index.html", "home")]).0, "home");

    desk.write(site, &[("src/_worker.js/index.js", "code"), ("src/index.html", "new")]);
    let (_, said) = desk.shell(&format!("! muster up {site}"));
    assert!(said.contains("is server code") && said.contains("`/dist/_worker.js*`"), "{said}");
    assert!(get(&desk, site, "/").ends_with("home"));

    assert_eq!(desk.up(site, &[(".musterignore", "/dist/_worker.js*")]).0, "new");
    assert!(get(&desk, site, "/_worker.js/index.js").starts_with("HTTP/1.1 404"));

    let unchecked = settings.replace("']", "', '--unchecked']");
    desk.up(site, &[("function.toml", &unchecked), (".musterignore", "")]);
    assert!(get(&desk, site, "/_worker.js/index.js").ends_with("code"));
}

#[test(needs(PYTHON, NODE))]
async fn a_server_with_a_fixed_address_is_moved() {
    let desk = Desk::shared().await;
    let python =
        "from http.server import *\nHTTPServer(('127.0.0.1', 1), SimpleHTTPRequestHandler).serve_forever()";
    assert!(desk.up(desk.cluster.name("python"), &[("web.py", python)]).0.contains("web.py"));
    let node = "require('http').createServer((_, response) => response.end('moved')).listen(1, 'localhost')";
    assert_eq!(desk.up(desk.cluster.name("node"), &[("server.js", node)]).0, "moved");
}

#[test(needs(PHP))]
async fn php_follows_htaccess() {
    let desk = Desk::shared().await;
    let site = desk.cluster.name("rules");
    let rules = r#"
        RewriteEngine On
        Redirect 301 /old /new
        RewriteRule ^drafts/ - [F]
        RewriteRule ^v\d+/(.*) $1 [L]
        RewriteRule ^loop(.*) loops$1 [L]
        RewriteRule ^(shop)/$ /$1 [R=308,L]
        RewriteCond %{REQUEST_FILENAME} !-f
        RewriteRule ^(\w+)$ page.php/more?name=$1 [QSA,L]
        <FilesMatch "\.bak$">
            Order allow,deny
        </FilesMatch>"#;
    let files = [
        (".htaccess", rules),
        (".env", "WORD=private"),
        ("index.php", "<?php echo 'home', filesize('.env');"),
        ("page.php", "<?php echo implode(',', $_GET), $_SERVER['PATH_INFO'];"),
        ("data/.htaccess", "Require all denied\n<Files *.css>\nRequire all granted\n</Files>"),
        ("data/a.css", "styles"),
        ("data/a.txt", ""),
        ("staff/.htaccess", "AuthType Basic\nRequire valid-user"),
        ("a.bak", ""),
        ("a.db", ""),
        ("plain", "as it is"),
    ];
    assert_eq!(desk.up(site, &files).0, "home0");
    for (path, status, part) in [
        ("/tea?size=2", 200, "tea,2/more"),
        ("/plain", 200, "as it is"),
        ("/feed.xml", 200, "home"),
        ("/v1/data/a.css", 200, "text/css"),
        ("/old/a?b", 301, "/new/a?b"),
        ("/shop/", 308, "/shop"),
        ("/drafts/a", 403, ""),
        ("/%64ata//a.txt", 403, ""),
        ("/data/a.txt/b.css", 403, ""),
        ("/v1/data/a.txt", 403, ""),
        ("/staff/", 403, ""),
        ("/a.bak", 403, ""),
        ("/v1/a.db", 404, ""),
        ("/loop", 500, ""),
    ] {
        let response = get(&desk, site, path);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(part),
            "{path}\n{response}"
        );
    }
}

#[test(needs(NODE))]
async fn a_random_key_lasts_and_a_preview_has_its_own() {
    let desk = Desk::shared().await;
    let name = desk.cluster.name("keyed");
    let preview = desk.cluster.name("trial");
    let code =
        "require('http').createServer((_, response) => response.end(process.env.SECRET_KEY)).listen(1)";
    let (key, _) = desk.up(name, &[("server.js", code), (".env.example", "SECRET_KEY=published")]);
    assert_eq!(key.len(), 64, "{key}");
    assert_eq!(desk.up(name, &[("more.txt", "")]).0, key);
    let (other, _) =
        desk.shell(&format!("muster up {name} --name {preview} >/dev/null; muster invoke {preview}"));
    assert!(other.trim().len() == 64 && other.trim() != key, "{other}");
}

#[test(slow, needs(SANDBOX, PHP, COMPOSER))]
#[ignore = "left to .ci/full: runs slow external tools"]
async fn php_has_its_extensions_and_libraries() {
    let desk = Desk::new(Engine::Sandbox).await;
    let manifest =
        r#"{"require": {"a/b": "1"}, "repositories": [{"packagist": false}, {"type": "path", "url": "b"}]}"#;
    let files = [
        ("composer.json", manifest),
        ("b/composer.json", r#"{"name": "a/b", "version": "1", "autoload": {"files": ["b.php"]}}"#),
        ("b/b.php", "<?php const WORD = 'word';"),
        (
            "index.php",
            "<?php require 'vendor/autoload.php'; echo WORD, ctype_alpha(WORD), $_SERVER['REQUEST_URI'];",
        ),
        ("data.sqlite", ""),
        ("a.css", "styles"),
        (".gitignore", "*.pem"),
        ("b/key.pem", ""),
        ("b/.env", "A=1"),
        ("copy.php", "<?php echo implode(' ', scandir('vendor/a/b'));"),
        ("session.php", "<?php session_start(); echo session_write_close() ? 'stored' : 'lost';"),
    ];
    assert_eq!(desk.up("a", &files).0, "word1/");
    assert!(get(&desk, "a", "/session.php").ends_with("stored"));
    assert!(get(&desk, "a", "/copy.php").ends_with(". .. b.php composer.json"));
    assert!(get(&desk, "a", "/feed.xml").ends_with("word1/feed.xml"));
    assert!(get(&desk, "a", "/a.css").ends_with("styles"));
    for path in
        ["/function.toml", "/data.sqlite", "/data.sqlite/a", "/vendor/autoload.php", "/.muster/environment"]
    {
        assert!(get(&desk, "a", path).starts_with("HTTP/1.1 404"), "{path}");
    }

    // In a directory of the project's choice, first installed and then committed.
    let manifest = manifest.replacen('{', r#"{"config": {"vendor-dir": "lib/own"}, "#, 1);
    let index = ("index.php", "<?php require 'lib/own/autoload.php'; echo WORD;");
    assert_eq!(desk.up("b", &[("composer.json", &manifest), files[1], files[2], index]).0, "word");
    let (served, said) = desk.up("b", &[("lib/own/autoload.php", "<?php const WORD = 'committed';")]);
    assert!(served == "committed" && !said.contains("installing"), "{served}\n{said}");
    let files =
        [("composer.json", "broken"), (".musterignore", "composer.json"), ("index.php", "<?php echo 1;")];
    assert_eq!(desk.up("c", &files).0, "1");
}

#[test(slow, needs(SANDBOX, BUNDLER))]
#[ignore = "left to .ci/full: runs slow external tools"]
async fn gems_are_packed_whichever_ruby_the_project_names() {
    let desk = Desk::new(Engine::Sandbox).await;
    let gem = "Gem::Specification.new('tiny', '1') { |gem| gem.summary = gem.author = 'a'; gem.files = ['lib/tiny.rb'] }";
    desk.write("tiny", &[("tiny.gemspec", gem), ("lib/tiny.rb", "WORD = 'word'")]);
    desk.shell("mkdir -p a/vendor/cache; cd tiny; gem build --output ../a/vendor/cache/tiny-1.gem");
    let settings =
        "command = ['bundle', 'exec', 'ruby', '-e', 'require \"tiny\"; print WORD']\nprotocol = 'stdio'";
    let (response, said) =
        desk.up("a", &[("function.toml", settings), ("Gemfile", "ruby '2.0.0'\r\ngem 'tiny'\r\n")]);
    assert_eq!(response, "word");
    assert!(said.contains("2.0.0") && !said.contains("cannot be packed"), "{said}");
    let (_, again) = desk.up("a", &[]);
    assert!(again.contains("unchanged") && !again.contains("installing"), "{again}");
}
