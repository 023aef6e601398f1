//! `muster accounts link`, `unlink` and `links`: who signs in to which account through an identity provider.

use muster_client::api::{AccountLink, LinkAccount};

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::{Table, note};

#[derive(clap::Args)]
pub(super) struct LinkArguments {
    /// The account's name
    #[arg(add = completion::accounts())]
    name: String,
    /// The person's id at the provider, which is the claim `sub`. A refused sign-in shows it
    #[arg(long, value_name = "ID", allow_hyphen_values = true, required_unless_present = "email")]
    subject: Option<String>,
    /// Link the first person who signs in with this address, if the provider has verified it
    #[arg(long, value_name = "ADDRESS", conflicts_with = "subject")]
    email: Option<String>,
    /// The provider's `issuer`, if the cluster has several
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
}

pub(super) async fn link(context: &Context, arguments: LinkArguments) -> Result<(), Failure> {
    let LinkArguments { name, subject, email, issuer } = arguments;
    let wanted = LinkAccount { subject, email, issuer };
    let before = present(context, &name).await?;
    let linked = context.client.link_account(&name, &wanted).await;
    let link = linked.changing(format_args!("link account `{name}`"))?;
    if let Some(before) = before.filter(|before| describe(before) != describe(&link)) {
        note(&format!("account `{name}` is no longer linked to {}", describe(&before)));
    }
    context.output.show(&link, || table(std::slice::from_ref(&link)).to_string())
}

pub(super) async fn unlink(context: &Context, name: &str) -> Result<(), Failure> {
    let before = present(context, name).await?;
    context.client.unlink_account(name).await.changing(format_args!("unlink account `{name}`"))?;
    note(&match before {
        Some(before) if before.suspended => {
            format!(
                "account `{name}` is no longer linked to {}, and its suspended keys are revoked",
                describe(&before)
            )
        }
        Some(before) => format!(
            "account `{name}` is no longer linked to {}. Its other keys stay valid: see `muster keys list {name}`",
            describe(&before)
        ),
        None => format!("account `{name}` had no link"),
    });
    Ok(())
}

pub(super) async fn unpin(context: &Context, name: &str) -> Result<(), Failure> {
    context.client.unpin_role(name).await.changing(format_args!("unpin the role of account `{name}`"))?;
    note(&format!("account `{name}` gets the role of its rule at its next sign-in"));
    Ok(())
}

pub(super) async fn list(context: &Context) -> Result<(), Failure> {
    let links = context.client.links().await.doing("list links")?;
    context.output.list(&links, "links", || table(&links))
}

pub(super) fn describe(link: &AccountLink) -> String {
    let person = link.subject.as_deref().or(link.email.as_deref()).unwrap_or_default();
    format!("{person} at {}", link.issuer)
}

async fn present(context: &Context, name: &str) -> Result<Option<AccountLink>, Failure> {
    let found = context.client.account(name).await;
    Ok(found.doing(format_args!("read account `{name}`"))?.link)
}

fn table(links: &[AccountLink]) -> Table {
    let mut table = Table::new(&["ACCOUNT", "SUBJECT", "WAITS FOR", "ISSUER", "NOTE"]);
    for link in links {
        let pinned = link.role_pinned.then_some("role pinned");
        let notes: Vec<_> = link.suspended.then_some("suspended").into_iter().chain(pinned).collect();
        table.row([
            link.account.clone(),
            link.subject.clone().unwrap_or_default(),
            link.email.clone().unwrap_or_default(),
            link.issuer.clone(),
            notes.join(", "),
        ]);
    }
    table
}
