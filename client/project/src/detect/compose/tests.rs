use std::fs;

use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::function_file;
use crate::tests::folder;

type Files<'a> = &'a [(&'a str, &'a str)];

const DOCKERFILE: (&str, &str) = ("Dockerfile", "FROM a");
const SHOP: &str = r#"
x-shared: &shared
  DATABASE_URL: postgres://shop:${SHOP_DB_PASSWORD}@shop_db:5432/shop
  MAPS_TOKEN: token-of-maps
  SECRET_KEY: key-of-cookies
  log.level: info
services:
  site:
    build: {context: ., target: runtime, args: {VERSION: 3, NPM_TOKEN: token-of-npm}}
    ports: ["80:8000"]
    environment: {<<: *shared, PORT: 8000}
    volumes: ["uploads:/app/uploads", ".:/app", /app/node_modules]
    healthcheck: {test: "curl -f http://localhost:8000/up || exit 1"}
    depends_on: {shop_db: {condition: service_healthy}, prepare: {condition: service_completed_successfully}}
    cap_add: [SYS_ADMIN]
    stop_signal: SIGINT
  mail:
    build: {context: ., target: runtime, args: {VERSION: 3, NPM_TOKEN: token-of-npm}}
    command: send --queue mail
    environment: {<<: *shared, ROLE: mail}
    deploy: {replicas: 2, resources: {limits: {memory: 1.5G}}}
  prepare:
    build: {context: ., target: runtime, args: {VERSION: 3, NPM_TOKEN: token-of-npm}}
    command: [migrate, all of it]
  shop_db:
    image: postgres:17
    container_name: Shop.Postgres
    ports: ["5432:5432"]
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: "${SHOP_DB_PASSWORD}"}
    volumes: ["./pgdata:/var/lib/postgresql/data", "./sql/init.sql:/docker-entrypoint-initdb.d/init.sql:ro"]
  cache:
    image: redis
    command: redis-server --requirepass redis
  adminer: {image: adminer, ports: ["8080:8080"], depends_on: [shop_db]}
volumes: {uploads: }
"#;

/// A project whose function file has been written.
struct Written {
    dir: TempDir,
    spec: FunctionSpec,
    text: String,
}

impl Written {
    fn new(files: Files<'_>) -> Written {
        let dir = folder(files);
        let path = crate::ensure_function_file(dir.path()).unwrap();
        let spec = function_file::read(&path, false).unwrap().spec;
        Written { dir, spec, text: fs::read_to_string(path).unwrap() }
    }

    fn shop() -> Written {
        let dotenv = (".env", "SHOP_DB_PASSWORD=hunter2\nSPARE=1");
        Written::new(&[("compose.yaml", SHOP), dotenv, ("sql/init.sql", ""), DOCKERFILE])
    }

    fn secret(&self, name: &str) -> Option<String> {
        let value = declared_secret(self.dir.path(), &name_of(self.dir.path()), name)?;
        Some(String::from_utf8(value).unwrap())
    }

    /// Writes a file, and then reads the function file as the next `muster up` does.
    fn change(&mut self, path: &str, text: &str) {
        fs::write(self.dir.path().join(path), text).unwrap();
        let path = crate::ensure_function_file(self.dir.path()).unwrap();
        self.spec = function_file::read(&path, false).unwrap().spec;
        self.text = fs::read_to_string(path).unwrap();
    }

    fn unused(&self) -> String {
        crate::detect::unused(self.dir.path(), &self.spec).join("\n")
    }
}

/// Completes "found …".
fn what(files: Files<'_>, builds: fn(&Path) -> bool) -> Option<String> {
    Some(detect(&Tree::read(folder(files).path()).unwrap(), builds).unwrap()?.what)
}

/// What the first `muster up` says about a project, or why it refuses.
fn said(files: Files<'_>) -> String {
    match detect(&Tree::read(folder(files).path()).unwrap(), |_| true) {
        Ok(found) => found.unwrap().notes.join("\n"),
        Err(refusal) => format!("refused: {refusal}"),
    }
}

