//! `cargo xtask accept-stacks`: deploys stack files and compares the stored objects with those of Docker.
//!
//! The folder of a stack contains `stack.yml`, `vars.env` with a value for every variable, and `reference.json`. The
//! latter contains the requests of Docker's client and the resulting objects in a Docker swarm. No container runs: only
//! the stored objects matter, so the only node is drained.

mod meaning;

use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use serde_json::Value;

use crate::rights::Rights;
use crate::{Result, lab, sh};
use meaning::{Names, difference, items, network_meaning, service_meaning};

const LAB: &str = "stacks";
/// Folder with the project's own stacks.
const OWN: &str = "cluster-tests/stacks";
/// Names a folder with stacks that other projects have published. They are not part of this repository.
const VARIABLE: &str = "RSWARM_STACKS";
/// Docker's client, connected to the daemon in the lab.
const DOCKER: [&str; 3] = ["docker", "--host", "unix:///run/rswarm/docker.sock"];
/// Placeholder for the path of the stack's folder in `reference.json`.
const FOLDER_MARK: &str = "@STACK_DIR@";

/// Client that deploys the stacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    Rswarm,
    /// Docker's original client. It uses the daemon's Docker API.
    Docker,
}

/// Result for one stack file.
enum Outcome {
    /// The stored objects are the same as Docker's. A second deployment changes nothing, and the removal deletes
    /// everything.
    Good,
    /// rswarm refuses the stack because of unsupported keys. Each message contains the file, line and column.
    Named(Vec<String>),
    /// Docker refuses the stack too.
    Faulty(String),
    Wrong(Vec<String>),
}

