//! The command line. Each command has a file; `failure` has their errors, `output` and `human` the formatting.
//!
//! **Rules.** Data goes to standard output, everything else to standard error. The exit status is 0 for success,
//! 1 if the command was refused or failed, and 2 for wrong usage. A closed standard output ends a command silently.

mod accounts;
mod alias;
mod audit;
mod backup;
mod bench;
mod build;
mod calls;
mod changes;
mod cluster;
mod completion;
mod confirm;
mod correct;
mod decisions;
mod delete;
mod deploy;
mod dev;
mod domains;
mod examples;
mod failure;
mod function_file;
mod functions;
mod grants;
mod human;
mod instances;
mod invoke;
mod keys;
mod limit;
mod login;
mod logins;
mod logs;
mod margin;
mod new;
mod nodes;
mod oidc;
mod output;
mod owner;
mod packages;
mod plans;
mod project;
mod rollback;
mod run;
mod schedule;
mod secrets;
mod shell;
mod similar;
mod statement;
mod terminal;
mod top;
mod up;
mod usage;
mod versions;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use muster_client::{Client, Consistency, Key, Options};

use failure::Failure;
use logins::Logins;
use output::{Format, Output};
use shell::ShellAccess;

const DEFAULT_URL: &str = "http://127.0.0.1:8081";
/// A key file has one line. A longer file is not a key file.
const KEY_FILE_MAX: u64 = 16 * 1024;

/// Deploy and invoke functions on a Muster cluster, and manage the cluster
#[derive(Parser)]
#[command(name = "muster", version, propagate_version = true)]
#[command(after_help = "Exit status: 0 success, 1 refused or failed, 2 wrong usage")]
struct Arguments {
    #[command(flatten)]
    global: GlobalOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Args)]
#[command(next_help_heading = "Global options")]
struct GlobalOptions {
    /// Addresses of the cluster's nodes, separated by commas. If one fails, the next is used [default: those of `muster
    /// login`, or http://127.0.0.1:8081]
    #[arg(
        long,
        global = true,
        env = "MUSTER_URL",
        hide_env_values = true,
        value_delimiter = ',',
        value_name = "URL"
    )]
    url: Vec<String>,
    /// Use the cluster that `muster login --name NAME` has saved, in place of MUSTER_URL and MUSTER_KEY
    #[arg(long, global = true, value_name = "NAME")]
    cluster: Option<String>,
    /// API key. Other users of this machine may see it, so prefer --key-file or MUSTER_KEY [env: MUSTER_KEY]
    #[arg(long, global = true, value_name = "KEY", conflicts_with = "key_file")]
    key: Option<String>,
    /// File with the API key [env: MUSTER_KEY_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// PEM file with the certificate authorities to trust for https:// nodes, instead of the system's
    #[arg(long, global = true, env = "MUSTER_CA_FILE", hide_env_values = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Output format
    #[arg(long, short, global = true, value_enum, default_value_t, value_name = "FORMAT")]
    output: Format,
    /// How long to wait for a response, such as 500ms, 10s or 2m
    #[arg(long, global = true, value_parser = human::parse_duration, value_name = "DURATION")]
    timeout: Option<Duration>,
    /// Consistency of reads: `local` works without a quorum, but may return stale data
    #[arg(long, global = true, value_enum, default_value_t, value_name = "HOW")]
    consistency: ConsistencyName,
}

#[derive(Clone, Copy, Default, ValueEnum)]
enum ConsistencyName {
    #[default]
    Linearizable,
    Local,
}

#[derive(Subcommand)]
enum Command {
    New(new::Arguments),
    Run(run::Arguments),
    Up(up::Arguments),
    Build(build::Arguments),
    Deploy(deploy::Arguments),
    Functions(functions::Arguments),
    Delete(delete::Arguments),
    Versions(versions::Arguments),
    Rollback(rollback::Arguments),
    Alias(alias::Arguments),
    Invoke(invoke::Arguments),
    Calls(calls::ListArguments),
    Result(calls::ResultArguments),
    Redrive(calls::RedriveArguments),
    Cancel(calls::CancelArguments),
    Schedule(schedule::Arguments),
    Instances(instances::Arguments),
    Logs(logs::Arguments),
    Domains(domains::Arguments),
    Nodes(nodes::Arguments),
    Packages(packages::Arguments),
    Secret(secrets::Arguments),
    Accounts(accounts::Arguments),
    Keys(keys::Arguments),
    Grant(grants::GrantArguments),
    Revoke(grants::RevokeArguments),
    Limit(limit::Arguments),
    Owner(owner::Arguments),
    Usage(usage::Arguments),
    Plans(plans::Arguments),
    Statement(statement::Arguments),
    Margin(margin::Arguments),
    Correct(correct::Arguments),
    Cluster(cluster::Arguments),
    Decisions(decisions::Arguments),
    Top(top::Arguments),
    Audit(audit::Arguments),
    Bench(bench::Arguments),
    Dev(dev::Arguments),
    Login(login::LoginArguments),
    Logout(login::LogoutArguments),
    Completion(completion::Arguments),
}