#[test]
fn services_become_an_app_with_its_parts() {
    let Written { dir, spec, text } = Written::shop();
    assert_eq!((spec.port, spec.readiness_path.as_deref()), (8000, Some("/up")), "{text}");
    assert_eq!(json!(spec.env), json!({"log.level": "info"}));
    assert_eq!(spec.volumes.iter().map(|volume| &volume.path).collect::<Vec<_>>(), ["/app/uploads"]);
    assert_eq!(spec.release.as_deref(), Some("migrate 'all of it'"));
    let mail = &spec.workers["mail"];
    assert_eq!(mail.command, ["env", "ROLE=mail", "send", "--queue", "mail"]);
    assert_eq!((mail.count, mail.memory_mb), (2, Some(1536)));
    assert!(
        text.contains("dockerfile.target = \"runtime\"") && text.contains("args.VERSION = \"3\""),
        "{text}"
    );

    assert!(text.contains("dockerfile.args_from = \"site\""), "{text}");

    assert_eq!(spec.accessories.keys().collect::<Vec<_>>(), ["cache", "shop_db"]);
    let db = &spec.accessories["shop_db"];
    assert_eq!((db.port, db.volumes[0].path.as_str()), (Some(5432), "/var/lib/postgresql/data"));
    assert_eq!(db.aliases, ["shop.postgres"]);
    assert!(text.contains("dockerfile.context = \"sql\""), "{text}");
    assert_eq!(
        fs::read_to_string(dir.path().join("muster-images/shop_db.Dockerfile")).unwrap(),
        "FROM postgres:17\nCOPY [\"init.sql\",\"/docker-entrypoint-initdb.d/init.sql\"]\n"
    );
}

#[test]
fn a_token_that_only_a_sidecar_has_is_not_for_previews() {
    let text = "services:\n  web: {image: a, ports: [80], environment: [SEARCH_KEY=hunter2]}\n  \
                side: {image: b, expose: [7], environment: [MASTER_KEY=hunter2, TUNNEL_TOKEN=of-production]}";
    let project = Written::new(&[("compose.yaml", text)]);
    let secrets = &project.spec.accessories["side"].secret_env;
    assert!(secrets["MASTER_KEY"].starts_with("compose."), "{secrets:?}");
    assert!(secrets["TUNNEL_TOKEN"].starts_with("imported."), "{secrets:?}");
}

#[test]
fn a_copy_has_its_own_passwords_wherever_they_occur() {
    let shop = Written::shop();
    let of_copy = |copy: &str| {
        let values = passwords_for_copy(shop.dir.path(), &name_of(shop.dir.path()), copy).unwrap();
        move |name: &String| values.get(name).map(|value| String::from_utf8(value.clone()).unwrap())
    };
    let value = of_copy("pr");
    let of_database = &shop.spec.accessories["shop_db"].secret_env["POSTGRES_PASSWORD"];
    let password = value(of_database).unwrap();
    assert_eq!(password.len(), 32);
    assert_ne!(of_copy("staging")(of_database).unwrap(), password);
    let url = value(&shop.spec.secret_env["DATABASE_URL"]);
    assert_eq!(url, Some(format!("postgres://shop:{password}@shop_db:5432/shop")));
    assert_eq!(value(&shop.spec.secret_env["MAPS_TOKEN"]), None);

    for (declared, in_url) in [("postgres", "postgres"), ("p@ss/1", "p%40ss%2F1")] {
        let services = format!(
            "services:\n  web:\n    image: a\n    ports: ['80:80']\n    \
             environment: {{URL: 'postgres://postgres:{in_url}@db/postgres'}}\n  \
             db: {{image: postgres, environment: {{POSTGRES_PASSWORD: '{declared}'}}}}"
        );
        let app = Written::new(&[("compose.yaml", &services)]);
        let values = passwords_for_copy(app.dir.path(), &name_of(app.dir.path()), "pr").unwrap();
        let text = |name: &String| String::from_utf8(values[name].clone()).unwrap();
        let password = text(&app.spec.accessories["db"].secret_env["POSTGRES_PASSWORD"]);
        assert_eq!(text(&app.spec.secret_env["URL"]), format!("postgres://postgres:{password}@db/postgres"));
    }
}

