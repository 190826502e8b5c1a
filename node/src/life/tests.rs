//! Runs random sequences of events against a model of a node. Every seed gives the same sequence.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::files::FilesError;

const SEEDS: u64 = 600;
const EVENTS: usize = 60;
/// Seconds without faults, after which everything must be in order.
const CALM_S: u64 = 150;
/// Maximum number of decisions until nothing is left to do.
const DECISIONS_MAX: usize = 2_000;
const OLD_KEY: UnlockKey = UnlockKey([1; 32]);
const NEW_KEY: UnlockKey = UnlockKey([2; 32]);

/// Random numbers that depend only on the seed (SplitMix64).
struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// What survives a power failure.
#[derive(Clone, Debug, Default)]
struct Disk {
    /// Raft member id in the identity file.
    identity: Option<MemberId>,
    certificate: Option<Role>,
    is_key_sealed: bool,
    unlock_key: Option<UnlockKey>,
    /// The member that has written the Raft log.
    log: Option<MemberId>,
}

/// What ends with the daemon.
#[derive(Clone, Debug, Default)]
struct Memory {
    life: Life,
    is_open: bool,
    knows_key: bool,
    has_own_worker: bool,
    has_worker: bool,
    /// The running manager, and whether others can reach it.
    manager: Option<(MemberId, bool)>,
    /// Requests without an answer.
    open_requests: BTreeMap<Ticket, Way>,
    questions: Vec<Event>,
}

/// What the cluster has decided about the node.
#[derive(Clone, Debug, Default)]
struct Cluster {
    role: Role,
    member: MemberId,
    has_removed: bool,
    has_successors: bool,
    unlock_key: Option<UnlockKey>,
}

struct World {
    seed: u64,
    dice: Dice,
    now_ms: u64,
    disk: Disk,
    memory: Memory,
    cluster: Cluster,
    /// Percentage of steps that fail.
    failures: u64,
    /// Member ids whose manager has run. Without its log, such a manager must not run again.
    used: BTreeSet<MemberId>,
    last_ticket: Ticket,
    trace: Vec<String>,
    /// Names of all states that the node has had.
    seen: BTreeSet<String>,
}

