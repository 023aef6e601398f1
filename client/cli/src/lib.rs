//! The command line. Each command has a file; `failure` has their errors, `output` and `human` the formatting.
//! `nouns` adds `NOUN list|show|delete`, and `help` arranges the help.
//!
//! **Rules.** Data goes to standard output, everything else to standard error. The exit code is 0 for success,
//! 1 if the command was refused or failed, and 2 for wrong usage. A closed standard output ends a command silently.

mod accounts;
mod alias;
mod apply;
mod audit;
mod backup;
mod bench;
#[cfg(target_os = "linux")]
mod build;
mod calls;
mod changes;
mod cluster;
mod completion;
mod confirm;
mod connect;
mod consent;
mod context;
mod correct;
mod credit;
mod decisions;
mod delete;
mod deploy;
mod deployment;
#[cfg(target_os = "linux")]
mod dev;
mod domains;
mod events;
mod examples;
mod exec;
mod failure;
mod floor;
mod functions;
mod grants;
mod help;
mod human;
mod instances;
mod interrupt;
mod invoke;
mod keys;
mod limit;
mod links;
#[cfg(not(target_os = "linux"))]
mod linux_only;
mod login;
mod logins;
mod logs;
mod margin;
mod mcp;
mod members;
mod new;
mod nodes;
mod notify;
mod nouns;
mod oidc;
mod output;
mod owner;
mod packages;
mod paging;
mod permission_hint;
mod pin;
mod plans;
mod private;
mod protect;
mod purpose;
mod requests;
mod restore;
mod retarget;
mod rollback;
#[cfg(target_os = "linux")]
mod run;
mod schedule;
mod secrets;
mod services;
mod sessions;
mod shell;
mod similar;
mod statement;
mod status;
mod tenants;
mod terminal;
mod ticket;
mod top;
mod tunnel;
mod undelete;
mod unknown;
mod up;
mod usage;
mod versions;
mod volumes;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use muster_project::{self as project, file, function_file, redact};

use context::{Context, GlobalOptions, context};
use failure::Failure;
use output::Output;
#[cfg(not(target_os = "linux"))]
use {linux_only as build, linux_only as dev, linux_only as run};

/// Deploy and invoke functions on a Muster cluster, and manage the cluster
#[derive(Parser)]
#[command(name = "muster", version, propagate_version = true)]
#[command(after_help = "Exit codes: 0 success, 1 refused or failed, 2 usage error")]
struct Arguments {
    #[command(flatten)]
    global: GlobalOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    New(new::Arguments),
    Run(run::Arguments),
    Up(up::Arguments),
    Promote(up::promote::Arguments),
    Apply(apply::Arguments),
    Build(build::Arguments),
    Deploy(deploy::Arguments),
    Functions(functions::Arguments),
    Delete(delete::Arguments),
    Undelete(undelete::Arguments),
    Versions(versions::Arguments),
    Rollback(rollback::Arguments),
    Restore(restore::Arguments),
    Alias(alias::Arguments),
    Invoke(invoke::Arguments),
    Exec(exec::Arguments),
    Tunnel(tunnel::Arguments),
    Calls(calls::ListArguments),
    Result(calls::ResultArguments),
    Redrive(calls::RedriveArguments),
    Cancel(calls::CancelArguments),
    Schedule(schedule::Arguments),
    Instances(instances::Arguments),
    Tenants(tenants::Arguments),
    Logs(logs::Arguments),
    Requests(requests::Arguments),
    Domains(domains::Arguments),
    Nodes(nodes::Arguments),
    Packages(packages::Arguments),
    Secret(secrets::Arguments),
    Service(services::Arguments),
    Volume(volumes::Arguments),
    Connect(connect::Arguments),
    Accounts(accounts::Arguments),
    Members(members::Arguments),
    Notify(notify::Arguments),
    Keys(keys::Arguments),
    Sessions(sessions::Arguments),
    Grant(grants::GrantArguments),
    Revoke(grants::RevokeArguments),
    Limit(limit::Arguments),
    Owner(owner::Arguments),
    Protect(protect::Arguments),
    Retarget(retarget::Arguments),
    Usage(usage::Arguments),
    Plans(plans::Arguments),
    Statement(statement::Arguments),
    Margin(margin::Arguments),
    Correct(correct::Arguments),
    Credit(credit::Arguments),
    Status(status::Arguments),
    Cluster(cluster::Arguments),
    Decisions(decisions::Arguments),
    Events(events::Arguments),
    Top(top::Arguments),
    Audit(audit::Arguments),
    Bench(bench::Arguments),
    Dev(dev::Arguments),
    Mcp(mcp::Arguments),
    Login(login::LoginArguments),
    Logout(login::LogoutArguments),
    Completion(completion::Arguments),
    #[command(skip)]
    Verb(Box<nouns::Verb>),
    #[command(skip)]
    Ambiguous(Box<nouns::Ambiguous>),
}

