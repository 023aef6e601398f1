//! The examples in the help of each command. A test parses them all, so they cannot become wrong.

use clap::Command;

/// Examples by command. The words of subcommands are separated by spaces.
const EXAMPLES: &[(&str, &[&str])] = &[
    (
        "deploy",
        &[
            "muster deploy --wait                    the function in ./function.toml",
            "muster deploy hello --env LEVEL=debug   the function in hello/function.toml",
            "docker save app:1 | muster deploy app.toml --image-archive -",
        ],
    ),
    (
        "functions",
        &[
            "muster functions",
            "muster function show hello -o yaml",
            "muster functions --limit 100 --after hello",
        ],
    ),
    ("apply", &["muster apply cluster --plan --prune", "muster apply cluster --prune --wait"]),
    ("status", &["muster status", "muster status -o json"]),
    ("sessions", &["muster sessions list dave", "muster sessions delete dave ID"]),
    ("delete", &["muster delete hello", "muster delete hello --force --yes"]),
    (
        "invoke",
        &[
            "muster invoke hello -d '{\"name\":\"Ada\"}'",
            "muster invoke hello --path '/items?page=2' -i",
            "muster invoke report --async --delay 90s",
        ],
    ),
    ("exec", &["muster exec shop -- python manage.py migrate", "muster exec shop:3 -- ls -l"]),
    ("tunnel", &["muster tunnel shop-db 5432", "muster tunnel cache"]),
    ("instances", &["muster instances hello", "muster instances --all"]),
    ("tenants", &["muster tenants notes", "muster tenants notes --tenant ada --delete"]),
    ("logs", &["muster logs hello --tail 20 -f", "muster logs hello --since 10m"]),
    ("requests", &["muster requests hello --failed", "muster requests hello --slow --limit 10"]),
    ("domains", &["muster domains", "muster domains -o json"]),
    ("nodes", &["muster nodes", "muster nodes drain 2 --wait"]),
    ("packages", &["muster packages", "muster packages -o json"]),
    ("accounts", &["muster accounts", "muster accounts create dave --grant 'team-*' --key-file dave.key"]),
    (
        "accounts create",
        &[
            "muster accounts create dave --grant 'team-*' --key-file dave.key",
            "muster accounts create ci --grant 'web-*' --action invoke,manage",
        ],
    ),
    (
        "accounts link",
        &[
            "muster accounts link ann --subject 00u1a2b3c4",
            "muster accounts link eva --email eva@example.com",
        ],
    ),
    ("keys", &["muster keys list dave", "muster keys create dave --expires 30d > dave.key"]),
    (
        "notify",
        &["muster notify set https://chat.example.com/hooks/TOKEN --as shop", "muster notify test --as shop"],
    ),
    ("members", &["muster members add shop dave --role manager", "muster members remove shop dave"]),
    ("grant", &["muster grant dave hello", "muster grant dave 'team-*' --action manage"]),
    ("revoke", &["muster revoke dave hello", "muster revoke dave 'team-*'"]),
    ("limit", &["muster limit dave", "muster limit dave --instances 20 --functions default"]),
    ("protect", &["muster protect shop --as store", "muster protect shop --off --as store"]),
    (
        "retarget",
        &["muster retarget orders-feed orders --owner shop", "muster retarget web resize --owner media"],
    ),
    ("owner", &["muster owner hello dave", "muster owner hello root"]),
    ("usage", &["muster usage --by day --from 7d", "muster usage --account dave --by month"]),
    (
        "usage webhook",
        &["muster usage webhook", "muster usage webhook https://billing.example/events --interval 1h"],
    ),
    ("cluster", &["muster cluster status", "muster cluster backup"]),
    (
        "cluster backup",
        &[
            "muster cluster backup nightly.backup",
            "muster cluster backup --verify nightly.backup",
            "muster cluster backup s3://backups/muster/ --keep 14",
        ],
    ),
    ("cluster remove", &["muster cluster remove 3", "muster cluster remove 3 --force --yes"]),
    ("events", &["muster events --since 12h", "muster events --function shop"]),
    ("decisions", &["muster decisions", "muster decisions hello"]),
    ("top", &["muster top", "muster top --once"]),
    ("bench", &["muster bench hello -n 1000 -c 10", "muster bench hello --rate 200 --duration 30s"]),
    ("dev", &["muster dev", "muster dev up --nodes 1"]),
    (
        "login",
        &[
            "muster login https://muster.example:8081",
            "muster login 10.0.0.1:8081 < root.key",
            "muster login --print-key                for curl and other tools",
        ],
    ),
    ("logout", &["muster logout", "muster logout --name staging"]),
    ("calls", &["muster calls", "muster calls hello --dead"]),
    (
        "result",
        &["muster result ID", "muster result ID --wait > response.json", "muster result ID --request"],
    ),
    ("redrive", &["muster redrive ID", "muster redrive hello"]),
    ("cancel", &["muster cancel ID", "muster cancel hello --yes"]),
    ("schedule", &["muster schedule list hello", "muster schedule pause hello nightly"]),
    ("secret", &["muster secret set db-password < password.txt", "muster secret list"]),
    ("service", &["muster service set db 127.0.0.1:5432 --account dave", "muster service list"]),
    (
        "volume",
        &[
            "muster volume list",
            "muster volume export shop/data data.tar",
            "muster volume restore shop/data --snapshot 12",
        ],
    ),
    ("plans", &["muster plans", "muster plans set team.toml"]),
    ("statement", &["muster statement dave", "muster statement dave --month 2026-11 --compare"]),
    ("margin", &["muster margin", "muster margin --month 2026-11"]),
    (
        "correct",
        &[
            "muster correct dave -12.50 --reason 'outage on 12 December'",
            "muster correct dave 20 --reason 'support'",
        ],
    ),
    ("credit", &["muster credit dave", "muster credit add dave 50 --reference payment-17"]),
    ("audit", &["muster audit", "muster audit --as shop --function cart", "muster audit verify"]),
    ("completion", &["source <(muster completion bash)", "muster completion fish | source"]),
];

