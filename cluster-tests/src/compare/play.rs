//! Takes each step on all engines, waits for their rest, and judges the differences.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use rswarm_lab::{Lab, Output, until};

use super::engine::{Dockerd, Engine, PATIENCE, Program};
use super::excuses::{self, Effect, Excuse, Situation};
use super::facts::{self, Facts, Kind, Observer};
use super::plan::UP;
use super::registry::Registry;
use super::{Script, Variant};

/// Time for rswarm to reach Docker's state where an excuse allows it to stay behind. If it is too short, the script only
/// ends early.
const EXCUSED_WAIT: Duration = Duration::from_secs(8);

/// The result of a script.
#[derive(Debug, Default)]
pub struct Played {
    /// Number of steps after which both sides agreed.
    pub steps: usize,
    /// Names of the excuses that the script has needed.
    pub excuses: BTreeSet<&'static str>,
    pub failure: Option<Failure>,
}

/// The first step with differences that have no excuse.
#[derive(Debug)]
pub struct Failure {
    step: String,
    differences: Vec<Difference>,
    output: String,
}

#[derive(Debug)]
struct Difference {
    kind: Kind,
    text: String,
}

impl Failure {
    /// Returns whether another failure probably has the same cause.
    pub fn is_like(&self, other: &Self) -> bool {
        let kind = |failure: &Self| failure.differences.first().map(|first| first.kind);
        self.step == other.step && kind(self) == kind(other)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "after `{}`:", self.step)?;
        self.differences.iter().try_for_each(|one| writeln!(f, "  {:?} {}", one.kind, one.text))?;
        write!(f, "{}", self.output)
    }
}

/// Plays a script in a new lab.
///
/// # Errors
/// If the lab cannot be set up, a step does not end, or Docker does not come to rest.
pub fn play(script: &Script, dockerd: Dockerd) -> Result<Played> {
    let third = matches!(script.variant, Variant::SecondNode | Variant::BesidePrevious).then_some("other");
    let lab = Lab::builder().hosts(["home", "docker"].into_iter().chain(third)).build()?;
    let played = Game::set_up(&lab, script, dockerd).and_then(Game::play);
    if !played.as_ref().is_ok_and(|played| played.failure.is_none()) {
        lab.collect()?;
    }
    played
}

struct Game<'a> {
    lab: &'a Lab,
    script: &'a Script,
    registry: Registry<'a>,
    docker: Engine<'a>,
    rswarm: Engine<'a>,
    /// The earlier release, until one of its steps ends differently.
    earlier: Option<Engine<'a>>,
    of_docker: Observer,
    of_rswarm: Observer,
    /// rswarm's standard error in the previous step, if that was a successful `up`.
    last_up: Option<String>,
    played: Played,
}