struct Said {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Said {
    fn good(self, what: &str) -> Result<String> {
        match self.code {
            0 => Ok(self.stdout),
            code => Err(format!("{what} ended with {code}: {}", self.stderr.trim()).into()),
        }
    }
}

/// Runs a command on the host of the lab, with these environment variables.
fn on_host(variables: &[String], command: &[&str]) -> Result<Said> {
    let mut line = lab::program()?;
    line.args(["--name", LAB, "exec", "n1", "env"]).args(variables).args(command);
    let out = line.stdin(Stdio::null()).output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(Said { code: out.status.code().unwrap_or(-1), stdout: text(&out.stdout), stderr: text(&out.stderr) })
}

fn rswarm(args: &[&str]) -> Result<Said> {
    on_host(&[], &[&["rswarm"], args].concat())
}

/// Tries the project's own stacks and those in `published`, and prints the results. Fails if one is wrong.
///
/// The default for `published` is the folder in `RSWARM_STACKS`.
pub fn run(published: Option<&str>, client: Client) -> Result<ExitCode> {
    let from_variable = std::env::var_os(VARIABLE).filter(|folder| !folder.is_empty());
    let published = published.map(PathBuf::from).or(from_variable.map(PathBuf::from));
    let published = published.as_deref().map(absolute).transpose()?;
    let mut stacks = stacks_in(&absolute(&sh::root().join(OWN))?)?;
    match &published {
        Some(folder) => stacks.extend(stacks_in(folder)?),
        None => println!("deploying the stacks in {OWN}; {VARIABLE} can name a folder with more"),
    }
    Rights::Hosts.require("accept-stacks")?;
    if let Some(folder) = &published
        && client == Client::Rswarm
    {
        let test = ["test", "--package", "rswarm-domains", "--lib", "--", "--ignored", "published_stack_files"];
        sh::run(sh::command("cargo", &test).env(VARIABLE, folder))?;
    }

    if matches!(client, Client::Docker) {
        crate::docker::unpack()?;
    }
    let mut up = lab::prepare()?;
    // Remove the lab of a previous run that was interrupted.
    let _ = lab::program()?.args(["--name", LAB, "down"]).stdout(Stdio::null()).stderr(Stdio::null()).status();
    sh::run(up.args(["--name", LAB, "up", "--hosts", "n1"]))?;
    let tried = try_all(&stacks, client);
    sh::run(lab::program()?.args(["--name", LAB, "down"]))?;
    tried
}

fn absolute(folder: &Path) -> Result<PathBuf> {
    folder.canonicalize().map_err(|error| format!("cannot read {}: {error}", folder.display()).into())
}

/// Returns the folders of the stacks in `folder`, sorted by name.
///
/// # Errors
/// Returns an error if there is no stack, or if a stack lacks a file. Leaving it out would look like a success.
fn stacks_in(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut stacks = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(|error| format!("cannot read {}: {error}", folder.display()))? {
        let path = entry?.path();
        if !path.join("stack.yml").is_file() {
            continue;
        }
        if let Some(name) = ["vars.env", "reference.json"].iter().find(|name| !path.join(name).is_file()) {
            return Err(format!("the stack in {} has no {name}", path.display()).into());
        }
        stacks.push(path);
    }
    if stacks.is_empty() {
        return Err(format!("no stacks in {}: expected folders with a stack.yml", folder.display()).into());
    }
    stacks.sort();
    Ok(stacks)
}

fn try_all(stacks: &[PathBuf], client: Client) -> Result<ExitCode> {
    rswarm(&["init"])?.good("init")?;
    rswarm(&["node", "update", "--availability", "drain", "self"])?.good("node update")?;
    let mut counts = [0; 4];
    for path in stacks {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let outcome = try_one(path, &name, client).unwrap_or_else(|error| Outcome::Wrong(vec![error.to_string()]));
        let is_own = path.parent().is_some_and(|folder| folder.ends_with(OWN));
        let (place, word, lines) = match outcome {
            Outcome::Good => (0, "good", Vec::new()),
            // The project's own stacks use only supported keys.
            Outcome::Named(keys) if is_own => (3, "WRONG", keys),
            Outcome::Named(keys) => (1, "names the key", keys),
            Outcome::Faulty(why) => (2, "faulty under Docker too", vec![why]),
            Outcome::Wrong(lines) => (3, "WRONG", lines),
        };
        counts[place] += 1;
        println!("{name}: {word}");
        lines.iter().for_each(|line| println!("    {}", line.replace(&format!("{}/", path.display()), "")));
    }
    let [good, named, faulty, wrong] = counts;
    println!("{good} deployed as by Docker, {named} refused for an unsupported key, {faulty} invalid, {wrong} wrong");
    Ok(if wrong == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn try_one(path: &Path, name: &str, client: Client) -> Result<Outcome> {
    let reference = std::fs::read_to_string(path.join("reference.json"))?;
    let reference = serde_json::from_str(&reference.replace(FOLDER_MARK, &path.display().to_string()))?;
    let digits: String = name.chars().take_while(char::is_ascii_digit).collect();
    let stack = format!("s{digits}");
    let others = Others::make(&reference, &stack)?;
    let outcome = deploy_and_remove(path, &stack, &reference, client);
    others.remove()?;
    outcome
}

fn deploy_and_remove(path: &Path, stack: &str, reference: &Value, client: Client) -> Result<Outcome> {
    let variables: Vec<String> = std::fs::read_to_string(path.join("vars.env"))?
        .lines()
        .filter(|line| line.contains('=') && !line.starts_with('#'))
        .map(str::to_owned)
        .collect();
    let file = path.join("stack.yml").display().to_string();
    let wanted = ["--resolve-image", "never", "--compose-file", &file, stack];
    let ours = |verb: &str, more: &[&str]| {
        on_host(&variables, &[&["rswarm", "stack", verb, "--no-build"], more, &wanted].concat())
    };
    let deploy = || match client {
        Client::Rswarm => ours("deploy", &["--detach"]),
        Client::Docker => on_host(&variables, &[&DOCKER[..], &["stack", "deploy"], &wanted].concat()),
    };
    let mut first = deploy()?;
    if first.code != 0 && client == Client::Docker {
        // Docker's client does not print the position in the file, so get the message from rswarm's client.
        first = ours("deploy", &["--detach"])?;
    }
    if first.code != 0 {
        let errors: Vec<String> =
            first.stderr.lines().filter(|line| line.starts_with("error: ")).map(str::to_owned).collect();
        return Ok(match items(&reference["golden"]["services"]).is_empty() {
            true => Outcome::Faulty(errors.join("; ")),
            false if !errors.is_empty() && errors.iter().all(|error| has_place(error, &file)) => Outcome::Named(errors),
            false => Outcome::Wrong(vec![format!("deploy ended with {}: {}", first.code, first.stderr.trim())]),
        });
    }
    let mut wrong = compare(stack, reference)?;
    let before = revisions(stack)?;
    let diff = ours("diff", &[])?;
    // Docker's client reads the file slightly differently, so a difference is expected.
    if client == Client::Rswarm && diff.code != 0 {
        wrong.push(format!("`stack diff` after the deploy ended with {}: {}{}", diff.code, diff.stdout, diff.stderr));
    }
    deploy()?.good("the second deploy")?;
    if revisions(stack)? != before {
        wrong.push("a second deploy changes services".into());
    }
    match client {
        Client::Rswarm => rswarm(&["stack", "rm", "--detach=false", stack])?,
        Client::Docker => on_host(&[], &[&DOCKER[..], &["stack", "rm", stack]].concat())?,
    }
    .good("stack rm")?;
    wrong.extend(left_over(stack)?);
    Ok(if wrong.is_empty() { Outcome::Good } else { Outcome::Wrong(wrong) })
}

/// Returns whether an error starts with `FILE:LINE:COLUMN: `.
fn has_place(error: &str, file: &str) -> bool {
    let place = error.strip_prefix("error: ").and_then(|text| text.strip_prefix(file)?.strip_prefix(':'));
    let mut parts = place.unwrap_or_default().splitn(3, ':');
    let mut is_number = || parts.next().is_some_and(|part| part.parse::<u32>().is_ok());
    is_number() && is_number()
}

/// Objects that a stack needs but does not create: networks, secrets and configs that are external in its file.
struct Others(Vec<(&'static str, String)>);

impl Others {
    fn make(reference: &Value, stack: &str) -> Result<Self> {
        let mut made = Vec::new();
        let requests = items(&reference["requests"]).iter();
        let asked = requests.filter(|request| request["method"].as_str() == Some("GET"));
        for path in asked.filter_map(|request| request["path"].as_str()) {
            if let Some((_, name)) = path.split_once("/networks/") {
                made.push(("network", name.to_owned()));
            }
            for (kind, part) in [("secret", "/secrets?filters="), ("config", "/configs?filters=")] {
                let Some((_, filters)) = path.split_once(part) else { continue };
                if let Value::Object(names) = &serde_json::from_str::<Value>(filters)?["name"] {
                    made.extend(names.keys().map(|name| (kind, name.clone())));
                }
            }
        }
        made.retain(|(_, name)| !name.starts_with(&format!("{stack}_")));
        made.sort();
        made.dedup();
        for (kind, name) in &made {
            match *kind {
                "network" => rswarm(&["network", "create", "--driver", "overlay", "--attachable", name])?,
                _ => rswarm(&[kind, "create", name, "/etc/hostname"])?,
            }
            .good("what the stack needs")?;
        }
        Ok(Self(made))
    }

    fn remove(&self) -> Result<()> {
        self.0.iter().try_for_each(|(kind, name)| rswarm(&[kind, "rm", name])?.good("rm").map(drop))
    }
}

fn services(stack: &str) -> Result<Vec<Value>> {
    let ids = rswarm(&["stack", "services", "--quiet", stack])?.good("stack services")?;
    let ids: Vec<&str> = ids.split_whitespace().collect();
    let text = rswarm(&[&["service", "inspect"], ids.as_slice()].concat())?.good("service inspect")?;
    Ok(serde_json::from_str(&text)?)
}

fn networks() -> Result<Vec<Value>> {
    let ids = rswarm(&["network", "ls", "--quiet", "--no-trunc", "--filter", "driver=overlay"])?.good("network ls")?;
    let ids: Vec<&str> = ids.split_whitespace().collect();
    let text = rswarm(&[&["network", "inspect"], ids.as_slice()].concat())?.good("network inspect")?;
    Ok(serde_json::from_str(&text)?)
}

/// Returns the revision of each service. The version is not suitable, because Docker's clients cause a new version even
/// if nothing changes.
fn revisions(stack: &str) -> Result<Vec<(String, Value)>> {
    let of = |service: &Value| (service["ID"].as_str().unwrap_or_default().to_owned(), service["Revision"].clone());
    let mut all: Vec<_> = services(stack)?.iter().map(of).collect();
    all.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(all)
}

/// Returns the differences in meaning between the objects stored here and in Docker.
fn compare(stack: &str, reference: &Value) -> Result<Vec<String>> {
    let mut wrong = Vec::new();
    let (ours, our_networks) = (services(stack)?, networks()?);
    let golden = &reference["golden"];
    let requests = items(&reference["requests"]);
    let is_made = |request: &&Value| request["path"].as_str().is_some_and(|path| path.ends_with("/networks/create"));
    let asked: Vec<&Value> = requests.iter().filter(is_made).map(|request| &request["body"]).collect();
    let made: Vec<&str> = asked.iter().filter_map(|wanted| wanted["Name"].as_str()).collect();
    let our_names = Names::of(&our_networks, &made);
    let golden_names = Names::of(items(&golden["networks"]), &made);
    let name_of = |service: &Value| service["Spec"]["Name"].as_str().unwrap_or_default().to_owned();
    for wanted in items(&golden["services"]) {
        let name = name_of(wanted);
        match ours.iter().find(|service| name_of(service) == name) {
            Some(found) => {
                let found = service_meaning(&found["Spec"], &our_names);
                let wanted = service_meaning(&wanted["Spec"], &golden_names);
                wrong.extend(difference(&found, &wanted).into_iter().map(|line| format!("service {name}: {line}")));
            }
            None => wrong.push(format!("there is no service {name}")),
        }
    }
    if ours.len() != items(&golden["services"]).len() {
        wrong.push(format!("there are {} services", ours.len()));
    }
    for wanted in asked {
        let name = wanted["Name"].as_str().unwrap_or_default();
        match our_networks.iter().find(|network| network["Name"].as_str() == Some(name)) {
            Some(found) => {
                let lines = difference(&network_meaning(found, wanted), &network_meaning(wanted, wanted));
                wrong.extend(lines.into_iter().map(|line| format!("network {name}: {line}")));
            }
            None => wrong.push(format!("there is no network {name}")),
        }
    }
    Ok(wrong)
}

/// Returns the objects that still exist after the removal of a stack.
fn left_over(stack: &str) -> Result<Vec<String>> {
    let filter = format!("label=com.docker.stack.namespace={stack}");
    let mut left = Vec::new();
    for kind in ["service", "network", "secret", "config"] {
        let names = rswarm(&[kind, "ls", "--quiet", "--filter", &filter])?.good("ls")?;
        left.extend(names.split_whitespace().map(|id| format!("{kind} {id} still exists after the removal")));
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_own_stack_has_a_reference_with_services() {
        for stack in stacks_in(&sh::root().join(OWN)).unwrap() {
            let reference: Value =
                serde_json::from_str(&std::fs::read_to_string(stack.join("reference.json")).unwrap()).unwrap();
            assert!(!items(&reference["golden"]["services"]).is_empty(), "{}", stack.display());
        }
    }

    #[test]
    fn a_missing_or_empty_folder_is_an_error_and_not_a_skip() {
        let error = |folder: &str| run(sh::root().join(folder).to_str(), Client::Rswarm).unwrap_err().to_string();
        assert!(error("no-such-folder").starts_with("cannot read "));
        assert!(error("xtask/src").starts_with("no stacks in "));
    }

    #[test]
    fn only_an_error_with_line_and_column_names_a_key() {
        assert!(has_place("error: /x/stack.yml:12:5: services.web.secrets is not supported", "/x/stack.yml"));
        for error in ["error: /x/stack.yml: no such file", "error: /x/other.yml:1:2: no", "error: no leader"] {
            assert!(!has_place(error, "/x/stack.yml"), "{error}");
        }
    }
}
