//! Arguments of `rswarm events`.

use clap::Args;

/// Show events in real time
///
/// This includes events of this node's containers, images, volumes and networks. Nodes that have access to the managers
/// also show events of the cluster's services, nodes, networks, secrets, configs and managed volumes.
/// A lost connection is restored
/// without showing events twice.
#[derive(Args, Debug)]
#[command(after_help = "Example:
  rswarm events --filter type=service --filter event=update
  rswarm events --since 1h --until 0s --format json")]
pub struct Events {
    /// Filter by type, event, scope, label, or an object: container, image, volume, network, service, node, secret,
    /// config
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Format output with "json" (one event per line) or a Go template
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Show events since this time, e.g. 10m or 2026-01-02T13:23:37Z
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Stop at this time
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
}
