//! A cluster with the accounts `root` and `ann`, what surrounds it, and the ways to look at it.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use muster_api::ClusterProblem;
use muster_chaos::Cluster;
use muster_chaos::cluster::network::ImpairmentGuard;
use muster_chaos::load::Load;
use muster_chaos::receiver::Receiver;
use muster_client::{Client, Key, Options};
use muster_testing::wait::until_within;
use nix::mount::{MntFlags, umount2};
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::sleep;

use super::service::Service;
use crate::functions::shell;

pub(super) const ROOT: &str = "root";
/// A developer, who owns the functions.
pub(super) const ANN: &str = "ann";
/// Twice the time that the slowest problem takes to show.
pub(super) const DEADLINE: Duration = Duration::from_secs(180);
/// The pause between two looks. Dozens of clusters are watched at the same time.
const PAUSE: Duration = Duration::from_secs(1);
/// Once this file exists, the nodes serve HTTPS with this certificate.
const TRUSTED: &str = "trusted.pem";

/// What every command line can use, besides `$NODE` and `$PID` of the observer, and the `$SERVICE`'s address.
const FUNCTIONS: &str = r#"
ann() { MUSTER_KEY=$(cat ann.key) muster "$@"; }
api() { curl -sSf --noproxy '*' -H "authorization: Bearer $MUSTER_KEY" "$MUSTER_URL$1" "${@:2}"; }
confirm_date() { muster cluster resume --date "$(date -u +%F)" --yes; }
certify_for_days() {
    [ -e key.pem ] || openssl genpkey -algorithm ed25519 -out key.pem
    openssl req -x509 -config /dev/null -key key.pem -days "$1" -subj /CN=node -addext subjectAltName=IP:127.0.0.1 -out trusted.pem
    cp trusted.pem cert.pem
}
install_python() { printf '#!/bin/sh\necho Python %s\n' "$1" >new; chmod +x new; mv new "$2/python3"; }
"#;

pub(super) struct Scene {
    pub(super) cluster: Cluster,
    /// The node that is asked. Of three, it neither leads nor has the fault.
    pub(super) observer: u64,
    pub(super) service: Service,
    /// Gives command lines the clock of the observer's host.
    pub(super) clock_env: Vec<(String, String)>,
    pub(super) traffic: Option<Load<()>>,
    pub(super) impairments: Vec<ImpairmentGuard>,
    pub(super) connections: Vec<TcpStream>,
    receiver: Receiver,
}

/// What a command line has printed.
pub(super) struct Printed {
    pub(super) is_success: bool,
    pub(super) text: String,
}

/// The body of a notification.
#[derive(Debug, Deserialize)]
pub(super) struct Notification {
    pub(super) account: String,
    pub(super) events: Vec<Event>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Event {
    pub(super) kind: String,
    pub(super) code: Option<String>,
    pub(super) count: usize,
}

/// Repeats `check` until it succeeds, or the [`DEADLINE`] has passed.
pub(super) async fn eventually<T, F>(what: &str, check: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let paced = || async {
        let result = check().await;
        if result.is_err() {
            sleep(PAUSE).await;
        }
        result
    };
    until_within(what, DEADLINE, paced).await
}

impl Scene {
    pub(super) async fn new(cluster: Cluster) -> Result<Scene> {
        Ok(Scene {
            observer: if cluster.numbers().len() == 3 { 2 } else { 1 },
            receiver: Receiver::start_at(cluster.clients_address()).await?,
            cluster,
            service: Service::start().await?,
            clock_env: Vec::new(),
            traffic: None,
            impairments: Vec::new(),
            connections: Vec::new(),
        })
    }

    /// Lets node 1 lead, creates `ann`, and gives both accounts a notification URL that works.
    pub(super) async fn prepare(&self) -> Result<()> {
        let leads = || async {
            if self.cluster.leader().await? != 1 {
                self.cluster.client().transfer_leadership(Some(1)).await?;
            }
            Ok(())
        };
        eventually("node 1 leads", leads).await?;
        let url = &self.receiver.url;
        self.run("muster accounts create ann --role developer --key-file ann.key").await?;
        self.run(&format!("muster notify set {url}; ann notify set {url}")).await?;
        // The receiver refuses its first request.
        eventually("a test message arrives", || self.run("muster notify test")).await
    }

    pub(super) fn key(&self, account: &str) -> Result<String> {
        Ok(fs::read_to_string(self.cluster.dir().join(format!("{account}.key")))?.trim().to_owned())
    }

    /// A client of one node that repeats no request.
    pub(super) fn client(&self, node: u64, account: &str) -> Result<Client> {
        let ca_file = self.is_https().then(|| self.cluster.dir().join(TRUSTED));
        let options = Options { ca_file, wait_and_retry: false, ..Options::default() };
        Ok(Client::with_options([self.url(node)], Some(Key::new(&self.key(account)?)?), options)?)
    }

    /// The list of `GET /v1/cluster`.
    pub(super) async fn problems(&self, account: &str) -> Result<Vec<ClusterProblem>> {
        Ok(self.client(self.observer, account)?.cluster().await?.problems)
    }

    pub(super) async fn await_no_problem(&self, account: &str) -> Result<()> {
        let is_empty = || async {
            let problems = self.problems(account).await?;
            ensure!(problems.is_empty(), "{problems:?}");
            Ok(())
        };
        eventually("there is no problem", is_empty).await
    }

    /// All that have arrived.
    pub(super) fn notifications(&self) -> Result<Vec<Notification>> {
        let requests = self.receiver.received().into_iter();
        requests.map(|request| serde_json::from_str(&request.body).context(request.body)).collect()
    }

    /// Runs a command line that must succeed, with the root key.
    pub(super) async fn run(&self, line: &str) -> Result<()> {
        let printed = self.output(ROOT, line).await?;
        ensure!(printed.is_success, "`{line}` has failed:\n{}", printed.text);
        Ok(())
    }

    /// Runs a command line in the cluster's directory.
    pub(super) async fn output(&self, account: &str, line: &str) -> Result<Printed> {
        let mut command = Command::from(shell(self.cluster.dir(), &format!("{FUNCTIONS}{line}")));
        command.envs([
            ("MUSTER_URL", self.url(self.observer)),
            ("MUSTER_KEY", self.key(account)?),
            ("NODE", self.observer.to_string()),
            ("PID", self.cluster.pid(self.observer).map(|pid| pid.to_string()).unwrap_or_default()),
            ("SERVICE", self.service.address.clone()),
        ]);
        command.envs(self.clock_env.clone());
        if self.is_https() {
            command.env("MUSTER_CA_FILE", TRUSTED).env("CURL_CA_BUNDLE", TRUSTED);
        }
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        Ok(Printed { is_success: output.status.success(), text })
    }

    fn url(&self, node: u64) -> String {
        let scheme = if self.is_https() { "https" } else { "http" };
        format!("{scheme}://{}", self.cluster.address(node))
    }

    fn is_https(&self) -> bool {
        self.cluster.dir().join(TRUSTED).exists()
    }
}

impl Drop for Scene {
    /// A row may have mounted a tmpfs for the data.
    fn drop(&mut self) {
        let _the_cluster_reports_it = self.cluster.kill_all();
        let _usually_not_mounted = umount2(&self.cluster.data_dir(1), MntFlags::MNT_DETACH);
    }
}
