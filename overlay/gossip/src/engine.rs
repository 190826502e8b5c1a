//! The gossip state of one node, with its inputs and outputs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rswarm_types::{NodeId, TaskId};

use super::bytes::Malformed;
use super::contact::Contact;
use super::dice::Dice;
use super::health::Health;
use super::limits::{DATAGRAM_BYTES_MAX, EXCHANGE_PERIOD, JOIN_GRACE, KNOCK_PERIOD, STALL};
use super::probe::{Probe, Relay};
use super::queue::{Queue, Topic};
use super::roster::{Member, Roster};
use super::seal::SEAL_BYTES;
use super::standing::{Standing, Status};
use super::suspicion::Suspicion;
use super::timers::{Timer, Timers};
use super::withdrawal::{Withdrawal, Withdrawals};

/// Maximum size of a datagram before encryption, in bytes.
pub const PLAIN_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - SEAL_BYTES;

/// An action that the node must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Datagram {
        to: SocketAddr,
        body: Vec<u8>,
    },
    /// Open a stream to this address and send the body. Pass the answer to [`Gossip::exchange_reply`]. If that fails,
    /// call [`Gossip::exchange_failed`].
    Exchange {
        to: SocketAddr,
        body: Vec<u8>,
    },
    Event(Event),
}

/// A change that the node has learnt about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The status of a member has changed.
    Standing { node: NodeId, status: Status },
    /// This or another node has withdrawn or restored an endpoint. [`Gossip::is_muted`] tells whether this affects the
    /// current version of the endpoint.
    Withdrawal(Withdrawal),
}

/// The reason for dropping a received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Dropped {
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("from an unknown member, or not from the member's address")]
    Stranger,
}

/// Counters for what has happened so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub probes: u64,
    pub probes_failed: u64,
    /// Number of members that this node itself declared dead.
    pub verdicts: u64,
    /// Number of times that this node had to refute a suspicion.
    pub refutations: u64,
    /// Number of times that this process was paused.
    pub stalls: u64,
    pub malformed: u64,
    pub strangers: u64,
    /// Number of updates about nodes that are not members.
    pub unknown_subjects: u64,
}

/// One node's view of which members are alive and which endpoints are withdrawn.
///
/// `now` is the time since a fixed starting point, and must never go back. Pass in all received messages before calling
/// [`Gossip::on_timer`]. Otherwise, a process that was paused would mistake the messages it has not read yet for
/// silence of the other members.
#[derive(Clone, Debug)]
pub struct Gossip {
    pub(super) own: NodeId,
    /// This node's number in the roster; 0 if it is not a member.
    pub(super) own_number: u16,
    pub(super) incarnation: u32,
    pub(super) is_leaving: bool,
    pub(super) roster: Arc<Roster>,
    /// The known status of each member, in the roster's order.
    pub(super) standings: Vec<Standing>,
    pub(super) suspicions: BTreeMap<NodeId, Suspicion>,
    /// Members that have refuted a suspicion, and until when they get more time to answer.
    pub(super) refuters: BTreeMap<NodeId, Duration>,
    pub(super) dead: BTreeSet<NodeId>,
    pub(super) left: usize,
    /// The last direct contact with each member, in the roster's order.
    pub(super) contacts: Vec<Contact>,
    /// New members, and until when they are not probed.
    pub(super) newcomers: BTreeMap<NodeId, Duration>,
    /// Shuffled positions in the roster. The next member to probe is at `cursor`.
    pub(super) order: Vec<u32>,
    pub(super) cursor: usize,
    pub(super) next_number: u32,
    pub(super) probes: BTreeMap<u32, Probe>,
    pub(super) relays: BTreeMap<u32, Relay>,
    pub(super) health: Health,
    pub(super) queue: Queue,
    pub(super) withdrawals: Withdrawals,
    pub(super) last_seq: u64,
    pub(super) tell_at: Option<Duration>,
    pub(super) told_at: Duration,
    /// The time of the last message from another member.
    pub(super) heard_at: Duration,
    pub(super) exchanged_at: Duration,
    pub(super) exchange_attempts: u32,
    pub(super) timers: Timers,
    pub(super) dice: Dice,
    pub(super) outputs: VecDeque<Output>,
    pub(super) tally: Tally,
}

