//! Searches for inputs that break a parser. The cases take turns with the targets of the crate `rswarm-fuzz`.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::{Case, Counts, Part};

pub const PART: Part = Part {
    name: "fuzz",
    weight: 3,
    short: 0,
    limit: Duration::from_secs(600),
    prepare: |_| targets().map(|_| None),
    run,
};

/// Length of a search, including the time to repeat the inputs that earlier cases kept.
const SECONDS: u64 = 20;

/// Returns the fuzzer, if `RSWARM_FUZZER` names one.
pub(super) fn program() -> Option<PathBuf> {
    std::env::var_os("RSWARM_FUZZER").map(PathBuf::from)
}

fn fuzzer() -> Result<Command> {
    program().map(Command::new).context("the fuzzer is not built: cargo xtask fuzz")
}

fn targets() -> Result<Vec<String>> {
    let output = fuzzer()?.arg("list").output().context("cannot start the fuzzer")?;
    let names: Vec<String> = String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect();
    ensure!(output.status.success() && !names.is_empty(), "the fuzzer lists no targets: {}", output.status);
    Ok(names)
}

fn run(case: &Case) -> Result<Counts> {
    let targets = targets()?;
    let target = &targets[case.number as usize % targets.len()];
    let input = case.folder.join("input");
    let mut command = fuzzer()?;
    command.args(["search", target.as_str()]).arg(case.setting.shared.join(target));
    // libFuzzer reads a signed number of 32 bits, and takes 0 for "any seed".
    command.arg(format!("-seed={}", (case.seed >> 34) + 1)).arg(format!("-max_total_time={SECONDS}"));
    command.arg(format!("-exact_artifact_path={}", input.display())).arg("-print_final_stats=1");
    let output = command.output().context("cannot start the fuzzer")?;
    let log = String::from_utf8_lossy(&output.stderr);
    eprint!("{log}");
    if !output.status.success() {
        ensure!(input.exists(), "{target}: the fuzzer ended with {}, and saved no input", output.status);
        let (cause, input) = (cause(&log).unwrap_or("failed"), input.display());
        anyhow::bail!("{target}: {cause}; repeat the input with: cargo xtask fuzz {target} {input}");
    }
    let mut counts = Counts::default();
    counts.add(&format!("{target} inputs"), inputs(&log).context("the fuzzer reports no inputs")?);
    Ok(counts)
}

/// Returns the first line that describes a failure.
fn cause(log: &str) -> Option<&str> {
    log.lines().find(|line| line.contains("panicked at") || line.contains("ERROR:"))
}

fn inputs(log: &str) -> Option<u64> {
    let count = log.lines().find_map(|line| line.strip_prefix("stat::number_of_executed_units:"))?;
    count.trim().parse().ok().filter(|count| *count > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_counts_only_if_it_ran_inputs() {
        assert_eq!(inputs("#2 INITED\nstat::number_of_executed_units: 63960\nstat::peak_rss_mb: 30\n"), Some(63_960));
        assert_eq!(inputs("stat::number_of_executed_units: 0\n"), None);
        assert_eq!(inputs("#2 INITED\n"), None);
    }
}