fn error() -> MembershipError {
    MembershipError::Refused("the disk is broken".into())
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            seed,
            dice: Dice(seed),
            now_ms: 0,
            disk: Disk::default(),
            memory: Memory::default(),
            cluster: Cluster::default(),
            failures: 10,
            used: BTreeSet::new(),
            last_ticket: 0,
            trace: Vec::new(),
            seen: BTreeSet::new(),
        }
    }

    #[track_caller]
    fn require(&self, is_right: bool, rule: &str) {
        if !is_right {
            let last = self.trace.len().saturating_sub(40);
            let (disk, memory) = (&self.disk, &self.memory);
            panic!("{}\n{disk:?}\n{memory:?}\nseed {}: {rule}", self.trace[last..].join("\n"), self.seed);
        }
    }

    fn facts(&self) -> Facts {
        let (disk, memory, cluster) = (&self.disk, &self.memory, &self.cluster);
        let certificate = memory.is_open.then_some(Certificate {
            role: disk.certificate.unwrap_or_default(),
            has_expired: false,
            is_due: false,
            lacks_root: false,
        });
        let files = Files {
            identity: disk.identity.map_or(IdentityFile::Missing, IdentityFile::Of),
            is_locked: disk.is_key_sealed && !memory.knows_key,
            has_raft: disk.log.is_some(),
            has_room: true,
            certificate,
            unlock_key: disk.unlock_key.filter(|_| memory.knows_key),
            is_key_sealed: disk.is_key_sealed,
        };
        let worker = memory.has_worker.then(|| WorkerFacts {
            session: Some(([192, 0, 2, 1], 2377).into()),
            is_session_elsewhere: true,
            removed: cluster.has_removed.then(|| "node rm".to_owned()),
            has_networks: true,
            ..WorkerFacts::default()
        });
        let manager = memory.manager.map(|(member, is_served)| ManagerFacts {
            member,
            is_served,
            voters: 3,
            successors: if cluster.has_successors { vec![([192, 0, 2, 9], 2377).into()] } else { Vec::new() },
            unlock_key: Some(cluster.unlock_key),
            ..ManagerFacts::default()
        });
        Facts {
            now_ms: self.now_ms,
            is_first_since_boot: false,
            files,
            lacks_address: false,
            has_own_worker: memory.has_own_worker,
            has_own_containers: true,
            worker,
            manager,
        }
    }

    /// Reports an event, and carries out all steps that follow from it.
    fn report(&mut self, event: Event) {
        let mut event = event;
        for _ in 0..DECISIONS_MAX {
            self.trace.push(format!("{} {event:?} in {:?}", self.now_ms, self.memory.life.state));
            let facts = self.facts();
            let (life, steps) = next(std::mem::take(&mut self.memory.life), event, &facts);
            let state = format!("{:?}", life.state);
            self.seen.insert(state.split('(').next().unwrap_or_default().to_owned());
            self.memory.life = life;
            if steps.is_empty() {
                return;
            }
            event = Event::Done;
            for step in steps {
                if self.dice.chance(1) && self.failures > 0 {
                    return self.restart();
                }
                if let Err(why) = self.carry_out(step) {
                    event = Event::Failed(Arc::new(why));
                    break;
                }
            }
        }
        self.require(false, "there is no end of steps");
    }

    /// Kills the daemon and starts the next one.
    fn restart(&mut self) {
        self.trace.push("the daemon restarts".to_owned());
        self.memory = Memory::default();
        self.now_ms = 0;
        self.report(Event::Woken);
    }

    fn carry_out(&mut self, step: Step) -> Result<(), MembershipError> {
        self.trace.push(format!("    {step:?}"));
        let can_fail = !matches!(
            step,
            Step::Answer(..)
                | Step::Warn(_)
                | Step::Prepare(_)
                | Step::FindManager(_)
                | Step::AskForRole(_)
                | Step::ConfirmUnlockKey
                | Step::StopManager
                | Step::StopOwnWorker
                | Step::StopRoles(_)
                | Step::FollowManagers(_)
                | Step::RemoveContainers
                | Step::RemoveNetworks
                | Step::Withdraw(_)
        );
        if can_fail && self.dice.chance(self.failures) {
            return Err(error());
        }
        match step {
            Step::Answer(ticket, _) => {
                let is_open = self.memory.open_requests.remove(&ticket).is_some();
                self.require(is_open, "each request has one answer");
            }
            Step::Prepare(ticket) | Step::FindManager(ticket) => {
                let result = if self.dice.chance(70) { Ok(()) } else { Err(Arc::new(error())) };
                self.memory.questions.push(Event::Prepared(ticket, result));
            }
            Step::AskForRole(role) => {
                let answer = if self.dice.chance(70) { Ok(()) } else { Err("no leader".to_owned()) };
                if answer.is_ok() && role == Role::Worker && self.dice.chance(70) {
                    (self.cluster.role, self.cluster.member) = (Role::Worker, MemberId(0));
                }
                self.memory.questions.push(Event::RoleAsked(answer));
            }
            Step::ConfirmUnlockKey => self.memory.questions.push(Event::UnlockKeyConfirmed(Ok(()))),
            Step::Open => {
                self.require(self.disk.identity.is_some(), "an identity is there before it is read");
                self.require(!self.memory.has_own_worker, "there is only one worker");
                self.memory.is_open = true;
            }
            Step::Write(ticket) => self.write(ticket)?,
            Step::KeepMember(member) => self.disk.identity = Some(member),
            Step::WipeRaft => {
                self.require(self.memory.manager.is_none(), "a log is removed after its manager has stopped");
                self.disk.log = None;
            }
            Step::Renew => {
                self.disk.certificate = Some(self.cluster.role);
                if self.cluster.role == Role::Worker {
                    self.disk.is_key_sealed = false;
                }
            }
            Step::KeepUnlockKey(key) => {
                self.disk.unlock_key = Some(key);
                self.memory.knows_key = true;
            }
            Step::SealCertificate => {
                self.require(self.disk.unlock_key.is_some(), "a secret is encrypted after its key was stored");
                self.disk.is_key_sealed = true;
            }
            Step::SealLog { is_sealed } => {
                self.require(!is_sealed || self.disk.is_key_sealed, "the log's keys are encrypted last");
            }
            Step::RemoveUnlockKey => {
                (self.disk.is_key_sealed, self.disk.unlock_key, self.memory.knows_key) = (false, None, false);
            }
            Step::Forget => {
                let Memory { has_worker, manager, .. } = &self.memory;
                self.require(!has_worker && manager.is_none(), "files are removed after the roles have stopped");
                (self.disk, self.memory.knows_key) = (Disk::default(), false);
            }
            Step::StartOwnWorker => {
                self.require(!self.memory.has_worker && !self.memory.has_own_worker, "there is only one worker");
                self.memory.has_own_worker = true;
            }
            Step::StopOwnWorker => self.memory.has_own_worker = false,
            Step::StartWorker => {
                self.require(!self.memory.has_worker && !self.memory.has_own_worker, "there is only one worker");
                self.require(self.memory.is_open, "the files were read");
                self.memory.has_worker = true;
            }
            Step::StartManager { member, .. } => self.start_manager(member),
            Step::ServeManager => {
                self.require(
                    self.disk.identity == self.memory.manager.map(|m| m.0),
                    "its id is stored before others call",
                );
                self.memory.manager = self.memory.manager.map(|(member, _)| (member, true));
                // From now on, other managers count its votes.
                self.used.extend(self.disk.identity);
            }
            Step::StopManager => self.memory.manager = None,
            Step::StopRoles(_) => {
                let Memory { has_worker, has_own_worker, is_open, manager, .. } = &mut self.memory;
                (*has_worker, *has_own_worker, *is_open, *manager) = (false, false, false, None);
            }
            Step::Warn(_)
            | Step::CertifyItself
            | Step::FollowManagers(_)
            | Step::RemoveContainers
            | Step::RemoveNetworks
            | Step::Withdraw(_) => {}
        }
        Ok(())
    }

    fn start_manager(&mut self, member: MemberId) {
        self.require(self.memory.manager.is_none(), "there is only one manager");
        self.require(self.disk.certificate == Some(Role::Manager), "a manager has a manager's certificate");
        let has_log = self.disk.log == Some(member);
        self.require(has_log || !self.used.contains(&member), "a member without its log never votes again");
        (self.disk.log, self.memory.manager) = (Some(member), Some((member, false)));
    }

    /// Writes the files of a new membership.
    fn write(&mut self, ticket: Ticket) -> Result<(), MembershipError> {
        let way = self.memory.open_requests.get(&ticket).copied();
        match way {
            Some(Way::Unlock) if self.dice.chance(30) => return Err(MembershipError::WrongUnlockKey),
            Some(Way::Unlock) => self.memory.knows_key = true,
            // The cluster's other managers have the old member ids.
            Some(Way::Force) => {
                self.cluster = Cluster { member: self.cluster.member, role: Role::Manager, ..Cluster::default() }
            }
            Some(way) => {
                self.require(self.disk.identity.is_none(), "a new membership replaces none");
                let member = MemberId(self.fresh());
                self.cluster = Cluster::default();
                if way == Way::Join {
                    self.cluster.role = if self.dice.chance(50) { Role::Manager } else { Role::Worker };
                    self.disk =
                        Disk { certificate: Some(self.cluster.role), identity: Some(MemberId(0)), ..Disk::default() };
                } else {
                    (self.cluster.role, self.cluster.member) = (Role::Manager, member);
                    let certificate = Some(Role::Manager);
                    self.disk = Disk { certificate, identity: Some(member), log: Some(member), ..Disk::default() };
                }
                if way == Way::Init {
                    self.memory.manager = Some((member, false));
                }
            }
            None => {}
        }
        Ok(())
    }

    fn fresh(&mut self) -> u64 {
        1 + self.dice.below(u64::MAX - 1)
    }

    fn ask(&mut self, request: Request) {
        self.last_ticket += 1;
        let way = if let Request::Enter(way) = &request { *way } else { Way::Init };
        self.memory.open_requests.insert(self.last_ticket, way);
        self.report(Event::Asked(self.last_ticket, request));
    }

    /// Tells the node what the cluster has decided, as its worker does.
    fn tell(&mut self) {
        if self.memory.has_worker && !self.cluster.has_removed {
            if self.cluster.role == Role::Manager && self.cluster.member == MemberId(0) && self.dice.chance(50) {
                self.cluster.member = MemberId(self.fresh());
            }
            self.report(Event::Assigned { role: self.cluster.role, member: self.cluster.member });
        }
    }

    fn something_happens(&mut self) {
        let is_member = self.memory.has_worker && !self.cluster.has_removed;
        match self.dice.below(24) {
            0 => self.ask(Request::Enter(Way::Init)),
            1..4 => self.ask(Request::Enter(Way::Join)),
            4 => self.ask(Request::Enter(Way::Restore)),
            5 => self.ask(Request::Enter(Way::Force)),
            6 | 7 => self.ask(Request::Enter(Way::Unlock)),
            8 | 9 => {
                let (force, asked_ms) = (self.dice.chance(50), self.now_ms);
                self.ask(Request::Leave { force, asked_ms, attached: Vec::new() });
            }
            10 => self.ask(Request::UseWorker),
            11 => self.ask(Request::FollowUnlockKey),
            12 => self.restart(),
            13 | 14 if is_member => {
                (self.cluster.role, self.cluster.member) = (Role::Manager, MemberId(self.fresh()));
                self.tell();
            }
            15 if is_member => {
                (self.cluster.role, self.cluster.member) = (Role::Worker, MemberId(0));
                self.tell();
            }
            16 if is_member && self.dice.chance(30) => {
                self.cluster.has_removed = true;
                self.report(Event::Woken);
            }
            17 if self.memory.manager.is_some() => {
                self.cluster.has_successors = true;
                self.report(Event::Woken);
                // The new managers assign other ids.
                (self.cluster.role, self.cluster.member, self.cluster.has_successors) =
                    (Role::Worker, MemberId(0), false);
            }
            18 | 21 => {
                let keys = [None, Some(OLD_KEY), Some(NEW_KEY)];
                self.cluster.unlock_key = keys[usize::try_from(self.dice.below(3)).unwrap_or(0)];
            }
            19 => {
                let has_moved = self.dice.chance(50);
                self.report(Event::AddressesChanged { has_moved });
                self.tell();
            }
            20 if !self.memory.questions.is_empty() => {
                let answer = self.memory.questions.remove(0);
                self.report(answer);
            }
            _ => self.time_passes(),
        }
    }

    fn time_passes(&mut self) {
        let due = self.memory.life.wakes_at_ms().unwrap_or(self.now_ms);
        self.now_ms = due.max(self.now_ms + 1);
        self.report(Event::Woken);
    }

    /// Ends all faults, and gives the node some time.
    fn calm_down(&mut self) {
        self.failures = 0;
        for _ in 0..CALM_S {
            while let Some(answer) = self.memory.questions.pop() {
                self.report(answer);
            }
            self.tell();
            self.now_ms += 1_000;
            self.report(Event::Woken);
        }
    }

    fn check(&self) {
        let Memory { life, has_worker, has_own_worker, manager, open_requests, .. } = &self.memory;
        let runs = manager.filter(|(_, is_served)| *is_served).map(|(member, _)| member);
        self.require(open_requests.is_empty(), "every request has an answer");
        self.require(*has_worker != *has_own_worker, "the node's containers have a worker");
        match &life.state {
            State::NoCluster => self.require(self.disk.identity.is_none() && manager.is_none(), "it is in no cluster"),
            State::Locked => self.require(self.disk.is_key_sealed && manager.is_none(), "it has no key"),
            State::Removed(_) => self.require(self.cluster.has_removed && manager.is_none(), "it was removed"),
            State::Worker => {
                self.require(self.cluster.role == Role::Worker && manager.is_none(), "it is a worker");
                self.require(self.disk.certificate == Some(Role::Worker), "it has a worker's certificate");
            }
            State::Manager(member) => {
                self.require((Role::Manager, *member) == (self.cluster.role, self.cluster.member), "it has this role");
                let is_silent = *member == MemberId(0) || self.disk.log.is_none();
                self.require(runs == Some(*member) || is_silent && runs.is_none(), "its manager runs");
                let is_sealed = self.disk.is_key_sealed;
                self.require(
                    runs.is_none() || is_sealed == self.cluster.unlock_key.is_some(),
                    "its secrets are locked",
                );
            }
            state => self.require(false, &format!("{state:?} does not last")),
        }
    }
}

