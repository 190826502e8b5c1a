//! Gets the images for which updates wait, and reports the results in the status of the tasks that they will replace.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::assignment::Assignments;
use rswarm_types::image_fetch::{FetchState, ImageFetch, NextImage};
use rswarm_types::task_state::TaskState;
use rswarm_types::{TaskId, backoff};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use super::{Agent, Event};
use crate::host::{FetchFailure, Host};
use crate::limits::{FETCH_PAUSE, FETCH_PAUSE_LATE, FETCH_PAUSE_MAX, FETCH_RETRY_WITHIN};

/// The downloads that the orders ask for. Dropping it cancels them.
#[derive(Default)]
pub(super) struct NextImages {
    downloads: Vec<Download>,
    running: JoinSet<()>,
}

/// One image, which all tasks of a service on this node wait for.
struct Download {
    wanted: NextImage,
    tasks: BTreeSet<TaskId>,
    result: Option<ImageFetch>,
    handle: AbortHandle,
}

impl NextImages {
    pub(super) fn result_for(&self, task: TaskId) -> Option<&ImageFetch> {
        self.downloads.iter().find(|download| download.tasks.contains(&task))?.result.as_ref()
    }
}

impl Agent {
    /// Starts the downloads that are new since the `last` orders, and cancels those that no task waits for.
    pub(super) fn follow_next_images(&mut self, orders: &Assignments, last: &Assignments) {
        let NextImages { downloads, running } = &mut self.next_images;
        let mut known = Vec::new();
        for change in orders.tasks.changes(&last.tasks) {
            let [old, new] = [change.before(), change.after()]
                .map(|task| task.and_then(|it| Some((it.id, it.next_image.as_deref()?))));
            if let Some((id, _)) = old {
                downloads.iter_mut().for_each(|download| _ = download.tasks.remove(&id));
            }
            let Some((id, wanted)) = new else { continue };
            let at = downloads.iter().position(|download| download.wanted == *wanted).unwrap_or_else(|| {
                let handle = running.spawn(download(Arc::clone(&self.host), wanted.clone(), self.inbox.clone()));
                downloads.push(Download { wanted: wanted.clone(), tasks: BTreeSet::new(), result: None, handle });
                downloads.len() - 1
            });
            downloads[at].tasks.insert(id);
            known.extend(downloads[at].result.clone().map(|result| (id, result)));
        }
        downloads.extract_if(.., |download| download.tasks.is_empty()).for_each(|download| download.handle.abort());
        while running.try_join_next().is_some() {}
        known.into_iter().for_each(|(id, result)| self.report_fetch(id, result));
    }

    pub(super) fn take_fetch(&mut self, wanted: &NextImage, result: &ImageFetch) {
        let Some(download) = self.next_images.downloads.iter_mut().find(|download| download.wanted == *wanted) else {
            return;
        };
        download.result = Some(result.clone());
        download.tasks.clone().into_iter().for_each(|id| self.report_fetch(id, result.clone()));
    }

    /// Unlike [`Self::report`], keeps the time of the status, which users see as the start of the task.
    fn report_fetch(&mut self, id: TaskId, result: ImageFetch) {
        let status = &mut self.tasks.entry(id).status;
        if status.state == TaskState::Running {
            status.fetch = Some(Box::new(result));
            self.shared.reports.put(id, status.clone());
        }
    }
}

/// Gets an image, retries after passing errors, and sends each result to the agent.
async fn download(host: Arc<dyn Host>, wanted: NextImage, inbox: mpsc::Sender<Event>) {
    let (mut first_failure, mut pause) = (None, FETCH_PAUSE);
    loop {
        let FetchFailure { mut state, text: error } = host
            .fetch_image(&wanted)
            .await
            .err()
            .unwrap_or(FetchFailure { state: FetchState::Present, text: String::new() });
        let is_passing = state == FetchState::Retrying;
        if is_passing && first_failure.get_or_insert_with(Instant::now).elapsed() >= FETCH_RETRY_WITHIN {
            state = FetchState::Undelivered;
        }
        if state != FetchState::Present {
            tracing::warn!(image = wanted.image, error, "cannot get the image for an update");
        }
        let result = ImageFetch { image: wanted.image.clone(), since: wanted.since, state, error };
        let is_heard = inbox.send(Event::Fetched(Box::new((wanted.clone(), result)))).await.is_ok();
        if !is_heard || !is_passing {
            return;
        }
        sleep(pause).await;
        // An update that continues after failures still waits for the image.
        pause = backoff::next(pause, if state == FetchState::Retrying { FETCH_PAUSE_MAX } else { FETCH_PAUSE_LATE });
    }
}
