//! Finds saved copies of rswarm's tables that keep a host's firewall from loading, for `doctor` on that host.

use std::process::Stdio;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_types::finding::Code;
use tokio::io::AsyncWriteExt as _;

use crate::client::Client;
use crate::commands::stack::home::local_node;
use crate::errors::{Error, Result};

/// The files that `nftables.service` loads on Debian and on Fedora.
const FILES: [&str; 2] = ["/etc/nftables.conf", "/etc/sysconfig/nftables.conf"];
const CHECK_WAIT: Duration = Duration::from_secs(30);

pub async fn findings(client: &Client) -> Result<Vec<pb::Finding>> {
    let node = local_node(client).await?.filter(|_| rustix::process::geteuid().is_root());
    let (Some(node), mut found) = (node, Vec::new()) else { return Ok(Vec::new()) };
    for file in FILES {
        let failed = |error| Error::Failed(format!("cannot check {file}: {error}"));
        let ours = match std::fs::read(file) {
            Ok(saved) => our_tables(&String::from_utf8_lossy(&saved)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(failed(error)),
        };
        if !ours.is_empty() && !loads_at_boot(&ours).await.map_err(failed)? {
            found.push(pb::Finding {
                code: Code::FirewallUnloadable.as_str().into(),
                check: "published ports".into(),
                object: format!("node {}", node.hostname),
                problem: format!(
                    "nft cannot load rswarm's tables in {file}, so the host would boot without its firewall"
                ),
                advice: "delete the tables named rswarm from that file; rswarm writes them itself".into(),
                nodes: vec![node.hostname.clone()],
                ..pb::Finding::default()
            });
        }
    }
    Ok(found)
}

fn our_tables(saved: &str) -> String {
    let (mut ours, mut is_inside) = (String::new(), false);
    for line in saved.split_inclusive('\n') {
        is_inside |= line.starts_with("table ") && line.split_whitespace().nth(2) == Some("rswarm");
        ours.extend(is_inside.then_some(line));
        is_inside &= !line.starts_with('}');
    }
    ours
}

/// Lets `nft` check tables in a new network namespace, which lacks rswarm's devices, as the host does at boot.
async fn loads_at_boot(tables: &str) -> std::io::Result<bool> {
    const NOT_STARTED: &str = "unshare: ";
    let mut command = tokio::process::Command::new("unshare");
    command.args(["--net", "/usr/sbin/nft", "--check", "--file", "-"]).kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let input = child.stdin.take();
    let writing = async {
        // If nft stops reading early, its exit status reports the failure.
        if let Some(mut input) = input {
            let _ = input.write_all(tables.as_bytes()).await;
        }
    };
    let both = futures::future::join(writing, child.wait_with_output());
    let output = tokio::time::timeout(CHECK_WAIT, both).await?.1?;
    match String::from_utf8_lossy(&output.stderr) {
        said if said.starts_with(NOT_STARTED) => Err(std::io::Error::other(said.trim().to_owned())),
        _ => Ok(output.status.success()),
    }
}
