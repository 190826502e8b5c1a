//! Build checks: warnings about valid instructions that probably do not do what their author wants.
//!
//! The names of the rules are BuildKit's, because `# check=skip=…` refers to them.

use std::collections::BTreeSet;

use rswarm_types::parse::nearest;
use rswarm_types::sort::SortExt;

use crate::command::{Command, Statement};
use crate::limits;
use crate::lines::Line;
use crate::plan::{Error, Lines, Warning};
use crate::setting::Setting;

/// The name and the description of a check.
#[derive(Clone, Copy)]
pub(crate) struct Rule(&'static str, &'static str);

const CASING: Rule =
    Rule("ConsistentInstructionCasing", "All instructions should be in upper case, or all in lower case");
const DUPLICATE_STAGE: Rule = Rule("DuplicateStageName", "Stage names should be unique");
const EMPTY_CONTINUATION: Rule = Rule("NoEmptyContinuation", "A continued instruction should have no empty lines");
const EXPOSE_CASING: Rule = Rule("ExposeProtoCasing", "Protocols in EXPOSE should be in lower case");
const EXPOSE_FORMAT: Rule = Rule("ExposeInvalidFormat", "EXPOSE should not name an address or a port of the host");
const FROM_AS_CASING: Rule = Rule("FromAsCasing", "AS should have the same case as FROM");
const LEGACY_PAIR: Rule = Rule("LegacyKeyValueFormat", "ENV and LABEL should have = between name and value");
const MAINTAINER: Rule = Rule("MaintainerDeprecated", "MAINTAINER is deprecated; a label should name the author");
const RESERVED_STAGE: Rule = Rule("ReservedStageName", "Stages should not be named scratch or context");
const SECRETS: Rule = Rule("SecretsUsedInArgOrEnv", "ARG and ENV are stored in the image; use RUN --mount=type=secret");
const STAGE_CASING: Rule = Rule("StageNameCasing", "Stage names should be in lower case");
pub(crate) const BASE_PLATFORM: Rule =
    Rule("InvalidBaseImagePlatform", "The base image should have the build's platform");
pub(crate) const JSON_ARGS: Rule =
    Rule("JSONArgsRecommended", "CMD and ENTRYPOINT should be JSON lists, so that the program receives signals");
pub(crate) const MULTIPLE: Rule =
    Rule("MultipleInstructionsDisallowed", "A stage should have at most one CMD, ENTRYPOINT and HEALTHCHECK");
pub(crate) const RELATIVE_WORKDIR: Rule = Rule("WorkdirRelativePath", "The first WORKDIR should be an absolute path");
pub(crate) const UNDEFINED_IN_FROM: Rule = Rule("UndefinedArgInFrom", "FROM should use only declared arguments");
pub(crate) const UNDEFINED_VARIABLE: Rule = Rule("UndefinedVar", "Variables should be defined before they are used");

/// Collects the warnings of a build.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    skipped: BTreeSet<String>,
    is_error: bool,
    warnings: Vec<Warning>,
}

