//! `muster functions`: list functions.

use muster_client::List;
use muster_client::api::{
    Affinity, Durability, Function, FunctionSpec, KeepAlive, NamedKeepAlive, Payer, Protocol,
    ReuseConnections, TenantSource,
};
use muster_core::tenants::TENANTS_DEFAULT;
use muster_outbound::redact;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{cores, duration, memory, moment, moment_or_none};
use super::output::{Table, note};
use super::paging::Paging;
use super::{completion, delete};

/// The most characters of a source in the table.
const SOURCE_WIDTH: usize = 40;

/// List functions, or show one in detail
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function to show. Without it, all functions are listed
    #[arg(value_name = "NAME", add = completion::functions())]
    name: Option<String>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// List functions
    List(Paging),
    /// Show a function in detail
    Show {
        /// The function
        #[arg(add = completion::functions())]
        name: String,
    },
    Delete(delete::Arguments),
}

impl Verb {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Verb::List(paging) => run(context, Arguments { name: None, paging }).await,
            Verb::Show { name } => {
                run(context, Arguments { name: Some(name), paging: Paging::default() }).await
            }
            Verb::Delete(arguments) => delete::run(context, arguments).await,
        }
    }
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    if let Some(name) = arguments.name {
        let function = context.client.function(&name).await.doing(format_args!("show function `{name}`"))?;
        let grants = if context.output.is_for_people() {
            super::grants::section(&context.client, &name).await?
        } else {
            String::new()
        };
        return context.output.show(&function, || details(&function) + &grants);
    }
    let functions =
        arguments.paging.read(&context.client, List::functions()).await.doing("list functions")?;
    context.output.list(&functions, "functions", || table(&functions))?;
    if context.output.is_for_people() {
        for function in &functions {
            if let Some(warning) = &function.warning {
                note(&format!("warning: function `{}`: {warning}", function.name));
            }
        }
    }
    Ok(())
}

pub(super) fn table<'a>(functions: impl IntoIterator<Item = &'a Function>) -> Table {
    let mut table = Table::new(&[
        "NAME",
        "?OWNER",
        ">VERSION",
        ">READY",
        "?>LAUNCHING",
        "?>DRAINING",
        "HEALTH",
        "SOURCE",
        "CHANGED",
    ]);
    for function in functions {
        let counts = function.instances;
        table.row([
            function.name.clone(),
            function.owner.clone(),
            function.version.to_string(),
            counts.ready.to_string(),
            counts.launching.to_string(),
            counts.draining.to_string(),
            function.health.clone(),
            source(&function.spec),
            moment(&function.changed_at),
        ]);
    }
    table
}

/// At most `width` characters of the first line, because commands may contain whole programs.
pub(super) fn first_words(text: String, width: usize) -> String {
    match text.char_indices().nth(width) {
        None if !text.contains('\n') => text,
        end => {
            let end = end.map_or(text.len(), |(end, _)| end);
            let line = text.get(..end).and_then(|text| text.lines().next()).unwrap_or_default();
            format!("{}…", line.trim_end())
        }
    }
}

/// The beginning of the source, for a table.
pub(super) fn source(spec: &FunctionSpec) -> String {
    first_words(whole_source(spec), SOURCE_WIDTH)
}

fn whole_source(spec: &FunctionSpec) -> String {
    match (&spec.image, &spec.command) {
        (Some(image), _) => image.clone(),
        (None, Some(command)) => redact::tokens(&command.join(" ")),
        (None, None) => String::new(),
    }
}

fn tenants(function: &Function) -> String {
    let Some(tenants) = function.spec.tenants else { return String::new() };
    let from = match tenants.from {
        TenantSource::Header => "the header Muster-Tenant",
        TenantSource::Account => "account",
    };
    let count = function.tenants.and_then(|it| it.count).map(|count| format!("{count} of "));
    let expiry = tenants.delete_after_ms.map(|idle| format!(", deleted if unused for {}", duration(idle)));
    format!(
        "{}at most {}, by {from}{}",
        count.unwrap_or_default(),
        tenants.max.unwrap_or(TENANTS_DEFAULT),
        expiry.unwrap_or_default()
    )
}

