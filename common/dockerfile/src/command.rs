//! Parses an instruction. Its words still contain quotes and variables.

use crate::lines::{Heredoc, Line};
use crate::plan::{Error, Network};
use crate::setting::{CommandLine, Health, Pairs, Setting};
use crate::{checks, run, words};

const KEYWORDS: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// An instruction with the line that it comes from.
#[derive(Clone, Debug)]
pub(crate) struct Statement {
    pub(crate) line: Line,
    pub(crate) command: Command,
}

#[derive(Clone, Debug)]
pub(crate) enum Command {
    From(FromCommand),
    /// Names with their default values.
    Arg(Vec<(String, Option<String>)>),
    Run(RunCommand),
    Copy(CopyCommand),
    Setting(Setting),
}

#[derive(Clone, Debug)]
pub(crate) struct FromCommand {
    pub(crate) base: String,
    pub(crate) platform: Option<String>,
    /// The word `AS` and the stage's name, as written.
    pub(crate) alias: Option<(String, String)>,
}

#[derive(Clone, Debug)]
pub(crate) struct RunCommand {
    pub(crate) line: CommandLine,
    pub(crate) mounts: Vec<run::MountFields>,
    pub(crate) network: Network,
    pub(crate) is_privileged: bool,
}

/// `COPY` or `ADD`.
#[derive(Clone, Debug)]
pub(crate) struct CopyCommand {
    pub(crate) is_add: bool,
    pub(crate) paths: Vec<String>,
    pub(crate) destination: String,
    pub(crate) from: Option<String>,
    pub(crate) owner: Option<String>,
    pub(crate) mode: Option<String>,
    pub(crate) checksum: Option<String>,
    pub(crate) excludes: Vec<String>,
    pub(crate) is_link: bool,
    pub(crate) keeps_parents: bool,
    pub(crate) keeps_git_dir: bool,
    pub(crate) unpacks: Option<bool>,
}

impl Statement {
    pub(crate) fn parse(line: Line, escape: char) -> Result<Self, Error> {
        let keyword = line.keyword().to_ascii_uppercase();
        if !is_keyword(&keyword) {
            let hint = checks::hint(&keyword, KEYWORDS, "");
            return Err(line.lines.error(format!("unknown instruction: {}{hint}", line.keyword())));
        }
        match Command::parse(&line, escape) {
            Ok(command) => Ok(Self { line, command }),
            Err(problem) => Err(invalid(&line, &problem)),
        }
    }
}

pub(crate) fn is_keyword(word: &str) -> bool {
    KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(word))
}

/// Returns the error for an instruction with a problem.
pub(crate) fn invalid(line: &Line, problem: &str) -> Error {
    let hint = match line.text.contains('\r') {
        true => "; the line contains a carriage return (CR): convert the file's line ends to LF",
        false => "",
    };
    line.lines.error(format!("invalid {}: {problem}{hint}", line.keyword().to_ascii_uppercase()))
}

impl Command {
    pub(crate) fn parse(line: &Line, escape: char) -> Result<Self, String> {
        let (keyword, rest) = words::first(&line.text);
        let (flags, text) = words::flags(rest, escape);
        let mut flags = Flags(flags);
        let whole = |what: &str| if text.is_empty() { Err(format!("it needs {what}")) } else { Ok(text.to_owned()) };
        let command = match keyword.to_ascii_uppercase().as_str() {
            "FROM" => Self::From(from(text, &mut flags)?),
            "ARG" => Self::Arg(arguments(text, escape)?),
            "RUN" => Self::Run(run(text, &mut flags)?),
            "ADD" => Self::Copy(copy(text, &mut flags, true)?),
            "COPY" => Self::Copy(copy(text, &mut flags, false)?),
            other => Self::Setting(match other {
                "CMD" => Setting::Cmd(CommandLine::parse(text)?),
                "ENTRYPOINT" => Setting::Entrypoint(CommandLine::parse(text)?),
                "ENV" => Setting::Env(Pairs::parse(text, escape)?),
                "EXPOSE" => Setting::Expose(words::split(&whole("an argument")?, escape)?),
                "HEALTHCHECK" => Setting::Healthcheck(Health::parse(text, &mut flags)?),
                "LABEL" => Setting::Label(Pairs::parse(text, escape)?),
                "MAINTAINER" => Setting::Maintainer(whole("a name")?),
                "ONBUILD" => Setting::OnBuild(trigger(text)? + &line.written_heredocs()),
                "SHELL" => Setting::Shell(
                    words::json(text)?.filter(|words| !words.is_empty()).ok_or("it needs a JSON list of strings")?,
                ),
                "STOPSIGNAL" => Setting::StopSignal(whole("a signal")?),
                "USER" => Setting::User(whole("an argument")?),
                "VOLUME" => Setting::Volume(match words::json(text)? {
                    Some(paths) => paths,
                    None => words::split(&whole("an argument")?, escape)?,
                }),
                "WORKDIR" => Setting::Workdir(whole("a path")?),
                _ => return Err("it is not an instruction".into()),
            }),
        };
        match flags.0.first() {
            Some(flag) => Err(format!("--{} is unknown", flag.split('=').next().unwrap_or_default())),
            None => Ok(command),
        }
    }

