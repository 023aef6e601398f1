use std::fs;

use muster_api::{FunctionSpec, Publish, Restart};
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::function_file::{self, FunctionFile};
use crate::tests::folder;

type Files<'a> = &'a [(&'a str, &'a str)];

const DOCKERFILE: (&str, &str) = ("Dockerfile", "FROM a");
const SHOP: &str = r#"
name: shop
x-shared: &shared
  DATABASE_URL: postgres://shop:${SHOP_DB_PASSWORD}@shop_db:5432/shop
  MAPS_TOKEN: token-of-maps
  SECRET_KEY: key-of-cookies
  log.level: info
services:
  site:
    build: {context: ., target: runtime, args: {VERSION: 3, NPM_TOKEN: token-of-npm}}
    ports: ["80:8000"]
    restart: unless-stopped
    environment: {<<: *shared, PORT: 8000}
    volumes: ["uploads:/app/uploads"]
    healthcheck: {test: "curl -f http://localhost:8000/up || exit 1"}
    depends_on: {shop_db: {condition: service_healthy}, prepare: {condition: service_completed_successfully}}
    stop_signal: SIGINT
    logging: {driver: local}
  mail:
    build: {context: ., target: runtime, args: {VERSION: 3, NPM_TOKEN: token-of-npm}}
    entrypoint: [tini, --]
    command: send --queue mail
    user: "1000:1000"
    environment: {<<: *shared, ROLE: mail}
    deploy: {replicas: 2, resources: {limits: {memory: 1.5G}}}
  prepare:
    image: flyway
    command: [migrate, all of it]
    depends_on: [shop_db]
  shop_db:
    image: postgres:17
    container_name: Shop.Postgres
    ports: ["5432:5432"]
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: "${SHOP_DB_PASSWORD}"}
    volumes: ["./pgdata:/var/lib/postgresql/data", "./sql/init.sql:/docker-entrypoint-initdb.d/init.sql:ro"]
  cache:
    image: redis
    command: redis-server --requirepass redis
  adminer: {image: adminer, ports: ["127.0.0.1:8080:8080"], depends_on: [shop_db]}
volumes: {uploads: }
"#;

/// A project as `muster up` reads it.
struct Read {
    dir: TempDir,
    file: FunctionFile,
}

impl Read {
    fn new(files: Files<'_>) -> Read {
        let dir = folder(files);
        Read { file: read(dir.path()).unwrap(), dir }
    }

    fn of(services: &str) -> Read {
        let text = format!("services: {services}");
        let files = [("compose.yaml", text.as_str()), DOCKERFILE];
        Read::new(if services.contains("build") { &files } else { &files[..1] })
    }

    fn shop() -> Read {
        Read::new(&[
            ("compose.yaml", SHOP),
            (".env", "SHOP_DB_PASSWORD=hunter2"),
            ("sql/init.sql", ""),
            DOCKERFILE,
        ])
    }

    fn composed(&self) -> &Composed {
        self.file.composed.as_ref().unwrap()
    }

    fn secret(&self, name: &str) -> &str {
        str::from_utf8(&self.composed().secrets[name]).unwrap()
    }

    fn notes(&self) -> String {
        self.composed().notes.join("\n")
    }

    fn own_text(&self) -> String {
        fs::read_to_string(self.dir.path().join("function.toml")).unwrap()
    }

    fn change(&mut self, path: &str, text: &str) -> &FunctionSpec {
        fs::write(self.dir.path().join(path), text).unwrap();
        self.file = read(self.dir.path()).unwrap();
        &self.file.spec
    }
}

fn read(dir: &Path) -> Result<FunctionFile, Failure> {
    function_file::read(&crate::ensure_function_file(dir)?, false)
}

/// Empty if the project is accepted.
fn refusal(files: Files<'_>) -> String {
    let dir = folder(files);
    let refusal = read(dir.path()).err().map(|why| why.to_string());
    assert_eq!(dir.path().join("function.toml").exists(), refusal.is_none());
    refusal.unwrap_or_default()
}