#[test]
fn after_any_events_a_node_reaches_the_state_that_its_cluster_and_user_want() {
    let mut seen = BTreeSet::new();
    for seed in 1..=SEEDS {
        let mut world = World::new(seed);
        world.report(Event::Woken);
        for _ in 0..EVENTS {
            world.something_happens();
        }
        world.calm_down();
        world.check();
        seen.extend(world.seen);
    }
    let all = [
        "Demoted",
        "Joining",
        "Locked",
        "Manager",
        "NoCluster",
        "Opening",
        "Removed",
        "Superseded",
        "Unusable",
        "Worker",
    ];
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), all);
}

/// Returns the steps in a short form.
fn words(steps: &[Step]) -> String {
    let word = |step: &Step| match step {
        Step::Answer(_, Ok(())) => "ok".to_owned(),
        Step::Answer(_, Err(why)) => why.to_string().lines().next().unwrap_or_default().to_owned(),
        Step::Warn(_) => "warn".to_owned(),
        other => format!("{other:?}"),
    };
    steps.iter().map(word).collect::<Vec<_>>().join(", ")
}

/// A node in its cluster. With more than 0 voters, it is one of them.
fn member(voters: usize) -> (Life, Facts) {
    let member = MemberId(u64::from(voters > 0));
    let role = if voters > 0 { Role::Manager } else { Role::Worker };
    let certificate = Some(Certificate { role, has_expired: false, is_due: false, lacks_root: false });
    let files = Files { identity: IdentityFile::Of(member), has_raft: true, certificate, ..Files::default() };
    let manager = ManagerFacts { member, is_served: true, voters, ..ManagerFacts::default() };
    let manager = (voters > 0).then_some(manager);
    let state = if voters > 0 { State::Manager(member) } else { State::Worker };
    let facts = Facts { files, worker: Some(WorkerFacts::default()), manager, ..Facts::default() };
    (Life { state, ..Life::default() }, facts)
}

