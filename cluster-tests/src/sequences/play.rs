//! Plays a script, and holds what happens against what the user has asked for and was told.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use super::rows::Incident;
use super::{Action, Command, File, Protection, Rows, STACK, Script, Stage, Step, Writer};
use crate::invariants::Violation;

const VOLUMES: [&str; 2] = ["shop_data", "shop_extra"];
/// Time in which every running task reports.
const LOOK: Duration = Duration::from_secs(2);
/// Number of looks after which the cluster must be at rest.
const LOOKS_MAX: usize = 45;
/// Number of looks without a change after which a reported problem counts as lasting.
const LOOKS_WITH_PROBLEM: usize = 4;
/// Time for which a host stays off. Only automatic failover needs the longer one.
const OFF: [Duration; 2] = [Duration::from_secs(8), Duration::from_secs(45)];

/// The result of a script.
#[derive(Clone, Debug, Default)]
pub struct Played {
    /// The commands for a shell, with their output as comments.
    pub transcript: Vec<String>,
    pub accepted: u64,
    pub rows: u64,
    /// Number of steps that have begun.
    pub steps: usize,
    pub violation: Option<Violation>,
}

/// The facts that the user has from commands and their output.
#[derive(Default)]
struct User {
    file: File,
    /// The file whose services should run. `None` = nothing, or unknown after a rollback.
    asked: Option<File>,
    has_stack: bool,
    has_stopped_web: bool,
    /// The user has waited since the stack was created. Until then, it may have no running task to compare canaries with.
    has_waited: bool,
    /// A rollback may have returned to 0 replicas. A service without tasks is updated without canaries.
    may_lack_web: bool,
    /// `None` = unknown after a rollback.
    secret: Option<u64>,
    /// Versions of the web server that may have all traffic.
    promoted: BTreeSet<u64>,
    /// The version whose canaries may be running.
    on_trial: Option<u64>,
    /// Volumes of which the user was told that tasks get different ones.
    split: BTreeSet<String>,
    /// Volumes that a restore or failover may set back once, each with the rows that must survive.
    set_back: Vec<(String, BTreeSet<u64>)>,
    /// The rows in the last backup.
    backup: Option<BTreeSet<u64>>,
    knows_of_second_writer: bool,
    has_lost_a_machine: bool,
    /// A command may have left a task without a usable node, so a reported problem excuses its absence.
    may_be_stuck: bool,
    /// The latest `status` ran after the last command, and reported no problem.
    is_calm: bool,
    nodes: Vec<String>,
    spare: Option<String>,
    drained: Vec<String>,
}

struct Player<'a> {
    stage: &'a dyn Stage,
    user: User,
    played: Played,
}

type Verdict = Result<(), Violation>;

/// Plays a script until its end or its first violation.
pub async fn play(stage: &dyn Stage, script: &Script) -> Played {
    let mut nodes = stage.hosts();
    let user = User { spare: nodes.pop(), nodes, ..User::default() };
    let mut player = Player { stage, user, played: Played::default() };
    let violation = player.all(script).await.err();
    let rows = player.rows().now();
    Played { violation, rows, ..player.played }
}