    /// Returns the values of `COPY --from` and of `from=` in mounts.
    pub(crate) fn sources(&self) -> Vec<&str> {
        match self {
            Self::Copy(copy) => copy.from.as_deref().into_iter().collect(),
            Self::Run(run) => run.mounts.iter().filter_map(run::MountFields::source).collect(),
            _ => Vec::new(),
        }
    }
}

/// The flags of an instruction that have not been read yet, as `NAME` or `NAME=VALUE`.
pub(crate) struct Flags(Vec<String>);

impl Flags {
    /// Takes the value of a flag that may be given once. An empty value counts as none.
    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, String> {
        let mut values = self.texts(name)?;
        if values.len() > 1 {
            return Err(format!("--{name} is given twice"));
        }
        Ok(values.pop().filter(|value| !value.is_empty()))
    }

    fn texts(&mut self, name: &str) -> Result<Vec<String>, String> {
        let value = |flag: String| flag.split_once('=').map(|(_, value)| value.to_owned());
        let taken = self.0.extract_if(.., |flag| flag.split('=').next() == Some(name));
        taken.map(value).collect::<Option<_>>().ok_or_else(|| format!("--{name} needs a value"))
    }

    fn switch(&mut self, name: &str) -> Result<Option<bool>, String> {
        self.0.iter_mut().filter(|flag| *flag == name).for_each(|flag| *flag += "=true");
        let parse =
            |value: String| value.to_ascii_lowercase().parse().map_err(|_| format!("--{name} cannot be \"{value}\""));
        self.text(name)?.map(parse).transpose()
    }
}

fn from(text: &str, flags: &mut Flags) -> Result<FromCommand, String> {
    let (base, alias) = match text.split_whitespace().collect::<Vec<_>>()[..] {
        [base] => (base, None),
        [base, keyword, name] if keyword.eq_ignore_ascii_case("AS") => {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || !name.chars().all(is_allowed) {
                return Err(format!(
                    "invalid name for build stage \"{name}\": start with a letter, and use letters, digits, -, _ and ."
                ));
            }
            (base, Some((keyword.to_owned(), name.to_owned())))
        }
        _ => return Err("it needs the form IMAGE or IMAGE AS NAME".into()),
    };
    Ok(FromCommand { base: base.to_owned(), platform: flags.text("platform")?, alias })
}

fn arguments(text: &str, escape: char) -> Result<Vec<(String, Option<String>)>, String> {
    let argument = |word: &String| match word.split_once('=') {
        Some(("", _)) => Err("a name is empty".to_owned()),
        Some((name, value)) => Ok((name.to_owned(), Some(value.to_owned()))),
        None => Ok((word.clone(), None)),
    };
    if text.is_empty() {
        return Err("it needs a name".into());
    }
    words::split(text, escape)?.iter().map(argument).collect()
}

fn run(text: &str, flags: &mut Flags) -> Result<RunCommand, String> {
    if !flags.texts("device")?.is_empty() {
        return Err("--device is not supported".into());
    }
    let network = match flags.text("network")?.as_deref() {
        None | Some("default") => Network::Default,
        Some("none") => Network::None,
        Some("host") => Network::Host,
        Some(other) => return Err(format!("--network cannot be \"{other}\": must be default, none or host")),
    };
    let is_privileged = match flags.text("security")?.as_deref() {
        None | Some("sandbox") => false,
        Some("insecure") => true,
        Some(other) => return Err(format!("--security cannot be \"{other}\": must be sandbox or insecure")),
    };
    let mounts = flags.texts("mount")?.iter().map(|text| run::MountFields::parse(text)).collect::<Result<_, _>>()?;
    Ok(RunCommand { line: CommandLine::parse(text)?, mounts, network, is_privileged })
}

fn copy(text: &str, flags: &mut Flags, is_add: bool) -> Result<CopyCommand, String> {
    let mut paths = match words::json(text)? {
        Some(paths) => paths,
        None => words::join_heredoc_names(text.split_whitespace().map(str::to_owned).collect()),
    };
    let destination = paths.pop().filter(|_| !paths.is_empty()).ok_or("it needs a source and a destination")?;
    if Heredoc::announced_by(&destination).is_some() {
        return Err("a heredoc cannot be the destination".into());
    }
    paths.retain(|path| Heredoc::announced_by(path).is_none());
    let from = if is_add { None } else { flags.text("from")? };
    if from.as_ref().is_some_and(|from| from.contains('$')) {
        return Err("variable expansion is not supported for --from: add a stage with FROM $VARIABLE AS NAME".into());
    }
    Ok(CopyCommand {
        is_add,
        paths,
        destination,
        from,
        owner: flags.text("chown")?,
        mode: flags.text("chmod")?,
        excludes: flags.texts("exclude")?,
        is_link: flags.switch("link")? == Some(true),
        keeps_parents: !is_add && flags.switch("parents")? == Some(true),
        checksum: if is_add { flags.text("checksum")? } else { None },
        keeps_git_dir: is_add && flags.switch("keep-git-dir")? == Some(true),
        unpacks: if is_add { flags.switch("unpack")? } else { None },
    })
}

/// Checks the instruction after `ONBUILD`.
fn trigger(text: &str) -> Result<String, String> {
    match words::first(text).0.to_ascii_uppercase().as_str() {
        "" => Err("it needs an instruction".into()),
        "ONBUILD" => Err("chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed".into()),
        name @ ("MAINTAINER" | "FROM") => Err(format!("{name} isn't allowed as an ONBUILD trigger")),
        _ => Ok(text.to_owned()),
    }
}
