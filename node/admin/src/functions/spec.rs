//! The spec of a function, between `muster-api` and `muster-core`.

use muster_api as api;
use muster_core::calls::{CatchUp, Overlap, Retry, Rule, Schedule};
use muster_core::functions::{
    self, Destination, EventFilter, InvalidSpec, KeepAlive, Program, ScalingPolicy, Source, Spec,
};
use muster_core::ids::{InvalidId, PackageDigest};
use muster_core::units::Millis;
use muster_jobs::CronSchedule;
use serde_json::Value;

use super::traffic;

pub(super) fn from_api(full: api::FullSpec) -> Result<Spec, InvalidSpec> {
    let (app, is_worker) = (Box::new(app_from_api(&full)?), full.is_worker());
    let mut spec = Spec { app, ..base_from_api(full.into_base())? };
    if is_worker {
        spec.protocol = functions::Protocol::None;
        // No request would ever start it.
        spec.scaling.min = spec.scaling.min.max(1);
    }
    spec.validate()?;
    Ok(spec)
}

fn app_from_api(spec: &api::FullSpec) -> Result<functions::App, InvalidSpec> {
    let secret_env = spec.secret_env.iter().map(|(variable, secret)| {
        functions::check_secret_variable(variable)?;
        // Without the string, which is probably the value itself.
        let invalid = |error: InvalidId| InvalidSpec {
            field: format!("secret_env.{variable:.100}"),
            problem: format!("must be the name of a secret, not its value: {}", error.rule),
        };
        Ok((variable.clone(), secret.parse().map_err(invalid)?))
    });
    Ok(functions::App {
        secret_env: secret_env.collect::<Result<_, InvalidSpec>>()?,
        release: spec.release.clone(),
        release_timeout: spec.release_timeout_ms.map(Millis),
    })
}

fn base_from_api(spec: api::FunctionSpec) -> Result<Spec, InvalidSpec> {
    let invalid = |field: &str, problem: &str| InvalidSpec { field: field.into(), problem: problem.into() };
    let traffic = Box::new(traffic::from_api(&spec)?);
    let package = spec.package.as_deref().map(str::parse::<PackageDigest>).transpose();
    let package = package.map_err(|error| invalid("package", error.rule))?;
    let program = match (spec.image, spec.command) {
        (Some(image), None) => Program::Image(image),
        (None, Some(command)) => Program::Command(command),
        (Some(_), Some(_)) => return Err(invalid("image", "give either `image` or `command`, not both")),
        (None, None) => {
            return Err(invalid("image", "give `image` (for Docker) or `command` (for the process engine)"));
        }
    };
    let secrets: Result<_, InvalidId> = spec.secrets.iter().map(|name| name.parse()).collect();
    let secrets = secrets.map_err(|error| invalid("secrets", &error.to_string()))?;
    let calls: Result<_, InvalidId> = spec.calls.iter().map(|name| name.parse()).collect();
    let calls = calls.map_err(|error| invalid("calls", &error.to_string()))?;
    let webhook = spec.webhook.map(|webhook| {
        let secret = webhook.secret.parse();
        let secret = secret.map_err(|error: InvalidId| invalid("webhook.secret", &error.to_string()))?;
        Ok(Box::new(functions::Webhook { scheme: scheme_from_api(webhook.scheme), secret }))
    });
    let target = spec.scaling.target_utilization;
    if !(0.001..=1.0).contains(&target) {
        return Err(invalid("scaling.target_utilization", "must be between 0.001 and 1"));
    }
    Ok(Spec {
        source: Source { program, package },
        env: spec.env,
        port: spec.port,
        readiness_path: spec.readiness_path,
        memory_mb: spec.memory_mb,
        cpu_millis: spec.cpu_millis,
        concurrency: spec.concurrency,
        timeout: Millis(spec.timeout_ms),
        startup_timeout: Millis(spec.startup_timeout_ms),
        scaling: ScalingPolicy {
            min: spec.scaling.min,
            max: spec.scaling.max,
            step: spec.scaling.step,
            target_permille: permille(target),
            window: Millis(spec.scaling.window_ms),
            keep_alive: keep_alive_from_api(spec.scaling.keep_alive_ms),
            sleep_after: spec.scaling.sleep_after_ms.map(keep_alive_from_api),
        },
        max_waiting: spec.queue.max_waiting,
        payer: match spec.payer {
            api::Payer::Owner => functions::Payer::Owner,
            api::Payer::Callers => functions::Payer::Callers,
        },
        usage_durability: match spec.usage_durability {
            api::UsageDurability::Interval => functions::UsageDurability::Interval,
            api::UsageDurability::Acknowledged => functions::UsageDurability::Acknowledged,
            api::UsageDurability::Replicated => functions::UsageDurability::Replicated,
        },
        idempotent: spec.idempotent,
        public: spec.public,
        cors: Box::new(cors_from_api(spec.cors)),
        protocol: match spec.protocol {
            api::Protocol::Http => functions::Protocol::Http1,
            api::Protocol::H2c => functions::Protocol::H2c,
            api::Protocol::Stdio => functions::Protocol::Stdio,
            api::Protocol::Lines => functions::Protocol::Lines,
            api::Protocol::Lambda => functions::Protocol::Lambda,
        },
        secrets,
        calls,
        background: Box::new(background_from_api(
            spec.retry,
            spec.on_success,
            spec.on_failure,
            spec.schedules,
            spec.events,
            spec.sends_events_to.as_deref(),
            &spec.background,
        )?),
        rate: functions::CallRate {
            requests_per_second: spec.rate.requests_per_second,
            in_flight: spec.rate.in_flight,
        },
        webhook: webhook.transpose()?,
        routes: spec.routes.into_iter().map(route_from_api).collect::<Result<_, _>>()?,
        container: Box::new(functions::Container {
            entrypoint: spec.container.entrypoint,
            args: spec.container.args,
            working_dir: spec.container.working_dir,
        }),
        labels: spec.labels,
        annotations: spec.annotations,
        serve_without_quorum: spec.serve_without_quorum,
        hosting: Box::new(functions::Hosting {
            services: spec.services.into_iter().collect(),
            egress: spec.egress,
            placement: spec.placement,
            disk_mb: spec.disk_mb,
            body_max_bytes: spec.body_max_bytes,
            skips_probe: !spec.startup_probe,
        }),
        traffic,
        app: Box::default(),
    })
}

