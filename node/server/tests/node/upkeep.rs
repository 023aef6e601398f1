//! Failing backups and expiring certificates in the status of a real node.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use muster_client::api::Role;
use muster_client::{Client, Key, Options};
use muster_node::{Config, Node};
use muster_testing::wait::until;

use crate::common::configure;

const BACKUPS: &str = "[backup]\ndir = \"backups\"";

async fn start(dir: &Path, http: &str) -> (Node, SocketAddr) {
    let (file, public, _) = configure(dir, "", http);
    (Node::start(Config::load(&file).unwrap()).await.unwrap(), public)
}

/// It uses TLS if the directory has a certificate.
fn root(dir: &Path, address: SocketAddr) -> Result<Client> {
    let ca_file = Some(dir.join("cert.pem")).filter(|file| file.exists());
    let scheme = if ca_file.is_some() { "https" } else { "http" };
    let key = Key::new(&fs::read_to_string(dir.join("root.key"))?)?;
    let options = Options { ca_file, ..Options::default() };
    Ok(Client::with_options([format!("{scheme}://{address}")], Some(key), options)?)
}

async fn problems_become(dir: &Path, address: SocketAddr, codes: &[&str]) {
    let are_shown = || async {
        let problems = root(dir, address)?.cluster().await?.problems;
        ensure!(
            problems.iter().map(|problem| problem.code.as_str()).eq(codes.iter().copied()),
            "{problems:?}"
        );
        Ok(())
    };
    until("the status has these problems", are_shown).await.unwrap();
}

fn only_backup(dir: &Path) -> Result<PathBuf> {
    let mut files: Vec<PathBuf> =
        fs::read_dir(dir.join("backups"))?.flatten().map(|file| file.path()).collect();
    ensure!(files.len() == 1 && files[0].extension().is_some_and(|end| end == "backup"), "{files:?}");
    Ok(files.remove(0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_backup_is_a_problem_until_one_is_written() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    fs::write(dir.join("backups"), "not a directory").unwrap();
    let (node, address) = start(dir, BACKUPS).await;
    problems_become(dir, address, &["backup_failing"]).await;
    fs::remove_file(dir.join("backups")).unwrap();
    problems_become(dir, address, &[]).await;
    only_backup(dir).unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "left to .ci/full: the second backup is due after 30 s"]
async fn the_founding_backup_is_replaced_soon_after_a_change_and_so_is_a_deleted_one() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let (node, address) = start(dir, BACKUPS).await;
    let first = until("there is a backup", || async { only_backup(dir) }).await.unwrap();
    root(dir, address).unwrap().create_account("ann", Role::User).await.unwrap();
    let is_replaced = || async {
        let newest = only_backup(dir)?;
        ensure!(newest != first);
        Ok(newest)
    };
    let second = until("a later backup has taken its place", is_replaced).await.unwrap();
    fs::remove_file(second).unwrap();
    until("there is a backup again", || async { only_backup(dir) }).await.unwrap();
    problems_become(dir, address, &[]).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "left to .ci/full: the backups are checked every 10 s"]
async fn a_damaged_backup_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let (node, address) = start(dir, BACKUPS).await;
    let first = until("there is a backup", || async { only_backup(dir) }).await.unwrap();
    // The node would soon replace its first backup anyway, so the damaged one gets another name.
    let name = first.file_name().unwrap().to_str().unwrap();
    let damaged = first.with_file_name(format!("{}-1.backup", name.rsplit_once('-').unwrap().0));
    let mut content = fs::read(&first).unwrap();
    *content.last_mut().unwrap() ^= 1;
    fs::write(&damaged, content).unwrap();
    fs::remove_file(&first).unwrap();
    let is_replaced = || async {
        let newest = only_backup(dir)?;
        ensure!(newest != damaged);
        Ok(muster_archive::read(fs::File::open(newest)?, |_| ())?)
    };
    until("only an intact backup is left", is_replaced).await.unwrap();
    problems_become(dir, address, &[]).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_from_files_is_a_problem_until_it_is_renewed() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let key = rcgen::KeyPair::generate().unwrap();
    fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
    let issue = |days_left: u64| {
        let end = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + days_left * 24 * 3600;
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(end);
        fs::write(dir.join("cert.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    };
    issue(5);
    let (node, address) =
        start(dir, "tls = { certificate_file = \"cert.pem\", key_file = \"key.pem\" }").await;
    problems_become(dir, address, &["certificate_expiring"]).await;
    issue(60);
    problems_become(dir, address, &[]).await;
    node.stop().await;
}