#[test]
fn passwords_stay_out_of_the_file_and_are_read_again() {
    let shop = Written::shop();
    for password in ["hunter2", "token-of", "key-of", "requirepass redis"] {
        assert!(
            !shop.text.contains(password) && !shop.unused().contains(password),
            "{password}\n{}",
            shop.text
        );
    }
    let of_app = &shop.spec.secret_env;
    let cache = &shop.spec.accessories["cache"];
    for (name, prefix, value) in [
        (&of_app["DATABASE_URL"], "compose.", "postgres://shop:hunter2@shop_db:5432/shop"),
        (&of_app["MAPS_TOKEN"], "imported.", "token-of-maps"),
        (&of_app["SECRET_KEY"], "random.", "key-of-cookies"),
        (&shop.spec.accessories["shop_db"].secret_env["POSTGRES_PASSWORD"], "compose.", "hunter2"),
        (&cache.secret_env["ARG_CACHE_REQUIREPASS"], "compose.", "redis"),
    ] {
        assert!(name.starts_with(prefix), "{name}");
        assert_eq!(shop.secret(name).as_deref(), Some(value), "{name}");
    }
    assert_eq!(
        json!(cache.container.args),
        json!(["sh", "-c", "exec redis-server --requirepass \"$ARG_CACHE_REQUIREPASS\""])
    );
    assert_eq!(shop.secret("random.preview.SECRET_KEY"), None);
    assert!(declared_secret(shop.dir.path(), "renamed", &of_app["DATABASE_URL"]).is_some());

    fs::remove_file(shop.dir.path().join(".env")).unwrap();
    assert_eq!(shop.secret(&of_app["DATABASE_URL"]), None);
}

#[test]
fn what_is_not_used_or_was_added_later_is_named() {
    let shop = Written::shop();
    let said = shop.unused();
    for part in
        ["services (adminer)", "(cap_add, stop_signal)", "site.volumes[1]", "shop_db (ports)", ".env: SPARE"]
    {
        assert!(said.contains(part), "{part}\n{said}");
    }
    for part in ["x-shared", "environment", "depends_on", "SHOP_DB_PASSWORD", "differs"] {
        assert!(!said.contains(part), "{part}\n{said}");
    }
    let more = "services: {site: {environment: [NEW=1]}, search: {image: opensearch}}";
    fs::write(shop.dir.path().join("compose.override.yaml"), more).unwrap();
    let said = shop.unused();
    assert!(said.contains("env.NEW (differs") && said.contains("accessories.search (differs"), "{said}");
}

#[test]
fn secret_files_get_a_name_of_their_own_if_a_variable_has_their_path() {
    let text = "services:\n  web: {image: a, secrets: [key]}\n  \
                db: {image: mysql, secrets: [key], environment: [MYSQL_PASSWORD_FILE=/run/secrets/key]}\n\
                secrets: {key: {file: key.txt}}";
    let project = Written::new(&[("compose.yaml", text), ("key.txt", "hunter2\n")]);
    let db = &project.spec.accessories["db"];
    assert_eq!(project.spec.secrets, ["key"]);
    assert_eq!(db.env["MYSQL_PASSWORD_FILE"], format!("/run/secrets/{}", db.secrets[0]));
    for name in ["key", &db.secrets[0]] {
        assert_eq!(project.secret(name).as_deref(), Some("hunter2\n"), "{name}");
    }
}

#[test]
fn only_files_of_the_project_are_copied() {
    let outside = folder(&[("private.pem", "")]);
    let text = format!(
        "services: {{web: {{image: a, user: 1000, volumes: ['{}/private.pem:/a.pem', './a.ini:/a.ini']}}}}",
        outside.path().display()
    );
    let project = Written::new(&[("compose.yaml", &text), ("a.ini", "")]);
    let dockerfile = fs::read_to_string(project.dir.path().join("muster-images/web.Dockerfile")).unwrap();
    assert_eq!(dockerfile, "FROM a\nCOPY [\"a.ini\",\"/a.ini\"]\nUSER 1000\n");
    assert!(project.unused().contains("services.web.volumes[0]"));
}

