//! Groups instructions into stages, resolves the names of stages, contexts and images, and orders the needed stages.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::checks::{self, Checks};
use crate::command::{self, Command, FromCommand, Statement};
use crate::expand::{Expander, Variables};
use crate::limits::{self, Budget};
use crate::lines::{self, Line};
use crate::names::{self, Platform};
use crate::plan::{Error, ImageName, Lines, Options, Source};
use crate::setting::{self, Config, Setting};

/// The whole OCI config document of each image.
pub(crate) type Images = BTreeMap<ImageName, Config>;

/// All stages of a Dockerfile. A [`Source::Stage`] in here is a position in the file, not in the plan.
pub(crate) struct Stages<'a> {
    pub(crate) options: &'a Options,
    pub(crate) escape: char,
    pub(crate) target_platform: Platform,
    pub(crate) build_platform: Platform,
    /// The platform arguments, and the arguments before the first `FROM` that have a value.
    pub(crate) global_args: Variables,
    pub(crate) all: Vec<WrittenStage>,
    /// The named contexts by their full image name, because `alpine` also replaces `docker.io/library/alpine:latest`.
    contexts: BTreeMap<String, &'a str>,
}

pub(crate) struct WrittenStage {
    /// The stage's name in lower case, or empty.
    pub(crate) name: String,
    pub(crate) from: Line,
    pub(crate) base: Source,
    pub(crate) platform: Platform,
    pub(crate) statements: Vec<Statement>,
    /// A named context takes the place of this stage, so its instructions are dropped.
    is_replaced: bool,
}

/// The stages and images that the target needs.
#[derive(Default)]
pub(crate) struct Needed {
    /// Positions of stages, each after those that it uses, with the `ONBUILD` triggers of its base.
    pub(crate) order: Vec<(usize, Vec<Statement>)>,
    /// Images whose configs are not known yet.
    pub(crate) missing: BTreeMap<ImageName, Lines>,
    entered: BTreeSet<usize>,
    finished: BTreeSet<usize>,
}

impl<'a> Stages<'a> {
    pub(crate) fn new(
        statements: Vec<Statement>,
        escape: char,
        options: &'a Options,
        checks: &mut Checks,
        budget: &Budget,
    ) -> Result<Self, Error> {
        let whole = |message| Lines::default().error(message);
        let build_platform = Platform::parse(&options.build_platform, "").map_err(whole)?;
        let target_platform = match options.target_platform.as_str() {
            "" => build_platform.clone(),
            text => Platform::parse(text, &build_platform.architecture).map_err(whole)?,
        };
        let context_names = options.file_contexts.iter().chain(options.image_contexts.keys());
        let mut stages = Self {
            global_args: predefined_args(&statements, options, &build_platform, &target_platform),
            contexts: context_names.map(|name| (context_key(name), name.as_str())).collect(),
            options,
            escape,
            target_platform,
            build_platform,
            all: Vec::new(),
        };
        let mut declared = BTreeSet::new();
        for Statement { line, command } in statements {
            match (command, stages.all.last_mut()) {
                (Command::From(from), _) => {
                    let stage = stages.begin(&from, &line, &declared, checks, budget);
                    stages.all.push(stage.map_err(|problem| command::invalid(&line, &problem))?);
                }
                (_, Some(stage)) if stage.is_replaced => {}
                (command, Some(stage)) => stage.statements.push(Statement { line, command }),
                (Command::Arg(arguments), None) => {
                    for (name, default) in arguments {
                        let value = match (options.args.get(&name), default) {
                            (Some(given), _) => Ok(Some(given.clone())),
                            (None, Some(default)) => {
                                Expander::new(&stages.global_args, escape, budget).word(&default).map(Some)
                            }
                            (None, None) => Ok(None),
                        };
                        let value = value.map_err(|problem| command::invalid(&line, &problem))?;
                        stages.global_args.extend(value.map(|value| (name.clone(), value)));
                        declared.insert(name);
                    }
                }
                (_, None) => return Err(command::invalid(&line, "no build stage has begun: start with FROM")),
            }
        }
        Ok(stages)
    }

