//! All short sequences of commands on a project with a database, a folder and a backup target, on two nodes.
//!
//! A client sends one request for a restore or a move, and this one does nothing after it. So each sequence also shows
//! what happens if the user closes the terminal.

mod commands;
mod shop;

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rswarm_types::volume::{Operation, OperationPhase, Phase, VolumeGroup};
use tokio::time::sleep;

use super::Simulated;
use crate::invariants::Violation;
use crate::sequences::STACK;
use crate::sim::cluster::Cluster;
use crate::sim::host::lock;
use shop::{Seen, Shop};

const LOOK: Duration = Duration::from_millis(100);
/// Number of looks without work after which the cluster counts as idle.
const IDLE_LOOKS: usize = 30;
/// Number of looks within which the cluster must finish anything, also after a loss.
const LOOKS_MAX: usize = 3_000;
/// Long enough for the managers to declare a node down.
const OUTAGE: Duration = Duration::from_secs(30);

/// What the user does, or what happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    UpOld,
    UpNew,
    /// A one-off job with the new image.
    Run,
    Stop,
    Down,
    DownWithVolumes,
    BackUp,
    Restore,
    RollBackWithData,
    /// Moves the stack to the other node.
    Move,
    /// Drains the node with the data, and activates it afterwards.
    Drain,
    /// The target begins to fail, or recovers.
    FailTarget,
    Day,
}

impl Order {
    pub const ALL: [Self; 13] = [
        Self::UpOld,
        Self::UpNew,
        Self::Run,
        Self::Stop,
        Self::Down,
        Self::DownWithVolumes,
        Self::BackUp,
        Self::Restore,
        Self::RollBackWithData,
        Self::Move,
        Self::Drain,
        Self::FailTarget,
        Self::Day,
    ];
}

/// What an operation loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The manager's process.
    Leader,
    /// The power of the manager's host.
    FirstNode,
    SecondNode,
}

impl Loss {
    pub const ALL: [Self; 3] = [Self::Leader, Self::FirstNode, Self::SecondNode];
}

/// The orders that follow a first `up` with the old image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequence {
    pub orders: Vec<Order>,
    /// Happens this many log entries after the last order has begun its operation.
    pub loss: Option<(Loss, u64)>,
}

/// The result of a sequence.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    pub violation: Option<Violation>,
    pub story: Vec<String>,
    /// Number of log entries during the operation of the last order; 0 = it has begun none.
    pub entries: u64,
}

impl Sequence {
    /// Returns all sequences of this many orders.
    pub fn all(length: usize) -> Vec<Self> {
        let mut all = vec![Vec::new()];
        for _ in 0..length {
            all = all.iter().flat_map(|first| Order::ALL.map(|last| [first.as_slice(), &[last]].concat())).collect();
        }
        all.into_iter().map(|orders| Self { orders, loss: None }).collect()
    }

    /// Returns this sequence with each loss at each entry of its last operation.
    pub fn with_losses(&self, entries: u64) -> impl Iterator<Item = Self> {
        let losses = (0..entries).flat_map(|entry| Loss::ALL.map(|loss| Some((loss, entry))));
        losses.map(|loss| Self { orders: self.orders.clone(), loss })
    }

    pub(in crate::sim) async fn play(&self, cluster: &Arc<Cluster>, verdict: &mut Verdict) {
        let player = Player { stage: Simulated::form(cluster, 2).await, shop: Mutex::default() };
        let writing = async {
            loop {
                sleep(shop::ROW_EVERY).await;
                lock(&player.shop).write(&player.stage);
            }
        };
        let playing = async {
            player.follow(Order::UpOld, None, verdict).await;
            for (number, order) in (1..).zip(&self.orders) {
                player.follow(*order, self.loss.filter(|_| number == self.orders.len()), verdict).await;
            }
            // Whatever has happened, the version that has last run starts again.
            let entries = verdict.entries;
            let last = if lock(&player.shop).seen.is_new { Order::UpNew } else { Order::UpOld };
            player.follow(last, None, verdict).await;
            verdict.entries = entries;
        };
        tokio::select! {
            biased;
            () = playing => {}
            never = writing => never,
        }
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let orders = self.orders.iter().map(|order| format!("{order:?}"));
        let loss = self.loss.map(|(loss, entry)| format!("{loss:?}@{entry}"));
        f.write_str(&Vec::from_iter(orders.chain(loss)).join(" "))
    }
}