#[test]
fn the_web_service_is_the_one_that_visitors_reach() {
    let proxied = "{edge: {image: nginx, ports: [80], volumes: ['./a.conf:/etc/nginx/conf.d/a.conf']}, shop: {build: .}}";
    for (services, configuration, web) in [
        ("{db: {image: mysql, ports: [3306]}, wiki: {image: wiki}}", "", "wiki"),
        ("{adminer: {image: adminer, ports: [1]}, wiki: {image: wiki, ports: [2]}}", "", "wiki"),
        ("{api: {build: ., ports: [1]}, shop: {build: ., ports: [2], depends_on: [api]}}", "", "shop"),
        ("{grafana: {image: grafana, ports: [1]}, shop: {build: ., ports: [2]}}", "", "shop"),
        (
            "{a: {build: ., ports: [1]}, b: {build: ., ports: [2], command: celery flower, depends_on: [a]}}",
            "",
            "a",
        ),
        (
            "{a: {build: ., ports: [1]}, b: {build: ., ports: [2], command: 'up minio:9000', depends_on: [a]}}",
            "",
            "b",
        ),
        ("{a: {build: ., command: work}, b: {build: .}}", "", "b"),
        (proxied, "proxy_pass http://shop:3000;", "shop"),
        (proxied, "fastcgi_pass shop:9000;", "edge"),
        (proxied, "auth_basic on; proxy_pass http://shop:3000;", "edge"),
    ] {
        let text = format!("services: {services}");
        let found = what(&[("compose.yaml", &text), ("a.conf", configuration), DOCKERFILE], |_| true);
        let alone = what(&[("compose.yaml", &text), ("a.conf", configuration)], |_| true);
        assert_eq!(found.or(alone), Some(format!("the web service `{web}` in compose.yaml")), "{services}");
    }
}

#[test]
fn an_accessory_gets_the_port_that_its_clients_use() {
    for (variables, port) in [
        ("[]", 8025),
        ("['URL=smtp://mail:1025']", 1025),
        ("[SMTP_HOST=mail, SMTP_PORT=25]", 25),
        ("['URL=amqp://a:b@mail/']", 5672),
    ] {
        let text = format!(
            "services: {{web: {{image: a, environment: {variables}}}, mail: {{image: b, expose: [8025]}}}}"
        );
        assert_eq!(
            Written::new(&[("compose.yaml", &text)]).spec.accessories["mail"].port,
            Some(port),
            "{variables}"
        );
    }
}

#[test]
fn a_file_for_development_leaves_the_project_to_its_sources() {
    let built = "services: {web: {build: .}, db: {image: postgres}}";
    for (text, is_used) in [
        (built, true),
        ("services: {db: {image: postgres, ports: [5432], environment: ['A=${NEVER_SET:?}']}}", false),
        ("services: {login: {image: keycloak, ports: [8080]}}", false),
        ("services: {web: {image: python, volumes: ['.:/app']}}", false),
        ("services: {", false),
    ] {
        let files = [("compose.yaml", text), ("Procfile", "web: a"), DOCKERFILE];
        assert_eq!(what(&files, |_| true).is_some(), is_used, "{text}");
        assert_eq!(what(&files, |_| false), None, "{text}");
    }
}

#[test]
fn nothing_is_written_without_a_required_variable() {
    let dir = folder(&[(
        "compose.yaml",
        "services: {web: {image: a, env_file: a.env, environment: ['A=${NEVER_SET:?}']}}",
    )]);
    let mistake = crate::ensure_function_file(dir.path()).unwrap_err().to_string();
    assert!(mistake.contains("NEVER_SET") && mistake.contains("a.env"), "{mistake}");
    assert!(!dir.path().join("function.toml").exists());
}

#[test]
fn a_secret_is_told_by_any_word_of_its_name_or_by_its_form() {
    for (name, value, is_secret) in [
        ("API_KEY_MAPS", "sk-abc", true),
        ("TOKEN_OF_BOT", "12:abc", true),
        ("ADMIN", "ada:$$2b$$12$$abc.def/ghi", true),
        ("ADMIN", "pbkdf2_sha256$$600$$abc$$def", true),
        ("HOST_AUTH_METHOD", "trust", false),
        ("TOKEN_LIFE", "30m", false),
        ("AUTH_URL", "https://login.test", false),
        ("KEYBOARD_LAYOUT", "de", false),
    ] {
        let text = format!(
            "services: {{web: {{build: {{args: ['{name}={value}']}}, environment: ['{name}={value}']}}}}"
        );
        let project = Written::new(&[("compose.yaml", &text), DOCKERFILE]);
        assert_eq!(project.spec.secret_env.contains_key(name), is_secret, "{}", project.text);
        assert_eq!(project.text.contains(&value.replace("$$", "$")), !is_secret, "{}", project.text);
    }
}

