//! Chooses the next number of tasks from what the load asks for, and keeps that number from flapping.

use std::collections::VecDeque;
use std::time::Duration;

use rswarm_types::TimestampMs;
use rswarm_types::load::STEP_MS;
use rswarm_types::parse::format_duration;
use rswarm_types::spec::Autoscale;

use super::formula::{Usage, wishes};

/// Minimum time from a change to the next step up. By then, a whole sample shows the effect of the change.
const UP_PAUSE: Duration = Duration::from_secs(15);
/// A step up doubles the number of tasks or adds this many, whichever is more.
const UP_STEP: u64 = 4;
/// Minimum time from a change to the next step down.
const DOWN_PAUSE: Duration = Duration::from_secs(60);
/// A service keeps as many tasks as the highest load within this time has needed.
const WINDOW: Duration = Duration::from_secs(300);

/// The present situation of a service.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub now: TimestampMs,
    pub tasks: u64,
    /// The minimum that applies now.
    pub min: u64,
    pub is_updating: bool,
    /// Since when the oldest running task runs.
    pub running_since: Option<TimestampMs>,
    pub usage: Usage,
    /// The samples were taken a moment ago, so few requests can have arrived since.
    pub is_fresh: bool,
}

/// The next number of tasks, which may be the current one.
#[derive(Clone, Debug)]
pub(super) struct Choice {
    pub tasks: u64,
    pub why: String,
    /// One line for each measured value.
    pub details: Vec<String>,
}

/// This leader's observations of one service.
#[derive(Clone, Debug)]
pub(super) struct History {
    since: TimestampMs,
    /// The numbers of tasks that the load has asked for within [`WINDOW`], oldest first.
    wished: VecDeque<(TimestampMs, u64)>,
    /// The service may have had requests until this time.
    busy_at: TimestampMs,
    changed_at: Option<TimestampMs>,
}

impl History {
    pub fn new(now: TimestampMs) -> Self {
        Self { since: now, wished: VecDeque::new(), busy_at: now, changed_at: None }
    }

    /// Notes that the number of tasks changes.
    pub fn change(&mut self, now: TimestampMs) {
        self.changed_at = Some(now);
    }

    pub fn choose(&mut self, autoscale: &Autoscale, facts: &Facts) -> Choice {
        let Facts { now, tasks, min, .. } = *facts;
        let all = if tasks == 0 { Vec::new() } else { wishes(autoscale, tasks, &facts.usage) };
        let top = all.iter().max_by_key(|wish| wish.tasks);
        let wished = top.map_or(0, |wish| wish.tasks);
        self.remember(facts, wished);
        let mut details: Vec<String> = all.iter().map(|wish| wish.text.clone()).collect();

        let (least, max) = (min.max(1), u64::from(autoscale.max));
        let cause = top.map_or_else(|| format!("the minimum is {least}"), |wish| wish.text.clone());
        let idle = autoscale.idle.filter(|_| min == 0 && tasks > 0);
        let until_sleep = idle.map(|idle| self.busy_at.after(idle).since(now));
        details.extend(until_sleep.map(|left| format!("without requests, it sleeps in {}", rounded(left))));
        let (tasks, why) = match idle {
            _ if tasks < min => (min, format!("the schedule sets a minimum of {min}")),
            _ if tasks == 0 => (0, "it sleeps until the next request".to_owned()),
            Some(idle) if until_sleep == Some(Duration::ZERO) && facts.is_fresh => {
                (0, format!("no requests for {}", format_duration(idle)))
            }
            _ if wished > tasks && tasks >= max => {
                (tasks, format!("the load needs {wished}, but the maximum is {max}"))
            }
            _ if wished > tasks => match self.wait(UP_PAUSE, now) {
                Some(left) => (tasks, format!("the load needs {wished}; the next step up follows in {left}")),
                None => (wished.min(max).min((tasks * 2).max(tasks + UP_STEP)), cause),
            },
            _ if wished == tasks => (tasks, "the measured load calls for no change".to_owned()),
            _ if tasks <= least => (tasks, format!("the minimum is {least}")),
            _ => self.step_down(autoscale, facts).map_or_else(|why| (tasks, why), |fewer| (fewer, cause)),
        };
        Choice { tasks, why, details }
    }

    fn remember(&mut self, facts: &Facts, wished: u64) {
        let Facts { now, usage, .. } = facts;
        // After a longer gap, nobody has seen the requests of one step.
        let has_gap = self.wished.back().is_some_and(|(at, _)| now.since(*at) > Duration::from_millis(STEP_MS));
        let has_requests = usage.requests_per_s > 0.0 || usage.open_requests > 0.0;
        let is_quiet = !has_gap && !has_requests && usage.silent_nodes == 0 && !facts.is_updating;
        // The edge holds requests until a task runs, and nobody counts them meanwhile.
        self.busy_at = facts.running_since.filter(|_| is_quiet).map_or(*now, |since| since.max(self.busy_at));
        self.wished.retain(|(at, _)| now.since(*at) <= WINDOW);
        self.wished.push_back((*now, wished));
    }

