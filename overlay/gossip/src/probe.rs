//! Probes members one after another, first directly and then through other members (SWIM §3.1 and §4.3).

use std::time::Duration;

use rswarm_types::NodeId;

use super::engine::{Gossip, Output};
use super::limits::{
    HELPERS, KNOCK_PERIOD, KNOCKS_PER_DEAD, PING_PERIOD, PINGS, PINGS_ALONE, PROBE_PERIOD, PROBES_PER_PERIOD,
    RELAYS_MAX,
};
use super::message::{Head, Kind};
use super::roster::Member;
use super::standing::Status;
use super::timers::Timer;

/// A probe of this node that is waiting for an answer.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    pub target: NodeId,
    /// Number of pings without an answer.
    pings: u32,
    /// Number of members that were asked to ping the target too.
    helpers: u32,
    /// Number of helpers that reported that the target does not answer them either.
    nacks: u32,
}

/// A probe for another member.
#[derive(Clone, Copy, Debug)]
pub struct Relay {
    origin: NodeId,
    /// The number that the origin uses for this probe.
    number: u32,
    target: NodeId,
    /// Number of pings without an answer.
    pings: u32,
}

impl Gossip {
    pub(super) fn probe_next(&mut self, now: Duration) {
        let others = self.live().saturating_sub(1).clamp(1, PROBES_PER_PERIOD);
        let step = self.health.stretch(PROBE_PERIOD / others as u32);
        self.after_about(step, Timer::Probe, now);
        if self.own_number == 0 || self.is_leaving {
            return;
        }
        if let Some(target) = self.next_target(now) {
            self.tally.probes += 1;
            let number = self.number();
            self.probes.insert(number, Probe { target: target.id, pings: 0, helpers: 0, nacks: 0 });
            self.ping(target.id, number, now);
        }
    }

    /// Returns the next member to probe. Each member is probed once before any member is probed again.
    fn next_target(&mut self, now: Duration) -> Option<Member> {
        for _ in 0..self.order.len() {
            if self.cursor >= self.order.len() {
                self.dice.shuffle(&mut self.order);
                self.cursor = 0;
            }
            let place = self.order[self.cursor] as usize;
            self.cursor += 1;
            let member = self.roster.members()[place];
            let is_new = self.newcomers.get(&member.id).is_some_and(|until| *until > now);
            if member.id != self.own && self.standings[place].is_live() && !is_new {
                return Some(member);
            }
        }
        None
    }

    /// Sends a ping, and starts a timer for the answer.
    fn ping(&mut self, target: NodeId, number: u32, now: Duration) {
        if let Some(member) = self.roster.get(target).copied() {
            self.send(&member, Kind::Ping { number }, now);
        }
        self.timers.add(now + self.health.stretch(PING_PERIOD), Timer::Ping(number));
    }

    /// Handles the timeout of a ping, unless it was answered.
    pub(super) fn on_silence(&mut self, number: u32, now: Duration) {
        if let Some(probe) = self.probes.get_mut(&number) {
            probe.pings += 1;
            let (target, pings) = (probe.target, probe.pings);
            let is_patient = self.refuters.get(&target).is_some_and(|until| *until > now);
            if pings >= if is_patient { 2 * PINGS } else { PINGS } {
                return self.conclude(number, now);
            }
            if pings == PINGS_ALONE {
                self.ask_helpers(number, target, now);
            }
            self.ping(target, number, now);
        } else if let Some(relay) = self.relays.get_mut(&number) {
            relay.pings += 1;
            let relay = *relay;
            match relay.pings {
                PINGS => {
                    self.relays.remove(&number);
                    return;
                }
                PINGS_ALONE => self.answer_for(&relay, Kind::Nack { number: relay.number }, now),
                _ => {}
            }
            self.ping(relay.target, number, now);
        }
    }

    fn ask_helpers(&mut self, number: u32, target: NodeId, now: Duration) {
        if let Some(place) = self.roster.place(target) {
            self.contacts[place].misses = self.contacts[place].misses.saturating_add(1);
        }
        let helpers = self.some_live(HELPERS, Some(target));
        for helper in &helpers {
            self.send(helper, Kind::Ask { number, target }, now);
        }
        if let Some(probe) = self.probes.get_mut(&number) {
            probe.helpers = helpers.len() as u32;
        }
    }

