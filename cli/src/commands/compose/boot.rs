//! Connects to a daemon that may still be starting. A unit that calls Compose at boot only waits for Docker.

use std::time::Duration;

use rswarm_api::pb;

use crate::args::compose::is_link;
use crate::client::Client;
use crate::commands::systemd;
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::watch::{self, Look};

/// Maximum time for the daemon's start, and again for its manager's first answer.
const BOOTS_WITHIN: Duration = Duration::from_secs(300);
/// Maximum time to wait for the daemon on a host where nothing tells whether it will start.
const WITHOUT_SYSTEMD: Duration = Duration::from_secs(10);

pub async fn connect(host: &Host) -> Result<Client> {
    let first = Client::connect(host).await;
    if !matches!((host, &first), (Host::Socket(_), Err(Error::NoManager(_)))) {
        return first;
    }
    let has_systemd = systemd::is_running();
    if !has_systemd && !std::env::args_os().next().is_some_and(|name| is_link(&name)) {
        return first;
    }
    let opened = async || {
        let is_starting = !has_systemd || systemd::starts_rswarm().await;
        match Client::connect(host).await {
            Err(Error::NoManager(_)) if is_starting => Ok(Look::Pending("rswarm's daemon starts".into())),
            result => result.map(Look::Done),
        }
    };
    let limit = if has_systemd { BOOTS_WITHIN } else { WITHOUT_SYSTEMD };
    let Some(client) = watch::until(Some(limit), opened).await? else { return first };
    let answered = async || {
        let is_member = async || Result::Ok(client.brief_info().await?.swarm_state != "inactive");
        Ok(match client.read(pb::Empty {}, async |mut c, r| c.get_caller(r).await).await {
            Err(Error::NoManager(_)) if is_member().await.unwrap_or(true) => {
                Look::Pending("the node finds its manager".into())
            }
            // The command itself reports other errors.
            _ => Look::Done(()),
        })
    };
    watch::until(Some(BOOTS_WITHIN), answered).await?;
    Ok(client)
}
