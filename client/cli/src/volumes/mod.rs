//! `muster volume`: list volumes, and snapshot, restore, export, import or delete one.

mod archive;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use muster_client::api::{FunctionSpec, RestoreVolume, SnapshotVolume, Volume};
use muster_client::{Client, List};
use muster_core::ids::VolumeId;
use muster_core::volumes::OUTSIDE;

use super::confirm::Confirmation;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{bytes, duration, memory, moment};
use super::output::{Table, note};
use super::paging::Paging;

const POLL: Duration = Duration::from_millis(100);

/// Manage the directories that apps keep, and their snapshots
#[derive(clap::Args)]
#[command(after_help = "VOLUME is APP/NAME, an id, or APP if the app has one volume.")]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// List the volumes, or the snapshots of one
    List {
        /// An app, or a volume as APP/NAME or its id
        volume: Option<String>,
        /// The volumes of this tenant, instead of the app's own
        #[arg(long, value_name = "ID", value_parser = crate::tenants::parse, requires = "volume")]
        tenant: Option<String>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a volume with its snapshots
    Show(Named),
    /// Take a snapshot now
    Snapshot(Named),
    /// Continue from a snapshot. The app restarts, and its present files become a snapshot first
    Restore {
        #[command(flatten)]
        named: Named,
        /// The number of the snapshot [default: the latest, with --accept-loss]
        #[arg(long, value_name = "NUMBER", required_unless_present = "accept_loss")]
        snapshot: Option<u64>,
        /// Go on if the present files cannot be saved, as when their host is lost
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Write the present files, or those of a snapshot, as a tar
    Export {
        #[command(flatten)]
        named: Named,
        /// The file to write; `-` for standard output [default: APP-NAME-NUMBER.tar]
        file: Option<PathBuf>,
        /// The number of the snapshot
        #[arg(long, value_name = "NUMBER")]
        snapshot: Option<u64>,
    },
    /// Replace the files. The app restarts, and its present files become a snapshot first
    Import {
        #[command(flatten)]
        named: Named,
        /// A directory, an SQLite file, a zip, or a tar, also with gzip or zstd; `-` for an archive on standard input
        source: PathBuf,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Delete a volume that no app uses, with all of its snapshots. `muster undelete` works for seven days
    Delete {
        #[command(flatten)]
        named: Named,
        /// Erase it at once, also if it is deleted already. For managers
        #[arg(long)]
        purge: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(clap::Args)]
struct Named {
    /// The volume
    volume: String,
    /// The volume of this tenant, instead of the app's own
    #[arg(long, value_name = "ID", value_parser = crate::tenants::parse)]
    tenant: Option<String>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    let all = Command::List { volume: None, tenant: None, paging: Paging::default() };
    let volume = match arguments.command.unwrap_or(all) {
        Command::List { volume: Some(volume), tenant, .. } if volume.contains('/') || is_id(&volume) => {
            Named { volume, tenant }.find(client).await?
        }
        Command::List { volume: app, tenant, paging } => {
            let list = list_of(app.as_deref(), tenant.as_deref());
            let volumes = paging.read(client, list).await.doing("list the volumes")?;
            output.list(&volumes, "volumes", || table(&volumes))?;
            volumes.iter().for_each(note_problems);
            return Ok(());
        }
        Command::Show(named) => named.find(client).await?,
        Command::Snapshot(named) => {
            let volume = snapshot(client, &named.find(client).await?, false).await?;
            note(&format!("snapshot {} of {} is stored", latest(&volume).unwrap_or(0), label(&volume)));
            volume
        }
        Command::Restore { named, snapshot, accept_loss, confirmation } => {
            let volume = named.find(client).await?;
            let request = RestoreVolume { snapshot, accept_loss };
            restore(client, &volume, &request, &confirmation).await?
        }
        Command::Export { named, file, snapshot } => {
            return export(client, named.find(client).await?, snapshot, file).await;
        }
        Command::Import { named, source, confirmation } => {
            // A new tenant is created only for an archive that can be read.
            let is_of_tenant = named.tenant.is_some() && !is_id(&named.volume);
            let mut volume = if is_of_tenant {
                find(client, &named.volume, None).await?
            } else {
                named.find(client).await?
            };
            volume.tenant = volume.tenant.or(named.tenant.clone());
            let (length, content) = archive::read(&source, &volume)?;
            confirmation.ask(&format!("replace the files of {}", label(&volume)))?;
            if let Some(tenant) = &named.tenant
                && is_of_tenant
            {
                let created = client.create_tenant(&volume.function, tenant).await;
                created.changing(format_args!("create tenant `{tenant}`"))?;
                volume = named.find(client).await?;
            }
            let begun = client.import_volume(&volume.id, length, content).await;
            let begun = begun.changing(format_args!("import into {}", label(&volume)))?;
            begun.notes.iter().for_each(|text| note(text));
            restored(client, begun, &super::file::shown(&source)).await?
        }
        Command::Delete { named, purge, confirmation } => {
            let found = named.find(client).await;
            if purge
                && found.is_err()
                && named.tenant.is_none()
                && let Some(id) = super::undelete::deleted_volume(client, &named.volume).await?
            {
                let what = format!("erase the deleted volume {id}");
                confirmation.require(&what)?;
                client.purge_volume(&id).await.changing(what)?;
                note(&format!("volume {id} erased"));
                return Ok(());
            }
            let volume = found?;
            let copies = match volume.tenant_copies {
                None | Some(0) => String::new(),
                Some(1) => ", and the copy of 1 tenant".to_owned(),
                Some(count) => format!(", and the copies of {count} tenants"),
            };
            let what = format!("delete {} with all of its snapshots{copies}", label(&volume));
            confirmation.require_to_delete(&what, purge)?;
            let deleted = if purge {
                client.purge_volume(&volume.id).await
            } else {
                client.delete_volume(&volume.id).await
            };
            deleted.changing(what)?;
            note(&format!("{} deleted{copies}", label(&volume)));
            return Ok(());
        }
    };
    output.show(&volume, || details(&volume))
}

fn is_id(text: &str) -> bool {
    text.parse::<VolumeId>().is_ok()
}

fn label(volume: &Volume) -> String {
    let tenant = volume.tenant.as_ref().map(|tenant| format!(" of tenant `{tenant}`")).unwrap_or_default();
    format!("volume `{}/{}`{tenant}", volume.function, volume.name)
}

fn list_of(app: Option<&str>, tenant: Option<&str>) -> List<Volume> {
    match (app, tenant) {
        (Some(app), Some(tenant)) => List::volumes_of_tenant(app, tenant),
        _ => List::volumes(app),
    }
}

impl Named {
    async fn find(&self, client: &Client) -> Result<Volume, Failure> {
        let volume = find(client, &self.volume, self.tenant.as_deref()).await?;
        if let Some(tenant) = &self.tenant
            && volume.tenant != self.tenant
        {
            return Err(Failure::Usage(format!("{} does not belong to tenant `{tenant}`", label(&volume))));
        }
        if volume.tenant_copies.is_some() {
            note(&format!("this is the app's own {}: --tenant selects that of a tenant", label(&volume)));
        }
        Ok(volume)
    }
}

/// The volumes of a deleted app count only while no other has the name.
async fn find(client: &Client, named: &str, tenant: Option<&str>) -> Result<Volume, Failure> {
    if is_id(named) {
        return client.volume(named).await.doing(format_args!("look up volume {named}"));
    }
    let (app, name) = named.split_once('/').map_or((named, None), |(app, name)| (app, Some(name)));
    let listed = Paging::default().read(client, list_of(Some(app), tenant)).await;
    let mut all = listed.doing(format_args!("list the volumes of `{app}`"))?;
    all.retain(|volume| name.is_none_or(|name| volume.name == name));
    if all.iter().any(|volume| !volume.detached) {
        all.retain(|volume| !volume.detached);
    }
    if all.len() > 1 {
        let choices: Vec<_> = all.iter().map(|it| format!("{app}/{} ({})", it.name, it.id)).collect();
        return Err(Failure::Usage(format!("name one of these volumes: {}", choices.join(", "))));
    }
    all.pop().ok_or_else(|| {
        Failure::failed(match tenant {
            Some(tenant) => format!("tenant `{tenant}` has no volume `{named}`: see `muster tenants {app}`"),
            None => format!("there is no volume `{named}`: see `muster volume list`"),
        })
    })
}

fn latest(volume: &Volume) -> Option<u64> {
    volume.snapshots.iter().find(|snapshot| snapshot.cause != "set_aside").map(|snapshot| snapshot.number)
}

async fn snapshot(client: &Client, volume: &Volume, is_routine: bool) -> Result<Volume, Failure> {
    let request = SnapshotVolume { routine: is_routine };
    let asked = client.snapshot_volume(&volume.id, &request).await;
    let asked = asked.changing(format_args!("take a snapshot of {}", label(volume)))?;
    wait(client, asked, |volume| volume.snapshot_due).await
}

/// A loss is accepted for all stranded volumes of the app, which cannot start with only some.
async fn restore(
    client: &Client,
    volume: &Volume,
    request: &RestoreVolume,
    confirmation: &Confirmation,
) -> Result<Volume, Failure> {
    let list = list_of(Some(&volume.function), volume.tenant.as_deref());
    let mut others = Paging::default().read(client, list).await.doing("list the volumes")?;
    others.retain(|other| other.id != volume.id && other.path.is_some() && !volume.detached);
    let (lost, kept): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|other| request.accept_loss && other.state == "stranded");
    let latest =
        if volume.replicated { "the latest writes that are within reach" } else { "its latest snapshot" };
    let from = request.snapshot.map_or(latest.to_owned(), |number| format!("snapshot {number}"));
    let more: String = lost.iter().map(|other| format!(", and {} from {latest}", label(other))).collect();
    confirmation.ask(&format!("continue {} from {from}{more}", label(volume)))?;
    let begin = async |volume: &Volume, request: &RestoreVolume| {
        client.restore_volume(&volume.id, request).await.changing(format_args!("restore {}", label(volume)))
    };
    let begun = begin(volume, request).await?;
    let mut of_others = request.clone();
    of_others.snapshot = None;
    for other in &lost {
        restored(client, begin(other, &of_others).await?, latest).await?;
    }
    kept.iter().for_each(|other| note(&format!("{} stays as it is", label(other))));
    restored(client, begun, &from).await
}

async fn restored(client: &Client, begun: Volume, from: &str) -> Result<Volume, Failure> {
    let volume = wait(client, begun, |it| ["restoring", "stranded"].contains(&it.state.as_str())).await?;
    if let Some(why) = &volume.not_replaced {
        return Err(Failure::failed(why.clone()));
    }
    note(&format!("{} continues from {from}", label(&volume)));
    Ok(volume)
}

/// The volumes of an app with this spec and of its accessories, apart from shared ones.
pub(super) async fn of_app(client: &Client, app: &str, spec: &FunctionSpec) -> Result<Vec<Volume>, Failure> {
    let accessories = spec.accessories.keys().map(|key| format!("{app}-{key}"));
    let mut volumes = Vec::new();
    for function in std::iter::once(app.to_owned()).chain(accessories) {
        volumes.extend(client.volumes(Some(&function)).await.doing("list the volumes")?);
    }
    volumes.retain(|volume| !volume.detached && volume.state != "shared");
    Ok(volumes)
}

/// Waits until none of the volumes is being restored. Returns why some have kept their files.
pub(super) async fn failed_restores(client: &Client, volumes: Vec<Volume>) -> Result<Vec<String>, Failure> {
    let mut failures = Vec::new();
    for volume in volumes {
        failures.extend(wait(client, volume, |it| it.state == "restoring").await?.not_replaced);
    }
    Ok(failures)
}

/// Waits until the volumes of an app have the files of a backup. If none has them, the app returns to its `previous` version,
/// because the code of the backup may not suit the present files.
pub(super) async fn wait_until_restored(
    client: &Client,
    app: &str,
    previous: Option<u64>,
) -> Result<(), Failure> {
    let function = client.function(app).await.doing(format_args!("look up function `{app}`"))?;
    let volumes = of_app(client, app, &function.spec).await?;
    let count = volumes.len();
    let failures = failed_restores(client, volumes).await?;
    if failures.is_empty() {
        return Ok(());
    }
    let why = failures.join("; ");
    let Some(version) = (if failures.len() == count { previous } else { None }) else {
        return Err(Failure::failed(format!("`{app}` has the code of the backup, but {why}")));
    };
    let rolled_back = client.roll_back(app, Some(version)).await;
    rolled_back.changing(format_args!("return `{app}` to version {version}, although {why}"))?;
    Err(Failure::failed(format!("{why}\n  `{app}` was rolled back to the code of version {version}")))
}

/// Waits until a node without instances has saved its volumes.
pub(super) async fn wait_until_closed(client: &Client, node: u64) -> Result<(), Failure> {
    let volumes = Paging::default().read(client, List::volumes_on(node)).await.doing("list the volumes")?;
    for volume in volumes {
        let known = volume.not_replaced.clone();
        // After a failed move, the app returns to the node.
        let failure = |it: &Volume| it.not_replaced.clone().filter(|why| Some(why) != known.as_ref());
        let is_open = |it: &Volume| it.node == Some(node) && it.state != "closed";
        let volume = wait(client, volume, |it| is_open(it) && failure(it).is_none()).await?;
        if let Some(why) = failure(&volume) {
            return Err(Failure::failed(why));
        }
    }
    Ok(())
}

/// Waits for the host of a volume to save it.
async fn wait(
    client: &Client,
    mut volume: Volume,
    is_due: impl Fn(&Volume) -> bool,
) -> Result<Volume, Failure> {
    while is_due(&volume) {
        if let Some(problem) = &volume.problem
            && !volume.retrying
        {
            return Err(Failure::failed(format!(
                "{problem}\n  the request stays in effect, and is carried out once the volume is saved"
            )));
        }
        tokio::time::sleep(POLL).await;
        volume = client.volume(&volume.id).await.doing(format_args!("wait for {}", label(&volume)))?;
    }
    Ok(volume)
}

/// Makes the latest snapshot of a volume complete, or says that it cannot be.
pub(super) async fn with_fresh_snapshot(client: &Client, volume: Volume) -> Result<Volume, Failure> {
    if let Some(problem) = &volume.problem {
        note(&format!("this takes only the latest snapshot of {}, because {problem}", label(&volume)));
        return Ok(volume);
    }
    let volume = wait(client, volume, |it| it.state == "restoring").await?;
    match volume.state.as_str() {
        "open" | OUTSIDE => snapshot(client, &volume, true).await,
        _ => Ok(volume),
    }
}

async fn export(
    client: &Client,
    mut volume: Volume,
    number: Option<u64>,
    file: Option<PathBuf>,
) -> Result<(), Failure> {
    if number.is_none() {
        if let Some((problem, stored)) = volume.problem.as_ref().zip(latest(&volume)) {
            return Err(Failure::failed(format!(
                "the export would lack the latest writes, because {problem}\n  `--snapshot {stored}` exports what is stored"
            )));
        }
        volume = with_fresh_snapshot(client, volume).await?;
    }
    // The next write would replace a replicated snapshot. The one that was just taken stays.
    let lasting =
        volume.snapshots.iter().find(|it| !["set_aside", "replicated"].contains(&it.cause.as_str()));
    let number = number.or(lasting.map(|snapshot| snapshot.number));
    let body =
        client.export_volume(&volume.id, number).await.doing(format_args!("export {}", label(&volume)))?;
    let number = number.unwrap_or(0);
    let file = file.unwrap_or_else(|| export_name(&volume, number).into());
    archive::write(body, &file).await?;
    if file.as_os_str() != "-" {
        note(&format!("wrote snapshot {number} of {} to {}", label(&volume), file.display()));
    }
    Ok(())
}

/// A tenant's id is no safe part of a path, so the volume's id stands for it.
fn export_name(volume: &Volume, number: u64) -> String {
    let id = if volume.tenant.is_some() { format!("-{}", volume.id) } else { String::new() };
    format!("{}-{}{id}-{number}.tar", volume.function, volume.name)
}

fn note_problems(volume: &Volume) {
    volume.problem.iter().chain(&volume.not_replaced).for_each(|problem| note(problem));
    let damaged = volume.snapshots.iter().filter(|snapshot| snapshot.damaged).count();
    if damaged > 0 {
        note(&format!("warning: {} has lost pieces of {damaged} of its snapshots", label(volume)));
    }
}

fn table(volumes: &[Volume]) -> Table {
    let mut table = Table::new(&[
        "APP",
        "NAME",
        "TENANT",
        "STATE",
        ">NODE",
        ">USED",
        ">SIZE",
        ">UNSAVED",
        "DURABILITY",
        ">TENANTS",
        "?PATH",
        "ID",
    ]);
    for volume in volumes {
        let is_local = volume.state != "shared";
        table.row([
            volume.function.clone(),
            volume.name.clone(),
            volume.tenant.clone().unwrap_or_default(),
            if volume.detached && volume.state != OUTSIDE {
                "app_deleted".to_owned()
            } else {
                volume.state.clone()
            },
            volume.node.map(|node| node.to_string()).unwrap_or_default(),
            if is_local { bytes(volume.used_bytes) } else { String::new() },
            memory(volume.size_mb.into()),
            if is_local { duration(volume.unsaved_ms / 1000 * 1000) } else { String::new() },
            volume.durability.clone().unwrap_or_default(),
            volume.tenant_copies.map(|count| count.to_string()).unwrap_or_default(),
            volume.path.clone().unwrap_or_default(),
            volume.id.clone(),
        ]);
    }
    for column in ["TENANT", "DURABILITY", "TENANTS"] {
        table.omit_if_empty(column);
    }
    table
}

fn details(volume: &Volume) -> String {
    let mut snapshots = Table::new(&[">SNAPSHOT", "TAKEN", "CAUSE", ">FILES", ">USED", ">ADDED", "STATE"]);
    for snapshot in &volume.snapshots {
        snapshots.row([
            snapshot.number.to_string(),
            moment(&snapshot.taken_at),
            snapshot.cause.clone(),
            snapshot.files.to_string(),
            bytes(snapshot.used_bytes),
            bytes(snapshot.added_bytes),
            if snapshot.damaged { "damaged".to_owned() } else { String::new() },
        ]);
    }
    snapshots.omit_if_empty("STATE");
    note_problems(volume);
    let fields = table(std::slice::from_ref(volume)).only_row();
    if volume.snapshots.is_empty() { fields } else { format!("{}\n\n{snapshots}", fields.trim_end()) }
}
