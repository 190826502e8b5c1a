//! Makes room for a deploy that changes the networks of a stack, by stopping the containers on them.

use std::time::Duration;

use rswarm_api::{Wire as _, pb};
use rswarm_types::network::Network;
use rswarm_types::settings::needs_empty_network;
use rswarm_types::spec::NetworkSpec;
use rswarm_types::stack::StackVerb;
use rswarm_types::standalone::StopOrder;

use crate::client::{Client, reference};
use crate::commands::compose::{self, Project};
use crate::enter::Signals;
use crate::errors::{Error, Result};
use crate::output::note;
use crate::watch::{self, Look};

/// Maximum time for the nodes to report that stopped containers have left their networks.
const RELEASED_WITHIN: Duration = Duration::from_secs(30);

/// Returns whether the deploy changes an existing network in a way that concerns its containers.
pub async fn has_changed_network(client: &Client, change: &pb::StackChange) -> Result<bool> {
    for wanted in change.networks.iter().filter_map(|network| network.spec.clone()) {
        let present = match client.read(reference(&wanted.name), async |mut c, r| c.get_network(r).await).await {
            // The deploy itself explains a lack of rights.
            Err(Error::NotFound(_) | Error::Denied(_)) => continue,
            found => Network::from_pb(found?)?,
        };
        if needs_empty_network(&present.spec, &NetworkSpec::from_pb(wanted)?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Stops these services for the deploy, which starts them again. If anything fails, starts them as they were.
pub async fn without<T>(
    client: &Client,
    (stack, names): (&str, &[String]),
    (grace, limit): (Option<Duration>, Option<Duration>),
    deploy: impl Future<Output = Result<T>>,
) -> Result<T> {
    if names.is_empty() {
        return deploy.await;
    }
    let project = Project::named(stack);
    let all = project.services(client).await?;
    let services = Vec::from_iter(all.iter().filter(|own| names.contains(&own.spec.name) && !own.is_stopped()));
    let released = async || {
        let tasks = super::tasks_of(client, stack).await?;
        let holds = tasks
            .iter()
            .find(|task| names.contains(&task.spec.name) && !task.attachments.is_empty() && !task.status.sandbox_gone);
        Ok(holds.map_or(Look::Done(()), |task| Look::Pending(format!("{} leaves its network", task.spec.key()))))
    };
    let mut signals = Signals::ends()?;
    note("Stopping the services on the changed networks; this deploy starts them again\n");
    let replace = async {
        let order = StopOrder { grace, ..StopOrder::default() };
        watch::within(limit, compose::stop_services(client, &project, &services, &order)).await?;
        // After the limit, the deploy fails, and names the service that is still there.
        watch::until(Some(RELEASED_WITHIN), released).await?;
        deploy.await
    };
    let error = tokio::select! {
        result = replace => match result {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        },
        // Starting a service is harmless at every step, also after the deploy.
        _ = signals.next() => Error::Failed("interrupted; the services start again".into()),
    };
    match compose::switch(client, &project, StackVerb::Start, &services, &StopOrder::default()).await {
        Ok(()) => Err(error),
        Err(second) => Err(Error::Several(vec![error, second])),
    }
}

/// Runs what follows [`without`]. A signal that a process has handled once no longer ends it by itself.
pub async fn until_terminated(names: &[String], rest: impl Future<Output = Result<()>>) -> Result<()> {
    if names.is_empty() {
        return rest.await;
    }
    let mut signals = Signals::terminations()?;
    // Dropping the rest is harmless, because the cluster has the deploy.
    tokio::select! {
        result = rest => result,
        number = signals.next() => Err(Error::Ended { code: 128 + number, why: String::new() }),
    }
}
