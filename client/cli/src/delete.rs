//! `muster delete`: delete a function.

use muster_core::volumes::OUTSIDE;

use super::completion;
use super::confirm::Confirmation;
use super::context::Context;
use super::deployment::accessories::declared;
use super::failure::{ErrorContext, Failure};
use super::output::note;

/// Delete a function, with its workers and accessories. Their volumes are kept, and `undelete` works for seven days
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function
    #[arg(value_name = "NAME", add = completion::functions())]
    name: String,
    /// Delete it even if it has live instances or aliases
    #[arg(long)]
    force: bool,
    /// Erase it at once with its volumes, also if it is deleted already. For managers
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, force, purge, confirmation } = arguments;
    if purge {
        let what = format!("erase function `{name}` with its volumes");
        confirmation.require(&what)?;
        context.client.purge_function(&name, force).await.changing(what)?;
        note(&format!("function `{name}` erased, with its volumes"));
        return Ok(());
    }
    // It can be deployed again, so scripts need no --yes.
    confirmation.ask(&format!("delete function `{name}` with its versions"))?;
    let before = context.client.function(&name).await.ok();
    let result = context.client.delete_function(&name, force).await;
    if result.as_ref().is_err_and(|error| error.status() == Some(409)) && !force {
        note("use --force to delete it although it has live instances or aliases");
    }
    result.changing(format_args!("delete function `{name}`"))?;
    note(&format!("function `{name}` deleted"));
    // The function is deleted, whether or not they can be listed.
    for worker in super::deployment::workers::deployed(&context.client, &name).await.unwrap_or_default() {
        note(&format!("its worker still runs: `muster delete {} --force` stops it", worker.name));
    }
    let mut volumes = context.client.volumes(Some(&name)).await.unwrap_or_default();
    for accessory in
        before.as_ref().map(|app| declared(&name, &app.spec).collect::<Vec<_>>()).unwrap_or_default()
    {
        note(&format!("its accessory `{accessory}` is deleted"));
        volumes.extend(context.client.volumes(Some(&accessory)).await.unwrap_or_default());
    }
    // The files in a volume may need such a key or password.
    if volumes.iter().all(|volume| volume.state == OUTSIDE) {
        for secret in before.iter().flat_map(super::up::preview::created_secrets) {
            if context.client.delete_secret(secret, false).await.is_ok() {
                note(&format!("its random secret `{secret}` is deleted"));
            }
        }
    }
    volumes.retain(|volume| before.as_ref().is_none_or(|app| volume.created_at >= app.created_at));
    if !volumes.is_empty() {
        note(&format!("for seven days, `muster undelete {name}` brings it back with its data"));
    }
    // The files outside of volumes go by themselves.
    for volume in volumes.iter().filter(|volume| volume.state != OUTSIDE) {
        let of = if volume.function == name { String::new() } else { format!(" of `{}`", volume.function) };
        let copies = volume.tenant_copies.map(|count| format!(", with {count} copies of tenants"));
        let copies = copies.unwrap_or_default();
        note(&format!(
            "the volume `{}`{of} is kept{copies}: `muster volume delete {}` deletes it",
            volume.name, volume.id
        ));
    }
    Ok(())
}