impl FromStr for Sequence {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        fn named<T: fmt::Debug + Copy>(all: &[T], word: &str) -> Result<T, String> {
            all.iter().copied().find(|own| format!("{own:?}") == word).ok_or(format!("{word} is none of {all:?}"))
        }
        let mut sequence = Self { orders: Vec::new(), loss: None };
        for word in text.split_whitespace() {
            match word.split_once('@') {
                None => sequence.orders.push(named(&Order::ALL, word)?),
                Some((loss, entry)) => {
                    let entry = entry.parse().map_err(|_| format!("{entry} is no number"))?;
                    sequence.loss = Some((named(&Loss::ALL, loss)?, entry));
                }
            }
        }
        Ok(sequence)
    }
}

struct Player {
    stage: Simulated,
    shop: Mutex<Shop>,
}

impl Player {
    /// Gives an order, waits for the cluster, and judges the result.
    async fn follow(&self, order: Order, loss: Option<(Loss, u64)>, verdict: &mut Verdict) {
        let before = lock(&self.shop).begin(order, &self.stage);
        let answer = self.give(order).await;
        verdict.story.push(format!("{order:?}: {:?}", answer.as_ref().map_err(tonic::Status::message)));
        let began = answer.as_ref().ok().copied().flatten();
        verdict.entries = 0;
        if let Some(began) = began {
            verdict.entries = self.watch(began, loss).await;
        }
        self.await_idle().await;
        let operation = self.operation().filter(|own| Some(own.began.index) == began);
        if let Some(own) = &operation {
            verdict.story.push(format!("  {:?} {}", own.phase, own.failure));
        }
        let outcome = Outcome { is_accepted: answer.is_ok(), operation, has_loss: loss.is_some() };
        if lock(&self.shop).must_write(order, &before, &outcome) {
            self.await_row(order).await;
        }
        let violation = lock(&self.shop).judge(order, &before, &outcome, &self.stage).err();
        verdict.story.push(format!("  {}", lock(&self.shop).seen));
        violation.into_iter().for_each(|violation| self.stage.cluster.witness.accuse(violation));
    }

    fn operation(&self) -> Option<Operation> {
        self.stage.cluster.witness.newest().stack(STACK)?.operation.clone()
    }

    /// Waits for the end of an operation, and causes the loss meanwhile. Returns the number of its entries.
    async fn watch(&self, began: u64, loss: Option<(Loss, u64)>) -> u64 {
        let entries = || self.stage.cluster.witness.newest().index() - began;
        let is_open = || self.operation().is_some_and(|own| own.is_open());
        if let Some((loss, entry)) = loss {
            while entries() < entry && is_open() {
                sleep(Duration::from_millis(1)).await;
            }
            let host = &self.stage.cluster.hosts[usize::from(loss == Loss::SecondNode)];
            if loss == Loss::Leader {
                host.kill();
            } else {
                host.cut_power();
                sleep(OUTAGE).await;
            }
            self.stage.boot(&host.name).await;
        }
        self.await_that("the operation ends", || !is_open()).await;
        entries() + 1
    }

    async fn await_idle(&self) {
        let is_busy = |group: &Arc<VolumeGroup>| {
            let has_mark = group.is_marked || group.owner.is_none();
            group.backup.running.is_some()
                || !matches!(group.phase, Phase::Releasing { .. }) && (group.phase != Phase::Ready || !has_mark)
        };
        let (mut index, mut looks) = (0, 0);
        let is_idle = || {
            let state = self.stage.cluster.witness.newest();
            let is_stopping =
                state.tasks().any(|task| !task.is_live() && task.node.is_some() && !task.status.state.is_terminal());
            let is_quiet = std::mem::replace(&mut index, state.index()) == index;
            looks = if is_quiet && !is_stopping && !state.volume_groups().any(is_busy) { looks + 1 } else { 0 };
            looks >= IDLE_LOOKS
        };
        self.await_that("the cluster is idle", is_idle).await;
    }

    async fn await_row(&self, order: Order) {
        let before = lock(&self.shop).written;
        let has_written = || {
            let shop = lock(&self.shop);
            shop.written > before && shop.has_wanted_image(order)
        };
        self.await_that("the shop writes", has_written).await;
    }

    async fn await_that(&self, what: &str, mut condition: impl FnMut() -> bool) {
        for _ in 0..LOOKS_MAX {
            if condition() {
                return;
            }
            sleep(LOOK).await;
        }
        let status = self.stage.status().await.unwrap_or_default().join("; ");
        self.stage.cluster.witness.accuse(Violation::new("stuck", format!("not in time: {what}; {status}")));
    }
}

/// What has become of an order.
struct Outcome {
    is_accepted: bool,
    operation: Option<Operation>,
    has_loss: bool,
}

impl Outcome {
    fn has_replaced_data(&self) -> bool {
        self.operation.as_ref().is_some_and(|own| own.phase == OperationPhase::Done && !own.is_move)
    }
}

/// The shop before an order.
struct Before {
    seen: Seen,
    was_writing: bool,
    /// The rows in the database's latest backup.
    saved: Vec<u64>,
}