/// Adds the examples to the help of each command.
pub(super) fn add(root: Command) -> Command {
    add_below("", root)
}

fn add_below(path: &str, command: Command) -> Command {
    command.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name()).trim_start().to_owned();
        let known = EXAMPLES.iter().find(|(known, _)| *known == path);
        let command = match known {
            Some((_, examples)) => {
                let examples = examples.iter().map(|example| format!("\n  {example}")).collect::<String>();
                let own = command.get_after_help().map(|text| format!("\n\n{text}")).unwrap_or_default();
                command.after_help(format!("Examples:{examples}{own}"))
            }
            None => command,
        };
        add_below(&path, command)
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// The words of the part of a line that calls `muster`.
    fn words(example: &str) -> Vec<String> {
        let called = &example[example.find("muster").unwrap()..];
        let called = called.split(['|', '<', '>', ')']).next().unwrap();
        // Two spaces begin a remark.
        let called = called.split("  ").next().unwrap();
        let mut words = vec![String::new()];
        let mut quoted = false;
        for c in called.trim().chars() {
            match c {
                '\'' => quoted = !quoted,
                ' ' if !quoted => words.push(String::new()),
                c => words.last_mut().unwrap().push(c),
            }
        }
        words
    }

    #[test]
    fn every_command_has_two_valid_examples() {
        let root = super::super::Arguments::command();
        for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            let known = EXAMPLES.iter().any(|(path, examples)| *path == name && examples.len() >= 2);
            let own =
                command.get_after_help().is_some_and(|text| text.to_string().matches("muster ").count() >= 2);
            assert!(known || own, "`muster {name} --help` has no two examples: add them in examples.rs");
        }
        for example in EXAMPLES.iter().flat_map(|(_, examples)| *examples) {
            assert!(example.len() <= 78, "{example}");
            let parsed = super::super::command().try_get_matches_from(words(example));
            assert!(parsed.is_ok(), "{example}: {}", parsed.unwrap_err());
        }
    }
}
