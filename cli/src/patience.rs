//! Messages for users who wait: at a terminal, no command is silent for more than two seconds. One line changes
//! there, and disappears with the next output.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};

use tokio::time::{Duration, Instant};

use crate::output::{can_redraw, draw, note};
use crate::visible::one_line;

/// Maximum time without output.
pub const SILENCE_MAX: Duration = Duration::from_millis(1_800);
const CLEAR_LINE: &str = "\r\x1b[K";

thread_local! {
    /// Time of the last output.
    static HEARD: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Text that tells the user why the command waits.
    static WAITS_FOR: RefCell<String> = const { RefCell::new(String::new()) };
    static IS_HUSHED: Cell<bool> = const { Cell::new(false) };
    /// The cursor is at the end of the changing line.
    static HAS_LINE: Cell<bool> = const { Cell::new(false) };
}

/// Makes room for output that follows at once, and records its time.
pub fn heard() {
    if HAS_LINE.replace(false) {
        draw(CLEAR_LINE);
    }
    HEARD.set(Some(Instant::now()));
}

/// Reads a user's answer. The time that the user takes is no silence of the command.
pub fn read_answer(mut input: impl io::BufRead) -> io::Result<String> {
    let mut text = String::new();
    let read = input.read_line(&mut text);
    heard();
    read.map(|_| text)
}

/// Sets the text that tells the user why the command waits. Returns the previous text.
pub fn waits_for(what: impl Into<String>) -> String {
    WAITS_FOR.replace(what.into())
}

/// Returns the last text of [`waits_for`].
pub fn waiting_for() -> String {
    WAITS_FOR.with_borrow(String::clone)
}

/// Turns off these messages for the rest of the command, because it was told to be quiet or shows the output of another
/// program.
pub fn hush() {
    heard();
    IS_HUSHED.set(true);
}

/// Turns off these messages while another program may ask questions on the terminal.
pub async fn silent<T>(work: impl Future<Output = T>) -> T {
    heard();
    let before = IS_HUSHED.replace(true);
    let result = work.await;
    IS_HUSHED.set(before);
    result
}

/// Runs a command, and prints a message whenever the command has been silent for too long.
pub async fn during<T>(command: impl Future<Output = T>) -> T {
    let result = with(Reader::new(io::stderr().is_terminal()), command).await;
    heard();
    result
}

async fn with<T>(mut reader: Reader, command: impl Future<Output = T>) -> T {
    let mut command = std::pin::pin!(command);
    let began = Instant::now();
    let mut looked = began;
    loop {
        let heard_at = || HEARD.get().unwrap_or(began);
        tokio::select! {
            biased;
            result = &mut command => return result,
            () = tokio::time::sleep_until(heard_at().max(looked) + SILENCE_MAX) => {}
        }
        let silence = heard_at().elapsed();
        if silence < SILENCE_MAX {
            continue;
        }
        looked = Instant::now();
        if IS_HUSHED.get() {
            heard();
        } else if let Some(what) = reader.news(&waiting_for(), silence) {
            show(&words(began.elapsed(), &what));
        }
    }
}

/// Prints a message. One with advice in further lines stays on the screen.
fn show(text: &str) {
    if !can_redraw() || text.lines().nth(1).is_some() {
        return note(text);
    }
    // A line that wraps could not be cleared.
    draw(&one_line(text.trim_end()).chars().take(crate::wait::width().saturating_sub(1)).collect::<String>());
    HAS_LINE.set(true);
}

/// Decides which messages to print, depending on whether a person or a file receives them.
struct Reader {
    /// Whether stderr is a terminal. A person there always sees that the command is still running, while a file gets
    /// repeated messages less often.
    is_person: bool,
    last: String,
    /// Messages that were already printed, without their digits. A message that differs only in its numbers is not new.
    known: BTreeSet<String>,
    /// Time without output after which a file gets a repeated message. It doubles with each repetition.
    pause: Duration,
}

impl Reader {
    fn new(is_person: bool) -> Self {
        Self { is_person, last: String::new(), known: BTreeSet::new(), pause: 2 * SILENCE_MAX }
    }

    /// Returns the message to print after `silence` without output, or `None`. If the previous message was the same,
    /// returns only its first line, without the advice below.
    fn news(&mut self, what: &str, silence: Duration) -> Option<String> {
        let is_new = self.known.insert(what.replace(|c: char| c.is_ascii_digit(), ""));
        if !is_new && !self.is_person {
            if silence < self.pause {
                return None;
            }
            self.pause *= 2;
        }
        let is_repeated = std::mem::replace(&mut self.last, what.to_owned()) == what;
        Some(if is_repeated { what.lines().next().unwrap_or_default().to_owned() } else { what.to_owned() })
    }
}

fn words(elapsed: Duration, what: &str) -> String {
    let after = elapsed.as_secs_f64().round();
    let what = if what.is_empty() { String::new() } else { format!(": {what}") };
    format!("still waiting after {after} s{what}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_prints_progress_at_least_every_two_seconds() {
        let mut last = Instant::now();
        let watch = async {
            for _ in 0..100 {
                tokio::time::sleep(Duration::from_millis(100)).await;
                last = HEARD.get().unwrap_or(last);
                assert!(last.elapsed() <= Duration::from_secs(2));
            }
        };
        with(Reader::new(true), watch).await;
        let (what, mut reader) = ("no leader\n       type this", Reader::new(true));
        assert_eq!(reader.news(what, SILENCE_MAX).as_deref(), Some(what));
        assert_eq!(reader.news(what, SILENCE_MAX).as_deref(), Some("no leader"));
        assert_eq!(words(Duration::from_millis(1_800), ""), "still waiting after 2 s\n");
        assert_eq!(words(Duration::from_secs(12), "no leader"), "still waiting after 12 s: no leader\n");
    }

    #[tokio::test(start_paused = true)]
    async fn the_silence_starts_again_after_an_answer() {
        heard();
        tokio::time::sleep(2 * SILENCE_MAX).await;
        assert_eq!(read_answer(b"n\nmore".as_slice()).unwrap(), "n\n");
        assert_eq!(HEARD.get(), Some(Instant::now()));
    }

    #[test]
    fn redirected_output_gets_a_line_for_each_change_and_few_repetitions() {
        let (mut reader, mut silence, mut lines) = (Reader::new(false), Duration::ZERO, 0);
        for second in 0..600_usize {
            silence += Duration::from_secs(1);
            let what = format!("{second} tasks, 1/1: {}", ["ready", "starting"][second % 2]);
            if silence >= SILENCE_MAX && reader.news(&what, silence).is_some() {
                (silence, lines) = (Duration::ZERO, lines + 1);
            }
        }
        assert!((3..12).contains(&lines), "{lines}");
    }
}
