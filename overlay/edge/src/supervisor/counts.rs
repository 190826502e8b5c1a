//! Reads how many requests a node's edge processes have answered.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use rswarm_types::ServiceId;
use tokio::time::timeout;

use super::link::ask_once;
use crate::control::{self, Request, Response};
use crate::counts::{Counts, ServiceCounts, SplitCounts};
use crate::limits::{COUNTS_TIMEOUT, SPLIT_COUNTS_TIMEOUT};

/// Reader that continues where it stopped. It has its own connections, because the supervisor needs its one.
pub struct CountReader {
    run_dir: PathBuf,
    /// The last counts of each process, by its number. `None`: the process is older than this reader, and has not
    /// answered yet.
    last: BTreeMap<u64, Option<Counts>>,
}

impl CountReader {
    pub fn new(run_dir: PathBuf) -> Self {
        let last = control::numbers(&run_dir).into_iter().map(|number| (number, None)).collect();
        Self { run_dir, last }
    }

    /// Returns the requests of all processes since the last call. A process that does not answer reports them later.
    pub async fn read(&mut self) -> BTreeMap<ServiceId, ServiceCounts> {
        let numbers = control::numbers(&self.run_dir);
        self.last.retain(|number, _| numbers.contains(number));
        let mut asked = Vec::new();
        for &number in &numbers {
            asked.push(timeout(COUNTS_TIMEOUT, ask(control::socket(&self.run_dir, number))));
        }
        let answers = join_all(asked).await;
        let mut sums = BTreeMap::new();
        for (number, answer) in numbers.into_iter().zip(answers) {
            match answer.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(Some(now)) => self.take(number, now, &mut sums),
                Ok(None) => {}
                Err(error) => tracing::warn!(number, %error, "cannot read the edge's numbers of requests"),
            }
        }
        sums
    }

    fn take(&mut self, number: u64, now: Counts, sums: &mut BTreeMap<ServiceId, ServiceCounts>) {
        let last = self.last.entry(number).or_insert_with(|| Some(Counts::new()));
        if let Some(last) = last.as_ref() {
            let none = ServiceCounts::default();
            for (key, now) in &now {
                let Ok(service) = key.parse() else { continue };
                sums.entry(service).or_default().add_between(last.get(key).unwrap_or(&none), now);
            }
        }
        *last = Some(now);
    }
}

/// Returns what all processes have counted since each split began.
///
/// # Errors
/// If a process runs, but does not answer in time.
pub async fn split_counts(run_dir: &Path) -> io::Result<Vec<SplitCounts>> {
    let asking = async {
        let mut all = Vec::new();
        for number in control::numbers(run_dir) {
            let socket = control::socket(run_dir, number);
            if let Some(Response::SplitCounts(counts)) = ask_once(&socket, &Request::SplitCounts).await? {
                all.extend(counts);
            }
        }
        Ok::<_, io::Error>(all)
    };
    timeout(SPLIT_COUNTS_TIMEOUT, asking).await?
}

/// Returns `None` if the process has ended.
async fn ask(socket: PathBuf) -> io::Result<Option<Counts>> {
    match ask_once(&socket, &Request::Counts).await? {
        Some(Response::Counts(counts)) => Ok(Some(counts)),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_netd::protocol::{read_frame, write_frame};
    use tokio::net::UnixListener;
    use tokio::sync::watch;

    use super::*;

    const WEB: ServiceId = ServiceId(7);

    /// Starts a mock process. It closes the connection if `answer` returns nothing.
    fn start(run_dir: &Path, number: u64, answer: impl Fn(Request) -> Option<Response> + Send + 'static) {
        std::fs::create_dir_all(control::folder(run_dir)).unwrap();
        let listener = UnixListener::bind(control::socket(run_dir, number)).unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let request: Request = read_frame(&mut stream).await.unwrap().unwrap();
                let response = answer(request);
                if let Some(response) = response {
                    write_frame(&mut stream, &response).await.unwrap();
                }
            }
        });
    }

    #[tokio::test]
    async fn a_replaced_process_counts_beside_its_successor() {
        let folder = tempfile::tempdir().unwrap();
        let (requests, current) = watch::channel(1);
        let answer = move |_| {
            let mut counts = ServiceCounts::default();
            counts.buckets[0] = *current.borrow();
            Some(Response::Counts([(WEB.to_string(), counts)].into()))
        };
        start(folder.path(), 1, answer.clone());
        let mut reader = CountReader::new(folder.path().to_owned());
        assert_eq!(reader.read().await, BTreeMap::new(), "earlier requests belong to no step");

        start(folder.path(), 2, answer);
        requests.send_replace(3);
        assert_eq!(reader.read().await[&WEB].buckets[0], 2 + 3);
        requests.send_replace(5);
        assert_eq!(reader.read().await[&WEB].buckets[0], 2 + 2);
    }

    #[tokio::test]
    async fn the_counts_of_splits_come_from_all_processes_that_have_them() {
        let folder = tempfile::tempdir().unwrap();
        let (canaries, old) = (Default::default(), Default::default());
        let counts = SplitCounts { service: WEB.to_string(), spec_version: 5, canaries, old };
        start(folder.path(), 1, |_| None);
        for number in [2, 3] {
            let counts = counts.clone();
            start(folder.path(), number, move |_| Some(Response::SplitCounts(vec![counts.clone()])));
        }
        assert_eq!(split_counts(folder.path()).await.unwrap(), [counts.clone(), counts]);

        let _silent = UnixListener::bind(control::socket(folder.path(), 4)).unwrap();
        assert_eq!(split_counts(folder.path()).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn the_socket_of_an_ended_process_is_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let mut reader = CountReader::new(folder.path().to_owned());
        std::fs::create_dir_all(control::folder(folder.path())).unwrap();
        drop(UnixListener::bind(control::socket(folder.path(), 1)).unwrap());
        assert!(ask(control::socket(folder.path(), 1)).await.unwrap().is_none());
        assert_eq!(reader.read().await, BTreeMap::new());
    }
}
