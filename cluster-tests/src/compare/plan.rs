//! Draws a user's actions from a seed, turns them into a script, and shortens a plan that fails.

use super::file::{Edit, File, Part};
use super::{Script, Variant};
use crate::sim::dice::Dice;

pub const UP: &str = "docker compose up -d";
const DOWN: &str = "docker compose down";
const STOP: &str = "docker compose stop";
const RESTART: &str = "docker compose restart";
const CREATE: &str = "docker compose create";
const ACTIONS: usize = 6;

/// Each action makes sense after any other, so that a plan can lose actions. A command may fail on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// Edits the file, and then takes these steps.
    Change(Edit, &'static [&'static str]),
    /// Takes these steps with a further part in the file, and then starts the project without it.
    With(Part, &'static [&'static str]),
    /// `WEB` in these steps stands for the present name of that service.
    Type(&'static [&'static str]),
}

use Action::{Change, Type, With};

const MOUNTS: &[Action] = &[
    Change(Edit::WebData(Some("./data")), &[UP]),
    Change(Edit::WebData(Some("files")), &[UP]),
    Change(Edit::WebData(None), &[UP]),
    Change(Edit::WebData(Some("./storage")), &[DOWN, "mv -T data storage", UP]),
    Change(Edit::Toggle(Part::Mount("./logs:/logs")), &[UP]),
    Change(Edit::Toggle(Part::Mount("inner:/data/inner")), &[UP]),
    Change(Edit::Toggle(Part::Mount("/srv/media:/media")), &[UP]),
    Change(Edit::Database(Some("./db")), &[UP]),
    Change(Edit::Database(Some("rows")), &[UP]),
];
const FOLDERS: &[Action] = &[
    Type(&["rm -rf data; mkdir data", RESTART]),
    Type(&["rm -rf data logs", RESTART]),
    Type(&["rm -rf data/row-* db/row-*", "crash"]),
    Type(&[STOP, "rm -rf db.old; mv db db.old; mkdir db", UP]),
    Type(&[STOP, "rm -rf data db", "docker compose start"]),
    Type(&["docker compose down -v", "rm -rf data db logs", UP]),
    Type(&[DOWN, "cp -a . ../copy && rm -r $PWD && mv /srv/copy $PWD", UP]),
    Type(&["mkdir /srv/clone && cp compose.yaml /srv/clone && rm -r $PWD && mv /srv/clone $PWD", UP, RESTART]),
    Type(&["rm -rf logs", "docker compose up -d --force-recreate"]),
];
const NAMES: &[Action] = &[
    Change(Edit::Toggle(Part::Worker), &["docker compose up -d --remove-orphans"]),
    Change(Edit::Toggle(Part::RenamedWeb), &["docker compose up -d --remove-orphans"]),
    Change(Edit::Toggle(Part::RenamedWeb), &[UP, "docker compose up -d --remove-orphans"]),
    Change(Edit::Toggle(Part::RenamedDatabase), &[UP, "docker compose up -d --remove-orphans"]),
    Type(&[DOWN, "mv $PWD ${PWD}x && cd ${PWD}x", UP]),
    Type(&[DOWN, "mkdir ../moved && cp -a $PWD ../moved && cd ../moved/* && rm -r $OLDPWD", UP]),
    Type(&["docker compose -p staging up -d", "docker compose -p staging down"]),
];
const IMAGES: &[Action] = &[
    Type(&["echo TAG=2 > .env", UP]),
    Type(&["echo DB_TAG=2 > .env", UP]),
    Type(&["echo DB_TAG=moved > .env", UP]),
    Type(&["rm -f .env", UP]),
    Type(&["push web:1 3", "docker compose pull", UP]),
    Type(&["push web:1 4", "docker pull $REGISTRY/web:1", UP]),
    Type(&["push web:1 5", "crash", UP]),
    Type(&["registry stop", "crash", DOWN, UP, "registry start"]),
];
const COMMANDS: &[Action] = &[
    Type(&[UP, UP]),
    Type(&[DOWN, UP]),
    Type(&[STOP, "docker compose start"]),
    Type(&["docker compose kill WEB", UP]),
    Type(&["docker compose run --rm -T WEB sh -c 'touch /data/row-of-job; exit 3'; [ $? = 3 ]"]),
    Type(&["docker compose exec -T WEB touch /own/row-of-exec", "docker compose top"]),
    Change(Edit::Toggle(Part::Port("8080:80")), &[UP]),
    Change(Edit::Toggle(Part::Port("8081:80")), &[UP]),
];
const CREATION: &[Action] = &[
    Type(&[DOWN, CREATE, "docker compose start"]),
    Type(&[DOWN, CREATE, "touch /run/row-of-copy; docker compose cp /run/row-of-copy WEB:/own/", UP]),
    Type(&[DOWN, CREATE, "docker run --rm --volumes-from ${PWD##*/}-WEB-1 $REGISTRY/web:2 true", UP]),
    Type(&["docker compose down -v", "docker compose up --no-start", UP]),
    Type(&["echo TAG=2 > .env", CREATE, UP]),
    Type(&[CREATE]),
];
/// Compose runs hooks only for a typed command, and rswarm also after a crash. So each action takes its hooks back.
const HOOKS: &[Action] = &[
    With(Part::Hooks, &[UP, UP, RESTART, DOWN]),
    With(Part::Hooks, &[CREATE, "docker compose start", STOP, UP, DOWN]),
    With(Part::PreStart, &[UP, UP, RESTART, STOP, UP, DOWN]),
    With(Part::PreStart, &[CREATE, "docker compose start", "docker compose up -d --force-recreate", DOWN]),
];
const PLAIN_DOCKER: &[Action] = &[
    Type(&["docker stop ${PWD##*/}-WEB-1", "docker start ${PWD##*/}-WEB-1"]),
    Type(&["docker stop ${PWD##*/}-WEB-1", "rm -rf data", "docker start ${PWD##*/}-WEB-1"]),
    Type(&["docker kill ${PWD##*/}-WEB-1", UP]),
    Type(&["docker restart ${PWD##*/}-WEB-1"]),
    Type(&["docker run --rm -v ${PWD##*/}_files:/data $REGISTRY/web:2 touch /data/row-of-run"]),
    Type(&["docker run --rm -v /srv/media:/media $REGISTRY/web:2 touch /media/row-of-run"]),
];
const MACHINES: &[Action] = &[
    Type(&["crash"]),
    Type(&["reboot"]),
    Type(&["docker compose stop WEB", "reboot", UP]),
    Change(Edit::WebData(Some("/srv/disk/data")), &[UP]),
    Change(
        Edit::WebData(Some("/srv/disk/data")),
        &[
            UP,
            STOP,
            "umount /srv/disk",
            "docker compose up -d --wait-timeout 3 WEB",
            "mount --bind /srv/.disk /srv/disk; docker compose up -d",
        ],
    ),
];
/// Actions after which the two sides may differ for good. They come last, so that they cost no other action.
const ENDINGS: &[Action] = &[
    Type(&["rm -rf data", "crash"]),
    Type(&["umount /srv/disk", "reboot"]),
    Type(&["mv $PWD ${PWD}x && cd ${PWD}x", UP]),
    Type(&["mkdir /srv/ci && cp -a $PWD /srv/ci && cd /srv/ci/*", UP]),
    Type(&["docker compose rm -sf WEB", UP]),
    Type(&["docker rm -f ${PWD##*/}-WEB-1", UP]),
    Change(Edit::Toggle(Part::BareDollar), &[UP]),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    variant: Variant,
    /// The edits that lead to the first file.
    opening: Vec<Edit>,
    actions: Vec<Action>,
}

