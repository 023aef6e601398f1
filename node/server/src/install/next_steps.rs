//! The commands with which the operator goes on after `install`.

use muster_identity::join_token::Token;

use super::tree::Tree;
use super::{CONFIG, Install, at, units};
use crate::Config;

impl Install {
    /// `pin` is that of the cluster's authority, if this host knows it. `tokens` are for the hosts of `--invite`.
    pub(super) fn next_steps(
        &self,
        tree: &Tree,
        config: &Config,
        pin: Option<String>,
        tokens: &[Token],
    ) -> String {
        let mut text = format!(
            "The configuration is in {}. The node proves its engine and volumes when it starts, and\n\
             `muster-node doctor` then shows the results.\n\n\
             Start the node with:\n\n    \
             systemctl daemon-reload && systemctl enable muster && systemctl restart muster\n\n",
            tree.path(CONFIG).display(),
        );
        for (host, token) in self.invite.iter().zip(tokens) {
            let command = self.join_command(config, host, token);
            text +=
                &format!("Within an hour, run this on {host}, and start that node too:\n\n    {command}\n\n");
        }
        let key = config.bootstrap.as_ref().map(|bootstrap| bootstrap.root_key_file.display().to_string());
        let (then, key) = match key {
            Some(key) => ("When a majority runs, this host has the admin key", key),
            None => {
                ("With an admin key, such as root.key of the cluster's first host", "root.key".to_owned())
            }
        };
        let access = match pin {
            _ if !config.http.cluster_tls => {
                format!("export MUSTER_URL={} MUSTER_KEY_FILE={key}", units::local_url(config))
            }
            Some(pin) => format!("muster login {} --pin {pin} < {key}", self.urls(config)),
            None => return text + "The first host has printed the command `muster login` for this cluster.",
        };
        format!("{text}{then}:\n\n    {access}\n    muster cluster status")
    }

    /// It repeats the options that all hosts share.
    fn join_command(&self, config: &Config, host: &str, token: &Token) -> String {
        let mut command = format!("muster-node install --address {host} --join {}", config.peer_address());
        let shared = [
            self.plain_http.then(|| "--plain-http".to_owned()),
            (self.engine != "sandbox").then(|| format!("--engine {}", self.engine)),
            self.apps_domain.as_ref().map(|domain| format!("--apps-domain {domain}")),
            (self.http_port != super::HTTP_PORT).then(|| format!("--http-port {}", self.http_port)),
            (self.peer_port != super::PEER_PORT).then(|| format!("--peer-port {}", self.peer_port)),
        ];
        command.extend(shared.into_iter().flatten().map(|option| format!(" {option}")));
        format!("{command} --token {}", token.reveal())
    }

    /// Those of all hosts that this command knows of, with this one first.
    fn urls(&self, config: &Config) -> String {
        let others =
            self.members.iter().chain(&self.invite).filter(|host| self.address.as_ref() != Some(*host));
        let addresses =
            [config.http_address()].into_iter().chain(others.map(|host| at(host, &self.http_port)));
        addresses.map(|address| format!("https://{address}")).collect::<Vec<_>>().join(",")
    }
}
