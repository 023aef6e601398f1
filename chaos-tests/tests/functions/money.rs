//! A bill is what was delivered, whatever crashes, and a balance holds against all requests together.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use anyhow::ensure;
use futures_util::future::join_all;
use muster_api::Usage;
use muster_chaos::Engine;
use muster_testing::wait::until;
use reqwest::{Method, Response};

use super::projects::{Desk, PYTHON};

/// `/stream/N` sends N tokens, 20 a second, and reports them at its end. `/running/N` reports with each.
const MODEL: &str = r#"
import http.server, json, os, time
stored = {}
class Model(http.server.BaseHTTPRequestHandler):
    def reply(self, value):
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def event(self, value):
        self.wfile.write(f"data: {json.dumps(value)}\n\n".encode())
    def do_POST(self):
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        name = f"resp_{len(stored)}"
        stored[name] = {"id": name, "object": "response", "background": "background" in asked, "usage": {"input_tokens": 0, "output_tokens": 7}}
        self.reply({**stored[name], "usage": None} if asked.get("background") else stored[name])
    def do_GET(self):
        kind, last = self.path.rsplit("/", 1)
        if kind == "/v1/responses":
            return self.reply(stored[last])
        if kind in ("/slow", "/stated"):
            time.sleep(1)
        if kind == "/busy":
            time.sleep(int(last))
            return self.reply({"usage": {"completion_tokens": 1}})
        if kind == "/decimal":
            return self.reply({"usage": {"completion_tokens": float(last)}})
        if kind in ("/whole", "/slow"):
            return self.reply({"usage": {"completion_tokens": int(last), "pages": int(last)}})
        if kind == "/cached":
            return self.reply({"usage": {"prompt_tokens": 100, "prompt_tokens_details": {"cached_tokens": 80}}})
        if kind == "/broken":
            self.wfile.write(b'HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nContent-Length: 999\r\n\r\n')
            return self.event({"content": "a", "usage": {"completion_tokens": int(last)}})
        if kind == "/nothing":
            return self.reply({"embedding": [1]})
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        if kind == "/packed":
            self.send_header("Content-Encoding", "gzip")
        if kind == "/stated":
            self.send_header("Muster-Usage", f"pages={last}")
            last = 1
        self.end_headers()
        if kind == "/burst":
            time.sleep(1)
            return [self.event({"usage": {"pages": count}}) for count in range(1, int(last) + 1)]
        for count in range(1, int(last) + 1):
            self.event({"content": "a", **({"usage": {"completion_tokens": count}} if kind == "/running" else {})})
            time.sleep(0.05)
        if kind != "/silent":
            self.event({"usage": {"completion_tokens": int(last)}})
    def log_message(self, *words):
        pass
http.server.ThreadingHTTPServer.request_queue_size = 64
http.server.ThreadingHTTPServer((os.environ.get("MUSTER_BIND_ADDRESS", ""), int(os.environ["PORT"])), Model).serve_forever()
"#;
const SPEC: &str = "command = ['python3', 'model.py']\nconcurrency = 32\nscaling = { min = 1, max = 1 }\nstream_idle_ms = '1m'\n";
const TOKENS: &str = "units = ['completion_tokens']\n";
const BY_TOKEN: &str = "functions.llm.million_units.completion_tokens = '1000000'";

/// The function `llm`, and its customer Ann.
struct Shop {
    desk: Desk,
    key: String,
}

impl Shop {
    async fn alone(spec: &str, prices: &str) -> Shop {
        Shop::open(Desk::new(Engine::Process).await, spec, prices)
    }

    async fn of_three(spec: &str, prices: &str) -> Shop {
        Shop::open(Desk::with_defaults().await, spec, prices)
    }

    fn open(desk: Desk, spec: &str, prices: &str) -> Shop {
        desk.write("llm", &[("function.toml", &format!("{SPEC}{spec}")), ("model.py", MODEL)]);
        desk.write(
            "plan",
            &[("plan.toml", &format!("name = 'p'\nmodel = 'per_invocation'\ncurrency = 'EUR'\n{prices}"))],
        );
        let (key, _) = desk.shell(
            "(muster up llm; muster plans set plan/plan.toml; muster accounts create ann --grant llm --key-file ann.key; \
             muster plans assign ann p) >/dev/null; cat ann.key",
        );
        Shop { desk, key: key.trim().to_owned() }
    }

