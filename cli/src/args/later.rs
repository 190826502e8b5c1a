//! Docker's commands and flags that are not supported yet. They are listed here, so that errors can name them.

use std::ffi::OsString;
use std::marker::PhantomData;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, Id};

use crate::errors::{Error, Result};

/// Unsupported commands by group.
pub(super) const COMMANDS: &[(&str, &[&str])] =
    &[("rswarm", &["plugin"]), ("context", &["export", "import"]), ("compose", COMPOSE_COMMANDS)];
const COMPOSE_COMMANDS: &[&str] = &["alpha", "bridge", "publish", "watch"];
/// Heading of unsupported flags in help texts.
pub const HEADING: &str = "Not supported";

/// Replaces the error for an unknown command if Docker has this command.
pub fn explain(error: clap::Error, line: &[OsString]) -> clap::Error {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else { return honest(error) };
    let before = line.iter().skip(1).map_while(|word| word.to_str().filter(|word| word != name));
    let is_group = |word: &&str| COMMANDS.iter().any(|(group, _)| group == word);
    let group = before.filter(is_group).last().unwrap_or("rswarm");
    let path = if group == "rswarm" { format!("rswarm {name}") } else { format!("rswarm {group} {name}") };
    let is_later = COMMANDS.iter().any(|(of, names)| *of == group && names.contains(&name.as_str()));
    match is_later {
        true => clap::Error::raw(ErrorKind::InvalidSubcommand, format!("\"{path}\" is not supported\n")),
        false => harmless(error),
    }
}

/// Removes suggestions of commands that would end the node's membership.
fn harmless(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::Strings(names)) = error.remove(ContextKind::SuggestedSubcommand) {
        let kept: Vec<String> = names.into_iter().filter(|name| name != "leave").collect();
        if !kept.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(kept));
        }
    }
    error
}

/// Removes the suggestion to pass an unknown flag as a value, because no value starts with a dash.
fn honest(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::StyledStrs(tips)) = error.remove(ContextKind::Suggested) {
        let kept: Vec<_> = tips.into_iter().filter(|tip| !tip.to_string().contains("as a value")).collect();
        if !kept.is_empty() {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(kept));
        }
    }
    error
}

/// Unsupported flags of a command, and whether they have a value.
pub trait LaterFlags {
    const FLAGS: &'static [(&'static str, bool)];
}

/// The unsupported flags of `T` on the command line.
#[derive(Clone, Debug)]
pub struct Later<T> {
    given: Vec<&'static str>,
    of: PhantomData<T>,
}

impl<T> Default for Later<T> {
    fn default() -> Self {
        Self { given: Vec::new(), of: PhantomData }
    }
}

impl<T> Later<T> {
    /// Returns an error if unsupported flags were given.
    ///
    /// # Errors
    ///
    /// One error for each flag.
    pub fn refuse(&self) -> Result<()> {
        Error::gather(self.given.iter().map(|flag| Error::Usage(format!("--{flag} is not supported"))).collect())
    }
}

impl<T: LaterFlags> FromArgMatches for Later<T> {
    fn from_arg_matches(matches: &ArgMatches) -> std::result::Result<Self, clap::Error> {
        let mut later = Self::default();
        later.update_from_arg_matches(matches)?;
        Ok(later)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> std::result::Result<(), clap::Error> {
        let is_given = |name: &str| matches.value_source(name) == Some(clap::parser::ValueSource::CommandLine);
        self.given = T::FLAGS.iter().map(|(name, _)| *name).filter(|name| is_given(name)).collect();
        Ok(())
    }
}

impl<T: LaterFlags> Args for Later<T> {
    fn augment_args(command: Command) -> Command {
        T::FLAGS.iter().fold(command, |command, (name, takes_value)| {
            let action = if *takes_value { ArgAction::Append } else { ArgAction::SetTrue };
            let arg = Arg::new(Id::from(*name)).long(*name).action(action).allow_hyphen_values(true);
            command.arg(arg.help_heading(HEADING).help("").value_name("VALUE"))
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Declares the unsupported flags of a command.
macro_rules! later {
    ($name:ident { $($flag:literal $(= $value:ident)?),+ $(,)? }) => {
        #[derive(Clone, Debug, Default)]
        pub struct $name;
        impl $crate::args::later::LaterFlags for $name {
            const FLAGS: &'static [(&'static str, bool)] =
                &[$(($flag, $crate::args::later::takes_value!($($value)?))),+];
        }
    };
}
macro_rules! takes_value {
    () => {
        false
    };
    (VALUE) => {
        true
    };
}
pub(crate) use {later, takes_value};
