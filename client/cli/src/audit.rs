//! `muster audit`: who changed what, and whether the log was altered.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use muster_client::List;
use muster_client::api::{AuditRecord, MemberRole, Role};
use sha2::{Digest, Sha256};

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{moment, parse_time};
use super::output::{Table, note};
use super::paging::Paging;
use super::permission_hint::options;

/// Show who changed functions, permissions, money and members, or read data or secrets
///
/// Admins and auditors see all records, and other accounts those about their own things. A team's manager adds --as TEAM.
/// The cluster keeps the newest records. To keep them for longer, save them regularly with `muster audit export`.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    list: ListArguments,
}

#[derive(clap::Args)]
struct ListArguments {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    paging: Paging,
}

#[derive(clap::Args)]
struct Selection {
    /// Only the records about this function, with its volumes, code and grants
    #[arg(long, value_name = "NAME", add = completion::functions())]
    function: Option<String>,
    /// Start of the changes: 2026-11-23T10:00:00Z, a date, or a time before now such as 24h
    #[arg(long, value_parser = parse_time, value_name = "TIME")]
    from: Option<String>,
    /// End of the changes (exclusive), in the same form
    #[arg(long, value_parser = parse_time, value_name = "TIME")]
    to: Option<String>,
}

impl Selection {
    fn list(&self) -> List<AuditRecord> {
        List::audit(self.function.as_deref(), self.from.as_deref(), self.to.as_deref())
    }
}

#[derive(Subcommand)]
enum Command {
    /// List the records
    #[command(alias = "show")]
    List(ListArguments),
    /// Print the records as JSON, one per line
    Export {
        #[command(flatten)]
        selection: Selection,
    },
    /// Check that no record was changed or removed, and name the first one that was
    Verify {
        /// An earlier export. The cluster's records must continue it
        file: Option<PathBuf>,
    },
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    // The caller, if it sees only its own records. Nodes of early releases cannot say who it is, and refuse such callers.
    let limited_caller = async || {
        client.caller().await.ok().filter(|caller| !matches!(caller.role, Role::Admin | Role::Auditor))
    };
    match arguments.command.unwrap_or(Command::List(arguments.list)) {
        Command::List(ListArguments { selection, paging }) => {
            let records = paging.read(client, selection.list()).await.doing("read the audit log")?;
            if context.acting.is_none()
                && let Some(caller) = limited_caller().await
            {
                let managed = caller.teams.iter().filter(|own| own.role == MemberRole::Manager);
                let teams = options(managed.map(|own| own.team.as_str()));
                if !teams.is_empty() {
                    note(&format!(
                        "these are the records of `{}`: for those of a team, add {teams}",
                        caller.account
                    ));
                }
            }
            output.list(&records, "changes", || table(&records))
        }
        Command::Export { selection } => {
            export(&client.page(&selection.list(), None, None).await.doing("read the audit log")?.items)
        }
        Command::Verify { file } => {
            let saved = file.as_deref().map(load).transpose()?.unwrap_or_default();
            if let Some(caller) = limited_caller().await {
                return Err(Failure::failed(format!(
                    "`{}` sees only its own records: an admin or auditor can verify the whole log",
                    caller.account
                )));
            }
            let present = client.audit(None, None).await.doing("read the audit log")?;
            let count = verify(&saved, &present).map_err(Failure::failed)?;
            note(&format!("{count} records are intact"));
            Ok(())
        }
    }
}

fn table(records: &[AuditRecord]) -> Table {
    let mut table = Table::new(&["AT", "ACCOUNT", "?KEY", "?FROM", "ACTION", "OBJECT", "DETAIL"]);
    for record in records {
        table.row([
            moment(&record.time),
            record.account.clone().unwrap_or_default(),
            record.key.clone().unwrap_or_default(),
            record.address.clone().unwrap_or_default(),
            record.action.clone(),
            record.object.clone(),
            record.detail.clone(),
        ]);
    }
    table
}

fn export(records: &[AuditRecord]) -> Result<(), Failure> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    for record in records {
        serde_json::to_writer(&mut out, record).map_err(io::Error::from)?;
        writeln!(out)?;
    }
    Ok(out.flush()?)
}

fn load(file: &Path) -> Result<Vec<AuditRecord>, Failure> {
    let cannot = |why: String| Failure::failed(format!("cannot read {}: {why}", file.display()));
    let text = muster_files::text::read(file).map_err(|error| cannot(error.to_string()))?;
    let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    let record = |(index, line): (usize, &str)| {
        serde_json::from_str(line)
            .map_err(|error| cannot(format!("line {} is no record: {error}", index + 1)))
    };
    lines.map(record).collect()
}