/// What every command needs.
struct Context {
    client: Client,
    /// The arguments of `client`, for commands that create more clients.
    urls: Vec<String>,
    key: Option<Key>,
    options: Options,
    /// The value of `--timeout`.
    timeout: Option<Duration>,
    output: Output,
    /// For commands that the user may run next.
    access: ShellAccess,
}

pub(crate) fn main() -> ExitCode {
    // Ends the process if a shell asks for completions.
    completion::complete_if_requested();
    let Arguments { global, command } = match Arguments::from_arg_matches(&command().get_matches()) {
        Ok(arguments) => arguments,
        Err(error) => error.exit(),
    };
    // Before anything is read from the environment, so that these work even if MUSTER_URL is wrong.
    let output = Output::new(global.output);
    let result = match command {
        Command::Completion(arguments) => completion::run(&arguments),
        Command::Logout(arguments) => login::logout(arguments),
        Command::Dev(arguments) => return dev::main(&output, arguments),
        Command::Build(arguments) => build::run(&output, arguments),
        Command::New(arguments) => new::run(&output, arguments),
        Command::Run(arguments) => return run::main(&arguments),
        Command::Cluster(arguments) if arguments.backup_to_verify().is_some() => {
            arguments.backup_to_verify().map_or(Ok(()), |file| backup::verify(&output, file))
        }
        command => return on_cluster(global, command),
    };
    failure::exit(result, false)
}

/// The description of all arguments.
fn command() -> clap::Command {
    examples::add(Arguments::command())
}

fn on_cluster(mut global: GlobalOptions, mut command: Command) -> ExitCode {
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return failure::exit(Err(Failure::failed(format!("cannot start: {error}"))), false),
    };
    if let Command::Accounts(arguments) = &mut command {
        arguments.take_key_file(&mut global.key_file);
    }
    let (result, with_key) = match command {
        Command::Login(arguments) => (runtime.block_on(login::login(global, arguments)), true),
        command => match context(&global) {
            Ok(context) => {
                let result = runtime.block_on(async {
                    match run(&context, command).await {
                        Err(failure) => Err(failure.with_suggestion(&context.client).await),
                        done => done,
                    }
                });
                (result, context.key.is_some())
            }
            Err(failure) => (Err(failure), false),
        },
    };
    // Without waiting for a read of standard input, which may never end.
    runtime.shutdown_background();
    failure::exit(result, with_key)
}

async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::Up(arguments) => up::run(context, arguments).await,
        Command::Deploy(arguments) => deploy::run(context, arguments).await,
        Command::Functions(arguments) => functions::run(context, arguments).await,
        Command::Delete(arguments) => delete::run(context, arguments).await,
        Command::Versions(arguments) => versions::run(context, arguments).await,
        Command::Rollback(arguments) => rollback::run(context, arguments).await,
        Command::Alias(arguments) => alias::run(context, arguments).await,
        Command::Invoke(arguments) => invoke::run(context, arguments).await,
        Command::Calls(arguments) => calls::list(context, arguments).await,
        Command::Result(arguments) => calls::result(context, arguments).await,
        Command::Redrive(arguments) => calls::redrive(context, arguments).await,
        Command::Schedule(arguments) => schedule::run(context, arguments).await,
        Command::Cancel(arguments) => calls::cancel(context, arguments).await,
        Command::Instances(arguments) => instances::run(context, arguments).await,
        Command::Logs(arguments) => logs::run(context, arguments).await,
        Command::Domains(arguments) => domains::run(context, arguments).await,
        Command::Nodes(arguments) => nodes::run(context, arguments).await,
        Command::Packages(arguments) => packages::run(context, arguments).await,
        Command::Secret(arguments) => secrets::run(context, arguments).await,
        Command::Accounts(arguments) => accounts::run(context, arguments).await,
        Command::Keys(arguments) => keys::run(context, arguments).await,
        Command::Grant(arguments) => grants::grant(context, arguments).await,
        Command::Revoke(arguments) => grants::revoke(context, arguments).await,
        Command::Limit(arguments) => limit::run(context, arguments).await,
        Command::Owner(arguments) => owner::run(context, arguments).await,
        Command::Usage(arguments) => usage::run(context, arguments).await,
        Command::Plans(arguments) => plans::run(context, arguments).await,
        Command::Statement(arguments) => statement::run(context, arguments).await,
        Command::Margin(arguments) => margin::run(context, arguments).await,
        Command::Correct(arguments) => correct::run(context, arguments).await,
        Command::Cluster(arguments) => cluster::run(context, arguments).await,
        Command::Decisions(arguments) => decisions::run(context, arguments).await,
        Command::Audit(arguments) => audit::run(context, arguments).await,
        Command::Bench(arguments) => bench::run(context, arguments).await,
        Command::Top(arguments) => top::run(context, arguments).await,
        Command::Completion(_)
        | Command::Dev(_)
        | Command::Login(_)
        | Command::Logout(_)
        | Command::New(_)
        | Command::Build(_)
        | Command::Run(_) => {
            unreachable!("done without a context")
        }
    }
}

