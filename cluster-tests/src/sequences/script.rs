//! Draws the administrator's steps from a seed, and shortens a list that fails.

use std::fmt;
use std::str::FromStr;

use super::tags::{TagVerb, Weather};
use super::{Image, Protection, Store};
use crate::sim::dice::Dice;

const STEPS: usize = 10;

/// Something that the administrator wants. Each action makes sense after any other, so that a script can lose steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    // The actions up to `Redeploy` deploy the file. An action that turns a setting on turns it off the next time.
    Deploy,
    /// Changes to `up` and `down` for good.
    Up,
    /// `stack deploy`, also for a project from `up`.
    StackDeploy,
    /// Updates the database from a second copy of the project, as CI does.
    FromCopy,
    /// Updates the database in the dashboard.
    Upload,
    ToVolume,
    /// `Edit`, `Follow` and `Sync` update the database with `stack edit`, `stack deploy --git` and `stack sync`.
    Edit,
    Follow,
    Sync,
    UpdateDatabase,
    UpdateWeb,
    BreakWeb,
    /// Renames the database's service.
    Rename,
    Mount(Store),
    Use(Image),
    /// Changes the tag of the database's image.
    Upgrade,
    /// Deploys with `--backup`, for good.
    ProtectStack,
    Localtime,
    /// Sets a finite `volume_wait`.
    LimitWait,
    Share,
    AddVolume,
    AddFolder,
    Protect(Protection),
    /// Pins the database to its present host.
    Pin,
    Autoscale,
    Sleep,
    Canary,

    /// `stack rm` and `stack deploy`.
    Redeploy,
    RemoveStack,
    Unfollow,
    /// Runs `up`, renames the project's folder, and runs `up` again.
    RenameFolder,
    /// Runs `up`, and then `up` for another project in a folder with the same name.
    Namesake,
    /// Deploys another project with its own name.
    Neighbour,
    /// Updates the database with Docker's client. An image with a `VOLUME` moves it.
    DockerUpdate,
    AutoUpdate,
    RollBackDatabase,
    /// Prunes the volumes of all nodes.
    Prune,
    /// Backs everything up, loses all hosts, and follows the manual.
    LoseAll,
    Scale(u64),
    /// Scales the web service to 0, and back.
    RestartWeb,
    /// `Stop`, `Start` and `Restart` affect all services of the stack.
    Stop,
    Start,
    Restart,
    /// Runs a one-off job with the database's settings.
    Run,
    /// Gives the web service a list of clients, which its file does not have.
    LimitWeb,
    /// Gives the database a high priority, which its file does not have.
    Prioritize,
    /// Removes the leftovers of all nodes. This excuses no loss.
    Clean,
    Promote,
    RollBackWeb,
    RollBackStack,
    Rotate,
    Join,
    Activate,
    Move,
    BackUp,
    Restore,
    BackUpStack,
    RestoreStack,
    MoveStack,
    /// `stack rollback --with-data`. Upgrades the database first, unless that was the stack's last change.
    UndoUpgrade,
    /// A command for the stacks whose tag moves.
    Tag(TagVerb),
    /// Changes the registry for the next such command.
    Registry(Weather),

    // The remaining actions affect the host on which the database ran last.
    Drain,
    Reboot,
    CutPower,
    /// Cuts the power for longer than a task with Swarm's meaning waits.
    Outage,
    Rejoin,
    RemoveAndRejoin,
    FailOver,
    RemoveNode,
    FormSite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub action: Action,
    /// Whether a deployer types the command, if deployers may.
    pub is_deployer: bool,
    /// Whether the next step waits until the cluster is at rest.
    pub waits: bool,
    /// Whether the user types `--accept-data` if rswarm asks for it.
    pub accepts: bool,
}

impl From<Action> for Step {
    fn from(action: Action) -> Self {
        Self { action, is_deployer: false, waits: true, accepts: true }
    }
}

/// A cluster, and what happens in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub managers: u8,
    /// Number of workers at the start. One more can join.
    pub workers: u8,
    pub steps: Vec<Step>,
}