/// The binary `muster`.
pub fn main() -> ExitCode {
    // Ends the process if a shell asks for completions.
    completion::complete_if_requested(for_completion);
    // clap does this only if no option comes from the environment, as MUSTER_URL does.
    if std::env::args_os().len() == 1 {
        output::note(command().render_help().to_string().trim_end());
        return ExitCode::from(2);
    }
    let Arguments { global, command } = nouns::parse().unwrap_or_else(|error| error.exit());
    // Before anything is read from the environment, so that these work even if MUSTER_URL is wrong.
    let output = Output::new(global.output);
    let result = match command {
        Command::Completion(arguments) => completion::run(&arguments),
        Command::Logout(arguments) => login::logout(arguments),
        Command::New(arguments) => new::run(&output, arguments),
        #[cfg(target_os = "linux")]
        Command::Dev(arguments) => return dev::main(&output, arguments),
        #[cfg(target_os = "linux")]
        Command::Build(arguments) => build::run(&output, arguments),
        #[cfg(target_os = "linux")]
        Command::Run(arguments) => return run::main(&arguments),
        #[cfg(not(target_os = "linux"))]
        Command::Dev(_) => linux_only::refuse("dev"),
        #[cfg(not(target_os = "linux"))]
        Command::Build(_) => linux_only::refuse("build"),
        #[cfg(not(target_os = "linux"))]
        Command::Run(_) => linux_only::refuse("run"),
        Command::Cluster(arguments) if arguments.backup_to_verify().is_some() => {
            arguments.backup_to_verify().map_or(Ok(()), |file| backup::verify(&output, file))
        }
        command => return on_cluster(global, command),
    };
    failure::exit(result, false)
}

/// The description of all commands and options.
pub fn command() -> clap::Command {
    help::arrange(examples::add(nouns::add(Arguments::command(), |verb| verb)))
}