fn context(global: &GlobalOptions) -> Result<Context, Failure> {
    let given = urls_of(global.url.iter().map(String::as_str));
    let key = key_from_options(global)?;
    let key = match global.cluster {
        // The key in the environment is probably another cluster's.
        Some(_) => key,
        None => key.map_or_else(key_from_environment, |key| Ok(Some(key)))?,
    };
    let logins = match global.cluster.is_some() || given.is_empty() || key.is_none() {
        true => Logins::load()?,
        false => Logins::default(),
    };
    let login = match global.cluster.is_some() || given.is_empty() {
        true => logins.chosen(global.cluster.as_deref())?,
        false => logins.of_urls(&given),
    };
    let urls = match login {
        Some(login) if global.cluster.is_some() || given.is_empty() => login.urls.clone(),
        _ if given.is_empty() => vec![DEFAULT_URL.to_owned()],
        _ => given,
    };
    let ca_file = global.ca_file.clone().filter(|file| !file.as_os_str().is_empty());
    let ca_file = ca_file.or_else(|| login?.ca_file.clone());
    let options = options(&urls, ca_file, global.timeout);
    let key = key.or_else(|| login.map(|login| login.key.clone()));
    let key = key.map(|key| parse_key(&key, "the API key")).transpose()?;
    let consistency = match global.consistency {
        ConsistencyName::Linearizable => Consistency::Linearizable,
        ConsistencyName::Local => Consistency::Local,
    };
    let client = Client::with_options(&urls, key.clone(), options.clone())
        .map_err(|error| Failure::Usage(error.to_string()))?
        .with_consistency(consistency);
    let (output, access) = (Output::new(global.output), ShellAccess::new(global));
    Ok(Context { client, urls, key, options, timeout: global.timeout, output, access })
}

fn urls_of<'a>(given: impl Iterator<Item = &'a str>) -> Vec<String> {
    given.map(|url| url.trim().to_owned()).filter(|url| !url.is_empty()).collect()
}

fn options(urls: &[String], ca_file: Option<PathBuf>, timeout: Option<Duration>) -> Options {
    let mut options = Options { ca_file, ..Options::default() };
    if let Some(timeout) = timeout {
        options.deadline = timeout;
        // So that there is time left for the other nodes if one does not answer.
        let share = timeout / u32::try_from(urls.len()).unwrap_or(u32::MAX);
        options.attempt_timeout = options.attempt_timeout.min(share);
        options.connect_timeout = options.connect_timeout.min(share);
        options.invoke_timeout = Some(timeout);
    }
    options
}

/// The API key in `--key` or `--key-file`.
fn key_from_options(global: &GlobalOptions) -> Result<Option<String>, Failure> {
    match (&global.key, &global.key_file) {
        (Some(text), _) => parse_key(text, "--key").map(|_| Some(text.clone())),
        (None, Some(file)) => read_key(file).map(Some),
        (None, None) => Ok(None),
    }
}

fn key_from_environment() -> Result<Option<String>, Failure> {
    let set = |name: &str| std::env::var_os(name).filter(|value: &OsString| !value.is_empty());
    match (set("MUSTER_KEY"), set("MUSTER_KEY_FILE")) {
        (Some(text), _) => {
            let text = text.to_string_lossy().into_owned();
            parse_key(&text, "MUSTER_KEY").map(|_| Some(text))
        }
        (None, Some(file)) => read_key(Path::new(&file)).map(Some),
        (None, None) => Ok(None),
    }
}

fn read_key(file: &Path) -> Result<String, Failure> {
    let shown = file.display();
    let cannot =
        |why: &dyn std::fmt::Display| Failure::Usage(format!("cannot read the key file {shown}: {why}"));
    let size = std::fs::metadata(file).map_err(|e| cannot(&e))?.len();
    if size > KEY_FILE_MAX {
        return Err(cannot(&"it is too long to hold a key"));
    }
    let text = std::fs::read_to_string(file).map_err(|e| cannot(&e))?;
    parse_key(&text, &shown.to_string())?;
    Ok(text.trim().to_owned())
}

fn parse_key(text: &str, origin: &str) -> Result<Key, Failure> {
    Key::new(text).map_err(|error| Failure::Usage(format!("in {origin}: {error}")))
}
