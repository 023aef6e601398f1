use super::*;
use crate::tests::folder;
use crate::tools::Built;

const SERVER: &str = "import http from'node:http';http.createServer(app).listen(3000)";

/// Empty if the site is accepted.
fn refusal_in(dir: &Path, arguments: &str) -> String {
    let command: Vec<_> = format!("{} {arguments}", helpers::STATIC).split(' ').map(str::to_owned).collect();
    let checked = check(&Files::list(dir, Built::default()).unwrap(), &command);
    checked.err().map(|failure| failure.to_string()).unwrap_or_default()
}

fn refusal(arguments: &str, paths: &str, with_text: &[(&str, &str)]) -> String {
    let files: Vec<_> = paths.split(' ').map(|path| (path, "")).chain(with_text.iter().copied()).collect();
    refusal_in(folder(&files).path(), arguments)
}

#[test]
fn the_output_of_a_server_is_refused() {
    for (tool, arguments, paths, part) in [
        ("Astro", "dist", "dist/server/entry.mjs dist/client/a.svg", "dist/server/ is server code"),
        ("hybrid", "./dist/", "dist/server/entry.mjs dist/server/a.html dist/index.html", "dist/server/ is"),
        ("Cloudflare", "dist", "dist/index.html dist/_worker.js/index.js", "dist/_worker.js is"),
        ("Cloudflare", "dist", "dist/index.html dist/_worker.js", "dist/_worker.js is"),
        ("Cloudflare", "dist", "dist/client/index.html dist/shop/index.js", "only dist/client/ is"),
        ("Netlify", "dist", "dist/index.html .netlify/v1/functions/ssr/ssr.mjs", "would not run"),
        ("Netlify", ".", "index.html netlify/functions/pay.js", "netlify/functions/ is"),
        ("Vercel", "dist", "dist/index.html .vercel/output/functions/a.func/a.mjs", "would not run"),
        ("TanStack", "--spa dist", "dist/server/server.js dist/client/_shell.html", "dist/server/ is"),
        ("Nitro", "public", "public/index.html .output/server/index.mjs", "would not run"),
        ("SvelteKit", "dist --spa", "build/index.js src/app.html", "no page"),
        ("SvelteKit", "build", "build/server/index.js build/prerendered/a.html", "build/server/ is"),
        ("Remix", "build", "build/server/node/index.js build/client/index.html", "build/server/ is"),
        ("Angular", "o", "o/a/server/a.mjs o/a/server/index.server.html o/a/browser/a.js", "o/a/server/ is"),
        ("Angular", "o/browser", "o/server/server.mjs o/browser/index.html", "o/server/ has a server"),
        ("Qwik", "dist", "dist/index.html server/entry.express.js", "would not run"),
        ("Vite", "dist", "dist/index.html dist/entry-server.js", "dist/entry-server.js is"),
        ("Vite", ".", "index.html dist/ssr/render.js", "dist/ssr/ is"),
        ("none", "dist", "index.html dist/404.html dist/.cache/a.html dist2/a.html", "no page"),
    ] {
        let said = refusal(arguments, paths, &[]);
        assert!(said.contains(part), "{tool}: {paths}: {said}");
        assert_eq!(refusal(&format!("{arguments} {UNCHECKED}"), paths, &[]), "");
    }
}

#[test]
fn static_sites_are_accepted() {
    for (arguments, paths) in [
        ("dist --spa", "dist/en/index.html dist/assets/index.js"),
        (".", "index.html server/index.html server/index.js"),
        (".", "client/setup.html server/setup/index.html server/demo.js"),
        (".", "index.html server/rack.png js/server/status.js worker.js search_worker.js"),
        (".", "index.html node_modules/a/server/entry.mjs"),
        ("dist", "dist/index.html server/index.js dist-ssr/entry-server.js"),
        ("dist/client", "dist/client/index.html dist/server/entry.mjs"),
        ("build", "build/index.html .svelte-kit/output/server/index.js"),
        ("$SITE", "a.txt"),
    ] {
        assert_eq!(refusal(arguments, paths, &[]), "", "{paths}");
    }
}

#[test]
fn contents_decide_where_names_do_not() {
    for (paths, file, is_refused) in [
        ("index.html", ("server.cjs", SERVER), true),
        ("index.html", ("api/a.js", "export default async function handler(req, res) {}"), true),
        ("index.html", ("functions/b/a.ts", "export const onRequestGet = () => {}"), true),
        ("index.html", ("api/a.js", "export default function load(id) { return fetch(id) }"), false),
        ("index.html", ("index.js", "history.listen(show)"), false),
        ("index.html", ("examples/server.js", SERVER), false),
        ("server/a.js", ("index.html", "<script src='/server/a.js'>"), false),
        ("server/a.js", ("index.html", "<a href='https://a.example/server/a.js'>"), true),
        ("index.html server/entry.mjs", (IGNORE_FILE, "/server/*"), false),
        ("index.html", (IGNORE_FILE, "*.html"), true),
    ] {
        assert_eq!(!refusal(".", paths, &[file]).is_empty(), is_refused, "{paths} {file:?}");
    }
}

#[cfg(unix)]
#[test]
fn the_directory_may_be_a_link() {
    let dir = folder(&[(".output/public/index.html", "")]);
    let dir = dir.path().canonicalize().unwrap();
    std::os::unix::fs::symlink(".output/public", dir.join("dist")).unwrap();
    assert_eq!(refusal_in(&dir, "dist"), "");
    std::fs::write(dir.join("dist/_worker.js"), "").unwrap();
    assert!(refusal_in(&dir, "dist").contains("server code"));
}
