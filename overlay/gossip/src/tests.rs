//! Tests with a few nodes. Messages arrive at once, unless the test drops them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rswarm_types::{NodeId, TaskId};

use super::bytes::Reader;
use super::engine::PLAIN_BYTES_MAX;
use super::limits::{EXCHANGE_PERIOD, JOIN_GRACE, MEMBERS_MAX, STALL, SUSPICION_MIN};
use super::message::{Head, Kind, News, State};
use super::{Contact, Dropped, Event, Gossip, Member, Output, Roster, Standing, Status, Withdrawal};

const TICK: Duration = Duration::from_millis(1);

fn id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

fn address(node: usize) -> SocketAddr {
    ([10, 0, 0, node as u8 + 1], 7946).into()
}

fn member(node: usize) -> Member {
    Member { id: id(node), number: node as u16 + 1, address: address(node), is_down: false }
}

fn roster(nodes: usize) -> Arc<Roster> {
    Arc::new(Roster::new((0..nodes).map(member)).unwrap())
}

struct Table {
    nodes: Vec<Gossip>,
    silent: BTreeSet<usize>,
    /// Pairs of nodes. Datagrams from the first node do not reach the second.
    lost: BTreeSet<(usize, usize)>,
    now: Duration,
    events: Vec<(usize, Event)>,
}

impl Table {
    fn new(nodes: usize) -> Self {
        let mut table = Self {
            nodes: (0..nodes).map(|node| Gossip::new(id(node), 0, node as u64)).collect(),
            silent: BTreeSet::new(),
            lost: BTreeSet::new(),
            now: Duration::ZERO,
            events: Vec::new(),
        };
        for node in &mut table.nodes {
            node.set_roster(roster(nodes), Duration::ZERO);
        }
        table.run(JOIN_GRACE + Duration::from_secs(1));
        table
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            for node in (0..self.nodes.len()).filter(|n| !self.silent.contains(n)) {
                if self.nodes[node].next_timer().is_some_and(|at| at <= self.now) {
                    self.nodes[node].on_timer(self.now);
                }
            }
            self.deliver();
            self.now += TICK;
        }
    }

    fn deliver(&mut self) {
        let mut is_quiet = false;
        while !is_quiet {
            is_quiet = true;
            for from in 0..self.nodes.len() {
                while let Some(output) = self.nodes[from].poll_output() {
                    is_quiet = false;
                    self.pass(from, output);
                }
            }
        }
    }

    fn pass(&mut self, from: usize, output: Output) {
        let place = |to: SocketAddr| (0..self.nodes.len()).find(|n| address(*n) == to).unwrap();
        match output {
            Output::Datagram { to, body } => {
                assert!(body.len() <= PLAIN_BYTES_MAX);
                let to = place(to);
                if !self.silent.contains(&to) && !self.lost.contains(&(from, to)) {
                    self.nodes[to].receive(id(from), address(from), &body, self.now).unwrap();
                }
            }
            Output::Exchange { to, body } => {
                let to = place(to);
                let is_lost = self.lost.contains(&(from, to)) || self.lost.contains(&(to, from));
                if self.silent.contains(&to) || is_lost {
                    return self.nodes[from].exchange_failed(self.now);
                }
                let reply = self.nodes[to].exchange_request(id(from), &body, self.now).unwrap();
                self.nodes[from].exchange_reply(id(to), &reply, self.now).unwrap();
            }
            Output::Event(event) => self.events.push((from, event)),
        }
    }

    fn statuses_of(&self, subject: usize) -> Vec<Status> {
        let observers = (0..self.nodes.len()).filter(|n| *n != subject && !self.silent.contains(n));
        observers.map(|n| self.nodes[n].standing(id(subject)).unwrap().status).collect()
    }

    fn saw(&self, event: Event) -> usize {
        self.events.iter().filter(|(_, seen)| *seen == event).count()
    }
}

fn datagram(kind: Kind, news: &[News]) -> Vec<u8> {
    let mut body = Vec::new();
    Head { incarnation: 0, kind }.write(&mut body);
    news.iter().for_each(|news| news.write(&mut body));
    body
}

fn standing(node: usize, incarnation: u32, status: Status, witnesses: &[u16]) -> News {
    News::Standing { node: id(node), incarnation, status, witnesses: witnesses.to_vec() }
}

