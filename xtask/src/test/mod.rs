//! `cargo xtask test`: chooses tests, runs those that this machine allows, and counts the results.

mod load;
mod needs;
mod nextest;
mod report;
mod runner;
pub mod shipped;
mod sources;
mod tiers;
pub mod tools;

use std::collections::BTreeSet;
use std::process::ExitCode;

use nextest::{Catalog, Test};
pub use tiers::Suite;
use tiers::Tier;

use crate::rights::Rights;
use crate::times::Times;
use crate::{Result, host};

const USAGE: &str = "usage: cargo xtask test [--all | --quick | --heavy | --long] [--no-skip] [NAME…]
       NAME can be a crate. To see the output of passed tests too, set NEXTEST_SUCCESS_OUTPUT=immediate";

/// The arguments of `cargo xtask test`.
#[derive(Debug, Default, PartialEq)]
pub struct Request {
    pub suite: Option<Suite>,
    /// Parts of the names of the wanted tests. Empty means the whole suite.
    pub names: Vec<String>,
    /// A skipped test is a failure.
    pub refuses_skipped: bool,
}

impl Request {
    pub fn parse(args: &[&str]) -> Result<Request> {
        let suites =
            [("--all", Suite::All), ("--quick", Suite::Quick), ("--heavy", Suite::Heavy), ("--long", Suite::Long)];
        let mut request = Request::default();
        for &arg in args {
            match suites.iter().find(|(option, _)| *option == arg) {
                Some((_, suite)) if request.suite.is_none_or(|earlier| earlier == *suite) => {
                    request.suite = Some(*suite)
                }
                Some(_) => return Err(format!("{arg} contradicts an earlier option\n       {USAGE}").into()),
                None if arg == "--no-skip" => request.refuses_skipped = true,
                None if arg.starts_with('-') || arg.trim().is_empty() => {
                    return Err(format!("unknown argument {arg:?}\n       {USAGE}").into());
                }
                None => request.add_name(arg),
            }
        }
        Ok(request)
    }

    /// A full name has a space after its program, so the shell passes a pasted one as two words.
    fn add_name(&mut self, word: &str) {
        let is_program = |name: &str| (name.starts_with("rswarm") || name.starts_with("xtask")) && !name.contains(' ');
        match self.names.last_mut() {
            Some(last) if is_program(last) && !is_program(word) => *last = format!("{last} {word}"),
            _ => self.names.push(word.to_owned()),
        }
    }

    fn suite(&self) -> Suite {
        self.suite.unwrap_or(if self.names.is_empty() { Suite::Main } else { Suite::All })
    }

    /// Compiles the programs that have the wanted tests.
    fn build(&self) -> Result<Catalog> {
        if self.names.is_empty() {
            return Catalog::build(self.suite().targets());
        }
        let (sources, mut targets) = (sources::all()?, BTreeSet::new());
        for name in &self.names {
            let found = sources::targets(&sources, name);
            if found.is_empty() {
                return Err(format!("no test has {name:?} in its name").into());
            }
            targets.extend(found);
        }
        Catalog::build(&Vec::from_iter(targets))
    }

    /// Returns the wanted tests. Fails if a name selects none, so that a typo does not pass.
    fn choose<'t>(&self, all: &'t [Test]) -> Result<Vec<&'t Test>> {
        let is_wanted = |test: &&Test| {
            self.suite().has(Tier::of(test))
                && (self.names.is_empty() || self.names.iter().any(|name| test.name.contains(name)))
        };
        let chosen: Vec<&Test> = all.iter().filter(is_wanted).collect();
        let Some(name) = self.names.iter().find(|name| !chosen.iter().any(|test| test.is_in(&[name]))) else {
            return Ok(chosen);
        };
        Err(match all.iter().filter(|test| test.is_in(&[name])).map(Tier::of).min() {
            None => format!("no test has {name:?} in its name"),
            Some(Tier::Long) => format!("{name:?} names only long tests; run: cargo xtask test --long {name:?}"),
            Some(Tier::Apart) => format!("{name:?} names only ignored tests; their attribute says how to run them"),
            Some(_) => format!("the option excludes all tests with this name; leave it out: cargo xtask test {name:?}"),
        }
        .into())
    }
}

/// Builds and runs tests. The last line of the output has the numbers of passed, failed and skipped tests.
pub fn run(request: &Request) -> Result<ExitCode> {
    require_tokio_unstable()?;
    let suite = request.suite();
    if suite == Suite::Long || !cfg!(target_os = "linux") {
        host::require_supported()?;
        Rights::Hosts.require("the long test")?;
    }
    let mut times = Times::default();
    let catalog = times.step("compiling the tests", || request.build())?;
    let checks_static = request.names.is_empty() && matches!(suite, Suite::All | Suite::Rest);
    let mut report = runner::run(&catalog, request.choose(&catalog.tests)?, checks_static, &mut times);
    if request.refuses_skipped {
        report.refuse_skipped();
    }
    times.show();
    report.show()?;
    if suite == Suite::Main {
        println!("These were the main tests. To run all tests of CI: cargo xtask test --all");
    }
    println!("{}", report.summary());
    Ok(if report.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Checks that the code is built with `tokio_unstable`, which the simulator needs.
///
/// .cargo/config.toml sets this flag, but RUSTFLAGS silently replaces it.
fn require_tokio_unstable() -> Result<()> {
    for name in ["CARGO_ENCODED_RUSTFLAGS", "RUSTFLAGS", "CARGO_BUILD_RUSTFLAGS"] {
        if let Ok(flags) = std::env::var(name)
            && !flags.contains("tokio_unstable")
        {
            return Err(format!(
                "{name}={flags:?} replaces the flags of .cargo/config.toml: unset it, or add --cfg tokio_unstable"
            )
            .into());
        }
    }
    if cfg!(tokio_unstable) {
        Ok(())
    } else {
        Err("built without cfg(tokio_unstable): is .cargo/config.toml overridden?".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(line: &str) -> String {
        let all = [("a unit", false), ("rswarm-lab::netns dns::short", false), ("rswarm-lab::netns dns::slow", true)]
            .map(|(name, is_ignored)| Test { name: name.to_owned(), is_ignored });
        let args: Vec<&str> = line.split_whitespace().collect();
        match Request::parse(&args).and_then(|request| request.choose(&all)) {
            Ok(tests) => tests.iter().map(|test| test.name.as_str()).collect::<Vec<_>>().join(", "),
            Err(error) => error.to_string().lines().next().unwrap().to_owned(),
        }
    }

    #[test]
    fn options_and_names_choose_the_tests() {
        for (line, expected) in [
            ("", "a unit"),
            ("--all --no-skip", "a unit, rswarm-lab::netns dns::short"),
            ("dns::", "rswarm-lab::netns dns::short"),
            ("dns:: --long", "rswarm-lab::netns dns::slow"),
            ("rswarm-lab::netns dns::short unit", "a unit, rswarm-lab::netns dns::short"),
            ("rswarm-lab::netns unit", r#"no test has "rswarm-lab::netns unit" in its name"#),
            ("unit typo", r#"no test has "typo" in its name"#),
            ("slow", r#""slow" names only long tests; run: cargo xtask test --long "slow""#),
            (
                "--quick short",
                r#"the option excludes all tests with this name; leave it out: cargo xtask test "short""#,
            ),
            ("--quick --all", "--all contradicts an earlier option"),
            ("--al", r#"unknown argument "--al""#),
        ] {
            assert_eq!(chosen(line), expected, "{line}");
        }
    }
}