    async fn host(&self) -> u64 {
        self.desk.cluster.client().instances(Some("llm")).await.unwrap()[0].node
    }

    async fn get(&self, node: u64, path: &str) -> reqwest::Result<Response> {
        self.desk
            .cluster
            .request(node, Method::GET, &format!("/function/llm/{path}"), Some(&self.key))
            .send()
            .await
    }

    /// Reads the whole response, and returns its status.
    async fn status(&self, node: u64, path: &str) -> u16 {
        let response = self.get(node, path).await.unwrap();
        let status = response.status().as_u16();
        let _may_be_cut = response.bytes().await;
        status
    }

    async fn usage(&self) -> anyhow::Result<Usage> {
        let cluster = &self.desk.cluster;
        let rows: Vec<Usage> = cluster.get(cluster.running()[0], "/v1/usage?account=ann&by=total").await?;
        Ok(rows.into_iter().next().unwrap_or_default())
    }

    async fn await_usage(&self, what: &str, holds: impl Fn(&Usage) -> bool) -> Usage {
        let found = || async {
            let usage = self.usage().await?;
            ensure!(holds(&usage), "{usage:?}");
            Ok(usage)
        };
        until(what, found).await.unwrap()
    }

    async fn total(&self) -> f64 {
        let cluster = &self.desk.cluster;
        let statement =
            cluster.client_of(&cluster.running(), &self.key).statement("ann", &Default::default()).await;
        statement.unwrap().total.parse().unwrap()
    }
}

fn tokens(usage: &Usage) -> u64 {
    usage.units.get("completion_tokens").copied().unwrap_or(0)
}

/// Counts the tokens of a stream until it ends or breaks.
async fn receive(mut stream: Response, received: &AtomicU64) {
    while let Ok(Some(chunk)) = stream.chunk().await {
        received.fetch_add(String::from_utf8_lossy(&chunk).matches("content").count() as u64, SeqCst);
    }
}

#[test(needs(PYTHON))]
async fn a_killed_node_forgets_no_request_that_it_has_answered() {
    let shop = Shop::alone("", "").await;
    let answered = AtomicU64::new(0);
    for round in 1..=3 {
        let goal = answered.load(SeqCst) + 100;
        let ask = || async {
            while let Ok(response) = shop.get(1, "whole/1").await {
                let is_whole = response.status() == 200 && response.bytes().await.is_ok();
                if is_whole && answered.fetch_add(1, SeqCst) == goal {
                    shop.desk.cluster.kill(1).unwrap();
                }
            }
        };
        tokio::join!(ask(), ask());
        shop.desk.cluster.restart(1).await.unwrap();
        let answered = answered.load(SeqCst);
        let usage = shop.await_usage("all are charged", |usage| usage.invocations >= answered).await;
        assert!(usage.invocations <= answered + 2 * round, "{usage:?} for {answered}");
    }
}

#[test(needs(PYTHON))]
async fn a_stream_costs_what_it_has_delivered_whichever_node_fails() {
    for (path, is_host_lost) in [("stream/5000", true), ("running/5000", false), ("stream/5000", false)] {
        let shop = Shop::of_three(TOKENS, BY_TOKEN).await;
        let host = shop.host().await;
        let entry = host % 3 + 1;
        let received = AtomicU64::new(0);
        let crash = async {
            let usage = shop
                .await_usage("the running stream is recorded", |usage| tokens(usage) > 0 && usage.busy_ms > 0)
                .await;
            shop.desk.cluster.kill_host(if is_host_lost { host } else { entry }).unwrap();
            tokens(&usage)
        };
        let ((), before) = tokio::join!(receive(shop.get(entry, path).await.unwrap(), &received), crash);
        let paid =
            tokens(&shop.await_usage("it has ended", |usage| is_host_lost || usage.invocations == 1).await);
        assert!((before..=received.load(SeqCst)).contains(&paid), "{path}: {paid} for {received:?}");
    }
}

#[test(needs(PYTHON))]
async fn a_whole_response_with_units_outlives_its_host() {
    let shop = Shop::of_three(TOKENS, BY_TOKEN).await;
    let host = shop.host().await;
    assert_eq!([shop.status(host, "stream/3").await, shop.status(host, "whole/40").await], [200; 2]);
    shop.desk.cluster.kill_host(host).unwrap();
    assert_eq!(tokens(&shop.await_usage("a leader responds", |_| true).await), 43);
}

