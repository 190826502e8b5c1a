//! Runs the example with which each page of the manual opens, and compares its output.
//!
//! CONTRIBUTING.md describes the format. `RSWARM_STEP=guides/jobs` runs only that page.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use regex::Regex;
use rswarm_lab::cluster::{load, must, start};
use rswarm_lab::page::type_lines;
use rswarm_lab::{Host, Lab, backup, ssh, until};

const COMMAND_WAIT: Duration = Duration::from_secs(180);
/// Time in which a command that only looks must show the page's output.
const OUTPUT_WAIT: Duration = Duration::from_secs(90);
/// Commands that change nothing, so the test may repeat them.
const LOOKS: &str =
    r"^(curl|cat) |^(rswarm|docker) (\S+ )?(ls|ps|services|logs|inspect|status|history|data|backups|doctor)\b";
/// Parts of an output that differ between runs: omissions, ids, times, amounts, addresses, and the node that got a task.
const VARYING: &str = r"(?x) \s*…\s* | \b[a-z]*[0-9][a-z0-9]{6,}\b | \b[a-z0-9]{25}\b | \b[a-z]{5,}[0-9][a-z0-9]{2,}\b
    | (?i:(less\ than\ a|about\ an?|\d+)\ (second|minute|hour)s?) | \d{4}-\d\d-\d\d\S* | \d\d:\d\d\S*
    | \b\d+(\.\d+){3}\b | \b[\d.]+\ ?(%|(m?s|[kKMG]?i?B)\b) | \bn[1-3]\b";

/// Gives a host its own folders below $1, and restic from $3. The registry at $2 stands in for Docker Hub.
const SET_UP: &str = r#"
rm -r /run/systemd
for folder in srv mnt; do mkdir "$1/$folder"; mount -n --bind "$1/$folder" "/$folder"; done
mkdir -p /srv/shop /etc/containerd/certs.d/docker.io
echo "server = 'http://$2:5000'" > /etc/containerd/certs.d/docker.io/hosts.toml
echo "$2 registry.example.com git.example.com" >> /etc/hosts
ln -s "$3" /usr/local/bin/restic
ln -s "$(command -v rswarm)" /usr/local/bin/rswarm
echo 'export HOME=/run/lab/home PWD=/srv/shop' > /run/lab/shell
"#;
/// Runs $1 with the variables and the folder that the last command has left.
const SHELL: &str =
    r#"exec 2>&1; set -a; . /run/lab/shell; cd "$PWD"; trap 'export -p > /run/lab/shell' EXIT; eval "$1""#;
const REGISTRY: &str = "echo '{version: 0.1, storage: {inmemory: {}}, http: {addr: \":5000\"}}' > /srv/registry.yml
    exec docker-registry serve /srv/registry.yml";

/// A command, and the lines that the page shows below it.
#[derive(Debug, PartialEq)]
struct Step {
    host: String,
    command: String,
    output: Vec<String>,
}

#[test]
#[ignore = "starts a cluster for each page: cargo xtask test --long"]
fn the_guides_show_what_their_examples_print() {
    follow_all("guides");
}

#[test]
#[ignore = "starts a cluster for each page: cargo xtask test --long"]
fn the_pages_on_operations_show_what_their_examples_print() {
    follow_all("operations");
}

