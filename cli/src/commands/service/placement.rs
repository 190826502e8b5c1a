//! Placement of tasks: why tasks wait or have moved, and rebalancing on request.

use rswarm_api::pb;
use tokio::time::Instant;

use crate::args::service::Rebalance;
use crate::client::Client;
use crate::commands::service_named;
use crate::errors::{Error, Result};
use crate::output::{line, out};
use crate::visible::one_line;
use crate::watch::{self, Look};

/// Prints why tasks wait, failed or were moved.
///
/// # Errors
/// Returns an error for each request that fails, for example because the service does not exist.
pub async fn explain(client: &Client, requests: impl IntoIterator<Item = pb::ListTasksRequest>) -> Result<()> {
    let (mut text, mut tasks, mut missing) = (String::new(), 0, Vec::new());
    let mut answers = 0;
    for request in requests {
        match client.read(request, async |mut c, r| c.explain_tasks(r).await).await {
            Ok(list) => {
                answers += 1;
                tasks += list.tasks;
                text.extend(list.scaling.iter().chain(&list.explanations).map(explanation));
            }
            Err(error) => missing.push(error),
        }
    }
    match (text.is_empty(), answers) {
        (true, 0) => {}
        (true, _) => line(&format!("of {tasks} tasks none waits, failed or was moved"))?,
        (false, _) => out(&text)?,
    }
    Error::gather(missing)
}

/// Formats a task's explanation: a summary, and below it the details and the advice.
fn explanation(one: &pb::Explanation) -> String {
    let details = one.details.iter().map(|detail| format!("    {}\n", one_line(detail)));
    let advice = one.advice.iter().map(|advice| format!("  help: {}\n", one_line(advice)));
    format!("{} {}\n{}{}", one.task, one_line(&one.summary), details.collect::<String>(), advice.collect::<String>())
}

pub async fn rebalance(client: &Client, args: Rebalance) -> Result<()> {
    let request = pb::RebalanceRequest { services: args.services.clone(), is_dry_run: args.dry_run };
    let plan = match args.dry_run {
        true => client.read(request, async |mut c, r| c.rebalance_services(r).await).await?,
        false => client.change(request, async |mut c, r| c.rebalance_services(r).await).await?,
    };
    let verb = if args.dry_run { "would move" } else { "moves" };
    for pb::RebalanceMove { task, from, to } in &plan.moves {
        line(&format!("{task} {verb} from {from} to {to}"))?;
    }
    if args.dry_run || !args.services.is_empty() {
        for pb::RebalanceStay { service, reason } in &plan.stays {
            line(&format!("{service} stays: {reason}"))?;
        }
    } else if plan.moves.is_empty() {
        line("nothing moves")?;
    }
    if args.dry_run || args.wait.detach {
        return Ok(());
    }
    let end = args.wait.timeout.map(|timeout| Instant::now() + timeout);
    let mut failed = Vec::new();
    for id in &plan.services {
        if let Err(error) = until_over(client, id, end).await {
            failed.push(error);
        }
    }
    Error::gather(failed)
}

/// Waits until the rebalancing of a service has ended.
async fn until_over(client: &Client, id: &str, end: Option<Instant>) -> Result<()> {
    let look = async || {
        let view = service_named(client, id).await?;
        let name = &view.service.spec.name;
        match &view.service.rebalance {
            Some(rebalance) if !rebalance.is_over => {
                Ok(Look::Pending(format!("tasks of {name} move, {} so far", rebalance.moved)))
            }
            Some(rebalance) if !rebalance.message.is_empty() => {
                let advice = format!("look at: rswarm service ps --explain {name}");
                Err(Error::Failed(format!("{name}: no more tasks move: {}\n       {advice}", rebalance.message)))
            }
            _ => Ok(Look::Done(())),
        }
    };
    watch::finish(end.map(|end| end.saturating_duration_since(Instant::now())), look).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_explanation_is_a_line_with_details_and_help_below() {
        let one = pb::Explanation {
            task: "web.1".into(),
            summary: "waits for a node: none of 2 can run it".into(),
            details: vec!["2 nodes are drained: a, b".into()],
            advice: vec!["let them take tasks".into()],
            ..Default::default()
        };
        let expected = "web.1 waits for a node: none of 2 can run it\n    2 nodes are drained: a, b\n  help: let them take tasks\n";
        assert_eq!(explanation(&one), expected);
    }
}
