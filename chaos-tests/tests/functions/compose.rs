//! Compose projects in sandboxes. Each service has the image of `declared.py`, with BusyBox.

use muster_chaos::cluster::programs;
use muster_chaos::{Engine, Settings};
use muster_testing::Need;

use super::projects::{Desk, PYTHON};
use crate::needs::SANDBOX;

const BUSYBOX: Need = Need::program("busybox");

/// `get NAME PATH` prints a page, `inside NAME LINE` runs a line in a service, and `soon LINE` repeats one until it succeeds.
const FUNCTIONS: &str = r#"
export IMAGE=$REGISTRY/box:1
get() { muster invoke "$1" -X GET --path "$2"; }
inside() { muster exec "$1" -- sh -c "$2"; }
soon() { timeout 60 bash -c "until $1; do sleep 0.2; done"; }
export -f get inside
cd shop
"#;

/// The lines that the script prints in the project `shop`, and its messages.
async fn lines_of(files: &[(&str, &str)], script: &str) -> (Vec<String>, String) {
    let desk = Desk::with(Settings::default().engine(Engine::Sandbox).with_own_registry()).await;
    desk.write("shop", files);
    desk.write(
        ".",
        &[("declared.py", include_str!("declared.py")), ("commands", &format!("{FUNCTIONS}{script}"))],
    );
    let (printed, said) = desk.shell("python3 declared.py '. ./commands' busybox");
    (printed.lines().map(str::to_owned).collect(), said)
}