#[test(needs(PYTHON))]
async fn parallel_streams_share_one_balance() {
    // A second costs 0.1, and so do two tokens.
    let by_token = "functions.llm.million_units.completion_tokens = '5000'";
    for (spec, prices, count) in
        [("", "prices.gib_second = '0.8'", 12), ("", "prices.gib_second = '0.8'", 1), (TOKENS, by_token, 1)]
    {
        let shop = Shop::of_three(&format!("timeout_ms = 2000\n{spec}"), prices).await;
        let credit = if count == 1 { 0.5 } else { 4.0 };
        shop.desk.shell(&format!("muster credit add ann {credit}"));
        shop.desk.cluster.await_applied().await.unwrap();
        let statuses = join_all((0..count).map(|at| shop.status(at % 3 + 1, "running/5000"))).await;
        // One that is late finds the credit reserved.
        let served = statuses.iter().filter(|status| **status == 200).count() as u64;
        assert!(served > count / 2, "{statuses:?}");
        shop.await_usage("all have ended", |usage| usage.invocations == served).await;
        let spent = shop.total().await;
        assert!((0.8 * credit..credit + 0.5).contains(&spent), "{count} have spent {spent} of {credit}");
    }
}

#[test(needs(PYTHON))]
async fn large_requests_after_small_ones_do_not_overdraw() {
    for path in ["slow", "stated"] {
        let shop = Shop::of_three("units = ['pages']", "functions.llm.million_units.pages = '1000'").await;
        shop.desk.shell("muster credit add ann 10");
        shop.desk.cluster.await_applied().await.unwrap();
        assert_eq!(shop.status(1, "whole/1").await, 200);
        let served = async |count: u64| {
            let path = format!("{path}/{count}");
            let statuses = join_all((0..20).map(|at| shop.status(at % 3 + 1, &path))).await;
            assert!(statuses.iter().all(|status| [200, 429].contains(status)), "{statuses:?}");
            statuses.iter().filter(|status| **status == 200).count() as u64
        };
        assert_eq!(served(100).await, 20, "there is enough for all of them");
        let large = served(3000).await;
        assert!((3..=4).contains(&large), "{path}: {large}");
        let pages = 2001 + 3000 * large;
        shop.await_usage("what was delivered is charged", |usage| usage.units.get("pages") == Some(&pages))
            .await;
    }
}

#[test(needs(PYTHON))]
async fn fast_streams_after_a_small_request_do_not_overdraw() {
    let shop = Shop::of_three("units = ['pages']", "functions.llm.million_units.pages = '10000'").await;
    shop.desk.shell("muster credit add ann 10");
    shop.desk.cluster.await_applied().await.unwrap();
    assert_eq!(shop.status(1, "whole/1").await, 200);
    let pages = async |at: u64, count: u64| {
        let mut stream = shop.get(at % 3 + 1, &format!("burst/{count}")).await.unwrap();
        let mut text = String::new();
        while let Ok(Some(chunk)) = stream.chunk().await {
            text += &String::from_utf8_lossy(&chunk);
        }
        text.matches("}}\n").count() as u64
    };
    assert_eq!(join_all((0..10).map(|at| pages(at, 20))).await, [20; 10], "there is enough for all of them");
    let received: u64 = join_all((0..20).map(|at| pages(at, 300))).await.iter().sum();
    assert!((400..=1400).contains(&received), "{received} pages for the rest of 799");
    // A cut may fall between the two newlines that end an event.
    let delivered = 201 + received - 2..=201 + received;
    shop.await_usage(&format!("{delivered:?} pages are charged"), |usage| {
        usage.units.get("pages").is_some_and(|pages| delivered.contains(pages))
    })
    .await;
}

#[test(needs(PYTHON))]
async fn a_stream_pauses_while_a_later_request_has_reserved_the_rest() {
    let prices = "prices.gib_second = '0.01'\nfunctions.llm.million_units.pages = '1000'";
    let shop = Shop::alone("units = ['pages']", prices).await;
    shop.desk.write("long", &[("function.toml", &format!("{SPEC}timeout_ms = '24h'")), ("model.py", MODEL)]);
    shop.desk.shell("muster up long; muster grant ann long; muster credit add ann 5");
    assert_eq!(shop.status(1, "whole/1").await, 200);
    let stream = shop.get(1, "burst/300").await.unwrap();
    let later = shop.desk.cluster.request(1, Method::GET, "/function/long/busy/7", Some(&shop.key)).send();
    let (text, later) = tokio::join!(stream.text(), later);
    assert_eq!((text.unwrap().matches("}}\n").count(), later.unwrap().status().as_u16()), (300, 200));
}

