//! Follows the instructions of each needed stage, and records their steps, config and history.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::sort::SortExt;
use serde_json::{Map, Value, json};

use crate::checks::{self, Checks};
use crate::command::{self, Command, RunCommand, Statement};
use crate::expand::{Expander, Variables};
use crate::limits::{self, Budget};
use crate::lines::{self, Directive, Heredoc, Line};
use crate::plan::{
    Action, Error, HistoryEntry, ImageName, Instruction, Lines, Mount, Options, Plan, Planned, Run, Source, Stage, Step,
};
use crate::run::MountPlace;
use crate::setting::{self, CommandLine, Config, EnvIndex, Setting};
use crate::stages::{Images, Stages, WrittenStage};
use crate::{copy, names, run, words};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const PROXY_VARIABLES: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"];
/// The parts of a base image's config document that the new image inherits, apart from `config`.
const INHERITED: [&str; 6] = ["architecture", "os", "os.version", "os.features", "variant", "author"];
/// The inherited parts of `config`. The others describe the container that the base image was committed from.
const INHERITED_DEFAULTS: [&str; 13] = [
    "User",
    "ExposedPorts",
    "Env",
    "Entrypoint",
    "Cmd",
    "Volumes",
    "WorkingDir",
    "Labels",
    "StopSignal",
    "ArgsEscaped",
    "Healthcheck",
    "Shell",
    "StopTimeout",
];

/// Plans the build of the Dockerfile `text`. `images` has the whole OCI config document of each image known so far.
///
/// # Errors
///
/// If the Dockerfile is not valid, or exceeds one of the [`limits`].
pub fn plan(text: &str, options: &Options, images: &BTreeMap<ImageName, Map<String, Value>>) -> Result<Planned, Error> {
    let document = lines::split(text)?;
    let overridden = |name: &str, directive: Option<Directive>| {
        let given = options.args.get(name).filter(|value| !value.is_empty());
        given.map(|value| Directive { value: value.clone(), lines: Lines::default() }).or(directive)
    };
    if let Some(syntax) = overridden("BUILDKIT_SYNTAX", document.syntax) {
        check_frontend(&syntax)?;
    }
    let mut checks = match overridden("BUILDKIT_DOCKERFILE_CHECK", document.check) {
        Some(Directive { value, lines }) => Checks::parse(&value).map_err(|message| lines.error(message))?,
        None => Checks::default(),
    };
    if document.lines.is_empty() {
        return Err(Lines::default().error("the Dockerfile cannot be empty"));
    }
    let statements = document.lines.into_iter().map(|line| Statement::parse(line, document.escape));
    let statements = statements.collect::<Result<Vec<_>, _>>()?;
    checks.examine(&statements);

    let budget = Budget::default();
    let written = Stages::new(statements, document.escape, options, &mut checks, &budget)?;
    let needed = written.needed(images, &budget)?;
    if !needed.missing.is_empty() {
        return Ok(Planned::NeedsImages(needed.missing.into_iter().collect()));
    }
    let positions = needed.order.iter().map(|(position, _)| *position).zip(0..).collect();
    let mut planner =
        Planner { written: &written, images, budget: &budget, positions, checks, done: Vec::new(), steps: 0 };
    for (position, triggers) in &needed.order {
        planner.add_stage(*position, triggers)?;
    }
    planner.finish().map(Planned::Ready)
}

/// Accepts the frontends that understand the same language as this crate.
fn check_frontend(Directive { value, lines }: &Directive) -> Result<(), Error> {
    let name = words::first(value).0;
    let repository = name.split('@').next().unwrap_or_default();
    let mut parts = repository.rsplit('/');
    let image = parts.next().and_then(|last| last.split(':').next());
    if matches!((parts.next(), image), (Some("docker"), Some("dockerfile" | "dockerfile-upstream"))) {
        return Ok(());
    }
    Err(lines.error(format!(
        "the frontend \"{name}\" is not supported: rswarm builds only docker/dockerfile\n\
         build it in a BuildKit container: docker buildx create --driver docker-container --use, then docker buildx build --load"
    )))
}

