use muster_core::accounts::KeyHash;
use muster_core::ids::{ClusterId, Incarnation, KeyId, NodeId};
use muster_core::{ClusterState, Command, Entry, ProposalId};

use super::*;

fn clearance() -> Option<Clearance> {
    let mut state = ClusterState::default();
    let bootstrap = Command::Bootstrap { cluster: ClusterId(1), key: KeyId(1), hash: KeyHash::of("") };
    let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: 1 };
    state.apply(&Entry { at: state.clock, proposal, commands: vec![bootstrap].into() });
    state.clearance(&"root".parse().unwrap(), &"a".parse().unwrap())
}

#[test]
fn without_a_clearance_a_spec_has_no_private_setting() {
    let parse = |json: &str| serde_json::from_str::<api::FunctionSpec>(json).unwrap();
    let private = r#""env":{"A":"b"},"secret_env":{"B":"b"},"release":"b","release_timeout_ms":1,"annotations":{"a":"b"},
        "accessories":{"db":{"image":"b","port":1}},
        "schedules":[{"name":"b","cron":"@daily"}],"services":["b"],"egress":["b"],"on_success":"b","on_failure":"b""#;
    for (given, shown) in [
        (r#""command":["a","b"],"memory_mb":7"#, r#"{"command":["a"],"memory_mb":7}"#),
        (
            r#""image":"a","container":{"entrypoint":["b"],"args":["b"],"working_dir":"/b"}"#,
            r#"{"image":"a"}"#,
        ),
    ] {
        let spec = from_api(parse(&format!("{{{given},{private}}}"))).unwrap();
        assert_eq!(to_api(&spec, None), parse(shown));
    }
}

#[test]
fn a_converted_spec_converts_back() {
    for json in [
        r#"{"image":"a:b","idempotent":true,"close_old_versions":true,"serve_without_quorum":true,"protocol":"h2c"}"#,
        r#"{"image":"a:b","secrets":["DB_PASSWORD","db.pem"],"calls":["resize"]}"#,
        r#"{"image":"a:b","cancel_on_disconnect":true,"compress":true,"units":["pages","prompt_tokens"]}"#,
        r#"{"image":"a","volumes":[{"name":"a","path":"b","size_mb":5,"failover":"snapshot","shared":false}]}"#,
        r#"{"image":"a:b","allowed_paths":["/v1/","/health"]}"#,
        r#"{"image":"a:b","allowed_paths":[]}"#,
        r#"{"image":"a:b","stream_idle_ms":60000}"#,
        r#"{"image":"a","accessories":{"db":{"command":["b"],"port":1,"revision":"c","secrets":["d"],"stop_grace_ms":2}}}"#,
        r#"{"image":"a","accessories":{"my_db":{"image":"b","port":1,"aliases":["c"],"container":{"args":["d"]},
            "env":{"E":"f"},"secret_env":{"G":"h"},"scaling":{"min":0},"volumes":[{"name":"i","path":"/j"}]}}}"#,
        r#"{"image":"a:b","webhook":{"scheme":"github","secret":"hook"}}"#,
        r#"{"image":"a:b","public_paths":["/up/"],"webhook":{"scheme":"slack","secret":"a","paths":["/b"]}}"#,
        r#"{"command":["sh","a.sh"],"protocol":"stdio"}"#,
        r#"{"command":["a"],"protocol":"lines"}"#,
        r#"{"image":"a","protocol":"tcp","port":5432,"payer":"callers","readiness_path":"/up"}"#,
        r#"{"command":["a"],"protocol":"none","scaling":{"min":1},"worker_of":"b"}"#,
        r#"{"image":"a","sends_events_to":"b","connector":{"from":"mqtt://c","alias":"d"}}"#,
        r#"{"image":"a","secret_env":{"A":"b"},"release":"c","release_timeout_ms":5}"#,
        r#"{"image":"a:b","services":["db"],"egress":[],"placement":{"disk":"ssd"}}"#,
        r#"{"image":"a:b","disk_mb":5,"body_max_bytes":7,"startup_probe":false}"#,
        r#"{"image":"a:b","reuse_connections":"auto","affinity":{"header":"Mcp-Session-Id"}}"#,
        r#"{"image":"a:b","reuse_connections":"always","affinity":{"cookie":"io"}}"#,
        r#"{"image":"a:b","reuse_connections":"never","anonymous_in_flight":1}"#,
        r#"{"image":"a:b","anonymous_requests_per_second":1000000}"#,
        r#"{"image":"a:b","rate":{"requests_per_second":5},"queue":{"max_wait_ms":7}}"#,
        r#"{"image":"a:b","scaling":{"keep_alive_ms":"adaptive","step":3}}"#,
        r#"{"image":"a:b","scaling":{"sleep_after_ms":"adaptive"}}"#,
        r#"{"image":"a:b","scaling":{"sleep_after_ms":0}}"#,
        r#"{"image":"a:b","retry":{"attempts":2},"on_success":"b","on_failure":"https://a.example/x"}"#,
        r#"{"image":"a:b","events":[{"source":"/shop","type":"order.*"},{"subject":"a"}]}"#,
        r#"{"image":"a:b","schedules":[{"name":"a","cron":"0 * * * *"},{"name":"b","cron":"@daily","time_zone":"Europe/Berlin","body":{"a":1},"overlap":"queue","catch_up":"all"}]}"#,
        r#"{"image":"a:b","public":true,"cors":{"origins":["https://a.example"],"methods":["PUT"],"credentials":true}}"#,
    ] {
        let spec: api::FunctionSpec = serde_json::from_str(json).unwrap();
        assert_eq!(to_api(&from_api(spec.clone()).unwrap(), clearance()), spec);
    }
}

