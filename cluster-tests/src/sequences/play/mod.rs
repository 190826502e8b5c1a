//! Plays a script, and holds what happens against what the user has asked for and was told.

mod backups;
mod data;
mod deploys;
mod machines;
mod ports;
mod rest;
mod run_state;
mod tags;

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_types::stack::StackVerb;

use self::backups::Backups;
use super::permits::{Permit, Permits, places_left_in, values_of};
use super::rows::Loss;
use super::{Action, Command, File, Place, Protection, Rows, STACK, Script, Stage, Step, Typed};
use crate::invariants::Violation;

/// Time in which every running task reports.
const LOOK: Duration = Duration::from_secs(2);
/// Number of looks after which the cluster must be at rest.
const LOOKS_MAX: usize = 45;
/// Number of looks without a change after which a reported problem counts as lasting.
const LOOKS_WITH_PROBLEM: usize = 4;
/// Time in which tasks stop, and a silent node counts as down.
const SHORT_WAIT: Duration = Duration::from_secs(8);
/// Time in which a standby takes over, and an idle service falls asleep.
const LONG_WAIT: Duration = Duration::from_secs(45);
const ACCEPT: &str = "--accept-data";

/// The result of a script.
#[derive(Clone, Debug, Default)]
pub struct Played {
    /// The commands for a shell, with their output as comments.
    pub transcript: Vec<String>,
    /// The transcript with summaries in the place of the files.
    pub story: Vec<String>,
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
    /// All files that were deployed. A rollback may return to any of them, and volumes keep their settings.
    history: Vec<File>,
    has_stack: bool,
    has_neighbour: bool,
    has_renamed_folder: bool,
    has_stopped_web: bool,
    stopped: run_state::Stopped,
    /// A rollback has followed the last deploy.
    has_rolled_back: bool,
    /// The database has run with Compose's meaning, and kept its rows in a volume or in the project.
    has_seen_compose_data: bool,
    has_added_replicas: bool,
    /// The user has waited since the stack was created. Until then, it may have no running task to compare canaries with.
    has_waited: bool,
    /// A rollback may have returned to 0 replicas. A service without tasks is updated without canaries.
    may_lack_web: bool,
    /// The moment at which the user last scaled the web server up from 0.
    web_restarted: Option<u64>,
    /// `None` = unknown after a rollback.
    secret: Option<u64>,
    /// Versions of the web server that may have all traffic.
    promoted: BTreeSet<u64>,
    /// The version whose canaries may be running.
    on_trial: Option<u64>,
    /// The id of the web service, if the user has given it a list of clients.
    limited: Option<String>,
    permits: Permits,
    /// Losses that only a finding excuses. That finding must last.
    reported: Vec<Loss>,
    backups: Backups,
    tags: tags::Versions,
    /// A command has warned that several replicas write the same files.
    knows_of_replicas: bool,
    /// The user has done something after which rswarm may ask for `--accept-data`.
    expects_questions: bool,
    /// The stack's data may be gone, and with it the record of its meaning.
    may_lack_data: bool,
    /// A task may be about to get other data. The user waits for that before removing the stack.
    is_unsettled: bool,
    /// A command may have left a task without a usable node, so advice excuses its absence.
    may_be_stuck: bool,
    /// The latest `status` ran after the last command, and reported no problem.
    is_calm: bool,
    nodes: Vec<String>,
    spare: Option<String>,
    drained: Vec<String>,
}

impl User {
    fn database(&self) -> String {
        format!("{STACK}_{}", self.file.database())
    }

    fn has_set(&self, protection: Protection) -> bool {
        self.history.iter().any(|file| file.protection == protection)
    }

    /// Lets the database leave its data once, if the user's settings say so.
    fn allow_leaving(&mut self) {
        let limits_wait = match &self.asked {
            Some(file) => file.limits_wait,
            None => self.history.iter().any(|file| file.limits_wait),
        };
        if limits_wait || self.has_set(Protection::Leave) && !self.drained.is_empty() {
            self.permits.grant(&Place::OF_DATABASE, &Permit::Elsewhere);
        }
    }

    /// Notes that the user has given up the earlier data of a place.
    fn give_up(&mut self, place: Place, permit: &Permit) {
        self.permits.grant(&[place], permit);
        self.reported.retain(|loss| loss.place != place);
    }
}

struct Player<'a> {
    stage: &'a dyn Stage,
    user: User,
    played: Played,
    /// The step that is being played.
    step: Step,
}

