//! `muster owner`: transfer a function to another account.

use muster_client::api::{CallState, Function};
use muster_core::functions::Environment;

use super::completion;
use super::consent::Consent;
use super::context::Context;
use super::deployment::workers;
use super::failure::{ErrorContext, Failure};
use super::output::note;

/// Transfer an app to another account, with its environments, secrets, services, workers, accessories and volumes
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function
    #[arg(add = completion::functions())]
    name: String,
    /// The new owner
    #[arg(add = completion::accounts())]
    account: String,
    /// Where the new owner has another value under the name of one of the app's secrets, let the app use that value
    #[arg(long)]
    use_existing_secrets: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let client = &context.client;
    let Arguments { name, account, use_existing_secrets, consent } = arguments;
    let functions = async || client.functions().await.unwrap_or_default();
    let mut moving = functions().await;
    moving.retain(|it| it.owner != account && (it.name == name || app_of(it) == Some(name.as_str())));
    let callers = async || client.function_uses(&name).await.unwrap_or_default();
    // Only for the warnings. The transfer itself says why it is refused.
    let before = callers().await;
    let changed = consent
        .send(client, async |client| client.set_owner(&name, &account, use_existing_secrets).await)
        .await;
    changed.changing(format_args!("transfer function `{name}` to account `{account}`"))?;
    note(&format!("function `{name}` now belongs to account `{account}`"));
    report_environments(&name, &account, &moving, &functions().await);
    let after = callers().await;
    for sender in before.functions.iter().filter(|sender| !after.functions.contains(sender)) {
        note(&format!(
            "warning: `{sender}` no longer reaches it: transfer that too, or run `muster retarget {sender} {name} --owner {account}`"
        ));
    }
    let waiting =
        client.invocations(Some(&name), None, Some(CallState::Queued), None).await.unwrap_or_default();
    if let Some(job) =
        waiting.iter().find(|job| job.problem.as_ref().is_some_and(|why| why.contains("--owner")))
    {
        note(&format!(
            "warning: waiting jobs of other senders, such as {}, stay with the former owner: `muster redrive ID --owner {account}` \
             moves one",
            job.id
        ));
    }
    Ok(())
}

fn app_of(function: &Function) -> Option<&str> {
    function.environment.as_ref().map(|environment| environment.app.as_str())
}

/// Says which environments and previews have moved with `name`, and which have not. `moving`: as they were before the transfer.
fn report_environments(name: &str, account: &str, moving: &[Function], after: &[Function]) {
    let transferred = moving.iter().find(|function| function.name == name);
    let others = after.iter().filter(|function| function.name != name);
    let (with_account, elsewhere): (Vec<_>, Vec<_>) = others.partition(|function| function.owner == account);
    for Function { name: other, .. } in with_account {
        if moving.iter().any(|function| function.name == *other) {
            note(&format!("  so does `{other}`"));
        }
    }
    for Function { name: other, owner, spec, .. } in elsewhere {
        let named = spec.annotations.get(Environment::APP).or(spec.annotations.get(Environment::PREVIEW_OF));
        // An environment from the CLI of release 1.1 has only its name to show for it.
        let seems_part =
            transferred.is_some_and(|app| app.owner == *owner) && other.starts_with(&format!("{name}-"));
        if transferred.and_then(app_of) == Some(other.as_str()) {
            note(&format!(
                "warning: its app `{other}` stays with `{owner}`, so `{name}` is no longer a part of it"
            ));
        } else if workers::app_of(spec).is_none()
            && spec.accessory_of.is_none()
            && (seems_part || named.is_some_and(|app| app == name))
        {
            note(&format!(
                "`{other}` stays with `{owner}`: if it is an environment of `{name}`, run `muster owner {other} {account}`"
            ));
        }
    }
}
