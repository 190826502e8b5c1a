//! Handles `top` and `stats` for running containers.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::StatusCode;
use rswarm_api::pb;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_types::TimestampMs;

use super::containers::{details, facts};
use crate::answer::{ApiError, Response, json, ok, stream as streamed};
use crate::container_call::{ContainerCall, refusal};
use crate::docker_json::container_id;
use crate::json::{Json, Object, list};
use crate::request::Request;
use crate::server::Engine;
use crate::time::rfc3339;

pub async fn top(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let (id, _) = facts(&details(engine, name).await?);
    let args = if asked.option("ps_args").is_empty() { "-ef" } else { asked.option("ps_args") };
    let ps_args = args.split_whitespace().map(str::to_owned).collect();
    let mut call = ContainerCall::open(&engine.daemon, &id, What::Processes(pb::ProcessesOrder { ps_args })).await?;
    let mut table = Vec::new();
    loop {
        match call.next().await {
            Message::Output(bytes) => table.extend_from_slice(&bytes),
            Message::End(end) if end.failure != 0 || !end.error.is_empty() => return Err(refusal(&end, name)),
            Message::End(_) => break,
            _ => {}
        }
    }
    let (titles, rows) = columns(&String::from_utf8_lossy(&table));
    let row = |row: &Vec<String>| Json::from(row);
    Ok(ok(Object::new().with("Titles", &titles).with("Processes", list(&rows, row))))
}

/// Splits the output of `ps` into titles and rows. The last column contains the rest of the line.
fn columns(table: &str) -> (Vec<String>, Vec<Vec<String>>) {
    let mut lines = table.lines();
    let titles: Vec<String> = lines.next().unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    let row = |line: &str| {
        let mut cells = Vec::new();
        let mut rest = line.trim_start();
        while cells.len() + 1 < titles.len() {
            let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
            cells.push(rest[..end].to_owned());
            rest = rest[end..].trim_start();
        }
        cells.push(rest.to_owned());
        cells
    };
    let rows = lines.filter(|line| !line.trim().is_empty()).map(row).collect();
    (titles, rows)
}

/// Returns the resource usage of a container, once or as a stream.
pub async fn stats(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let details = details(engine, name).await?;
    let (id, _) = facts(&details);
    let name = details.display_name().to_owned();
    let is_stream = asked.option("stream").is_empty() || asked.is("stream");
    if details.pid == 0 {
        // The container is not running. Docker's clients then show dashes.
        return Ok(ok(shown(&id, &name, &pb::ContainerUsage::default(), &pb::ContainerUsage::default())));
    }
    let memory = engine.daemon.brief_info().await?.memory;
    let mut call = ContainerCall::open(&engine.daemon, &id, What::Usage(pb::UsageOrder {})).await?;
    let first = match next(&mut call, memory).await {
        Ok(usage) => usage,
        Err(Some(end)) => return Err(refusal(&end, &name)),
        Err(None) => return Err(ApiError::conflict(format!("container {name} has exited"))),
    };
    if !is_stream {
        // Computing the CPU percentage requires two samples.
        let second = if asked.is("one-shot") { None } else { next(&mut call, memory).await.ok() };
        let (before, now) = match second {
            Some(second) => (first, second),
            None => (pb::ContainerUsage::default(), first),
        };
        return Ok(json(StatusCode::OK, &Json::from(shown(&id, &name, &before, &now))));
    }
    let state = (call, id, name, pb::ContainerUsage::default(), Some(first));
    let lines = stream::unfold(state, move |(mut call, id, name, before, waiting)| async move {
        let now = match waiting {
            Some(first) => first,
            None => next(&mut call, memory).await.ok()?,
        };
        let line = Json::from(shown(&id, &name, &before, &now)).compact() + "\n";
        Some((Ok(Bytes::from(line)), (call, id, name, now, None)))
    });
    Ok(streamed("application/json", lines.boxed()))
}

/// Returns the next sample, with the host's memory as the limit if the container has none. If the container has exited,
/// returns the reason.
async fn next(call: &mut ContainerCall, memory: u64) -> Result<pb::ContainerUsage, Option<pb::enter_message::End>> {
    loop {
        match call.next().await {
            Message::Usage(usage) if usage.memory_limit == 0 => {
                return Ok(pb::ContainerUsage { memory_limit: memory, ..usage });
            }
            Message::Usage(usage) => return Ok(usage),
            Message::End(end) if end.failure != 0 => return Err(Some(end)),
            Message::End(_) => return Err(None),
            _ => {}
        }
    }
}

fn shown(id: &str, name: &str, before: &pb::ContainerUsage, now: &pb::ContainerUsage) -> Object {
    let at = |usage: &pb::ContainerUsage| rfc3339(TimestampMs(usage.at_ns / 1_000_000));
    let details = now.details.clone().unwrap_or_default();
    let moved = details.devices.iter().flat_map(|device| {
        [("read", device.read), ("write", device.written)].map(|(operation, bytes)| {
            let number = Object::new().with("major", device.major).with("minor", device.minor);
            number.with("op", operation).with("value", bytes)
        })
    });
    let interfaces = details.interfaces.iter().map(|one| (one.name.clone(), Json::from(traffic(one))));
    Object::new()
        .with("id", container_id(id))
        .with("name", format!("/{name}"))
        .with("os_type", "linux")
        .with("read", at(now))
        .with("preread", at(before))
        .with("num_procs", 0u64)
        .with("pids_stats", Object::new().with("current", now.processes).with_some("limit", details.processes_limit))
        .with("blkio_stats", Object::new().with("io_service_bytes_recursive", list(moved, |one| one)))
        .with("cpu_stats", processors(now))
        .with("precpu_stats", processors(before))
        .with("memory_stats", memory(now))
        .with_some("networks", interfaces.collect::<Object>())
}