#[test]
fn every_service_stays_what_it_is() {
    let shop = Read::shop();
    let spec = &shop.file.spec;
    assert_eq!(
        (shop.file.name.as_str(), spec.port, spec.scaling.min, spec.scaling.max),
        ("shop", 8000, 1, 1)
    );
    assert_eq!(json!(spec.env), json!({"log.level": "info", "PORT": "8000"}));
    assert_eq!(
        json!(spec.health_command),
        json!(["/bin/sh", "-c", "curl -f http://localhost:8000/up || exit 1"])
    );
    assert_eq!(
        json!(spec.stack),
        json!({"aliases": ["site"], "after": ["prepare", "shop_db"], "restart": "always"})
    );
    assert_eq!((spec.container.stop_signal.as_deref(), spec.container.memory_grows), (Some("SIGINT"), true));
    assert_eq!(
        spec.accessories.keys().collect::<Vec<_>>(),
        ["adminer", "cache", "mail", "prepare", "shop_db"]
    );

    let mail = &spec.accessories["mail"];
    assert_eq!(
        json!(mail.container),
        json!({
            "entrypoint": ["tini", "--"], "args": ["send", "--queue", "mail"], "working_dir": null, "user": "1000:1000",
        })
    );
    assert_eq!(
        (mail.port, mail.memory_mb, mail.scaling.min, mail.env["ROLE"].as_str()),
        (Some(0), 1536, 2, "mail")
    );
    assert_eq!(mail.image, spec.image);
    assert_eq!(spec.accessories["prepare"].stack.as_ref().unwrap().restart, Restart::No);
    assert_eq!(spec.accessories["adminer"].publish, Some(Publish::Private));

    let db = &spec.accessories["shop_db"];
    assert_eq!(
        (db.port, db.publish, db.volumes[0].path.as_str()),
        (Some(5432), None, "/var/lib/postgresql/data")
    );
    assert_eq!(db.aliases, ["shop.postgres"]);
    assert_eq!(json!(db.container.mounts), json!({"/docker-entrypoint-initdb.d/init.sql": "sql/init.sql"}));
    let notes = shop.notes();
    assert!(notes.contains("muster tunnel shop-shop_db 5432") && notes.contains("site (logging)"), "{notes}");
}

#[test]
fn passwords_are_in_no_spec_and_follow_the_files() {
    let mut shop = Read::shop();
    let spec = shop.file.spec.clone();
    let shown = format!("{} {} {}", json!(spec), shop.own_text(), shop.notes());
    for password in ["hunter2", "token-of", "key-of", "\"redis\"]"] {
        assert!(!shown.contains(password), "{password}\n{shown}");
    }
    let of_database = &spec.accessories["shop_db"].secret_env["POSTGRES_PASSWORD"];
    let cache = &spec.accessories["cache"];
    for (name, prefix, value) in [
        (&spec.secret_env["DATABASE_URL"], "compose.", "postgres://shop:hunter2@shop_db:5432/shop"),
        (&spec.secret_env["MAPS_TOKEN"], "imported.", "token-of-maps"),
        (&spec.secret_env["SECRET_KEY"], "random.", "key-of-cookies"),
        (of_database, "compose.", "hunter2"),
        (&cache.secret_env["ARG_CACHE_REQUIREPASS"], "compose.", "redis"),
    ] {
        assert!(name.starts_with(prefix), "{name}");
        assert_eq!(shop.secret(name), value);
    }
    assert_eq!(spec.accessories["mail"].secret_env["SECRET_KEY"], spec.secret_env["SECRET_KEY"]);
    assert_eq!(
        json!(cache.container.args),
        json!(["redis-server", "--requirepass", "$(ARG_CACHE_REQUIREPASS)"])
    );

    shop.change(".env", "SHOP_DB_PASSWORD=another");
    assert_eq!(shop.secret(of_database), "another");
}

#[test]
fn a_token_that_only_a_sidecar_has_is_not_for_previews() {
    let project = Read::of(
        "{web: {image: a, ports: [80], environment: [SEARCH_KEY=hunter2]}, \
          side: {image: b, expose: [7], environment: [MASTER_KEY=hunter2, TUNNEL_TOKEN=of-production]}}",
    );
    let secrets = &project.file.spec.accessories["side"].secret_env;
    assert!(secrets["MASTER_KEY"].starts_with("compose."), "{secrets:?}");
    assert!(secrets["TUNNEL_TOKEN"].starts_with("imported."), "{secrets:?}");
}