fn outputs(node: &mut Gossip) -> Vec<Output> {
    std::iter::from_fn(|| node.poll_output()).collect()
}

fn alone(nodes: usize) -> Gossip {
    let mut node = Gossip::new(id(0), 0, 1);
    node.set_roster(roster(nodes), Duration::ZERO);
    outputs(&mut node);
    node
}

#[test]
fn a_silent_node_is_dead_everywhere_within_two_seconds_whatever_the_size() {
    for nodes in [2, 3, 5, 20] {
        let mut table = Table::new(nodes);
        table.silent.insert(0);
        table.run(Duration::from_millis(2_600));
        assert!(table.statuses_of(0).iter().all(|s| *s == Status::Dead), "{nodes}: {:?}", table.statuses_of(0));
        assert_eq!(table.saw(Event::Standing { node: id(1), status: Status::Dead }), 0);
    }
}

#[test]
fn a_returning_node_is_alive_everywhere_at_once_with_or_without_its_state() {
    let mut table = Table::new(5);
    table.silent.insert(0);
    table.run(Duration::from_secs(4));
    table.nodes[0] = Gossip::new(id(0), 0, 99);
    table.nodes[0].set_roster(roster(5), table.now);
    table.silent.clear();
    table.run(Duration::from_millis(300));
    assert!(table.statuses_of(0).iter().all(|s| *s == Status::Alive), "{:?}", table.statuses_of(0));
}

#[test]
fn a_node_that_receives_nothing_suspects_nobody_while_there_are_others() {
    for nodes in [3, 6] {
        let mut table = Table::new(nodes);
        table.lost = (1..nodes).map(|from| (from, 0)).collect();
        table.run(Duration::from_secs(20));
        assert!(table.nodes[0].tally().probes_failed > 10);
        for other in 1..nodes {
            assert_eq!(table.saw(Event::Standing { node: id(other), status: Status::Suspect }), 0);
        }
    }
}

#[test]
fn a_node_that_refuted_a_suspicion_gets_more_time_before_it_is_declared_dead() {
    let mut table = Table::new(8);
    let now = table.now;
    table.nodes[0].learn_standing(id(1), 0, Status::Suspect, &[1, 4], now);
    table.run(Duration::from_millis(300));
    assert_eq!(table.statuses_of(1), [Status::Alive; 7]);
    assert!(table.saw(Event::Standing { node: id(1), status: Status::Alive }) > 0);
    table.silent.insert(1);
    table.run(Duration::from_millis(950));
    assert_eq!(table.statuses_of(1), [Status::Alive; 7]);
    table.run(Duration::from_millis(2_150));
    assert_eq!(table.statuses_of(1), [Status::Dead; 7]);
}

#[test]
fn two_nodes_that_cannot_reach_each_other_stay_alive_for_all() {
    let mut table = Table::new(6);
    table.lost = BTreeSet::from([(0, 1), (1, 0)]);
    table.run(Duration::from_secs(20));
    assert_eq!(table.nodes[0].tally().probes_failed, 0);
    assert!(table.events.is_empty(), "{:?}", table.events);
}

#[test]
fn a_paused_process_blames_itself_and_not_its_peers() {
    let mut table = Table::new(5);
    for pause in [STALL + 10 * TICK, Duration::from_secs(30)] {
        let others: Vec<usize> = (1..5).collect();
        table.silent.extend(&others);
        // The others answer, but this node's process is paused and does not read the answers.
        table.now += pause;
        let before = table.nodes[0].tally().stalls;
        table.nodes[0].on_timer(table.now);
        assert_eq!(table.nodes[0].tally().stalls, before + 1);
        table.silent.clear();
        table.run(Duration::from_secs(1));
        assert_eq!(table.nodes[0].suspects(), 0);
        assert!(table.nodes[0].dead().is_empty());
    }
}

#[test]
fn packets_from_non_members_are_ignored() {
    let mut node = alone(3);
    let ping = datagram(Kind::Ping { number: 1 }, &[standing(1, 0, Status::Dead, &[])]);
    for (sender, from) in [(id(9), address(1)), (id(1), address(2)), (id(0), address(0))] {
        assert_eq!(node.receive(sender, from, &ping, TICK), Err(Dropped::Stranger));
    }
    assert!(node.exchange_request(id(9), &[], TICK).is_err());
    assert!(node.exchange_request(id(1), &[1, 2], TICK).is_err());
    assert!(node.receive(id(1), address(1), &ping[..ping.len() - 1], TICK).is_err());
    assert_eq!(outputs(&mut node), []);
    assert_eq!(node.standing(id(1)), Some(Standing::default()));
    assert_eq!((node.tally().strangers, node.tally().malformed), (4, 2));
}