struct Planner<'a> {
    written: &'a Stages<'a>,
    images: &'a Images,
    budget: &'a Budget,
    /// The position of each needed stage in the plan, by its position in the file.
    positions: BTreeMap<usize, usize>,
    checks: Checks,
    done: Vec<(Stage, State)>,
    steps: usize,
}

/// The result of a stage's instructions so far. A stage that is based on another one starts with a copy.
#[derive(Clone, Default)]
struct State {
    /// The parts of the config document that [`INHERITED`] names.
    document: Config,
    config: Config,
    env: EnvIndex,
    base_image: Option<ImageName>,
    history: Vec<HistoryEntry>,
    /// The values of `ENV` and `ARG`.
    variables: Variables,
    /// The names of all `ARG` instructions, each with the order of its first appearance.
    args: BTreeMap<String, usize>,
    has_workdir: bool,
    /// The lines of this stage's own `CMD`, `ENTRYPOINT` and `HEALTHCHECK`.
    own: BTreeMap<&'static str, Line>,
}

/// The effect of an instruction, apart from its changes to the [`State`].
#[derive(Default)]
struct Effect {
    action: Option<Action>,
    history: Option<String>,
    /// Variables that the instruction used although they have no value.
    unset: BTreeSet<String>,
}

impl Planner<'_> {
    fn add_stage(&mut self, position: usize, triggers: &[Statement]) -> Result<(), Error> {
        let written = &self.written.all[position];
        let base = self.planned(written.base.clone());
        let mut state =
            self.initial_state(written, &base).map_err(|problem| command::invalid(&written.from, &problem))?;
        let mut titles = Titles::new(self.written, position, triggers);
        let no_cache = self.written.options.no_cache.as_ref();
        let mut stage = Stage {
            title: match &written.base {
                Source::Image(image) => titles.next(&format!("FROM {}", names::full_image_name(&image.reference))),
                Source::Context(name) => titles.next(&format!("FROM {name}")),
                Source::Stage(base) => format!("[{}] FROM {}", self.written.label(position), self.written.label(*base)),
                Source::Scratch => format!("[{}] FROM scratch", self.written.label(position)),
            },
            base,
            lines: written.from.lines,
            platform: written.platform.to_string(),
            is_cache_ignored: no_cache.is_some_and(|names| {
                names.is_empty() || names.iter().any(|name| name.eq_ignore_ascii_case(&written.name))
            }),
            steps: Vec::new(),
            instructions: vec![Instruction { text: written.from.text.clone(), step: None }],
        };
        for (at, statement) in triggers.iter().chain(&written.statements).enumerate() {
            let line = &statement.line;
            let effect = self.follow(statement, &mut state).map_err(|problem| command::invalid(line, &problem))?;
            for name in effect.unset.iter().filter(|name| !state.args.contains_key(*name)) {
                self.checks.warn(checks::UNDEFINED_VARIABLE, line, || {
                    let hint = checks::hint(name, state.variables.keys().map(String::as_str), "$");
                    format!("Usage of undefined variable '${name}'{hint}")
                });
            }
            let step = effect.action.is_some().then_some(stage.steps.len());
            if let Some(action) = effect.action {
                self.steps += 1;
                if self.steps > limits::STEPS {
                    return Err(line.lines.error(format!("too many steps: at most {}", limits::STEPS)));
                }
                let trigger = if at < triggers.len() { "ONBUILD " } else { "" };
                let title = titles.next(&format!("{trigger}{}", self.shown(line, &action, &state)));
                stage.steps.push(Step { title, lines: line.lines, action });
            }
            if let Some(created_by) = effect.history {
                self.budget.spend(created_by.len()).map_err(|problem| command::invalid(line, &problem))?;
                state.history.push(HistoryEntry { created_by, step: step.map(|step| (self.done.len(), step)) });
            }
            stage.instructions.push(Instruction { text: line.text.clone(), step });
        }
        self.done.push((stage, state));
        Ok(())
    }

    fn finish(mut self) -> Result<Plan, Error> {
        let whole = |message| Lines::default().error(message);
        let last = self.done.last_mut().map(|(_, state)| std::mem::take(state));
        let State { mut document, mut config, base_image, history, .. } = last.unwrap_or_default();
        let Stages { options, target_platform, build_platform, .. } = self.written;
        let labels = options.labels.iter().map(|(name, value)| (name.clone(), json!(value)));
        setting::object(&mut config, "Labels").map_err(whole)?.extend(labels);
        // A build for another platform may cross-compile on a base image of this node's platform.
        if target_platform != build_platform || !document.contains_key("architecture") {
            document.insert("os".into(), json!(target_platform.os));
            document.insert("architecture".into(), json!(target_platform.architecture));
            document.insert("variant".into(), json!(target_platform.variant));
        }
        let is_empty = |value: &Value| [json!(null), json!(""), json!(false), json!([]), json!({})].contains(value);
        config.retain(|_, value| !is_empty(value));
        document.retain(|_, value| !is_empty(value));
        document.insert("config".into(), config.into());
        let stages = self.done.into_iter().map(|(stage, _)| stage).collect();
        Ok(Plan { stages, config: document, base_image, history, warnings: self.checks.finish()? })
    }

    /// Converts a stage's position in the file to its position in the plan.
    fn planned(&self, source: Source) -> Source {
        match source {
            Source::Stage(position) => Source::Stage(self.positions[&position]),
            other => other,
        }
    }

    fn source(&self, name: Option<&str>) -> Result<Option<Source>, String> {
        name.map(|name| self.written.source(name).map(|source| self.planned(source))).transpose()
    }

    fn initial_state(&mut self, stage: &WrittenStage, base: &Source) -> Result<State, String> {
        let mut state = State::default();
        match base {
            Source::Stage(position) => {
                state = State { own: BTreeMap::new(), ..self.done[*position].1.clone() };
                state.config.remove("OnBuild");
            }
            Source::Image(name) => {
                let image = &self.images[name];
                let part = |from: &Config, keys: &[&str]| -> Config {
                    keys.iter().filter_map(|key| Some(((*key).to_owned(), from.get(*key)?.clone()))).collect()
                };
                let config = image.get("config").and_then(Value::as_object);
                state.config = config.map(|config| part(config, &INHERITED_DEFAULTS)).unwrap_or_default();
                state.document = part(image, &INHERITED);
                state.base_image = Some(name.clone());
                let (os, architecture) = (setting::text(image, "os"), setting::text(image, "architecture"));
                if !architecture.is_empty() && (os != stage.platform.os || architecture != stage.platform.architecture)
                {
                    self.checks.warn(checks::BASE_PLATFORM, &stage.from, || {
                        format!("Base image {} is for {os}/{architecture}, not for {}", name.reference, stage.platform)
                    });
                }
            }
            Source::Scratch | Source::Context(_) => drop(state.config.insert("WorkingDir".into(), json!("/"))),
        }
        state.env = EnvIndex::of(&state.config);
        if !setting::variables(&state.config).contains_key("PATH") {
            state.env.set(&mut state.config, &[("PATH".into(), DEFAULT_PATH.into())]);
        }
        state.variables.extend(setting::variables(&state.config));
        let history = state.history.iter().map(|entry| entry.created_by.len());
        let variables = state.variables.iter().map(|(name, value)| name.len() + value.len());
        self.budget.spend(history.chain(variables).sum::<usize>() + json!(state.config).to_string().len())?;
        Ok(state)
    }

    fn follow(&mut self, Statement { line, command }: &Statement, state: &mut State) -> Result<Effect, String> {
        let mut expander = Expander::new(&state.variables, self.written.escape, self.budget);
        let (action, history) = match command {
            Command::From(_) => return Ok(Effect::default()),
            Command::Arg(arguments) => return self.declare(arguments, line, state),
            Command::Setting(written) => {
                let setting = written.expanded(&mut expander)?;
                let unset = expander.unset;
                return Ok(Effect { unset, ..self.set(&setting, line, state)? });
            }
            Command::Run(command) => {
                let (run, history) = self.run(command, line, state, &mut expander)?;
                (Action::Run(run), history)
            }
            Command::Copy(command) => {
                let from = self.source(command.from.as_deref())?.unwrap_or(Source::Context(String::new()));
                let (copy, history) = copy::resolve(command, &line.heredocs, &from, &state.dir(), &mut expander)?;
                (Action::Copy(copy), history)
            }
        };
        Ok(Effect { action: Some(action), history: Some(history), unset: expander.unset })
    }

    /// Follows `ARG`. The value is the first that exists of: the build argument, the default, the global argument.
    fn declare(
        &mut self,
        arguments: &[(String, Option<String>)],
        line: &Line,
        state: &mut State,
    ) -> Result<Effect, String> {
        let (mut history, mut unset) = ("ARG".to_owned(), BTreeSet::new());
        for (name, default) in arguments {
            self.checks.examine_variable(name, line);
            let mut expander = Expander::new(&state.variables, self.written.escape, self.budget);
            let value = match (self.written.options.args.get(name), default) {
                (Some(given), _) => Some(given.clone()),
                (None, Some(default)) => Some(expander.word(default)?),
                (None, None) => self.written.global_args.get(name).cloned(),
            };
            unset.append(&mut expander.unset);
            history.extend([" ", name]);
            if let Some(value) = value {
                self.budget.spend(value.len())?;
                history.extend(["=", &value]);
                state.variables.insert(name.clone(), value);
            }
            let count = state.args.len();
            state.args.entry(name.clone()).or_insert(count);
        }
        Ok(Effect { action: None, history: Some(history), unset })
    }

    fn set(&mut self, setting: &Setting, line: &Line, state: &mut State) -> Result<Effect, String> {
        self.checks.examine_setting(setting, line);
        let once = match setting {
            Setting::Cmd(_) => Some("CMD"),
            Setting::Entrypoint(_) => Some("ENTRYPOINT"),
            Setting::Healthcheck(_) => Some("HEALTHCHECK"),
            _ => None,
        };
        if let Some(name) = once {
            if let Some(earlier) = state.own.insert(name, line.clone()) {
                let message = || format!("Multiple {name} instructions in the same stage: only the last one is used");
                self.checks.warn(checks::MULTIPLE, &earlier, message);
            }
            let uses_shell =
                matches!(setting, Setting::Cmd(CommandLine::Shell(_)) | Setting::Entrypoint(CommandLine::Shell(_)));
            if uses_shell && !state.config.get("Shell").is_some_and(Value::is_array) {
                let message = || format!("JSON arguments recommended for {name}, so that the program receives signals");
                self.checks.warn(checks::JSON_ARGS, line, message);
            }
        }
        let history = setting.apply(&mut state.config, &mut state.env, state.own.contains_key("CMD"), self.budget)?;
        let mut action = None;
        match setting {
            Setting::Cmd(_) => drop(state.config.insert("ArgsEscaped".into(), json!(true))),
            Setting::Env(pairs) => state.variables.extend(pairs.pairs.iter().cloned()),
            Setting::Maintainer(name) => drop(state.document.insert("author".into(), json!(name))),
            Setting::Workdir(path) => {
                if !std::mem::replace(&mut state.has_workdir, true) && !path.starts_with('/') {
                    let message =
                        || format!("Relative workdir \"{path}\" can have unexpected results if the base image changes");
                    self.checks.warn(checks::RELATIVE_WORKDIR, line, message);
                }
                let (path, user) = (state.dir(), state.user());
                self.budget.spend(user.len())?;
                action = (path != "/").then_some(Action::MakeFolder { path, user });
            }
            _ => {}
        }
        Ok(Effect { action, history, unset: BTreeSet::new() })
    }

    /// Follows `RUN`, and also returns its history line.
    fn run(
        &self,
        command: &RunCommand,
        line: &Line,
        state: &State,
        expander: &mut Expander<'_>,
    ) -> Result<(Run, String), String> {
        let (args, dir) = (&self.written.options.args, state.dir());
        let (with_heredocs, script) = run::with_heredocs(&command.line, line)?;
        let argv = with_heredocs.argv(&state.config);
        if argv.is_empty() {
            return Err("it needs a command".into());
        }
        let (mut mounts, mut ssh_mounts) = (Vec::new(), 0);
        for fields in &command.mounts {
            self.budget.spend(dir.len())?;
            let mut mount =
                fields.resolve(expander, MountPlace { dir: &dir, from: self.source(fields.source())?, ssh_mounts })?;
            match (&mut mount, args.get("BUILDKIT_CACHE_MOUNT_NS")) {
                (Mount::Ssh { .. }, _) => ssh_mounts += 1,
                (Mount::Cache { id, .. }, Some(namespace)) => *id = format!("{namespace}/{id}"),
                _ => {}
            }
            mounts.push(mount);
        }
        let env: Vec<String> = state.variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let mut proxy_env = Vec::new();
        for name in PROXY_VARIABLES {
            let Some((_, value)) =
                args.iter().rfind(|(given, value)| given.eq_ignore_ascii_case(name) && !value.is_empty())
            else {
                continue;
            };
            let unset = [name.to_owned(), name.to_ascii_lowercase()]
                .into_iter()
                .filter(|name| !state.variables.contains_key(name));
            proxy_env.extend(unset.map(|name| format!("{name}={value}")));
        }
        let user = state.user();
        self.budget.spend(env.iter().chain(&proxy_env).chain([&user, &dir]).map(String::len).sum())?;

        let mut declared: Vec<(&String, &usize)> = state.args.iter().collect();
        declared.order_by_key(|(_, order)| **order);
        let mut history = if declared.is_empty() { "RUN".to_owned() } else { format!("RUN |{}", declared.len()) };
        for (name, _) in declared {
            history.extend([" ", name, "=", state.variables.get(name).map_or("", String::as_str)]);
        }
        history.extend([" ", &argv.join(" "), " # buildkit"]);
        let RunCommand { network, is_privileged, .. } = *command;
        Ok((Run { argv, script, env, proxy_env, dir, user, mounts, network, is_privileged }, history))
    }

    /// Returns an instruction as the progress output shows it.
    fn shown(&self, line: &Line, action: &Action, state: &State) -> String {
        let (keyword, rest) = words::first(&line.text);
        let mut expander = Expander::new(&state.variables, self.written.escape, self.budget);
        let text = match action {
            Action::MakeFolder { path, .. } => path.clone(),
            Action::Copy(_) => expander.title(rest),
            // The value of an `ENV` would mislead if a secret replaces it.
            Action::Run(run) if run.mounts.iter().any(|mount| matches!(mount, Mount::Secret { env: Some(_), .. })) => {
                rest.to_owned()
            }
            Action::Run(_) => {
                match line.heredocs.first().filter(|_| Heredoc::announced_by(words::flags(rest, '\\').1).is_some()) {
                    Some(heredoc) => {
                        let mut lines = heredoc.body.trim().lines();
                        let first = lines.next().unwrap_or_default();
                        expander.title(&format!("{rest} ({first}{})", lines.next().map_or("", |_| "...")))
                    }
                    None => expander.title(rest),
                }
            }
        };
        format!("{} {text}", keyword.to_ascii_uppercase())
    }
}