#[test]
fn a_spec_needs_the_cluster_version_of_its_settings() {
    for (setting, version) in [
        (r#""port":1"#, 7),
        (r#""protocol":"none""#, 10),
        (r#""release":"a""#, 10),
        (r#""protocol":"tcp""#, 19),
    ] {
        let spec = from_api(
            serde_json::from_str(&format!(r#"{{"image":"a","close_old_versions":false,{setting}}}"#))
                .unwrap(),
        )
        .unwrap();
        let spec = Some(functions::SpecEdit::Deploy { spec: Box::new(spec), image: None });
        let edit = functions::Command::Edit {
            name: "a".parse().unwrap(),
            edit: functions::Edit { spec, ..functions::Edit::default() },
            by: "root".parse().unwrap(),
            change: muster_core::ids::ChangeId(1),
        };
        assert_eq!(Command::Functions(edit).required_version().0, version, "{setting}");
    }
}

#[test]
fn errors_name_the_invalid_field() {
    for (json, field) in [
        (r"{}", "image"),
        (r#"{"image":"a","queue":{"max_wait_ms":0}}"#, "queue.max_wait_ms"),
        (r#"{"image":"a","worker_of":"b"}"#, "worker_of"),
        (r#"{"image":"a","accessories":{"db":{"image":"b"}}}"#, "accessories.db.port"),
        (r#"{"image":"a","accessories":{"db":{"port":1}}}"#, "accessories.db"),
        (
            r#"{"image":"a","accessories":{"db":{"image":"b","port":1,"package":"c"}}}"#,
            "accessories.db.package",
        ),
        (r#"{"image":"a","accessories":{"db":{"image":"b","port":1,"aliases":["DB"]}}}"#, "accessories.db"),
        (r#"{"image":"a","accessories":{"localhost":{"image":"b","port":1}}}"#, "accessories.localhost"),
        (
            r#"{"image":"a","accessories":{"db":{"image":"b","port":1}},"workers":{"db":["c"]}}"#,
            "accessories.db",
        ),
        (r#"{"image":"a","connector":{"from":"b"}}"#, "connector"),
        (r#"{"image":"a","secret_env":{"A":"pg://a"}}"#, "secret_env.A"),
        (r#"{"image":"a","secret_env":{"A":"a"},"env":{"A":""}}"#, "secret_env.A"),
        (r#"{"image":"a","secret_env":{"A=b":"a"}}"#, "secret_env"),
        (r#"{"image":"a","secret_env":{"PORT":"a"}}"#, "secret_env.PORT"),
        (r#"{"image":"a","secret_env":{"MUSTER_KEY":"a"}}"#, "secret_env.MUSTER_KEY"),
        (r#"{"image":"a","release":" "}"#, "release"),
        (r#"{"image":"a","release_timeout_ms":1}"#, "release_timeout_ms"),
        (r#"{"image":"a","protocol":"tcp","public":true}"#, "public"),
        (r#"{"image":"a","protocol":"tcp","public_paths":["/a"]}"#, "public_paths"),
        (r#"{"image":"a","protocol":"tcp","routes":[{"host":"a.example"}]}"#, "routes"),
        (r#"{"image":"a","protocol":"tcp","webhook":{"scheme":"slack","secret":"a"}}"#, "webhook"),
        (r#"{"image":"a","protocol":"tcp","cors":{"origins":["*"]}}"#, "cors"),
        (r#"{"image":"a","protocol":"tcp","events":[{"type":"a"}]}"#, "events"),
        (r#"{"image":"a","protocol":"none","readiness_path":"/"}"#, "readiness_path"),
        (r#"{"image":"a","protocol":"none","events":[{"type":"a"}]}"#, "events"),
        (r#"{"image":"a","protocol":"none","public_paths":["/a"]}"#, "public_paths"),
        (r#"{"image":"a","public_paths":["/a/*"]}"#, "public_paths"),
        (r#"{"image":"a","public_paths":["/"],"webhook":{"scheme":"slack","secret":"a"}}"#, "public_paths"),
        (
            r#"{"image":"a","public_paths":["/a/"],"webhook":{"scheme":"slack","secret":"a","paths":["/a"]}}"#,
            "public_paths",
        ),
        (r#"{"image":"a","webhook":{"scheme":"slack","secret":"a","paths":[]}}"#, "webhook.paths"),
        (r#"{"image":"a","webhook":{"scheme":"slack","secret":"a","paths":["a"]}}"#, "webhook.paths"),
        (r#"{"image":"a","command":["b"]}"#, "image"),
        (r#"{"image":"a","scaling":{"target_utilization":0}}"#, "scaling.target_utilization"),
        (r#"{"image":"a","scaling":{"target_utilization":1.5}}"#, "scaling.target_utilization"),
        (r#"{"image":"a","concurrency":0}"#, "concurrency"),
        (r#"{"image":"a","secrets":["../key"]}"#, "secrets"),
        (r#"{"image":"a","webhook":{"scheme":"slack","secret":"../key"}}"#, "webhook.secret"),
        (r#"{"image":"a","calls":["a b"]}"#, "calls"),
        (r#"{"image":"a","services":["a.b"]}"#, "services"),
        (r#"{"image":"a","egress":["https://a.example"]}"#, "egress"),
        (r#"{"image":"a","disk_mb":0}"#, "disk_mb"),
        (r#"{"image":"a","body_max_bytes":0}"#, "body_max_bytes"),
        (r#"{"image":"a","affinity":{}}"#, "affinity"),
        (r#"{"image":"a","affinity":{"header":"a","cookie":"b"}}"#, "affinity"),
        (r#"{"image":"a","affinity":{"header":"Upgrade"}}"#, "affinity.header"),
        (r#"{"image":"a","affinity":{"cookie":""}}"#, "affinity.cookie"),
        (r#"{"image":"a","anonymous_in_flight":0}"#, "anonymous_in_flight"),
        (r#"{"image":"a","anonymous_requests_per_second":1000001}"#, "anonymous_requests_per_second"),
        (r#"{"image":"a","on_success":"ftp://a"}"#, "on_success"),
        (r#"{"image":"a","retry":{"attempts":0}}"#, "retry.attempts"),
        (r#"{"image":"a","schedules":[{"name":"a","cron":"x"}]}"#, "schedules.cron"),
        (r#"{"image":"a","schedules":[{"name":"a","cron":"0 0 31 2 *"}]}"#, "schedules.cron"),
        (r#"{"image":"a","schedules":[{"name":"a b","cron":"@daily"}]}"#, "schedules.name"),
        (r#"{"image":"a","scaling":{"step":0}}"#, "scaling.step"),
        (r#"{"image":"a","scaling":{"sleep_after_ms":2592000001}}"#, "scaling.sleep_after_ms"),
        (r#"{"image":"a","scaling":{"keep_alive_ms":18446744073709551615}}"#, "scaling.keep_alive_ms"),
    ] {
        let spec: api::FunctionSpec = serde_json::from_str(json).unwrap();
        assert_eq!(from_api(spec).unwrap_err().field, field, "{json}");
    }
}
