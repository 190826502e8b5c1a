//! Pauses the containers that write to the volumes of a transfer, together with the other groups of its round, and runs
//! its hooks.

use std::time::{Duration, SystemTime};

use prost::Message as _;
use rswarm_api::Wire as _;
use rswarm_copier::{Order, Pause};
use rswarm_runtime::{Frozen, Journal, Runtime, uptime};
use tokio::time::{Instant, timeout_at};

use super::hooks::Due;
use super::journals::{LOG, LOG_AND_JOURNAL};
use super::{blocking, survey};
use crate::backup::live::{Live, LiveItem};
use crate::host::Host as _;
use crate::real_host::RealHost;
use crate::volumes::{RoundStep, Transfer, TransferError, TransferKind, VolumeHost as _};

/// Wait after which a transfer sends further drafts, so that its pause stays short.
const DRAFTS_OUTDATED_AFTER: Duration = Duration::from_millis(500);

/// The containers that write to the volumes of a transfer.
pub(super) struct Writers<'a> {
    host: &'a RealHost,
    transfer: &'a Transfer,
    order: &'a Order,
    /// The journals that the copier reads through links.
    journals: Vec<Journal>,
    /// The uptime that belongs to the times in the transfer's label.
    began: Duration,
    /// The items that restic is going to read where they are.
    pub live: Vec<LiveItem>,
    /// The frozen containers, and the time at which they thaw by themselves.
    frozen: Option<(Frozen, Instant)>,
    /// Keeps other groups from freezing a container that this draft is about to thaw.
    barrier: Option<tokio::sync::MutexGuard<'a, ()>>,
    after: Option<Due>,
    has_drafted: bool,
    is_in_last_pass: bool,
    /// Why the last pass cannot begin, if another attempt would not help.
    pub refusal: Option<String>,
    /// Error of the `after` hook.
    pub after_error: Option<String>,
}

impl<'a> Writers<'a> {
    pub async fn new(
        host: &'a RealHost,
        transfer: &'a Transfer,
        order: &'a Order,
        began: Duration,
    ) -> Result<Self, TransferError> {
        Ok(Self {
            host,
            transfer,
            order,
            journals: host.link_journals(order).await.map_err(TransferError::Failed)?,
            began,
            live: Vec::new(),
            frozen: None,
            barrier: None,
            after: None,
            has_drafted: false,
            is_in_last_pass: false,
            refusal: None,
            after_error: None,
        })
    }

    /// Gives the last pass the journals of this instant, or fails if one of them is out of reach.
    async fn include_journals(&mut self, suffixes: &'static [&'static str]) -> Result<(), String> {
        self.host.check_journals(&self.transfer.volumes, suffixes).await?;
        self.journals = self.host.link_journals(self.order).await?;
        Ok(())
    }

    /// Waits until the other groups of the round have taken a step too.
    async fn reach(&self, step: RoundStep) {
        if let Some(seat) = &self.transfer.seat {
            seat.reach(step).await;
        }
    }
}

