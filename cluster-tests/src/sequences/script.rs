//! Draws the administrator's steps from a seed, and shortens a list that fails.

use super::Protection;
use crate::sim::dice::Dice;

const STEPS: usize = 10;

/// Something that the administrator wants. Each action makes sense after any other, so that a script can lose steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    // The actions up to `Redeploy` deploy the file. An action that turns a setting on turns it off the next time.
    Deploy,
    /// Changes to `up` and `down` for good.
    Up,
    /// `Edit`, `Follow` and `Sync` update the database with `stack edit`, `stack deploy --git` and `stack sync`.
    Edit,
    Follow,
    Sync,
    UpdateDatabase,
    UpdateWeb,
    BreakWeb,
    Rename,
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
    Scale(u64),
    /// Scales the web service to 0, and back.
    RestartWeb,
    Promote,
    RollBackWeb,
    RollBackStack,
    Rotate,
    Join,
    Activate,
    Move,
    BackUp,
    Restore,

    // The remaining actions affect the host on which the database ran last.
    Drain,
    Reboot,
    CutPower,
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
}

/// A cluster, and what happens in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub managers: u8,
    /// Number of workers at the start. One more can join.
    pub workers: u8,
    pub steps: Vec<Step>,
}

impl Script {
    /// Returns the script of a seed. Only real hosts have backups and an edge.
    pub fn of(seed: u64, is_real: bool) -> Self {
        use Action::*;
        let dice = Dice::new(seed);
        let (managers, workers) = [(1, 0), (1, 1), (1, 2), (3, 0)][dice.below(4) as usize];
        let copies = Protect(if managers == 3 { Protection::Failover } else { Protection::Standby });
        let mut themes = vec![
            vec![Rename, Redeploy, RemoveStack, Deploy, UpdateDatabase, Join],
            vec![Share, AddVolume, AddFolder, UpdateDatabase, Protect(Protection::Managed), Protect(Protection::None)],
            vec![Scale(0), Scale(1), Scale(2), Autoscale, Pin, RollBackStack],
            vec![Canary, UpdateWeb, UpdateWeb, BreakWeb, Promote, RollBackWeb, RollBackStack, Rotate, RestartWeb],
            vec![Drain, Activate, Move, Join, Reboot, RemoveNode],
            vec![copies, copies, Pin, Reboot, CutPower, FailOver],
        ];
        themes.push(vec![Up, Up, Share, AddFolder, Redeploy, Rename, UpdateDatabase]);
        if is_real {
            themes.push(vec![Protect(Protection::Backup), BackUp, BackUp, Restore, Restore, AddVolume]);
            themes.push(vec![Sleep, UpdateWeb, BreakWeb, Rotate]);
            themes.push(vec![FormSite, FormSite, copies, Move, Drain, Activate, Reboot]);
            themes.push(vec![Edit, Edit, Follow, Follow, Sync, Sync, Unfollow, RollBackStack, Rotate]);
        }
        // Faults lie between two features, and need several commands of each.
        dice.shuffle(&mut themes);
        let (actions, deployer_percent) = (themes[..2].concat(), dice.below(2) * 40);
        let step = |number| Step {
            action: if number == 0 && dice.chance(70) {
                Deploy
            } else {
                actions[dice.below(actions.len() as u64) as usize]
            },
            is_deployer: dice.chance(deployer_percent),
            waits: dice.chance(55),
        };
        Self { managers, workers, steps: (0..STEPS).map(step).collect() }
    }

    /// Removes steps for as long as the script `still_fails` without them.
    #[must_use]
    pub fn shrink(mut self, mut still_fails: impl FnMut(&Self) -> bool) -> Self {
        loop {
            let before = self.steps.len();
            for at in (0..before).rev() {
                let mut shorter = self.clone();
                shorter.steps.remove(at);
                if still_fails(&shorter) {
                    self = shorter;
                }
            }
            if self.steps.len() == before {
                return self;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_shrinks_to_the_steps_that_matter() {
        let mut script = Script::of(1, false);
        (script.steps[2].action, script.steps[7].action) = (Action::BackUp, Action::Restore);
        let needed = [script.steps[2], script.steps[7]];
        assert_eq!(script.shrink(|shorter| needed.iter().all(|step| shorter.steps.contains(step))).steps, needed);
    }
}
