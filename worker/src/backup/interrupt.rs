//! Gives a cancelled restic the time to remove its lock. The lock of a killed one blocks other hosts for 30 minutes.

use std::sync::LazyLock;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

/// Time between SIGINT and SIGKILL.
const GRACE: Duration = Duration::from_secs(10);

/// The interrupted processes, both of the worker and of the cluster's backups.
static ENDING: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);

/// Interrupts a process, and returns the wait for its end.
pub(super) type Interrupt<P> = fn(P) -> BoxFuture<'static, ()>;

/// Holds a process that dies when it is dropped, and interrupts it before that.
pub(super) struct Guard<P> {
    process: Option<P>,
    interrupt: Option<Interrupt<P>>,
}

impl<P> Guard<P> {
    /// A command without a lock is killed at once, so that a restore stops writing before its folder is deleted.
    pub fn new(arguments: &[String], interrupt: Interrupt<P>) -> Self {
        Self { process: None, interrupt: arguments.iter().all(|word| word != "--no-lock").then_some(interrupt) }
    }

    pub fn hold(&mut self, process: P) -> &mut P {
        self.process.insert(process)
    }

    /// Drops a process that has ended.
    pub fn release(mut self) {
        self.process = None;
    }
}

impl<P> Drop for Guard<P> {
    fn drop(&mut self) {
        let (Some(process), Some(interrupt), Ok(handle)) = (self.process.take(), self.interrupt, Handle::try_current())
        else {
            return;
        };
        let ending = interrupt(process);
        let waiting = async move {
            if timeout(GRACE, ending).await.is_err() {
                tracing::warn!("killing restic, which did not stop in time; its lock may remain");
            }
        };
        ENDING.spawn_on(waiting, &handle);
    }
}

/// Interrupts the host's restic. Its pipes stay open, because a last message would otherwise kill it.
pub(super) fn child(child: Child) -> BoxFuture<'static, ()> {
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
        // Ignore errors: the process is killed in the end.
        let _ = kill_process(pid, Signal::INT);
    }
    child.wait_with_output().map(drop).boxed()
}

/// Waits for the processes that have been interrupted so far.
pub(super) async fn ended() {
    ENDING.close();
    // Only processes that were interrupted later can outlast this time.
    let _ = timeout(GRACE, ENDING.wait()).await;
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_process_can_remove_its_lock() {
        let folder = tempfile::tempdir().unwrap();
        let script = "trap 'echo bye; rm lock; exit' INT; touch lock; echo; while :; do sleep 0.1; done";
        // A shell cannot trap a signal that the test runner ignores.
        let mut command = tokio::process::Command::new("env");
        command
            .args(["--default-signal=INT", "sh", "-c", script])
            .current_dir(folder.path())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut guard = Guard::new(&[], child);
        guard.hold(command.spawn().unwrap()).stdout.as_mut().unwrap().read_u8().await.unwrap();
        drop(guard);
        ended().await;
        assert!(!folder.path().join("lock").exists());
    }
}
