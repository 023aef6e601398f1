//! `muster NOUN list|show|delete`, in the singular and the plural.
//!
//! Some commands take a name where the verb stands: `muster functions list` shows the function `list`, if there is one. So
//! their verbs are not part of their own arguments, but are added here, and a line that both forms accept is decided by what
//! the cluster has. The other spelling of the noun always means the verb.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Subcommand};

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;
use super::{
    Arguments, Command, alias, calls, decisions, functions, grants, instances, limit, statement, versions,
};

/// Each noun's command, and its other spellings.
const SPELLINGS: &[(&str, &[&str])] = &[
    ("accounts", &["account"]),
    ("alias", &["aliases"]),
    ("calls", &["invocations", "invocation", "call"]),
    ("connect", &["connectors", "connector"]),
    ("decisions", &["decision"]),
    ("domains", &["domain"]),
    ("functions", &["function"]),
    ("grant", &["grants"]),
    ("instances", &["instance"]),
    ("keys", &["key"]),
    ("limit", &["limits"]),
    ("members", &["member"]),
    ("nodes", &["node"]),
    ("packages", &["package"]),
    ("plans", &["plan"]),
    ("schedule", &["schedules"]),
    ("secret", &["secrets"]),
    ("service", &["services"]),
    ("sessions", &["session"]),
    ("statement", &["statements"]),
    ("tenants", &["tenant"]),
    ("versions", &["version"]),
    ("volume", &["volumes"]),
];

/// The verbs of the commands that take a name.
#[derive(Subcommand)]
pub(super) enum Verb {
    #[command(subcommand)]
    Alias(alias::Verb),
    #[command(subcommand)]
    Calls(calls::Verb),
    #[command(subcommand)]
    Decisions(decisions::Verb),
    #[command(subcommand)]
    Functions(functions::Verb),
    #[command(subcommand)]
    Grant(grants::Verb),
    #[command(subcommand)]
    Instances(instances::Verb),
    #[command(subcommand)]
    Limit(limit::Verb),
    #[command(subcommand)]
    Statement(statement::Verb),
    #[command(subcommand)]
    Versions(versions::Verb),
}

/// A line in which a word is either a verb or the name of a function or account.
pub(super) struct Ambiguous {
    noun: String,
    word: String,
    is_account: bool,
    as_name: Command,
    as_verb: Result<Command, clap::Error>,
}

/// The arguments of a verb that a noun cannot have. It exists to say why.
#[derive(clap::Args)]
pub(super) struct Ignored {
    words: Vec<String>,
}

/// Adds the spellings and the verbs. `customize` may change each verb.
pub(super) fn add(root: clap::Command, customize: fn(clap::Command) -> clap::Command) -> clap::Command {
    let all = verbs();
    root.mut_subcommands(|noun| {
        let spellings = spellings(noun.get_name());
        match all.find_subcommand(noun.get_name()) {
            Some(with_verbs) => noun
                .subcommands(with_verbs.get_subcommands().cloned().map(customize))
                .subcommand_negates_reqs(true)
                // `help` may be a name.
                .disable_help_subcommand(true),
            None => noun,
        }
        .aliases(spellings)
    })
}

/// Parses the arguments of this process.
pub(super) fn parse() -> Result<Arguments, clap::Error> {
    let mut root = super::command();
    // Without a function's name, `version` cannot mean the noun. clap returns the version as an error.
    if std::env::args_os().skip(1).eq(["version"]) {
        root.try_get_matches_from_mut(["muster", "--version"])?;
    }
    let with_verbs = root.try_get_matches_from_mut(std::env::args_os()).and_then(|found| read(&root, &found));
    if with_verbs.as_ref().is_ok_and(|parsed| !matches!(parsed.command, Command::Verb(_))) {
        return with_verbs;
    }
    let mut plain = Arguments::command();
    let Ok(found) = plain.try_get_matches_from_mut(std::env::args_os()) else { return with_verbs };
    let Arguments { global, command: as_name } = Arguments::from_arg_matches(&found)?;
    let first_word = found.subcommand().and_then(|(noun, given)| {
        let first = plain.find_subcommand(noun)?.get_positionals().next()?.get_id().as_str();
        let word = given.get_raw(first)?.next()?.to_str()?;
        root.find_subcommand(noun)?.find_subcommand(word).map(|_| (noun, word, first == "account"))
    });
    let command = match first_word {
        Some((noun, word, is_account)) => {
            let noun = noun.to_owned();
            let word = word.to_owned();
            let as_verb = with_verbs.map(|parsed| parsed.command);
            Command::Ambiguous(Box::new(Ambiguous { noun, word, is_account, as_name, as_verb }))
        }
        None => as_name,
    };
    Ok(Arguments { global, command })
}