#[test]
fn an_answer_goes_to_the_address_in_the_roster() {
    let mut node = alone(3);
    let from = SocketAddr::new(address(1).ip(), 9);
    node.receive(id(1), from, &datagram(Kind::Ping { number: 5 }, &[]), TICK).unwrap();
    let Some(Output::Datagram { to, body }) = node.poll_output() else { panic!("no answer") };
    assert_eq!(to, address(1));
    assert_eq!(Head::read(&mut Reader(&body)).unwrap().kind, Kind::Ack { number: 5 });
    assert_eq!(node.poll_output(), None);
}

#[test]
fn updates_about_unknown_nodes_are_not_kept_or_forwarded() {
    let mut node = alone(3);
    let news = [standing(50, 1, Status::Alive, &[]), standing(51, 1, Status::Dead, &[])];
    node.receive(id(1), address(1), &datagram(Kind::News, &news), TICK).unwrap();
    assert_eq!(node.waiting(), 0);
    assert_eq!(node.standing(id(50)), None);
    assert!(node.dead().is_empty() && node.is_live(id(51)));
    assert_eq!(node.tally().unknown_subjects, 2);
}

#[test]
fn a_suspected_node_is_told_first_and_refutes_it() {
    let mut node = alone(5);
    node.receive(id(1), address(1), &datagram(Kind::News, &[standing(2, 0, Status::Suspect, &[2])]), TICK).unwrap();
    outputs(&mut node);
    node.receive(id(2), address(2), &datagram(Kind::Ping { number: 1 }, &[]), TICK).unwrap();
    let Some(Output::Datagram { to, body }) = node.poll_output() else { panic!("no answer") };
    assert_eq!(to, address(2));
    let mut reader = Reader(&body);
    Head::read(&mut reader).unwrap();
    assert_eq!(News::read(&mut reader).unwrap(), standing(2, 0, Status::Suspect, &[2]));

    let mut accused = alone(5);
    accused.receive(id(1), address(1), &datagram(Kind::News, &[standing(0, 7, Status::Dead, &[])]), TICK).unwrap();
    assert_eq!(accused.tally().refutations, 1);
    accused.receive(id(1), address(1), &datagram(Kind::Ping { number: 1 }, &[]), TICK).unwrap();
    let body = outputs(&mut accused).into_iter().find_map(|output| match output {
        Output::Datagram { body, .. } => Some(body),
        _ => None,
    });
    let body = body.unwrap();
    assert_eq!(Head::read(&mut Reader(&body)).unwrap().incarnation, 8);
}

#[test]
fn a_leaving_node_is_gone_at_once_without_a_suspicion() {
    let mut table = Table::new(5);
    let now = table.now;
    table.nodes[0].leave(now);
    table.run(Duration::from_millis(100));
    table.silent.insert(0);
    table.run(Duration::from_secs(3));
    assert_eq!(table.statuses_of(0), [Status::Left; 4]);
    assert!(table.events.iter().all(|(_, e)| *e == Event::Standing { node: id(0), status: Status::Left }));
    assert!(table.nodes[1].is_muted(TaskId(1), id(0), 1));
}

#[test]
fn a_withdrawal_is_everywhere_at_once_and_only_its_author_makes_or_ends_it() {
    let mut table = Table::new(5);
    let task = TaskId(7);
    let muted = |table: &Table| table.nodes.iter().filter(|n| n.is_muted(task, id(0), 3)).count();
    let now = table.now;
    table.nodes[1].withdraw(task, 3, true, now);
    table.run(Duration::from_millis(200));
    assert_eq!(muted(&table), 0, "node 1 does not run the task");
    let now = table.now;
    table.nodes[0].withdraw(task, 3, true, now);
    table.run(Duration::from_millis(200));
    assert_eq!(muted(&table), 5);
    let now = table.now;
    table.nodes[0].withdraw(task, 3, false, now);
    table.run(Duration::from_millis(200));
    assert_eq!(muted(&table), 0);
}

