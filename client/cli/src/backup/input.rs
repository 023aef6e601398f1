//! Opens the backup that a user names.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use muster_backups::{Choice, Destination};

use super::cannot;
use crate::failure::Failure;
use crate::output::note;

/// Opens a file, an S3 object, `-`, or the newest complete backup in a directory or below an S3 prefix. That must hold
/// the backups of only one cluster. The reader blocks its thread.
pub(crate) async fn open(file_or_url: &str) -> Result<Box<dyn Read + Send>, Failure> {
    if file_or_url == "-" {
        return Ok(Box::new(io::stdin()));
    }
    let given = PathBuf::from(file_or_url);
    let opening = tokio::task::spawn_blocking(move || -> Result<Box<dyn Read + Send>, Failure> {
        let (destination, choice) = find(&given)?;
        choice.ensure_one_cluster().map_err(|error| cannot("restore from", &given, &error))?;
        note_choice(&given, &choice);
        let file = choice.path;
        Ok(Box::new(destination.open(&file).map_err(|error| cannot("open", &file, &error))?))
    });
    opening.await.expect("opening a backup does not panic")
}

/// The backup that a path stands for.
pub(super) fn find(given: &Path) -> Result<(Destination, Choice), Failure> {
    let destination = Destination::new(given).map_err(super::unusable)?;
    let choice = destination.newest().map_err(|error| cannot("read", given, &error))?;
    Ok((destination, choice))
}

/// Says which backup was chosen from a directory.
pub(super) fn note_choice(given: &Path, choice: &Choice) {
    if choice.path != given {
        note(&format!("the newest complete backup is {}", choice.path.display()));
    }
    if let Some(warning) = choice.warning() {
        note(&warning);
    }
}
