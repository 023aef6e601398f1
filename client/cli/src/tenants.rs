//! `muster tenants`: list the tenants of a function, and show, create or delete one.

use std::time::Duration;

use muster_client::api::Tenant;
use muster_client::{Client, List};
use muster_core::ids::TenantId;

use super::completion;
use super::confirm::Confirmation;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{bytes, moment};
use super::output::{Table, note};
use super::paging::Paging;

const POLL: Duration = Duration::from_millis(200);

/// List the tenants of a function, or show, create or delete one
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function
    #[arg(value_name = "NAME", add = completion::functions())]
    name: String,
    /// The tenant to show, create or delete
    #[arg(long, value_name = "ID", value_parser = parse, conflicts_with_all = ["limit", "after"])]
    tenant: Option<String>,
    /// Create the tenant and its volumes now, instead of at its first request
    #[arg(long, requires = "tenant", conflicts_with = "delete")]
    create: bool,
    /// Stop the tenant, and delete it with its volumes and jobs. `muster undelete` works for seven days
    #[arg(long, requires = "tenant")]
    delete: bool,
    /// Erase it at once, also if it is deleted already. For managers
    #[arg(long, requires = "delete")]
    purge: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    paging: Paging,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    let Arguments { name, tenant, create, delete, purge, confirmation, paging } = arguments;
    let Some(id) = tenant else {
        let what = format!("tenants of function `{name}`");
        let tenants =
            paging.read(client, List::tenants(&name)).await.doing(format_args!("list the {what}"))?;
        return output.list(&tenants, &what, || table(&tenants));
    };
    let label = format!("tenant `{id}` of `{name}`");
    if delete {
        let what = format!("delete {label} with all of its files");
        confirmation.require_to_delete(&what, purge)?;
        let deleted = if purge {
            client.purge_tenant(&name, &id).await
        } else {
            client.delete_tenant(&name, &id).await
        };
        deleted.changing(what)?;
        wait_until_deleted(client, &name, &id).await?;
        note(&format!("{label} deleted"));
        return Ok(());
    }
    let tenant = if create {
        client.create_tenant(&name, &id).await.changing(format_args!("create {label}"))?
    } else {
        client.tenant(&name, &id).await.doing(format_args!("show {label}"))?
    };
    output.show(&tenant, || table(std::slice::from_ref(&tenant)).only_row())
}

/// The value of `--tenant`. A server would take an empty one, as from an unset variable, for none.
pub(super) fn parse(text: &str) -> Result<String, String> {
    TenantId::new(text).map(|id| id.to_string()).map_err(|why| why.to_string())
}

/// A request may create the tenant again at once.
async fn wait_until_deleted(client: &Client, name: &str, id: &str) -> Result<(), Failure> {
    let mut has_waited = false;
    loop {
        let found = match client.tenant(name, id).await {
            Err(error) if error.status() == Some(404) => return Ok(()),
            found => found.doing(format_args!("wait for the deletion of tenant `{id}`"))?,
        };
        if found.state != "deleting" {
            return Ok(());
        }
        if !std::mem::replace(&mut has_waited, true) {
            note("waiting for its instance to stop");
        }
        tokio::time::sleep(POLL).await;
    }
}

fn table(tenants: &[Tenant]) -> Table {
    let mut table = Table::new(&["TENANT", "STATE", ">NODE", ">FILES", "?CREATED", "USED", "WHY"]);
    for tenant in tenants {
        table.row([
            tenant.tenant.clone(),
            if tenant.orphaned { format!("{}, account deleted", tenant.state) } else { tenant.state.clone() },
            tenant.node.map(|node| node.to_string()).unwrap_or_default(),
            bytes(tenant.used_bytes),
            moment(&tenant.created_at),
            moment(&tenant.used_at),
            tenant.last_failure.clone().unwrap_or_default(),
        ]);
    }
    table.omit_if_empty("WHY");
    table
}