/// Returns groups of related actions. Only real hosts have an edge, sites and Git. `--to-volume` and the commands for
/// all data of a stack need them too, because their logic is in the command line.
fn themes(managers: u8, is_real: bool) -> Vec<Vec<Action>> {
    use Action::*;
    let copies = Protect(if managers == 3 { Protection::Failover } else { Protection::Standby });
    let (backups, folder) = (Protect(Protection::Backup), Mount(Store::ProjectFolder));
    let (declared, moved) = (Use(Image::WithVolume), Use(Image::WithMovedVolume));
    let mut themes = vec![
        vec![Rename, Redeploy, RemoveStack, Deploy, UpdateDatabase, Join],
        vec![Share, AddVolume, AddFolder, UpdateDatabase, Protect(Protection::Managed), Protect(Protection::None)],
        vec![Scale(0), Scale(1), Scale(2), Autoscale, Pin, RollBackStack, LimitWeb],
        vec![Canary, UpdateWeb, UpdateWeb, BreakWeb, Promote, RollBackWeb, RollBackStack, Rotate, RestartWeb, LimitWeb],
        vec![Drain, Activate, Move, Join, Reboot, RemoveNode],
        vec![copies, copies, Pin, Reboot, CutPower, FailOver],
        vec![Up, Up, Share, AddFolder, Redeploy, Rename, UpdateDatabase],
        [&Store::ALL.map(Mount)[..], &[Localtime, RollBackStack]].concat(),
        vec![declared, declared, moved, DockerUpdate, RollBackDatabase, Move],
        vec![RenameFolder, Namesake, Neighbour, FromCopy, Mount(Store::FixedName), folder],
        vec![RemoveStack, RemoveStack, Prune, Prune, StackDeploy, StackDeploy, Edit, LimitWeb],
        vec![Rejoin, Rejoin, RemoveAndRejoin, folder, Localtime],
        vec![Outage, Outage, LimitWait, Protect(Protection::Leave), Drain, Scale(0)],
        vec![backups, backups, BackUp, BackUp, Restore, Restore, AddVolume],
        vec![backups, backups, Localtime, LoseAll, LoseAll],
        vec![ProtectStack, Upgrade, Upgrade, BackUp, Restore, Restore, declared],
        vec![ProtectStack, folder, Move, Drain, Restore, LoseAll],
        vec![Stop, Stop, Start, Start, Restart, Edit, Reboot],
        vec![Prioritize, Prioritize, UpdateDatabase, Scale(2), Scale(1), Reboot],
    ];
    if is_real {
        themes.push(vec![Clean, Clean, Clean, RemoveStack, Stop, Upgrade, RollBackStack]);
        themes.push(vec![Run, Run, Stop, Start, Restart, Share]);
        themes.push(vec![Sleep, UpdateWeb, BreakWeb, Rotate]);
        themes.push(vec![FormSite, FormSite, copies, Move, Drain, Activate, Reboot]);
        themes.push(vec![Edit, Edit, Follow, Follow, Sync, Sync, Unfollow, RollBackStack, Rotate]);
        themes.push(vec![folder, ToVolume, ToVolume, RemoveStack, StackDeploy]);
        themes.push(vec![ProtectStack, BackUpStack, RestoreStack, RestoreStack, MoveStack, AddVolume]);
        themes.push(vec![ProtectStack, Upgrade, UndoUpgrade, UndoUpgrade, MoveStack, declared]);
        themes.push(vec![ProtectStack, folder, BackUpStack, RestoreStack, MoveStack, UndoUpgrade]);
    } else {
        themes.push(vec![ProtectStack, AutoUpdate, AutoUpdate, Upgrade, RollBackDatabase, Restore]);
        themes.push(vec![Edit, Upload, Upload, FromCopy, DockerUpdate, RollBackStack]);
        let weather = [Weather::Slow, Weather::Limited, Weather::Down].map(Registry);
        let of_project = [TagVerb::Pull, TagVerb::Up, TagVerb::UpAlways, TagVerb::Down].map(Tag);
        let of_services = [TagVerb::Deploy, TagVerb::Deploy, TagVerb::RollBack].map(Tag);
        let push = [Tag(TagVerb::Push); 2];
        themes.push([&push[..], &of_project, &of_project, &weather].concat());
        themes.push([&push[..], &of_services, &of_services, &weather].concat());
    }
    themes
}