#[test]
fn a_copy_has_its_own_passwords_wherever_they_occur() {
    for (declared, in_url) in [("hunter2", "hunter2"), ("postgres", "postgres"), ("p@ss/1", "p%40ss%2F1")] {
        let project = Read::of(&format!(
            "{{web: {{image: a, ports: [80], environment: {{URL: 'postgres://postgres:{in_url}@db/postgres', MAPS_TOKEN: maps}}}}, \
               db: {{image: postgres, environment: {{POSTGRES_PASSWORD: '{declared}'}}}}}}"
        ));
        let spec = &project.file.spec;
        let value = |copy, name: &String| {
            String::from_utf8(project.composed().passwords_for_copy(copy).remove(name)?).ok()
        };
        let of_database = &spec.accessories["db"].secret_env["POSTGRES_PASSWORD"];
        let password = value("pr", of_database).unwrap();
        assert_eq!(password.len(), 32);
        assert_ne!(value("staging", of_database).unwrap(), password);
        assert_eq!(
            value("pr", &spec.secret_env["URL"]),
            Some(format!("postgres://postgres:{password}@db/postgres"))
        );
        assert_eq!(value("pr", &spec.secret_env["MAPS_TOKEN"]), None);
    }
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
        let project = Read::of(&format!(
            "{{web: {{build: {{args: ['{name}={value}']}}, environment: ['{name}={value}']}}}}"
        ));
        assert_eq!(project.file.spec.secret_env.contains_key(name), is_secret, "{name}");
        assert_eq!(project.file.dockerfile.unwrap().args.contains_key(name), !is_secret, "{name}");
    }
}

#[test]
fn secrets_and_configs_are_mounted_where_the_service_expects_them() {
    let text = "services: {web: {image: a, secrets: [key], configs: [{source: c, target: /etc/c}]}}\n\
                secrets: {key: {file: key.txt}}\nconfigs: {c: {content: 'appendonly yes'}}";
    let project = Read::new(&[("compose.yaml", text), ("key.txt", "hunter2\n")]);
    let spec = &project.file.spec;
    assert_eq!(spec.container.mounts["/run/secrets/key"], format!("/run/secrets/{}", spec.secrets[0]));
    assert_eq!(project.secret(&spec.secrets[0]), "hunter2\n");
    assert_eq!(project.composed().contents[&spec.container.mounts["/etc/c"]], "appendonly yes");
}

#[test]
fn the_service_that_visitors_reach_has_the_name_of_the_project() {
    for (services, app) in [
        ("{db: {image: mysql, ports: [3306]}, wiki: {image: wiki}}", "wiki"),
        ("{adminer: {image: adminer, ports: [1]}, wiki: {image: wiki, ports: [2]}}", "wiki"),
        ("{api: {build: ., ports: [1]}, shop: {build: ., ports: [2], depends_on: [api]}}", "shop"),
        ("{grafana: {image: grafana, ports: [1]}, shop: {build: ., ports: [2]}}", "shop"),
        (
            "{a: {build: ., ports: [1]}, b: {build: ., ports: [2], command: celery flower, depends_on: [a]}}",
            "a",
        ),
        ("{a: {build: ., command: work}, b: {build: .}}", "b"),
        ("{edge: {image: nginx, ports: [80]}, shop: {build: .}}", "edge"),
    ] {
        assert_eq!(Read::of(services).composed().app, app, "{services}");
    }
}

#[test]
fn each_published_http_port_gets_a_host_name() {
    let project = Read::of(
        "{web: {image: a, ports: [9000, 80, 5432]}, api: {image: b, ports: [81]}, queue: {image: rabbitmq, ports: [15672]}}",
    );
    let accessories = project.file.spec.accessories.iter();
    let published: Vec<_> =
        accessories.filter(|(_, it)| it.publish == Some(Publish::AsApp)).map(|(key, _)| key).collect();
    assert_eq!(project.file.spec.port, 80);
    assert_eq!(published, ["api", "web-9000"]);
}

#[test]
fn a_file_for_development_leaves_the_project_to_its_sources() {
    for (text, is_used) in [
        ("services: {web: {build: .}, db: {image: postgres}}", true),
        ("services: {db: {image: postgres, ports: [5432], environment: ['A=${NEVER_SET:?}']}}", false),
        ("services: {login: {image: keycloak, ports: [8080]}}", false),
        ("services: {web: {image: python, volumes: ['.:/app']}}", false),
        ("services: {", false),
    ] {
        let dir = folder(&[("compose.yaml", text), ("Procfile", "web: a"), DOCKERFILE]);
        let tree = Tree::read(dir.path()).unwrap();
        assert_eq!(is_deployed(&tree, |_| true).unwrap(), is_used, "{text}");
        assert_eq!(
            is_deployed(&tree, |_| false).unwrap(),
            is_used,
            "a build that fails drops no service: {text}"
        );
    }
}