impl Gossip {
    /// Creates the state of a node that knows no members yet. `first_seq` must be higher than all sequence numbers that
    /// this node has used for withdrawals before.
    pub fn new(own: NodeId, first_seq: u64, seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        Self {
            own,
            own_number: 0,
            incarnation: 0,
            is_leaving: false,
            roster: Arc::default(),
            standings: Vec::new(),
            suspicions: BTreeMap::new(),
            refuters: BTreeMap::new(),
            dead: BTreeSet::new(),
            left: 0,
            contacts: Vec::new(),
            newcomers: BTreeMap::new(),
            order: Vec::new(),
            cursor: 0,
            next_number: dice.roll() as u32,
            probes: BTreeMap::new(),
            relays: BTreeMap::new(),
            health: Health::default(),
            queue: Queue::default(),
            withdrawals: Withdrawals::default(),
            last_seq: first_seq,
            tell_at: None,
            told_at: Duration::ZERO,
            heard_at: Duration::ZERO,
            exchanged_at: Duration::ZERO,
            exchange_attempts: 0,
            timers: Timers::default(),
            dice,
            outputs: VecDeque::new(),
            tally: Tally::default(),
        }
    }

    /// Replaces the list of members. Keeps what is known about members that are in both lists.
    pub fn set_roster(&mut self, roster: Arc<Roster>, now: Duration) {
        let is_first = self.roster.members().is_empty();
        let mut standings = Vec::with_capacity(roster.members().len());
        let mut contacts = Vec::with_capacity(roster.members().len());
        for member in roster.members() {
            let place = self.roster.place(member.id);
            contacts.push(place.map_or_else(Contact::default, |place| self.contacts[place]));
            match place {
                Some(place) => standings.push(self.standings[place]),
                None => {
                    standings.push(first_standing(member, member.id == self.own));
                    if !is_first {
                        self.newcomers.insert(member.id, now + JOIN_GRACE);
                    }
                }
            }
        }
        self.newcomers.retain(|node, until| *until > now && roster.place(*node).is_some());
        self.suspicions.retain(|node, _| roster.place(*node).is_some());
        self.probes.retain(|_, probe| roster.place(probe.target).is_some());
        self.own_number = roster.get(self.own).map_or(0, |member| member.number);
        let of = |status| roster.members().iter().zip(&standings).filter(move |(_, s)| s.status == status);
        self.dead = of(Status::Dead).map(|(member, _)| member.id).collect();
        self.left = of(Status::Left).count();
        self.order = (0..roster.members().len() as u32).collect();
        self.dice.shuffle(&mut self.order);
        self.cursor = 0;
        self.roster = roster;
        self.standings = standings;
        self.contacts = contacts;
        if is_first && !self.roster.members().is_empty() {
            self.timers.add(now + JOIN_GRACE, Timer::Probe);
            self.after_about(KNOCK_PERIOD, Timer::Knock, now);
            self.after_about(EXCHANGE_PERIOD, Timer::Exchange, now);
            self.start_exchange(now);
        }
    }

    /// Returns when [`Gossip::on_timer`] must be called next.
    pub fn next_timer(&self) -> Option<Duration> {
        self.timers.next()
    }

    pub fn on_timer(&mut self, now: Duration) {
        let late = self.timers.next().map_or(Duration::ZERO, |at| now.saturating_sub(at));
        if late > STALL {
            self.note_stall(late);
        }
        while let Some(timer) = self.timers.pop(now) {
            match timer {
                Timer::Probe => self.probe_next(now),
                Timer::Ping(number) => self.on_silence(number, now),
                Timer::Suspicion(node) => self.rule(node, now),
                Timer::Tell => self.tell(now),
                Timer::Knock => self.knock(now),
                Timer::Exchange => {
                    self.exchange_attempts = 0;
                    self.after_about(EXCHANGE_PERIOD, Timer::Exchange, now);
                    self.start_exchange(now);
                }
            }
        }
    }

    /// Returns the next action to perform.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Handles a pause of this process. This node could not receive answers in the meantime, so it cancels its probes
    /// and extends the timeouts of suspicions. Otherwise, it would declare healthy members dead.
    fn note_stall(&mut self, late: Duration) {
        self.tally.stalls += 1;
        self.health.worsen(1);
        self.probes.clear();
        for suspicion in self.suspicions.values_mut() {
            suspicion.postpone(late);
        }
    }