impl<'a> Game<'a> {
    fn set_up(lab: &'a Lab, script: &'a Script, dockerd: Dockerd) -> Result<Self> {
        let manager = |name: &str, program| -> Result<Engine<'a>> {
            let engine = Engine::start(lab.host(name), program)?;
            engine.run(&format!("rswarm init --advertise-addr {}", engine.host.address()))?.text()?;
            Ok(engine)
        };
        let rswarm = match script.variant {
            Variant::Upgrade => manager("home", Program::Earlier)?,
            _ => manager("home", Program::Present)?,
        };
        let mut earlier = None;
        match script.variant {
            Variant::OneNode | Variant::Upgrade => {}
            Variant::BesidePrevious => earlier = Some(manager("other", Program::Earlier)?),
            Variant::BackupTarget => {
                rswarm.run("rswarm backup-target create --default spare /srv/.backups")?.text()?;
            }
            Variant::SecondNode => {
                let token = rswarm.run("rswarm join-token --quiet worker")?.text()?;
                let join = format!("rswarm join --token {} {}:2377", token.trim(), rswarm.host.address());
                Engine::start(lab.host("other"), Program::Present)?.run(&join)?.text()?;
            }
        }
        let (registry, docker) =
            (Registry::create(lab.client())?, Engine::start(lab.host("docker"), Program::Docker(dockerd))?);
        let (of_docker, of_rswarm, played) = Default::default();
        Ok(Self { lab, script, registry, docker, rswarm, earlier, of_docker, of_rswarm, last_up: None, played })
    }

    fn play(mut self) -> Result<Played> {
        for (number, step) in self.script.steps.iter().enumerate() {
            eprintln!("step {number}: {step}");
            let situation = Situation::read(&self.docker, self.script, number)?;
            let excuses: Vec<&Excuse> = excuses::all().filter(|excuse| (excuse.applies)(&situation)).collect();
            let (mut differences, output) = self.take(step, &excuses)?;
            let parting = excuses.iter().find(|excuse| excuse.effect == Effect::Parts);
            if differences.is_empty() {
                differences = self.compare(&excuses, if parting.is_some() { EXCUSED_WAIT } else { PATIENCE })?;
            }
            if !differences.is_empty() {
                match parting {
                    Some(excuse) => self.played.excuses.extend([excuse.name]),

                    None => self.played.failure = Some(Failure { step: step.clone(), differences, output }),
                }
                break;
            }
            self.engines().try_for_each(|engine| facts::write_rows(engine, number))?;
            self.played.steps += 1;
        }
        Ok(self.played)
    }

    fn engines(&self) -> impl Iterator<Item = &Engine<'a>> {
        [&self.rswarm, &self.docker].into_iter().chain(&self.earlier)
    }

    /// Takes a step. Returns the differences between its results, and the output for a report.
    fn take(&mut self, step: &str, excuses: &[&Excuse]) -> Result<(Vec<Difference>, String)> {
        let last_up = self.last_up.take();
        match step {
            "crash" => self.engines().try_for_each(Engine::crash)?,
            "reboot" => {
                self.engines().try_for_each(Engine::reboot)?;
                // The lab gives a host another hardware address at each boot.
                self.lab.client().exec(&["ip", "neighbour", "flush", "all"])?.text()?;
            }
            "upgrade" => self.rswarm.upgrade()?,
            "registry stop" => self.registry.stop()?,
            "registry start" => self.registry.start()?,
            _ if step.starts_with("push ") => self.registry.run(step)?,
            _ => return self.type_command(step, excuses, last_up),
        }
        Ok(Default::default())
    }

    fn type_command(
        &mut self,
        step: &str,
        excuses: &[&Excuse],
        last_up: Option<String>,
    ) -> Result<(Vec<Difference>, String)> {
        let ours = self.rswarm.run(step)?;
        let mut output = format!("rswarm said:\n{}", ours.stderr);
        eprint!("{}", ours.stderr);
        if let Some(refusal) = excuses.iter().find(|excuse| excuse.effect == Effect::Refuses && !ours.is_success()) {
            // The others skip the step, so the comparison of facts shows whether the refusal has changed anything.
            self.played.excuses.insert(refusal.name);
            return Ok((Vec::new(), output));
        }
        let other_end = |who: &str, theirs: &Output| {
            let text = format!("{who} has {}, and rswarm {}", theirs.status, ours.status);
            (theirs.is_success() != ours.is_success()).then_some(Difference { kind: Kind::Success, text })
        };
        let theirs = self.docker.run(step)?;
        output += &format!("Docker said:\n{}", theirs.stderr);
        let mut differences = Vec::from_iter(other_end("Docker", &theirs));
        // A release that hangs has not succeeded either.
        match self.earlier.as_ref().and_then(|earlier| earlier.run(step).ok()).filter(Output::is_success) {
            Some(theirs) => differences.extend(other_end("the earlier release", &theirs)),
            None if ours.is_success() => self.earlier = None,
            None => {}
        }
        if step == UP && ours.is_success() {
            let is_new =
                |line: &&str| line.contains("warning") && last_up.as_ref().is_some_and(|it| !it.contains(line));
            let warnings = ours.stderr.lines().filter(is_new);
            differences.extend(warnings.map(|line| Difference { kind: Kind::NewWarning, text: line.to_owned() }));
            self.last_up = Some(ours.stderr);
        }
        Ok((differences, output))
    }

    /// Waits until rswarm has Docker's facts. Returns the differences that are left after the time limit.
    fn compare(&mut self, excuses: &[&Excuse], limit: Duration) -> Result<Vec<Difference>> {
        let excuse_of = |one: &Difference| excuses.iter().find(|excuse| excuse.allows(one.kind));
        let mut last = Err(anyhow!("no facts"));
        let waited = until("both sides agree", limit, || {
            last = self.differences();
            last.as_ref().is_ok_and(|all| all.iter().all(|one| excuse_of(one).is_some()))
        });
        if waited.is_err() && last.is_err() {
            until("both sides are at rest", PATIENCE, || {
                last = self.differences();
                last.is_ok()
            })
            .with_context(|| format!("{last:?}"))?;
        }
        let mut differences = last?;
        self.played.excuses.extend(differences.iter().filter_map(excuse_of).map(|excuse| excuse.name));
        differences.retain(|one| excuse_of(one).is_none());
        Ok(differences)
    }

    fn differences(&mut self) -> Result<Vec<Difference>> {
        let (client, step) = (self.lab.client(), self.played.steps);
        let theirs = self.of_docker.read(&self.docker, client, step)?;
        // Docker also lists the containers that it is about to restart.
        let running = theirs.keys().filter(|(kind, _)| *kind == Kind::Process).count();
        ensure!(self.docker.list("/containers/json", "")?.len() == running, "Docker is not at rest");
        let mut ours = self.of_rswarm.read(&self.rswarm, client, step)?;
        if self.last_up.is_some() {
            // Problems are indented below their section.
            let status = self.rswarm.run("rswarm status")?.text()?;
            let problems = status.lines().filter(|line| line.starts_with(' '));
            ours.extend(problems.map(|line| ((Kind::Finding, String::new()), line.trim().to_owned())).take(1));
        }
        let mut all = differences_of(&theirs, &ours);
        if self.rswarm.program == Program::Earlier {
            // Before its upgrade, an earlier release only has to run the same containers on the same data.
            all.retain(|one| [Kind::Process, Kind::MountedRows].contains(&one.kind));
        }
        Ok(all)
    }
}

fn differences_of(theirs: &Facts, ours: &Facts) -> Vec<Difference> {
    let keys: BTreeSet<_> = theirs.keys().chain(ours.keys()).filter(|key| theirs.get(key) != ours.get(key)).collect();
    let told = |key: &(Kind, String)| {
        let [theirs, ours] = [theirs, ours].map(|facts| facts.get(key).map_or("nothing", String::as_str));
        Difference { kind: key.0, text: format!("{}: Docker has {theirs}, and rswarm {ours}", key.1) }
    };
    keys.into_iter().map(told).collect()
}
