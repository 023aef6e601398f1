//! `muster undelete`: list what was deleted in the last week, or bring it back.

use muster_client::api::Deletion;
use muster_client::{Client, List};

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::moment;
use super::output::{Table, note};
use super::paging::Paging;

/// Bring back an app with its volumes, a tenant or a volume, for seven days after its deletion
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  muster undelete\n  muster undelete shop\n  muster undelete notes --tenant ada"
)]
pub(super) struct Arguments {
    /// The app, or a volume as APP/NAME or its id. Without it, all deletions are listed
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Bring back this tenant of the app
    #[arg(long, value_name = "ID", value_parser = super::tenants::parse, requires = "name")]
    tenant: Option<String>,
    /// Which deletion, if the name was deleted several times [default: the last]
    #[arg(long, requires = "name")]
    number: Option<u64>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    let Arguments { name, tenant, number } = arguments;
    let mut deletions = all(client).await?;
    let Some(name) = name else { return output.list(&deletions, "deletions", || table(&deletions)) };
    deletions.retain(|it| it.tenant == tenant && number.is_none_or(|number| it.number == number));
    // An app's name also stands for its volumes, as in `muster volume delete`, unless the app is gone too.
    let mut chosen: Vec<_> = deletions.iter().filter(|it| is_named(it, &name)).collect();
    if chosen.is_empty() {
        chosen = deletions.iter().filter(|it| it.function == name).collect();
    }
    let Some(last) = chosen.pop() else {
        let what = tenant.map_or(format!("`{name}`"), |tenant| format!("tenant `{tenant}` of `{name}`"));
        return Err(Failure::failed(format!(
            "there is no deletion of {what} to undo: `muster undelete` lists them"
        )));
    };
    let label = label(last);
    let deletion = client.undelete(last.number).await.changing(format_args!("bring back {label}"))?;
    note(&format!("{label} is back, as it was at {}", moment(&deletion.deleted_at)));
    if !chosen.is_empty() {
        note(
            "  earlier deletions have this name too: `muster undelete` lists them, and --number chooses one",
        );
    }
    output.show(&deletion, || table(std::slice::from_ref(&deletion)).only_row())
}

/// The id of the last deleted volume that has this name or id, or belongs to this app.
pub(super) async fn deleted_volume(client: &Client, name: &str) -> Result<Option<String>, Failure> {
    let mut deletions = all(client).await?;
    deletions.retain(|it| it.volume.is_some() && (is_named(it, name) || it.function == name));
    if deletions.len() > 1 {
        let ids: Vec<_> = deletions.into_iter().filter_map(|it| it.volume).collect();
        return Err(Failure::Usage(format!("name one of these deleted volumes: {}", ids.join(", "))));
    }
    Ok(deletions.pop().and_then(|it| it.volume))
}

async fn all(client: &Client) -> Result<Vec<Deletion>, Failure> {
    Paging::default().read(client, List::deletions(None)).await.doing("list the deletions")
}

fn is_named(deletion: &Deletion, name: &str) -> bool {
    match &deletion.volume {
        Some(id) => id == name || deletion.volume_name.as_deref() == Some(name),
        None => deletion.function == name,
    }
}

fn label(deletion: &Deletion) -> String {
    match deletion {
        Deletion { tenant: Some(tenant), function, .. } => format!("tenant `{tenant}` of `{function}`"),
        Deletion { volume: Some(id), volume_name, .. } => {
            format!("volume `{}` ({id})", volume_name.as_deref().unwrap_or_default())
        }
        Deletion { function, .. } => format!("app `{function}`"),
    }
}

fn table(deletions: &[Deletion]) -> Table {
    let mut table = Table::new(&[">NUMBER", "WHAT", "?OWNER", "DELETED", "ERASED"]);
    for deletion in deletions {
        table.row([
            deletion.number.to_string(),
            label(deletion),
            deletion.owner.clone(),
            moment(&deletion.deleted_at),
            moment(&deletion.kept_until),
        ]);
    }
    table
}
