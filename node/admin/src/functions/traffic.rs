//! The [`Traffic`] of a spec, between `muster-api` and `muster-core`.

use muster_api as api;
use muster_core::functions::{Affinity, InvalidSpec, ReuseConnections, Traffic};

pub(super) fn from_api(spec: &api::FunctionSpec) -> Result<Traffic, InvalidSpec> {
    Ok(Traffic {
        reuse_connections: spec.reuse_connections.map(|reuse| match reuse {
            api::ReuseConnections::Auto => ReuseConnections::Auto,
            api::ReuseConnections::Always => ReuseConnections::Always,
            api::ReuseConnections::Never => ReuseConnections::Never,
        }),
        affinity: spec.affinity.clone().map(affinity_from_api).transpose()?,
        anonymous_in_flight: spec.anonymous_in_flight,
        anonymous_requests_per_second: spec.anonymous_requests_per_second,
    })
}

pub(super) fn reuse_to_api(reuse: ReuseConnections) -> api::ReuseConnections {
    match reuse {
        ReuseConnections::Auto => api::ReuseConnections::Auto,
        ReuseConnections::Always => api::ReuseConnections::Always,
        ReuseConnections::Never => api::ReuseConnections::Never,
    }
}

pub(super) fn affinity_to_api(affinity: &Affinity) -> api::Affinity {
    match affinity.clone() {
        Affinity::Header(name) => api::Affinity { header: Some(name), cookie: None },
        Affinity::Cookie(name) => api::Affinity { header: None, cookie: Some(name) },
    }
}

fn affinity_from_api(affinity: api::Affinity) -> Result<Affinity, InvalidSpec> {
    match (affinity.header, affinity.cookie) {
        (Some(name), None) => Ok(Affinity::Header(name)),
        (None, Some(name)) => Ok(Affinity::Cookie(name)),
        _ => Err(InvalidSpec {
            field: "affinity".into(),
            problem: "give exactly one of `header` and `cookie`".into(),
        }),
    }
}
