//! What some cluster tests need from the machine.

use std::process::Command;

use muster_chaos::cluster::{network, programs};
use muster_testing::Need;

/// For disks that fail.
pub(crate) const FUSE: Need = Need::new("fuse", muster_faultdisk::missing);
/// For links that fail: network namespaces and `/dev/net/tun`.
pub(crate) const NETWORK: Need = Need::new("tun", network::unsupported);
pub(crate) const SANDBOX: Need = Need::new("sandbox", || {
    let check = Command::new(programs::built().join("muster-node")).arg("check-sandbox").output().unwrap();
    (!check.status.success()).then(|| String::from_utf8_lossy(&check.stderr).trim().replace('\n', " "))
});
