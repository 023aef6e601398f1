use std::fs;
use std::process::Command;

use super::*;
use crate::tests::folder;
use crate::{Failure, Project, function_file};

/// A directory in which a shell has run a script. `put` creates files, each with its path as its content.
fn scene(script: &str) -> tempfile::TempDir {
    let dir = folder(&[]);
    run(dir.path(), script);
    dir
}

fn run(dir: &Path, script: &str) {
    let helpers = r#"put() { for file; do mkdir -p "$(dirname "$file")"; echo "$file" >"$file"; done; }
        commit() { git -c user.name=A -c user.email=a@example.com commit -qm A; }"#;
    let script = format!("{helpers}\n{script}");
    let output = Command::new("sh").args(["-ec", &script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// The package's own files that are not hidden.
async fn pack(dir: &Path, settings: &str) -> Result<String, Failure> {
    let path = dir.join(FUNCTION_FILE);
    if !settings.is_empty() {
        fs::write(&path, format!("name = 'f'\n{settings}")).unwrap();
    }
    let file = function_file::read(&crate::ensure_function_file(dir)?, false)?;
    let files = Project::build_file(dir, file, None).await?.files.unwrap();
    let names = files.own.iter().map(|path| path.to_str().unwrap());
    let names: Vec<_> = names.filter(|name| !name.starts_with('.') && *name != FUNCTION_FILE).collect();
    Ok(names.join(" "))
}

const PLAIN: &str = "command = ['true']";

fn with_build(line: &str) -> String {
    format!("{PLAIN}\nbuild = '{line}'")
}

#[tokio::test]
async fn a_package_omits_what_git_ignores() {
    for (script, deployed, expected) in [
        ("put a k.pem", "", "a k.pem"),
        (r"put a k.pem ok.pem; printf '\357\273\277*.pem\r\n!ok.pem\r\n' >.gitignore", "", "a ok.pem"),
        ("git init -q; put a s/a s/b; echo /a >s/.gitignore", "", "a s/.gitignore s/b"),
        ("git init -q; put f/a f/k.pem f/b; printf '*.pem\n/f/b' >.gitignore", "f", "a"),
        ("put f/a f/k.pem; echo '*.pem' >.gitignore", "f", "a"),
        ("put f/a f/k.pem; echo '*.pem' >.gitignore; git init -q f", "f", "a k.pem"),
        ("git init -q; put a b; echo b >.git/info/exclude", "", "a"),
        ("git init -q; put a b; echo b >.mine; git config core.excludesFile $PWD/.mine", "", "a"),
        ("git init -q; put a K.PEM; echo '*.pem' >.gitignore; git config core.ignoreCase true", "", "a"),
        (
            "git init -q r; cd r; put a; git add a; commit; echo b >.git/info/exclude; git worktree add -q ../w; put ../w/b",
            "w",
            "a",
        ),
        ("git init -q; put a d/b d/c; git add a d/b; printf 'a\nd/' >.gitignore", "", "a d/b"),
        ("git init -q; put a d/b; echo d >.gitignore; cd d; git init -q; git add b", "", "a"),
        ("put a.py s/b.py s/key; printf '*\n!*/\n!*.py' >.gitignore", "", "a.py s/b.py"),
        ("put a d/b d/e/c; echo d/ >.gitignore; echo '!d/e/c' >.musterignore", "", "a d/e/c"),
        ("put a d/b d/k.pem; printf 'd/*\n*.pem' >.gitignore; echo '!d' >.musterignore", "", "a d/b"),
        ("put a d/.htaccess d/b e/.htaccess; echo .htaccess >.gitignore", "", "a d/.htaccess d/b"),
        ("git init -q; put dist/a dist/k.pem; printf 'dist/\n*.pem' >.gitignore", "dist", "a"),
        ("git init -q; put dist/a dist/s/b dist/k.pem; printf 'dist/**\n*.pem' >.gitignore", "dist", "a s/b"),
        ("put dist/a; echo '*' >dist/.gitignore", "dist", "a"),
        ("put a dist/b; echo dist >.gitignore", "", "a"),
        ("git init -q; put s/a s/b; cp -r s dist; printf 'dist\n/s/b' >.gitignore", "dist", "a"),
        (
            "git init -q; put a; mkdir dist; echo 1 | tee b >dist/b; printf 'dist\n/b' >.gitignore; cp a dist",
            "dist",
            "a",
        ),
        (
            "git init -q; put t/a t/k.pem t/ca.pem; echo '*.pem' >.gitignore; cd t; git init -q; git add ca.pem",
            "",
            "t/a t/ca.pem",
        ),
        (r"put a b '{a,b}' '{{c}}' '{d}'; printf '{a,b}\n{{c}}\n\\{d\\}' >.gitignore", "", "a b"),
        ("git init -q; put a b; git add a; echo '?' >.gitignore; chown -R 1 . || true", "", "a"),
    ] {
        let dir = scene(script);
        let packed = pack(&dir.path().join(deployed).canonicalize().unwrap(), PLAIN).await.unwrap();
        assert_eq!(packed, expected, "{script}");
    }
}

#[tokio::test]
async fn what_a_build_makes_is_packed_each_time() {
    for (script, build, expected) in [
        ("put k.pem; printf 'gen\n*.pem' >.gitignore", "test -d gen || { mkdir gen; date >gen/a; }", "gen/a"),
        ("put a.css k.pem; printf '*.css\n*.pem' >.gitignore", "echo b >a.css; chmod 600 k.pem", "a.css"),
        ("put data/dump.sql; echo data >.gitignore", "date >data/index", "data/index"),
        ("put s/a s/k.pem; printf 'gen\n*.pem' >.gitignore", "mkdir -p gen; cp s/* gen", "gen/a s/a"),
        ("put a dist/b dist/k.pem; printf 'dist\n*.pem' >.gitignore", "true", "a dist/b"),
        (
            "put s/a s/node_modules/m/lib/a; printf 'node_modules\nlib' >.gitignore",
            "true",
            "s/a s/node_modules/m/lib/a",
        ),
        ("put vendor/own/a vendor/own/key vendor/b/key; echo key >.gitignore", "true", "vendor/own/a"),
        ("put a vendor/b/key; echo vendor >.gitignore", "true", "a vendor/b/key"),
        ("put a old/build/key old/vendor/b; echo old >.gitignore", "true", "a"),
        ("put a old/build/key old/vendor/b; echo 'old/*' >.gitignore", "true", "a"),
        (
            "put dist/s/node_modules/a; printf 'dist\nnode_modules' >.gitignore",
            "true",
            "dist/s/node_modules/a",
        ),
        ("put s/a s/d/b s/c; printf 'gen\n/s/d\n/s/c' >.gitignore", "cp -r s/. gen", "gen/a s/a"),
        (
            "put s/a s/d/b s/c; printf '/dist\n/s/d\n/s/c' >.gitignore",
            "rm -rf dist; cp -r s dist",
            "dist/a s/a",
        ),
        (
            "put s/a.js s/k.js; printf 'dist\n/s/k.js' >.gitignore",
            "mkdir -p dist; for f in a k; do cp s/$f.js dist/$f.3f9a1c2b7d10.js; cp s/$f.js dist/$f-3f9a1c2b.js; done; gzip -kf dist/*.*.js",
            "dist/a-3f9a1c2b.js dist/a.3f9a1c2b7d10.js dist/a.3f9a1c2b7d10.js.gz s/a.js",
        ),
        (
            "put s/a s/k.js; printf 'dist\n/s/k.js' >.gitignore",
            "mkdir -p dist; date >dist/k.3f9a1c2b7d10.js; cp s/k.js dist/k.chosen.js",
            "dist/k.3f9a1c2b7d10.js dist/k.chosen.js s/a",
        ),
        (
            "put s/a s/k.js; printf 'dist\n/s/k.js' >.gitignore",
            "mkdir -p dist; cp s/* dist; sed s/k/rewritten/ s/k.js >dist/k.3f9a1c2b7d10.js",
            "dist/a s/a",
        ),
        (
            "put s/a s/k.js; printf 'dist\n/s/k.js' >.gitignore",
            "rm -rf dist; cp -r s dist; gzip -r dist",
            "dist/a.gz s/a",
        ),
        ("put a s/k.js; printf 'dist\n/s/k.js' >.gitignore", "mkdir -p dist; cp a s/* dist", "a dist/a"),
        ("put obj/app; printf 'obj/*\nbin' >.gitignore", "mkdir -p bin; cp obj/app bin", "bin/app"),
        ("put obj/app; printf 'obj\nbin' >.gitignore", "mkdir -p bin; cp obj/app bin", "bin/app"),
        ("put static/a.css static/key; printf '*\n!*/\n!*.css' >.gitignore", "true", "static/a.css"),
    ] {
        let dir = scene(script);
        for round in 1..=2 {
            assert_eq!(pack(dir.path(), &with_build(build)).await.unwrap(), expected, "{script}: {round}");
        }
    }
}

#[tokio::test]
async fn a_copy_stays_out_when_its_original_is_gone_until_it_is_brought_back() {
    let dir = scene("put s/a s/k.pem s/b; printf 'dist\n*.pem\n/s/b' >.gitignore");
    let settings = with_build("mkdir -p dist; cp s/* dist");
    for (step, expected) in [
        ("true", "dist/a s/a"),
        ("rm s/k.pem s/b", "dist/a s/a"),
        ("echo '!dist/b' >.musterignore", "dist/a dist/b s/a"),
    ] {
        run(dir.path(), step);
        assert_eq!(pack(dir.path(), &settings).await.unwrap(), expected, "{step}");
    }
}

#[tokio::test]
async fn a_static_site_gets_a_usual_directory_only_if_its_build_writes_there() {
    let dir = scene("put index.html build/key dist/old.js; printf 'build\ndist' >.gitignore");
    let settings = "command = ['muster_static', '.']\nbuild = 'date >dist/new.js'";
    assert_eq!(pack(dir.path(), settings).await.unwrap(), "dist/new.js dist/old.js index.html");
}

#[tokio::test]
async fn a_file_that_someone_has_edited_is_no_output() {
    let dir = scene("put a; echo prod.env >.gitignore");
    let settings = with_build("test -f prod.env || touch prod.env");
    assert_eq!(pack(dir.path(), &settings).await.unwrap(), "a prod.env");
    run(dir.path(), "echo KEY=1 >prod.env");
    assert_eq!(pack(dir.path(), &settings).await.unwrap(), "a");
}

#[tokio::test]
async fn a_command_that_names_an_ignored_file_is_refused_until_it_is_brought_back() {
    for (files, ignored, command, line) in [
        ("out/run.sh", "out", "['sh', './out/run.sh']", "!out/run.sh"),
        ("out/index.js", "out", "['true', 'out/index.handler']", "!out/index.js"),
        ("shop/wsgi.py", "wsgi.py", "['true', 'shop.wsgi:app']", "!shop/wsgi.py"),
        ("instance/config.py", "instance/", "['true']", "!instance/config.py"),
        ("m.gguf", "*.gguf", "['sh', '-c', 'serve --model=m.gguf']", "!m.gguf"),
        ("out/index.html", "out", "['muster_static', 'out']", "!out"),
    ] {
        let dir = scene(&format!("put a {files}; echo '{ignored}' >.gitignore"));
        let settings = format!("command = {command}");
        let refusal = pack(dir.path(), &settings).await.unwrap_err().to_string();
        assert!(refusal.contains(&format!("`{line}`")), "{refusal}");
        fs::write(dir.path().join(IGNORE_FILE), line).unwrap();
        assert_eq!(pack(dir.path(), &settings).await.unwrap(), format!("a {files}"));
    }
    let dir = scene("put a app.db app.log; echo 'app.*' >.gitignore");
    assert_eq!(pack(dir.path(), "command = ['sh', '-c', 'serve app.db >app.log']").await.unwrap(), "a");
}

#[tokio::test]
async fn a_link_does_not_bring_an_ignored_file_in() {
    let dir = scene("put a k.pem; ln -s k.pem key; ln -s /nowhere old.pem; echo '*.pem' >.gitignore");
    let refusal = pack(dir.path(), PLAIN).await.unwrap_err().to_string();
    assert!(refusal.contains("`!k.pem`"), "{refusal}");
}

#[tokio::test]
async fn a_project_that_was_built_beforehand_keeps_what_it_runs() {
    for (script, settings, expected) in [
        ("put pom.xml target/a.jar target/b; echo target >.gitignore", "", "pom.xml target/a.jar"),
        ("put a dist/index.html dist/k.pem; printf 'dist\n*.pem' >.gitignore", "", "a dist/index.html"),
        (
            "put a out/run.sh out/b; echo out >.gitignore",
            "command = ['sh', 'out/run.sh']\nbuild = 'true'",
            "a out/b out/run.sh",
        ),
        (
            "put index.php vendor/autoload.php vendor/ca.pem; echo {} >composer.json; printf 'vendor\n*.pem' >.gitignore",
            "command = ['php']",
            "composer.json index.php vendor/autoload.php vendor/ca.pem",
        ),
        (
            r#"put run.sh vendor/autoload.php l/a.php l/key; mkdir vendor/a vendor/composer; cp -r l vendor/a/l; printf 'vendor\nkey' >.gitignore
               echo '{"packages": [{"name": "a/l", "dist": {"type": "path", "url": "l"}}]}' >vendor/composer/installed.json"#,
            "command = ['sh', 'run.sh']",
            "l/a.php run.sh vendor/a/l/a.php vendor/autoload.php vendor/composer/installed.json",
        ),
        (
            "put run.sh Gemfile vendor/bundle/a; echo vendor >.gitignore",
            "command = ['sh', 'run.sh']",
            "Gemfile run.sh vendor/bundle/a",
        ),
    ] {
        assert_eq!(pack(scene(script).path(), settings).await.unwrap(), expected, "{script}");
    }
}

#[test]
fn the_message_names_a_directory_in_place_of_its_files() {
    let dir =
        scene("put a k.pem d/a d/b e/a e/b; printf '*.pem\nd\ne' >.gitignore; echo '!e/a' >.musterignore");
    let mut files = crate::walk::sources(dir.path(), &[]).unwrap();
    let message = Ignored::take_from(dir.path(), &mut files, &Kept::default()).message().unwrap();
    assert!(message.starts_with("left out, because Git ignores them: d/, e/b, k.pem\n"), "{message}");
}

#[tokio::test]
async fn the_value_of_a_secret_is_not_packed_in_another_file_of_variables() {
    for (value, other, is_refused) in [
        ("sesame/0123456", "URL=pg://me:sesame/0123456@db", true),
        ("sesame/0123456", "export URL=pg://me:sesame%2F0123456@db", true),
        ("sesame/0123456", "WORD=sesame/0123456", false),
        ("sesame/0123456", "URL=pg://me:other@db", false),
        ("pg://me:sesame-0123456@db", "PASSWORD=sesame-0123456", true),
        ("https://hooks.example/sesame-0123456", "HOOK=https://hooks.example/sesame-0123456", true),
        ("http://localhost:3000", "CALLBACK=http://localhost:3000/back", false),
        ("postgres", "URL=pg://postgres:postgres@db", false),
    ] {
        for name in [".env.production", ".envrc"] {
            let dir = tempfile::tempdir().unwrap();
            run(
                dir.path(),
                &format!(
                    "git init -q; echo .env >.gitignore; echo WORD={value} >.env; echo '{other}' >{name}"
                ),
            );
            let refusal = pack(dir.path(), &format!("{PLAIN}\nsecret_env.WORD = 'word'")).await.err();
            let refusal = refusal.map(|refusal| refusal.to_string()).unwrap_or_default();
            assert_eq!(
                refusal.contains("the value of the secret `WORD`"),
                is_refused,
                "{name}: {other}: {refusal}"
            );
            assert!(!refusal.contains("sesame") && refusal.is_empty() != is_refused, "{refusal}");
        }
    }
}