/// Where a name may stand, shells offer a verb only if no name fits.
fn for_completion() -> clap::Command {
    nouns::add(Arguments::command(), |verb| verb.hide(true))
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
        Command::Mcp(_) => (context(&global).and_then(|_| runtime.block_on(mcp::run(global))), true),
        command => match context(&global) {
            Ok(context) => {
                let result = runtime.block_on(async {
                    match Box::pin(run(&context, command)).await {
                        Err(failed) => Err(failed.with_suggestion(&context.client).await),
                        Ok(()) => Ok(()),
                    }
                });
                unknown::warn(&context.client);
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
    context.check_acting().await?;
    let command = match command {
        Command::Ambiguous(line) => line.decide(context).await?,
        command => command,
    };
    let deploys = matches!(
        command,
        Command::Up(_) | Command::Promote(_) | Command::Apply(_) | Command::Deploy(_) | Command::Connect(_)
    );
    let goes_back = matches!(command, Command::Rollback(_) | Command::Restore(_));
    if deploys || goes_back || matches!(command, Command::Status(_) | Command::Cluster(_)) {
        floor::check(context).await?;
    }
    match command {
        Command::Verb(verb) => nouns::run(context, *verb).await,
        Command::Apply(arguments) => apply::run(context, arguments).await,
        Command::Connect(arguments) => connect::run(context, arguments).await,
        Command::Sessions(arguments) => sessions::run(context, arguments).await,
        Command::Status(arguments) => status::run(context, arguments).await,
        Command::Up(arguments) => up::run(context, arguments).await,
        Command::Promote(arguments) => up::promote::run(context, arguments).await,
        Command::Deploy(arguments) => deploy::run(context, arguments).await,
        Command::Functions(arguments) => functions::run(context, arguments).await,
        Command::Delete(arguments) => delete::run(context, arguments).await,
        Command::Undelete(arguments) => undelete::run(context, arguments).await,
        Command::Versions(arguments) => versions::run(context, arguments).await,
        Command::Rollback(arguments) => rollback::run(context, arguments).await,
        Command::Restore(arguments) => restore::run(context, arguments).await,
        Command::Alias(arguments) => alias::run(context, arguments).await,
        Command::Invoke(arguments) => invoke::run(context, arguments).await,
        Command::Exec(arguments) => exec::run(context, arguments).await,
        Command::Tunnel(arguments) => tunnel::run(context, arguments).await,
        Command::Calls(arguments) => calls::list(context, arguments).await,
        Command::Result(arguments) => calls::result(context, arguments).await,
        Command::Redrive(arguments) => calls::redrive(context, arguments).await,
        Command::Schedule(arguments) => schedule::run(context, arguments).await,
        Command::Cancel(arguments) => calls::cancel(context, arguments).await,
        Command::Instances(arguments) => instances::run(context, arguments).await,
        Command::Tenants(arguments) => tenants::run(context, arguments).await,
        Command::Logs(arguments) => logs::run(context, arguments).await,
        Command::Requests(arguments) => requests::run(context, arguments).await,
        Command::Domains(arguments) => domains::run(context, arguments).await,
        Command::Nodes(arguments) => nodes::run(context, arguments).await,
        Command::Packages(arguments) => packages::run(context, arguments).await,
        Command::Secret(arguments) => secrets::run(context, arguments).await,
        Command::Service(arguments) => services::run(context, arguments).await,
        Command::Volume(arguments) => volumes::run(context, arguments).await,
        Command::Accounts(arguments) => accounts::run(context, arguments).await,
        Command::Members(arguments) => members::run(context, arguments).await,
        Command::Notify(arguments) => notify::run(context, arguments).await,
        Command::Keys(arguments) => keys::run(context, arguments).await,
        Command::Grant(arguments) => grants::grant(context, arguments).await,
        Command::Revoke(arguments) => grants::revoke(context, arguments).await,
        Command::Limit(arguments) => limit::run(context, arguments).await,
        Command::Owner(arguments) => owner::run(context, arguments).await,
        Command::Protect(arguments) => protect::run(context, arguments).await,
        Command::Retarget(arguments) => retarget::run(context, arguments).await,
        Command::Usage(arguments) => usage::run(context, arguments).await,
        Command::Plans(arguments) => plans::run(context, arguments).await,
        Command::Statement(arguments) => statement::run(context, arguments).await,
        Command::Margin(arguments) => margin::run(context, arguments).await,
        Command::Correct(arguments) => correct::run(context, arguments).await,
        Command::Credit(arguments) => credit::run(context, arguments).await,
        Command::Cluster(arguments) => cluster::run(context, arguments).await,
        Command::Decisions(arguments) => decisions::run(context, arguments).await,
        Command::Events(arguments) => events::run(context, arguments).await,
        Command::Audit(arguments) => audit::run(context, arguments).await,
        Command::Bench(arguments) => bench::run(context, arguments).await,
        Command::Top(arguments) => top::run(context, arguments).await,
        Command::Ambiguous(_)
        | Command::Completion(_)
        | Command::Dev(_)
        | Command::Login(_)
        | Command::Logout(_)
        | Command::Mcp(_)
        | Command::New(_)
        | Command::Build(_)
        | Command::Run(_) => {
            unreachable!("done without a context, or decided above")
        }
    }
}