impl Ambiguous {
    /// The word is a name if something has this name.
    pub(super) async fn decide(self, context: &Context) -> Result<Command, Failure> {
        let Ambiguous { noun, word, is_account, as_name, as_verb } = self;
        let (kind, found) = if is_account {
            ("account", context.client.account(&word).await.map(drop))
        } else {
            ("function", context.client.function(&word).await.map(drop))
        };
        match found {
            Err(error) if matches!(error.status(), Some(403 | 404)) => {
                return Ok(as_verb.unwrap_or_else(|usage| usage.exit()));
            }
            found => found.doing(format_args!("run `{noun} {word}`"))?,
        }
        if let Some(other) = spellings(&noun).first()
            && as_verb.is_ok()
        {
            note(&format!(
                "`{word}` means the {kind} with this name; for the verb, use `muster {other} {word}`"
            ));
        }
        Ok(as_name)
    }
}

pub(super) async fn run(context: &Context, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Alias(verb) => verb.run(context).await,
        Verb::Calls(verb) => verb.run(context).await,
        Verb::Decisions(verb) => verb.run(context).await,
        Verb::Functions(verb) => verb.run(context).await,
        Verb::Grant(verb) => verb.run(context).await,
        Verb::Instances(verb) => verb.run(context).await,
        Verb::Limit(verb) => verb.run(context).await,
        Verb::Statement(verb) => verb.run(context).await,
        Verb::Versions(verb) => verb.run(context).await,
    }
}

/// The first of `all` that `is_it`, for things that the API only lists. `what`: "secret `db`".
pub(super) fn find<T>(all: Vec<T>, what: &str, is_it: impl FnMut(&T) -> bool) -> Result<T, Failure> {
    all.into_iter().find(is_it).ok_or_else(|| Failure::failed(format!("there is no {what}")))
}

fn verbs() -> clap::Command {
    Verb::augment_subcommands(clap::Command::new("muster"))
}

fn spellings(noun: &str) -> &'static [&'static str] {
    SPELLINGS.iter().find(|(name, _)| *name == noun).map_or(&[], |(_, spellings)| spellings)
}

fn read(root: &clap::Command, found: &ArgMatches) -> Result<Arguments, clap::Error> {
    let with_verb = found.subcommand().filter(|(noun, _)| Verb::has_subcommand(noun));
    let Some((noun, given, verb)) =
        with_verb.and_then(|(noun, given)| Some((noun, given, given.subcommand_name()?)))
    else {
        return Arguments::from_arg_matches(found);
    };
    let own = root.find_subcommand(noun).into_iter().flat_map(clap::Command::get_arguments);
    let mut own = own.filter(|argument| !argument.is_global_set()).map(|argument| argument.get_id().as_str());
    if own.any(|id| {
        given.ids().any(|given| given == id) && given.value_source(id) == Some(ValueSource::CommandLine)
    }) {
        let message = format!("arguments belong after the verb: muster {noun} {verb} …\n");
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
    }
    let global = FromArgMatches::from_arg_matches(found)?;
    let verb = Verb::from_arg_matches(found)?;
    Ok(Arguments { global, command: Command::Verb(Box::new(verb)) })
}
