//! Describes the command lines as one fact per line, `COMMAND: FACT`. Hidden commands and aliases count too.

use std::collections::BTreeSet;

use clap::{Arg, ArgAction, Command};

/// The only fact that may vanish, and that a released command must not gain.
const REQUIRED: &str = "is required";

#[test]
fn released_commands_and_options_stay() {
    let present = [muster_cli::command(), muster_node::command_line::command()].map(describe);
    super::check("commands.txt", &present.concat(), breaks);
}

#[test]
fn breaks_are_told_from_additions() {
    let option = || Arg::new("a").long("all").short('a').value_parser(["x", "y"]);
    let with = |arg: Arg| Command::new("m").subcommand(Command::new("list").arg(arg));
    let required = || Arg::new("b").required(true);
    for (present, is_break) in [
        (with(option()), false),
        (with(option().value_parser(["x", "y", "z"])), false),
        (with(option().long("every").alias("all")), false),
        (with(option()).subcommand(Command::new("new").arg(required())), false),
        (with(option()).arg(required()), true),
        (with(option().long("every")), true),
        (with(option().short('b')), true),
        (with(option().value_parser(["x"])), true),
        (with(option().num_args(2)), true),
        (Command::new("m"), true),
    ] {
        let present = describe(present);
        assert_eq!(!breaks(&describe(with(option())), &present).is_empty(), is_break, "{present}");
    }
}

fn breaks(released: &str, present: &str) -> Vec<String> {
    let [released, present] = [released, present].map(|text| text.lines().collect::<BTreeSet<_>>());
    let is_released =
        |line: &str| released.contains(&*format!("{}: exists", line.split_once(':').unwrap().0));
    let gone = released.difference(&present).filter(|line| !line.ends_with(REQUIRED));
    let new = present.difference(&released).filter(|line| line.ends_with(REQUIRED) && is_released(line));
    gone.map(|line| format!("- {line}")).chain(new.map(|line| format!("+ {line}"))).collect()
}

fn describe(mut binary: Command) -> String {
    binary.build();
    lines(&binary, binary.get_name(), &[])
}

/// `inherited` are the facts of the parent's global options.
fn lines(command: &Command, path: &str, inherited: &[String]) -> String {
    let mut own = vec!["exists".to_owned()];
    own.extend(command.get_all_aliases().map(|alias| format!("has the alias {alias}")));
    let mut global = Vec::new();
    for arg in command.get_arguments().filter(|arg| !matches!(arg.get_action(), ArgAction::Help)) {
        if arg.is_global_set() { &mut global } else { &mut own }.extend(facts(arg));
    }
    let own = own.iter().chain(global.iter().filter(|fact| !inherited.contains(fact)));
    let subcommands = command.get_subcommands().filter(|sub| sub.get_name() != "help");
    let below = subcommands.map(|sub| lines(sub, &format!("{path} {}", sub.get_name()), &global));
    own.map(|fact| format!("{path}: {fact}\n")).chain(below).collect()
}

fn facts(arg: &Arg) -> Vec<String> {
    let mut facts = vec![format!("takes {}", arg.get_num_args().unwrap())];
    if arg.get_action().takes_values() {
        facts.extend(arg.get_possible_values().iter().map(|value| format!("accepts {}", value.get_name())));
        facts.extend(arg.get_default_values().iter().map(|value| format!("defaults to {value:?}")));
    }
    facts.extend(arg.get_env().map(|name| format!("reads {}", name.display())));
    facts.extend(arg.get_value_delimiter().map(|delimiter| format!("is split at {delimiter}")));
    facts.extend(matches!(arg.get_action(), ArgAction::Append).then(|| "can be repeated".to_owned()));
    facts.extend(arg.is_global_set().then(|| "is global".to_owned()));
    facts.extend(arg.is_required_set().then(|| REQUIRED.to_owned()));

    let longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
    let shorts = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
    let names = longs.map(|long| format!("--{long}")).chain(shorts.map(|short| format!("-{short}")));
    let names = names.chain(arg.get_index().map(|index| format!("argument {index}")));
    names.flat_map(|name| facts.iter().map(move |fact| format!("{name} {fact}"))).collect()
}
