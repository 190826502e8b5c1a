//! Crash points: a fixed script runs again with a fault at each system call that changes a file in the data folder.
//!
//! A run without faults records the points. Each trial then plays one scene with one fault at one point.

mod calls;
mod injector;
mod script;
mod stage;
mod sys;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use self::injector::{Fault, Point};
use self::script::{SCENES, SLOW_SCENES, Scene};
use self::stage::{Recording, Stage};
use super::{Case, Counts, Part, Setting, require_lab, with_logs};
use crate::sim::dice::Dice;
use rswarm_lab::{self as lab, Lab};

pub const PART: Part = Part {
    name: "crashes",
    weight: 6,
    short: 1,
    limit: Duration::from_secs(300),
    prepare: |setting| prepare(SCENES, setting),
    run: |case| run(SCENES, case),
};

pub const BACKUPS_PART: Part = Part {
    name: "backup-crashes",
    weight: 1,
    short: 0,
    limit: Duration::from_secs(600),
    prepare: |setting| lab::backup::restic().and_then(|_| prepare(SLOW_SCENES, setting)),
    run: |case| run(SLOW_SCENES, case),
};

/// Number of labs that a case runs at the same time. A trial spends most of its time waiting.
const TRIALS_PER_CASE: usize = 4;
/// Number of equal changes in a step that are points. Further ones are the middle of a large file.
const EQUAL_MAX: usize = 20;
/// Maximum number of attempts to reach the point of a repeated trial.
const REPEAT_TRIES: u32 = 5;

/// One fault at one point.
#[derive(Debug, PartialEq, Eq)]
struct Trial<'a> {
    scene: usize,
    step: usize,
    fault: Fault,
    point: &'a Point,
}

impl Trial<'_> {
    fn title(&self, scene: &Scene) -> String {
        format!("scene {}, `{}`, {:?} at {}", scene.name, scene.steps[self.step].command, self.fault, self.point)
    }

    fn play(&self, scene: &'static Scene, recording: &Recording) -> Result<Counts> {
        let title = self.title(scene);
        eprintln!("{title}");
        on_stage(scene, |stage| stage.play(recording, self.step, self.fault, self.point)).context(title)
    }
}

/// Plays the trial that a failure names, as a test for its fix. Unlike the number of a case, the title stays the same
/// when the program changes.
///
/// # Errors
/// Returns an error if the trial fails, or if the program does not reach its point.
pub fn repeat_crash(title: &str) -> Result<()> {
    let is_named = |scene: &&Scene| title.starts_with(&format!("scene {},", scene.name));
    let scene = SCENES.iter().chain(SLOW_SCENES).find(is_named).context("no such scene")?;
    // The order and number of calls vary a little from run to run.
    for _ in 0..REPEAT_TRIES {
        let recordings = [on_stage(scene, |stage| stage.record())?];
        if let Some(trial) = trials(&recordings, 1).into_iter().find(|trial| trial.title(scene) == title)
            && trial.play(scene, &recordings[0])?.0.contains_key(trial.fault.plural())
        {
            return Ok(());
        }
    }
    bail!("the scene has not reached this point in {REPEAT_TRIES} attempts")
}

fn prepare(scenes: &'static [Scene], setting: &Setting) -> Result<Option<u64>> {
    require_lab()?;
    let file = recordings_file(setting);
    if !file.exists() {
        let record = |scene: &'static Scene| {
            on_stage(scene, |stage| stage.record()).with_context(|| format!("scene {} without faults", scene.name))
        };
        let mut recordings = Vec::new();
        for some in scenes.chunks(TRIALS_PER_CASE) {
            recordings.extend(at_once(some, record)?);
        }
        let new = file.with_extension("new");
        std::fs::write(&new, serde_json::to_vec_pretty(&recordings)?)?;
        std::fs::rename(&new, &file)?;
    }
    let recordings = recordings(setting)?;
    let trials = trials(&recordings, setting.seed);
    for (index, scene) in scenes.iter().enumerate() {
        let count = |fault| trials.iter().filter(|trial| trial.scene == index && trial.fault == fault).count();
        let counts = Fault::ALL.map(|fault| format!("{} {}", count(fault), fault.plural()));
        eprintln!("scene {} has {}", scene.name, counts.join(", "));
    }
    Ok(Some(trials.len().div_ceil(TRIALS_PER_CASE) as u64))
}

