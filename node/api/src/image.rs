//! What a container image declares.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The most ports and volumes that are kept. `EXPOSE` with a range names each port of it, and hosts refuse far fewer volumes.
const LISTED_MAX: usize = 16;
const SSH_PORT: u16 = 22;

/// The settings of an image from which a function's defaults follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ImageFacts {
    /// The TCP ports of `EXPOSE`: the lowest 16, in ascending order.
    pub ports: Vec<u16>,
    /// The paths of `VOLUME`, in ascending order.
    pub volumes: Vec<String>,
    /// The path of `WORKDIR`. Empty if the image has none.
    pub working_dir: String,
}

impl ImageFacts {
    /// `ports` have the form of an image's configuration, such as `80/tcp`.
    pub fn new(ports: &[String], volumes: &[String], working_dir: &str) -> ImageFacts {
        let ports: BTreeSet<u16> =
            ports.iter().filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
        let volumes: BTreeSet<&str> = volumes.iter().map(|path| path.trim_end_matches('/')).collect();
        ImageFacts {
            ports: ports.into_iter().take(LISTED_MAX).collect(),
            volumes: volumes.into_iter().take(LISTED_MAX).map(str::to_owned).collect(),
            working_dir: working_dir.trim_end_matches('/').to_owned(),
        }
    }

    /// The likeliest port of the image's service, for when no host can observe it.
    pub fn port(&self) -> Option<u16> {
        self.ports.iter().copied().find(|port| *port != SSH_PORT)
    }
}

/// Names the image to inspect.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct InspectImage {
    /// As the `image` of a function.
    pub image: String,
}

/// The result of an inspection so far.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct ImageInspection {
    /// Absent while the node pulls the image. Repeat the request then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub facts: Option<ImageFacts>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tcp_ports_count_and_ssh_is_no_service() {
        let ports = ["3000/tcp", "22/tcp", "53/udp", "10000", "x", "70000/tcp"].map(str::to_owned);
        let facts = ImageFacts::new(&ports, &["/data/".to_owned(), "/data".to_owned()], "/");
        assert_eq!(facts.ports, [22, 3000, 10000]);
        assert_eq!(facts.port(), Some(3000));
        assert_eq!(facts.volumes, ["/data"]);
    }
}