#[test]
fn the_variables_of_a_worker_stay_its_own() {
    let text = "services:\n  web: {build: ., ports: [80], environment: [A=1]}\n  \
                mail: {build: ., command: send, environment: [A=1, ROLE=mail, TOKEN=of-mail]}";
    let project = Written::new(&[("compose.yaml", text), DOCKERFILE]);
    let spec = &project.spec;
    assert_eq!(json!(spec.env), json!({"A": "1"}));
    assert_eq!(spec.secret_env.keys().collect::<Vec<_>>(), ["ARG_MAIL_TOKEN"]);
    assert_eq!(project.secret(&spec.secret_env["ARG_MAIL_TOKEN"]).as_deref(), Some("of-mail"));
    assert!(spec.workers["mail"].command[2].ends_with(" TOKEN=\"$ARG_MAIL_TOKEN\" send"), "{}", project.text);

    let dockerfile = ("Dockerfile", "FROM a\nENTRYPOINT [\"shop\"]");
    let refusal = said(&[("compose.yaml", text), dockerfile]);
    assert!(refusal.starts_with("refused") && refusal.contains("in ROLE, TOKEN,"), "{refusal}");
    let same = text.replace(", ROLE=mail, TOKEN=of-mail", "");
    assert!(!said(&[("compose.yaml", &same), dockerfile]).contains("refused"));
}

#[test]
fn a_condition_is_met_or_named() {
    for (other, condition, part, is_said) in [
        ("{image: b, command: up}", "completed_successfully", "refused", true),
        ("{image: a, command: up}", "completed_successfully", "refused", false),
        ("{image: postgres, healthcheck: {test: pg_isready}}", "healthy", "check does not run", true),
        ("{image: postgres, healthcheck: {test: pg_isready}}", "started", "check does not run", false),
        ("{image: b, healthcheck: {test: 'curl localhost/up'}}", "healthy", "check does not run", false),
    ] {
        let text = format!(
            "services: {{web: {{image: a, ports: [80], depends_on: {{other: {{condition: service_{condition}}}}}}}, other: {other}}}"
        );
        assert_eq!(said(&[("compose.yaml", &text)]).contains(part), is_said, "{text}");
    }
}

#[test]
fn a_release_has_the_entrypoint_of_its_stage() {
    let stages = "FROM a AS base\nENTRYPOINT [\"shop\"]\nfrom base as app\nFROM a\nENTRYPOINT [\"other\"]";
    let continued = "FROM a\r\nENTRYPOINT [\"old\"]\r\nentrypoint [\"tini\", \\\r\n# why\r\n \"shop\"]\r\n";
    for (build, dockerfile, release) in [
        (".", "FROM a", "sync"),
        (".", "FROM a\nENTRYPOINT [\"\"]", "sync"),
        (".", "FROM a\nENTRYPOINT [\"shop\"]\nFROM --platform=linux/amd64 node:22", "sync"),
        (".", continued, "tini shop sync"),
        (".", stages, "other sync"),
        ("{target: app}", stages, "shop sync"),
    ] {
        let text = format!(
            "services:\n  web: {{build: {build}, ports: [80], depends_on: {{schema: {{condition: service_completed_successfully}}}}}}\n  \
             schema: {{build: {build}, command: sync}}"
        );
        let files = [("compose.yaml", text.as_str()), ("Dockerfile", dockerfile)];
        assert_eq!(Written::new(&files).spec.release.as_deref(), Some(release), "{dockerfile}");
    }
}

#[test]
fn a_release_has_its_entrypoint_or_a_warning() {
    for (image, entrypoint, release, is_warned) in [
        ("image: a", "", "sync", true),
        ("image: a", ", entrypoint: tool", "tool sync", false),
        ("image: a", ", entrypoint: []", "sync", false),
        ("build: .", "", "shop sync", false),
    ] {
        let text = format!(
            "services:\n  web: {{{image}, ports: [80], depends_on: {{schema: {{condition: service_completed_successfully}}}}}}\n  \
             schema: {{{image}, command: sync{entrypoint}}}"
        );
        let files = [("compose.yaml", text.as_str()), ("Dockerfile", "FROM a\nENTRYPOINT [\"shop\"]")];
        assert_eq!(Written::new(&files).spec.release.as_deref(), Some(release), "{text}");
        assert_eq!(said(&files).contains("without its image's ENTRYPOINT"), is_warned, "{text}");
    }
}