impl Plan {
    /// Returns the plan of a seed. Without `is_long_run`, it needs neither an earlier program nor the newest Docker.
    pub fn of(seed: u64, is_long_run: bool) -> Self {
        let dice = Dice::new(seed);
        let mut variants = [Variant::ALL.to_vec(), vec![Variant::OneNode; 4]].concat();
        variants.retain(|one| is_long_run || !matches!(one, Variant::BesidePrevious | Variant::Upgrade));
        let variant = dice.pick(&variants).copied().unwrap_or(Variant::OneNode);
        let mut opening = vec![
            Edit::WebData(dice.pick(&["./data", "./data", "files", "/srv/disk/data"]).copied()),
            Edit::Database(dice.pick(&["./db", "rows"]).copied().filter(|_| dice.chance(60))),
        ];
        let parts = [Part::Mount("./logs:/logs"), Part::Port("8080:80")];
        opening.extend(parts.into_iter().filter(|_| dice.chance(40)).map(Edit::Toggle));

        // Faults lie between two features, and need several commands of each.
        let mut themes = [MOUNTS, FOLDERS, NAMES, IMAGES, COMMANDS, CREATION, HOOKS, PLAIN_DOCKER, MACHINES];
        dice.shuffle(&mut themes);
        // The previous release has neither hooks nor a real `create`.
        let is_known = |theme: &&[Action]| variant != Variant::BesidePrevious || ![CREATION, HOOKS].contains(theme);
        let themes = themes.into_iter().filter(is_known).filter(|theme| is_long_run || *theme != HOOKS);
        let choices = Vec::from_iter(themes.take(3)).concat();

        let mut actions: Vec<Action> = (0..ACTIONS).filter_map(|_| dice.pick(&choices).copied()).collect();
        actions.extend(dice.pick(ENDINGS).filter(|_| dice.chance(40)));
        if variant == Variant::Upgrade {
            let upgrades = [&["upgrade"][..], &["echo TAG=2 > .env", UP, "upgrade"], &[DOWN, "upgrade", UP]];
            actions.splice(..0, dice.pick(&upgrades).copied().map(Type));
        }
        Self { variant, opening, actions }
    }

