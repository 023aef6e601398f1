//! `--limit` and `--after`, which every command that lists something has.

use std::num::NonZeroUsize;

use muster_client::{Client, Error, List};
use serde::Serialize;

use super::output::note;

#[derive(clap::Args, Default)]
pub(super) struct Paging {
    /// List at most this many
    #[arg(long, value_name = "N")]
    limit: Option<NonZeroUsize>,
    /// Continue a list after this name or id, or after the position that the previous page printed
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    after: Option<String>,
}

impl Paging {
    /// Reads the page, and says how to get the next one.
    pub(super) async fn read<T: Serialize>(&self, client: &Client, list: List<T>) -> Result<Vec<T>, Error> {
        let page = client.page(&list, self.limit.map(NonZeroUsize::get), self.after.as_deref()).await?;
        if let Some(next) = &page.next {
            note_more(next);
        }
        Ok(page.items)
    }
}

pub(super) fn note_more(next: &str) {
    note(&format!("there are more: continue with --after {next}"));
}
