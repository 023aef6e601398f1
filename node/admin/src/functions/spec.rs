//! The spec of a function, between `muster-wire` and `muster-core`.
//!
//! Stored structs are taken apart without `..`, so a new field does not compile until [`to_api`] says who may read it.

use muster_api as api;
use muster_core::calls::{CatchUp, Overlap, Retry, Rule, Schedule};
use muster_core::functions::{
    self, Affinity, Destination, EventFilter, InvalidSpec, KeepAlive, Program, Purpose, ReuseConnections,
    ScalingPolicy, Source, Spec, Traffic,
};
use muster_core::ids::{InvalidId, PackageDigest};
use muster_core::private::Clearance;
use muster_core::tenants::{Tenancy, TenantSource};
use muster_core::units::Millis;
use muster_core::volumes::{Durability, Failover, VolumeSpec};
use muster_jobs::CronSchedule;
use serde_json::Value;

use super::accessories;

pub(super) fn from_api(spec: api::FunctionSpec) -> Result<Spec, InvalidSpec> {
    let mut spec = unchecked_from_api(spec)?;
    if spec.is_worker() {
        // No request would ever start it.
        spec.scaling.min = spec.scaling.min.max(1);
    }
    spec.validate()?;
    Ok(spec)
}

fn app_from_api(spec: &api::FunctionSpec) -> Result<functions::App, InvalidSpec> {
    let secret_env = spec.secret_env.iter().map(|(variable, secret)| {
        functions::check_secret_variable(variable)?;
        // Without the string, which is probably the value itself.
        let invalid = |error: InvalidId| InvalidSpec {
            field: format!("secret_env.{variable:.100}"),
            problem: format!("must be the name of a secret, not its value: {}", error.rule),
        };
        Ok((variable.clone(), secret.parse().map_err(invalid)?))
    });
    let invalid = |problem: &str| InvalidSpec { field: "worker_of".into(), problem: problem.into() };
    let purpose = match (&spec.worker_of, spec.connector.clone()) {
        (Some(_), Some(_)) => return Err(invalid("give either `worker_of` or `connector`, not both")),
        (Some(app), None) => {
            Some(Purpose::Worker(app.parse().map_err(|error: InvalidId| invalid(error.rule))?))
        }
        (None, connector) => {
            connector.map(|api::Connector { from, alias }| Purpose::Connector { from, alias })
        }
    };
    let workers = spec.workers.clone().into_iter().map(|(key, worker)| {
        let api::Worker { command, count, memory_mb, stop_grace_ms } = worker;
        (key, functions::WorkerSpec { command, count, memory_mb, stop_grace: stop_grace_ms.map(Millis) })
    });
    let accessories =
        spec.accessories.iter().map(|(key, it)| Ok((key.clone(), accessories::from_api(key, it.clone())?)));
    let accessory_of = spec.accessory_of.as_deref().map(str::parse).transpose();
    Ok(functions::App {
        accessories: accessories.collect::<Result<_, InvalidSpec>>()?,
        accessory_of: accessory_of.map_err(|error: InvalidId| InvalidSpec {
            field: "accessory_of".into(),
            problem: error.rule.into(),
        })?,
        workers: workers.collect(),
        tenants: spec.tenants.map(tenancy_from_api),
        commit: spec.commit.clone(),
        stop_grace: spec.stop_grace_ms.map(Millis),
        purpose,
        parent: None,
        secret_env: secret_env.collect::<Result<_, InvalidSpec>>()?,
        release: spec.release.clone(),
        health_command: spec.health_command.clone(),
        stack: spec.stack.clone().map(super::container::stack_from_api),
        release_timeout: spec.release_timeout_ms.map(Millis),
    })
}