#[test(needs(PYTHON))]
async fn the_large_request_of_one_account_holds_up_no_other() {
    let shop = Shop::alone(
        "units = ['pages']\nqueue.max_wait_ms = 500",
        "functions.llm.million_units.pages = '10000'",
    )
    .await;
    shop.desk.shell("muster credit add ann 5");
    assert_eq!(shop.status(1, "whole/1").await, 200);
    shop.desk.shell("muster invoke llm --path /whole/1000");
    assert_eq!(join_all((0..12).map(|_| shop.status(1, "slow/1"))).await, [200; 12]);
}

#[test(needs(PYTHON))]
async fn a_single_request_may_cost_more_than_is_left() {
    let shop = Shop::alone("units = ['pages']", "functions.llm.million_units.pages = '1000'").await;
    shop.desk.shell("muster credit add ann 0.5");
    assert_eq!([shop.status(1, "whole/5000").await, shop.status(1, "whole/1").await], [200, 429]);
    assert_eq!(shop.total().await.to_string(), "5");
}

#[test(needs(PYTHON))]
async fn a_response_that_its_entry_node_has_lost_costs_no_units() {
    let shop = Shop::of_three(TOKENS, BY_TOKEN).await;
    let host = shop.host().await;
    let entry = host % 3 + 1;
    let crash = async {
        shop.await_usage("it runs", |usage| usage.busy_ms > 0).await;
        shop.desk.cluster.kill_host(entry).unwrap();
    };
    let (lost, ()) = tokio::join!(shop.get(entry, "busy/8"), crash);
    assert!(lost.is_err());
    // It began later, and ends later.
    assert_eq!(shop.status(host, "busy/9").await, 200);
    let usage = shop.await_usage("the second is charged", |usage| usage.invocations > 0).await;
    assert_eq!((usage.invocations, tokens(&usage)), (1, 1));
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_response_is_charged_if_and_only_if_it_arrives_though_a_node_stalls() {
    let shop = Shop::of_three(TOKENS, BY_TOKEN).await;
    let cluster = &shop.desk.cluster;
    let mut arrived = 0;
    for (is_host, seconds, patience) in [(false, 16, 60), (true, 6, 60), (false, 8, 7), (false, 0, 60)] {
        cluster.client().wait_ready("llm", muster_testing::wait::DEADLINE).await.unwrap();
        let host = shop.host().await;
        let entry = host % 3 + 1;
        let serves = || async { Ok(shop.get(entry, "whole/0").await?.error_for_status()?.text().await?) };
        until("it serves after the last stall", serves).await.unwrap();
        let busy_ms = shop.usage().await.map_or(0, |usage| usage.busy_ms) + 500;
        let stall = async {
            shop.await_usage("it runs", |usage| usage.busy_ms > busy_ms).await;
            let node = if is_host { host } else { entry };
            cluster.pause(node).unwrap();
            tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
            cluster.resume(node).unwrap();
        };
        let read = async { anyhow::Ok(shop.get(entry, "busy/6").await?.error_for_status()?.text().await?) };
        let read = async { tokio::time::timeout(std::time::Duration::from_secs(patience), read).await? };
        let (response, ()) = tokio::join!(read, stall);
        assert!(response.is_ok() || seconds > 0, "{response:?}");
        arrived += u64::from(response.is_ok());
    }
    assert_eq!(
        tokens(&shop.await_usage("the last is charged", |usage| tokens(usage) >= arrived).await),
        arrived
    );
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_job_is_charged_once_though_its_host_stalls() {
    let shop = Shop::of_three(TOKENS, BY_TOKEN).await;
    let host = shop.host().await;
    let (job, _) = shop.desk.shell("MUSTER_KEY=$(cat ann.key) muster invoke llm --async --path /busy/6");
    shop.await_usage("it runs", |usage| usage.busy_ms > 0).await;
    shop.desk.cluster.pause(host).unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(7)).await;
    shop.desk.cluster.resume(host).unwrap();
    shop.desk.shell(&format!("muster result {} --wait", job.trim()));
    assert_eq!(tokens(&shop.usage().await.unwrap()), 1);
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for real time"]
async fn the_stall_of_a_single_node_costs_neither_time_nor_undelivered_units() {
    let shop = Shop::alone(TOKENS, BY_TOKEN).await;
    let read = async |patience| {
        tokio::time::timeout(std::time::Duration::from_secs(patience), shop.status(1, "busy/6")).await.ok()
    };
    let stall = async {
        shop.await_usage("they run", |usage| usage.busy_ms > 0).await;
        shop.desk.cluster.pause(1).unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(12)).await;
        shop.desk.cluster.resume(1).unwrap();
    };
    assert_eq!(tokio::join!(read(8), read(60), stall), (None, Some(200), ()));
    assert_eq!(shop.status(1, "busy/4").await, 200);
    let usage = shop.await_usage("two are charged", |usage| tokens(usage) >= 2).await;
    assert!(tokens(&usage) == 2 && usage.busy_ms < 16_000, "{usage:?}");
}

#[test(needs(PYTHON))]
async fn a_kept_result_that_breaks_off_costs_no_units() {
    let shop = Shop::alone(&format!("{TOKENS}retry.attempts = 2"), BY_TOKEN).await;
    let job = |path| format!("muster result $(muster invoke llm --async --path {path}) --wait");
    shop.desk.shell(&format!(
        "export MUSTER_KEY=$(cat ann.key); ! {}; {}",
        job("/broken/59"),
        job("/whole/3")
    ));
    let usage = shop.await_usage("all attempts are recorded", |usage| usage.invocations == 3).await;
    assert_eq!(tokens(&usage), 3);
}

#[test(needs(PYTHON))]
async fn a_stdio_program_may_report_after_a_long_output() {
    let shop = Shop::alone(TOKENS, BY_TOKEN).await;
    let line = "head -c ${PATH_INFO#/} /dev/zero; echo Muster-Usage: completion_tokens=5 >$MUSTER_HEADERS";
    shop.desk.write(
        "llm",
        &[("function.toml", &format!("command = ['sh', '-c', '{line}']\nprotocol = 'stdio'\n{TOKENS}"))],
    );
    shop.desk.shell("muster up llm");
    assert_eq!([shop.status(1, "10").await, shop.status(1, "2000000").await], [200; 2]);
    shop.await_usage("both are charged", |usage| tokens(usage) == 10).await;
}

#[test(needs(PYTHON))]
async fn a_malformed_report_makes_nothing_free() {
    let shop = Shop::alone(&format!("{TOKENS}allowed_paths = ['/decimal', '/packed']"), BY_TOKEN).await;
    assert_eq!(shop.status(1, "decimal/3600").await, 200);
    let refusal = shop.get(1, "decimal/0.5").await.unwrap().text().await.unwrap();
    assert!(refusal.contains("no whole number"), "{refusal}");
    let refusal = shop.get(1, "packed/1").await.unwrap().text().await.unwrap();
    assert!(refusal.contains("has compressed"), "{refusal}");
    assert_eq!(tokens(&shop.usage().await.unwrap()), 3600);
}

#[test(needs(PYTHON))]
async fn a_request_that_has_waited_gets_its_whole_timeout() {
    let shop = Shop::alone("timeout_ms = 2800\nqueue.max_wait_ms = 2800\n", "").await;
    shop.desk.shell("sed -i 's/concurrency = 32/concurrency = 1/' llm/function.toml; muster up llm");
    let statuses = join_all((0..4).map(|_| shop.status(1, "slow/1"))).await;
    let served = statuses.iter().filter(|status| **status == 200).count() as u64;
    let usage = shop.await_usage("they are recorded", |usage| usage.invocations >= served).await;
    assert_eq!((usage.invocations, usage.failures), (served, 0), "{statuses:?}");
}

#[test(needs(PYTHON))]
async fn nothing_is_free_unless_someone_has_said_so() {
    let shop =
        Shop::alone("units = ['prompt_tokens']\n", "functions.llm.million_units.prompt_tokens = '1000000'")
            .await;
    let cost = async |path| {
        let before = shop.total().await;
        (shop.status(1, path).await, (shop.total().await - before).to_string())
    };
    let deploy =
        |units: &str| format!("sed -i \"s/^units.*/units = [{units}]/\" llm/function.toml; muster up llm");
    shop.desk.shell(&deploy("'prompt_tokens', 'cached_tokens'"));
    assert_eq!(cost("cached/1").await, (200, "100".into()));
    for (line, why) in [
        (deploy("'prompt_tokens', 'pages'"), "no price for the new unit `pages`"),
        (deploy(""), "would stop counting `prompt_tokens`"),
        (
            "sed 's/prompt_tokens/other/' plan/plan.toml | muster plans set -".to_owned(),
            "counts `prompt_tokens`",
        ),
    ] {
        let (_, said) = shop.desk.shell(&format!("! ({line})"));
        assert!(said.contains(why), "{said}");
    }
    shop.desk.shell("muster accounts create models --role developer; muster owner llm models; muster plans set plan/plan.toml");
    assert_eq!(cost("cached/1").await, (200, "100".into()));
    let (_, said) = shop
        .desk
        .shell("! (cat plan/plan.toml; echo; echo \"functions.llm.owner = 'root'\") | muster plans set -");
    assert!(said.contains("which belongs to `models`"), "{said}");
}

#[test(needs(PYTHON))]
async fn a_new_model_is_not_free_because_the_plan_has_forgotten_it() {
    let shop = Shop::alone(TOKENS, BY_TOKEN).await;
    let ask = "MUSTER_KEY=$(cat ann.key) muster invoke new --path /whole/1";
    shop.desk.shell("cp -r llm new; sed -i 's/llm/new/; s/completion_tokens/pages/' new/function.toml; muster up new; muster grant ann new; muster invoke new --path /whole/1");
    let (_, said) = shop.desk.shell(&format!("! {ask}"));
    assert!(said.contains("functions.new.million_units"), "{said}");
    let free = "echo; echo \"functions.new.million_units.pages = '0'\"";
    shop.desk.shell(&format!("(cat plan/plan.toml; {free}) | muster plans set -; {ask}"));
}

#[test(needs(PYTHON))]
async fn customers_get_only_paths_that_report_or_are_listed() {
    let shop = Shop::alone(TOKENS, BY_TOKEN).await;
    for (path, status) in
        [("whole/1", 200), ("nothing/1", 403), ("silent/1", 200), ("silent/1", 403), ("stream/1", 200)]
    {
        assert_eq!(shop.status(1, path).await, status, "{path}");
    }
    shop.desk.shell("muster invoke llm --path /nothing/1 | grep embedding");
    shop.desk.shell("echo \"allowed_paths = ['/nothing']\" >>llm/function.toml; muster up llm");
    assert_eq!([shop.status(1, "nothing/1").await, shop.status(1, "whole/1").await], [200, 403]);
}

#[test(needs(PYTHON))]
async fn a_stored_response_is_charged_once() {
    let shop = Shop::alone(TOKENS, BY_TOKEN).await;
    for (number, body) in (0..).zip(["{}", r#"{"background": true}"#]) {
        let creation =
            shop.desk.cluster.request(1, Method::POST, "/function/llm/v1/responses", Some(&shop.key));
        assert!(creation.body(body).send().await.unwrap().text().await.unwrap().contains("resp_"));
        shop.desk
            .shell(&format!("muster invoke llm --path /v1/responses/resp_{number} | grep output_tokens"));
        for _ in 0..3 {
            assert_eq!(shop.status(1, &format!("v1/responses/resp_{number}")).await, 200);
        }
        assert_eq!(tokens(&shop.usage().await.unwrap()), 7 * (number + 1), "{body}");
    }
}

#[test(needs(PYTHON))]
async fn a_range_within_an_hour_is_honoured_or_refused() {
    let shop = Shop::alone(TOKENS, BY_TOKEN).await;
    let before = jiff::Timestamp::now();
    assert_eq!(shop.status(1, "whole/5").await, 200);
    let after = jiff::Timestamp::now();
    let has_tokens = |options: &str| {
        shop.desk.shell(&format!("muster usage --account ann {options}")).0.contains("completion_tokens=5")
    };
    assert!(
        has_tokens("--from 10m")
            && has_tokens("--from 24h --time-zone Asia/Kolkata")
            && !has_tokens("--to 10m")
    );
    assert!(has_tokens("--from $(date -u -d '5 min ago' +%FT%H:%M:30Z)"), "that minute has no usage");
    // One of these is in the minute of the request.
    let (_, said) = shop.desk.shell(&format!("! muster usage --from {before:.3} --to {after:.3}"));
    assert!(said.contains("within a minute") && said.contains("the nearest bounds are"), "{said}");
    let (_, said) = shop.desk.shell("! muster usage --from 10m --to 20m");
    assert!(said.contains("earlier than `to`"), "{said}");
}
