//! Reads how many requests a node's edge processes have answered.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use rswarm_types::ServiceId;
use rswarm_types::edge::table::EdgeTable;
use rswarm_types::load::bucket_of;
use tokio::time::timeout;

use super::link::ask_once;
use crate::control::{self, Request, Response};
use crate::counts::{Counts, ServiceCounts, SplitCounts};
use crate::limits::{COUNTS_TIMEOUT, SPLIT_COUNTS_TIMEOUT};

/// Start of the lines with response times on the page of metrics.
const BUCKET_LINE: &str = "traefik_service_request_duration_seconds_bucket{";

/// Reader that continues where it stopped. It has its own connections, because the edge of version 0.3.0 closes the
/// connection after an unknown request, and the supervisor needs its one.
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
    pub async fn read(&mut self, table: &EdgeTable) -> BTreeMap<ServiceId, ServiceCounts> {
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
                Ok(Some(now)) => self.take(number, now, table, &mut sums),
                Ok(None) => {}
                Err(error) => tracing::warn!(number, %error, "cannot read the edge's numbers of requests"),
            }
        }
        sums
    }

    fn take(&mut self, number: u64, now: Counts, table: &EdgeTable, sums: &mut BTreeMap<ServiceId, ServiceCounts>) {
        let last = self.last.entry(number).or_insert_with(|| Some(Counts::new()));
        if let Some(last) = last.as_ref() {
            let none = ServiceCounts::default();
            for (key, now) in &now {
                let Some(service) = service_of(key, table) else { continue };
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
        _ => ask_for_metrics(&socket).await,
    }
}

/// Asks the edge of version 0.3.0, which runs for up to a day after an upgrade. Its metrics have fewer buckets and no
/// tasks, and call a service `NAME@swarm`.
async fn ask_for_metrics(socket: &Path) -> io::Result<Option<Counts>> {
    let Some(Response::Metrics(page)) = ask_once(socket, &Request::Metrics).await? else { return Ok(None) };
    let (mut counts, mut below) = (Counts::new(), 0);
    for (service, code, limit_s, up_to) in page.lines().filter_map(bucket_line) {
        // Each line includes the lower buckets of its series.
        let count = up_to.saturating_sub(below);
        below = if limit_s.is_finite() { up_to } else { 0 };
        let sum = counts.entry(service.to_owned()).or_default();
        sum.buckets[bucket_of(limit_s)] += count;
        sum.errors += if code >= 500 { count } else { 0 };
    }
    Ok(Some(counts))
}

/// Returns the service, the status, the upper end in seconds, and the count.
fn bucket_line(line: &str) -> Option<(&str, u16, f64, u64)> {
    let (labels, count) = line.strip_prefix(BUCKET_LINE)?.rsplit_once("} ")?;
    let label = |key: &str| labels.split(',').find_map(|pair| pair.strip_prefix(key)?.strip_suffix('"'));
    Some((label("service=\"")?, label("code=\"")?.parse().ok()?, label("le=\"")?.parse().ok()?, count.parse().ok()?))
}

fn service_of(key: &str, table: &EdgeTable) -> Option<ServiceId> {
    let Some(name) = key.strip_suffix("@swarm") else { return key.parse().ok() };
    let mut backends = table.routes.iter().filter_map(|route| route.backend.as_ref());
    backends.find(|backend| backend.name == name).map(|backend| backend.service)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use http::{Method, StatusCode};
    use rswarm_netd::protocol::{read_frame, write_frame};
    use rswarm_types::edge::table::{Backend, EntryPoints, Matcher, Route};
    use tokio::net::UnixListener;
    use tokio::sync::watch;

    use super::*;
    use crate::metrics::{Kind, Metrics};
    use crate::tls::Certificates;

    const WEB: ServiceId = ServiceId(7);

    fn table() -> EdgeTable {
        let route = Route {
            name: "web".into(),
            matcher: Matcher::Host("web.test".into()),
            priority: 0,
            entry_points: EntryPoints::Both,
            middlewares: Vec::new(),
            backend: Some(Backend { service: WEB, name: "web".into(), ..Backend::default() }),
        };
        EdgeTable { routes: vec![route], ..EdgeTable::default() }
    }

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
    async fn the_edge_of_0_3_0_counts_beside_its_successor() {
        let folder = tempfile::tempdir().unwrap();
        let metrics = Arc::new(Metrics::default());
        let old = metrics.of_service("web");
        let count = |status, ms| old.count(status, Kind::new(&Method::GET, "http"), Duration::from_millis(ms));
        let served = Arc::clone(&metrics);
        start(folder.path(), 1, move |request| {
            matches!(request, Request::Metrics).then(|| Response::Metrics(served.page(&Certificates::default())))
        });
        count(StatusCode::OK, 1);
        let mut reader = CountReader::new(folder.path().to_owned());
        assert_eq!(reader.read(&table()).await, BTreeMap::new(), "earlier requests belong to no step");

        let (fast, current) = watch::channel(3);
        start(folder.path(), 2, move |_| {
            let mut counts = ServiceCounts::default();
            counts.buckets[0] = *current.borrow();
            Some(Response::Counts([(WEB.to_string(), counts)].into()))
        });
        count(StatusCode::OK, 1);
        count(StatusCode::OK, 200);
        count(StatusCode::BAD_GATEWAY, 9_000);
        let counts = reader.read(&table()).await;
        assert_eq!((counts[&WEB].errors, counts[&WEB].buckets), (1, [3, 0, 0, 0, 1, 1, 0, 0, 0, 1]));

        fast.send_replace(5);
        let counts = reader.read(&table()).await;
        assert_eq!((counts[&WEB].errors, counts[&WEB].buckets), (0, [2, 0, 0, 0, 0, 0, 0, 0, 0, 0]));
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
        assert_eq!(reader.read(&table()).await, BTreeMap::new());
    }
}