    /// Finds the stages and images that the target needs, as far as the known images tell.
    pub(crate) fn needed(&self, images: &Images, budget: &Budget) -> Result<Needed, Error> {
        let target = match self.options.target.as_str() {
            "" => self.all.len().checked_sub(1).ok_or_else(|| "the Dockerfile has no FROM instruction".to_owned()),
            name => self.position(name).ok_or_else(|| {
                let hint = checks::hint(name, self.all.iter().map(|stage| stage.name.as_str()), "");
                format!("target stage \"{name}\" could not be found{hint}")
            }),
        };
        let target = target.map_err(|message| Lines::default().error(message))?;
        let mut needed = Needed::default();
        self.need(&Source::Stage(target), Lines::default(), images, budget, &mut needed)?;
        Ok(needed)
    }

    /// Resolves the value of `--from`.
    pub(crate) fn source(&self, name: &str) -> Result<Source, String> {
        if let Ok(number) = name.parse::<i64>() {
            let position = usize::try_from(number).ok().filter(|position| *position < self.all.len());
            return position.map(Source::Stage).ok_or_else(|| format!("invalid stage index {number}"));
        }
        let stage = self.position(name).map(|at| match &self.all[at] {
            WrittenStage { is_replaced: true, base, .. } => base.clone(),
            _ => Source::Stage(at),
        });
        Ok(stage.unwrap_or_else(|| self.outside(name, &self.target_platform)))
    }

    /// Returns the stage's name, or `stage-N` if it has none.
    pub(crate) fn label(&self, position: usize) -> String {
        match self.all[position].name.as_str() {
            "" => format!("stage-{position}"),
            name => name.to_owned(),
        }
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.all.iter().rposition(|stage| stage.name.eq_ignore_ascii_case(name))
    }

    /// Resolves a name that is not the name of a stage.
    fn outside(&self, name: &str, platform: &Platform) -> Source {
        let image = |reference: &str| match reference {
            "scratch" => Source::Scratch,
            _ => Source::Image(ImageName { reference: reference.to_owned(), platform: platform.to_string() }),
        };
        match self.contexts.get(&context_key(name)).filter(|_| name != "scratch") {
            None => image(name),
            Some(context) => match self.options.image_contexts.get(*context) {
                Some(reference) => image(reference),
                None => Source::Context((*context).to_owned()),
            },
        }
    }

    fn begin(
        &self,
        from: &FromCommand,
        line: &Line,
        declared: &BTreeSet<String>,
        checks: &mut Checks,
        budget: &Budget,
    ) -> Result<WrittenStage, String> {
        if self.all.len() == limits::STAGES {
            return Err(format!("too many stages: at most {}", limits::STAGES));
        }
        let mut expander = Expander::new(&self.global_args, self.escape, budget);
        let base = expander.word(&from.base)?;
        let platform = from.platform.as_ref().map(|platform| expander.word(platform)).transpose()?;
        for name in expander.unset.difference(declared) {
            checks.warn(checks::UNDEFINED_IN_FROM, line, || {
                let hint = checks::hint(name, self.global_args.keys().chain(declared).map(String::as_str), "");
                format!("FROM argument '{name}' is not declared{hint}")
            });
        }
        if base.is_empty() {
            return Err(format!("base name ({}) should not be blank", from.base));
        }
        let platform = match platform {
            Some(text) => Platform::parse(&text, &self.build_platform.architecture)?,
            None => self.target_platform.clone(),
        };
        let name = from.alias.as_ref().map_or(String::new(), |(_, name)| name.to_ascii_lowercase());
        let is_replaced = !name.is_empty() && self.contexts.contains_key(&context_key(&name));
        let (base, platform) = match self.position(&base) {
            _ if is_replaced => (self.outside(&name, &platform), platform),
            Some(at) => (Source::Stage(at), self.all[at].platform.clone()),
            None => (self.outside(&base, &platform), platform),
        };
        Ok(WrittenStage { name, from: line.clone(), base, platform, statements: Vec::new(), is_replaced })
    }