type Verdict = Result<(), Violation>;
/// The output of a command, as an error if it has failed.
type Answer = Result<String, String>;

/// Returns a violation that says what happened, and what should have happened.
fn fault(kind: &'static str, happened: &str, expected: &str) -> Verdict {
    Err(Violation::new(kind, format!("{}\n  expected: {expected}", happened.trim_end())))
}

/// Returns whether a step gives no path other data, and no data a second database.
fn is_harmless(step: Step) -> bool {
    use Action::*;
    let of_web = [UpdateWeb, BreakWeb, Canary, Sleep, Promote, RollBackWeb, RestartWeb, LimitWeb, Rotate];
    let of_stack = [Deploy, StackDeploy, FromCopy, Upload, Edit, UpdateDatabase, Share, Redeploy, RemoveStack];
    let others = [
        Scale(0),
        Scale(1),
        Neighbour,
        Join,
        Activate,
        Reboot,
        Rejoin,
        Move,
        BackUp,
        Stop,
        Start,
        Restart,
        Run,
        Prioritize,
        Clean,
    ];
    let of_backups = [ProtectStack, Upgrade, AutoUpdate, BackUpStack, RestoreStack, MoveStack, UndoUpgrade];
    // A deployer's tasks must leave the managers.
    matches!(step.action, Tag(_) | Registry(_))
        || !step.is_deployer && [&of_web[..], &of_stack, &of_backups, &others].concat().contains(&step.action)
}

/// Plays a script until its end or its first violation.
pub async fn play(stage: &dyn Stage, script: &Script) -> Played {
    let mut nodes = stage.hosts();
    let user = User { spare: nodes.pop(), nodes, ..User::default() };
    let mut player = Player { stage, user, played: Played::default(), step: Action::Deploy.into() };
    let mut violation = player.all(script).await.err();
    if let Some(violation) = &mut violation {
        violation.text += &format!("\n  status: {:?}", stage.problems().await);
    }
    let rows = player.rows().now();
    Played { violation, rows, ..player.played }
}

