//! Handles received updates, and passes on those that changed something.

use std::net::SocketAddr;
use std::time::Duration;

use rswarm_types::NodeId;

use super::bytes::{Malformed, Reader};
use super::engine::{Dropped, Event, Gossip, Output, PLAIN_BYTES_MAX};
use super::limits::{EXCHANGE_GAP, GOSSIP_DELAY, GOSSIP_FANOUT, GOSSIP_GAP, GOSSIP_PACKETS, GOSSIP_PERIOD, PATIENCE};
use super::message::{Head, Kind, News};
use super::queue::Topic;
use super::roster::Member;
use super::standing::Status;
use super::suspicion::{Ruling, Suspicion};
use super::timers::Timer;
use super::withdrawal::Withdrawal;

impl Gossip {
    /// Handles a decrypted datagram. Accepts it only from a member and from the member's own IP address. Answers go to
    /// the address in the roster.
    ///
    /// # Errors
    /// Returns an error if the datagram was dropped. The counters include it.
    pub fn receive(&mut self, sender: NodeId, from: SocketAddr, body: &[u8], now: Duration) -> Result<(), Dropped> {
        let known = self.roster.place(sender).map(|place| (place, self.roster.members()[place]));
        let is_from = |member: &Member| member.address.ip() == from.ip() && member.id != self.own;
        let Some((place, member)) = known.filter(|(_, member)| is_from(member)) else {
            self.tally.strangers += 1;
            return Err(Dropped::Stranger);
        };
        let (head, news) = read(body).inspect_err(|_| self.tally.malformed += 1)?;
        self.note_contact(place, head.kind, now);
        self.hear(place, head.incarnation, now);
        for news in news {
            match news {
                News::Standing { node, incarnation, status, witnesses } => {
                    self.learn_standing(node, incarnation, status, &witnesses, now);
                }
                News::Withdrawal { withdrawal, age } => self.learn_withdrawal(withdrawal, age, now),
            }
        }
        self.handle(&member, head.kind, now);
        let is_answered = matches!(head.kind, Kind::Ping { .. });
        if !is_answered && !self.standings[place].is_live() {
            // The sender does not know that it is considered dead. Every datagram to it contains this update, so that
            // it can refute it.
            self.send(&member, Kind::News, now);
        }
        Ok(())
    }

    /// Records that this node has received a message from a member. `place` is the member's position in the roster.
    pub(super) fn hear(&mut self, place: usize, incarnation: u32, now: Duration) {
        self.heard_at = now;
        if self.standings[place].is_news(incarnation, Status::Alive) {
            let node = self.roster.members()[place].id;
            self.learn_standing(node, incarnation, Status::Alive, &[], now);
        }
        self.standings[place].is_heard = true;
    }

    pub(super) fn learn_standing(
        &mut self,
        node: NodeId,
        incarnation: u32,
        status: Status,
        witnesses: &[u16],
        now: Duration,
    ) {
        if node == self.own {
            return self.refute(incarnation, status, now);
        }
        let Some(place) = self.roster.place(node) else {
            self.tally.unknown_subjects += 1;
            return;
        };
        let standing = &mut self.standings[place];
        let is_news = standing.is_news(incarnation, status);
        if !is_news
            && (standing.incarnation, standing.status, status) != (incarnation, Status::Suspect, Status::Suspect)
        {
            return;
        }
        let former = standing.status;
        let has_refuted = status == Status::Alive && standing.is_heard && standing.is_live();
        standing.incarnation = incarnation;
        standing.status = status;
        standing.is_heard = true;
        if status == Status::Suspect {
            let suspicion = if is_news { None } else { self.suspicions.remove(&node) };
            let mut suspicion = suspicion.unwrap_or_else(|| Suspicion::new(now));
            let more = witnesses.iter().filter(|witness| suspicion.add(**witness)).count();
            self.suspicions.insert(node, suspicion);
            if more == 0 && !is_news {
                return;
            }
            self.timers.add(now, Timer::Suspicion(node));
        } else {
            self.suspicions.remove(&node);
        }
        if has_refuted {
            self.refuters.retain(|_, until| *until > now);
            self.refuters.insert(node, now + PATIENCE);
        }
        self.queue.add(Topic::Node(node));
        self.tell_soon(now);
        self.note_change(node, former, status, now);
    }

    fn note_change(&mut self, node: NodeId, former: Status, status: Status, now: Duration) {
        if former == status {
            return;
        }
        match former {
            Status::Dead => {
                self.dead.remove(&node);
            }
            Status::Left => self.left -= 1,
            Status::Alive | Status::Suspect => {}
        }
        match status {
            Status::Dead => {
                self.dead.insert(node);
            }
            Status::Left => self.left += 1,
            Status::Alive | Status::Suspect => {}
        }
        self.emit(Event::Standing { node, status });
        let is_back = former >= Status::Dead && status < Status::Dead;
        if is_back && now >= self.exchanged_at + EXCHANGE_GAP {
            self.start_exchange_with(node, now);
        }
    }

    /// Handles a report of another node about this node. Refutes it if it says that this node is not alive.
    fn refute(&mut self, incarnation: u32, status: Status, now: Duration) {
        if status == Status::Alive {
            // If other nodes know a higher incarnation, it is from before this process was restarted. Continue from
            // there, because they ignore lower incarnations.
            self.incarnation = self.incarnation.max(incarnation);
            return;
        }
        if incarnation < self.incarnation || self.is_leaving {
            return;
        }
        self.incarnation = incarnation.saturating_add(1);
        self.health.worsen(1);
        self.tally.refutations += 1;
        self.queue.add(Topic::Node(self.own));
        self.tell_soon(now);
    }

