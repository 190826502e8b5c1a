//! Metrics of containers, with cAdvisor's names and labels.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::cgroup::Usage;
use crate::network::Traffic;
use crate::text::{Labels, Text};

/// Labels of containers that the metrics include. Others could contain anything, and would make each sample longer.
const LABELS: [&str; 6] = [
    "com.docker.stack.namespace",
    "com.docker.swarm.node.id",
    "com.docker.swarm.service.id",
    "com.docker.swarm.service.name",
    "com.docker.swarm.task.id",
    "com.docker.swarm.task.name",
];

/// A running container, or the host (see [`Container::host`]).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Container {
    pub labels: Labels,
    /// Time at which the container was last seen running, in seconds since 1970.
    pub seen_s: Option<f64>,
    pub started_s: Option<f64>,
    pub usage: Usage,
    /// `None`: the container shares the network of the host or of another container.
    pub traffic: Option<Traffic>,
}

impl Container {
    #[must_use]
    pub fn new(id: &str, name: &str, image: &str, labels: &BTreeMap<String, String>) -> Self {
        let own = Labels::new(&[("id", &format!("/docker/{id}")), ("image", image), ("name", name)]);
        let named = LABELS.iter().filter_map(|key| Some((key, labels.get(*key)?)));
        let labels =
            named.fold(own, |all, (key, value)| all.with(&format!("container_label_{}", key.replace('.', "_")), value));
        Self { labels, ..Self::default() }
    }

    /// Returns the entry for the host itself. Dashboards read the host's traffic from it.
    #[must_use]
    pub fn host(traffic: Option<Traffic>) -> Self {
        Self { labels: Labels::new(&[("id", "/")]), traffic, ..Self::default() }
    }
}

struct Metric {
    name: &'static str,
    help: &'static str,
    is_counter: bool,
    /// Additional label of cAdvisor's metric, if it has one.
    label: Option<(&'static str, &'static str)>,
    value: fn(&Container) -> Option<f64>,
}

const fn counter(name: &'static str, value: fn(&Container) -> Option<f64>, help: &'static str) -> Metric {
    Metric { name, help, is_counter: true, label: None, value }
}

const fn gauge(name: &'static str, value: fn(&Container) -> Option<f64>, help: &'static str) -> Metric {
    Metric { name, help, is_counter: false, label: None, value }
}