    pub fn script(&self) -> Script {
        let mut file = File::default();
        self.opening.iter().for_each(|edit| file.edit(*edit));
        let mut steps = vec![file.step(), UP.to_owned()];
        for action in &self.actions {
            if let Change(edit, _) = action {
                file.edit(*edit);
                steps.push(file.step());
            }
            if let With(part, _) = action {
                let mut longer = file.clone();
                longer.edit(Edit::Toggle(*part));
                steps.extend([DOWN.to_owned(), longer.step()]);
            }
            steps.extend(action.steps().iter().map(|step| step.replace("WEB", file.web_name())));
            if let With(..) = action {
                steps.extend([file.step(), UP.to_owned()]);
            }
        }
        Script { variant: self.variant, steps }
    }

    /// Removes the actions after the failed step. Then removes each other action, and each part of the first file, if
    /// the script `still_fails` without it.
    #[must_use]
    pub fn shrink(mut self, failed_step: usize, mut still_fails: impl FnMut(&Script) -> bool) -> Self {
        for at in (0..self.actions.len()).rev() {
            let mut shorter = self.clone();
            // Without its upgrade, a script would find the faults of the older release.
            let is_upgrade = shorter.actions.remove(at).steps().contains(&"upgrade");
            let is_unreached = at == shorter.actions.len() && shorter.script().steps.len() > failed_step;
            if is_unreached || !is_upgrade && still_fails(&shorter.script()) {
                self = shorter;
            }
        }
        for at in (0..self.opening.len()).rev() {
            let mut plainer = self.clone();
            plainer.opening.remove(at);
            if plainer.script() == self.script() || still_fails(&plainer.script()) {
                self = plainer;
            }
        }
        self
    }
}

impl Action {
    fn steps(&self) -> &'static [&'static str] {
        let (Change(_, steps) | With(_, steps) | Type(steps)) = self;
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_script_can_be_read_again() {
        for script in (0..50).map(|seed| Plan::of(seed, true).script()) {
            assert_eq!(script.to_string().parse::<Script>().unwrap(), script);
        }
    }

    #[test]
    fn a_plan_shrinks_to_the_steps_and_settings_that_matter() {
        let (mut plan, needed) = (Plan::of(1, false), Edit::WebData(Some("./needed")));
        plan.opening.push(needed);
        plan.actions[2] = Type(&["culprit"]);
        let culprit = |script: &Script| script.steps.iter().position(|step| step == "culprit");
        let failed_step = culprit(&plan.script()).unwrap();
        let shrunk = plan.shrink(failed_step, |script| culprit(script).is_some() && script.steps[0].contains("needed"));
        assert_eq!((shrunk.opening, shrunk.actions), (vec![needed], vec![Type(&["culprit"])]));
    }
}