#[test(needs(SANDBOX, PYTHON, BUSYBOX))]
async fn services_start_in_order_and_reach_each_other_at_any_port() {
    let services = r#"
x-box: &box {image: $IMAGE, mem_limit: 32m, stop_grace_period: 1s}
services:
  web:
    <<: *box
    command: sh -c 'mkdir /www; wget -qO /www/seen http://store:81/state; exec httpd -f -p 8000 -h /www'
    ports: ["80:8000"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    <<: *box
    entrypoint: [wget, -qO-]
    command: http://store:82/cgi-bin/migrate
    depends_on: {store: {condition: service_healthy}}
  store:
    <<: *box
    command: sh -c 'mkdir /tmp/w; cd /tmp/w; cp -r /site/* .; httpd -p 81; sleep 1; httpd -p 82; touch /tmp/up; exec sleep 999'
    volumes: ["./site:/site:ro"]
    healthcheck: {test: [CMD, test, -e, /tmp/up], interval: 1s}
  worker:
    <<: *box
    entrypoint: [sh, -c]
    command: ["echo $$ROLE as $$(id -u) on $$(hostname); exec sleep 999"]
    user: "1000"
    environment: [ROLE=$ROLE]
"#;
    let migrate = "#!/bin/sh\necho migrated >>../state; printf 'Content-Type: text/plain\\n\\ndone'";
    let (lines, said) = lines_of(
        &[("compose.yaml", services), ("site/cgi-bin/migrate", migrate)],
        "ROLE=mail muster up >&2; get shop /seen
         soon 'muster logs shop-worker | grep -o \"mail as.*\"'
         ROLE=mail muster up >&2; inside shop-worker 'wget -qO- http://store:81/state; wget -qO- http://web:8000/seen'
         ROLE=chat muster up >&2; inside shop-worker 'echo $ROLE; wget -qO- http://store:81/state | wc -l'",
    )
    .await;
    assert_eq!(lines, ["migrated", "mail as 1000 on worker", "migrated", "migrated", "chat", "2"], "{said}");
}

#[test(needs(SANDBOX, PYTHON, BUSYBOX))]
async fn mounts_and_values_follow_the_project_and_volumes_are_shared() {
    let services = r#"
x-box: &box {image: $IMAGE, mem_limit: 32m, stop_grace_period: 1s}
services:
  web:
    <<: *box
    command: httpd -f -p 8000 -h /srv
    ports: ["80:8000"]
    volumes: ["files:/srv", "./settings.ini:/srv/settings.ini:ro"]
    secrets: [key]
  writer:
    <<: *box
    command: sh -c 'echo "$$0 $$API_TOKEN" >>/out/written; exec sleep 999' --password=$WORD
    environment: [API_TOKEN=$WORD]
    volumes: ["files:/out"]
volumes: {files: }
secrets: {key: {file: key.txt}}
"#;
    let (lines, said) = lines_of(
        &[
            ("compose.yaml", services),
            ("settings.ini", "one\n"),
            ("key.txt", "opens\n"),
            (".env", "WORD=first"),
        ],
        "muster up >&2; get shop /settings.ini; soon 'get shop /written | grep first'
         inside shop 'cat /run/secrets/key; echo x >/srv/settings.ini || echo kept'
         echo two >settings.ini; echo WORD=second >.env; muster up >&2
         get shop /settings.ini; soon 'get shop /written | grep second'; get shop /written | wc -l
         muster functions shop -o json | grep -c '[=\"]second' || true",
    )
    .await;
    let expected =
        ["one", "--password=first first", "opens", "kept", "two", "--password=second second", "2", "0"];
    assert_eq!(lines, expected, "{said}");
}

#[test(needs(SANDBOX, PYTHON, BUSYBOX))]
async fn published_ports_are_private_until_the_app_is_public() {
    let services = r#"
x-box: &box {image: $IMAGE, mem_limit: 32m, stop_grace_period: 1s, restart: always}
services:
  web:
    <<: *box
    command: sh -c 'mkdir /a /b; echo pages >/a/name; echo admin >/b/name; httpd -p9000 -h /b; exec httpd -f -p 8000 -h /a'
    ports: ["80:8000", "9000:9000"]
  api: &api
    <<: *box
    command: sh -c 'mkdir /a; hostname >/a/name; exec httpd -f -p 81 -h /a'
    ports: ["81:81"]
  tool: {<<: *api, ports: ["127.0.0.1:82:81"]}
"#;
    let (lines, said) = lines_of(
        &[("compose.yaml", services)],
        r#"names='shop shop-web-9000 shop-api shop-tool'
           visit() { for name in $names; do curl -so /dev/null -w '%{http_code} ' "${MUSTER_URL##*,}/function/$name/name"; done; echo; }
           muster up >&2; for name in $names; do get $name /name; done; visit
           muster up --public --allow open >&2; visit"#,
    )
    .await;
    assert_eq!(lines, ["pages", "admin", "api", "tool", "401 401 401 401 ", "200 200 200 401 "], "{said}");
}

#[test(needs(SANDBOX, PYTHON, BUSYBOX))]
async fn a_failed_one_shot_service_fails_the_deployment() {
    let services = r#"
x-box: &box {image: $IMAGE, mem_limit: 32m, stop_grace_period: 1s}
services:
  web:
    <<: *box
    command: sh -c 'mkdir /a; echo $CODE >/a/code; exec httpd -f -p 8000 -h /a'
    ports: ["80:8000"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate: {<<: *box, command: "sh -c 'echo the table exists; exit $CODE'"}
"#;
    let (lines, said) = lines_of(
        &[("compose.yaml", services)],
        "CODE=0 muster up >&2; CODE=3 muster up >&2 || echo failed; get shop /code",
    )
    .await;
    assert_eq!(lines, ["failed", "0"], "{said}");
    assert!(said.contains("the table exists"), "{said}");
}

#[test(needs(SANDBOX, PYTHON, BUSYBOX))]
async fn only_a_stated_memory_limit_kills_a_service() {
    let services = r#"
x-box: &box {image: $IMAGE, command: sleep 999, stop_grace_period: 1s}
services:
  free: {<<: *box, mem_reservation: 32m}
  limited: {<<: *box, mem_limit: 32m}
"#;
    let (lines, said) = lines_of(
        &[("compose.yaml", services)],
        "muster up >&2
         for name in shop shop-limited; do inside $name 'dd if=/dev/zero of=/dev/null bs=100M count=1' && echo fits || echo killed; done
         inside shop 'chroot / grep CapEff /proc/self/status | cut -f2'",
    )
    .await;
    assert_eq!(lines[..2], ["fits", "killed"], "{said}");
    // SETPCAP, which `setpriv` needs in the image of Redis.
    assert_ne!(u64::from_str_radix(&lines[2], 16).unwrap() & 1 << 8, 0);
}

#[test(needs(SANDBOX, PYTHON, BUSYBOX))]
async fn the_settings_of_the_guide_add_to_a_compose_file() {
    let guide = std::fs::read_to_string(programs::repository().join(super::guides::COMPOSE)).unwrap();
    let settings = guide.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let services = "services:
  web: {image: $IMAGE, ports: [80], volumes: ['uploads:/uploads'], environment: [STRIPE_KEY=of-the-file]}
  db: {image: $IMAGE}";
    let (lines, said) = lines_of(
        &[("compose.yaml", services), ("function.toml", settings)],
        "echo own | muster secret set stripe >&2; muster deploy . >&2
         muster functions shop -o json | grep -Eo '\"(stripe|/uploads)\"|: (2048|24000)' | LC_ALL=C sort",
    )
    .await;
    assert_eq!(lines, ["\"/uploads\"", "\"stripe\"", ": 2048", ": 24000"], "{said}");
}

#[test(needs(SANDBOX, PYTHON, BUSYBOX))]
async fn an_app_with_a_worker_keeps_its_volume_when_it_follows_its_compose_file() {
    let earlier = "volumes = [{ name = 'files', path = '/srv' }]\nport = 8000\nmemory_mb = 32\nstop_grace_ms = 1000\n\
                   container.args = ['httpd', '-f', '-p8000', '-h', '/srv']\n\
                   workers.mail.command = ['sh', '-c', 'echo worker >>/srv/log; exec sleep 999']\n";
    let services = r#"
x-box: &box {image: $IMAGE, mem_limit: 32m, stop_grace_period: 1s, volumes: ["files:/srv"]}
services:
  web: {<<: *box, command: httpd -f -p8000 -h /srv, ports: ["80:8000"]}
  mail: {<<: *box, command: "sh -c 'echo service >>/srv/log; exec sleep 999'"}
"#;
    let (lines, said) = lines_of(
        &[("compose.yaml", services), ("function.toml", earlier)],
        r#"echo "image = '$IMAGE'" >>function.toml; muster up >&2
           echo "name = 'shop'" >function.toml; muster up >&2; get shop /log"#,
    )
    .await;
    assert_eq!(lines, ["worker", "service"], "{said}");
}

#[test(needs(SANDBOX, PYTHON, BUSYBOX))]
async fn services_that_mount_the_same_sources_share_what_they_add() {
    let services = r#"
x-box: &box {image: $IMAGE, mem_limit: 32m, stop_grace_period: 1s}
services:
  web:
    <<: *box
    command: httpd -f -p8000 -h /srv
    ports: ["80:8000"]
    volumes: ["./src:/srv:ro"]
    depends_on: {install: {condition: service_completed_successfully}}
  install: {<<: *box, command: "sh -c 'mkdir -p /app/vendor; cat /app/index.php >>/app/vendor/all'", volumes: ["./src:/app"]}
"#;
    let (lines, said) = lines_of(
        &[("compose.yaml", services), ("src/index.php", "one\n")],
        "muster up >&2; echo two >src/index.php; muster up >&2; get shop /index.php; get shop /vendor/all",
    )
    .await;
    assert_eq!(lines, ["two", "one", "two"], "{said}");
}
