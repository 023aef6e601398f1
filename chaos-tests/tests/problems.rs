//! Causes each problem, sees it in every place that shows problems, removes the cause, and sees it end.
//!
//! [`rows`] is the table, and [`check`] does the same for each row. A row consists of [`steps`] in a [`scene`], which has its
//! own cluster. [`healthy`] is the control.

mod check;
mod healthy;
mod rows;
mod scene;
mod service;
mod steps;
mod units;

use std::fs;

use muster_chaos::cluster::programs;
use muster_testing::Need;

use crate::needs::{FUSE, NETWORK};

const CURL: Need = Need::program("curl");

#[test(slow, needs(CURL))]
#[ignore = "left to .ci/full: problems must last for minutes"]
fn cluster_problems_show_everywhere_until_they_end() {
    check::all(rows::CLUSTERS);
}

/// Who may mount a FUSE disk may also mount a tmpfs.
#[test(slow, needs(CURL, FUSE))]
#[ignore = "left to .ci/full: problems must last for minutes"]
fn disk_problems_show_everywhere_until_they_end() {
    check::all(rows::DISKS);
}

#[test(slow, needs(CURL))]
#[ignore = "left to .ci/full: problems must last for minutes"]
fn function_and_account_problems_show_everywhere_until_they_end() {
    check::all(rows::FUNCTIONS_AND_ACCOUNTS);
}

#[test(slow, needs(CURL, NETWORK))]
#[ignore = "left to .ci/full: problems must last for minutes"]
fn link_problems_show_everywhere_until_they_end() {
    check::all(rows::LINKS);
}

#[test(slow, needs(CURL, Need::program("openssl"), Need::program("prlimit")))]
#[ignore = "left to .ci/full: problems must last for minutes"]
fn node_problems_show_everywhere_until_they_end() {
    check::all(rows::NODES);
}

#[test]
fn each_code_of_the_manual_has_a_row_or_a_reason() {
    let page = fs::read_to_string(programs::repository().join("docs/reference/problems.md")).unwrap();
    let mut documented: Vec<&str> =
        page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    let tables = [rows::CLUSTERS, rows::DISKS, rows::FUNCTIONS_AND_ACCOUNTS, rows::LINKS, rows::NODES];
    let mut known: Vec<&str> = tables.into_iter().flatten().map(|row| row.code).collect();
    known.extend(rows::WITHOUT_A_ROW.iter().map(|(code, _reason)| *code));
    documented.sort_unstable();
    known.sort_unstable();
    let differing: Vec<&&str> = documented
        .iter()
        .chain(&known)
        .filter(|code| documented.contains(code) != known.contains(code))
        .collect();
    assert!(differing.is_empty(), "only one of the manual and problems/rows.rs has {differing:?}");
    assert_eq!(documented, known, "a code occurs twice");
}
