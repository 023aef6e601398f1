//! What some engine tests need from the machine.

use muster_testing::{Need, failure_of};

use crate::image::native;

pub(crate) const SANDBOX: Need =
    Need::new("sandbox", || failure_of("unshare --mount --net --pid --fork nft list tables"));
pub(crate) const IPTABLES: Need = Need::new("iptables", || failure_of("unshare --net iptables -S"));
pub(crate) const NFT: Need = Need::new("nft", || failure_of("unshare --net nft list tables"));
/// For a [`crate::stand_in::StandIn`].
pub(crate) const NETNS: Need = Need::new("netns", || failure_of("unshare --net ip link"));
/// For prepared namespaces.
pub(crate) const PAUSE: Need = Need::new("pause-program", || {
    (!matches!(native(), "amd64" | "arm64")).then(|| format!("there is none for {}", native()))
});
