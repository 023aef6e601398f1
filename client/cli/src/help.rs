//! The layout of `--help`: the commands by task, and the global options only once.

use clap::{Arg, Command};

use super::output::Terminal;

/// Every command is in one group.
const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["login", "logout", "new", "run", "dev", "mcp", "completion"]),
    (
        "Deploy",
        &[
            "up",
            "promote",
            "apply",
            "deploy",
            "build",
            "functions",
            "versions",
            "rollback",
            "alias",
            "delete",
            "undelete",
        ],
    ),
    ("Configure", &["secret", "service", "volume", "connect", "retarget", "domains", "packages"]),
    ("Invoke", &["invoke", "exec", "tunnel", "calls", "result", "redrive", "cancel", "schedule", "bench"]),
    (
        "Observe",
        &["status", "events", "top", "requests", "logs", "instances", "tenants", "decisions", "notify"],
    ),
    (
        "Manage access",
        &["accounts", "members", "keys", "sessions", "grant", "revoke", "protect", "limit", "owner", "audit"],
    ),
    ("Bill", &["usage", "plans", "statement", "correct", "credit", "margin"]),
    ("Operate the cluster", &["cluster", "nodes", "restore"]),
];
const NOUNS: &str = "Nouns take list, show and delete, in the singular or plural: muster function list
`muster help COMMAND` has a command's options and examples.";
/// clap's own template, and where to find the options that it hides.
const COMMAND_TEMPLATE: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{all-args}{after-help}

`muster --help` lists the global options, such as --url and -o.";
/// The column at which descriptions begin.
const INDENT: usize = 14;
/// As clap's.
const WIDTH_MAX: usize = 100;

pub(super) fn arrange(root: Command) -> Command {
    let groups = groups(&root, Terminal::of_stdout().width.min(WIDTH_MAX));
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}Global options:\n{{options}}\n\n{NOUNS}{{after-help}}"
    );
    let global = root.get_arguments().filter(|option| option.is_global_set());
    let hidden: Vec<Arg> = global.map(|option| option.clone().hide(true)).collect();
    // clap gives a global option only to those commands that have none with its name.
    root.help_template(template).mut_subcommands(|command| {
        let is_new = |option: &&Arg| command.get_arguments().all(|own| own.get_id() != option.get_id());
        let new: Vec<Arg> = hidden.iter().filter(is_new).cloned().collect();
        with_template(with_bare_verbs(command.args(new)))
    })
}

/// clap's usage repeats a command's own arguments before its verbs, where they are refused.
fn with_bare_verbs(command: Command) -> Command {
    if !command.is_subcommand_negates_reqs_set() {
        return command;
    }
    let name = format!("muster {}", command.get_name());
    let usage = command.clone().bin_name(&name).render_usage().to_string();
    let own = usage.lines().next().unwrap_or_default().trim_start_matches("Usage: ");
    command.override_usage(format!("{own}\n       {name} <COMMAND>"))
}

fn with_template(command: Command) -> Command {
    command.help_template(COMMAND_TEMPLATE).mut_subcommands(with_template)
}

fn groups(root: &Command, width: usize) -> String {
    let mut text = String::new();
    for (title, names) in GROUPS {
        text += &format!("{title}:\n");
        for command in
            names.iter().filter_map(|name| root.find_subcommand(name)).filter(|one| !one.is_hide_set())
        {
            let mut line = format!("  {:1$}", command.get_name(), INDENT - 3);
            for word in command.get_about().map(ToString::to_string).unwrap_or_default().split(' ') {
                if line.len() > INDENT && line.len() + 1 + word.len() > width {
                    text += &(std::mem::replace(&mut line, " ".repeat(INDENT - 1)) + "\n");
                }
                line += &format!(" {word}");
            }
            text += &(line + "\n");
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let root = crate::command();
        let mut commands: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
        root.debug_assert();
    }
}