    /// Withdraws one of this node's endpoints, or restores it. New connections do not go to withdrawn endpoints.
    pub fn withdraw(&mut self, task: TaskId, version: u64, is_withdrawn: bool, now: Duration) {
        // Other nodes can report any number as this node's last one.
        self.last_seq = self.last_seq.saturating_add(1);
        let withdrawal = Withdrawal { task, author: self.own, version, seq: self.last_seq, is_withdrawn };
        self.learn_withdrawal(withdrawal, Duration::ZERO, now);
    }

    /// Announces that this node is leaving. Continue to perform its actions for one or two gossip periods, and then
    /// stop.
    pub fn leave(&mut self, now: Duration) {
        self.is_leaving = true;
        self.queue.add(Topic::Node(self.own));
        self.tell_soon(now);
    }

    /// Returns whether new connections should avoid this endpoint, because its node is dead or has withdrawn it.
    /// `version` is the version of the endpoint in this node's table. Other nodes cannot mute this node's endpoints.
    pub fn is_muted(&self, task: TaskId, node: NodeId, version: u64) -> bool {
        (node != self.own && !self.is_live(node)) || self.withdrawals.is_withdrawn(task, node, version)
    }

    /// Returns whether the member is alive or only suspected. Returns true for nodes that are not members, because
    /// gossip knows nothing about them.
    pub fn is_live(&self, node: NodeId) -> bool {
        self.standing(node).is_none_or(|standing| standing.is_live())
    }

    pub fn standing(&self, node: NodeId) -> Option<Standing> {
        self.roster.place(node).map(|place| self.standings[place])
    }

    /// Returns all members with what is known about them, ordered by id.
    pub fn standings(&self) -> impl Iterator<Item = (&Member, &Standing)> {
        self.roster.members().iter().zip(&self.standings)
    }

    /// Returns the members that are considered dead, ordered by id.
    pub fn dead(&self) -> &BTreeSet<NodeId> {
        &self.dead
    }

    pub fn withdrawals(&self) -> &Withdrawals {
        &self.withdrawals
    }

    /// Removes withdrawals that are no longer needed. See [`Withdrawals::sweep`].
    pub fn sweep_withdrawals(&mut self, row: impl Fn(TaskId) -> Option<(NodeId, u64)>, now: Duration) {
        self.withdrawals.sweep(row, now);
    }

    pub fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    pub fn tally(&self) -> Tally {
        self.tally
    }

    pub fn health(&self) -> Health {
        self.health
    }

    /// Returns the number of suspected members.
    pub fn suspects(&self) -> usize {
        self.suspicions.len()
    }

    /// Returns the number of updates that are waiting to be sent.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Returns the number of members that are alive and not suspected, including this node.
    pub(super) fn observers(&self) -> usize {
        self.live().saturating_sub(self.suspicions.len())
    }

    /// Returns the number of members that are alive or suspected, including this node.
    pub(super) fn live(&self) -> usize {
        self.roster.members().len().saturating_sub(self.dead.len() + self.left)
    }

    /// Returns up to `count` random other members that are alive or suspected, except `but`.
    pub(super) fn some_live(&mut self, count: usize, but: Option<NodeId>) -> Vec<Member> {
        let mut some: Vec<Member> = Vec::with_capacity(count);
        for _ in 0..4 * count + 8 {
            if some.len() == count || self.standings.is_empty() {
                break;
            }
            let place = self.dice.place(self.standings.len());
            let member = self.roster.members()[place];
            let is_other = member.id != self.own && Some(member.id) != but;
            if is_other && self.standings[place].is_live() && some.iter().all(|m| m.id != member.id) {
                some.push(member);
            }
        }
        some
    }

    /// Starts a timer with 90 to 110 % of the period, so that nodes that started together do not stay synchronised.
    pub(super) fn after_about(&mut self, period: Duration, timer: Timer, now: Duration) {
        let nanos = u64::try_from(period.as_nanos()).unwrap_or(u64::MAX);
        let some = Duration::from_nanos(nanos - nanos / 10 + self.dice.below(nanos / 5));
        self.timers.add(now + some, timer);
    }

    pub(super) fn emit(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }
}

fn first_standing(member: &Member, is_own: bool) -> Standing {
    let status = if member.is_down && !is_own { Status::Dead } else { Status::Alive };
    Standing { status, ..Standing::default() }
}