/// Checks the records of both chains: those of an earlier export, and those that the cluster has now. Returns how many there
/// are, or says which one is wrong.
fn verify(saved: &[AuditRecord], present: &[AuditRecord]) -> Result<usize, String> {
    // Check the export by itself too: the cluster eventually drops the records that could fill its gaps.
    check(saved.iter())?;
    let count = check(saved.iter().chain(present))?;
    let newest = |records: &[AuditRecord], chain: &str| {
        records.iter().filter(|record| record.chain == chain).map(|record| record.number).max()
    };
    for chain in ["administration", "users"] {
        if let Some(number) = newest(saved, chain)
            && newest(saved, chain) > newest(present, chain)
        {
            return Err(format!("the cluster has lost record {number} of the chain `{chain}`"));
        }
    }
    Ok(count)
}

/// Checks that no record was changed, and that none is missing between others of its chain. Returns how many there are.
fn check<'a>(records: impl Iterator<Item = &'a AuditRecord>) -> Result<usize, String> {
    let mut chains: BTreeMap<(&str, u64), &AuditRecord> = BTreeMap::new();
    for record in records {
        let name = || format!("record {} of the chain `{}` ({})", record.number, record.chain, record.time);
        if hash(record).as_ref() != Some(&record.hash) {
            return Err(format!("{} was changed: its hash does not fit", name()));
        }
        if let Some(other) = chains.insert((record.chain.as_str(), record.number), record)
            && other.hash != record.hash
        {
            return Err(format!("{} differs between the file and the cluster", name()));
        }
    }
    let pairs = chains.iter().zip(chains.iter().skip(1));
    for (((chain, number), before), ((_, next), record)) in pairs.filter(|(a, b)| a.0.0 == b.0.0) {
        if *next != number + 1 {
            return Err(format!("record {} of the chain `{chain}` is missing", number + 1));
        }
        if record.previous != before.hash {
            return Err(format!("record {next} of the chain `{chain}` does not follow record {number}"));
        }
    }
    Ok(chains.len())
}

/// The hash that a record should have. docs/operations/security.md describes it. `None` if the time is not valid.
fn hash(record: &AuditRecord) -> Option<String> {
    let time: jiff::Timestamp = record.time.parse().ok()?;
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let fields = [
        record.previous.clone(),
        record.chain.clone(),
        record.number.to_string(),
        time.as_millisecond().to_string(),
        text(&record.account),
        text(&record.key),
        text(&record.address),
        record.action.clone(),
        record.object.clone(),
        record.detail.clone(),
    ];
    let digest = Sha256::digest(fields.join("\n").as_bytes());
    Some(digest.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three records in each chain.
    fn records() -> Vec<AuditRecord> {
        let mut records = Vec::new();
        for chain in ["administration", "users"] {
            let mut previous = "0".repeat(64);
            for number in 1..=3 {
                let mut record = AuditRecord {
                    time: format!("2026-12-22T10:00:0{number}.000Z"),
                    account: Some("root".into()),
                    key: None,
                    address: Some("192.0.2.7".into()),
                    action: "function.put".into(),
                    object: "alpha".into(),
                    detail: String::new(),
                    chain: chain.into(),
                    number,
                    previous,
                    hash: String::new(),
                };
                record.hash = hash(&record).unwrap();
                previous = record.hash.clone();
                records.push(record);
            }
        }
        records
    }

    #[test]
    fn the_first_altered_record_is_named() {
        assert_eq!(verify(&[], &records()), Ok(6));
        let mut incomplete = records();
        incomplete.remove(1);
        let error = verify(&incomplete, &records()).unwrap_err();
        assert!(error.contains("record 2 of the chain `administration` is missing"), "{error}");
        assert_eq!(verify(&records(), &records()), Ok(6));
        let lost = verify(&records(), &records()[..5]).unwrap_err();
        assert!(lost.contains("has lost record 3 of the chain `users`"), "{lost}");
        type Tampering = fn(&mut Vec<AuditRecord>);
        let rows: [(Tampering, &str); 4] = [
            (|records| records[1].account = Some("alice".into()), "record 2 of the chain `administration`"),
            (|records| drop(records.remove(4)), "record 2 of the chain `users` is missing"),
            (
                // With a new hash, but not in the next record.
                |records| {
                    records[4].object = "beta".into();
                    records[4].hash = hash(&records[4]).unwrap();
                },
                "record 3 of the chain `users` does not follow record 2",
            ),
            (
                |records| {
                    let mut other = records[2].clone();
                    other.object = "beta".into();
                    other.hash = hash(&other).unwrap();
                    records.push(other);
                },
                "record 3 of the chain `administration` (2026-12-22T10:00:03.000Z) differs",
            ),
        ];
        for (alter, named) in rows {
            let mut altered = records();
            alter(&mut altered);
            let error = verify(&[], &altered).unwrap_err();
            assert!(error.contains(named), "{error}");
        }
    }
}