impl Pause for Writers<'_> {
    async fn freeze(&mut self, at_most: Duration) -> Result<(), String> {
        let (runtime, volumes): (Runtime, _) = (self.host.runtime.clone(), self.transfer.volumes.clone());
        let (seat, deadline) = (self.transfer.seat.as_ref(), Instant::now() + at_most);
        let turn = if let Some(seat) = seat { seat.turn_to_freeze().await } else { None };
        let alone = self.host.managed.turn_to_freeze().await;
        let frozen =
            self.host.managed.work(move |all| all.retry_with_room(|| runtime.freeze_writers(&volumes, at_most))).await;
        drop(turn);
        let frozen = frozen.map_err(|why| format!("cannot pause the containers: {why}"))?;
        self.barrier = alone.filter(|_| !self.is_in_last_pass);
        if self.is_in_last_pass {
            let all_frozen = timeout_at(deadline, self.reach(RoundStep::Frozen)).await;
            all_frozen.map_err(|_| "the other volumes of the stack did not pause in time")?;
            // The pause may have hit a transaction. An error thaws the containers, and the node retries.
            self.include_journals(LOG_AND_JOURNAL).await?;
        }
        self.frozen = Some((frozen, deadline));
        Ok(())
    }

    async fn thaw(&mut self) -> Result<(), String> {
        let Some((frozen, deadline)) = self.frozen.take() else { return Ok(()) };
        let barrier = self.barrier.take();
        let is_whole = match self.transfer.seat.as_ref().filter(|seat| self.is_in_last_pass && seat.shares_writers()) {
            None => blocking(move || frozen.thaw()).await?,
            Some(seat) => {
                let (is_whole, frozen) = blocking(move || Ok((frozen.is_whole(), frozen))).await?;
                // A group that is slower notices for itself that the pause has ended.
                let _: Result<(), _> = timeout_at(deadline, seat.reach(RoundStep::Read)).await;
                blocking(move || frozen.thaw()).await.map(|_| is_whole)?
            }
        };
        // A draft only needs an instant at which no write was in progress.
        if is_whole || barrier.is_some() {
            Ok(())
        } else {
            Err("a container continued or ended during the pause of the copy".to_owned())
        }
    }

    async fn after_drafts(&mut self) -> Result<bool, String> {
        if std::mem::replace(&mut self.has_drafted, true) {
            return Ok(false);
        }
        let drafted_at = Instant::now();
        self.reach(RoundStep::Drafted).await;
        // The later the list, the fewer of its files change before the pause.
        let (group, live) = (self.transfer.group, std::mem::take(&mut self.live));
        self.live = self.host.managed.work(move |all| survey::list_stamps(live, &all.of(group))).await?;
        self.reach(RoundStep::Listed).await;
        Ok(drafted_at.elapsed() > DRAFTS_OUTDATED_AFTER)
    }

    async fn before_last_pass(&mut self) -> Result<(), String> {
        self.reach(RoundStep::CaughtUp).await;
        let hooks = &self.host.managed.hooks;
        let result = async {
            if let Some((task, hook)) = &self.transfer.after {
                self.after = Some(hooks.remember(self.transfer.group, *task, hook).await?);
            }
            if let Some((task, hook)) = &self.transfer.before {
                hooks.run("before", *task, hook).await?;
            }
            // The hook may have emptied a log.
            let suffixes = if self.transfer.kind == TransferKind::Still { LOG_AND_JOURNAL } else { LOG };
            self.include_journals(suffixes).await
        };
        let result: Result<(), String> = result.await;
        (self.is_in_last_pass, self.refusal) = (true, result.clone().err());
        if let Some(seat) = self.transfer.seat.as_ref().filter(|_| result.is_ok()) {
            seat.set_writers(self.host.users(&self.transfer.volumes));
            seat.reach(RoundStep::Hooked).await;
        }
        result
    }

    async fn after_last_pass(&mut self) -> Result<(), String> {
        if let Some(due) = self.after.take() {
            // The copy is good even if this hook fails.
            self.after_error = due.run().await.err();
        }
        Ok(())
    }

    fn label(&mut self) -> Vec<u8> {
        let (mut label, now) = (self.transfer.label, self.host.wall());
        label.at = label.at.after(uptime().saturating_sub(self.began));
        label.wall = self.transfer.seat.as_ref().map_or(now, |seat| seat.instant(now));
        if label.has_placeholders {
            // restic may start as soon as the receiver has the label.
            let live = Live { items: std::mem::take(&mut self.live), paused_at: SystemTime::now() };
            self.host.managed.set_live(self.transfer.group, label.id, live);
        }
        label.to_pb().encode_to_vec()
    }
}

/// Writers for folders that no container mounts.
pub(super) struct Nobody;

impl Pause for Nobody {
    async fn freeze(&mut self, _: Duration) -> Result<(), String> {
        Ok(())
    }

    async fn thaw(&mut self) -> Result<(), String> {
        Ok(())
    }

    async fn before_last_pass(&mut self) -> Result<(), String> {
        Ok(())
    }

    async fn after_last_pass(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn label(&mut self) -> Vec<u8> {
        Vec::new()
    }
}