#[test]
fn shared_memory_fits_or_its_memory_limit_is_named() {
    for (service, fits) in [
        ("image: postgres, shm_size: 256m", true),
        ("image: postgres, shm_size: 1gb", false),
        ("image: postgres, shm_size: 1gb, mem_limit: 2048m", true),
        // A worker has the memory of its app, unless it has a limit of its own.
        ("image: a, command: work, shm_size: 1gb", true),
        ("image: a, command: work, shm_size: 1gb, mem_limit: 512m", false),
    ] {
        let text =
            format!("services: {{web: {{image: a, ports: [80], mem_limit: 2g}}, other: {{{service}}}}}");
        let files = [("compose.yaml", text.as_str())];
        let notes = said(&files);
        assert_eq!(notes.contains("only 256 MiB in /dev/shm"), !fits, "{service}\n{notes}");
        assert_eq!(notes.contains("`mem_limit: 2048m`"), !fits, "{service}\n{notes}");
        assert_eq!(Written::new(&files).unused().contains("shm_size"), !fits, "{service}");
    }
}

#[test]
fn another_stop_signal_gets_a_warning() {
    for (service, is_warned) in [
        ("image: a, command: work, stop_signal: SIGINT", true),
        ("image: postgres, stop_signal: QUIT", true),
        ("image: a, command: work, stop_signal: SIGTERM", false),
        ("image: a, command: work", false),
    ] {
        let text = format!("services: {{web: {{image: a, ports: [80]}}, other: {{{service}}}}}");
        let notes = said(&[("compose.yaml", text.as_str())]);
        assert_eq!(notes.contains("`other` is stopped with SIGTERM"), is_warned, "{service}\n{notes}");
    }
}

#[test]
fn a_mounted_directory_has_data_unless_it_has_sources_or_settings() {
    for (mount, file, is_data) in [
        ("./a:/var/lib/postgresql/data", "a/postgresql.conf", true),
        ("./a:/pg", "a/18/PG_VERSION", true),
        ("./a:/app/files", "a/cat.png", true),
        ("./a:/app/uploads", "a/sent.js", true),
        ("./a:/data", "a/settings.yml", true),
        ("./a:/app/files:ro", "a/cat.png", false),
        ("./a:/app/src", "a/pages/Home.tsx", false),
        ("./a:/etc/shop", "a/rules.json", false),
    ] {
        let text = format!("services: {{web: {{image: a, volumes: ['{mount}']}}}}");
        let files = [("compose.yaml", text.as_str()), (file, "")];
        let project = Written::new(&files);
        assert_eq!(project.spec.volumes.len(), usize::from(is_data), "{mount}");
        assert_eq!(project.text.contains("dockerfile"), !is_data, "{mount}");
        assert_eq!(said(&files).contains("muster volume import"), is_data, "{mount}");
    }
}

#[test]
fn local_data_stays_out_of_a_build() {
    let text = "services:\n  web: {build: ., volumes: ['./up:/app/static/up', './new:/new', './src:/app/src']}\n  \
                db: {image: postgres, volumes: ['./pg:/var/lib/postgresql/data']}";
    let local = [("up/cat.png", ""), ("new/.gitkeep", ""), ("src/a.sh", ""), ("pg/PG_VERSION", "")];
    let files = [&local[..], &[("compose.yaml", text), DOCKERFILE, (".dockerignore", "up/")]].concat();
    let project = Written::new(&files);
    assert_eq!(project.spec.volumes.len(), 2, "{}", project.text);
    assert_eq!(fs::read_to_string(project.dir.path().join(".dockerignore")).unwrap(), "up/\npg/*\n");
    let notes = said(&files);
    assert!(notes.contains("-db/var-lib-postgresql-data ") && !notes.contains("`/new`"), "{notes}");
}