impl State {
    fn dir(&self) -> String {
        names::absolute("/", setting::text(&self.config, "WorkingDir"))
    }

    fn user(&self) -> String {
        setting::text(&self.config, "User").to_owned()
    }
}

/// Numbers the steps of a stage, as in `[build 2/4]`.
struct Titles {
    /// The stage's name and a space. Empty if the Dockerfile has only this stage.
    label: String,
    count: usize,
    total: usize,
}

impl Titles {
    fn new(stages: &Stages<'_>, position: usize, triggers: &[Statement]) -> Self {
        let stage = &stages.all[position];
        let is_step = |statement: &&Statement| match &statement.command {
            Command::Run(_) | Command::Copy(_) => true,
            Command::Setting(Setting::Workdir(path)) => path != "/",
            _ => false,
        };
        let has_base_step = matches!(stage.base, Source::Image(_) | Source::Context(_));
        let total = usize::from(has_base_step) + triggers.iter().chain(&stage.statements).filter(is_step).count();
        let label = if stages.all.len() == 1 { String::new() } else { format!("{} ", stages.label(position)) };
        Self { label, count: 0, total }
    }

    fn next(&mut self, text: &str) -> String {
        self.count += 1;
        let Self { label, count, total } = self;
        format!("[{label}{count:width$}/{total}] {text}", width = total.to_string().len())
    }
}
