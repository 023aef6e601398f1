//! Units are counted whatever the caller does, and a server sees its caller leave only if it wants to.

use std::collections::BTreeMap;

use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use muster_core::Command;
use muster_core::functions::Spec;
use muster_core::ids::AccountName;
use muster_core::ledger::UNITS_SINCE;
use muster_core::plans::{self, Currency, Decimal, FunctionPrices, Prices, TieredPrice};
use muster_core::version::{Version, raises};
use muster_gateway::ControlPlane;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::*;

const EVENTS: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: text/event-stream\r\n\r\n";
const TOKEN: &str = "data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\n";
const USAGE: &str = "data: {\"choices\":[],\"usage\":{\"prompt_tokens\":3,\"completion_tokens\":9}}\n\n";
const ALL: &str = "completion_tokens=9 prompt_tokens=3";
const ASKED: &str = r#"{"stream":true,"stream_options":{"include_usage":true}}"#;

/// An instance on the first of two nodes. The test writes its responses.
struct Model {
    cluster: Cluster,
    listener: TcpListener,
}

impl Model {
    async fn start(cancel_on_disconnect: bool) -> Model {
        Model::with(|spec| spec.traffic.cancel_on_disconnect = cancel_on_disconnect).await
    }

    async fn with(edit: impl FnOnce(&mut Spec)) -> Model {
        let cluster = Cluster::start(2).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        cluster.deploy("llm", |spec| {
            spec.traffic.units =
                ["prompt_tokens", "completion_tokens"].map(|name| name.parse().unwrap()).into();
            spec.memory_mb = 4;
            edit(spec);
        });
        cluster.run(0, "llm", listener.local_addr().unwrap());
        Model { cluster, listener }
    }

    /// Lets Alice pay 1 for each generated token.
    async fn sell(&self) {
        let Cluster { plane, .. } = &self.cluster;
        let alice = AccountName::new("alice").unwrap();
        self.cluster.apply(raises(Version::FIRST, UNITS_SINCE).collect());
        let of_llm = FunctionPrices {
            owner: plane.state().owner_of(&function("llm")).unwrap(),
            million_invocations: None,
            million_units: BTreeMap::from([(
                "completion_tokens".parse().unwrap(),
                "1000000".parse().unwrap(),
            )]),
        };
        let prices = Prices {
            model: plans::Model::PerInvocation,
            gib_second: TieredPrice::default(),
            million_invocations: TieredPrice::default(),
            burst_startup_gib_second: Decimal::ZERO,
            package_gib_month: Decimal::ZERO,
            memory_sizes: Vec::new(),
            minimum: Decimal::ZERO,
            sleep_gib_second: Decimal::ZERO,
            functions: BTreeMap::from([(function("llm"), of_llm)]),
        };
        let currency = Currency::new("EUR").unwrap();
        let put =
            plans::Command::Put { name: "p".parse().unwrap(), currency, prices, from: None, private: None };
        let assign =
            plans::Command::Assign { account: alice.clone(), plan: "p".parse().unwrap(), from: None };
        self.cluster.apply(vec![Command::Plans(put), Command::Plans(assign)]);
        holds(|| !plane.state().has_free_calls(&alice, now())).await;
    }

    fn url(&self, entry: usize) -> String {
        self.cluster.url(entry, "llm/v1/chat/completions")
    }

    async fn accept(&self) -> (TcpStream, String) {
        self.accept_until(&ASKED[1..]).await
    }

    async fn accept_until(&self, end: &str) -> (TcpStream, String) {
        let mut stream = done(self.listener.accept()).await.unwrap().0;
        let mut request = Vec::new();
        while !request.ends_with(end.as_bytes()) {
            assert_ne!(done(stream.read_buf(&mut request)).await.unwrap(), 0);
        }
        (stream, String::from_utf8(request).unwrap())
    }

    /// A caller whose connection closes when it is dropped.
    async fn caller(&self, entry: usize) -> TcpStream {
        let mut stream = TcpStream::connect(self.cluster.nodes[entry].public).await.unwrap();
        let key = key("alice");
        let length = ASKED.len();
        let head = format!(
            "POST /function/llm/completions HTTP/1.1\r\nhost: a\r\nx-muster-key: {key}\r\ncontent-length: {length}"
        );
        stream.write_all(format!("{head}\r\n\r\n{ASKED}").as_bytes()).await.unwrap();
        stream
    }

