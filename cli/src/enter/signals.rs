//! Signals that this command receives while it is connected to a container.

use std::future::poll_fn;
use std::task::Poll;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::errors::{Error, Result};

/// Signals that end a program, with their numbers.
const ENDING: &[(u8, SignalKind)] =
    &[(2, SignalKind::interrupt()), (15, SignalKind::terminate()), (1, SignalKind::hangup()), (3, SignalKind::quit())];
/// Containers need Linux's numbers for these signals. On macOS, they are 30 and 31.
const USER_DEFINED: &[(u8, SignalKind)] = &[(10, SignalKind::user_defined1()), (12, SignalKind::user_defined2())];

/// Signals that this command handles. Other signals keep their default effect.
pub struct Signals(Vec<(u8, Signal)>);

impl Signals {
    /// Listens for signals to forward to the container. If `is_wanted` is false, listens for none.
    pub fn proxied(is_wanted: bool) -> Result<Self> {
        Self::of(&if is_wanted { [ENDING, USER_DEFINED].concat() } else { Vec::new() })
    }

    /// Listens for signals that end this command, because it must restore the terminal first.
    pub fn ends() -> Result<Self> {
        Self::of(ENDING)
    }

    /// Like [`Self::ends`], without Ctrl-C.
    pub fn terminations() -> Result<Self> {
        Self::of(&ENDING[1..])
    }

    fn of(kinds: &[(u8, SignalKind)]) -> Result<Self> {
        let listen = |(number, kind): &(u8, SignalKind)| signal(*kind).map(|signal| (*number, signal));
        let all: std::io::Result<Vec<_>> = kinds.iter().map(listen).collect();
        all.map(Self).map_err(|error| Error::Failed(format!("signals cannot be heard: {error}")))
    }

    /// Waits for the next signal and returns its number on Linux.
    pub async fn next(&mut self) -> u8 {
        poll_fn(|context| {
            for (number, signal) in &mut self.0 {
                if signal.poll_recv(context).is_ready() {
                    return Poll::Ready(*number);
                }
            }
            Poll::Pending
        })
        .await
    }
}
