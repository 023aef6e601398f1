//! A test's use of the cluster that the [`keeper`] runs.

use std::io::{BufRead, BufReader};
use std::net::Shutdown;
use std::ops::Deref;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::{fs, thread};

use anyhow::{Context, Error, Result};
use muster_local::config::ROOT_KEY_FILE;
use muster_testing::wait::until_blocking;
use serde::de::DeserializeOwned;

use super::keeper::{self, Report, Welcome};
use super::{Access, programs, teardown};

/// Three [patient](super::Settings::patient) nodes that the tests of one run share.
///
/// A test takes all its names from [`Access::name`], and changes nothing that applies to the whole cluster. When it ends,
/// even by a signal, its functions, secrets and accounts are deleted.
#[derive(Debug)]
pub struct SharedCluster {
    access: Access,
    dir: PathBuf,
    keeper: UnixStream,
}

impl SharedCluster {
    /// Starts the cluster if it does not run. The `main` of the tests must call [`keeper::run_if_requested`].
    ///
    /// # Errors
    /// With the end of a node's log, if the cluster does not start.
    pub async fn join() -> Result<Self> {
        tokio::task::spawn_blocking(Self::join_blocking).await?
    }

    /// The directory of the cluster, for the tests of this harness.
    #[doc(hidden)]
    pub fn keepers_dir(&self) -> &Path {
        &self.dir
    }

    fn join_blocking() -> Result<Self> {
        // Here, the output of a build is seen.
        programs::built();
        // A keeper that is about to end closes the connection. The next attempt starts another one.
        let (welcome, keeper) = until_blocking("the keeper of the shared cluster responds", || {
            let keeper = keeper::connect()?;
            Ok((receive::<Result<Welcome, String>>(&keeper)?, keeper))
        })?;
        let Welcome { dir, addresses, prefix, is_patient } = welcome.map_err(Error::msg)?;
        let root_key = fs::read_to_string(dir.join(ROOT_KEY_FILE))
            .context("cannot read the root key")?
            .trim()
            .to_owned();
        let access = Access { kept: addresses, root_key, prefix, ..Access::new(is_patient)? };
        Ok(SharedCluster { access, dir, keeper })
    }

    fn leave(&self) -> Result<Report> {
        self.keeper.shutdown(Shutdown::Write)?;
        receive(&self.keeper)
    }
}

impl Deref for SharedCluster {
    type Target = Access;

    fn deref(&self) -> &Access {
        &self.access
    }
}

impl Drop for SharedCluster {
    /// # Panics
    /// If something could not be deleted, or a node has panicked or ended, unless the test fails already.
    fn drop(&mut self) {
        let Report { problems, log_tails } = self.leave().unwrap_or_else(|error| Report {
            problems: vec![format!("the keeper is gone: {error:#}")],
            log_tails: String::new(),
        });
        if thread::panicking() || !problems.is_empty() {
            eprintln!("{log_tails}\nThe names of this test begin with `{}`.", self.prefix);
        }
        teardown::fail_on(&problems);
    }
}

/// The keeper sends one line at a time, so the buffer swallows nothing.
fn receive<T: DeserializeOwned>(keeper: &UnixStream) -> Result<T> {
    let line = BufReader::new(keeper).lines().next().context("it has closed the connection")??;
    Ok(serde_json::from_str(&line)?)
}