    /// The units of the one invocation since the last time.
    async fn counted(&self) -> String {
        holds(|| self.cluster.usage().1.invocations == 1 && self.cluster.in_flight() == 0).await;
        let units = self.cluster.usage().1.units;
        self.cluster.nodes[0].meter.clear();
        units.iter().map(|(name, count)| format!("{name}={count}")).collect::<Vec<_>>().join(" ")
    }
}

async fn read_tokens(caller: &mut TcpStream, count: usize) {
    let mut received = Vec::new();
    while String::from_utf8_lossy(&received).matches("\"a\"").count() < count {
        assert_ne!(done(caller.read_buf(&mut received)).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_caller_that_does_not_ask_for_usage_pays_and_does_not_see_it() {
    let model = Model::start(false).await;
    for entry in [0, 1] {
        for (body, shown) in [(r#"{"stream":true}"#, "\n"), (ASKED, USAGE)] {
            for is_chunked in [false, true] {
                let mut request = request(&model.url(entry), body);
                request.headers_mut().insert("accept-encoding", "gzip".parse().unwrap());
                if is_chunked {
                    *request.body_mut() =
                        StreamBody::new(stream::iter([Ok(Frame::data(body.into()))])).boxed_unsync();
                }
                let response = spawn(request);
                let (mut server, request) = model.accept().await;
                assert!(
                    request.contains("accept-encoding: identity") && !request.contains("gzip"),
                    "{request}"
                );
                server
                    .write_all([EVENTS, TOKEN, USAGE, "data: [DONE]\n\n"].concat().as_bytes())
                    .await
                    .unwrap();
                drop(server);
                assert_eq!(
                    read(response.await.unwrap()).await.1,
                    [TOKEN, shown, "data: [DONE]\n\n"].concat()
                );
                assert_eq!(model.counted().await, ALL);
            }
        }
    }
    let (head, problem) = problem(call(request(&model.url(0), r#"{"stream":true,"n":NaN}"#)).await).await;
    assert_eq!(
        (head.status, head.get("x-should-retry"), model.cluster.usage().0),
        (400, "", 0),
        "{problem:?}"
    );
}

#[tokio::test]
async fn requests_are_buffered_only_within_the_memory_of_their_instance() {
    let model = Model::start(false).await;
    let prompt = |bytes: usize| format!(r#"{{"prompt":"{}","stream":true}}"#, "a".repeat(bytes));
    let (head, problem) = problem(call(request(&model.url(0), prompt(1 << 20))).await).await;
    assert!(head.status == 503 && problem.detail.contains("`memory_mb`"), "{problem:?}");
    for entry in [0, 1] {
        let response = spawn(request(&model.url(entry), prompt(900_000)));
        let (mut server, _) = model.accept().await;
        server.write_all([EVENTS, USAGE].concat().as_bytes()).await.unwrap();
        drop(server);
        read(response.await.unwrap()).await;
        assert_eq!(model.counted().await, ALL);
    }
}

#[tokio::test]
async fn headers_and_trailers_count_and_stay_inside() {
    let model = Model::start(false).await;
    let response = spawn(request(&model.url(1), ASKED));
    let sent = "HTTP/1.1 200 OK\r\nmuster-usage: prompt_tokens=3, pages=1\r\ntransfer-encoding: chunked\r\n\r\n\
                1\r\na\r\n0\r\nMuster-Usage: completion_tokens=9\r\n\r\n";
    let (mut server, _) = model.accept().await;
    server.write_all(sent.as_bytes()).await.unwrap();
    let (head, body) = read(response.await.unwrap()).await;
    assert_eq!((head.get("muster-usage"), &body[..]), ("", &b"a"[..]));
    assert_eq!(model.counted().await, ALL);
    let (_, complaint) = done(model.cluster.nodes[0].gateway.instances().next_complaint()).await.unwrap();
    assert!(complaint.contains("`pages` is not in `units`"), "{complaint}");
}

#[tokio::test]
async fn a_caller_that_leaves_pays_for_the_prompt_and_what_was_sent_to_it() {
    let model = Model::start(false).await;
    for entry in [0, 1] {
        for received in [0, 3] {
            let mut caller = model.caller(entry).await;
            let (mut server, _) = model.accept().await;
            if received > 0 {
                server.write_all([EVENTS, &TOKEN.repeat(received)].concat().as_bytes()).await.unwrap();
                read_tokens(&mut caller, received).await;
            }
            drop(caller);
            // Far more than is read of a response without units, and than sockets take.
            let report = USAGE.replace('9', &(300_000 + received).to_string());
            let rest = [if received > 0 { "" } else { EVENTS }, &TOKEN.repeat(300_000), &report].concat();
            done(server.write_all(rest.as_bytes())).await.unwrap();
            drop(server);
            let counted = model.counted().await;
            let generated = counted.strip_suffix("prompt_tokens=3").unwrap().trim();
            let generated = generated.strip_prefix("completion_tokens=").map_or(0, |it| it.parse().unwrap());
            assert!((received..200_000).contains(&generated), "{entry} {received}: {counted}");
        }
    }
}

#[tokio::test]
async fn so_does_one_whose_generation_goes_on_for_minutes() {
    let model = Model::start(false).await;
    let mut caller = model.caller(0).await;
    let (mut server, _) = model.accept().await;
    server.write_all([EVENTS, TOKEN].concat().as_bytes()).await.unwrap();
    read_tokens(&mut caller, 1).await;
    drop(caller);
    for _ in 0..200 {
        done(server.write_all(TOKEN.as_bytes())).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
    }
    done(server.write_all(USAGE.as_bytes())).await.unwrap();
    drop(server);
    assert!(model.counted().await.ends_with("prompt_tokens=3"));
}

#[tokio::test]
async fn a_customer_cancels_a_generation_only_once_its_prompt_is_counted() {
    const PROMPT: &str =
        "data: {\"type\":\"message_start\",\"message\":{\"usage\":{\"input_tokens\":3}}}\n\n";
    let model = Model::start(true).await;
    model.sell().await;
    for entry in [0, 1] {
        let mut caller = model.caller(entry).await;
        let (mut server, _) = model.accept().await;
        server.write_all([EVENTS, TOKEN].concat().as_bytes()).await.unwrap();
        read_tokens(&mut caller, 1).await;
        drop(caller);
        // Comments are no tokens. The server would fail to write so many if its connection were closed.
        done(server.write_all(": waiting\n\n".repeat(1_500_000).as_bytes())).await.unwrap();
        server.write_all(PROMPT.as_bytes()).await.unwrap();
        assert_eq!(done(server.read(&mut [0])).await.unwrap(), 0);
        assert_eq!(model.counted().await, "completion_tokens=1 prompt_tokens=3", "{entry}");
    }
}

#[tokio::test]
async fn several_choices_are_refused_if_the_report_is_that_of_the_first() {
    let asked = r#"{"n":2}"#;
    for (more, status, counted) in [("", 200, ALL), (r#","timings":{"predicted_n":9}"#, 400, "")] {
        let model = Model::start(false).await;
        let response = spawn(request(&model.url(1), asked));
        let (mut server, _) = model.accept_until(asked).await;
        let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: application/json\r\n\r\n";
        let usage = r#""usage":{"prompt_tokens":3,"completion_tokens":9}"#;
        let choice = r#"{"finish_reason":"stop"}"#;
        let body = format!(r#"{head}{{"choices":[{choice},{choice}],{usage}{more}}}"#);
        server.write_all(body.as_bytes()).await.unwrap();
        drop(server);
        assert_eq!(read(response.await.unwrap()).await.0.status, status);
        assert_eq!(model.counted().await, counted);
    }
}

#[tokio::test]
async fn with_cancel_on_disconnect_the_server_sees_its_caller_leave() {
    let model = Model::start(true).await;
    for entry in [0, 1] {
        for (tokens, counted) in [(0, ""), (4, "completion_tokens=4")] {
            let mut caller = model.caller(entry).await;
            let (mut server, _) = model.accept().await;
            if tokens > 0 {
                server.write_all([EVENTS, &TOKEN.repeat(tokens)].concat().as_bytes()).await.unwrap();
                read_tokens(&mut caller, tokens).await;
            }
            drop(caller);
            assert_eq!(done(server.read(&mut [0])).await.unwrap(), 0);
            // What a slow server still writes has reached nobody.
            let _may_be_closed = server.write_all(TOKEN.repeat(tokens).as_bytes()).await;
            drop(server);
            assert_eq!(model.counted().await, counted, "{entry}");
        }
    }
}

#[tokio::test]
async fn a_node_that_stops_records_the_streams_that_it_aborts() {
    let sent = [EVENTS, USAGE, TOKEN].concat();
    for entry in [0, 1] {
        for is_caller_waiting in [true, false] {
            let model = Model::start(false).await;
            let response = spawn(request(&model.url(entry), ASKED));
            let (mut server, _) = model.accept().await;
            server.write_all(sent.as_bytes()).await.unwrap();
            drop(server);
            read(response.await.unwrap()).await;
            assert_eq!(model.counted().await, ALL, "a stream that ends costs what it has reported");

            let mut caller = model.caller(entry).await;
            let (mut server, _) = model.accept().await;
            server.write_all(sent.as_bytes()).await.unwrap();
            read_tokens(&mut caller, 1).await;
            let _waiting_caller = is_caller_waiting.then_some(caller);
            assert_eq!(model.cluster.usage().0, 0);
            done(model.cluster.nodes[0].gateway.instances().abort_all()).await;
            assert_eq!(model.cluster.usage().0, 1, "{entry} {is_caller_waiting}");
            assert_eq!(model.counted().await, "completion_tokens=10 prompt_tokens=3");
        }
    }
}

#[tokio::test]
async fn a_function_that_breaks_off_costs_what_it_has_delivered() {
    let model = Model::start(false).await;
    let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ncontent-length: 9999\r\n\r\n";
    let mut caller = model.caller(0).await;
    let (mut server, _) = model.accept().await;
    server.write_all([head, USAGE, TOKEN].concat().as_bytes()).await.unwrap();
    read_tokens(&mut caller, 1).await;
    drop(server);
    assert_eq!(model.counted().await, "completion_tokens=10 prompt_tokens=3");

    let response = spawn(request(&model.url(0), ASKED));
    drop(model.accept().await);
    let (head, body) = read(response.await.unwrap()).await;
    let problem: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert_eq!((head.status, head.get("x-should-retry")), (502, "false"));
    assert_eq!(
        problem["error"],
        serde_json::json!({"message": problem["detail"], "code": "function_aborted"})
    );
    assert_eq!(model.counted().await, "");
}

#[tokio::test]
async fn a_known_llama_cpp_tells_the_prompt_of_a_caller_that_leaves_before_the_first_token() {
    const PROGRESS: &str = "data: {\"choices\":[{\"index\":0}],\"prompt_progress\":{\"total\":37}}\n\n";
    let model = Model::start(true).await;
    let head = EVENTS.replace("\r\n\r\n", "\r\nserver: llama.cpp\r\n\r\n");
    let response = spawn(request(&model.url(0), ASKED));
    let (mut server, sent) = model.accept().await;
    assert!(sent.ends_with(ASKED), "an unknown server may refuse other options: {sent}");
    server.write_all([head.as_str(), USAGE].concat().as_bytes()).await.unwrap();
    drop(server);
    read(response.await.unwrap()).await;
    assert_eq!(model.counted().await, ALL);

    let caller = model.caller(1).await;
    let (mut server, _) = model.accept_until(r#""timings_per_token":true}"#).await;
    drop(caller);
    assert_eq!(done(server.read(&mut [0])).await.unwrap(), 0);
    server.write_all([head.as_str(), PROGRESS].concat().as_bytes()).await.unwrap();
    drop(server);
    assert_eq!(model.counted().await, "prompt_tokens=37");

    let response = spawn(request(&model.url(0), ASKED));
    let (mut server, _) = model.accept_until(r#""timings_per_token":true}"#).await;
    server.write_all([head.as_str(), PROGRESS, TOKEN].concat().as_bytes()).await.unwrap();
    drop(server);
    assert_eq!(read(response.await.unwrap()).await.1, ["\n", TOKEN].concat());
}
