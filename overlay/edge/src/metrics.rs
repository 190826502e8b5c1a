//! Counts requests and connections, under the names of Traefik's metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use http::{Method, StatusCode};
use rswarm_metrics::{Labels, Text};

use crate::lock;
use crate::proxy::Port;
use crate::tls::Certificates;

/// Upper bounds of Traefik's buckets, in seconds. Dashboards name them in their queries.
const BOUNDS_S: [f64; 4] = [0.1, 0.3, 1.2, 5.0];
/// Methods with their own series. Clients must not be able to create any number of series.
const METHODS: [&str; 9] = ["GET", "POST", "HEAD", "PUT", "DELETE", "PATCH", "OPTIONS", "CONNECT", "TRACE"];

/// Number of things that are open at the moment.
#[derive(Clone, Debug, Default)]
pub struct Gauge(Arc<AtomicUsize>);

/// Counts as one in a [`Gauge`] until it is dropped.
#[derive(Debug)]
pub struct Open(Gauge);

impl Gauge {
    pub fn open(&self) -> Open {
        self.0.fetch_add(1, Ordering::Relaxed);
        Open(self.clone())
    }

    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Labels of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    method: &'static str,
    protocol: &'static str,
}

impl Kind {
    /// `protocol` is `http`, `websocket`, `sse` or `grpc`.
    pub fn new(method: &Method, protocol: &'static str) -> Self {
        Self { method: METHODS.into_iter().find(|known| method == known).unwrap_or("EXTENSION_METHOD"), protocol }
    }
}

#[derive(Clone, Copy, Default)]
struct Durations {
    buckets: [u64; BOUNDS_S.len() + 1],
    sum_s: f64,
}

/// Requests of an entry point or a service.
#[derive(Default)]
pub struct Requests {
    answered: Mutex<BTreeMap<(StatusCode, Kind), Durations>>,
    /// Open connections of an entry point, or open requests of a service.
    pub open: Gauge,
}

impl Requests {
    pub fn count(&self, status: StatusCode, kind: Kind, duration: Duration) {
        let seconds = duration.as_secs_f64();
        let mut answered = lock(&self.answered);
        let durations = answered.entry((status, kind)).or_default();
        durations.buckets[BOUNDS_S.partition_point(|bound| *bound < seconds)] += 1;
        durations.sum_s += seconds;
    }
}

#[derive(Default)]
pub struct Metrics {
    ports: [Arc<Requests>; 2],
    /// The series of a service end with its last route.
    services: Mutex<BTreeMap<String, Weak<Requests>>>,
}

impl Metrics {
    pub fn of_port(&self, port: Port) -> &Requests {
        &self.ports[port as usize]
    }

    pub fn of_service(&self, name: &str) -> Arc<Requests> {
        let mut services = lock(&self.services);
        services.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let requests = Arc::default();
            services.retain(|_, requests| requests.strong_count() > 0);
            services.insert(name.to_owned(), Arc::downgrade(&requests));
            requests
        })
    }

    /// Returns all metrics in Prometheus' text format.
    pub fn page(&self, certificates: &Certificates) -> String {
        let entry_point = |name| Labels::new(&[("entrypoint", name)]);
        let ports: Vec<_> = ["web", "websecure"].map(entry_point).into_iter().zip(self.ports.clone()).collect();
        let service = |(name, requests): (&String, &Weak<Requests>)| {
            Some((Labels::new(&[("service", &format!("{name}@swarm"))]), requests.upgrade()?))
        };
        let services: Vec<_> = lock(&self.services).iter().filter_map(service).collect();
        let mut text = Text::default();
        write_requests(&mut text, "traefik_entrypoint", &ports);
        write_requests(&mut text, "traefik_service", &services);
        let mut open = text.gauge("traefik_open_connections", "Open connections of clients.");
        for (labels, requests) in &ports {
            open.add(&labels.clone().with("protocol", "TCP"), requests.open.get() as f64);
        }
        let mut open = text.gauge("traefik_service_open_connections", "Requests that a service is answering.");
        for (labels, requests) in &services {
            open.add(labels, requests.open.get() as f64);
        }
        let served: BTreeMap<_, _> = certificates.served().map(|served| (&served.source.names, served)).collect();
        let mut ends = text.gauge("traefik_tls_certs_not_after", "End of a certificate, in seconds since 1970.");
        for (names, served) in served {
            let labels = [("cn", &*served.common_name), ("serial", &served.serial), ("sans", &names.join(","))];
            ends.add(&Labels::new(&labels), served.not_after_s as f64);
        }
        text.finish()
    }
}

fn write_requests(text: &mut Text, prefix: &str, all: &[(Labels, Arc<Requests>)]) {
    let mut series = Vec::new();
    for (labels, requests) in all {
        for ((status, kind), durations) in lock(&requests.answered).iter() {
            let labels = labels.clone().with("code", status.as_str()).with("method", kind.method);
            series.push((labels.with("protocol", kind.protocol), *durations));
        }
    }
    let name = format!("{prefix}_requests_total");
    let mut total = text.counter(&name, "Answered requests.");
    for (labels, durations) in &series {
        total.add(labels, durations.buckets.iter().sum::<u64>() as f64);
    }
    let rows = series.iter().map(|(labels, durations)| (labels, &durations.buckets[..], durations.sum_s));
    let help = "Time until the headers of the response.";
    text.histogram_with(&format!("{prefix}_request_duration_seconds"), help, &BOUNDS_S, rows);
}