#[test]
fn a_mounted_file_that_docker_ignores_gets_a_warning() {
    let text = "services:\n  web: {image: a, ports: [80]}\n  db: {image: mysql, volumes: \
                ['./sql:/docker-entrypoint-initdb.d', './my.cnf:/etc/my.cnf', './sql/live:/var/lib/mysql']}";
    let local = [("sql/init.sql", ""), ("sql/live/ibdata1", ""), ("my.cnf", "")];
    for (rules, missing) in [
        ("**/*.sql", Some("sql/init.sql")),
        ("./sql/", Some("sql/init.sql")),
        ("**\n!sql", Some("my.cnf")),
        ("**\n!sql\n!*.cnf", None),
        ("**/*.sql\n!sql/init.sql", None),
        ("*.sql\n\n# my.cnf", None),
        ("sql/live/*", None),
    ] {
        let notes = said(&[&local[..], &[("compose.yaml", text), (".dockerignore", rules)]].concat());
        assert_eq!(notes.contains("`db` does not get the mounted"), missing.is_some(), "{rules}\n{notes}");
        assert!(missing.is_none_or(|path| notes.contains(&format!(": !{path}"))), "{rules}\n{notes}");
    }
}

#[test]
fn the_default_site_of_nginx_gets_a_warning_unless_it_is_replaced() {
    for (mount, file, is_warned) in [
        ("./a:/etc/nginx/conf.d", "a/site.conf", true),
        ("./a:/etc/nginx/conf.d/:ro", "a/site.conf", true),
        ("./a:/etc/nginx/conf.d", "a/default.conf", false),
        ("./a/site.conf:/etc/nginx/conf.d/site.conf", "a/site.conf", false),
    ] {
        let text = format!("services: {{web: {{image: nginx, ports: [80], volumes: ['{mount}']}}}}");
        let notes = said(&[("compose.yaml", text.as_str()), (file, "")]);
        assert_eq!(notes.contains("create an empty a/default.conf"), is_warned, "{mount}\n{notes}");
    }
}

#[test]
fn writes_beside_the_sources_are_kept_or_named() {
    let code = "app = Flask(__name__)\ndb = sqlite3.connect('store/shop.db')";
    for (volumes, paths, is_warned) in [
        ("'.:/app'", &["/app/store"][..], true),
        ("'db:/app/store'", &["/app/store"][..], false),
        (
            "'db:/app/store', 'logs:/app/logs', 'deps:/app/node_modules'",
            &["/app/store", "/app/logs"][..],
            false,
        ),
    ] {
        let text = format!("services: {{web: {{build: ., volumes: [{volumes}]}}}}");
        let dockerfile = ("Dockerfile", "FROM a\nWORKDIR /app\nCOPY *.py ./");
        let dir =
            folder(&[("compose.yaml", &text), dockerfile, ("requirements.txt", "flask"), ("app.py", code)]);
        let found = detect(&Tree::read(dir.path()).unwrap(), |_| true).unwrap().unwrap();
        assert_eq!(found.volumes.iter().map(|volume| volume.path.as_str()).collect::<Vec<_>>(), paths);
        assert_eq!(found.notes.join("\n").contains("with each instance"), is_warned, "{:?}", found.notes);
    }
}

#[test]
fn the_function_file_follows_the_compose_file_until_it_is_edited() {
    let services =
        "name: shop\nservices: {web: {image: a, environment: ['A=${A_OF_TEST:-0}'], volumes: ['a:/a/data']}}";
    let mut project = Written::new(&[("compose.yaml", services), (".env", "A_OF_TEST=1")]);
    let first = project.spec.clone();
    assert!(project.text.contains("\nname = \"shop\"\n") && project.unused().is_empty(), "{}", project.text);

    project.change(".env", "A_OF_TEST=2");
    assert_eq!(project.spec.env["A"], "2");
    project.change("compose.yaml", &services.replace("shop", "other").replace("a:/a/", "b:/b/"));
    assert!(project.text.contains("\nname = \"shop\"\n"), "{}", project.text);
    assert_eq!(project.spec.annotations, first.annotations);
    assert_eq!(project.spec.volumes[0], first.volumes[0]);
    assert_eq!(project.spec.volumes[1].path, "/b/data");

    // Another checkout.
    fs::remove_file(project.dir.path().join(".env")).unwrap();
    project.change("function.toml", &project.text.replace('\n', "\r\n"));
    assert_eq!(project.spec.env["A"], "2");
    project.change(".env", "");
    assert_eq!(project.spec.env["A"], "2");
    project.change("function.toml", &(project.text.clone() + "[environments.staging]\n"));
    project.change(
        "function.toml",
        &project.text.replace("concurrency = ", "shared_env = ['A']\nconcurrency = "),
    );
    project.change("compose.yaml", &services.replace("['A=", "['NEW=${NEVER_SET}', 'A="));
    project.change(".env", "A_OF_TEST=3");
    assert_eq!(project.spec.env["A"], "3");
    assert!(project.text.ends_with("\n[environments.staging]\n"), "{}", project.text);
    assert!(project.text.contains("\nshared_env = [\"A\"]\n"), "{}", project.text);

    project.change("function.toml", &project.text.replace("concurrency = 16", "concurrency = 4"));
    assert!(!project.unused().contains("differs"));
    project.change(".env", "A_OF_TEST=4");
    assert_eq!(project.spec.env["A"], "3");
    assert!(project.unused().contains("env.A (differs"));
}