#[test]
fn each_page_opens_with_a_command_and_its_output() {
    let mut lacking = [openings("guides"), openings("operations")].concat();
    lacking.retain(|(_, opening)| steps(opening).unwrap().iter().all(|step| step.output.is_empty()));
    assert_eq!(lacking.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn ids_times_and_nodes_may_differ_but_counts_and_words_may_not() {
    let shown = "8lz2cx0q7v5d   web   2/2   n1   Running 4 seconds ago";
    assert!(is_printed(shown, "NAME\nabcdefghijkl web 2/2 n2 Running less than a second ago"));
    assert!(!is_printed(shown, "8lz2cx0q7v5d web 1/2 n1 Running 4 seconds ago"));
    assert!(!is_printed(shown, "8lz2cx0q7v5d web 2/2 n1 Failed 4 seconds ago"));
}

/// Returns the name of each page in a folder, and its text before the first section.
fn openings(folder: &str) -> Vec<(String, String)> {
    let mut pages = Vec::new();
    for entry in Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(folder).read_dir().unwrap() {
        let entry = entry.unwrap();
        if let Some(name) = entry.file_name().to_str().unwrap().strip_suffix(".md") {
            let text = std::fs::read_to_string(entry.path()).unwrap();
            pages.push((format!("{folder}/{name}"), text.split("\n## ").next().unwrap().to_owned()));
        }
    }
    pages.sort();
    pages
}

fn follow_all(folder: &str) {
    let mut failures = Vec::new();
    for (name, opening) in openings(folder) {
        let is_wanted = std::env::var("RSWARM_STEP").ok().is_none_or(|only| only == name);
        if is_wanted && let Err(error) = follow(&opening) {
            failures.push(format!("{name}: {error:#}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn follow(opening: &str) -> Result<()> {
    let steps = steps(opening)?;
    let lab = cluster()?;
    push_images(lab.host("n3"), opening)?;
    for step in &steps {
        let host = if step.host == "laptop" { lab.client() } else { lab.find(&step.host)? };
        step.run(host).with_context(|| step.command.clone())?;
    }
    Ok(())
}

/// Reads the blocks of code, also those in comments, which prepare what the page takes for granted.
fn steps(opening: &str) -> Result<Vec<Step>> {
    let (prompt, mut steps) = (Regex::new(r"^(n[1-3]|laptop)?\$ (.*)")?, Vec::<Step>::new());
    for block in opening.split("```").skip(1).step_by(2) {
        let (language, text) = block.split_once('\n').context("a block has no line")?;
        if language != "console" {
            steps.push(Step::saving(text)?);
            continue;
        }
        for line in text.lines() {
            if let Some(found) = prompt.captures(line) {
                let host = found.get(1).map_or("n1", |host| host.as_str()).to_owned();
                steps.push(Step { host, command: found[2].to_owned(), output: Vec::new() });
                continue;
            }
            let last = steps.last_mut().context("a console block starts without a command")?;
            if last.command.ends_with('\\') {
                last.command = format!("{}\n{line}", last.command);
            } else if !line.is_empty() {
                last.output.push(line.to_owned());
            }
        }
    }
    Ok(steps)
}

/// Starts the manager n1, the worker n2, and n3, which is in no cluster.
fn cluster() -> Result<Lab> {
    let lab =
        Lab::builder().hosts(["n1", "n2", "n3"]).daemon_args(["--insecure-registry", "registry.example.com:5000"]);
    let (lab, restic) = (lab.build()?, backup::restic()?.display().to_string());
    let hosts = [lab.host("n1"), lab.host("n2"), lab.host("n3"), lab.client()];
    ssh::serve(&hosts)?;
    for host in hosts {
        let disk = host.data_dir().with_file_name("").display().to_string();
        host.exec(&["sh", "-ec", SET_UP, "sh", &disk, &lab.client().address(), &restic])?.text()?;
    }
    let [n1, n2, n3, client] = hosts;
    client.spawn("registry", &["sh", "-ec", REGISTRY])?;
    [n1, n2, n3].into_iter().try_for_each(start)?;
    must(n1, "init");
    must(n2, &format!("join --token {} {}:2377", must(n1, "join-token -q worker").trim(), n1.address()));
    until("both nodes are ready", OUTPUT_WAIT, || must(n1, "node ls").matches("Ready").count() == 2)?;
    until("the registry answers", OUTPUT_WAIT, || client.curl("http://localhost:5000/v2/").is_ok())?;
    Ok(lab)
}

/// Fills the registry with the images that a page names. The lab's image of a program stands in for all its versions.
fn push_images(host: &Host, opening: &str) -> Result<()> {
    let names = Regex::new(r"\b(busybox|nginx|redis):\d[\w.-]*\w")?;
    let named: BTreeSet<_> = names.captures_iter(opening).map(|found| found.extract()).collect();
    for (name, [program]) in named {
        load(host, program)?;
        let id = must(host, &format!("images -q {program}"));
        let target = format!("registry.example.com:5000/library/{name}");
        must(host, &format!("tag {} {target}", id.trim()));
        must(host, &format!("push {target}"));
    }
    Ok(())
}

impl Step {
    /// Returns the step that saves a file, whose first line is a comment with its name.
    fn saving(text: &str) -> Result<Self> {
        let name = text.lines().next().and_then(|line| line.strip_prefix("# "));
        let name = name.with_context(|| format!("this file does not start with its name:\n{text}"))?;
        let command = format!("mkdir -p $(dirname {name}); cat > {name} <<'END OF FILE'\n{text}END OF FILE");
        Ok(Self { host: "n1".to_owned(), command, output: Vec::new() })
    }

    fn run(&self, host: &Host) -> Result<()> {
        if self.command.starts_with("systemctl ") {
            type_lines(host, &[&self.command]);
            return Ok(());
        }
        let (may_repeat, mut printed) = (Regex::new(LOOKS)?.is_match(&self.command), String::new());
        let mut result = Ok(());
        let waited = until("the output is right", OUTPUT_WAIT, || {
            result = host.exec_within(&["bash", "-c", SHELL, "bash", &self.command], COMMAND_WAIT).and_then(|output| {
                printed.clone_from(&output.stdout);
                self.check(output.is_success(), &printed)
            });
            result.is_ok() || !may_repeat
        });
        eprint!("{}$ {}\n{printed}", self.host, self.command);
        result.and(waited.map(drop))
    }

    fn check(&self, has_succeeded: bool, printed: &str) -> Result<()> {
        let shows_error = self.output.iter().any(|line| line.starts_with("error: ") || line.starts_with("curl: "));
        let must_fail = shows_error || self.command.contains("# exits with 1");
        ensure!(has_succeeded != must_fail, "it has {}:\n{printed}", if must_fail { "succeeded" } else { "failed" });
        for line in &self.output {
            ensure!(is_printed(line, printed), "it does not print {line:?}, but:\n{printed}");
        }
        Ok(())
    }
}

fn is_printed(shown: &str, printed: &str) -> bool {
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let fixed: Vec<String> = Regex::new(VARYING).unwrap().split(&words(shown)).map(regex::escape).collect();
    let pattern = Regex::new(&format!("^{}$", fixed.join(".*"))).unwrap();
    printed.lines().any(|line| pattern.is_match(&words(line)))
}
