//! The progress of one or more builds, in BuildKit's formats.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use rswarm_api::pb;

use super::excerpt;
use super::screen::Screen;
use crate::args::build::ProgressFlag;
use crate::errors::{Error, Result};
use crate::human::size;
use crate::visible::{one_line, visible, visible_lines};
use crate::{output, patience};

/// Time between two updates of the output.
const REFRESH_PERIOD: Duration = Duration::from_millis(100);
/// Number of lines of a step's output that are kept, to show them if it fails.
const KEPT_LINES: usize = 10;
/// Length in bytes after which a line of output is broken.
const LINE_BYTES_MAX: usize = 16 << 10;
/// The error of a step that was stopped because another one failed.
const CANCELLED: &str = "context canceled";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// A line for each event.
    Plain,
    /// Like `Plain`, on stdout, where scripts expect it from Compose.
    PlainOnStdout,
    /// A list of steps that is drawn over itself.
    Terminal,
    /// Like `Terminal`, and the list disappears after a success.
    Fleeting,
    /// Only errors.
    Quiet,
}

impl Style {
    /// # Errors
    /// Returns an error if the flag or `BUILDKIT_PROGRESS` has an unknown value.
    pub fn of(flag: &ProgressFlag, is_quiet: bool) -> Result<Self> {
        let wanted = flag.progress.clone().or_else(|| std::env::var("BUILDKIT_PROGRESS").ok()).unwrap_or_default();
        let is_terminal = output::can_redraw() && std::env::var_os("TERM").is_none_or(|name| name != "dumb");
        let style = match wanted.as_str() {
            "" | "auto" if is_terminal => Self::Terminal,
            "" | "auto" | "plain" => Self::Plain,
            "tty" => Self::Terminal,
            "quiet" | "none" => Self::Quiet,
            _ => {
                let name = if flag.progress.is_some() { "--progress" } else { "BUILDKIT_PROGRESS" };
                return Err(Error::Usage(format!("invalid {name} \"{wanted}\": must be auto, plain, tty or quiet")));
            }
        };
        Ok(if is_quiet { Self::Quiet } else { style })
    }

    pub fn as_in_compose(self) -> Self {
        if self == Self::Plain { Self::PlainOnStdout } else { self }
    }

    fn is_plain(self) -> bool {
        matches!(self, Self::Plain | Self::PlainOnStdout)
    }

    /// Like [`Self::of`], for the builds of a deploy, whose summary says which images have changed.
    ///
    /// # Errors
    /// See [`Self::of`].
    pub fn of_deploy(flag: &ProgressFlag, is_quiet: bool) -> Result<Self> {
        let (style, is_chosen) = (Self::of(flag, is_quiet)?, flag.progress.as_deref() == Some("tty"));
        Ok(if style == Self::Terminal && !is_chosen && output::is_for_person() { Self::Fleeting } else { style })
    }
}

/// Collects the events of builds. Each event comes with the label of its build.
pub struct Progress {
    style: Style,
    steps: Vec<Step>,
    /// Positions in `steps`, by label and id.
    positions: BTreeMap<(String, u32), usize>,
    /// Lines of the plain style that have not been printed yet.
    plain: String,
    warnings: Vec<(String, pb::BuildWarning)>,
    /// Text about a failed step: its latest output and its lines in the Dockerfile.
    failure: String,
}

/// A step. All its texts are safe to print.
pub(super) struct Step {
    pub(super) title: String,
    pub(super) state: State,
    pub(super) transfers: Vec<Transfer>,
    /// Recent lines of output, each with the seconds since the step started.
    pub(super) lines: VecDeque<(f64, String)>,
    /// The unfinished lines of stdout and stderr.
    unfinished: [Vec<u8>; 2],
    /// The start by the node's clock, in Unix nanoseconds.
    started_ns: u64,
    pub(super) seen_at: Instant,
    pub(super) seconds: Option<f64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Running,
    Done,
    Cached,
    Failed,
    Cancelled,
}

pub(super) struct Transfer {
    name: String,
    /// The name with the number of bytes.
    pub(super) text: String,
    pub(super) seconds: Option<f64>,
}

impl Progress {
    pub fn new(style: Style) -> RefCell<Self> {
        let (plain, failure) = (String::new(), String::new());
        RefCell::new(Self {
            style,
            steps: Vec::new(),
            positions: BTreeMap::new(),
            plain,
            warnings: Vec::new(),
            failure,
        })
    }

