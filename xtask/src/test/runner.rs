//! Runs chosen tests tier by tier, and provides what each tier needs just before it.

use std::collections::BTreeMap;
use std::process::Command;

use super::nextest::{Catalog, Test};
use super::report::Report;
use super::tiers::Tier;
use super::tools::{self, Tools};
use super::{load, needs, shipped};
use crate::rights::{self, Rights};
use crate::sh;
use crate::times::Times;

/// Number of tests with rights that run at the same time. They mostly wait for the kernel and for timeouts.
const WITH_RIGHTS_AT_ONCE: &str = "4";

/// Command that runs another one as root without any rights, except to read and write the files of other users.
const WITHOUT_RIGHTS: &[&str] =
    &["setpriv", "--bounding-set", "-all,+dac_override,+dac_read_search,+fowner", "--inh-caps", "-all"];

/// Command that runs another one only on the processors that other work leaves idle.
const IN_BACKGROUND: &[&str] = &["nice", "-n", "19"];

struct Runner<'a> {
    catalog: &'a Catalog,
    times: &'a mut Times,
    tools: Tools,
    report: Report,
}

/// Runs the tests that this machine allows, and skips the others. With `checks_static`, also runs those of
/// [`shipped::OF_STATIC_LINKING`] with a static program.
pub fn run(catalog: &Catalog, tests: Vec<&Test>, checks_static: bool, times: &mut Times) -> Report {
    let mut runner = Runner { catalog, times, tools: Tools::default(), report: Report::default() };
    let mut tiers = runner.allowed(tests);
    // The heavy tests run one at a time, which leaves processors idle. Simulations can use them, because their time is virtual.
    let mut take = |tier| tiers.remove(&tier).unwrap_or_default();
    let heavy = take(Tier::HeavyClusters);
    let simulations =
        if heavy.is_empty() { Vec::new() } else { [Tier::Simulations, Tier::ManySeeds].map(take).concat() };
    for (tier, tests) in &tiers {
        runner.run_tier(*tier, tests);
    }
    let of_static = tiers.values().flatten().filter(|test| checks_static && test.is_in(shipped::OF_STATIC_LINKING));
    runner.beside(&simulations, |runner| {
        runner.run_static(&of_static.copied().collect::<Vec<_>>());
        runner.run_tier(Tier::HeavyClusters, &heavy);
    });
    runner.report
}

impl Runner<'_> {
    /// Sorts the tests into tiers, without those that this machine does not allow.
    fn allowed<'t>(&mut self, tests: Vec<&'t Test>) -> BTreeMap<Tier, Vec<&'t Test>> {
        let (own, reason) = Rights::of_this_process();
        let lack = reason.map(|reason| format!("{reason}.\nTo run them: {}", rights::advice()));
        let obstacles: BTreeMap<_, _> =
            self.tools.missing(&tests).into_iter().filter_map(|need| Some((need, tools::obstacle(need)?))).collect();
        let mut tiers = BTreeMap::<_, Vec<_>>::new();
        for test in tests {
            let obstacle = needs::of(test).iter().rev().find_map(|need| obstacles.get(need));
            match lack.as_ref().filter(|_| needs::rights(test) > own).or(obstacle) {
                Some(reason) => self.report.skip(test, reason),
                None => tiers.entry(Tier::of(test)).or_default().push(test),
            }
        }
        tiers
    }

    fn run_tier(&mut self, tier: Tier, tests: &[&Test]) {
        if !tests.is_empty() && self.prepare(tier.name(), tests) {
            self.run_shown(tier.name(), self.command(tier, tests), tests);
        }
    }

    fn run_static(&mut self, tests: &[&Test]) {
        const NAME: &str = "tests of static linking";
        if tests.is_empty() || !self.prepare(NAME, tests) {
            return;
        }
        match self.times.step("linking statically", shipped::link_static) {
            Ok(program) => {
                let mut command = self.command(Tier::Clusters, tests);
                command.env("RSWARM_BIN", program);
                self.run_shown(NAME, command, tests);
            }
            Err(error) => self.report.fail(format!("cannot prepare the {NAME}: {error}")),
        }
    }

    /// Runs simulations at the lowest priority during other work, and shows their output afterwards.
    fn beside(&mut self, simulations: &[&Test], work: impl FnOnce(&mut Self)) {
        if simulations.is_empty() {
            return work(self);
        }
        let mut command = self.catalog.command(&[IN_BACKGROUND, without_rights()].concat(), simulations);
        let (mut report, mut output) = (Report::default(), String::new());
        std::thread::scope(|scope| {
            let thread =
                scope.spawn(|| report.run("simulations", &mut command, simulations.len(), |line| output += line));
            work(self);
            if self.times.step("the rest of the simulations", || thread.join()).is_err() {
                self.report.fail("the thread of the simulations has panicked".to_owned());
            }
        });
        eprint!("{output}");
        self.report.add(report);
    }

    /// Installs and builds what the tests need. If that fails, so does the run, but the other tiers still get their turn.
    fn prepare(&mut self, name: &str, tests: &[&Test]) -> bool {
        let missing = self.tools.missing(tests);
        if !missing.is_empty()
            && let Err(error) = self.times.step(&format!("preparing the {name}"), || self.tools.provide(missing))
        {
            self.report.fail(format!("cannot prepare the {name}: {error}"));
            tests.iter().for_each(|test| self.report.skip(test, "their preparation has failed."));
            return false;
        }
        true
    }

    fn run_shown(&mut self, name: &str, mut command: Command, tests: &[&Test]) {
        self.times.step(name, || self.report.run(name, &mut command, tests.len(), |line| eprint!("{line}")));
    }

    fn command(&self, tier: Tier, tests: &[&Test]) -> Command {
        let needs_rights = tests.iter().any(|test| needs::rights(test) > Rights::User);
        let mut command = self.catalog.command(if needs_rights { &[] } else { without_rights() }, tests);
        self.tools.add_to(&mut command);
        match tier {
            Tier::WithRights => command.args(["--test-threads", WITH_RIGHTS_AT_ONCE]),
            Tier::MainClusters | Tier::Clusters if tests.len() > 1 => {
                command.arg(format!("--test-threads={}", load::labs_at_once()))
            }
            Tier::HeavyClusters | Tier::ManySeeds => command.arg("--test-threads=1"),
            Tier::Long => command.args(["--test-threads=2", "--profile=long"]),
            _ => &mut command,
        };
        command
    }
}

/// Returns [`WITHOUT_RIGHTS`] if it works here. Tests that need no rights get none, so that they also pass on other machines.
fn without_rights() -> &'static [&'static str] {
    let works = sh::output(sh::command(WITHOUT_RIGHTS[0], &WITHOUT_RIGHTS[1..]).arg("true")).is_ok();
    if works { WITHOUT_RIGHTS } else { &[] }
}
