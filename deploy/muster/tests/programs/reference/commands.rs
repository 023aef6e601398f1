//! The reference of commands, from their descriptions in clap.

use clap::{Arg, ArgAction, Command};

use super::markdown::{escape, link, paragraphs, sentence, table};

pub(super) fn render(binaries: impl IntoIterator<Item = Command>) -> String {
    let mut page = String::new();
    for mut binary in binaries {
        binary.build();
        page += &section(&binary, binary.get_name(), &[]);
    }
    page
}

/// A command and its subcommands. `inherited` are the global options that a parent has listed.
fn section(command: &Command, path: &str, inherited: &[&Arg]) -> String {
    let level = "#".repeat(path.split(' ').count() + 1);
    let about = command.get_long_about().or(command.get_about());
    let about = about.unwrap_or_else(|| panic!("`{path}` has no description")).to_string();
    let about: String = about.split("\n\n").map(|paragraph| paragraphs(&sentence(paragraph))).collect();
    let usage = command.clone().render_usage().to_string().replacen("Usage:", "  ", 1);
    let mut text = format!("\n{level} {path}\n{about}{}", paragraphs(&usage));

    let aliases: Vec<_> = command.get_visible_aliases().map(|alias| format!("`{alias}`")).collect();
    if !aliases.is_empty() {
        text += &format!("\nAlias: {}.\n", aliases.join(", "));
    }
    let is_listed = |arg: &&Arg| {
        !arg.is_hide_set()
            && !matches!(arg.get_action(), ArgAction::Help | ArgAction::Version)
            && !inherited
                .iter()
                .any(|other| other.get_id() == arg.get_id() && other.get_help() == arg.get_help())
    };
    let (global, own): (Vec<_>, Vec<_>) =
        command.get_arguments().filter(is_listed).partition(|arg| arg.is_global_set());
    for (head, arguments) in [("argument", &own), ("option of all subcommands", &global)] {
        let rows: Vec<_> = arguments.iter().map(|arg| [syntax(arg), description(arg, path)]).collect();
        text += &table([head, "description"], &rows);
    }

    let subcommands = command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help");
    let subcommands: Vec<_> = subcommands.map(|sub| (sub, format!("{path} {}", sub.get_name()))).collect();
    let summary =
        |sub: &Command| escape(&sentence(&sub.get_about().cloned().unwrap_or_default().to_string()));
    let rows: Vec<_> =
        subcommands.iter().map(|(sub, path)| [link(sub.get_name(), path), summary(sub)]).collect();
    text += &table(["command", "description"], &rows);
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        text += &paragraphs(&notes.to_string());
    }
    let inherited = [inherited, &global].concat();
    text.extend(subcommands.iter().map(|(sub, path)| section(sub, path, &inherited)));
    text
}

/// For example `-o, --output <FORMAT>`.
fn syntax(arg: &Arg) -> String {
    match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(_)) => format!("`-{short}, {arg}`"),
        _ => format!("`{arg}`"),
    }
}

fn description(arg: &Arg, path: &str) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut help = help.unwrap_or_else(|| panic!("`{arg}` of `{path}` has no description")).to_string();
    // A help text ends with such a note if the command, and not clap, applies the default or reads the variable.
    let mut take_note = |prefix: &str| {
        let (text, note) = help.strip_suffix(']')?.rsplit_once(prefix)?;
        let note = note.to_owned();
        help = text.to_owned();
        Some(note)
    };
    let variable = take_note(" [env: ").or(arg.get_env().map(|name| name.to_string_lossy().into_owned()));
    let has_value = arg.get_action().takes_values();
    let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let shows_default = has_value && !defaults.is_empty() && !arg.is_hide_default_value_set();
    let default = take_note(" [default: ").or(shows_default.then(|| format!("`{}`", defaults.join(","))));

    let values = arg.get_possible_values().into_iter().filter(|value| has_value && !value.is_hide_set());
    let values = values.map(|value| match value.get_help() {
        Some(help) => format!("`{}` ({help})", value.get_name()),
        None => format!("`{}`", value.get_name()),
    });
    let values = values.reduce(|all, value| format!("{all}, {value}"));
    let notes =
        [("Values", values), ("Default", default), ("Environment", variable.map(|name| format!("`{name}`")))];
    let notes = notes.into_iter().filter_map(|(label, note)| Some(format!(" {label}: {}.", note?)));
    let help: Vec<_> = help.split("\n\n").map(sentence).collect();
    escape(&(help.join(" ") + &notes.collect::<String>()))
}