pub(super) fn unchecked_from_api(spec: api::FunctionSpec) -> Result<Spec, InvalidSpec> {
    let invalid = |field: &str, problem: &str| InvalidSpec { field: field.into(), problem: problem.into() };
    let app = Box::new(app_from_api(&spec)?);
    let traffic = Box::new(traffic_from_api(&spec)?);
    let package = spec.package.as_deref().map(str::parse::<PackageDigest>).transpose();
    let package = package.map_err(|error| invalid("package", error.rule))?;
    let program = match (spec.image, spec.command) {
        (Some(image), None) => Program::Image(image),
        (None, Some(command)) => Program::Command(command),
        (Some(_), Some(_)) => return Err(invalid("image", "give either `image` or `command`, not both")),
        (None, None) => {
            return Err(invalid("image", "give either `image` or `command`"));
        }
    };
    let secrets: Result<_, InvalidId> = spec.secrets.iter().map(|name| name.parse()).collect();
    let secrets = secrets.map_err(|error| invalid("secrets", &error.to_string()))?;
    let calls: Result<_, InvalidId> = spec.calls.iter().map(|name| name.parse()).collect();
    let calls = calls.map_err(|error| invalid("calls", &error.to_string()))?;
    let webhook = spec.webhook.map(|webhook| {
        let secret = webhook.secret.parse();
        let secret = secret.map_err(|error: InvalidId| invalid("webhook.secret", &error.to_string()))?;
        let paths = webhook.paths.map(functions::PathPrefixes);
        Ok(Box::new(functions::Webhook { scheme: scheme_from_api(webhook.scheme), secret, paths }))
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
        max_wait: spec.queue.max_wait_ms.map(Millis),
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
        close_old_versions: spec.close_old_versions,
        cors: Box::new(cors_from_api(spec.cors)),
        protocol: match spec.protocol {
            api::Protocol::Http => functions::Protocol::Http1,
            api::Protocol::H2c => functions::Protocol::H2c,
            api::Protocol::Stdio => functions::Protocol::Stdio,
            api::Protocol::Lines => functions::Protocol::Lines,
            api::Protocol::Lambda => functions::Protocol::Lambda,
            api::Protocol::None => functions::Protocol::None,
            api::Protocol::Tcp => functions::Protocol::Tcp,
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
        container: Box::new(super::container::from_api(spec.container)?),
        labels: spec.labels,
        annotations: spec.annotations,
        serve_without_quorum: spec.serve_without_quorum,
        hosting: Box::new(functions::Hosting {
            services: spec.services.into_iter().collect(),
            egress: spec.egress,
            placement: spec.placement,
            disk_mb: spec.disk_mb,
            has_disposable_files: spec.disposable_files,
            body_max_bytes: spec.body_max_bytes,
            skips_probe: !spec.startup_probe,
            volumes: spec.volumes.into_iter().enumerate().map(volume_from_api).collect::<Result<_, _>>()?,
        }),
        traffic,
        app,
    })
}

fn volume_from_api((at, volume): (usize, api::VolumeSpec)) -> Result<VolumeSpec, InvalidSpec> {
    let api::VolumeSpec { name, path, size_mb, failover, shared, durability } = volume;
    let invalid =
        |error: InvalidId| InvalidSpec { field: format!("volumes[{at}].name"), problem: error.to_string() };
    let failover = match failover {
        api::Failover::Wait => Failover::Wait,
        api::Failover::Snapshot => Failover::Snapshot,
    };
    let durability = match durability {
        None => Durability::Unstated,
        Some(api::Durability::Snapshot) => Durability::Snapshot,
        Some(api::Durability::Synced) => Durability::Synced,
        Some(api::Durability::Replicated) => Durability::Replicated,
    };
    Ok(VolumeSpec { name: name.parse().map_err(invalid)?, path, size_mb, failover, shared, durability })
}

pub(super) fn volume_to_api(
    VolumeSpec { name, path, size_mb, failover, shared, durability }: VolumeSpec,
) -> api::VolumeSpec {
    let failover = match failover {
        Failover::Wait => api::Failover::Wait,
        Failover::Snapshot => api::Failover::Snapshot,
    };
    let durability = match durability {
        Durability::Unstated => None,
        Durability::Snapshot => Some(api::Durability::Snapshot),
        Durability::Synced => Some(api::Durability::Synced),
        Durability::Replicated => Some(api::Durability::Replicated),
    };
    api::VolumeSpec { name: name.to_string(), path, size_mb, failover, shared, durability }
}

fn tenancy_from_api(api::Tenants { from, max, delete_after_ms }: api::Tenants) -> Tenancy {
    let from = match from {
        api::TenantSource::Header => TenantSource::Header,
        api::TenantSource::Account => TenantSource::Account,
    };
    Tenancy { from, max, delete_after: delete_after_ms.map(Millis) }
}

pub(super) fn tenancy_to_api(&Tenancy { from, max, delete_after }: &Tenancy) -> api::Tenants {
    let from = match from {
        TenantSource::Header => api::TenantSource::Header,
        TenantSource::Account => api::TenantSource::Account,
    };
    api::Tenants { from, max, delete_after_ms: delete_after.map(|idle| idle.0) }
}

fn traffic_from_api(spec: &api::FunctionSpec) -> Result<Traffic, InvalidSpec> {
    let affinity = spec.affinity.clone().map(|api::Affinity { header, cookie }| match (header, cookie) {
        (Some(name), None) => Ok(Affinity::Header(name)),
        (None, Some(name)) => Ok(Affinity::Cookie(name)),
        _ => Err(InvalidSpec {
            field: "affinity".into(),
            problem: "give exactly one of `header` and `cookie`".into(),
        }),
    });
    let units: Result<_, InvalidId> = spec.units.iter().map(|name| name.parse()).collect();
    Ok(Traffic {
        cancel_on_disconnect: spec.cancel_on_disconnect,
        compress: spec.compress,
        stream_idle: spec.stream_idle_ms.map(Millis),
        allowed_paths: spec.allowed_paths.clone().map(functions::PathPrefixes),
        public_paths: functions::PathPrefixes(spec.public_paths.clone()),
        units: units.map_err(|error| InvalidSpec { field: "units".into(), problem: error.to_string() })?,
        reuse_connections: spec.reuse_connections.map(|reuse| match reuse {
            api::ReuseConnections::Auto => ReuseConnections::Auto,
            api::ReuseConnections::Always => ReuseConnections::Always,
            api::ReuseConnections::Never => ReuseConnections::Never,
        }),
        affinity: affinity.transpose()?,
        anonymous_in_flight: spec.anonymous_in_flight,
        anonymous_requests_per_second: spec.anonymous_requests_per_second,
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

pub(crate) fn retry_to_api(Retry { attempts, min_wait, max_wait }: Retry) -> api::Retry {
    api::Retry { attempts, min_wait_ms: min_wait.0, max_wait_ms: max_wait.0 }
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
    let functions::Route { host, prefix, alias } = route.clone();
    let path = if prefix.is_empty() { "/".to_owned() } else { prefix };
    api::Route { host, path, alias: alias.map(|alias| alias.to_string()) }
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

/// The spec as a reader may see it. Whatever may hold a secret goes through [`private`].
pub(crate) fn to_api(spec: &Spec, clearance: Option<Clearance>) -> api::FunctionSpec {
    let Spec {
        source: Source { program, package },
        env,
        port,
        readiness_path,
        memory_mb,
        cpu_millis,
        concurrency,
        timeout,
        startup_timeout,
        scaling,
        max_waiting,
        max_wait,
        payer,
        usage_durability,
        idempotent,
        public,
        close_old_versions,
        cors,
        protocol,
        secrets,
        calls,
        background,
        rate: functions::CallRate { requests_per_second, in_flight },
        webhook,
        routes,
        container,
        labels,
        annotations,
        serve_without_quorum,
        hosting,
        traffic,
        app,
    } = spec.spelled_out();
    let functions::Background {
        events_to,
        concurrency: jobs,
        max_age,
        retry,
        on_success,
        on_failure,
        schedules,
        events,
    } = *background;
    let functions::Hosting {
        services,
        egress,
        placement,
        disk_mb,
        body_max_bytes,
        skips_probe,
        volumes,
        has_disposable_files,
    } = *hosting;
    let Traffic {
        reuse_connections,
        affinity,
        anonymous_in_flight,
        anonymous_requests_per_second,
        cancel_on_disconnect,
        units,
        compress,
        allowed_paths,
        stream_idle,
        public_paths,
    } = *traffic;
    let functions::App {
        secret_env,
        release,
        release_timeout,
        purpose,
        workers,
        stop_grace,
        commit,
        accessories,
        accessory_of,
        tenants,
        parent: _,
        health_command,
        stack,
    } = *app;
    let accessories = accessories.into_iter().map(|(key, accessory)| (key, accessories::to_api(accessory)));
    let workers = workers.into_iter().map(|(key, worker)| {
        let functions::WorkerSpec { command, count, memory_mb, stop_grace } = worker;
        (key, api::Worker { command, count, memory_mb, stop_grace_ms: stop_grace.map(|grace| grace.0) })
    });
    let (worker_of, connector) = match purpose {
        Some(Purpose::Worker(app)) => (Some(app.to_string()), None),
        Some(Purpose::Connector { from, alias }) => (None, Some(api::Connector { from, alias })),
        None => (None, None),
    };
    let (image, command) = match program {
        Program::Image(image) => (Some(image), None),
        Program::Command(words) if clearance.is_some() => (None, Some(words)),
        Program::Command(words) => (None, Some(words.into_iter().take(1).collect())),
    };
    let filter = |EventFilter { source, kind, subject }| api::EventFilter { source, kind, subject };
    let secret_env = secret_env.into_iter().map(|(variable, secret)| (variable, secret.to_string()));
    api::FunctionSpec {
        // For accounts that manage the function.
        env: private(clearance, env),
        secret_env: private(clearance, secret_env.collect()),
        annotations: private(clearance, annotations),
        container: private(clearance, super::container::to_api(*container)),
        release: private(clearance, release),
        health_command: private(clearance, health_command),
        stack: private(clearance, stack.map(super::container::stack_to_api)),
        release_timeout_ms: private(clearance, release_timeout.map(|timeout| timeout.0)),
        schedules: private(clearance, schedules.into_iter().map(schedule_to_api).collect()),
        on_success: destination_to_api(on_success, clearance),
        on_failure: destination_to_api(on_failure, clearance),
        services: private(clearance, services.into_iter().collect()),
        egress: private(clearance, egress),
        workers: private(clearance, workers.collect()),
        accessories: private(clearance, accessories.collect()),
        commit: private(clearance, commit),
        // For every account that may see it.
        stop_grace_ms: stop_grace.map(|grace| grace.0),
        image,
        command,
        package: package.map(|package| package.to_string()),
        port,
        readiness_path,
        memory_mb,
        cpu_millis,
        concurrency,
        timeout_ms: timeout.0,
        stream_idle_ms: stream_idle.map(|idle| idle.0),
        startup_timeout_ms: startup_timeout.0,
        scaling: scaling_to_api(scaling),
        queue: api::Queue { max_waiting, max_wait_ms: max_wait.map(|wait| wait.0) },
        payer: match payer {
            functions::Payer::Owner => api::Payer::Owner,
            functions::Payer::Callers => api::Payer::Callers,
        },
        usage_durability: match usage_durability {
            functions::UsageDurability::Interval => api::UsageDurability::Interval,
            functions::UsageDurability::Acknowledged => api::UsageDurability::Acknowledged,
            functions::UsageDurability::Replicated => api::UsageDurability::Replicated,
        },
        idempotent,
        public,
        close_old_versions,
        cors: cors_to_api(&cors),
        protocol: match protocol {
            functions::Protocol::Http1 => api::Protocol::Http,
            functions::Protocol::H2c => api::Protocol::H2c,
            functions::Protocol::Stdio => api::Protocol::Stdio,
            functions::Protocol::Lines => api::Protocol::Lines,
            functions::Protocol::Lambda => api::Protocol::Lambda,
            functions::Protocol::None => api::Protocol::None,
            functions::Protocol::Tcp => api::Protocol::Tcp,
        },
        secrets: secrets.iter().map(ToString::to_string).collect(),
        calls: calls.iter().map(ToString::to_string).collect(),
        retry: retry_to_api(retry),
        events: events.into_iter().map(filter).collect(),
        rate: api::Rate { requests_per_second, in_flight },
        webhook: webhook.map(|webhook| webhook_to_api(*webhook)),
        background: api::Background { concurrency: jobs, max_age_ms: max_age.map(|age| age.0) },
        routes: routes.iter().map(route_to_api).collect(),
        labels,
        serve_without_quorum,
        placement,
        disk_mb,
        disposable_files: has_disposable_files,
        body_max_bytes,
        startup_probe: !skips_probe,
        reuse_connections: reuse_connections.map(|reuse| match reuse {
            ReuseConnections::Auto => api::ReuseConnections::Auto,
            ReuseConnections::Always => api::ReuseConnections::Always,
            ReuseConnections::Never => api::ReuseConnections::Never,
        }),
        affinity: affinity.map(|affinity| match affinity {
            Affinity::Header(name) => api::Affinity { header: Some(name), cookie: None },
            Affinity::Cookie(name) => api::Affinity { header: None, cookie: Some(name) },
        }),
        worker_of,
        accessory_of: accessory_of.map(|app| app.to_string()),
        connector,
        sends_events_to: events_to.map(|to| to.to_string()),
        anonymous_in_flight,
        anonymous_requests_per_second,
        cancel_on_disconnect,
        compress,
        allowed_paths: allowed_paths.map(|paths| paths.0),
        public_paths: public_paths.0,
        units: units.iter().map(ToString::to_string).collect(),
        volumes: volumes.into_iter().map(volume_to_api).collect(),
        tenants: tenants.as_ref().map(tenancy_to_api),
    }
}

/// A reader without a clearance sees the value as not set.
pub(crate) fn private<T: Default>(clearance: Option<Clearance>, value: T) -> T {
    clearance.map(|_| value).unwrap_or_default()
}

pub(crate) fn destination_to_api(to: Option<Destination>, clearance: Option<Clearance>) -> Option<String> {
    private(clearance, to.map(|to| to.as_str().to_owned()))
}

pub(super) fn scaling_to_api(policy: ScalingPolicy) -> api::Scaling {
    let ScalingPolicy { min, max, step, target_permille, window, keep_alive, sleep_after } = policy;
    api::Scaling {
        min,
        max,
        step,
        target_utilization: ratio(target_permille),
        window_ms: window.0,
        keep_alive_ms: keep_alive_to_api(keep_alive),
        sleep_after_ms: sleep_after.map(keep_alive_to_api),
    }
}

fn webhook_to_api(functions::Webhook { scheme, secret, paths }: functions::Webhook) -> api::Webhook {
    let scheme = match scheme {
        functions::Scheme::GitHub => api::WebhookScheme::GitHub,
        functions::Scheme::Stripe => api::WebhookScheme::Stripe,
        functions::Scheme::Slack => api::WebhookScheme::Slack,
        functions::Scheme::Standard => api::WebhookScheme::Standard,
    };
    api::Webhook { scheme, secret: secret.to_string(), paths: paths.map(|paths| paths.0) }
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
        command: schedule.command,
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

fn schedule_to_api(schedule: Schedule) -> api::Schedule {
    let Schedule { name, rule: Rule { cron, time_zone }, body, is_json, overlap, catch_up, command } =
        schedule;
    let text = || Value::String(body.clone());
    api::Schedule {
        name,
        cron,
        time_zone,
        command,
        body: if is_json {
            Some(serde_json::from_str(&body).unwrap_or_else(|_| text()))
        } else {
            (!body.is_empty()).then(text)
        },
        overlap: match overlap {
            Overlap::Skip => api::Overlap::Skip,
            Overlap::Queue => api::Overlap::Queue,
            Overlap::Allow => api::Overlap::Allow,
        },
        catch_up: match catch_up {
            CatchUp::None => api::CatchUp::None,
            CatchUp::One => api::CatchUp::One,
            CatchUp::All => api::CatchUp::All,
        },
    }
}

#[cfg(test)]
#[path = "spec_tests.rs"]
mod tests;