fn run(scenes: &'static [Scene], case: &Case) -> Result<Counts> {
    let recordings = recordings(&case.setting)?;
    let trials = trials(&recordings, case.setting.seed);
    let own = trials.chunks(TRIALS_PER_CASE).nth(usize::try_from(case.number)?).context("no such case")?;
    let results = at_once(own, |trial| trial.play(&scenes[trial.scene], &recordings[trial.scene]))?;
    let mut counts = Counts::default();
    for result in &results {
        counts.merge(result);
    }
    Ok(counts)
}

/// Runs `action` for each item in a thread of its own. The error contains all failures.
fn at_once<'a, T: Sync, R: Send>(items: &'a [T], action: impl Fn(&'a T) -> Result<R> + Sync) -> Result<Vec<R>> {
    let (action, mut results, mut errors) = (&action, Vec::new(), Vec::new());
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(move || action(item))).collect();
        for thread in threads {
            match thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                Ok(result) => results.push(result),
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
    });
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(results)
}

fn on_stage<T>(scene: &'static Scene, action: impl FnOnce(&Stage<'_>) -> Result<T>) -> Result<T> {
    let lab = Lab::builder().hosts(["m1"]).build()?;
    let result = Stage::new(&lab, scene).and_then(|stage| action(&stage));
    with_logs(&lab, result).with_context(|| format!("lab {}", lab.name()))
}

fn recordings_file(setting: &Setting) -> PathBuf {
    setting.shared.join("points.json")
}

fn recordings(setting: &Setting) -> Result<Vec<Recording>> {
    let file = recordings_file(setting);
    Ok(serde_json::from_slice(&std::fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?)?)
}

/// Returns all trials, in an order in which every beginning has the same share of each step's points for each fault.
fn trials(recordings: &[Recording], seed: u64) -> Vec<Trial<'_>> {
    const WHOLE: u64 = 1 << 32;
    let (dice, mut placed) = (Dice::new(seed), Vec::new());
    for (scene, recording) in recordings.iter().enumerate() {
        for (step, points) in recording.points.iter().enumerate() {
            for fault in Fault::ALL {
                let is_tried = |point: &&Point| point.earlier < EQUAL_MAX && fault.can_happen_at(&point.change);
                let mut left: Vec<&Point> = points.iter().filter(is_tried).collect();
                let count = left.len() as u64;
                for rank in 0..count {
                    let point = left.swap_remove(dice.below(count - rank) as usize);
                    placed.push(((rank * WHOLE + dice.below(WHOLE)) / count, Trial { scene, step, fault, point }));
                }
            }
        }
    }
    placed.sort_by_key(|(place, _)| *place);
    placed.into_iter().map(|(_, trial)| trial).collect()
}

#[cfg(test)]
mod tests {
    use super::calls::{Change, Effect};
    use super::*;

    fn recording(count: usize, effect: Effect) -> Recording {
        let change = |file: usize| Change { call: "call".to_owned(), path: file.to_string(), effect };
        let points = (0..count).map(|file| Point { change: change(file), earlier: 0 }).collect();
        Recording { points: vec![points], inventories: Vec::new() }
    }

    #[test]
    fn each_fault_happens_once_at_each_of_its_points_and_a_short_run_is_an_even_sample() {
        let recordings = [recording(100, Effect::Changes), recording(20, Effect::Syncs), recording(10, Effect::Grows)];
        let all = trials(&recordings, 1);
        assert_eq!(all.len(), 100 + 2 * 20 + 2 * 10);
        assert!(all.iter().enumerate().all(|(index, trial)| !all[..index].contains(trial)));
        let tenth = |scene, fault| all[..16].iter().filter(|one| one.scene == scene && one.fault == fault).count();
        assert_eq!([tenth(0, Fault::Kill), tenth(1, Fault::FailedSync), tenth(2, Fault::FullDisk)], [10, 2, 1]);
        assert_eq!(all, trials(&recordings, 1));
        assert_ne!(all, trials(&recordings, 2));
    }
}