    /// Checks a suspicion after its timeout, or when there is another witness.
    pub(super) fn rule(&mut self, node: NodeId, now: Duration) {
        let (Some(suspicion), Some(place)) = (self.suspicions.get(&node), self.roster.place(node)) else { return };
        let mut ruling = suspicion.rule(now, self.observers(), self.roster.members().len());
        // A node that has received nothing since the suspicion started is probably cut off itself, and must not declare
        // others dead. With two live members, nobody can tell which one is cut off.
        if ruling == Ruling::Dead && self.heard_at < suspicion.since() && self.live() > 2 {
            ruling = Ruling::Forget;
        }
        match ruling {
            Ruling::Wait(until) => self.timers.add(until, Timer::Suspicion(node)),
            Ruling::Dead => {
                self.tally.verdicts += 1;
                let incarnation = self.standings[place].incarnation;
                self.learn_standing(node, incarnation, Status::Dead, &[], now);
            }
            Ruling::Forget => {
                self.suspicions.remove(&node);
                self.standings[place].status = Status::Alive;
                self.queue.remove(Topic::Node(node));
                self.emit(Event::Standing { node, status: Status::Alive });
            }
        }
    }

    pub(super) fn learn_withdrawal(&mut self, withdrawal: Withdrawal, age: Duration, now: Duration) {
        if self.withdrawals.learn(withdrawal, age, now) {
            if withdrawal.author == self.own {
                self.last_seq = self.last_seq.max(withdrawal.seq);
            }
            self.queue.add(Topic::Task(withdrawal.task, withdrawal.author));
            self.tell_soon(now);
            self.emit(Event::Withdrawal(withdrawal));
        }
    }

    /// Schedules the sending of updates, with a minimum pause between rounds.
    pub(super) fn tell_soon(&mut self, now: Duration) {
        let at = (now + GOSSIP_DELAY).max(self.told_at + GOSSIP_GAP);
        if self.tell_at.is_none_or(|planned| at < planned) {
            self.tell_at = Some(at);
            self.timers.add(at, Timer::Tell);
        }
    }

    pub(super) fn tell(&mut self, now: Duration) {
        if self.tell_at.is_none_or(|planned| now < planned) {
            return;
        }
        self.tell_at = None;
        self.told_at = now;
        if self.queue.is_empty() || self.own_number == 0 {
            return;
        }
        let peers = self.some_live(GOSSIP_FANOUT, None);
        for peer in &peers {
            for _ in 0..GOSSIP_PACKETS {
                let mut body = Vec::with_capacity(256);
                Head { incarnation: self.incarnation, kind: Kind::News }.write(&mut body);
                let is_full = self.add_news(&mut body, None, now);
                self.outputs.push_back(Output::Datagram { to: peer.address, body });
                if !is_full {
                    break;
                }
            }
        }
        // Without a live member, do not repeat this. The next change starts another round.
        if !peers.is_empty() && !self.queue.is_empty() {
            let at = now + GOSSIP_PERIOD;
            self.tell_at = Some(at);
            self.timers.add(at, Timer::Tell);
        }
    }

    /// Fills a datagram with updates. If the receiver is not considered alive, the first update says so, and the
    /// receiver can refute it. Returns whether some updates did not fit.
    pub(super) fn add_news(&mut self, body: &mut Vec<u8>, to: Option<NodeId>, now: Duration) -> bool {
        let accused = to.filter(|to| self.standing(*to).is_some_and(|standing| standing.status != Status::Alive));
        if let Some(news) = accused.and_then(|node| self.news_of(Topic::Node(node), now)) {
            news.write(body);
        }
        if self.queue.is_empty() {
            return false;
        }
        let mut queue = std::mem::take(&mut self.queue);
        let mut is_full = false;
        queue.tell(self.roster.members().len(), |topic| {
            let news = self.news_of(topic, now)?;
            let length = body.len();
            news.write(body);
            let has_room = body.len() <= PLAIN_BYTES_MAX;
            if !has_room {
                body.truncate(length);
                is_full = true;
            }
            Some(has_room)
        });
        self.queue = queue;
        is_full
    }

    /// Returns the current update for a topic; `None` if there is nothing to report any more.
    fn news_of(&self, topic: Topic, now: Duration) -> Option<News> {
        match topic {
            Topic::Node(node) if node == self.own => {
                let status = if self.is_leaving { Status::Left } else { Status::Alive };
                Some(News::Standing { node, incarnation: self.incarnation, status, witnesses: Vec::new() })
            }
            Topic::Node(node) => {
                let standing = self.standing(node)?;
                let suspicion = self.suspicions.get(&node).filter(|_| standing.status == Status::Suspect);
                let witnesses = suspicion.map_or_else(Vec::new, |suspicion| suspicion.witnesses().to_vec());
                let (incarnation, status) = (standing.incarnation, standing.status);
                Some(News::Standing { node, incarnation, status, witnesses })
            }
            Topic::Task(task, author) => {
                let (withdrawal, age) = self.withdrawals.get(task, author, now)?;
                Some(News::Withdrawal { withdrawal, age })
            }
        }
    }
}

pub(super) fn read(body: &[u8]) -> Result<(Head, Vec<News>), Malformed> {
    let mut reader = Reader(body);
    let head = Head::read(&mut reader)?;
    let mut news = Vec::new();
    while !reader.is_empty() {
        news.push(News::read(&mut reader)?);
    }
    Ok((head, news))
}