fn details(function: &Function) -> String {
    let spec = &function.spec;
    let counts = function.instances;
    let scaling = &spec.scaling;
    let payer = match spec.payer {
        Payer::Owner => "owner",
        Payer::Callers => "callers",
    };
    let instances =
        format!("{} ready, {} launching, {} draining", counts.ready, counts.launching, counts.draining);
    let sizes = format!(
        "{}, {} cores, {} concurrent requests",
        memory(spec.memory_mb.into()),
        cores(spec.cpu_millis.into()),
        spec.concurrency
    );
    let idle_time = |time| match time {
        KeepAlive::Millis(millis) => duration(millis),
        KeepAlive::Named(NamedKeepAlive::Adaptive) => "adaptive".to_owned(),
    };
    let scaled = format!(
        "{} to {} instances, {:.0} % utilization over {}, keep-alive {}{}",
        scaling.min,
        scaling.max,
        scaling.target_utilization * 100.0,
        duration(scaling.window_ms),
        idle_time(scaling.keep_alive_ms),
        scaling.sleep_after_ms.map(|time| format!(", sleep {}", idle_time(time))).unwrap_or_default(),
    );
    let callers = match (spec.public, &spec.webhook) {
        (true, _) if !spec.close_old_versions => "anyone, without a key, also for earlier public versions",
        (true, _) => "anyone, without a key",
        (false, Some(_)) => "accounts with a grant, and a service that signs its requests (webhook)",
        (false, None) => "accounts with a grant",
    };
    let anonymous = [
        spec.anonymous_in_flight.map(|limit| format!("{limit} in flight per node")),
        spec.anonymous_requests_per_second.map(|limit| format!("{limit} a second per node and address")),
    ];
    let affinity = match &spec.affinity {
        Some(Affinity { header: Some(name), .. }) => format!("header {name}"),
        Some(Affinity { cookie: Some(name), .. }) => format!("cookie {name}"),
        _ => String::new(),
    };
    let reuse = spec.reuse_connections.map_or("", |reuse| match reuse {
        ReuseConnections::Auto => "reused if safe",
        ReuseConnections::Always => "always reused",
        ReuseConnections::Never => "not reused after a body or an anonymous request",
    });
    let wait = match spec.queue.max_wait_ms {
        Some(ms) => format!("each for {}", duration(ms)),
        None => "under overload each for a third of the timeout".to_owned(),
    };
    let only =
        |list: Option<&[String]>| list.map_or(String::new(), |list| format!("only [{}]", list.join(", ")));
    let unreplicated = spec.volumes.iter().filter(|volume| volume.durability == Some(Durability::Snapshot));
    let schedules = spec.schedules.iter().map(|schedule| schedule.name.as_str());
    let part_of = (function.environment.as_ref())
        .map(|it| format!("{}, as {}", it.app, it.name.as_deref().unwrap_or("a preview")))
        .or(spec.accessory_of.as_ref().map(|app| format!("{app}, as an accessory")));
    let accessories: Vec<_> = super::deployment::accessories::declared(&function.name, spec).collect();
    let protocol = match spec.protocol {
        Protocol::None => "none (a worker)".to_owned(),
        Protocol::Tcp => format!("tcp, port {}", spec.port),
        _ => String::new(),
    };
    Table::of_fields(&[
        ("Name", function.name.clone()),
        ("Owner", function.owner.clone()),
        ("Protected", if function.protected { "yes" } else { "" }.to_owned()),
        ("Part of", part_of.unwrap_or_default()),
        ("Accessories", accessories.join(", ")),
        ("Waits for", function.waits_for.clone().unwrap_or_default()),
        ("Version", function.version.to_string()),
        ("Created", moment(&function.created_at)),
        ("Changed", moment(&function.changed_at)),
        ("Health", function.health.clone()),
        ("Last failure", function.last_failure.clone().unwrap_or_default()),
        ("Warning", function.warning.clone().unwrap_or_default()),
        ("Next launch", moment_or_none(function.retry_at.as_ref())),
        ("Instances", instances),
        ("URL", function.url.clone().unwrap_or_default()),
        ("Source", whole_source(spec)),
        ("Protocol", protocol),
        ("Release", spec.release.as_deref().map(redact::tokens).unwrap_or_default()),
        // Only names, because values may be secrets. `-o json` shows them.
        ("Environment", spec.env.keys().map(String::as_str).collect::<Vec<_>>().join(", ")),
        ("Readiness", spec.readiness_path.clone().unwrap_or_default()),
        ("Each instance", sizes),
        ("Scaling", scaled),
        ("Tenants", tenants(function)),
        (
            "Unreplicated volumes",
            unreplicated.map(|volume| volume.name.as_str()).collect::<Vec<_>>().join(", "),
        ),
        (
            "Timeouts",
            format!(
                "{} per request, {} to start",
                duration(spec.timeout_ms),
                duration(spec.startup_timeout_ms)
            ),
        ),
        (
            "Response pauses",
            spec.stream_idle_ms.map(|ms| format!("up to {}", duration(ms))).unwrap_or_default(),
        ),
        ("Queue", format!("up to {} requests per node, {wait}", spec.queue.max_waiting)),
        ("Payer", payer.to_owned()),
        ("Callers", callers.to_owned()),
        ("Public paths", spec.public_paths.join(", ")),
        ("Webhook paths", only(spec.webhook.as_ref().and_then(|webhook| webhook.paths.as_deref()))),
        ("Allowed paths", only(spec.allowed_paths.as_deref())),
        ("Anonymous", anonymous.into_iter().flatten().collect::<Vec<_>>().join(", ")),
        ("Affinity", affinity),
        ("Connections", reuse.to_owned()),
        ("Secrets", spec.secrets.join(", ")),
        (
            "Secret variables",
            spec.secret_env
                .iter()
                .map(|(name, secret)| format!("{name} from {secret}"))
                .collect::<Vec<_>>()
                .join(", "),
        ),
        ("Services", spec.services.join(", ")),
        ("Egress", only(spec.egress.as_deref())),
        (
            "Placement",
            spec.placement
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect::<Vec<_>>()
                .join(", "),
        ),
        ("May invoke", spec.calls.join(", ")),
        ("Sends events to", spec.sends_events_to.clone().unwrap_or_default()),
        ("Schedules", schedules.collect::<Vec<_>>().join(", ")),
        ("On success", spec.on_success.as_deref().map(redact::tokens).unwrap_or_default()),
        ("On failure", spec.on_failure.as_deref().map(redact::tokens).unwrap_or_default()),
        ("Web pages", spec.cors.origins.join(", ")),
    ])
}
