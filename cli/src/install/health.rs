//! Decides whether a node is healthy, and waits for that.

use std::time::Duration;

use rswarm_types::NodeId;
use rswarm_types::node::NodeState;
use rswarm_types::spec::Role;
use tokio::time::Instant;

use crate::client::Client;
use crate::commands::nodes;
use crate::errors::{Error, Result};
use crate::view::NodeView;
use crate::watch::{self, Look};

/// Maximum time for a node to become healthy. A manager may have to fetch a snapshot first.
const HEALTHY_WITHIN: Duration = Duration::from_secs(120);

/// Returns why the managers do not count a node as healthy.
pub fn problem(view: &NodeView) -> Option<String> {
    let (status, is_manager) = (&view.node.status, view.node.spec.role == Role::Manager);
    if status.state != NodeState::Ready {
        return Some(format!("its state is \"{}\" {}", status.state, status.message).trim_end().to_owned());
    }
    if !view.manager_note.is_empty() {
        return Some(format!("manager: {}", view.manager_note));
    }
    (is_manager && !view.is_reachable).then(|| "the other managers do not reach it".to_owned())
}

/// Returns a node as the managers see it.
///
/// # Errors
/// Returns an error if they do not answer, or do not know the node.
pub async fn view(cluster: &Client, id: NodeId) -> Result<NodeView> {
    let found = nodes(cluster).await?.into_iter().find(|view| view.node.id == id);
    found.ok_or_else(|| Error::NotFound(format!("the cluster has no node {id}")))
}

/// Waits until `problem` has found no problem for the time `steady`.
///
/// # Errors
/// Returns the last problem if the time runs out, and errors of `problem` at once.
pub async fn until_healthy(
    name: &str,
    steady: Duration,
    problem: impl AsyncFn() -> Result<Option<String>>,
) -> Result<()> {
    let (began, mut since) = (Instant::now(), None);
    let look = async || match problem().await? {
        None if since.get_or_insert_with(Instant::now).elapsed() >= steady => Ok(Look::Done(())),
        None => Ok(Look::Pending(format!("{name}: checking that it stays healthy"))),
        Some(problem) if began.elapsed() > HEALTHY_WITHIN => {
            Err(Error::Failed(format!("not healthy after {} s: {problem}", HEALTHY_WITHIN.as_secs())))
        }
        Some(problem) => {
            since = None;
            Ok(Look::Pending(format!("{name}: {problem}")))
        }
    };
    watch::finish(None, look).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_keeps_failing_in_between_is_not_healthy() {
        let looks = Cell::new(0_u32);
        let fails_every = async |period: u32| {
            looks.set(0);
            let look = async || Ok(looks.replace(looks.get() + 1).is_multiple_of(period).then(|| "down".to_owned()));
            until_healthy("w1", Duration::from_secs(2), look).await.map_err(|error| error.to_string())
        };
        assert_eq!(fails_every(8).await, Err("not healthy after 120 s: down".into()));
        assert_eq!(fails_every(100).await, Ok(()));
    }

    #[test]
    fn a_manager_must_also_be_reachable_and_up_to_date() {
        let mut view = NodeView::default();
        assert_eq!(problem(&view).unwrap(), "its state is \"unknown\"");
        view.node.status.state = NodeState::Ready;
        assert_eq!(problem(&view), None);
        view.node.spec.role = Role::Manager;
        assert!(problem(&view).is_some());
        view.is_reachable = true;
        assert_eq!(problem(&view), None);
        view.manager_note = "lagging".into();
        assert_eq!(problem(&view).unwrap(), "manager: lagging");
    }
}
