use std::os::unix::fs::symlink;

use super::*;

const SCRIPT: &str = "/assets/index-3f9a1c2b.js";

fn folder() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let large = "x".repeat(3 * WHOLE_BYTES) + "end";
    for (path, text) in [
        ("secret", "private"),
        ("site/index.html", "home"),
        ("site/old.html", "<meta CHARSET=latin1>"),
        ("site/a b%/index.html", "inner"),
        ("site/assets/index-3f9a1c2b.js", "plain"),
        ("site/assets/index-3f9a1c2b.js.gz", "packed"),
        ("site/large.bin", &large),
        ("site/empty.txt", ""),
        ("site/.env", "private"),
        ("site/.well-known/a.txt", "known"),
        ("site/db.php", "private"),
    ] {
        let file = dir.path().join(path);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, text).unwrap();
    }
    for (target, link) in [
        ("../secret", "out"),
        ("../secret", "old.html.gz"),
        (".env", "env"),
        ("..", "up"),
        ("assets", "same"),
    ] {
        symlink(target, dir.path().join("site").join(link)).unwrap();
    }
    dir
}

fn site(dir: &tempfile::TempDir, options: &[&str]) -> Arc<Site> {
    let root = dir.path().join("site").display().to_string();
    Arc::new(
        Site::new(&[root].into_iter().chain(options.iter().map(|&word| word.into())).collect::<Vec<_>>())
            .unwrap(),
    )
}

/// The status, a line for each header, and the body.
async fn get(site: &Arc<Site>, path: &str, headers: &[(&str, &str)]) -> String {
    let request =
        headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
    let answered = Arc::clone(site).answer(request.body(()).unwrap().into_parts().0).await;
    let (head, body) = answered.into_response().into_parts();
    let lines: String =
        head.headers.iter().map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap())).collect();
    format!(
        "{}\n{lines}\n{}",
        head.status.as_u16(),
        String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes())
    )
}

#[tokio::test]
async fn each_request_gets_its_file() {
    let dir = folder();
    let site = site(&dir, &[]);
    let gzip = ("accept-encoding", "br, gzip");
    let plain = get(&site, SCRIPT, &[]).await;
    let tag = plain.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    let weak = format!("W/{tag}");
    let range = ("range", "bytes=1-2");
    for (path, headers, parts) in [
        ("/", &[][..], &["200\n", "text/html; charset=utf-8\n", "cache-control: no-cache\n", "\nhome"][..]),
        ("/old", &[gzip], &["200\n", "text/html\n", "latin1"]),
        ("/a%20b%25?c", &[], &["301\n", "location: ./a%20b%25/?c\n"]),
        ("/a%20b%25/", &[], &["\ninner"]),
        ("/.well-known/a.txt", &[], &["\nknown"]),
        ("/same/index-3f9a1c2b.js", &[], &["\nplain"]),
        ("/empty.txt", &[], &["200\n", "content-length: 0\n"]),
        ("/large.bin", &[], &["content-length: 393219\n", "xend"]),
        ("/large.bin", &[("range", "bytes=-3")], &["206\n", "\n\nend"]),
        (
            SCRIPT,
            &[],
            &["text/javascript", "cache-control: max-age=31536000, immutable\n", "vary: accept-encoding\n"],
        ),
        (SCRIPT, &[("muster-account", "ann")], &["cache-control: private, "]),
        (SCRIPT, &[gzip], &["content-encoding: gzip\n", "text/javascript", "\npacked"]),
        (SCRIPT, &[("if-none-match", &weak)], &["304\n", "immutable"]),
        (SCRIPT, &[("if-modified-since", "Fri, 01 Jan 2100 00:00:00 GMT")], &["200\n"]),
        (SCRIPT, &[gzip, range, ("if-range", tag)], &["206\n", "bytes 1-2/5\n", "\nla"]),
        (SCRIPT, &[range, ("if-range", "\"earlier\"")], &["200\n", "\nplain"]),
        (SCRIPT, &[("range", "bytes=0-1,3-4")], &["200\n"]),
        (SCRIPT, &[("range", "bytes=9-")], &["416\n", "no-cache"]),
        (SCRIPT, &[("range", "bytes=-99999")], &["206\n", "bytes 0-4/5\n", "\nplain"]),
        (SCRIPT, &[("range", "Bytes=01-99999999999999999999")], &["206\n", "bytes 1-4/5\n", "\nlain"]),
        (SCRIPT, &[("range", "bytes=-0")], &["416\n"]),
        (SCRIPT, &[("range", "items=0-1")], &["200\n", "\nplain"]),
        ("/empty.txt", &[("range", "bytes=0-")], &["200\n", "content-length: 0\n"]),
    ] {
        let response = get(&site, path, headers).await;
        assert!(parts.iter().all(|part| response.contains(part)), "{path} {headers:?}: {response:.400}");
    }
}

#[tokio::test]
async fn nothing_private_is_served_and_an_app_gets_its_index_for_pages_only() {
    let dir = folder();
    let plain = site(&dir, &[]);
    let app = site(&dir, &["--spa", "--unchecked"]);
    for path in "/.env /%2eenv /db.php /../secret /%2e%2e/secret /out /env /up/secret /assets/ /assets /a%00 /%ff /old.html/".split(' ') {
        assert!(get(&plain, path, &[]).await.starts_with("404\n"), "{path}");
        assert!(get(&app, path, &[("accept", "text/html")]).await.ends_with("\nhome"), "{path}");
    }
    assert!(get(&app, "/cart/1", &[]).await.ends_with("\nhome"));
    assert!(get(&app, "/assets/index-0a1b2c3d.js", &[]).await.starts_with("404\n"));
}

#[tokio::test]
async fn an_app_does_not_send_its_index_to_a_client_that_asks_for_another_type() {
    let dir = folder();
    let app = site(&dir, &["--spa"]);
    for (accept, status) in [
        ("text/html,application/xhtml+xml,*/*;q=0.8", "200\n"),
        ("application/json, TEXT/HTML; q=0.5", "200\n"),
        ("*/*", "200\n"),
        ("application/json", "404\n"),
        ("application/json, text/plain, */*", "404\n"),
        ("image/avif,image/*,*/*;q=0.8", "404\n"),
        ("text/html;q=0.0, */*", "404\n"),
    ] {
        let response = get(&app, "/api/users", &[("accept", accept)]).await;
        assert!(response.starts_with(status) && response.contains("vary: accept\n"), "{accept}: {response}");
    }
    assert!(get(&app, "/", &[("accept", "application/json")]).await.ends_with("\nhome"));
}

#[test]
fn only_names_from_a_build_tool_count_as_hashed() {
    let hashed = "/main.3f9a1c2b.js /static/js/2.a1b2c3d4.chunk.js /assets/index-BxK3dP9a.css /_next/static/chunks/a.js /_astro/a.webp";
    let plain = "/app.js /report-20240101.png /assets/jquery-validate.js /assets/Inter-SemiBold.woff2 /assets/my-Photo001.jpg /3f9a1c2b.png \
                 /a-3f9a1c2b.html /_astro/a.json /u-123e4567-e89b-12d3-a456-42a6b4c74000.png /assets/icon-Win10x64.png /v-deadbeef.js /img-BxK3dP9a.png";
    assert_eq!(hashed.split(' ').find(|path| !names::is_hashed(path)), None);
    assert_eq!(plain.split_whitespace().find(|path| names::is_hashed(path)), None);
}