    /// Shows the progress while `builds` runs, and then the details of a failure.
    pub async fn show<T>(progress: &RefCell<Self>, builds: impl Future<Output = Result<T>>) -> Result<T> {
        let (mut builds, mut screen) = (std::pin::pin!(builds), Screen::new());
        let mut ticks = tokio::time::interval(REFRESH_PERIOD);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        loop {
            // `builds` is pinned outside the loop, so a tick does not cancel it.
            let result = tokio::select! {
                biased;
                _ = ticks.tick() => None,
                result = &mut builds => Some(result),
            };
            let mut this = progress.borrow_mut();
            match this.style {
                Style::Fleeting if matches!(result, Some(Ok(_))) => output::draw(&screen.clear()),
                Style::Terminal | Style::Fleeting => {
                    output::draw(&screen.draw(&this.steps, result.as_ref().map(Result::is_ok)))
                }
                Style::PlainOnStdout => output::out(&std::mem::take(&mut this.plain))?,
                Style::Plain | Style::Quiet => output::draw(&std::mem::take(&mut this.plain)),
            }
            // A step may be silent for long, and its title already says what the command waits for.
            patience::heard();
            if let Some(result) = result {
                output::note(&this.failure);
                return result;
            }
        }
    }

    pub(super) fn step(&mut self, label: &str, update: &pb::BuildStep) {
        if update.started == 0 && update.completed == 0 {
            return;
        }
        let at = *self.positions.entry((label.to_owned(), update.id)).or_insert(self.steps.len());
        if at == self.steps.len() {
            let title = match update.title.strip_prefix('[') {
                _ if label.is_empty() => one_line(&update.title),
                Some(rest) => one_line(&format!("[{label} {rest}")),
                None => one_line(&format!("[{label}] {}", update.title)),
            };
            self.print(at, &title);
            self.steps.push(Step {
                title,
                state: State::Running,
                transfers: Vec::new(),
                lines: VecDeque::new(),
                unfinished: Default::default(),
                started_ns: if update.started == 0 { update.completed } else { update.started },
                seen_at: Instant::now(),
                seconds: None,
            });
        }
        if update.completed == 0 {
            return;
        }
        for line in std::mem::take(&mut self.steps[at].unfinished).iter().filter(|line| !line.is_empty()) {
            self.add_line(at, update.completed, line);
        }
        let step = &mut self.steps[at];
        let seconds = seconds(step.started_ns, update.completed);
        let (state, text) = match (update.error.as_str(), update.is_cached) {
            ("", true) => (State::Cached, "CACHED\n".to_owned()),
            ("", false) => (State::Done, format!("DONE {seconds:.1}s\n")),
            (CANCELLED, _) => (State::Cancelled, "CANCELED\n".to_owned()),
            (error, _) => (State::Failed, format!("ERROR: {}\n", one_line(error))),
        };
        (step.state, step.seconds) = (state, Some(seconds));
        self.print(at, &text);
    }

    pub(super) fn transfer(&mut self, label: &str, update: &pb::BuildTransfer) {
        let Some(&at) = self.positions.get(&(label.to_owned(), update.step)) else { return };
        let name = one_line(&update.name);
        let text = match (update.current, update.total) {
            (0, 0) => name.clone(),
            (current, 0) => format!("{name} {}", size(current)),
            (current, total) => format!("{name} {} / {}", size(current), size(total)),
        };
        let seconds = (update.completed != 0).then(|| seconds(update.started, update.completed));
        if seconds.is_some() {
            self.print(at, &format!("{text} done"));
        }
        let transfers = &mut self.steps[at].transfers;
        let transfer = Transfer { name, text, seconds };
        match transfers.iter_mut().find(|known| known.name == transfer.name) {
            Some(known) => *known = transfer,
            None => transfers.push(transfer),
        }
    }

    pub(super) fn log(&mut self, label: &str, log: &pb::BuildLog) {
        let Some(&at) = self.positions.get(&(label.to_owned(), log.step)) else { return };
        for part in log.data.split_inclusive(|byte| *byte == b'\n') {
            let unfinished = &mut self.steps[at].unfinished[usize::from(log.is_stderr)];
            unfinished.extend_from_slice(part);
            if part.ends_with(b"\n") || unfinished.len() >= LINE_BYTES_MAX {
                let line = std::mem::take(unfinished);
                self.add_line(at, log.at, &line);
            }
        }
    }

    pub(super) fn warn(&mut self, label: &str, warning: pb::BuildWarning) {
        // The logs of CI jobs are read from the top, and a missing cache explains why the following steps run.
        if self.style.is_plain() && warning.position.is_none() {
            self.plain += &format!("WARNING: {}\n", visible(&warning.message));
        }
        self.warnings.push((label.to_owned(), warning));
    }

