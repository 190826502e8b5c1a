//! Waits until the cluster is at rest, and judges which tasks run.

use std::collections::BTreeSet;

use super::run_state::Stopped;
use super::{LOOK, LOOKS_MAX, LOOKS_WITH_PROBLEM, Player, Verdict, fault};
use crate::invariants::Violation;
use crate::sequences::{Command, Typed, Writer};

/// Commands that only show a problem, so they are no advice for a service that is stuck.
const LOOKING: [&str; 8] = ["ps", "ls", "logs", "inspect", "history", "backups", "status", "doctor"];

/// Returns whether a text contains a command that changes something.
fn has_command(text: &str) -> bool {
    const STARTS: [&str; 7] = ["service", "stack", "node", "volume", "backup-target", "up", "down"];
    text.split("rswarm ").skip(1).any(|rest| {
        let words: Vec<&str> = rest.split([' ', ',', ';', '\n', '`']).take(2).collect();
        STARTS.contains(&words[0]) && !words.iter().any(|word| LOOKING.contains(word))
    })
}

/// Returns the service in a line of `status` such as `shop_db 0/1: …`, if it has data and lacks tasks.
fn short_service(problem: &str) -> Option<&str> {
    let mut words = problem.split([' ', ':']);
    let (service, (running, desired)) = (words.next()?, words.next()?.split_once('/')?);
    let is_short = running.parse::<u64>().ok()? < desired.parse().ok()?;
    (is_short && !service.ends_with("_web")).then_some(service)
}

