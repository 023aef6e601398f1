//! A copy of the host's firewall, for trials in another network namespace.

use super::nftables;
use super::ruleset::Listing;
use crate::tools::run;

#[derive(Clone, Debug, Default)]
pub struct RulesCopy {
    iptables: String,
    /// The other tables, each with its name.
    nftables: Vec<(String, String)>,
}

impl RulesCopy {
    /// Has only what this user may read.
    pub async fn read() -> RulesCopy {
        let iptables = run("iptables-save", &[], "").await;
        let chains = Listing::read(&["list", "chains"]).await.unwrap_or_default().chains();
        let is_saved =
            |table| iptables.is_ok() && chains.iter().any(|it| it.is_of_iptables() && it.table() == table);
        let mut nftables = Vec::new();
        for table in Listing::read(&["list", "tables"]).await.unwrap_or_default().tables() {
            if ["ip", "inet"].contains(&table.family.as_str())
                && !is_saved(table.clone())
                && let Ok(text) = run("nft", &["list", "table", &table.family, &table.name], "").await
            {
                // A table with an owner would end with the `nft` that loads it.
                let lines = text.split_inclusive('\n').filter(|line| !line.starts_with("\tflags "));
                let text: String = lines.collect();
                // Devices can be named before they exist, but their indexes cannot.
                let text = ["iif", "oif"]
                    .iter()
                    .fold(text, |text, by| text.replace(&format!("{by} \""), &format!("{by}name \"")));
                nftables.push((format!("{} {}", table.family, table.name), text));
            }
        }
        RulesCopy { iptables: iptables.unwrap_or_default(), nftables }
    }

    /// Loads it into this thread's network namespace. Returns the tables for which that has failed.
    pub async fn load(&self) -> Vec<String> {
        let mut failed = Vec::new();
        if self.iptables.contains("COMMIT")
            && run("iptables-restore", &["--wait", "5"], &self.iptables).await.is_err()
        {
            failed.push("iptables".to_owned());
        }
        for (name, text) in &self.nftables {
            if nftables::apply(text).await.is_err() {
                failed.push(name.clone());
            }
        }
        failed
    }
}