impl Player<'_> {
    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.stage.rows().lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn all(&mut self, script: &Script) -> Verdict {
        for &step in &script.steps {
            self.played.steps += 1;
            self.step = step;
            let is_opening = self.user.history.is_empty() && matches!(step.action, Action::Up | Action::Mount(_));
            self.user.expects_questions |= !is_opening && !is_harmless(step);
            self.act().await?;
            if step.waits {
                self.rest().await?;
            }
            self.judge_incidents().await?;
            self.judge_lists().await?;
        }
        self.step = Action::Activate.into();
        self.act().await?;
        self.last_rest().await?;
        self.clean_up().await
    }

    async fn act(&mut self) -> Verdict {
        match self.step.action {
            Action::RemoveStack => return self.remove_stack().await,
            Action::RenameFolder => return self.rename_folder().await,
            Action::Namesake => return self.deploy_namesake().await,
            Action::Neighbour => return self.deploy_neighbour().await,
            Action::DockerUpdate => self.update_with_docker().await,
            Action::RollBackWeb => return self.roll_back(Command::RollBack(format!("{STACK}_web"))).await,
            Action::RollBackDatabase => return self.roll_back(Command::RollBack(self.user.database())).await,
            Action::RollBackStack => return self.roll_back(Command::RollBackStack).await,
            Action::Unfollow => drop(self.run(Command::Unfollow).await),
            Action::Scale(count) => self.scale(count).await,
            Action::RestartWeb => self.restart_web().await,
            Action::Stop => self.switch(StackVerb::Stop).await,
            Action::Start => self.switch(StackVerb::Start).await,
            Action::Restart => self.switch(StackVerb::Restart).await,
            Action::Run => drop(self.run(Command::Run(self.user.file.database())).await),
            Action::LimitWeb => self.limit_web().await,
            Action::Prioritize => drop(self.run(Command::Prioritize(self.user.database())).await),
            Action::Clean => drop(self.run(Command::Clean).await),
            Action::Promote => self.promote().await,
            Action::Rotate => self.rotate().await,
            Action::Join => self.join().await,
            Action::Activate => self.activate().await,
            Action::Prune => return self.prune().await,
            Action::BackUp => drop(self.back_up().await),
            Action::Restore => return self.restore().await,
            Action::BackUpStack => return self.back_up_stack().await,
            Action::RestoreStack => return self.restore_stack().await,
            Action::MoveStack => return self.move_stack().await,
            Action::UndoUpgrade => return self.undo_upgrade().await,
            Action::AutoUpdate => drop(self.administer(Command::AutoUpdate(self.user.database())).await),
            Action::LoseAll => return self.lose_all().await,
            Action::Tag(verb) => return self.use_tag(verb).await,
            Action::Registry(weather) => self.user.tags.weather = weather,
            Action::Move
            | Action::Drain
            | Action::Reboot
            | Action::CutPower
            | Action::Outage
            | Action::Rejoin
            | Action::RemoveAndRejoin
            | Action::FailOver
            | Action::RemoveNode
            | Action::FormSite => return self.disturb().await,
            _ => return self.edit_and_deploy().await,
        }
        Ok(())
    }

    async fn clean_up(&mut self) -> Verdict {
        self.administer(Command::RemoveStack(STACK)).await;
        self.remove_tagged_stacks().await?;
        if self.user.has_neighbour {
            self.administer(Command::Down("wiki")).await;
        }
        for _ in 0..LOOKS_MAX {
            if self.stage.leftovers().await.is_empty() {
                return self.judge_incidents().await;
            }
            self.stage.sleep(LOOK).await;
        }
        fault("leftovers", &self.stage.leftovers().await.join(", "), "stack rm removes everything")
    }

    /// Types a command as the step's user. Returns its output if it has succeeded.
    async fn run(&mut self, command: Command) -> Option<String> {
        self.enter(&Typed { is_deployer: self.step.is_deployer, ..command.into() }).await.ok()
    }

    /// Like [`Self::run`], as an admin.
    async fn administer(&mut self, command: Command) -> Option<String> {
        self.enter(&command.into()).await.ok()
    }

    /// Types a command. If the step accepts other data, repeats it with each `--accept-data` that a refusal names.
    async fn insist(&mut self, command: Command) -> Result<Answer, Violation> {
        let mut typed = Typed { is_deployer: self.step.is_deployer, ..command.into() };
        loop {
            let answer = self.enter(&typed).await;
            let Err(refusal) = &answer else { return Ok(answer) };
            let mut paths = self.questions_in(refusal)?;
            if paths.is_empty() || !self.step.accepts || !typed.command.can_accept() {
                return Ok(answer);
            }
            paths.retain(|path| !typed.accepted.contains(path));
            if paths.is_empty() {
                fault("useless advice", refusal, "the command succeeds with the flag that it has advised")?;
            }
            typed.accepted.extend(paths);
        }
    }

    /// Returns the paths for which a message asks for consent. A question without a cause would excuse any loss.
    fn questions_in(&self, message: &str) -> Result<Vec<String>, Violation> {
        let mut paths = Vec::from_iter(values_of(ACCEPT, message));
        paths.retain(|path| Place::named_in(path).is_some());
        if !paths.is_empty() && !self.user.expects_questions {
            fault("needless question", message, "no question, because no step has changed a mount or lost a node")?;
        }
        Ok(paths)
    }

    async fn enter(&mut self, typed: &Typed) -> Answer {
        self.played.transcript.push(typed.line());
        self.played.story.push(typed.short());
        let answer = self.stage.run(typed).await;
        let (Ok(text) | Err(text)) = &answer;
        text.lines().for_each(|line| self.note(format!("#   {line}")));
        if answer.is_ok() {
            self.played.accepted += 1;
            if !std::mem::take(&mut self.user.is_calm) && !typed.command.leaves_stack_alone() {
                self.user.permits.grant(&[Place::Orders, Place::Pages], &Permit::Overtaken);
            }
            self.user.stopped = self.user.stopped.after(&typed.command);
            if !typed.command.leaves_stack_alone() {
                self.user.backups.upgrade = None;
            }
            self.user.knows_of_replicas |= text.contains("same files");
            self.user.permits.grant(&places_left_in(text), &Permit::Warned);
            let places: BTreeSet<Place> = typed.accepted.iter().filter_map(|path| Place::named_in(path)).collect();
            places.into_iter().for_each(|place| self.user.give_up(place, &Permit::Accepted));
        }
        answer
    }

    fn note(&mut self, line: String) {
        self.played.transcript.push(line.clone());
        self.played.story.push(line);
    }

    async fn wait(&mut self, time: Duration) {
        self.note(format!("sleep {}", time.as_secs()));
        self.stage.sleep(time).await;
    }
}