#[test]
fn what_cannot_be_kept_is_refused_by_name() {
    let guard = "labels: ['traefik.http.routers.a.middlewares=login', 'traefik.http.middlewares.login.basicauth.users=a:b']";
    let harmless =
        "labels: ['traefik.http.routers.a.middlewares=zip', 'traefik.http.middlewares.zip.compress=true']";
    for (keys, named) in [
        ("environment: ['A=${NEVER_SET:?}']", "NEVER_SET"),
        ("env_file: a.env", "a.env"),
        ("environment: ['A=${ADMIN_PASSWORD}']", "ADMIN_PASSWORD"),
        ("environment: ['A=${TITLE}', 'B=${ADMIN_PASSWORD-}']", ""),
        (guard, "traefik.http.routers.a.middlewares"),
        (harmless, ""),
        ("labels: {caddy.basicauth: /admin}", "caddy.basicauth"),
        ("volumes: ['/var/run/docker.sock:/s']", "Docker's socket"),
        ("volumes: ['remote:/data']", "`driver`"),
        ("volumes: ['./gone.conf:/etc/a.conf']", "gone.conf"),
        ("volumes: ['/etc/hosts:/a:ro']", "outside of the project"),
        ("volumes: ['/etc/localtime:/etc/localtime:ro']", ""),
        ("volumes: ['unset:/data', 'unset:/data']", ""),
        ("privileged: true", "privileged"),
        ("privileged: false, cap_add: [CHOWN], tty: true", ""),
        ("cap_add: [NET_ADMIN]", "NET_ADMIN"),
        ("network_mode: host", "network_mode"),
        ("ports: ['53:53/udp']", "UDP"),
        ("depends_on: [debug]", "`debug`"),
    ] {
        let text = format!(
            "services: {{web: {{image: a, {keys}}}, debug: {{image: b, profiles: [x], privileged: true}}}}\n\
             volumes: {{remote: {{driver_opts: {{type: nfs}}}}, unset: {{driver_opts: {{type: ''}}}}}}"
        );
        let said = refusal(&[("compose.yaml", &text)]);
        assert!(said.contains(named) && said.is_empty() == named.is_empty(), "{keys}\n{said}");
    }
}

#[test]
fn aliases_that_expand_too_far_are_refused() {
    let file = |levels: usize| {
        let mut text = "services: {web: {image: a}}\nx-0: &a0 [some, words]\n".to_owned();
        for level in 1..levels {
            text += &format!("x-{level}: &a{level} [{}]\n", vec![format!("*a{}", level - 1); 9].join(", "));
        }
        text
    };
    assert_eq!(refusal(&[("compose.yaml", &file(3))]), "");
    assert!(refusal(&[("compose.yaml", &file(12))]).contains("aliases expanded"));
    let long = file(4).replace("words", &"a".repeat(30_000));
    assert!(refusal(&[("compose.yaml", &long)]).contains("16 MiB"));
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
        let project = Read::new(&[("compose.yaml", &text), (file, "")]);
        assert_eq!(project.file.spec.volumes.len(), usize::from(is_data), "{mount}");
        assert_eq!(project.file.spec.container.mounts.len(), usize::from(!is_data), "{mount}");
        assert_eq!(project.notes().contains("muster volume import"), is_data, "{mount}");
    }
}

#[test]
fn local_data_stays_out_of_a_build() {
    let text = "services:\n  web: {build: ., volumes: ['./up:/app/static/up', './new:/new', './src:/app/src']}\n  \
                db: {image: postgres, volumes: ['./pg:/var/lib/postgresql/data']}";
    let local = [("up/cat.png", ""), ("new/.gitkeep", ""), ("src/a.sh", ""), ("pg/PG_VERSION", "")];
    let project =
        Read::new(&[&local[..], &[("compose.yaml", text), DOCKERFILE, (".dockerignore", "up/")]].concat());
    project.composed().prepare(project.dir.path()).unwrap();
    assert_eq!(project.file.spec.volumes.len(), 2);
    assert_eq!(fs::read_to_string(project.dir.path().join(".dockerignore")).unwrap(), "up/\npg/*\n");
}

#[test]
fn services_that_share_a_volume_name_one_owner() {
    let project = Read::of(
        "{edge: {image: nginx, ports: [80], volumes: ['media:/srv:ro']}, web: {image: a, volumes: ['media:/media', 'own:/own']}, \
          db: {image: postgres, volumes: ['pg:/pg', 'dumps:/dumps:ro']}}",
    );
    let spec = &project.file.spec;
    let owner = |stack: &Option<muster_api::Stack>| stack.as_ref().unwrap().volumes_of.clone();
    assert_eq!(
        [owner(&spec.stack), owner(&spec.accessories["web"].stack)],
        [Some("web".into()), Some("web".into())]
    );
    assert_eq!(owner(&spec.accessories["db"].stack), None);
    assert_eq!(spec.container.read_only, ["/srv"]);
    assert_eq!(spec.accessories["db"].volumes.len(), 2);
}