    /// Records that the build with this label has failed, possibly because of a line in its Dockerfile.
    pub(super) fn fail(&mut self, label: &str, position: Option<&pb::BuildPosition>) {
        let own = self.positions.iter().filter(|((of, _), _)| of == label).map(|(_, at)| &self.steps[*at]);
        for step in own.filter(|step| step.state == State::Failed && !step.lines.is_empty()) {
            let lines: String = step.lines.iter().map(|(seconds, line)| format!("{seconds:.3} {line}\n")).collect();
            self.failure += &format!("------\n > {}:\n{lines}------\n", step.title);
        }
        self.failure.extend(position.map(excerpt::excerpt));
    }

    /// Returns a short list of the warnings for stderr. Quiet output leaves out those about the Dockerfile.
    pub fn warnings(&self) -> String {
        let is_shown = |warning: &pb::BuildWarning| self.style != Style::Quiet || warning.position.is_none();
        let shown: Vec<_> = self.warnings.iter().filter(|(_, warning)| is_shown(warning)).collect();
        if shown.is_empty() {
            return String::new();
        }
        let line = |(label, warning): &(String, pb::BuildWarning)| {
            format!(" - {label}{}{}\n", if label.is_empty() { "" } else { ": " }, visible(&excerpt::brief(warning)))
        };
        format!("{} found:\n{}", counted(shown.len()), shown.into_iter().map(line).collect::<String>())
    }

    /// Returns the result of `--check`, and whether there are warnings.
    pub fn check_report(&self) -> (String, bool) {
        let details: String =
            self.warnings.iter().map(|(_, warning)| format!("\n{}", excerpt::detailed(warning))).collect();
        let text = format!("Check complete, {} found.\n{details}", counted(self.warnings.len()));
        (visible_lines(&text).into_owned(), !self.warnings.is_empty())
    }

    fn add_line(&mut self, at: usize, time_ns: u64, bytes: &[u8]) {
        let (seconds, line) = (seconds(self.steps[at].started_ns, time_ns), printable(bytes));
        self.print(at, &format!("{seconds:.3} {line}"));
        let lines = &mut self.steps[at].lines;
        if lines.len() == KEPT_LINES {
            lines.pop_front();
        }
        lines.push_back((seconds, line));
    }

    fn print(&mut self, at: usize, text: &str) {
        if self.style.is_plain() {
            // Writing to a String cannot fail.
            let _ = writeln!(self.plain, "#{} {text}", at + 1);
        }
    }
}

fn counted(warnings: usize) -> String {
    match warnings {
        0 => "no warnings".into(),
        1 => "1 warning".into(),
        _ => format!("{warnings} warnings"),
    }
}

fn seconds(from_ns: u64, to_ns: u64) -> f64 {
    Duration::from_nanos(to_ns.saturating_sub(from_ns)).as_secs_f64()
}

/// Returns the text that a terminal would finally show for a line of output, without colours and other codes.
fn printable(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let last = text.trim_end_matches(['\r', '\n']).rsplit('\r').next().unwrap_or_default();
    let mut parts = last.split("\x1b[");
    let start = parts.next().unwrap_or_default();
    let after_code = |part| str::split_once(part, |c| ('@'..='~').contains(&c)).map_or("", |(_, text)| text);
    visible(&[start].into_iter().chain(parts.map(after_code)).collect::<String>().replace('\t', "    ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_failure_shows_the_last_output_and_the_dockerfile_lines_around_it() {
        let mut progress = Progress::new(Style::Plain).into_inner();
        let step = pb::BuildStep { id: 7, title: "[2/2] RUN make".into(), started: SECOND, ..Default::default() };
        progress.step("web", &step);
        for (data, is_stderr) in [("10%\r\x1b[1;32mdo", false), ("bell\x07", true), ("ne\x1b[0m\r\n", false)] {
            progress.log("web", &pb::BuildLog { step: 7, is_stderr, data: data.into(), at: 2 * SECOND });
        }
        progress.step("web", &pb::BuildStep { completed: 3 * SECOND, error: "exit code: 2".into(), ..step });
        assert_eq!(
            progress.plain,
            "#1 [web 2/2] RUN make\n#1 1.000 done\n#1 2.000 bell\\a\n#1 ERROR: exit code: 2\n\n"
        );

        let dockerfile = "FROM a\n\nUSER b\nRUN \\\n\tmake\n".into();
        progress.fail(
            "web",
            Some(&pb::BuildPosition { dockerfile_name: "F".into(), dockerfile, first_line: 4, last_line: 5 }),
        );
        let expected = "------\n > [web 2/2] RUN make:\n1.000 done\n2.000 bell\\a\n------\nF:4\n--------------------\n   \
                        2 |\n   3 |     USER b\n   4 | >>> RUN \\\n   5 | >>>     make\n--------------------\n";
        assert_eq!(progress.failure, expected);
    }
}
