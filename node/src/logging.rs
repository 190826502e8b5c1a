//! Writes the daemon's log to standard error. For systemd's journal, each line starts with its priority.

use std::io::{self, Write};
use std::sync::LazyLock;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::daemon::AnyError;

/// Log targets of this program's crates.
const OUR_CRATES: &str = "rswarm_node=LEVEL,rswarm_manager=LEVEL,rswarm_worker=LEVEL,rswarm_overlay=LEVEL,rswarm_edge=LEVEL,\
                          rswarm_netd=LEVEL,rswarm_runtime=LEVEL,rswarm_raft=LEVEL,rswarm_api=LEVEL,rswarm_docker_api=LEVEL,\
                          rswarm_build=LEVEL,rswarm_metrics=LEVEL";

/// Whether standard error leads to the journal. A process can inherit the variable without the stream (systemd.exec(5)).
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let stream = rustix::fs::fstat(io::stderr()).map(|file| format!("{}:{}", file.st_dev, file.st_ino));
    stream.is_ok_and(|stream| std::env::var("JOURNAL_STREAM") == Ok(stream))
});

/// Starts the log. `level` is a level or a filter.
pub fn init(level: &str) -> Result<(), AnyError> {
    // A plain level applies to our crates. Libraries log from `warn` on, and openraft from `error` on, because it warns
    // about each failed call to a lost peer. The manager logs a lost peer once.
    let is_bare = level.parse::<tracing::Level>().is_ok();
    let directives = if is_bare {
        format!("warn,openraft=error,rswarm={level},{OUR_CRATES}").replace("LEVEL", level)
    } else {
        level.to_owned()
    };
    let filter = tracing_subscriber::EnvFilter::try_new(directives).map_err(|e| {
        format!(
            "invalid --log-level \"{level}\": {e}\n       allowed: a level, or a filter such as info,rswarm_raft=debug"
        )
    })?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(Stderr(Level::INFO))
        .with_target(false)
        .with_ansi(false)
        // Reporting that a line cannot be written, for example on a full disk, would panic.
        .log_internal_errors(false)
        .try_init()
}

/// Writes a text without time and level, also before the log has started.
pub fn say(level: Level, text: &str) {
    // Ignore errors: stderr may be closed.
    let _ = Stderr(level).write_all(format!("{text}\n").as_bytes());
}

/// Writer for the messages of one level. Each write is a whole message.
struct Stderr(Level);

impl MakeWriter<'_> for Stderr {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self(self.0)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self(*event.level())
    }
}

impl Write for Stderr {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        if !*IS_JOURNAL {
            return io::stderr().write(message);
        }
        io::stderr().write_all(&with_priority(self.0, message)).map(|()| message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Puts the prefix of sd-daemon(3) before each line.
fn with_priority(level: Level, message: &[u8]) -> Vec<u8> {
    let prefix: &[u8] = match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        _ => b"<7>",
    };
    message.split_inclusive(|byte| *byte == b'\n').flat_map(|line| [prefix, line]).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_a_message_gets_its_priority() {
        assert_eq!(with_priority(Level::WARN, b"no disk\n  mount it\n"), b"<4>no disk\n<4>  mount it\n");
        assert_eq!(with_priority(Level::ERROR, b"<7>text\n"), b"<3><7>text\n");
    }
}