pub(crate) fn cors_from_api(cors: api::Cors) -> functions::Cors {
    let api::Cors { origins, methods, headers, exposed_headers, credentials } = cors;
    functions::Cors { origins, methods, headers, exposed_headers, credentials }
}

pub(crate) fn cors_to_api(cors: &functions::Cors) -> api::Cors {
    let functions::Cors { origins, methods, headers, exposed_headers, credentials } = cors.clone();
    api::Cors { origins, methods, headers, exposed_headers, credentials }
}

pub(crate) fn retry_to_api(retry: Retry) -> api::Retry {
    api::Retry { attempts: retry.attempts, min_wait_ms: retry.min_wait.0, max_wait_ms: retry.max_wait.0 }
}

fn keep_alive_from_api(time: api::KeepAlive) -> KeepAlive {
    match time {
        api::KeepAlive::Millis(millis) => KeepAlive::Fixed(Millis(millis)),
        api::KeepAlive::Named(api::NamedKeepAlive::Adaptive) => KeepAlive::Adaptive,
    }
}

fn keep_alive_to_api(time: KeepAlive) -> api::KeepAlive {
    match time {
        KeepAlive::Fixed(span) => api::KeepAlive::Millis(span.0),
        KeepAlive::Adaptive => api::KeepAlive::ADAPTIVE,
    }
}

pub(crate) fn route_from_api(route: api::Route) -> Result<functions::Route, InvalidSpec> {
    let invalid = |error: InvalidId| InvalidSpec { field: "routes.alias".into(), problem: error.to_string() };
    Ok(functions::Route {
        host: route.host.trim_end_matches('.').to_ascii_lowercase(),
        prefix: route.path.trim_end_matches('/').to_owned(),
        alias: route.alias.map(|alias| alias.parse()).transpose().map_err(invalid)?,
    })
}

pub(crate) fn route_to_api(route: &functions::Route) -> api::Route {
    let path = if route.prefix.is_empty() { "/" } else { &route.prefix };
    api::Route {
        host: route.host.clone(),
        path: path.to_owned(),
        alias: route.alias.as_ref().map(ToString::to_string),
    }
}

fn scheme_from_api(scheme: api::WebhookScheme) -> functions::Scheme {
    match scheme {
        api::WebhookScheme::GitHub => functions::Scheme::GitHub,
        api::WebhookScheme::Stripe => functions::Scheme::Stripe,
        api::WebhookScheme::Slack => functions::Scheme::Slack,
        api::WebhookScheme::Standard => functions::Scheme::Standard,
    }
}

