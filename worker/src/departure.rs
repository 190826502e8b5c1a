//! Stops the worker, and removes what it leaves behind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rswarm_types::TaskId;
use rswarm_types::session::Leaving;
use rswarm_types::sort::CollectExt;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::agent::Event;
use crate::host::{Host, StopSignal, VolumeRemoval};
use crate::limits::{
    CONTAINER_POLL, GOODBYE_TIMEOUT, HEARD_TIMEOUT, KILL_WAIT, LEAVE_GRACE, MANAGERS_GONE, STOP_TIMEOUT,
};
use crate::local::volumes::used_by;
use crate::plan::{Container, is_awaited_at_shutdown, shutdown_grace};
use crate::worker::Worker;

impl Worker {
    /// Reports that this host shuts down, and waits until it runs no containers of services. If possible, managers
    /// first start their replacements on other nodes.
    ///
    /// # Errors
    /// If no manager responds, or containers still run after `patience`.
    pub async fn move_out(&self, patience: Duration) -> Result<(), String> {
        let shared = &self.inner.shared;
        shared.description.send_modify(|known| known.is_leaving = true);
        let mut news = shared.news.subscribe();
        if !matches!(timeout(HEARD_TIMEOUT, news.wait_for(|news| news.is_let_go)).await, Ok(Ok(_))) {
            return Err("no manager confirmed that it moves the tasks".into());
        }
        let (deadline, mut connected_at) = (Instant::now() + patience, Instant::now());
        loop {
            let standings = self.standings();
            let of_services =
                |(task, container): &(TaskId, Container)| container.is_running() && !standings.contains_key(task);
            let left = self.inner.host.containers().into_iter().filter(of_services).count();
            if left == 0 {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(format!("{left} containers still run after {patience:?}"));
            }
            if self.connected().is_some() {
                connected_at = Instant::now();
            } else if connected_at.elapsed() >= MANAGERS_GONE {
                return Err(format!("{left} containers still run, and no manager answers"));
            }
            sleep(CONTAINER_POLL).await;
        }
    }

    /// Stops all containers of services and all standalone ones, each with its stop signal and grace period, and starts no
    /// more. Needs no manager.
    ///
    /// # Errors
    /// If containers still run after SIGKILL.
    pub async fn stop_containers(&self) -> Result<(), String> {
        let (answer, tasks) = oneshot::channel();
        let asking = async {
            self.inner.agent.send(Event::HostStops).await.ok()?;
            self.inner.agent.send(Event::Tasks(answer)).await.ok()?;
            tasks.await.ok()
        };
        let tasks = timeout(KILL_WAIT, asking).await.ok().flatten().ok_or("the worker does not answer")?;
        let running = || {
            let containers = self.inner.host.containers();
            tasks.iter().filter(move |task| containers.get(&task.id).is_some_and(Container::is_running))
        };
        // A container's grace period starts after those of its sidecars and dependents.
        let of_dependents: Duration = running().filter(|task| is_awaited_at_shutdown(task)).map(shutdown_grace).sum();
        let deadline =
            Instant::now() + of_dependents + 2 * running().map(shutdown_grace).max().unwrap_or_default() + KILL_WAIT;
        loop {
            let left = running().count();
            match left {
                0 => return Ok(()),
                _ if Instant::now() >= deadline || self.inner.stop.is_cancelled() => {
                    return Err(format!("{left} containers still run"));
                }
                _ => {}
            }
            sleep(CONTAINER_POLL).await;
        }
    }

    /// Says goodbye to the manager and stops. Containers and their networks stay.
    pub async fn stop(&self, leaving: Leaving) {
        let inner = &self.inner;
        inner.shared.leaving.send_replace(Some(leaving));
        inner.session.close();
        if timeout(2 * GOODBYE_TIMEOUT, inner.session.wait()).await.is_err() {
            tracing::debug!("no manager confirmed the goodbye");
        }
        inner.stop.cancel();
        inner.tasks.close();
        let all = async {
            inner.session.wait().await;
            inner.tasks.wait().await;
        };
        if timeout(2 * STOP_TIMEOUT, all).await.is_err() {
            tracing::warn!("the worker did not finish all work in time");
        }
        inner.shared.news.send_modify(|news| news.connected = None);
    }

    /// Waits until [`Worker::stop`] has ended this worker's view of the containers.
    pub async fn stopped(&self) {
        self.inner.stop.cancelled().await;
    }

    /// Removes the container networks and stops netd, which serves DNS and published ports. Does nothing if a container
    /// still runs. Call [`Worker::stop`] first.
    ///
    /// # Errors
    /// Returns what could not be removed.
    pub async fn sweep(&self) -> Result<(), Vec<String>> {
        if self.inner.host.containers().values().any(Container::is_running) {
            return Ok(());
        }
        let left = self.inner.host.teardown().await;
        if left.is_empty() { Ok(()) } else { Err(left) }
    }

    /// Stops the worker, removes all containers of services, and forgets the cluster. Also removes sandboxes and
    /// networks, unless there are standalone containers.
    ///
    /// # Errors
    /// Returns everything that could not be removed.
    pub async fn leave(&self) -> Result<(), Vec<String>> {
        if !self.inner.stop.is_cancelled() {
            self.stop(Leaving::Shutdown).await;
        }
        let host = &self.inner.host;
        let mut left = Vec::new();
        let own = self.standings();
        let of_cluster = |host: &Arc<dyn Host>| {
            let all = host.containers().into_iter();
            all.filter(|(id, _)| !own.contains_key(id)).collect_tree::<BTreeMap<TaskId, Container>>()
        };
        let running = |host: &Arc<dyn Host>| -> BTreeSet<TaskId> {
            of_cluster(host).into_iter().filter(|(_, c)| c.is_running()).map(|(id, _)| id).collect()
        };
        for (signal, patience) in [(StopSignal::Stop, LEAVE_GRACE), (StopSignal::Kill, KILL_WAIT)] {
            for id in running(host) {
                if let Err(error) = host.signal(id, None, signal).await {
                    left.push(format!("container {id}: {error}"));
                }
            }
            let deadline = Instant::now() + patience;
            while !running(host).is_empty() && Instant::now() < deadline {
                sleep(CONTAINER_POLL).await;
            }
        }
        let in_use = used_by(own.values().map(|standing| &standing.record));
        for id in of_cluster(host).into_keys() {
            if let Err(error) = host.remove(id, VolumeRemoval { names: None, in_use: in_use.clone() }).await {
                left.push(format!("container {id}: {error}"));
            }
        }
        if let Err(error) = host.discard_layers().await {
            left.push(format!("the files of removed containers: {error}"));
        }
        match own.is_empty() {
            true => left.extend(host.teardown().await),
            // Standalone containers still need their networks. The next worker removes those that only the cluster
            // needed.
            false => left.extend(host.leave_cluster().await.err()),
        }
        if let Err(error) = self.inner.ledger.remove().await {
            left.push(error.to_string());
        }
        if left.is_empty() { Ok(()) } else { Err(left) }
    }
}