impl Checks {
    /// Parses the value of `# check=`, e.g. `skip=JSONArgsRecommended,StageNameCasing;error=true`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut checks = Self::default();
        for option in text.split(';').map(str::trim).filter(|option| !option.is_empty()) {
            match option.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
                Some(("skip", rules)) => checks.skipped.extend(rules.split(',').map(|rule| rule.trim().to_owned())),
                Some(("error", "true" | "1")) => checks.is_error = true,
                // rswarm has no experimental checks that the option could enable.
                Some(("error", "false" | "0") | ("experimental", _)) => {}
                _ => return Err(format!("invalid check option \"{option}\": must be skip=RULE,… or error=true")),
            }
        }
        Ok(checks)
    }

    pub(crate) fn warn(&mut self, Rule(rule, description): Rule, line: &Line, message: impl FnOnce() -> String) {
        let skips = |checks: &Self| checks.skipped.contains(rule) || checks.skipped.contains("all");
        if self.warnings.len() == limits::WARNINGS || skips(self) {
            return;
        }
        if !line.check.as_deref().and_then(|text| Self::parse(text).ok()).is_some_and(|own| skips(&own)) {
            self.warnings.push(Warning { rule, description, message: message(), lines: line.lines });
        }
    }

    /// Runs the checks that need only the text of the file.
    pub(crate) fn examine(&mut self, statements: &[Statement]) {
        let is_lower = |word: &str| !word.contains(char::is_uppercase);
        let is_upper = |word: &str| !word.contains(char::is_lowercase);
        let count = |is: &dyn Fn(&str) -> bool| statements.iter().filter(|it| is(it.line.keyword())).count();
        let prefers_lower = count(&is_lower) > count(&is_upper);
        let mut stage_names = BTreeSet::new();
        for Statement { line, command } in statements {
            let keyword = line.keyword();
            if line.has_empty_continuation {
                self.warn(EMPTY_CONTINUATION, line, || "Empty continuation line".into());
            }
            if if prefers_lower { !is_lower(keyword) } else { !is_upper(keyword) } {
                let case = if prefers_lower { "lowercase" } else { "uppercase" };
                self.warn(CASING, line, || {
                    format!("Command '{keyword}' should match the case of the command majority ({case})")
                });
            }
            match command {
                Command::From(from) => {
                    let Some((word, name)) = &from.alias else { continue };
                    if !is_lower(name) {
                        self.warn(STAGE_CASING, line, || format!("Stage name '{name}' should be lowercase"));
                    }
                    if is_lower(keyword) && !is_lower(word) || is_upper(keyword) && !is_upper(word) {
                        self.warn(FROM_AS_CASING, line, || {
                            format!("'{word}' and '{keyword}' keywords' casing do not match")
                        });
                    }
                    let name = name.to_ascii_lowercase();
                    if matches!(name.as_str(), "scratch" | "context") {
                        self.warn(RESERVED_STAGE, line, || format!("Stage name \"{name}\" is reserved"));
                    }
                    if !stage_names.insert(name.clone()) {
                        self.warn(DUPLICATE_STAGE, line, || {
                            format!("Duplicate stage name \"{name}\", stage names should be unique")
                        });
                    }
                }
                Command::Setting(Setting::Maintainer(_)) => {
                    self.warn(MAINTAINER, line, || {
                        "Maintainer instruction is deprecated in favor of using label".into()
                    });
                }
                _ => {}
            }
        }
    }

    /// Runs the checks for an instruction of a needed stage, after its variables are expanded.
    pub(crate) fn examine_setting(&mut self, setting: &Setting, line: &Line) {
        let keyword = line.keyword();
        if matches!(setting, Setting::Env(pairs) | Setting::Label(pairs) if pairs.is_legacy) {
            let message =
                || format!("\"{keyword} key=value\" should be used instead of legacy \"{keyword} key value\" format");
            self.warn(LEGACY_PAIR, line, message);
        }
        match setting {
            Setting::Env(pairs) => pairs.pairs.iter().for_each(|(name, _)| self.examine_variable(name, line)),
            Setting::Expose(ports) => {
                for port in ports {
                    if port.contains(':') {
                        self.warn(EXPOSE_FORMAT, line, || format!("EXPOSE ignores the host's side of '{port}'"));
                    }
                    if port.contains(char::is_uppercase) {
                        self.warn(EXPOSE_CASING, line, || format!("The protocol in '{port}' should be lowercase"));
                    }
                }
            }
            _ => {}
        }
    }

    /// Warns if the name of an `ARG` or `ENV` suggests a secret.
    pub(crate) fn examine_variable(&mut self, name: &str, line: &Line) {
        let has = |words: &[&str]| name.split('_').any(|part| words.iter().any(|word| part.eq_ignore_ascii_case(word)));
        let secret =
            ["apikey", "auth", "credential", "credentials", "key", "password", "pword", "passwd", "secret", "token"];
        if has(&secret) && !has(&["public", "file", "version"]) {
            let keyword = line.keyword().to_ascii_uppercase();
            self.warn(SECRETS, line, || {
                format!("Do not use ARG or ENV instructions for sensitive data ({keyword} \"{name}\")")
            });
        }
    }

    /// Returns the warnings in the order of their lines, or an error if the Dockerfile forbids warnings.
    pub(crate) fn finish(mut self) -> Result<Vec<Warning>, Error> {
        self.warnings.order_by_key(|warning| warning.lines.first);
        self.warnings.dedup();
        if !self.is_error || self.warnings.is_empty() {
            return Ok(self.warnings);
        }
        let listed =
            |warning: &Warning| format!("\n{}: {} (line {})", warning.rule, warning.message, warning.lines.first);
        let list: String = self.warnings.iter().map(listed).collect();
        let lines = self.warnings.first().map_or(Lines::default(), |warning| warning.lines);
        Err(lines.error(format!("lint violation found, and the check option error=true forbids it:{list}")))
    }
}

/// Returns ` (did you mean NAME?)` if one of the `known` names is similar to `name`. `prefix` precedes the name.
pub(crate) fn hint<'a>(name: &str, known: impl IntoIterator<Item = &'a str>, prefix: &str) -> String {
    // The time for a comparison grows with the lengths of both names.
    let is_short = |name: &&str| (2..=64).contains(&name.len());
    let known: Vec<&str> = known.into_iter().filter(is_short).take(limits::WARNINGS).collect();
    let near = Some(name).filter(is_short).and_then(|name| nearest(name, &known));
    near.map_or(String::new(), |other| format!(" (did you mean {prefix}{other}?)"))
}