pub(crate) fn background_from_api(
    retry: api::Retry,
    on_success: Option<String>,
    on_failure: Option<String>,
    schedules: Vec<api::Schedule>,
    events: Vec<api::EventFilter>,
    events_to: Option<&str>,
    limits: &api::Background,
) -> Result<functions::Background, InvalidSpec> {
    let destination =
        |text: Option<String>, field| text.map(|text| Destination::parse(&text, field)).transpose();
    let invalid =
        |error: InvalidId| InvalidSpec { field: "sends_events_to".into(), problem: error.to_string() };
    Ok(functions::Background {
        events_to: events_to.map(str::parse).transpose().map_err(invalid)?,
        concurrency: limits.concurrency,
        max_age: limits.max_age_ms.map(Millis),
        retry: Retry {
            attempts: retry.attempts,
            min_wait: Millis(retry.min_wait_ms),
            max_wait: Millis(retry.max_wait_ms),
        },
        on_success: destination(on_success, "on_success")?,
        on_failure: destination(on_failure, "on_failure")?,
        schedules: schedules.into_iter().map(schedule_from_api).collect::<Result<_, _>>()?,
        events: events
            .into_iter()
            .map(|filter| EventFilter { source: filter.source, kind: filter.kind, subject: filter.subject })
            .collect(),
    })
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be within 0.001..=1")]
fn permille(ratio: f64) -> u32 {
    (ratio * 1000.0).round() as u32
}

fn ratio(permille: u32) -> f64 {
    f64::from(permille) / 1000.0
}

pub(crate) fn to_api(spec: &Spec) -> api::FullSpec {
    let mut full = api::FullSpec::from(base_to_api(spec));
    full.set_worker(spec.is_worker());
    full.secret_env =
        spec.app.secret_env.iter().map(|(name, secret)| (name.clone(), secret.to_string())).collect();
    full.release.clone_from(&spec.app.release);
    full.release_timeout_ms = spec.app.release_timeout.map(|timeout| timeout.0);
    full
}

fn base_to_api(spec: &Spec) -> api::FunctionSpec {
    api::FunctionSpec {
        image: spec.source.image().map(str::to_owned),
        command: spec.source.command().map(<[String]>::to_vec),
        package: spec.source.package.map(|package| package.to_string()),
        env: spec.env.clone(),
        port: spec.port,
        readiness_path: spec.readiness_path.clone(),
        memory_mb: spec.memory_mb,
        cpu_millis: spec.cpu_millis,
        concurrency: spec.concurrency,
        timeout_ms: spec.timeout.0,
        startup_timeout_ms: spec.startup_timeout.0,
        scaling: api::Scaling {
            min: spec.scaling.min,
            max: spec.scaling.max,
            step: spec.scaling.step,
            target_utilization: ratio(spec.scaling.target_permille),
            window_ms: spec.scaling.window.0,
            keep_alive_ms: keep_alive_to_api(spec.scaling.keep_alive),
            sleep_after_ms: spec.scaling.sleep_after.map(keep_alive_to_api),
        },
        queue: api::Queue { max_waiting: spec.max_waiting },
        payer: match spec.payer {
            functions::Payer::Owner => api::Payer::Owner,
            functions::Payer::Callers => api::Payer::Callers,
        },
        usage_durability: match spec.usage_durability {
            functions::UsageDurability::Interval => api::UsageDurability::Interval,
            functions::UsageDurability::Acknowledged => api::UsageDurability::Acknowledged,
            functions::UsageDurability::Replicated => api::UsageDurability::Replicated,
        },
        idempotent: spec.idempotent,
        public: spec.public,
        cors: cors_to_api(&spec.cors),
        protocol: match spec.protocol {
            functions::Protocol::Http1 | functions::Protocol::None => api::Protocol::Http,
            functions::Protocol::H2c => api::Protocol::H2c,
            functions::Protocol::Stdio => api::Protocol::Stdio,
            functions::Protocol::Lines => api::Protocol::Lines,
            functions::Protocol::Lambda => api::Protocol::Lambda,
        },
        secrets: spec.secrets.iter().map(ToString::to_string).collect(),
        calls: spec.calls.iter().map(ToString::to_string).collect(),
        retry: retry_to_api(spec.background.retry),
        on_success: spec.background.on_success.as_ref().map(|to| to.as_str().to_owned()),
        on_failure: spec.background.on_failure.as_ref().map(|to| to.as_str().to_owned()),
        schedules: spec.background.schedules.iter().map(schedule_to_api).collect(),
        events: spec
            .background
            .events
            .iter()
            .map(|filter| api::EventFilter {
                source: filter.source.clone(),
                kind: filter.kind.clone(),
                subject: filter.subject.clone(),
            })
            .collect(),
        rate: api::Rate {
            requests_per_second: spec.rate.requests_per_second,
            in_flight: spec.rate.in_flight,
        },
        webhook: spec.webhook.as_ref().map(|webhook| api::Webhook {
            scheme: match webhook.scheme {
                functions::Scheme::GitHub => api::WebhookScheme::GitHub,
                functions::Scheme::Stripe => api::WebhookScheme::Stripe,
                functions::Scheme::Slack => api::WebhookScheme::Slack,
                functions::Scheme::Standard => api::WebhookScheme::Standard,
            },
            secret: webhook.secret.to_string(),
        }),
        background: api::Background {
            concurrency: spec.background.concurrency,
            max_age_ms: spec.background.max_age.map(|age| age.0),
        },
        routes: spec.routes.iter().map(route_to_api).collect(),
        container: api::Container {
            entrypoint: spec.container.entrypoint.clone(),
            args: spec.container.args.clone(),
            working_dir: spec.container.working_dir.clone(),
        },
        labels: spec.labels.clone(),
        annotations: spec.annotations.clone(),
        serve_without_quorum: spec.serve_without_quorum,
        services: spec.hosting.services.iter().cloned().collect(),
        egress: spec.hosting.egress.clone(),
        placement: spec.hosting.placement.clone(),
        disk_mb: spec.hosting.disk_mb,
        body_max_bytes: spec.hosting.body_max_bytes,
        startup_probe: !spec.hosting.skips_probe,
        reuse_connections: spec.traffic.reuse_connections.map(traffic::reuse_to_api),
        affinity: spec.traffic.affinity.as_ref().map(traffic::affinity_to_api),
        sends_events_to: spec.background.events_to.as_ref().map(ToString::to_string),
        anonymous_in_flight: spec.traffic.anonymous_in_flight,
        anonymous_requests_per_second: spec.traffic.anonymous_requests_per_second,
    }
}

fn schedule_from_api(schedule: api::Schedule) -> Result<Schedule, InvalidSpec> {
    let rule = Rule { cron: schedule.cron, time_zone: schedule.time_zone };
    CronSchedule::check(&rule)?;
    let (body, is_json) = match schedule.body {
        None => (String::new(), false),
        Some(Value::String(text)) => (text, false),
        Some(value) => (value.to_string(), true),
    };
    Ok(Schedule {
        name: schedule.name,
        rule,
        body,
        is_json,
        overlap: match schedule.overlap {
            api::Overlap::Skip => Overlap::Skip,
            api::Overlap::Queue => Overlap::Queue,
            api::Overlap::Allow => Overlap::Allow,
        },
        catch_up: match schedule.catch_up {
            api::CatchUp::None => CatchUp::None,
            api::CatchUp::One => CatchUp::One,
            api::CatchUp::All => CatchUp::All,
        },
    })
}

fn schedule_to_api(schedule: &Schedule) -> api::Schedule {
    let text = || Value::String(schedule.body.clone());
    api::Schedule {
        name: schedule.name.clone(),
        cron: schedule.rule.cron.clone(),
        time_zone: schedule.rule.time_zone.clone(),
        body: match schedule.is_json {
            true => Some(serde_json::from_str(&schedule.body).unwrap_or_else(|_| text())),
            false => Some(text()).filter(|_| !schedule.body.is_empty()),
        },
        overlap: match schedule.overlap {
            Overlap::Skip => api::Overlap::Skip,
            Overlap::Queue => api::Overlap::Queue,
            Overlap::Allow => api::Overlap::Allow,
        },
        catch_up: match schedule.catch_up {
            CatchUp::None => api::CatchUp::None,
            CatchUp::One => api::CatchUp::One,
            CatchUp::All => api::CatchUp::All,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_converted_spec_converts_back() {
        for json in [
            r#"{"image":"a:b","idempotent":true,"serve_without_quorum":true,"protocol":"h2c"}"#,
            r#"{"image":"a:b","secrets":["DB_PASSWORD","db.pem"],"calls":["resize"]}"#,
            r#"{"image":"a:b","webhook":{"scheme":"github","secret":"hook"}}"#,
            r#"{"command":["sh","a.sh"],"protocol":"stdio"}"#,
            r#"{"command":["a"],"protocol":"lines"}"#,
            r#"{"command":["a"],"protocol":"none","scaling":{"min":1}}"#,
            r#"{"image":"a","secret_env":{"A":"b"},"release":"c","release_timeout_ms":5}"#,
            r#"{"image":"a:b","services":["db"],"egress":[],"placement":{"disk":"ssd"}}"#,
            r#"{"image":"a:b","disk_mb":5,"body_max_bytes":7,"startup_probe":false}"#,
            r#"{"image":"a:b","reuse_connections":"auto","affinity":{"header":"Mcp-Session-Id"}}"#,
            r#"{"image":"a:b","reuse_connections":"always","affinity":{"cookie":"io"}}"#,
            r#"{"image":"a:b","reuse_connections":"never","anonymous_in_flight":1}"#,
            r#"{"image":"a:b","anonymous_requests_per_second":1000000}"#,
            r#"{"image":"a:b","rate":{"requests_per_second":5}}"#,
            r#"{"image":"a:b","scaling":{"keep_alive_ms":"adaptive","step":3}}"#,
            r#"{"image":"a:b","scaling":{"sleep_after_ms":"adaptive"}}"#,
            r#"{"image":"a:b","scaling":{"sleep_after_ms":0}}"#,
            r#"{"image":"a:b","retry":{"attempts":2},"on_success":"b","on_failure":"https://a.example/x"}"#,
            r#"{"image":"a:b","events":[{"source":"/shop","type":"order.*"},{"subject":"a"}]}"#,
            r#"{"image":"a:b","schedules":[{"name":"a","cron":"0 * * * *"},{"name":"b","cron":"@daily","time_zone":"Europe/Berlin","body":{"a":1},"overlap":"queue","catch_up":"all"}]}"#,
            r#"{"image":"a:b","public":true,"cors":{"origins":["https://a.example"],"methods":["PUT"],"credentials":true}}"#,
        ] {
            let spec: api::FullSpec = serde_json::from_str(json).unwrap();
            assert_eq!(to_api(&from_api(spec.clone()).unwrap()), spec);
        }
    }

    #[test]
    fn only_the_settings_for_apps_need_cluster_version_10() {
        for (setting, version) in [(r#""port":1"#, 7), (r#""protocol":"none""#, 10), (r#""release":"a""#, 10)]
        {
            let spec =
                from_api(serde_json::from_str(&format!(r#"{{"image":"a",{setting}}}"#)).unwrap()).unwrap();
            let spec = Some(functions::SpecEdit::Deploy { spec: Box::new(spec), image: None });
            let edit = functions::Command::Edit {
                name: "a".parse().unwrap(),
                edit: functions::Edit { spec, ..functions::Edit::default() },
                by: "root".parse().unwrap(),
                change: muster_core::ids::ChangeId(1),
            };
            assert_eq!(muster_core::Command::Functions(edit).required_version().0, version, "{setting}");
        }
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (json, field) in [
            (r"{}", "image"),
            (r#"{"image":"a","secret_env":{"A":"pg://a"}}"#, "secret_env.A"),
            (r#"{"image":"a","secret_env":{"A":"a"},"env":{"A":""}}"#, "secret_env.A"),
            (r#"{"image":"a","secret_env":{"A=b":"a"}}"#, "secret_env"),
            (r#"{"image":"a","secret_env":{"PORT":"a"}}"#, "secret_env.PORT"),
            (r#"{"image":"a","secret_env":{"MUSTER_KEY":"a"}}"#, "secret_env.MUSTER_KEY"),
            (r#"{"image":"a","release":" "}"#, "release"),
            (r#"{"image":"a","release_timeout_ms":1}"#, "release_timeout_ms"),
            (r#"{"image":"a","protocol":"none","readiness_path":"/"}"#, "readiness_path"),
            (r#"{"image":"a","protocol":"none","events":[{"type":"a"}]}"#, "events"),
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
            let spec: api::FullSpec = serde_json::from_str(json).unwrap();
            assert_eq!(from_api(spec).unwrap_err().field, field, "{json}");
        }
    }
}
