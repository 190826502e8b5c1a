//! Waits for work on managed volumes, and shows its progress.
//!
//! Each look is a separate call, so a change of the leader only delays the next one.

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_types::volume::VolumeGroup;
use tokio::time::Instant;

use crate::client::{Client, reference};
use crate::errors::{Error, Result};
use crate::output::{can_redraw, draw, note};
use crate::patience::hush;
use crate::progress::volume::{Goal, Stage, Standing, judge};
use crate::progress::{Frame, Screen};
use crate::render::cluster_volume::ClusterVolume;
use crate::visible::one_line;
use crate::wait::width;
use crate::watch::{self, Look};

/// Maximum time to wait for nodes and tasks after the change itself is complete.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);
/// Exit code of a command that Ctrl-C has ended. A script must not continue as if the data had moved.
const INTERRUPTED: u8 = 130;

/// Shows progress: on a terminal as lines that replace each other, and elsewhere as a line for each stage and tenth.
pub struct Meter {
    is_quiet: bool,
    screen: Option<Screen>,
    printed: BTreeSet<(String, String, u128)>,
}

impl Meter {
    pub fn new(is_quiet: bool) -> Self {
        if is_quiet {
            hush();
        }
        Self { is_quiet, screen: can_redraw().then(Screen::default), printed: BTreeSet::new() }
    }

    pub fn text((name, stage): &(String, Stage)) -> String {
        one_line(&format!("{name}: {}", stage.line()))
    }

    /// Shows the stages of these volumes. Without any, clears the terminal's lines.
    pub fn show(&mut self, stages: &[(String, Stage)]) {
        match &mut self.screen {
            _ if self.is_quiet => {}
            Some(screen) => {
                let frame =
                    |one: &(String, Stage)| (String::new(), Frame { overall: Self::text(one), ..Frame::default() });
                draw(&screen.draw(&stages.iter().map(frame).collect::<Vec<_>>(), width(), false));
            }
            None => {
                for one in stages {
                    if self.printed.insert((one.0.clone(), one.1.text.clone(), one.1.percent() / 10)) {
                        note(&format!("{}\n", Self::text(one)));
                    }
                }
            }
        }
    }
}

/// Returns what the managers know about a volume.
///
/// # Errors
/// Returns an error if the managers do not answer or deny access.
pub async fn volume_named(client: &Client, name: &str) -> Result<ClusterVolume> {
    let view = client.read(reference(name), async |mut c, r| c.get_cluster_volume(r).await).await?;
    Ok(ClusterVolume::read(view)?)
}

/// Waits until a volume has reached a goal, and returns a description of the result, which may be empty. `before` is
/// the record from before the command's change.
///
/// # Errors
/// Returns the reason if the work fails, and an error if the managers no longer answer.
pub async fn until(client: &Client, name: &str, goal: &Goal, before: &VolumeGroup, is_quiet: bool) -> Result<String> {
    let (mut meter, mut deadline) = (Meter::new(is_quiet), None);
    let look = async || {
        let volume = volume_named(client, name).await?;
        let stage = match judge(goal, before, &volume) {
            Standing::Works(stage) => {
                deadline = None;
                stage
            }
            Standing::Settles { text, .. }
                if Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + SETTLED_WITHIN) =>
            {
                Stage::new(text)
            }
            Standing::Settles { text, is_required } => {
                meter.show(&[]);
                let text = format!("volume {name}, after {} s: {text}", SETTLED_WITHIN.as_secs());
                if is_required {
                    return Err(Error::Failed(text));
                }
                note(&format!("warning: {text}\n"));
                return Ok(Look::Done(String::new()));
            }
            Standing::Done(text) => {
                meter.show(&[]);
                for folder in
                    volume.view.unused_folders.iter().filter(|_| matches!(goal, Goal::Restore | Goal::Running))
                {
                    note(&format!("warning: {folder}\n"));
                }
                return Ok(Look::Done(text));
            }
            Standing::Failed(why) => {
                meter.show(&[]);
                return Err(Error::Failed(why));
            }
        };
        let stages = [(name.to_owned(), stage)];
        meter.show(&stages);
        Ok(Look::Pending(Meter::text(&stages[0])))
    };
    watch::finish(None, look).await
}

/// Runs a wait until it ends, the time is up, or the user presses Ctrl-C. `continues` says what goes on without this
/// command, and how to end it.
///
/// # Errors
/// Returns the wait's error, or an error with `continues` if the wait ends early.
pub async fn patiently<T>(
    wait: impl Future<Output = Result<T>>,
    limit: Option<Duration>,
    continues: &str,
) -> Result<T> {
    // Dropping the wait is harmless, because the cluster does the work.
    tokio::select! {
        result = watch::at_most(limit, wait) => match result {
            None => Err(Error::Failed(format!("not finished within --timeout: {continues}"))),
            Some(Err(Error::NoManager(why))) => Err(Error::NoManager(format!("{why}\n       {continues}"))),
            Some(result) => result,
        },
        _ = tokio::signal::ctrl_c() => Err(Error::Ended { code: INTERRUPTED, why: format!("\n{continues}\n") }),
    }
}
