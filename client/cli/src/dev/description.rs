//! What `muster dev` prints about the cluster.

use std::path::{Path, PathBuf};

use muster_local::Cluster;
use serde::Serialize;

use super::super::output::Table;
use super::super::shell::{program, quoted};

#[derive(Serialize)]
pub(super) struct Description {
    urls: Vec<String>,
    engine: String,
    dir: PathBuf,
    root_key_file: PathBuf,
    cluster_id: Option<String>,
    nodes: Vec<Node>,
    #[serde(skip)]
    has_hello: bool,
}

#[derive(Serialize)]
struct Node {
    id: u64,
    condition: String,
    pid: Option<i32>,
    url: String,
    log: PathBuf,
}

impl Description {
    pub(super) async fn of(cluster: &Cluster, with_example: bool) -> Self {
        let mut nodes = Vec::new();
        for id in cluster.numbers() {
            nodes.push(Node {
                id,
                condition: cluster.condition(id).await.to_string(),
                pid: cluster.process(id).map(|process| process.pid),
                url: cluster.url(id),
                log: cluster.log_file(id),
            });
        }
        Description {
            urls: nodes.iter().map(|node| node.url.clone()).collect(),
            engine: cluster.settings().engine.to_string(),
            dir: cluster.folder().path().to_owned(),
            root_key_file: cluster.folder().file("root.key"),
            cluster_id: cluster.id(),
            nodes,
            has_hello: with_example,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.nodes.iter().all(|node| node.condition == "ready")
    }

    pub(super) fn table(&self) -> String {
        let mut table = Table::new(&["NODE", "PID", "STATE", "URL"]);
        for node in &self.nodes {
            let pid = node.pid.map(|pid| pid.to_string()).unwrap_or_default();
            table.row([node.id.to_string(), pid, node.condition.clone(), node.url.clone()]);
        }
        // A node that is live runs, but has no quorum.
        let any = |condition: &str| self.nodes.iter().any(|node| node.condition == condition);
        if any("live") && !any("ready") && !any("failed") {
            format!("no quorum\n\n{table}")
        } else {
            table.to_string()
        }
    }

    /// For people who have just started it.
    pub(super) fn text(&self, in_foreground: bool) -> String {
        let dir = self.dir.display();
        let key = quoted(&self.root_key_file);
        let nodes =
            if self.nodes.len() == 1 { "1 node".to_owned() } else { format!("{} nodes", self.nodes.len()) };
        let muster = program();
        let dev = command(&self.dir);
        let isolation = match self.engine.as_str() {
            "process" => {
                "\nFunctions run as ordinary processes of this user: they are not isolated. `--engine sandbox` or \
                 `--engine docker` isolates them.\n"
            }
            "sandbox" => {
                "\nFunctions run in sandboxes. `muster nodes` warns if this host cannot isolate them fully.\n"
            }
            _ => "",
        };
        let (place, end) = if in_foreground {
            ("", "Ctrl-C stops the cluster.".to_owned())
        } else {
            (" in the background", format!("`{dev} down` stops the cluster."))
        };
        let last = self.nodes.last().map(|node| node.url.as_str()).unwrap_or_default();
        let port = last.rsplit(':').next().unwrap_or_default();
        let pages = format!("http://dashboard.localhost:{port}/ui/");
        let mut lines =
            vec![format!("export MUSTER_URL={} MUSTER_KEY=\"$(cat {key})\"", self.urls.join(","))];
        if self.has_hello {
            lines.push(format!("{muster} invoke hello -d Ada"));
            // curl would send the key to the proxy, even for this host.
            let has_proxy =
                ["http_proxy", "all_proxy", "ALL_PROXY"].iter().any(|name| std::env::var_os(name).is_some());
            let curl = if has_proxy { "curl --noproxy '*'" } else { "curl" };
            lines.push(format!(
                "{curl} -d Ada -H \"Authorization: Bearer $MUSTER_KEY\" {last}/function/hello"
            ));
        } else {
            lines.push(format!("{muster} functions"));
            lines.push(format!("{muster} cluster status"));
        }
        if self.nodes.len() > 2 {
            let request = if self.has_hello { "invoke hello -d Ada" } else { "functions" };
            lines.push(format!("{dev} kill 1 && {muster} {request} && {dev} restart 1"));
        }
        let examples = lines.join("\n    ");
        format!(
            "A Muster cluster of {nodes} is running{place}.\n\n\
             URL        {}\nDashboard  {pages}\nKey        {}\nState      {dir}\nLogs       {dir}/node*.log\n{isolation}\n\
             Try it{}:\n\n    {examples}\n\n{end} Its state stays for the next start; `{dev} wipe` removes it.",
            self.urls.join(","),
            self.root_key_file.display(),
            if in_foreground { " in another terminal" } else { "" },
        )
    }
}

/// The command that works on the cluster in a folder.
pub(super) fn command(dir: &Path) -> String {
    let muster = program();
    let is_default = super::default_dir()
        .is_ok_and(|default| std::fs::canonicalize(default).is_ok_and(|default| default == dir));
    if is_default { format!("{muster} dev") } else { format!("{muster} dev --dir {}", quoted(dir)) }
}