    /// Ends a probe that was not answered in time.
    fn conclude(&mut self, number: u32, now: Duration) {
        let Some(probe) = self.probes.remove(&number) else { return };
        self.tally.probes_failed += 1;
        self.health.worsen(probe.helpers.saturating_sub(probe.nacks));
        // Helpers send a nack if the target does not answer them either. If no helper sends one, either the target is
        // alive or this node receives no messages. Do not suspect the target in either case.
        if probe.helpers > 0 && probe.nacks == 0 {
            return;
        }
        let Some(standing) = self.standing(probe.target) else { return };
        self.learn_standing(probe.target, standing.incarnation, Status::Suspect, &[self.own_number], now);
        // Tell the suspected member at once, so that it can refute the suspicion soon (Lifeguard's "buddy system").
        if let Some(target) = self.roster.get(probe.target).copied() {
            self.send(&target, Kind::News, now);
        }
    }

    /// Handles the messages that belong to probes.
    pub(super) fn handle(&mut self, sender: &Member, kind: Kind, now: Duration) {
        match kind {
            Kind::News => {}
            Kind::Ping { number } => self.send(sender, Kind::Ack { number }, now),
            Kind::Ack { number } => self.take_ack(sender.id, number, now),
            Kind::Ask { number, target } => self.relay(sender.id, number, target, now),
            Kind::Relayed { number } => {
                if self.probes.remove(&number).is_some() {
                    self.health.improve();
                }
            }
            Kind::Nack { number } => {
                if let Some(probe) = self.probes.get_mut(&number) {
                    probe.nacks += 1;
                }
            }
        }
    }

    fn take_ack(&mut self, sender: NodeId, number: u32, now: Duration) {
        if self.probes.get(&number).is_some_and(|probe| probe.target == sender) {
            self.probes.remove(&number);
            self.timers.cancel(Timer::Ping(number));
            self.health.improve();
        }
        if let Some(relay) = self.relays.get(&number).copied().filter(|relay| relay.target == sender) {
            self.relays.remove(&number);
            self.answer_for(&relay, Kind::Relayed { number: relay.number }, now);
        }
    }

    fn relay(&mut self, origin: NodeId, number: u32, target: NodeId, now: Duration) {
        if self.relays.len() >= RELAYS_MAX || target == self.own || self.roster.get(target).is_none() {
            return;
        }
        let own_number = self.number();
        self.relays.insert(own_number, Relay { origin, number, target, pings: 0 });
        self.ping(target, own_number, now);
    }

    /// Sends the result of a relayed probe to the member that asked for it.
    fn answer_for(&mut self, relay: &Relay, answer: Kind, now: Duration) {
        if let Some(origin) = self.roster.get(relay.origin).copied() {
            self.send(&origin, answer, now);
        }
    }

    /// Pings some dead members from time to time. Without this, the two sides of a network partition would never
    /// contact each other again.
    pub(super) fn knock(&mut self, now: Duration) {
        self.after_about(KNOCK_PERIOD, Timer::Knock, now);
        if self.own_number == 0 || self.is_leaving || self.dead.is_empty() {
            return;
        }
        let (dead, live) = (self.dead.len() as u64, self.live().max(1) as u64);
        let (whole, part) = (KNOCKS_PER_DEAD * dead / live, KNOCKS_PER_DEAD * dead % live);
        let knocks = whole + u64::from(self.dice.below(live) < part);
        let knocks = usize::try_from(knocks).unwrap_or(usize::MAX).min(self.dead.len()).min(2 * PROBES_PER_PERIOD);
        let start = self.dice.place(self.dead.len());
        let some: Vec<NodeId> = self.dead.iter().cycle().skip(start).take(knocks).copied().collect();
        for node in some {
            if let Some(member) = self.roster.get(node).copied() {
                let number = self.number();
                self.send(&member, Kind::Ping { number }, now);
            }
        }
    }

    /// Sends a datagram, filled up with updates.
    pub(super) fn send(&mut self, to: &Member, kind: Kind, now: Duration) {
        let mut body = Vec::with_capacity(128);
        Head { incarnation: self.incarnation, kind }.write(&mut body);
        self.add_news(&mut body, Some(to.id), now);
        self.outputs.push_back(Output::Datagram { to: to.address, body });
    }

    pub(super) fn number(&mut self) -> u32 {
        self.next_number = self.next_number.wrapping_add(1);
        self.next_number
    }
}