fn leave(force: bool) -> Event {
    Event::Asked(7, Request::Leave { force, asked_ms: 0, attached: Vec::new() })
}

/// Lets a node leave, and returns the steps after each event. An event comes with the time, and whether the manager
/// runs.
fn leaves(force: bool, (life, facts): (Life, Facts), events: Vec<(Event, u64, bool)>) -> Vec<String> {
    let (mut life, first) = next(life, leave(force), &facts);
    let mut all = vec![words(&first)];
    for (event, now_ms, has_manager) in events {
        let manager = facts.manager.clone().filter(|_| has_manager);
        let steps;
        (life, steps) = next(life, event, &Facts { now_ms, manager, ..facts.clone() });
        all.push(words(&steps));
    }
    all
}

const DEPART: &str = "StopRoles(Shutdown), RemoveContainers, Forget";

#[test]
fn a_node_that_holds_the_only_copy_of_the_state_leaves_only_by_force() {
    let alone = |state, files| (Life { state, ..Life::default() }, Facts { files, ..Facts::default() });
    let none = || alone(State::NoCluster, Files::default());
    let identity = IdentityFile::Of(MemberId(1));
    let locked = || alone(State::Locked, Files { identity, is_locked: true, ..Files::default() });
    let unusable = || alone(State::Unusable, Files { identity: IdentityFile::Unreadable, ..Files::default() });
    for (node, force, expected) in [
        (none(), false, "this node is not part of a swarm"),
        (none(), true, "this node is not part of a swarm"),
        (locked(), false, "Swarm is encrypted and locked."),
        (locked(), true, DEPART),
        (unusable(), false, "this node is not part of a swarm"),
        (unusable(), true, DEPART),
        (member(0), false, DEPART),
        (member(1), false, "this node is the swarm's only manager"),
        (member(1), true, DEPART),
        (member(3), false, "AskForRole(Worker)"),
    ] {
        let state = node.0.state.clone();
        let first = leaves(force, node, Vec::new()).remove(0);
        assert!(first.starts_with(expected), "{state:?} {force}: {first}");
    }
    let (life, facts) = member(3);
    let contested = Facts { worker: Some(WorkerFacts { is_contested: true, ..Default::default() }), ..facts };
    let is_clone = vec![(Event::Woken, 14_999, true), (Event::Woken, 15_000, true)];
    assert_eq!(leaves(true, (life.clone(), contested.clone()), Vec::new()), [DEPART]);
    assert_eq!(leaves(false, (life, contested), is_clone), ["", "", DEPART], "the demotion would concern another host");
}