#[test]
fn what_a_service_writes_is_kept_or_cannot_be_written() {
    let text = "services:\n  edge: {image: nginx, ports: [80], volumes: ['./src:/srv:ro']}\n  \
                php: {build: ., ports: [9000], volumes: ['./src:/app', 'up:/static', './todos.json:/todos.json', './a.ini:/a.ini']}";
    let local = [
        ("src/index.php", ""),
        ("src/lib/a.php", ""),
        ("src/cache/.gitkeep", ""),
        ("todos.json", "[]"),
        ("a.ini", ""),
    ];
    let spec = Read::new(&[&local[..], &[("compose.yaml", text), ("Dockerfile", "FROM php:8-fpm")]].concat())
        .file
        .spec;
    let php = &spec.accessories["php"];
    assert_eq!(
        json!(spec.container.mounts),
        json!({"/srv/index.php": "src/index.php", "/srv/lib": "src/lib"})
    );
    assert_eq!(php.volumes.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), ["/app", "/static"]);
    assert_eq!(php.volumes[0].name, spec.volumes[0].name);
    assert_eq!((php.publish, &php.container.read_only[..]), (None, &["/todos.json".to_owned()][..]));
}

#[test]
fn the_function_file_adds_to_the_compose_file() {
    let services = "name: shop\nservices: {web: {image: a, ports: [80], environment: [A=1, B=1], volumes: ['a:/a']}, db: {image: redis}}";
    let mut project = Read::new(&[("compose.yaml", services)]);
    let own = "env.B = 'own'\naccessories.db.memory_mb = 99\nvolumes = [{name = 'a', size_mb = 77}]\n";
    project.change("function.toml", &(project.own_text() + own));
    let spec = project.change("compose.yaml", &services.replace("=1", "=2").replace("redis", "valkey"));
    assert_eq!(json!(spec.env), json!({"A": "2", "B": "own"}));
    assert_eq!(
        (spec.accessories["db"].memory_mb, spec.accessories["db"].image.as_deref()),
        (99, Some("valkey"))
    );
    assert_eq!(json!([spec.volumes[0].path, spec.volumes[0].size_mb]), json!(["/a", 77]));

    fs::write(project.dir.path().join("function.toml"), "\nmemory = 1").unwrap();
    let mistake = read(project.dir.path()).unwrap_err().to_string();
    assert!(mistake.contains("line 2") && mistake.contains("memory"), "{mistake}");
}

#[test]
fn a_checkout_without_its_variables_does_not_replace_those_of_production() {
    let services = "services: {web: {image: a, environment: ['A=${A_OF_TEST:-0}']}}";
    let deployed = Read::new(&[("compose.yaml", services), (".env", "A_OF_TEST=1")]).file.spec;
    let mut project = Read::new(&[("compose.yaml", services)]);
    let refusal = project.composed().follow(&deployed, &mut project.file.spec.clone()).unwrap_err();
    assert!(refusal.to_string().contains("A_OF_TEST"), "{refusal}");
    let mut spec = project.change(".env", "").clone();
    project.composed().follow(&deployed, &mut spec).unwrap();
    assert_eq!(spec.env["A"], "0");
}

#[test]
fn a_project_that_release_1_2_has_converted_keeps_its_volumes_and_secrets() {
    let earlier = include_str!("fixtures/converted-by-1.2/function.toml");
    let services = include_str!("fixtures/converted-by-1.2/compose.yaml");
    let deployed = function_file::parse(earlier, false).unwrap().spec;
    let places = |volumes: &[muster_api::VolumeSpec]| {
        volumes.iter().map(|it| format!("{}:{}", it.name, it.path)).collect::<BTreeSet<_>>()
    };
    for earlier in [earlier.to_owned(), earlier.replace('\n', "\r\n")] {
        let project = Read::new(&[("compose.yaml", services), ("function.toml", &earlier), DOCKERFILE]);
        let mut spec = project.file.spec.clone();
        project.composed().follow(&deployed, &mut spec).unwrap();
        assert_eq!((project.file.name.as_str(), &spec.annotations), ("shop", &deployed.annotations));
        assert_eq!(places(&spec.volumes), places(&deployed.volumes));
        assert_eq!(places(&spec.accessories["db"].volumes), places(&deployed.accessories["db"].volumes));
        assert_eq!(spec.accessories["db"].secret_env, deployed.accessories["db"].secret_env);
        assert_eq!(spec.accessories["mail"].stack.as_ref().unwrap().volumes_of.as_deref(), Some("."));
        assert!(!project.own_text().contains("image"), "{}", project.own_text());
    }
}
