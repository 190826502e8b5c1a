//! Metrics of the daemon's own process, with the names that all of Prometheus' client libraries use.

use std::fs;

use crate::cgroup::{TICKS_PER_S, field};
use crate::text::Text;

/// Writes the resource usage of this process. Blocks, but does not wait for anything.
pub fn write_process(text: &mut Text) {
    let read = |name: &str| crate::host_file(format!("/proc/self/{name}"));
    let boot_s = fs::read_to_string("/proc/stat").ok().and_then(|stat| field(&stat, "btime"));
    let open_files = fs::read_dir("/proc/self/fd").map(|files| files.count() as f64).ok();
    write(text, &read("stat"), &read("status"), boot_s, open_files);
}

fn write(text: &mut Text, stat: &str, status: &str, boot_s: Option<f64>, open_files: Option<f64>) {
    // The program's name is in brackets, and may itself contain spaces and brackets. Start after the last bracket.
    let fields: Vec<&str> = stat.rsplit_once(") ").map(|(_, rest)| rest.split(' ').collect()).unwrap_or_default();
    let seconds = |index: usize| Some(fields.get(index)?.parse::<f64>().ok()? / TICKS_PER_S);
    let cpu_s = seconds(11).zip(seconds(12)).map(|(user, system)| user + system);
    let start_s = boot_s.zip(seconds(19)).map(|(boot, since)| boot + since);
    let bytes = |key: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(key)?.strip_suffix(" kB"))?;
        value.trim().parse::<f64>().ok().map(|kib| kib * 1_024.0)
    };
    text.counter("process_cpu_seconds_total", "Processor time of the daemon").set(cpu_s);
    text.gauge("process_open_fds", "Number of files and sockets that the daemon has open").set(open_files);
    text.gauge("process_resident_memory_bytes", "Physical memory of the daemon").set(bytes("VmRSS:"));
    text.gauge("process_start_time_seconds", "Time at which the daemon was started, as Unix time").set(start_s);
    text.gauge("process_virtual_memory_bytes", "Virtual memory of the daemon").set(bytes("VmSize:"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_of_a_process_are_found_after_its_name() {
        let stat = "77 (a) b (c) S 1 77 77 0 -1 4194560 9 0 0 0 250 50 7 7 20 0 9 0 12345 99999 888 184";
        let status = "Name:\ta\nVmSize:\t   2048 kB\nVmRSS:\t    100 kB\nThreads:\t9\n";
        let mut text = Text::default();
        write(&mut text, stat, status, Some(1_000.0), None);
        let text = text.finish();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            samples,
            [
                "process_cpu_seconds_total 3",
                "process_resident_memory_bytes 102400",
                "process_start_time_seconds 1123.45",
                "process_virtual_memory_bytes 2097152",
            ]
        );
    }

    #[test]
    fn this_process_has_all_metrics() {
        let mut text = Text::default();
        write_process(&mut text);
        assert_eq!(text.finish().matches("# TYPE").count(), 5);
    }
}