    /// Returns the lower number of tasks, or why it must wait.
    fn step_down(&self, autoscale: &Autoscale, facts: &Facts) -> Result<u64, String> {
        if facts.is_updating {
            return Err("it does not scale down before its update has finished".into());
        }
        let window = format_duration(WINDOW);
        let unseen = self.since.after(WINDOW).since(facts.now);
        if autoscale.has_target() && !unseen.is_zero() {
            let left = rounded(unseen);
            return Err(format!(
                "it scales down after the leader has watched its load for {window}, which is in {left}"
            ));
        }
        let highest = self.wished.iter().map(|(_, tasks)| *tasks).fold(facts.min.max(1), u64::max);
        if highest >= facts.tasks {
            return Err(format!("the load needed {highest} within the last {window}"));
        }
        match self.wait(DOWN_PAUSE, facts.now) {
            Some(left) => Err(format!("the next step down follows in {left}")),
            None => Ok(highest),
        }
    }

    /// Returns the rest of a pause after the last change, as text.
    fn wait(&self, pause: Duration, now: TimestampMs) -> Option<String> {
        Some(self.changed_at?.after(pause).since(now)).filter(|left| !left.is_zero()).map(rounded)
    }
}

fn rounded(time: Duration) -> String {
    format_duration(Duration::from_secs(time.as_secs() + u64::from(time.subsec_nanos() > 0)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rswarm_types::parse::parse_autoscale;

    use super::*;

    const ROUND_MS: u64 = 5_000;

    /// A service whose tasks share the load evenly, and count after 30 s.
    struct Model {
        autoscale: Autoscale,
        history: History,
        facts: Facts,
        /// Start of each task.
        started: Vec<TimestampMs>,
        /// Second and new number of each change.
        changes: Vec<(u64, u64)>,
        why: String,
    }

    impl Model {
        fn new(settings: &str, tasks: u64) -> Self {
            let (autoscale, now) = (parse_autoscale(settings).unwrap().unwrap(), TimestampMs(0));
            let (tasks, min) = (autoscale.within(tasks), autoscale.min.into());
            let facts = Facts { tasks, min, running_since: Some(now), is_fresh: true, ..Facts::default() };
            let (history, started) = (History::new(now), vec![now; tasks as usize]);
            Self { autoscale, history, facts, started, changes: Vec::new(), why: String::new() }
        }

        /// `load` is both the sum of the percents and the requests per second.
        fn run(&mut self, seconds: u64, load: f64) {
            for _ in 0..seconds * 1_000 / ROUND_MS {
                let now = TimestampMs(self.facts.now.0 + ROUND_MS);
                let warm = self.started.iter().filter(|at| now.since(**at) >= crate::autoscale::WARM_UP).count();
                self.facts.now = now;
                self.facts.usage.cpu_percents = vec![load / self.facts.tasks.max(1) as f64; warm];
                self.facts.usage.requests_per_s = load;
                let Choice { tasks, why, .. } = self.history.choose(&self.autoscale, &self.facts);
                if tasks != self.facts.tasks {
                    self.history.change(now);
                    self.changes.push((now.0 / 1_000, tasks));
                    self.started.resize(tasks as usize, now);
                }
                (self.facts.tasks, self.why) = (tasks, why);
            }
        }
    }

    #[test]
    fn a_service_grows_at_once_but_in_limited_steps() {
        let mut model = Model::new("max=30,requests=10", 1);
        model.run(120, 1_000.0);
        assert_eq!(model.changes, [(5, 5), (20, 10), (35, 20), (50, 30)]);
        assert_eq!(model.why, "the load needs 100, but the maximum is 30");
    }

    #[test]
    fn a_service_shrinks_to_the_highest_load_of_five_minutes_once_a_minute() {
        let mut model = Model::new("min=2,max=10,requests=10", 10);
        model.run(600, 100.0);
        model.run(20, 60.0);
        model.run(200, 0.0);
        assert_eq!(model.why, "the load needed 10 within the last 5m0s");
        model.run(600, 0.0);
        assert_eq!(model.changes, [(905, 6), (965, 2)]);
        assert_eq!(model.why, "the minimum is 2");
    }

    #[test]
    fn a_new_leader_and_an_update_only_prevent_scaling_down() {
        let mut model = Model::new("max=10,requests=10", 4);
        model.run(200, 0.0);
        model.history = History::new(model.facts.now);
        model.run(400, 0.0);
        assert_eq!(model.changes, [(500, 1)]);
        model.facts.is_updating = true;
        model.run(5, 30.0);
        model.run(900, 0.0);
        assert_eq!((model.facts.tasks, model.why.contains("update")), (3, true));
    }

    #[test]
    fn the_largest_wish_wins() {
        let mut model = Model::new("max=10,cpu=50,requests=1000", 2);
        model.run(900, 200.0);
        assert_eq!(model.changes, [(30, 4)]);
    }

    #[test]
    fn a_schedule_changes_the_number_at_once_and_wakes_a_service() {
        let mut model = Model::new("min=0,max=20,idle=1m", 0);
        model.facts.min = 20;
        model.run(600, 0.0);
        model.facts.min = 3;
        model.run(5, 0.0);
        assert_eq!(model.changes, [(5, 20), (605, 3)]);
    }

    #[test]
    fn a_service_sleeps_only_after_a_whole_idle_time_that_was_surely_quiet() {
        let doubts: [fn(&mut Facts); 5] = [
            |facts| facts.usage.open_requests = 1.0,
            |facts| facts.usage.silent_nodes = 1,
            |facts| facts.is_updating = true,
            |facts| facts.running_since = None,
            |facts| facts.now.0 += STEP_MS,
        ];
        for (place, doubt) in doubts.into_iter().enumerate() {
            let mut model = Model::new("min=0,max=3,idle=1m", 1);
            model.run(100, 0.1);
            model.run(55, 0.0);
            let quiet = model.facts.clone();
            doubt(&mut model.facts);
            model.run(5, 0.0);
            let doubted = model.facts.now;
            model.facts = Facts { now: doubted, tasks: model.facts.tasks, ..quiet };
            model.run(600, 0.0);
            assert_eq!(model.changes, [(doubted.0 / 1_000 + 60, 0)], "case {place}");
        }
    }

    fn any_model() -> impl Strategy<Value = (String, u64)> {
        let settings = (1..6_u32, 0..60_u32, prop::sample::select(vec!["cpu", "requests"]), 1..100_u32);
        let text =
            |(min, more, key, target): (u32, u32, &str, u32)| format!("min={min},max={},{key}={target}", min + more);
        (settings.prop_map(text), 0..70_u64)
    }

    fn any_curve() -> impl Strategy<Value = Vec<(u64, f64)>> {
        prop::collection::vec((5..400_u64, prop_oneof![Just(0.0), 0.0..300.0_f64, 0.0..5_000.0_f64]), 0..10)
    }

    proptest! {
        #[test]
        fn a_constant_load_ends_at_one_fitting_number_after_any_curve(
            (settings, first) in any_model(), curve in any_curve(), load in 0.0..3_000.0_f64,
        ) {
            let mut model = Model::new(&settings, first);
            curve.into_iter().for_each(|(seconds, load)| model.run(seconds, load));
            let mut numbers = vec![model.facts.tasks];
            model.changes.clear();
            model.run(1_500, load);
            numbers.extend(model.changes.drain(..).map(|(_, tasks)| tasks));
            prop_assert!(numbers.is_sorted() || numbers.iter().rev().is_sorted(), "{:?}", numbers);
            model.run(900, load);
            prop_assert!(model.changes.is_empty(), "{:?}", model.changes);

            let Autoscale { min, max, cpu, requests, .. } = model.autoscale;
            let (filled, tasks) = (load / f64::from(cpu.or(requests).unwrap()), model.facts.tasks as f64);
            prop_assert!(filled <= tasks * 1.101 || tasks >= f64::from(max), "{} for {}", tasks, filled);
            prop_assert!(tasks <= (filled / 0.899).max(filled.ceil()).max(f64::from(min)), "{} for {}", tasks, filled);
        }

        #[test]
        fn every_curve_keeps_the_range_and_the_pauses((settings, first) in any_model(), curve in any_curve()) {
            let mut model = Model::new(&settings, first);
            let (mut before, mut changed_at, mut grown_at) = (model.facts.tasks, None, 0);
            curve.into_iter().for_each(|(seconds, load)| model.run(seconds, load));
            for &(at, tasks) in &model.changes {
                prop_assert_eq!(model.autoscale.within(tasks), tasks);
                let pause = changed_at.map_or(u64::MAX, |changed_at: u64| at - changed_at);
                if tasks > before {
                    prop_assert!(pause >= 15 && tasks <= (before * 2).max(before + 4), "{:?}", model.changes);
                    grown_at = at;
                } else {
                    prop_assert!(pause >= 60 && at - grown_at >= 300, "{:?}", model.changes);
                }
                (before, changed_at) = (tasks, Some(at));
            }
        }
    }
}
