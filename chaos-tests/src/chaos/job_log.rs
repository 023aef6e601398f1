//! Records from when to when functions work on each job. `faulty` in mode `job` reports it.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use muster_api::FunctionSpec;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_util::net::Listener;
use tokio_util::task::AbortOnDropHandle;

use super::execution_log::{COLLECTOR_VARIABLE, bridge, open_socket, serve};

/// One execution of a job. The function certainly worked on it between the two times, however late its messages arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    pub job: u64,
    pub began_us: u64,
    pub alive_us: u64,
    pub is_finished: bool,
}

#[derive(Debug)]
pub struct JobLog {
    address: String,
    began: Instant,
    runs: Arc<Mutex<Vec<JobRun>>>,
    _serving: AbortOnDropHandle<()>,
}

impl JobLog {
    /// For processes and sandboxes, which must see `dir`.
    ///
    /// # Errors
    /// If its socket cannot be created.
    pub fn in_folder(dir: &Path) -> Result<Self> {
        let path = dir.join("jobs");
        Ok(Self::with(open_socket(&path)?, path.display().to_string()))
    }

    /// # Errors
    /// If no port can be opened on Docker's network.
    pub async fn for_containers() -> Result<Self> {
        let listener =
            TcpListener::bind((bridge().await?, 0)).await.context("cannot open a port for jobs")?;
        let address = listener.local_addr()?.to_string();
        Ok(Self::with(listener, address))
    }

    fn with(listener: impl Listener<Io: Send + Unpin, Addr: Send> + Send + 'static, address: String) -> Self {
        let runs = Arc::default();
        let began = Instant::now();
        let shared = Arc::clone(&runs);
        let serving = tokio::spawn(serve(listener, move |stream| follow(stream, began, Arc::clone(&shared))));
        JobLog { address, began, runs, _serving: AbortOnDropHandle::new(serving) }
    }

    /// Makes `faulty` in mode `job` report here.
    pub fn reporting(&self, mut spec: FunctionSpec) -> FunctionSpec {
        spec.env.insert(COLLECTOR_VARIABLE.into(), self.address.clone());
        spec
    }

    /// The time in which runs are given.
    pub fn now_us(&self) -> u64 {
        micros_since(self.began)
    }

    /// All runs, in the order in which they began.
    pub fn runs(&self) -> Vec<JobRun> {
        self.runs.lock().clone()
    }

    pub fn runs_of(&self, job: u64) -> Vec<JobRun> {
        self.runs.lock().iter().filter(|run| run.job == job).copied().collect()
    }
}

fn micros_since(began: Instant) -> u64 {
    u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX)
}

async fn follow(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    began: Instant,
    runs: Arc<Mutex<Vec<JobRun>>>,
) -> Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let job = line.strip_suffix('\n').context("an incomplete message")?.parse()?;
    let position = {
        let mut runs = runs.lock();
        let began_us = micros_since(began);
        runs.push(JobRun { job, began_us, alive_us: began_us, is_finished: false });
        runs.len() - 1
    };
    loop {
        let asked_us = micros_since(began);
        stream.write_all(b"+").await?;
        let is_finished = stream.read_u8().await? == b'!';
        let run = &mut runs.lock()[position];
        run.alive_us = asked_us;
        run.is_finished = is_finished;
    }
}
