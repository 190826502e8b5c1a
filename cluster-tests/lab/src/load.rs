//! Calls that only the dashboard makes, because they have no command.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rswarm_api::pb;
use rswarm_api::pb::control_api_client::ControlApiClient;
use tonic::transport::{Channel, Endpoint};

use super::Host;
use super::wait::patience;

const DEADLINE: Duration = Duration::from_secs(60);

/// Returns the answer of a host to `GetLoad`.
///
/// # Errors
/// Returns the daemon's error.
pub fn get_load(host: &Host, request: pb::LoadRequest) -> Result<pb::Load> {
    call(host, async |mut control| Ok(control.get_load(request).await?.into_inner()))
}

/// Starts `WatchCluster` on a host, and passes each message to `is_done` until it returns true.
///
/// # Errors
/// Returns an error if the stream ends before that, or after a minute.
pub fn watch_cluster(host: &Host, mut is_done: impl FnMut(pb::ClusterRows) -> bool) -> Result<()> {
    call(host, async |mut control| {
        let mut messages = control.watch_cluster(pb::Empty {}).await?.into_inner();
        while !is_done(messages.message().await?.context("the stream has ended")?) {}
        Ok(())
    })
}

fn call<T>(host: &Host, work: impl AsyncFnOnce(ControlApiClient<Channel>) -> Result<T>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let channel = Endpoint::try_from(format!("unix://{}", host.socket().display()))?.connect_lazy();
        tokio::time::timeout(DEADLINE * patience(), work(ControlApiClient::new(channel))).await?
    })
}