/// Returns Docker's `ContainerCPUStats` object.
fn processors(usage: &pb::ContainerUsage) -> Object {
    let details = usage.details.clone().unwrap_or_default();
    let used = Object::new()
        .with("total_usage", usage.cpu_ns)
        .with_some("percpu_usage", list(&details.cpus_ns, |time| *time))
        .with("usage_in_kernelmode", details.kernel_ns)
        .with("usage_in_usermode", details.user_ns);
    let throttling = Object::new()
        .with("periods", details.periods)
        .with("throttled_periods", details.throttled_periods)
        .with("throttled_time", details.throttled_ns);
    Object::new()
        .with("cpu_usage", used)
        // Clients divide by the total time of all processors.
        .with("system_cpu_usage", details.host_cpu_ns)
        .with("online_cpus", std::thread::available_parallelism().map_or(1, |n| n.get() as u64))
        .with("throttling_data", throttling)
}

/// Returns Docker's `ContainerMemoryStats` object. Clients subtract the inactive cache from the usage themselves.
fn memory(usage: &pb::ContainerUsage) -> Object {
    let details = usage.details.clone().unwrap_or_default();
    let stats: Object = details.memory_stat.iter().map(|(key, value)| (key.clone(), Json::from(*value))).collect();
    Object::new()
        .with("usage", details.memory)
        .with_some("max_usage", details.memory_max)
        .with_some("failcnt", details.memory_failures)
        .with("stats", stats)
        .with("limit", usage.memory_limit)
}

/// Returns Docker's `ContainerNetworkStats` object.
fn traffic(interface: &pb::InterfaceUsage) -> Object {
    let (received, sent) = (interface.received.unwrap_or_default(), interface.sent.unwrap_or_default());
    Object::new()
        .with("rx_bytes", received.bytes)
        .with("rx_packets", received.packets)
        .with("rx_errors", received.errors)
        .with("rx_dropped", received.dropped)
        .with("tx_bytes", sent.bytes)
        .with("tx_packets", sent.packets)
        .with("tx_errors", sent.errors)
        .with("tx_dropped", sent.dropped)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn stats_contain_the_kernel_counters_that_monitoring_tools_read() {
        let counts =
            |first| pb::PacketCounts { bytes: first, packets: first + 1, errors: first + 2, dropped: first + 3 };
        let details = pb::UsageDetails {
            host_cpu_ns: 9_000,
            user_ns: 30,
            kernel_ns: 20,
            periods: 7,
            throttled_periods: 6,
            throttled_ns: 5,
            memory: 100,
            memory_stat: [("inactive_file".to_owned(), 30)].into(),
            devices: vec![pb::DeviceUsage { major: 8, minor: 16, read: 1, written: 2 }],
            interfaces: vec![pb::InterfaceUsage {
                name: "eth1".into(),
                received: Some(counts(10)),
                sent: Some(counts(20)),
            }],
            ..Default::default()
        };
        let now = pb::ContainerUsage {
            cpu_ns: 50,
            memory: 70,
            memory_limit: 500,
            details: Some(details),
            ..Default::default()
        };
        let told: Value =
            serde_json::from_str(&Json::from(shown("x", "box", &pb::ContainerUsage::default(), &now)).compact())
                .unwrap();
        for (place, expected) in [
            ("/cpu_stats/cpu_usage", json!({"total_usage": 50, "usage_in_kernelmode": 20, "usage_in_usermode": 30})),
            ("/cpu_stats/system_cpu_usage", json!(9_000)),
            ("/cpu_stats/throttling_data", json!({"periods": 7, "throttled_periods": 6, "throttled_time": 5})),
            ("/precpu_stats/cpu_usage/total_usage", json!(0)),
            ("/memory_stats", json!({"usage": 100, "stats": {"inactive_file": 30}, "limit": 500})),
            (
                "/networks",
                json!({"eth1": {"rx_bytes": 10, "rx_packets": 11, "rx_errors": 12, "rx_dropped": 13,
                    "tx_bytes": 20, "tx_packets": 21, "tx_errors": 22, "tx_dropped": 23}}),
            ),
            ("/blkio_stats/io_service_bytes_recursive/1", json!({"major": 8, "minor": 16, "op": "write", "value": 2})),
        ] {
            assert_eq!(told.pointer(place), Some(&expected), "{place}");
        }
    }

    #[test]
    fn the_last_column_of_ps_output_may_contain_spaces() {
        let (titles, rows) = columns("PID  USER COMMAND\n  1  root sh -c 'sleep 9'\n\n 22 root top\n");
        assert_eq!(titles, ["PID", "USER", "COMMAND"]);
        assert_eq!(rows, [["1", "root", "sh -c 'sleep 9'"], ["22", "root", "top"]]);
    }
}
