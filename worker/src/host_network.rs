//! Reports which addresses this host uses outside the cluster's networks, so that new networks avoid them.

use std::fmt::Display;
use std::sync::Arc;

use rswarm_types::host_network::HostNetwork;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::limits::HOST_NETWORK_PERIOD;
use crate::shared::Shared;

/// Returns the addresses that this host uses, or `None` if they cannot be read.
pub async fn read_host_network<E: Display + Send + 'static>(
    read: fn() -> Result<HostNetwork, E>,
) -> Option<HostNetwork> {
    let read = rswarm_runtime::blocking(read).await.ok()?;
    read.inspect_err(|error| tracing::warn!(%error, "cannot read the host's routes")).ok()
}

/// Stores the result of a reading, and returns whether that changed anything. After an error, the last reading stays.
fn update(known: &mut HostNetwork, read: Option<HostNetwork>) -> bool {
    read.filter(|now| now != known).map(|now| *known = now).is_some()
}

/// Reports changes to the managers until `stop` is cancelled.
pub async fn tell_host_network(shared: Arc<Shared>, stop: CancellationToken) {
    loop {
        let now = read_host_network(rswarm_overlay::host_network).await;
        shared.description.send_if_modified(|known| update(&mut known.network, now));
        if stop.run_until_cancelled(sleep(HOST_NETWORK_PERIOD)).await.is_none() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_routes_are_kept_when_reading_them_fails() {
        let routed = HostNetwork { routes: vec!["10.0.0.0/24".parse().unwrap()], ..HostNetwork::default() };
        let mut known = HostNetwork::default();
        assert!(update(&mut known, Some(routed.clone())));
        assert!(!update(&mut known, None) && !update(&mut known, Some(routed.clone())));
        assert_eq!(known, routed);
        assert!(update(&mut known, Some(HostNetwork::default())), "the route was removed");
    }
}
