//! Simulates gossip between many nodes in virtual time. The seed determines the result.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rswarm_gossip::seal::SEAL_BYTES;
use rswarm_gossip::{Event, Gossip, Member, Output, Roster, Status};
use rswarm_types::{NodeId, TaskId};

/// Size of the UDP and IPv4 headers, in bytes.
const DATAGRAM_OVERHEAD: usize = 28;
/// Size of a TCP connection's handshake and end, and of the frame's length field, in bytes.
const STREAM_OVERHEAD: usize = 400;
/// Delay in one direction, in microseconds.
const LATENCY_US: std::ops::Range<u64> = 200..2_000;
/// Time after which a failed connection is reported.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// The fault of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    #[default]
    None,
    /// Loses this percentage of incoming datagrams.
    Deaf(u64),
    /// Loses this percentage of outgoing datagrams.
    Mute(u64),
    /// Runs only half of the time. Pauses and running times alternate, each with a random length up to this value.
    Stolen(Duration),
}

/// Counters that are updated during the simulation.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Number of times that a healthy node suspected another healthy node.
    pub false_suspicions: u64,
    /// Number of times that a healthy node considered another healthy node dead.
    pub false_deaths: u64,
    /// Healthy nodes that another healthy node has considered dead.
    pub flapped: BTreeSet<usize>,
    /// Faulty nodes that healthy nodes have considered dead, and how often.
    pub faulty_deaths: BTreeMap<usize, u64>,
    /// Number of times that a faulty node considered a healthy node dead.
    pub deaths_in_faulty_views: u64,
    pub bytes_sent: u64,
    pub datagrams_sent: u64,
    /// The times at which nodes learnt that a task's endpoint takes no new connections.
    pub withdrawals_seen: BTreeMap<TaskId, Vec<Duration>>,
    /// Dead nodes, with the time of their death and the times at which healthy nodes learnt of it.
    pub deaths: BTreeMap<usize, (Duration, Vec<Duration>)>,
}

pub struct World {
    pub now: Duration,
    pub report: Report,
    /// Percentage of all datagrams that are lost.
    pub loss: u64,
    /// Splits the network: nodes below this number and the other nodes cannot reach each other.
    pub cut: Option<usize>,
    nodes: Vec<Node>,
    rosters: Vec<Arc<Roster>>,
    /// Events by time, with the node that each one concerns.
    events: BTreeMap<When, (usize, What)>,
    scheduled: u64,
    seed: u64,
    lives: u64,
    /// Pairs of healthy nodes. The first one has a wrong view of whether the second one is alive.
    wrong: BTreeSet<(usize, usize)>,
}

struct Node {
    gossip: Gossip,
    is_running: bool,
    fault: Fault,
    /// The end of the current pause.
    still_until: Duration,
    /// The end of the running time after the pause.
    runs_until: Duration,
    wake_at: Option<Duration>,
}

/// The position of an event in the schedule: its time, whether it is a timer, and the order in which it was added.
/// Messages that arrive at the same time as a timer come first.
type When = (Duration, bool, u64);

#[derive(PartialEq, Eq)]
enum What {
    Wake,
    Datagram { from: usize, body: Vec<u8> },
    Request { from: usize, body: Vec<u8> },
    Reply { from: usize, body: Vec<u8> },
    NoReply,
    Start { roster: usize },
    Roster { roster: usize },
}

impl World {
    /// Creates `running` nodes that know each other, and `later` nodes for [`World::start`].
    pub fn new(running: usize, later: usize, seed: u64) -> Self {
        let mut world = Self {
            now: Duration::ZERO,
            report: Report::default(),
            loss: 0,
            cut: None,
            nodes: Vec::new(),
            rosters: Vec::new(),
            events: BTreeMap::new(),
            scheduled: 0,
            seed,
            lives: 0,
            wrong: BTreeSet::new(),
        };
        let all = running + later;
        world.rosters = vec![world.roster(running), world.roster(all)];
        for node in 0..all {
            let gossip = world.new_life(node);
            world.nodes.push(Node {
                gossip,
                is_running: false,
                fault: Fault::None,
                still_until: Duration::ZERO,
                runs_until: Duration::ZERO,
                wake_at: None,
            });
        }
        for node in 0..running {
            // Start the nodes within half a second, because hosts do not boot at exactly the same time.
            let at = Duration::from_micros(world.below(500_000));
            world.schedule(at, node, What::Start { roster: 0 });
        }
        world
    }

    fn roster(&self, count: usize) -> Arc<Roster> {
        let member = |node: usize| Member {
            id: id(node),
            number: u16::try_from(node + 1).unwrap_or(u16::MAX),
            address: address(node),
            is_down: false,
        };
        Arc::new(Roster::new((0..count).map(member)).unwrap_or_default())
    }

    fn new_life(&mut self, node: usize) -> Gossip {
        self.lives += 1;
        let seed = mix(self.seed ^ mix(self.lives));
        Gossip::new(id(node), self.lives << 32, seed)
    }

    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn set_fault(&mut self, node: usize, fault: Fault) {
        self.nodes[node].fault = fault;
    }