const METRICS: &[Metric] = &[
    gauge("container_last_seen", |c| c.seen_s, "Time at which the container was last found running, as Unix time"),
    gauge("container_start_time_seconds", |c| c.started_s, "Time at which the container was started, as Unix time"),
    Metric {
        label: Some(("cpu", "total")),
        ..counter("container_cpu_usage_seconds_total", |c| c.usage.cpu_s, "Processor time of the container")
    },
    counter("container_cpu_user_seconds_total", |c| c.usage.cpu_user_s, "Processor time outside of the kernel"),
    counter("container_cpu_system_seconds_total", |c| c.usage.cpu_system_s, "Processor time in the kernel"),
    counter(
        "container_cpu_cfs_periods_total",
        |c| c.usage.cpu_periods,
        "Number of periods in which the container ran with a limit on its processor time",
    ),
    counter(
        "container_cpu_cfs_throttled_periods_total",
        |c| c.usage.cpu_throttled_periods,
        "Number of periods in which the container had to wait because of its limit",
    ),
    counter(
        "container_cpu_cfs_throttled_seconds_total",
        |c| c.usage.cpu_throttled_s,
        "Time for which the container had to wait because of its limit",
    ),
    gauge("container_memory_usage_bytes", |c| c.usage.memory_bytes, "Memory usage, including all cached files"),
    gauge("container_memory_rss", |c| c.usage.memory_rss_bytes, "Memory usage without cached files, in bytes"),
    gauge("container_memory_cache", |c| c.usage.memory_cache_bytes, "Size of cached files in memory, in bytes"),
    gauge(
        "container_memory_working_set_bytes",
        |c| c.usage.memory_working_set_bytes,
        "Memory usage without cached files that were not used recently",
    ),
    gauge(
        "container_spec_memory_limit_bytes",
        |c| c.usage.memory_limit_bytes,
        "Memory limit of the container; 0 = no limit",
    ),
    counter(
        "container_oom_events_total",
        |c| c.usage.oom_kills,
        "Number of processes that the kernel killed because of the memory limit",
    ),
    counter("container_fs_reads_total", |c| c.usage.disk_reads, "Number of reads from disks"),
    counter("container_fs_writes_total", |c| c.usage.disk_writes, "Number of writes to disks"),
    counter("container_fs_reads_bytes_total", |c| c.usage.disk_read_bytes, "Bytes read from disks"),
    counter("container_fs_writes_bytes_total", |c| c.usage.disk_written_bytes, "Bytes written to disks"),
    counter(
        "container_network_receive_bytes_total",
        |c| c.traffic.map(|traffic| traffic.received_bytes),
        "Bytes received on all interfaces except loopback",
    ),
    counter(
        "container_network_transmit_bytes_total",
        |c| c.traffic.map(|traffic| traffic.sent_bytes),
        "Bytes sent on all interfaces except loopback",
    ),
    Metric {
        // cAdvisor has one series for each state of a thread. A single one is enough for dashboards, which only count
        // the series or add them up.
        label: Some(("state", "all")),
        ..gauge("container_tasks_state", |c| c.usage.threads, "Number of threads in the container")
    },
];

/// Maximum number of series for each container.
const SERIES_MAX: usize = 30;
const _: () = assert!(METRICS.len() <= SERIES_MAX);

/// Writes the metrics of all containers.
pub fn write_containers(text: &mut Text, containers: &[Container]) {
    for Metric { name, help, is_counter, label, value } in METRICS {
        let mut metric = if *is_counter { text.counter(name, help) } else { text.gauge(name, help) };
        for container in containers {
            let labels = match label {
                None => Cow::Borrowed(&container.labels),
                Some((name, value)) => Cow::Owned(container.labels.clone().with(name, value)),
            };
            metric.add(&labels, value(container));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_have_cadvisors_labels_and_no_others() {
        let labels = [
            ("com.docker.swarm.node.id", "n1"),
            ("com.docker.swarm.service.name", "shop_web"),
            ("com.docker.swarm.task", ""),
            ("maintainer", "\"nobody\""),
        ];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let web = Container {
            usage: Usage { cpu_s: Some(1.5), memory_bytes: Some(70.0), ..Usage::default() },
            traffic: Some(Traffic { received_bytes: 1.0, sent_bytes: 2.0 }),
            ..Container::new("c1", "shop_web.1.t1", "nginx:1.22", &labels)
        };
        let host = Container::host(Some(Traffic { received_bytes: 10.0, sent_bytes: 20.0 }));
        let mut text = Text::default();
        write_containers(&mut text, &[web, host]);
        let text = text.finish();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let labels = "id=\"/docker/c1\",image=\"nginx:1.22\",name=\"shop_web.1.t1\",\
                      container_label_com_docker_swarm_node_id=\"n1\",\
                      container_label_com_docker_swarm_service_name=\"shop_web\"";
        let expected = [
            format!("container_cpu_usage_seconds_total{{{labels},cpu=\"total\"}} 1.5"),
            format!("container_memory_usage_bytes{{{labels}}} 70"),
            format!("container_network_receive_bytes_total{{{labels}}} 1"),
            "container_network_receive_bytes_total{id=\"/\"} 10".to_owned(),
            format!("container_network_transmit_bytes_total{{{labels}}} 2"),
            "container_network_transmit_bytes_total{id=\"/\"} 20".to_owned(),
        ];
        assert_eq!(samples, expected);
    }
}