impl Script {
    /// Returns the script of a seed.
    pub fn of(seed: u64, is_real: bool) -> Self {
        let dice = Dice::new(seed);
        let (managers, workers) = [(1, 0), (1, 1), (1, 2), (3, 0)][dice.below(4) as usize];
        let mut themes = themes(managers, is_real);
        // Faults lie between two features, and need several commands of each.
        dice.shuffle(&mut themes);
        let (actions, deployer_percent) = (themes[..2].concat(), dice.below(2) * 40);
        // A single node can neither join again nor be replaced by another one.
        let needs_others = actions.contains(&Action::Rejoin) || actions.contains(&Action::Outage);
        let managers = if needs_others && workers == 0 { 3 } else { managers };
        let (is_compose, store) = (dice.chance(50), Store::ALL[dice.below(Store::ALL.len() as u64) as usize]);
        let mut opening = match (dice.chance(35), is_compose) {
            (true, true) => vec![Action::Mount(store), Action::Up],
            (true, false) => vec![Action::Mount(store)],
            (false, true) => vec![Action::Up],
            (false, false) => Vec::from_iter(dice.chance(70).then_some(Action::Deploy)),
        };
        if actions.contains(&Action::ProtectStack) {
            if dice.chance(40) {
                opening = vec![Action::Mount(Store::ProjectFolder)];
            }
            opening.push(Action::ProtectStack);
        }
        let step = |number: usize| Step {
            action: opening.get(number).or(dice.pick(&actions)).copied().unwrap_or(Action::Deploy),
            is_deployer: dice.chance(deployer_percent),
            waits: dice.chance(55),
            accepts: dice.chance(70),
        };
        Self { managers, workers, steps: (0..STEPS).map(step).collect() }
    }

    /// Removes steps for as long as the script `still_fails` without them, and then makes the others ordinary.
    #[must_use]
    pub fn shrink(mut self, mut still_fails: impl FnMut(&Self) -> bool) -> Self {
        loop {
            let before = self.clone();
            for at in (0..self.steps.len()).rev() {
                let (mut shorter, mut plainer) = (self.clone(), self.clone());
                plainer.steps[at] = shorter.steps.remove(at).action.into();
                if still_fails(&shorter) {
                    self = shorter;
                } else if plainer != self && still_fails(&plainer) {
                    self = plainer;
                }
            }
            if self == before {
                return self;
            }
        }
    }
}

/// Writes the numbers of managers and workers, and the steps: `1+2 Up Drain/nowait Rename/deployer/declines`.
impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.managers, self.workers)?;
        for step in &self.steps {
            write!(f, " {:?}", step.action)?;
            for (is_set, mark) in [(step.is_deployer, "deployer"), (!step.waits, "nowait"), (!step.accepts, "declines")]
            {
                if is_set {
                    write!(f, "/{mark}")?;
                }
            }
        }
        Ok(())
    }
}

impl FromStr for Script {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.split_whitespace();
        let size = words.next().and_then(|size| size.split_once('+'));
        let Some((Ok(managers @ 1..), Ok(workers))) = size.map(|(one, other)| (one.parse::<u8>(), other.parse()))
        else {
            return Err("a script starts with its numbers of managers and workers, such as 1+2".into());
        };
        Ok(Self { managers, workers, steps: words.map(parse_step).collect::<Result<_, _>>()? })
    }
}

fn parse_step(word: &str) -> Result<Step, String> {
    let mut parts = word.split('/');
    let name = parts.next().unwrap_or_default();
    let mut known = [themes(1, true), themes(3, false)].concat().into_iter().flatten();
    let action = known.find(|action| format!("{action:?}") == name);
    let mut step = Step::from(action.ok_or_else(|| format!("no theme has the action {name:?}"))?);
    for mark in parts {
        match mark {
            "deployer" => step.is_deployer = true,
            "nowait" => step.waits = false,
            "declines" => step.accepts = false,
            _ => return Err(format!("unknown mark {mark:?}; allowed: deployer, nowait, declines")),
        }
    }
    Ok(step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_script_can_be_read_again() {
        for script in (0..50).map(|seed| Script::of(seed, seed < 25)) {
            assert_eq!(script.to_string().parse(), Ok(script));
        }
    }

    #[test]
    fn a_script_shrinks_to_the_steps_that_matter() {
        let mut script = Script::of(1, false);
        (script.steps[2].action, script.steps[7].action) = (Action::Follow, Action::Sync);
        let needed = [script.steps[2], script.steps[7]];
        assert_eq!(script.shrink(|shorter| needed.iter().all(|step| shorter.steps.contains(step))).steps, needed);
    }
}
