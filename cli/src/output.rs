//! Writes data to stdout, and everything else to stderr.

use std::io::{self, ErrorKind, IsTerminal as _, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::errors::{Error, Result};
use crate::patience;
use crate::visible::visible_lines;

/// The choice of `compose --ansi`, unless it is `auto`.
static USES_ANSI: OnceLock<bool> = OnceLock::new();
static IS_STATUS_ON_STDERR: AtomicBool = AtomicBool::new(false);

/// Writes data to stdout, without changes.
///
/// # Errors
/// Returns [`Error::OutputClosed`] if the reader has closed the pipe, as in `… | head`.
pub fn out(text: &str) -> Result<()> {
    write(text.as_bytes())
}

/// Writes a line for people to stdout. Escapes control characters other than line breaks.
///
/// # Errors
/// See [`out`].
pub fn line(text: &str) -> Result<()> {
    write(format!("{}\n", visible_lines(text)).as_bytes())
}

/// Sends the lines of [`status`] to stderr for the rest of the process, as Compose does.
pub fn send_status_to_stderr() {
    IS_STATUS_ON_STDERR.store(true, Ordering::Relaxed);
}

/// Writes a line that says what a command does, such as `Creating service web`. Docker's commands write it to stdout.
///
/// # Errors
/// See [`out`].
pub fn status(text: &str) -> Result<()> {
    if !IS_STATUS_ON_STDERR.load(Ordering::Relaxed) {
        return line(text);
    }
    note(&format!("{text}\n"));
    Ok(())
}

/// Writes bytes to stdout.
///
/// # Errors
/// See [`out`].
pub fn write(bytes: &[u8]) -> Result<()> {
    patience::heard();
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(()),
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Err(Error::OutputClosed),
        Err(e) => Err(Error::Failed(format!("stdout cannot be written: {e}"))),
    }
}

/// Returns whether text on stdout should have colours.
pub fn is_coloured() -> bool {
    io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|set| set.is_empty())
}

/// Sets the answer of [`can_redraw`] for the rest of the process.
pub fn choose_ansi(is_used: bool) {
    USES_ANSI.get_or_init(|| is_used);
}

/// Returns whether progress on stderr may use control codes.
pub fn can_redraw() -> bool {
    USES_ANSI.get().copied().unwrap_or_else(|| io::stderr().is_terminal())
}

/// Returns whether all output goes to a terminal, so that it may differ from the lines that scripts read.
pub fn is_for_person() -> bool {
    io::stdout().is_terminal() && can_redraw()
}

/// Writes bytes to stderr. Ignores errors, because there is no other place to report them.
pub fn write_errors(bytes: &[u8]) {
    if !bytes.is_empty() {
        patience::heard();
    }
    let _ = io::stderr().lock().write_all(bytes);
}

/// Writes a message to stderr. Escapes control characters other than line breaks.
pub fn note(text: &str) {
    draw(&visible_lines(text));
}

/// Writes to stderr, including codes for the terminal.
pub fn draw(text: &str) {
    write_errors(text.as_bytes());
}