#[test]
fn a_manager_that_the_cluster_needs_stays_unless_it_leaves_by_force() {
    let late = |answer: Result<(), String>| vec![(Event::RoleAsked(answer), 0, true), (Event::Woken, 20_000, true)];
    let refused = leaves(false, member(3), late(Err("no leader".into())));
    assert_eq!(refused[2], "this node stays a manager: no leader");
    assert_eq!(leaves(true, member(3), late(Err("no leader".into())))[2], format!("warn, {DEPART}"));
    let mut events = late(Ok(()));
    events.push((Event::RoleAsked(Ok(())), 20_100, true));
    let kept = leaves(false, member(3), events);
    assert_eq!(kept[2], "AskForRole(Manager)");
    assert!(kept[3].starts_with("this node stays a manager: the others would be no majority"), "{kept:?}");
}

#[test]
fn force_also_counts_while_an_earlier_leave_waits() {
    let waits = [(Event::RoleAsked(Ok(())), 0, true), (Event::Woken, 20_000, true)];
    let force = |now_ms| (leave(true), now_ms, true);
    let answer = |now_ms| (Event::RoleAsked(Err("no leader".into())), now_ms, true);
    let while_staying = waits.into_iter().chain([force(20_050), answer(20_100)]).collect();
    let while_asking = vec![force(50), answer(100), (Event::Woken, 3_100, true)];
    for events in [while_staying, while_asking] {
        let steps = leaves(false, member(3), events);
        assert_eq!(steps.last(), Some(&format!("warn, {DEPART}")), "{steps:?}");
    }
}