    pub fn is_healthy(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.is_running && node.fault == Fault::None
    }

    /// Returns whether all healthy nodes have a correct view of which nodes are alive.
    pub fn is_agreed(&self) -> bool {
        self.wrong.is_empty()
    }

    pub fn wrong(&self) -> usize {
        self.wrong.len()
    }

    /// Simulates a host that fails without notice.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].is_running = false;
        self.nodes[node].wake_at = None;
        self.report.deaths.insert(node, (self.now, Vec::new()));
        self.wrong.retain(|(observer, subject)| *observer != node && *subject != node);
        for observer in 0..self.nodes.len() {
            if self.is_healthy(observer) && self.nodes[observer].gossip.is_live(id(node)) {
                self.wrong.insert((observer, node));
            }
        }
    }

    /// Starts or restarts a node at this time. It only knows the roster.
    pub fn start(&mut self, node: usize, at: Duration) {
        let roster = self.rosters.len() - 1;
        self.schedule(at, node, What::Start { roster });
    }

    /// Gives the node the full list of members at this time.
    pub fn tell_roster(&mut self, node: usize, at: Duration) {
        let roster = self.rosters.len() - 1;
        self.schedule(at, node, What::Roster { roster });
    }

    pub fn withdraw(&mut self, node: usize, task: TaskId) {
        self.report.withdrawals_seen.insert(task, Vec::new());
        self.nodes[node].gossip.withdraw(task, 1, true, self.now);
        self.drain(node);
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        ((u128::from(mix(self.seed)) * u128::from(bound)) >> 64) as u64
    }

    pub fn run_for(&mut self, time: Duration) {
        self.run_until(self.now + time, |_| false);
    }

    /// Runs the simulation until `end`, or until `is_done` returns true.
    pub fn run_until(&mut self, end: Duration, is_done: impl Fn(&Self) -> bool) {
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, ..), (to, what)) = next.remove_entry();
            self.now = at;
            self.happen(to, what);
            if is_done(self) {
                return;
            }
        }
        self.now = end;
    }

    fn happen(&mut self, to: usize, what: What) {
        if let What::Start { roster } = what {
            return self.begin_life(to, roster);
        }
        if !self.nodes[to].is_running || (what == What::Wake && self.nodes[to].wake_at != Some(self.now)) {
            return;
        }
        if let Some(until) = self.still_until(to) {
            if what == What::Wake {
                self.nodes[to].wake_at = Some(until);
            }
            return self.schedule(until, to, what);
        }
        let now = self.now;
        let gossip = &mut self.nodes[to].gossip;
        // Ignore errors: the node counts the messages that it drops.
        match what {
            What::Wake => {
                self.nodes[to].wake_at = None;
                self.nodes[to].gossip.on_timer(now);
            }
            What::Datagram { from, body } => {
                let _ = gossip.receive(id(from), address(from), &body, now);
            }
            What::Request { from, body } => {
                if let Ok(reply) = gossip.exchange_request(id(from), &body, now) {
                    self.stream(to, from, |body| What::Reply { from: to, body }, reply);
                }
            }
            What::Reply { from, body } => {
                let _ = gossip.exchange_reply(id(from), &body, now);
            }
            What::NoReply => gossip.exchange_failed(now),
            What::Roster { roster } => gossip.set_roster(self.rosters[roster].clone(), now),
            What::Start { .. } => {}
        }
        self.drain(to);
    }

    fn begin_life(&mut self, node: usize, roster: usize) {
        self.nodes[node].gossip = self.new_life(node);
        self.nodes[node].is_running = true;
        let has_died = self.report.deaths.remove(&node).is_some();
        let (now, roster) = (self.now, self.rosters[roster].clone());
        self.nodes[node].gossip.set_roster(roster, now);
        self.wrong.retain(|(observer, subject)| *observer != node && *subject != node);
        for other in (0..self.nodes.len()).filter(|n| has_died && *n != node) {
            if self.is_healthy(other) && !self.nodes[other].gossip.is_live(id(node)) {
                self.wrong.insert((other, node));
            }
        }
        self.wrong.extend(self.report.deaths.keys().map(|dead| (node, *dead)));
        self.drain(node);
    }

    /// Returns the end of the node's pause, if it is paused.
    fn still_until(&mut self, node: usize) -> Option<Duration> {
        let Fault::Stolen(longest) = self.nodes[node].fault else { return None };
        let longest = longest.as_micros() as u64;
        while self.nodes[node].runs_until <= self.now {
            let still = Duration::from_micros(self.below(longest));
            let runs = Duration::from_micros(self.below(longest));
            let node = &mut self.nodes[node];
            node.still_until = node.runs_until + still;
            node.runs_until = node.still_until + runs;
        }
        let until = self.nodes[node].still_until;
        (until > self.now).then_some(until)
    }

    /// Performs the actions of the node's gossip, and schedules its next timer.
    fn drain(&mut self, node: usize) {
        while let Some(output) = self.nodes[node].gossip.poll_output() {
            match output {
                Output::Datagram { to, body } => self.datagram(node, number(to), body),
                Output::Exchange { to, body } => {
                    self.stream(node, number(to), |body| What::Request { from: node, body }, body);
                }
                Output::Event(event) => self.note(node, event),
            }
        }
        let next = self.nodes[node].gossip.next_timer();
        if let Some(at) = next.filter(|at| self.nodes[node].wake_at.is_none_or(|planned| *at < planned)) {
            let at = at.max(self.now);
            self.nodes[node].wake_at = Some(at);
            self.schedule(at, node, What::Wake);
        }
    }

    fn datagram(&mut self, from: usize, to: usize, body: Vec<u8>) {
        self.report.bytes_sent += (body.len() + SEAL_BYTES + DATAGRAM_OVERHEAD) as u64;
        self.report.datagrams_sent += 1;
        if self.is_cut(from, to) || self.is_lost(from, to) {
            return;
        }
        let at = self.now + self.latency();
        self.schedule(at, to, What::Datagram { from, body });
    }

    /// Simulates a message on a stream. It survives random packet loss, but fails if one of the nodes has a faulty
    /// network.
    fn stream(&mut self, from: usize, to: usize, what: impl FnOnce(Vec<u8>) -> What, body: Vec<u8>) {
        self.report.bytes_sent += (body.len() + SEAL_BYTES + STREAM_OVERHEAD) as u64;
        let is_broken = [from, to].iter().any(|n| matches!(self.nodes[*n].fault, Fault::Deaf(_) | Fault::Mute(_)));
        if self.is_cut(from, to) || is_broken || !self.nodes[to].is_running {
            let asker = match what(body) {
                What::Request { from, .. } => from,
                _ => to,
            };
            return self.schedule(self.now + STREAM_TIMEOUT, asker, What::NoReply);
        }
        let at = self.now + 2 * self.latency();
        self.schedule(at, to, what(body));
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.is_some_and(|at| (from < at) != (to < at))
    }

    fn is_lost(&mut self, from: usize, to: usize) -> bool {
        let percent = |fault, is_from| match fault {
            Fault::Mute(percent) if is_from => percent,
            Fault::Deaf(percent) if !is_from => percent,
            _ => 0,
        };
        let shares = [self.loss, percent(self.nodes[from].fault, true), percent(self.nodes[to].fault, false)];
        shares.into_iter().any(|share| share > 0 && self.below(100) < share)
    }

    fn latency(&mut self) -> Duration {
        Duration::from_micros(LATENCY_US.start + self.below(LATENCY_US.end - LATENCY_US.start))
    }

    fn schedule(&mut self, at: Duration, to: usize, what: What) {
        self.scheduled += 1;
        let is_wake = what == What::Wake;
        self.events.insert((at, is_wake, self.scheduled), (to, what));
    }

    fn note(&mut self, observer: usize, event: Event) {
        match event {
            Event::Withdrawal(withdrawal) => {
                if let Some(seen) = self.report.withdrawals_seen.get_mut(&withdrawal.task) {
                    seen.push(self.now);
                }
            }
            Event::Standing { node, status } => self.note_standing(observer, node.0 as usize - 1, status),
        }
    }

    fn note_standing(&mut self, observer: usize, subject: usize, status: Status) {
        let is_dead = status >= Status::Dead;
        let report = &mut self.report;
        if let Some((_, known)) = report.deaths.get_mut(&subject) {
            if is_dead && self.nodes[observer].fault == Fault::None {
                known.push(self.now);
            }
        } else {
            let (by_healthy, of_healthy) = (
                self.nodes[observer].fault == Fault::None,
                self.nodes[subject].fault == Fault::None && self.nodes[subject].is_running,
            );
            match (by_healthy, of_healthy) {
                (true, true) => {
                    report.false_suspicions += u64::from(status == Status::Suspect);
                    report.false_deaths += u64::from(is_dead);
                    if is_dead {
                        report.flapped.insert(subject);
                    }
                }
                (true, false) if is_dead => *report.faulty_deaths.entry(subject).or_default() += 1,
                (false, true) if is_dead => report.deaths_in_faulty_views += 1,
                _ => {}
            }
        }
        let is_counted = self.nodes[observer].fault == Fault::None && self.nodes[subject].fault == Fault::None;
        if is_counted && is_dead == self.nodes[subject].is_running {
            self.wrong.insert((observer, subject));
        } else {
            self.wrong.remove(&(observer, subject));
        }
    }
}

fn id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

fn address(node: usize) -> SocketAddr {
    let [_, a, b, c] = (node as u32 + 1).to_be_bytes();
    SocketAddr::from(([10, a, b, c], 7946))
}

fn number(address: SocketAddr) -> usize {
    match address {
        SocketAddr::V4(v4) => {
            let [_, a, b, c] = v4.ip().octets();
            u32::from_be_bytes([0, a, b, c]) as usize - 1
        }
        SocketAddr::V6(_) => unreachable!("the simulation's addresses are IPv4"),
    }
}

fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}