#[test]
fn a_dead_verdict_mutes_the_nodes_endpoints_but_never_its_own_view() {
    let mut table = Table::new(3);
    table.silent.insert(0);
    table.run(Duration::from_secs(4));
    assert!(table.nodes[1].is_muted(TaskId(1), id(0), 1));
    assert!(!table.nodes[1].is_muted(TaskId(1), id(2), 1));
    assert!(!table.nodes[1].is_muted(TaskId(1), id(9), 1), "no member: not for gossip to judge");
    assert!(!table.nodes[0].is_muted(TaskId(1), id(0), 1));
}

#[test]
fn the_state_exchange_repairs_lost_datagrams() {
    let mut table = Table::new(4);
    let now = table.now;
    let withdrawal = Withdrawal { task: TaskId(7), author: id(0), version: 1, seq: 1, is_withdrawn: true };
    table.nodes[0].learn_withdrawal(withdrawal, Duration::ZERO, now);
    table.nodes[0].queue = Default::default();
    assert!(!table.nodes[3].is_muted(TaskId(7), id(0), 1));
    table.run(2 * EXCHANGE_PERIOD);
    assert!(table.nodes.iter().all(|n| n.is_muted(TaskId(7), id(0), 1)));
}

#[test]
fn a_new_node_accepts_death_reports_and_a_node_that_heard_the_member_doubts_them() {
    let state = State {
        incarnation: 0,
        digest: 1,
        is_same: false,
        members: vec![(id(2), 0, Status::Dead), (id(0), 4, Status::Dead)],
        withdrawals: vec![],
    };
    let mut newcomer = alone(5);
    newcomer.exchange_reply(id(1), &state.write(), TICK).unwrap();
    assert_eq!(newcomer.standing(id(2)).unwrap().status, Status::Dead);
    assert_eq!(newcomer.tally().refutations, 1, "its own death it refutes");
    let mut old = alone(5);
    old.receive(id(2), address(2), &datagram(Kind::News, &[]), TICK).unwrap();
    old.exchange_reply(id(1), &state.write(), TICK).unwrap();
    assert_eq!(old.standing(id(2)).unwrap().status, Status::Suspect);
}

#[test]
fn equal_states_are_not_sent_back() {
    let mut table = Table::new(4);
    table.silent.insert(3);
    table.run(Duration::from_secs(4));
    let now = table.now;
    table.nodes[0].start_exchange(now);
    let body = outputs(&mut table.nodes[0]).into_iter().find_map(|output| match output {
        Output::Exchange { body, .. } => Some(body),
        _ => None,
    });
    let request = State::read(&body.unwrap()).unwrap();
    assert_eq!(request.members, [(id(3), 0, Status::Dead)]);
    let reply = table.nodes[1].exchange_request(id(0), &request.write(), now).unwrap();
    let reply = State::read(&reply).unwrap();
    assert!(reply.is_same && reply.members.is_empty());
}

#[test]
fn a_healed_partition_is_one_cluster_again_without_help() {
    let mut table = Table::new(8);
    for (a, b) in (0..4).flat_map(|a| (4..8).map(move |b| (a, b))) {
        table.lost.extend([(a, b), (b, a)]);
    }
    table.run(Duration::from_secs(10));
    assert_eq!(table.nodes[0].dead().len(), 4);
    table.lost.clear();
    table.run(Duration::from_secs(5));
    for node in &table.nodes {
        assert!(node.dead().is_empty(), "{:?}", node.dead());
    }
}

#[test]
fn a_member_that_managers_mark_down_is_dead_until_it_sends_a_packet() {
    let mut node = Gossip::new(id(0), 0, 1);
    let members = [member(0), Member { is_down: true, ..member(1) }, Member { is_down: true, ..member(0) }];
    node.set_roster(Arc::new(Roster::new(members[..2].to_vec()).unwrap()), Duration::ZERO);
    assert!(!node.is_live(id(1)));
    node.receive(id(1), address(1), &datagram(Kind::Ping { number: 1 }, &[]), TICK).unwrap();
    assert!(!node.is_live(id(1)), "it must first refute");
    let mut body = Vec::new();
    Head { incarnation: 1, kind: Kind::News }.write(&mut body);
    node.receive(id(1), address(1), &body, TICK).unwrap();
    assert!(node.is_live(id(1)));
    let mut own = Gossip::new(id(0), 0, 1);
    own.set_roster(Arc::new(Roster::new([members[2]]).unwrap()), Duration::ZERO);
    assert!(own.is_live(id(0)), "who asks lives");
}

