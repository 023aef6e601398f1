//! The services and hosts that an instance may connect to.

use std::collections::BTreeMap;

use muster_core::functions::{EgressRule, Spec};
use muster_core::services::Endpoint;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// The services of the spec. `None`: it was deleted, or the function's owner may not use it any more.
    pub services: BTreeMap<String, Option<Endpoint>>,
    /// The owner's other services, so that a connection to one of them is refused with an explanation.
    pub unlisted: Vec<String>,
    /// `None`: all other hosts.
    pub egress: Option<Vec<EgressRule>>,
}

impl Reach {
    /// `usable`: the services of the function's owner.
    pub fn new<'a>(spec: &Spec, usable: impl IntoIterator<Item = (&'a String, &'a Endpoint)>) -> Reach {
        let services = spec.hosting.services.iter().map(|name| (name.clone(), None)).collect();
        let mut reach = Reach { services, unlisted: Vec::new(), egress: spec.hosting.egress_rules() };
        for (name, address) in usable {
            match reach.services.get_mut(name) {
                Some(listed) => *listed = Some(address.clone()),
                None => reach.unlisted.push(name.clone()),
            }
        }
        reach
    }

    /// Whether it is that of a function without `services` and `egress`.
    pub fn is_usual(&self) -> bool {
        self.services.is_empty() && self.egress.is_none()
    }

    pub fn allowed(&self) -> impl Iterator<Item = (&String, &Endpoint)> {
        self.services.iter().filter_map(|(name, address)| Some((name, address.as_ref()?)))
    }

    /// `MUSTER_SERVICE_DB` and the like. `address` says where an instance finds a service.
    pub fn variables(
        &self,
        address: impl Fn(&str, &Endpoint) -> String,
    ) -> impl Iterator<Item = (String, String)> {
        let variable = |name: &str| format!("MUSTER_SERVICE_{}", name.to_ascii_uppercase().replace('-', "_"));
        self.allowed().map(move |(name, endpoint)| (variable(name), address(name, endpoint)))
    }
}