impl Player<'_> {
    /// Waits until the same tasks keep running, and they are the right ones or `status` reports a problem.
    pub(super) async fn rest(&mut self) -> Verdict {
        self.settle(false).await
    }

    /// Like [`Self::rest`], when all nodes are back. Now every service must run, or have advice.
    pub(super) async fn last_rest(&mut self) -> Verdict {
        self.settle(true).await
    }

    async fn settle(&mut self, is_last: bool) -> Verdict {
        let (mut last, mut unchanged, mut answered) = (BTreeSet::new(), 0, BTreeSet::new());
        let mut verdict = Ok(());
        for look in 1..=LOOKS_MAX {
            let running = self.look().await;
            unchanged = if running == last { unchanged + 1 } else { 0 };
            let mut problems = self.stage.problems().await;
            // Every restore leaves a kept copy. Its report must not excuse missing tasks for the rest of the script.
            problems.retain(|problem| !problem.contains("has the kept copy"));
            (self.user.is_calm, self.user.has_waited) = (problems.is_empty(), true);
            self.judge_incidents().await?;
            if unchanged >= LOOKS_WITH_PROBLEM && self.answer_waiting_tasks(&problems, &mut answered).await? {
                unchanged = 0;
            }
            verdict = if unchanged >= if problems.is_empty() { 1 } else { LOOKS_WITH_PROBLEM } {
                self.judge_rest(&running, &problems, is_last).await
            } else {
                fault("no rest", "tasks keep changing", "the same tasks keep running")
            };
            if verdict.is_ok() {
                let tasks = running.iter().filter(|task| task.service != "web");
                let tasks: Vec<String> = tasks.map(|task| format!("{} on {}", task.service, task.host)).collect();
                self.note(format!("sleep {} # running: {}", look as u64 * LOOK.as_secs(), tasks.join(", ")));
                problems.iter().for_each(|problem| self.note(format!("#   status: {problem}")));
                if !problems.iter().any(|problem| short_service(problem).is_some()) {
                    self.user.is_unsettled = false;
                    self.expire_permits(&running);
                    self.note_save_point();
                }
                break;
            }
            last = running;
        }
        verdict
    }

    /// Returns the tasks that run.
    async fn look(&self) -> BTreeSet<Writer> {
        if self.user.file.sleeps {
            // A web server that does not wake up is missing below.
            let _ = self.stage.run(&Command::Visit.into()).await;
        }
        let moment = self.rows().now();
        self.stage.sleep(LOOK).await;
        self.rows().since(moment)
    }

    /// Types the `--accept-data` that waiting tasks ask for, once for each question. Returns whether there was one.
    async fn answer_waiting_tasks(
        &mut self,
        problems: &[String],
        answered: &mut BTreeSet<(String, String)>,
    ) -> Result<bool, Violation> {
        let before = answered.len();
        for problem in problems {
            let Some(service) = short_service(problem) else { continue };
            let mut accepted = self.questions_in(&format!("{problem}\n{}", self.stage.explain(service).await))?;
            accepted.retain(|path| self.step.accepts && answered.insert((service.to_owned(), path.clone())));
            if accepted.is_empty() {
                continue;
            }
            self.note(format!("#   status: {problem}"));
            if let Err(refusal) = self.enter(&Typed { accepted, ..Command::Accept(service.into()).into() }).await
                && !has_command(&refusal)
            {
                fault("useless advice", &refusal, "the flag that a waiting task advises is accepted")?;
            }
        }
        Ok(answered.len() > before)
    }

    async fn judge_rest(&self, running: &BTreeSet<Writer>, problems: &[String], is_last: bool) -> Verdict {
        self.judge_stopped(running)?;
        self.judge_tasks(running, problems)?;
        self.judge_findings(running).await?;
        // The next deploy may repair a service that is stuck, so this cannot wait for the end.
        if is_last || !self.user.may_be_stuck { self.judge_stuck(problems).await } else { Ok(()) }
    }

    async fn judge_stuck(&self, problems: &[String]) -> Verdict {
        let mut short = problems.iter().filter_map(|problem| short_service(problem));
        let is_database_stuck = short.any(|service| service.ends_with("_db") || service.ends_with("_postgres"));
        for problem in problems {
            let Some(service) = short_service(problem) else { continue };
            // A sidecar waits for its database, which the user may also have scaled to 0.
            let may_lack_database = self.user.asked.as_ref().is_none_or(|asked| asked.replicas == Some(0));
            if service.ends_with("_sharer") && (is_database_stuck || may_lack_database) {
                continue;
            }
            let mut told = format!("{problem}\n  explained: {}", self.stage.explain(service).await.trim());
            if !self.questions_in(&told)?.is_empty() {
                if !self.step.accepts {
                    continue;
                }
                return fault("useless advice", &told, "the task starts after --accept-data");
            }
            if !self.user.may_be_stuck {
                return fault("stuck", &told, "the service runs, because its data and all nodes are there");
            }
            for finding in self.stage.findings().await {
                if finding.problem.contains(service) || finding.code == "volume-unavailable" {
                    told += &format!("\n  {}: {}", finding.code, finding.advice);
                }
            }
            if !has_command(&told) {
                return fault("stuck without advice", &told, "an rswarm command that lets the service run");
            }
        }
        Ok(())
    }

    fn judge_tasks(&self, running: &BTreeSet<Writer>, problems: &[String]) -> Verdict {
        let user = &self.user;
        let of = |service: &str| running.iter().filter(|task| task.service == service).collect::<Vec<_>>();
        let web = of("web");
        if web.iter().filter(|task| !user.promoted.contains(&task.version)).count() > 1 {
            return fault("unpromoted version", &format!("{web:?}"), "at most one canary");
        }
        let Some(asked) = &user.asked else { return Ok(()) };
        for (service, (count, version)) in asked.services() {
            let tasks = of(service);
            if (tasks.len() as u64) < count && problems.is_empty() && user.stopped == Stopped::None {
                let happened = format!("{service} has {} of {count} tasks", tasks.len());
                return fault("missing task", &happened, "all tasks, or a problem in status");
            }
            let is_right = |task: &Writer| task.version == version && task.has_data_of(asked);
            let right = tasks.iter().filter(|task| is_right(task)).count();
            // A stopped service has no task, and so no canary. The check above finds other missing tasks.
            let has_canary = service == "web" && user.on_trial == Some(version) && !tasks.is_empty();
            let needed = if has_canary { 1 } else { tasks.len() };
            // After the automatic rollback of a broken version, the next change ends its report.
            if right < needed && problems.is_empty() && !(service == "web" && asked.is_broken) {
                let expected = format!("{service} with version {version} and {{{}}}", asked.summary());
                return fault("wrong version", &format!("{tasks:?}"), &expected);
            }
        }
        // A report about a rollback does not say that an old secret is back.
        let is_told = problems.iter().any(|problem| !problem.contains("rolled back"));
        match user.secret {
            Some(secret) if !is_told && web.iter().any(|task| task.secret != secret) => {
                fault("old secret", &format!("{web:?}"), &format!("secret {secret}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_changes_something_is_advice() {
        assert!(has_command("see rswarm node ls, and then: rswarm down, rswarm up --here"));
        assert!(!has_command("rswarm waits for the node; find out why: rswarm service ps --explain shop_db"));
    }
}