#[test]
fn an_expired_certificate_is_forgotten_with_its_cluster_and_when_it_is_replaced() {
    let (_, valid) = member(0);
    let mut expired = valid.clone();
    expired.files.certificate = valid.files.certificate.map(|c| Certificate { has_expired: true, is_due: true, ..c });
    let troubled = || {
        let (life, steps) = next(member(0).0, Event::Woken, &expired);
        assert_eq!(words(&steps), "Renew");
        let (life, _) = next(life, Event::Failed(error().into()), &expired);
        assert!(life.certificate_trouble().is_some());
        life
    };
    assert_eq!(next(troubled(), Event::Woken, &valid).0.certificate_trouble(), None);
    let (leaving, _) = next(troubled(), leave(true), &expired);
    assert_eq!(next(leaving, Event::Done, &Facts::default()).0.certificate_trouble(), None);
}

#[test]
fn a_locked_node_needs_its_key_before_it_can_do_anything_else() {
    let identity = IdentityFile::Of(MemberId(1));
    let files = Files { identity, has_raft: true, is_locked: true, ..Files::default() };
    let facts = Facts { files, has_own_worker: true, ..Facts::default() };
    for (way, expected) in [
        (Way::Init, FilesError::Sealed.to_string()),
        (Way::Join, FilesError::Sealed.to_string()),
        (Way::Force, FilesError::Sealed.to_string()),
        (Way::Restore, MembershipError::AlreadyIn.to_string()),
        (Way::Unlock, "Write(7)".to_owned()),
    ] {
        let life = Life { state: State::Locked, ..Life::default() };
        let (_, steps) = next(life, Event::Asked(7, Request::Enter(way)), &facts);
        assert_eq!(words(&steps), expected, "{way:?}");
    }
}

#[test]
fn a_lock_without_an_identity_does_not_block_a_new_cluster() {
    let files = Files { has_raft: true, is_locked: true, ..Files::default() };
    let facts = Facts { files, has_own_worker: true, ..Facts::default() };
    for way in [Way::Init, Way::Join, Way::Restore] {
        let life = Life { state: State::NoCluster, ..Life::default() };
        let (_, steps) = next(life, Event::Asked(7, Request::Enter(way)), &facts);
        assert_eq!(words(&steps), "Prepare(7)", "{way:?}");
    }
}

#[test]
fn a_node_without_its_address_works_alone_until_the_address_is_back() {
    let files = Files { identity: IdentityFile::Of(MemberId(0)), ..Files::default() };
    let mut facts = Facts { files, lacks_address: true, ..Facts::default() };
    let (life, steps) = next(Life { state: State::Unusable, ..Life::default() }, Event::Woken, &facts);
    assert_eq!(words(&steps), "StartOwnWorker");
    (facts.has_own_worker, facts.now_ms) = (true, 3_600_000);
    let (life, _) = next(life, Event::Done, &facts);
    let (life, steps) = next(life, Event::AddressesChanged { has_moved: false }, &facts);
    assert_eq!(words(&steps), "");
    facts.lacks_address = false;
    let (_, steps) = next(life, Event::AddressesChanged { has_moved: true }, &facts);
    assert_eq!(words(&steps), "StopOwnWorker, Open");
}
