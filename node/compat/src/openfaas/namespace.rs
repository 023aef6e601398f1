//! OpenFaaS has namespaces of functions. Muster has only one.

pub(super) use muster_api::OPENFAAS_NAMESPACE as NAMESPACE;

use crate::client::Refusal;

pub(super) fn check_namespace(name: &str) -> Result<(), Refusal> {
    match name {
        "" | NAMESPACE => Ok(()),
        _ => Err(Refusal::missing(format!("there is no namespace `{name}`: Muster has only `{NAMESPACE}`"))),
    }
}

/// The name of a function without its namespace.
pub(super) fn strip_namespace(name: &str) -> Result<&str, Refusal> {
    let (name, namespace) = name.rsplit_once('.').unwrap_or((name, ""));
    check_namespace(namespace).map(|()| name)
}
