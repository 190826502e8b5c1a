//! Finds the systemd units that call Compose or need Docker. A takeover changes what they act on.

use std::path::Path;

use super::plan::Plan;
use super::projects::Project;
use crate::commands::docker_project::is_same_file;
use crate::commands::systemd::{self, systemctl};
use crate::errors::Result;

const PROPERTIES: &str = "--property=Id,ActiveState,ExecStart,WorkingDirectory,Restart,Requires,BindsTo";

/// One unit's part of the output of `systemctl show`.
struct Unit<'a>(&'a str);

impl<'a> Unit<'a> {
    fn values(&self, key: &'static str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.0.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
    }

    fn value(&self, key: &'static str) -> &'a str {
        self.values(key).next().unwrap_or_default()
    }

    /// Returns the words of each command that calls Compose, from that word on.
    fn compose_calls(&self) -> impl Iterator<Item = Vec<&'a str>> + use<'a> {
        let commands = self.values("ExecStart").filter_map(|text| text.split_once("argv[]=")?.1.split(" ; ").next());
        commands.filter_map(|command| {
            let words: Vec<&str> = command.split(' ').collect();
            let is_compose = |word: &&str| *word == "compose" || word.ends_with("docker-compose");
            let at = words.iter().position(is_compose)?;
            words[..=at].iter().any(|word| word.contains("docker")).then(|| words[at..].to_vec())
        })
    }

    fn needs_docker(&self) -> bool {
        let mut needed = self.values("Requires").chain(self.values("BindsTo")).flat_map(str::split_whitespace);
        needed.any(|unit| unit == "docker.service")
    }

    /// Returns whether systemd would run `up` again as soon as a project's containers have stopped.
    fn restarts(&self, is_project: impl Fn(&[&str], &Path) -> bool) -> bool {
        let folder = Path::new(self.value("WorkingDirectory").trim_start_matches(['!', '-']));
        let is_attached = |words: &[&str]| {
            words.contains(&"up") && !words.iter().any(|word| ["-d", "--detach", "--wait"].contains(word))
        };
        self.value("ActiveState") == "active"
            && ["always", "on-success"].contains(&self.value("Restart"))
            && self.compose_calls().any(|words| is_attached(&words) && is_project(&words, folder))
    }
}

/// Returns whether a call of Compose in a folder means this project.
fn means(project: &Project, words: &[&str], folder: &Path) -> bool {
    let values = |flags: [&str; 2]| {
        let parts: Vec<&str> = words.iter().flat_map(|word| word.splitn(2, '=')).collect();
        Vec::from_iter(parts.windows(2).filter(|pair| flags.contains(&pair[0])).map(|pair| pair[1]))
    };
    match (&values(["-p", "--project-name"])[..], &values(["-f", "--file"])[..]) {
        ([name, ..], _) => *name == project.name,
        (_, [file, ..]) => project.files.iter().any(|own| is_same_file(own, &folder.join(file))),
        _ => is_same_file(&project.folder, folder),
    }
}

impl Plan {
    pub(super) async fn check_units(&mut self) -> Result<()> {
        if systemd::is_running() {
            self.judge_units(&systemctl(&["show", "--all", PROPERTIES], &["*.service".into()]).await?);
        }
        Ok(())
    }

    fn judge_units(&mut self, shown: &str) {
        for unit in shown.split("\n\n").map(Unit) {
            let name = unit.value("Id");
            let is_restarted = |project: &&Project| unit.restarts(|words, folder| means(project, words, folder));
            if let Some(project) = self.projects.iter().find(is_restarted) {
                self.problems.push(format!(
                    "unit {name} would start project {} in Docker again; give it Restart=no, and run: systemctl daemon-reload",
                    project.name
                ));
            } else if unit.compose_calls().next().is_some() {
                self.notes.push(format!("Unit {name} calls Docker's Compose. For a project that moves, disable it, or run: rswarm compose link"));
            }
            if unit.needs_docker() {
                self.notes.push(format!("Unit {name} requires docker.service, and does not start without it."));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(command: &str, folder: &str, restart: &str) -> (usize, usize) {
        let project = Project {
            name: "shop".into(),
            folder: "/usr".into(),
            files: vec!["/usr/bin".into()],
            ..Project::default()
        };
        let mut plan = Plan { projects: vec![project], ..Plan::default() };
        plan.judge_units(&format!(
            "Id=other.service\n\nRestart={restart}\nExecStart={{ path=/bin/x ; argv[]={command} ; ignore_errors=no }}\n\
             WorkingDirectory={folder}\nId=shop.service\nActiveState=active\n"
        ));
        (plan.problems.len(), plan.notes.len())
    }

    #[test]
    fn only_an_attached_up_that_systemd_restarts_blocks_its_project() {
        assert_eq!(judged("/usr/bin/docker compose up", "/usr", "always"), (1, 0));
        assert_eq!(judged("/usr/bin/docker-compose -f bin up", "/usr", "always"), (1, 0));
        assert_eq!(judged("docker compose --project-name=shop up", "", "always"), (1, 0));
        assert_eq!(judged("docker compose -p blog up", "/usr", "always"), (0, 1));
        assert_eq!(judged("docker compose up -d", "/usr", "always"), (0, 1));
        assert_eq!(judged("docker compose up", "/usr", "no"), (0, 1));
        assert_eq!(judged("rswarm compose up", "/usr", "always"), (0, 0));
    }
}
