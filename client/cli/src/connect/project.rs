//! Makes an ordinary Python project of a connector. The same settings give the same files.

use std::collections::BTreeSet;
use std::fs;

use muster_client::api::FunctionSpec;
use muster_core::functions::Purpose;
use serde_json::json;
use tempfile::TempDir;

use super::connector::Connector;
use super::source::Address;
use crate::failure::Failure;
use crate::{function_file, purpose};

/// Enough for the messages that the code holds at most.
const MEMORY_MB: u32 = 256;

macro_rules! embedded {
    ($path:literal) => {
        ($path, include_str!(concat!("../../../../runtime/connectors/", $path)))
    };
}

const REQUIREMENTS: (&str, &str) = embedded!("requirements.txt");
const CODE: [(&str, &str); 16] = [
    embedded!("connector/__init__.py"),
    embedded!("connector/__main__.py"),
    embedded!("connector/bridge.py"),
    embedded!("connector/cloudevents.py"),
    embedded!("connector/message.py"),
    embedded!("connector/sender.py"),
    embedded!("connector/settings.py"),
    embedded!("connector/status.py"),
    embedded!("connector/sources/__init__.py"),
    embedded!("connector/sources/amqp.py"),
    embedded!("connector/sources/amqp_stream.py"),
    embedded!("connector/sources/kafka.py"),
    embedded!("connector/sources/mqtt.py"),
    embedded!("connector/sources/nats.py"),
    embedded!("connector/sources/redis.py"),
    embedded!("connector/sources/relay.py"),
];

pub(crate) fn is_connector(spec: &FunctionSpec) -> bool {
    spec.sends_events_to.is_some() && matches!(purpose::of(spec), Some(Purpose::Connector { .. }))
}

impl Connector {
    pub(crate) fn write_project(&self) -> Result<TempDir, Failure> {
        let (requirements, all) = REQUIREMENTS;
        let is_needed = |line: &&str| self.source.broker.libraries.iter().any(|name| line.starts_with(name));
        let needed: String = all.split_inclusive('\n').filter(is_needed).collect();
        let function = self.function_file();
        let write = || {
            let dir = tempfile::tempdir()?;
            fs::create_dir_all(dir.path().join("connector/sources"))?;
            let own = [(function_file::NAME, function.as_str()), (requirements, needed.as_str())];
            CODE.into_iter()
                .chain(own)
                .try_for_each(|(path, text)| fs::write(dir.path().join(path), text))?;
            std::io::Result::Ok(dir)
        };
        write().map_err(|why| Failure::failed(format!("cannot write a temporary directory: {why}")))
    }

    fn function_file(&self) -> String {
        let source = &self.source;
        let settings = &self.settings;
        let address = |of: &Address| json!({ "host": of.host, "port": of.port, "service": of.service() });
        // `Settings.from_environment` in settings.py reads this.
        let for_code = json!({
            "kind": source.broker.scheme,
            "source": source.identity(),
            "host": source.first.host,
            "port": source.first.port,
            "service": source.first.service(),
            "other_hosts": source.others.iter().map(address).collect::<Vec<_>>(),
            "alias": self.alias,
            "path": source.path,
            "options": source.options,
            "user": source.user,
            "tls": source.tls,
            "password_secret": settings.password_secret,
            "ca_secret": settings.ca_secret,
            "cert_secret": settings.cert_secret,
        });
        let services: BTreeSet<&str> = settings
            .services
            .iter()
            .map(String::as_str)
            .chain(source.addresses().filter_map(Address::service))
            .collect();
        let function = json!({
            "name": self.name(),
            "command": ["python3", "-m", "connector"],
            "env": { "CONNECTOR": for_code.to_string() },
            "connector": muster_client::api::Connector { from: source.shown(), alias: self.alias.clone() },
            "sends_events_to": self.target(),
            "secrets": self.secrets().collect::<BTreeSet<_>>(),
            "services": services,
            "placement": settings.placement,
            "memory_mb": settings.memory_mb.unwrap_or(MEMORY_MB),
            "readiness_path": "/",
            "concurrency": 4,
            "scaling": { "min": 1, "max": 1 },
        });
        toml::to_string(&function).expect("the settings have no null")
    }
}

#[cfg(test)]
mod tests {
    use super::super::connector::Settings;
    use super::super::source::BROKERS;
    use super::*;

    #[test]
    fn a_connector_is_one_instance_that_can_only_send_to_its_target() {
        for broker in &BROKERS {
            let text =
                format!("from = '{}://ada:hunter2@my-bus.internal/orders'\nto = 'shop'", broker.scheme);
            let settings: Settings = toml::from_str(&text).unwrap();
            let dir = Connector::new("feed".into(), settings).unwrap().write_project().unwrap();
            let path = dir.path().join(function_file::NAME);
            assert!(!fs::read_to_string(&path).unwrap().contains("hunter2"));
            let spec = function_file::read(&path, false).unwrap().spec;
            assert!(is_connector(&spec) && spec.calls.is_empty() && spec.scaling.sleep_after_ms.is_none());
            assert_eq!((spec.scaling.min, spec.scaling.max), (1, 1));
            assert_eq!([spec.secrets.clone(), spec.services.clone()], [["feed.password"], ["my-bus"]]);
            assert!(dir.path().join(format!("connector/sources/{}.py", broker.scheme)).is_file());
        }
    }
}