#[test]
fn members_that_leave_the_roster_are_forgotten_and_others_kept() {
    let mut table = Table::new(5);
    table.silent.insert(4);
    table.run(Duration::from_secs(4));
    let now = table.now;
    table.nodes[0].set_roster(roster(6), now);
    assert_eq!(table.nodes[0].dead().len(), 1);
    table.nodes[0].set_roster(roster(3), now);
    assert!(table.nodes[0].dead().is_empty());
    assert_eq!(table.nodes[0].standing(id(4)), None);
    assert_eq!(table.nodes[0].live(), 3);
    table.silent.insert(3);
    table.run(Duration::from_secs(4));
    assert!(table.nodes[0].dead().is_empty());
}

#[test]
fn many_updates_are_split_into_datagrams_that_all_fit() {
    let mut table = Table::new(4);
    let now = table.now;
    for task in 0..300 {
        table.nodes[0].withdraw(TaskId(task), 1, true, now);
    }
    table.run(Duration::from_secs(3));
    assert!(table.nodes.iter().all(|node| node.withdrawals().len() == 300));
    assert!(table.nodes.iter().all(|node| node.waiting() == 0));
}

#[test]
fn a_cluster_of_one_node_stays_idle() {
    let mut table = Table::new(1);
    let now = table.now;
    table.nodes[0].withdraw(TaskId(1), 1, true, now);
    table.run(Duration::from_secs(40));
    assert_eq!(table.nodes[0].tally().probes, 0);
    assert!(table.nodes[0].is_muted(TaskId(1), id(0), 1));
    let mut nobody = Gossip::new(id(0), 0, 1);
    nobody.on_timer(SUSPICION_MIN);
    assert_eq!(nobody.next_timer(), None);
}

#[test]
fn an_odd_state_never_makes_a_node_send_what_others_drop() {
    let mut table = Table::new(3);
    let withdrawal = Withdrawal { task: TaskId(1), author: id(0), version: 1, seq: u64::MAX, is_withdrawn: true };
    let state = State {
        incarnation: 0,
        digest: 0,
        is_same: false,
        members: vec![(id(2), 0, Status::Suspect)],
        withdrawals: vec![(withdrawal, Duration::from_secs(u32::MAX.into()))],
    };
    table.nodes[0].exchange_reply(id(1), &state.write(), table.now).unwrap();
    table.nodes[0].withdraw(TaskId(2), 1, true, table.now);
    // The table fails if a node drops a message.
    table.run(Duration::from_secs(2));
    assert!(table.nodes[1].is_muted(TaskId(2), id(0), 1));
    let reply = table.nodes[0].exchange_request(id(1), &state.write(), table.now).unwrap();
    assert!(State::read(&reply).is_ok());
}

#[test]
fn a_roster_of_the_maximum_size_is_accepted() {
    let many = (0..MEMBERS_MAX).map(|n| Member { id: NodeId(n as u128 + 1), ..member(1) });
    let mut node = Gossip::new(id(0), 0, 1);
    node.set_roster(Arc::new(Roster::new(many).unwrap()), Duration::ZERO);
    assert_eq!(node.live(), MEMBERS_MAX);
}

#[test]
fn a_direct_probe_shows_which_direction_of_a_link_works() {
    let mut table = Table::new(3);
    table.lost.insert((1, 0));
    table.run(Duration::from_secs(10));
    assert!(table.nodes[0].is_live(id(1)), "the third node reaches both");
    let since = table.now;
    for (one, other) in [(0, 1), (1, 0), (0, 2)] {
        table.nodes[one].call(id(other), since);
    }
    table.nodes[0].call(id(0), since);
    table.nodes[0].call(id(9), since);
    table.run(Duration::from_millis(5));
    let seen = |one: usize, other: usize| {
        let contact = table.nodes[one].contact(id(other)).unwrap();
        (contact.heard_at >= Some(since), contact.answered_at >= Some(since))
    };
    assert_eq!(seen(0, 1), (false, false), "neither its question nor its answer comes through");
    assert_eq!(seen(1, 0), (true, false), "it was asked, and its own question has no answer");
    assert_eq!(seen(0, 2), (true, true));
    assert_eq!(table.nodes[0].contact(id(0)), Some(Contact::default()));
    assert_eq!(table.nodes[0].contact(id(9)), None);
}