    /// Adds `source`, which the instruction at `lines` uses, after everything that it needs itself.
    fn need(
        &self,
        source: &Source,
        lines: Lines,
        images: &Images,
        budget: &Budget,
        needed: &mut Needed,
    ) -> Result<(), Error> {
        let position = match source {
            Source::Stage(position) if !needed.finished.contains(position) => *position,
            Source::Image(image) if !images.contains_key(image) => {
                needed.missing.entry(image.clone()).or_insert(lines);
                return Ok(());
            }
            _ => return Ok(()),
        };
        if !needed.entered.insert(position) {
            return Err(lines.error(format!("circular dependency detected on stage: {}", self.label(position))));
        }
        let stage = &self.all[position];
        self.need(&stage.base, stage.from.lines, images, budget, needed)?;
        let triggers = self.triggers(stage, images, budget).map_err(|problem| {
            stage.from.lines.error(format!("invalid ONBUILD trigger of the base image: {problem}"))
        })?;
        for Statement { line, command } in triggers.iter().chain(&stage.statements) {
            for name in command.sources() {
                let source = self.source(name).map_err(|problem| command::invalid(line, &problem))?;
                self.need(&source, line.lines, images, budget, needed)?;
            }
        }
        needed.finished.insert(position);
        needed.order.push((position, triggers));
        Ok(())
    }

    /// Returns the `ONBUILD` instructions of a stage's base, as if they were on the line of `FROM`.
    fn triggers(&self, stage: &WrittenStage, images: &Images, budget: &Budget) -> Result<Vec<Statement>, String> {
        let texts = match &stage.base {
            Source::Image(image) if !stage.is_replaced => {
                let config = images.get(image).and_then(|image| image.get("config")).and_then(Value::as_object);
                config.map(|config| setting::texts(config, "OnBuild")).unwrap_or_default()
            }
            Source::Stage(base) => {
                let trigger = |statement: &Statement| match &statement.command {
                    Command::Setting(Setting::OnBuild(text)) => Some(text.clone()),
                    _ => None,
                };
                self.all[*base].statements.iter().filter_map(trigger).collect()
            }
            _ => Vec::new(),
        };
        if texts.len() + stage.statements.len() > limits::INSTRUCTIONS {
            return Err(format!("too many instructions: at most {}", limits::INSTRUCTIONS));
        }
        let parse = |text: &String| {
            budget.spend(text.len() + size_of::<Statement>())?;
            let all = lines::split(text).map_err(|error| error.message)?.lines;
            let [line] = <[Line; 1]>::try_from(all).map_err(|_| "it must be exactly one instruction")?;
            let line = Line { lines: stage.from.lines, ..line };
            match Statement::parse(line, self.escape).map_err(|error| error.message)? {
                Statement { command: Command::From(_), .. } => Err("FROM isn't allowed".to_owned()),
                statement => Ok(statement),
            }
        };
        texts.iter().map(parse).collect()
    }
}

fn context_key(name: &str) -> String {
    names::full_image_name(name).to_ascii_lowercase()
}

/// Returns the arguments that exist without an `ARG` instruction. Build arguments override them.
fn predefined_args(statements: &[Statement], options: &Options, build: &Platform, target: &Platform) -> Variables {
    let last_name = statements.iter().rev().find_map(|statement| match &statement.command {
        Command::From(from) => Some(from.alias.as_ref().map(|(_, name)| name.to_ascii_lowercase())),
        _ => None,
    });
    let stage = Some(options.target.clone()).filter(|name| !name.is_empty()).or(last_name.flatten());
    let mut args = Variables::from([("TARGETSTAGE".to_owned(), stage.unwrap_or_else(|| "default".into()))]);
    for (prefix, platform) in [("BUILD", build), ("TARGET", target)] {
        let Platform { os, architecture, variant } = platform.clone();
        let parts = [
            ("PLATFORM", platform.to_string()),
            ("OS", os),
            ("OSVERSION", String::new()),
            ("ARCH", architecture),
            ("VARIANT", variant),
        ];
        args.extend(parts.map(|(name, value)| (format!("{prefix}{name}"), value)));
    }
    for (name, value) in &mut args {
        if let Some(given) = options.args.get(name) {
            value.clone_from(given);
        }
    }
    args
}