impl Player<'_> {
    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.stage.rows().lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn all(&mut self, script: &Script) -> Verdict {
        for step in &script.steps {
            self.played.steps += 1;
            self.step(*step).await?;
            if step.waits {
                self.rest(false).await?;
            }
            self.judge_incidents().await?;
        }
        self.step(Step { action: Action::Activate, is_deployer: false, waits: true }).await?;
        self.rest(!self.user.may_be_stuck).await?;
        self.run(Command::RemoveStack, false).await;
        for _ in 0..LOOKS_MAX {
            if self.stage.leftovers().await.is_empty() {
                return self.judge_incidents().await;
            }
            self.stage.sleep(LOOK).await;
        }
        Err(Violation::new("leftovers", self.stage.leftovers().await.join(", ")))
    }

    /// Types a command, and reads its warnings. Returns its output if it has succeeded.
    async fn run(&mut self, command: Command, is_deployer: bool) -> Option<String> {
        self.played.transcript.push(command.line(is_deployer));
        let answer = self.stage.run(&command, is_deployer).await;
        let (Ok(text) | Err(text)) = &answer;
        self.played.transcript.extend(text.lines().map(|line| format!("#   {line}")));
        let text = answer.ok()?;
        self.played.accepted += 1;
        self.user.is_calm = false;
        for line in text.lines() {
            let named = VOLUMES.into_iter().filter(|volume| line.contains(volume));
            self.user.split.extend(named.filter(|_| line.contains("empty")).map(str::to_owned));
            self.user.knows_of_second_writer |= line.contains(VOLUMES[0]) && line.contains("same files");
        }
        Some(text)
    }

    async fn step(&mut self, Step { action, is_deployer, .. }: Step) -> Verdict {
        let host = self.rows().database_host().filter(|host| self.user.nodes.contains(host));
        let (number, mut file) = (self.played.steps as u64, self.user.file.clone());
        match action {
            Action::Deploy => {}
            Action::Up => file.is_compose = true,
            Action::UpdateDatabase | Action::Edit | Action::Follow | Action::Sync => file.database_version = number,
            Action::UpdateWeb | Action::BreakWeb => {
                (file.web_version, file.is_broken) = (number, action == Action::BreakWeb)
            }
            Action::Rename => file.is_renamed ^= true,
            Action::Share => file.has_sharer ^= true,
            Action::AddVolume => file.has_second_volume ^= true,
            Action::AddFolder => file.has_folder ^= true,
            Action::Protect(protection) => file.protection = protection,
            Action::Pin => file.pinned_to = host.filter(|_| file.pinned_to.is_none()),
            Action::Autoscale => file.autoscales ^= true,
            Action::Sleep => file.sleeps ^= true,
            Action::Canary => (file.has_canary, file.web_version) = (!file.has_canary, number),
            Action::Redeploy => self.remove_stack(is_deployer).await,
            _ => return self.operate(action, is_deployer, host).await,
        }
        let command = match action {
            Action::Edit => Command::Edit,
            Action::Follow => Command::Follow,
            Action::Sync => Command::Sync,
            _ => Command::Deploy,
        };
        // After a sync that a deployer may not start, a new leader would still find its commit.
        if self.run(command(file.clone()), is_deployer && action != Action::Sync).await.is_none() {
            return Ok(());
        }
        let user = &mut self.user;
        if file.has_canary && user.has_stack && !file.sleeps {
            user.on_trial = Some(file.web_version);
            user.promoted.extend(user.on_trial.filter(|_| user.may_lack_web || !user.has_waited));
        } else {
            user.on_trial = None;
            user.promoted.insert(file.web_version);
        }
        if !std::mem::replace(&mut user.has_stack, true) {
            (user.secret, user.has_waited) = (Some(0), false);
        }
        // If a volume is split, the pin may name another node than its owner.
        user.may_be_stuck |= (is_deployer || user.split.contains(VOLUMES[0])) && file.pinned_to.is_some();
        (user.asked, user.file) = (Some(file.clone()), file);
        if action == Action::Sleep && self.user.file.sleeps {
            self.wait(OFF[1]).await;
        }
        Ok(())
    }

    async fn remove_stack(&mut self, is_deployer: bool) {
        // `status` reports nothing about a stack that is gone, so the user reads it first.
        if self.user.has_lost_a_machine {
            self.wait(OFF[0]).await;
            let problems = self.stage.problems().await.join(" ");
            self.user.split.extend(VOLUMES.into_iter().filter(|volume| problems.contains(volume)).map(str::to_owned));
        }
        let command = if self.user.file.is_compose { Command::Down } else { Command::RemoveStack };
        if self.run(command, is_deployer).await.is_some() {
            (self.user.asked, self.user.has_stack) = (None, false);
        }
    }

    /// Carries out an action that leaves the file alone. `host` has the database.
    async fn operate(&mut self, action: Action, is_deployer: bool, host: Option<String>) -> Verdict {
        match (action, host) {
            (Action::RemoveStack, _) => self.remove_stack(is_deployer).await,
            (Action::Unfollow, _) => drop(self.run(Command::Unfollow, is_deployer).await),
            (Action::Scale(count), _) => {
                let command = Command::Scale(format!("{STACK}_{}", self.user.file.database()), count);
                if self.run(command, is_deployer).await.is_some() {
                    self.user.asked.iter_mut().for_each(|asked| asked.replicas = Some(count));
                }
            }
            (Action::RestartWeb, _) => {
                // Scaling to 0 rolls back canaries that wait, so the file no longer says which version runs.
                (self.user.asked, self.user.has_stopped_web) = (None, true);
                for count in [0, 2] {
                    self.run(Command::Scale(format!("{STACK}_web"), count), is_deployer).await;
                    self.wait(OFF[0]).await;
                }
            }
            (Action::Promote, _) => {
                if self.run(Command::Promote, is_deployer).await.is_some() {
                    self.user.promoted.extend(self.user.on_trial.take());
                }
            }
            (Action::RollBackWeb | Action::RollBackStack, _) => {
                let command = if action == Action::RollBackWeb { Command::RollBackWeb } else { Command::RollBackStack };
                if self.run(command, is_deployer).await.is_some() {
                    (self.user.asked, self.user.secret) = (None, None);
                    self.user.may_lack_web = self.user.has_stopped_web;
                }
            }
            (Action::Rotate, _) => {
                let secret = self.played.steps as u64;
                // Like every update, a rotation ends the report of an earlier rollback.
                if self.stage.problems().await.iter().any(|problem| problem.contains("rolled back")) {
                    self.user.asked = None;
                }
                if self.run(Command::Rotate(secret), is_deployer).await.is_some() {
                    self.user.secret = Some(secret);
                }
            }
            (Action::Join, _) => {
                if let Some(spare) = self.user.spare.take() {
                    self.run(Command::Join(spare.clone()), false).await;
                    self.user.nodes.push(spare);
                }
            }
            (Action::Activate, _) => {
                for host in std::mem::take(&mut self.user.drained) {
                    self.run(Command::Activate(host), false).await;
                }
            }
            (Action::BackUp, _) => {
                let rows = self.rows().owed(VOLUMES[0]);
                if self.run(Command::BackUp, false).await.is_some() {
                    self.user.backup = Some(rows);
                }
            }
            (Action::Restore, _) => {
                let is_owed =
                    self.user.is_calm && self.user.has_stack && self.user.file.protection == Protection::Backup;
                match (self.run(Command::Restore, false).await, self.user.backup.clone()) {
                    (Some(said), rows) => self.allow_setback(&said, rows.unwrap_or_default()),
                    (None, Some(_)) if is_owed => return Err(Violation::new("no restore", "a backup was refused")),
                    (None, _) => {}
                }
            }
            (_, Some(host)) => return self.disturb(action, host).await,
            (_, None) => {}
        }
        Ok(())
    }

    /// Carries out an action on the database's host.
    async fn disturb(&mut self, action: Action, host: String) -> Verdict {
        // rswarm cannot move a host's folder, and the manual says so.
        self.user.split.insert("folder".into());
        self.user.may_be_stuck |= ![Action::Reboot, Action::CutPower].contains(&action);
        match action {
            Action::Drain => {
                self.run(Command::Drain(host.clone()), false).await;
                self.user.drained.push(host);
            }
            Action::FormSite => drop(self.run(Command::FormSite(host), false).await),
            Action::Move => {
                if let Some(other) = self.user.nodes.iter().rfind(|other| **other != host).cloned() {
                    self.run(Command::Move(other), false).await;
                }
            }
            Action::RemoveNode if host.starts_with('m') => {}
            _ => {
                self.user.has_lost_a_machine |= action != Action::Reboot;
                let off = if action == Action::Reboot { Command::ShutDown } else { Command::PowerOff };
                self.run(off(host.clone()), false).await;
                self.wait(OFF[usize::from(self.user.file.protection == Protection::Failover)]).await;
                if action == Action::FailOver
                    && let Some(said) = self.run(Command::FailOver, false).await
                {
                    self.allow_setback(&said, BTreeSet::new());
                }
                self.judge_incidents().await?;
                if action == Action::RemoveNode {
                    self.user.nodes.retain(|other| *other != host);
                    self.run(Command::RemoveNode(host), false).await;
                } else {
                    self.run(Command::PowerOn(host), false).await;
                }
            }
        }
        Ok(())
    }

    fn allow_setback(&mut self, said: &str, rows: BTreeSet<u64>) {
        self.user.set_back = vec![(VOLUMES[0].into(), rows)];
        self.user.set_back.extend(said.contains(VOLUMES[1]).then(|| (VOLUMES[1].into(), BTreeSet::new())));
    }

    async fn wait(&mut self, time: Duration) {
        self.played.transcript.push(format!("sleep {}", time.as_secs()));
        self.stage.sleep(time).await;
    }

    /// Waits until the same tasks keep running, and they are the right ones or `status` reports a problem. With
    /// `must_run`, no problem excuses a missing database.
    async fn rest(&mut self, must_run: bool) -> Verdict {
        let (mut last, mut unchanged, mut verdict) = (BTreeSet::new(), 0, Ok(()));
        for look in 1..=LOOKS_MAX {
            if self.user.file.sleeps {
                // A web server that does not wake up is missing below.
                let _ = self.stage.run(&Command::Visit, false).await;
            }
            let moment = self.rows().now();
            self.stage.sleep(LOOK).await;
            let running = self.rows().since(moment);
            unchanged = if running == last { unchanged + 1 } else { 0 };
            let problems = self.stage.problems().await;
            (self.user.is_calm, self.user.has_waited) = (problems.is_empty(), true);
            verdict = match unchanged >= if problems.is_empty() { 1 } else { LOOKS_WITH_PROBLEM } {
                true => self.judge_tasks(&running, &problems, must_run),
                false => Err(Violation::new("no rest", format!("tasks keep changing; status: {problems:?}"))),
            };
            let incidents = self.judge_incidents().await;
            if verdict.is_ok() || incidents.is_err() {
                self.played.transcript.push(format!("sleep {}", look as u64 * LOOK.as_secs()));
                return incidents;
            }
            last = running;
        }
        verdict
    }

    fn judge_tasks(&self, running: &BTreeSet<Writer>, problems: &[String], must_run: bool) -> Verdict {
        let user = &self.user;
        let wrong = |name, text: String| Err(Violation::new(name, format!("{text}; status: {problems:?}")));
        let of = |service: &str| running.iter().filter(|task| task.service == service).collect::<Vec<_>>();
        let web = of("web");
        if web.iter().filter(|task| !user.promoted.contains(&task.version)).count() > 1 {
            return wrong("unpromoted version", format!("{web:?}"));
        }
        let Some(asked) = &user.asked else { return Ok(()) };
        for (service, (count, version)) in asked.services() {
            let tasks = of(service);
            if (tasks.len() as u64) < count && (problems.is_empty() || must_run && service != "web") {
                return wrong("missing task", format!("{service} has {} of {count} tasks", tasks.len()));
            }
            let right = tasks.iter().filter(|task| task.version == version).count();
            let needed = if service == "web" && user.on_trial == Some(version) { 1 } else { tasks.len() };
            // After the automatic rollback of a broken version, the next change ends its report.
            if right < needed && problems.is_empty() && !(service == "web" && asked.is_broken) {
                return wrong("wrong version", format!("{service} should have version {version}: {tasks:?}"));
            }
        }
        // A report about a rollback does not say that an old secret is back.
        let is_told = problems.iter().any(|problem| !problem.contains("rolled back"));
        match user.secret {
            Some(secret) if !is_told && web.iter().any(|task| task.secret != secret) => {
                wrong("old secret", format!("web should have secret {secret}: {web:?}"))
            }
            _ => Ok(()),
        }
    }

    async fn judge_incidents(&mut self) -> Verdict {
        let incidents = std::mem::take(&mut self.rows().incidents);
        for incident in incidents {
            match incident {
                Incident::Overlap { old, new } if old.slot == new.slot => {
                    return Err(Violation::new("two writers", format!("{new:?} started while {old:?} wrote")));
                }
                Incident::Overlap { .. } if self.user.knows_of_second_writer => {}
                Incident::Overlap { old, new } => {
                    return Err(Violation::new("second writer", format!("{new:?} writes beside {old:?}")));
                }
                Incident::Loss { by, volume, rows } => {
                    if !self.was_told(&volume, &rows).await {
                        return Err(Violation::new(
                            "lost rows",
                            format!("{by:?} lacks {} rows of {volume}", rows.len()),
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    async fn was_told(&mut self, volume: &str, lost: &BTreeSet<u64>) -> bool {
        let user = &mut self.user;
        if user.split.contains(volume) {
            return true;
        }
        if let Some(at) = user.set_back.iter().position(|(name, _)| name == volume) {
            return user.set_back.remove(at).1.is_disjoint(lost);
        }
        // The task may be quicker than its node's report.
        for _ in 0..if user.has_lost_a_machine { LOOKS_WITH_PROBLEM } else { 0 } {
            if self.stage.problems().await.iter().any(|problem| problem.contains(volume)) {
                return true;
            }
            self.stage.sleep(LOOK).await;
        }
        false
    }
}