#[test]
fn data_follows_the_name_of_its_volume() {
    let file = |mounts: &str| format!("services: {{web: {{image: a, volumes: [{mounts}]}}}}");
    let places = |project: &Written| {
        let all: Vec<_> = project.spec.volumes.iter().map(|it| format!("{}:{}", it.name, it.path)).collect();
        all.join(" ")
    };
    let mut project = Written::new(&[("compose.yaml", &file("'open:/b/data', 'own:/a/data', /c/data"))]);
    assert_eq!(places(&project), "open:/b/data own:/a/data c-data:/c/data");
    project.change("compose.yaml", &file("'own:/b/data', 'open:/a/data'"));
    assert_eq!(places(&project), "open:/a/data own:/b/data c-data:/c/data");
    project.change("compose.yaml", &file("'own:/b/data', 'open:/moved'"));
    assert_eq!(places(&project), "open:/moved own:/b/data c-data:/c/data");
}

#[test]
fn a_service_with_data_is_not_renamed() {
    let text =
        "services: {web: {image: a}, db: {image: postgres, volumes: ['pg:/pg']}, cache: {image: redis}}";
    let mut project = Written::new(&[("compose.yaml", text)]);
    project.change("compose.yaml", &text.replace("cache:", "queue:"));
    assert!(project.spec.accessories.contains_key("queue"));
    fs::write(project.dir.path().join("compose.yaml"), text.replace("db:", "postgres:")).unwrap();
    let refusal = crate::ensure_function_file(project.dir.path()).unwrap_err().to_string();
    assert!(refusal.contains("the service `db` by"), "{refusal}");
}

#[test]
fn a_config_with_a_password_is_not_dropped() {
    for (content, is_refused) in [("requirepass ${DB_PASSWORD}", true), ("appendonly yes", false)] {
        let text = format!(
            "services: {{web: {{image: a}}, cache: {{image: redis, configs: [c]}}}}\nconfigs: {{c: {{content: '{content}'}}}}"
        );
        let notes = said(&[("compose.yaml", &text), (".env", "DB_PASSWORD=hunter2")]);
        assert_eq!(notes.starts_with("refused"), is_refused, "{notes}");
    }
}

#[test]
fn a_container_that_only_holds_volumes_does_not_run() {
    let text = "services: {web: {image: a}, data: {image: postgres, command: 'true'}, db: {image: postgres, command: postgres}}";
    assert_eq!(Written::new(&[("compose.yaml", text)]).spec.accessories.keys().collect::<Vec<_>>(), ["db"]);
}

#[test]
fn a_password_that_is_not_set_is_refused() {
    let services = "services: {web: {image: a, ports: ['80:80'], environment: ['A=${ADMIN_PASSWORD}', 'B=${API_TOKEN}', 'C=${TITLE}']}}";
    let refusal = said(&[("compose.yaml", services)]);
    assert!(
        refusal.starts_with("refused") && refusal.contains("ADMIN_PASSWORD") && refusal.contains("API_TOKEN"),
        "{refusal}"
    );
    let notes = said(&[("compose.yaml", services), (".env", "ADMIN_PASSWORD=hunter2\nAPI_TOKEN=")]);
    assert!(!notes.starts_with("refused") && notes.contains("TITLE"), "{notes}");
}
