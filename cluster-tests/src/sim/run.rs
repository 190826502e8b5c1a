//! One run of the simulation, from the seed to the result.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{OptionFuture, join};
use rswarm_raft::seeded;
use rswarm_types::volume::Invariant;
use tokio::runtime::{Builder, RngSeed, UnhandledPanic};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::clients::Client;
use super::cluster::{Cluster, MANAGERS, WORKERS};
use super::dice::Dice;
use super::faults;
use super::sequences::backups::{Sequence, Verdict};
use super::trace::{Events, Trace, hash};
use super::volumes::{Act, play};
use super::witness::Counts;
use crate::invariants::Violation;
use crate::sequences::{Played, Script};

/// How long clients and faults are active, in virtual time.
const HURT_FOR: Duration = Duration::from_secs(20);
/// How long clients and faults are active in a quick run.
const HURT_BRIEFLY: Duration = Duration::from_secs(8);
/// How long clients are active in [`failover`]. Its faults take about as long.
const FAILOVERS_FOR: Duration = Duration::from_secs(14);
/// Time between the last requests and the end of all faults.
const LAST_WISH: Duration = Duration::from_secs(2);
const CLIENTS: usize = 2;
/// One in this many long runs has an outage of a worker that lasts until the end of the faults.
const STRANDS_EVERY: u64 = 4;
/// Time limit for finishing all operations that started during the faults.
const ENDS_WITHIN: Duration = Duration::from_secs(60);
/// How long the worker is away in [`absence`].
const AWAY_FOR: Duration = Duration::from_secs(600);
/// Time limit for the nodes of a recreated cluster to find it, and for its former managers to join again.
const RECOVERED_WITHIN: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(5);

/// Result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub seed: u64,
    pub trace: Vec<String>,
    /// Hash of the trace.
    pub hash: u64,
    pub violation: Option<Violation>,
    pub counts: Counts,
    /// Number of faults and other events.
    pub events: Events,
    /// Virtual duration of the run.
    pub lasted: Duration,
}

/// What happens in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Story {
    /// Faults and changes; see [`run`].
    Faults,
    /// Faults and changes in a shorter time.
    Quick,
    /// See [`failover`].
    Failover,
    /// See [`recovery`].
    Recovery,
    /// See [`scaling`].
    Scaling,
    /// See [`volumes`].
    Volumes,
    /// [`volumes`] with [`Act::boots_of_seed`].
    Boots,
    /// See [`loss`].
    Loss,
}

/// Returns the command that repeats a run.
pub fn command(seed: u64, story: Story) -> String {
    let flag = match story {
        Story::Faults => "",
        Story::Quick => " --quick",
        Story::Failover => " --failover",
        Story::Recovery => " --recovery",
        Story::Scaling => " --scaling",
        Story::Volumes => " --volumes",
        Story::Boots => " --boots",
        Story::Loss => " --loss",
    };
    format!("cargo run -p rswarm-cluster-tests --bin swarmsim -- --seed {seed}{flag} --verbose")
}

/// Runs the simulation with a seed. The same seed always gives the same trace.
///
/// # Panics
/// Panics if the tokio runtime cannot be created.
pub fn run(seed: u64, is_quick: bool) -> Outcome {
    let hurt_for = if is_quick { HURT_BRIEFLY } else { HURT_FOR };
    let strands = !is_quick && seed % STRANDS_EVERY == STRANDS_EVERY - 1;
    block_on(seed, async |cluster| story(cluster, hurt_for, strands).await)
}

/// Runs a simulation whose faults aim at the leader, at elections and at the managers' disks: first while one service
/// runs unchanged, and then while clients change the cluster.
///
/// # Panics
/// Panics if the tokio runtime cannot be created.
pub fn failover(seed: u64) -> Outcome {
    block_on(seed, async |cluster| failed_over(cluster).await)
}

/// Runs a simulation in which a worker has no network for ten minutes while clients continue. Also returns how long the
/// worker needed to get its assignments after its return.
///
/// # Panics
/// Panics if the tokio runtime cannot be created.
pub fn absence(seed: u64) -> (Outcome, Option<Duration>) {
    let right_after = Cell::new(None);
    let outcome = block_on(seed, async |cluster| right_after.set(absent(cluster).await));
    (outcome, right_after.get())
}

/// Runs a simulation in which nodes leave, join and restart at any moment, until the cluster has lost the majority of its
/// managers, or all of them. It is then recreated from the remaining manager or from a backup.
///
/// # Panics
/// Panics if the tokio runtime cannot be created.
pub fn recovery(seed: u64) -> Outcome {
    block_on(seed, async |cluster| recovered(cluster).await)
}

/// Runs a simulation in which a service scales up during faults, and down after a change of the leader.
///
/// # Panics
/// Panics if the tokio runtime cannot be created.
pub fn scaling(seed: u64) -> Outcome {
    block_on(seed, async |cluster| super::scaling::play(cluster).await)
}

/// Runs a simulation in which each node of a random cluster loses its power, after `status --without` has said what
/// would happen.
///
/// # Panics
/// Panics if the tokio runtime cannot be created.
pub fn loss(seed: u64) -> Outcome {
    block_on_hosts(seed, super::loss::size(seed), async |cluster| super::loss::play(cluster).await)
}

/// Runs a simulation in which a database with a managed volume goes through these acts, with all invariants of volumes
/// or `without` one.
///
/// # Panics
/// Panics if the tokio runtime cannot be created.
pub fn volumes(seed: u64, acts: &[Act], without: Option<Invariant>) -> Outcome {
    Invariant::switch_off(without);
    let outcome = block_on(seed, async |cluster| play(cluster, acts).await);
    Invariant::switch_off(None);
    outcome
}

/// Plays an administrator's script. The seed decides only the timing.
///
/// # Panics
/// Panics if the tokio runtime cannot be created.
pub fn sequence(seed: u64, script: &Script) -> Played {
    let mut played = Played { steps: script.steps.len(), ..Played::default() };
    let size = (script.managers, script.workers + 1);
    let outcome = block_on_hosts(seed, size, async |cluster| played = super::sequences::run(cluster, script).await);
    Played { violation: outcome.violation.or(played.violation), ..played }
}

/// Plays a sequence of commands on a project with backups, with all barriers between its groups or `without` one.
///
/// # Panics
/// Panics if the tokio runtime cannot be created.
pub fn backups(seed: u64, sequence: &Sequence, without: Option<Invariant>) -> Verdict {
    let mut verdict = Verdict::default();
    Invariant::switch_off(without);
    let outcome = block_on_hosts(seed, (1, 1), async |cluster| sequence.play(cluster, &mut verdict).await);
    Invariant::switch_off(None);
    Verdict { violation: outcome.violation, ..verdict }
}

fn block_on(seed: u64, story: impl AsyncFnOnce(&Arc<Cluster>)) -> Outcome {
    block_on_hosts(seed, (MANAGERS, WORKERS), story)
}

/// `size` has the numbers of managers and workers.
fn block_on_hosts(seed: u64, size: (u8, u8), story: impl AsyncFnOnce(&Arc<Cluster>)) -> Outcome {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        // Otherwise, a task's panic goes unnoticed if the cluster recovers from it.
        .unhandled_panic(UnhandledPanic::ShutdownRuntime)
        .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
        .build()
        .expect("a runtime without threads or sockets");
    runtime.block_on(seeded(seed, simulate(seed, size, story)))
}

async fn simulate(seed: u64, size: (u8, u8), story: impl AsyncFnOnce(&Arc<Cluster>)) -> Outcome {
    let trace = Trace::default();
    let cluster = Arc::new(Cluster::new(size, Dice::new(seed), trace.clone()));
    let witness = cluster.witness.clone();
    tokio::select! {
        biased;
        () = witness.failed() => {}
        () = story(&cluster) => {}
    }
    let (counts, violation, lasted) = (witness.counts(), witness.violation(), trace.elapsed());
    let (events, trace) = (trace.events(), trace.take());
    Outcome { seed, hash: hash(&trace), trace, violation, counts, events, lasted }
}

async fn story(cluster: &Arc<Cluster>, hurt_for: Duration, strands: bool) {
    cluster.form().await;
    let until = Instant::now() + hurt_for;
    let faults = faults::inflict(Arc::clone(cluster), cluster.dice.fork(), until);
    let outage = OptionFuture::from(strands.then(|| faults::strand(cluster, cluster.dice.fork(), until)));
    endure(cluster, until, join(faults, outage).map(drop)).await;
}

async fn failed_over(cluster: &Arc<Cluster>) {
    cluster.form().await;
    super::failover::disturb_service(cluster).await;
    endure(cluster, Instant::now() + FAILOVERS_FOR, super::failover::inflict(cluster, cluster.dice.fork())).await;
}

/// Lets clients work during the faults, and then waits until the cluster has converged.
async fn endure(cluster: &Arc<Cluster>, until: Instant, faults: impl Future<Output = ()>) {
    let mut people = people(cluster, until);
    let hurt = async {
        faults.await;
        cluster.heal().await;
        while people.join_next().await.is_some() {}
    };
    if timeout_at(until + ENDS_WITHIN, hurt).await.is_err() {
        cluster.witness.accuse(Violation::new("end", format!("what was begun goes on {ENDS_WITHIN:?} later")));
        return;
    }
    cluster.settle().await;
}

fn people(cluster: &Arc<Cluster>, until: Instant) -> JoinSet<()> {
    let mut people = JoinSet::new();
    for at in 0..CLIENTS {
        let home = cluster.hosts[cluster.hosts.len() - 1 - at].node();
        let client = Client { cluster: Arc::clone(cluster), home, dice: cluster.dice.fork() };
        people.spawn(client.run(until - LAST_WISH));
    }
    people
}

async fn absent(cluster: &Arc<Cluster>) -> Option<Duration> {
    cluster.form().await;
    let worker = cluster.hosts.last()?;
    people(cluster, Instant::now() + HURT_FOR).join_all().await;
    let others = || cluster.hosts.iter().filter(|host| host.id != worker.id);
    for other in others() {
        cluster.network.cut(worker.id, other.id);
        cluster.network.cut(other.id, worker.id);
    }
    cluster.network.trace().note(format!("{} is away", worker.name));
    let back = Instant::now() + AWAY_FOR;
    people(cluster, Instant::now() + HURT_FOR).join_all().await;
    tokio::time::sleep_until(back - HURT_FOR).await;
    people(cluster, back).join_all().await;
    tokio::time::sleep_until(back).await;
    cluster.network.trace().note(format!("{} is back", worker.name));
    let wanted = cluster.leader()?.core.consensus.local().at.index;
    for other in others() {
        cluster.network.mend(worker.id, other.id);
        cluster.network.mend(other.id, worker.id);
    }
    while worker.kernel.ordered() < wanted {
        tokio::time::sleep(LOOK).await;
    }
    let right_after = back.elapsed();
    cluster.settle().await;
    Some(right_after)
}

async fn recovered(cluster: &Arc<Cluster>) {
    cluster.form().await;
    let dice = cluster.dice.fork();
    people(cluster, Instant::now() + LAST_WISH * 2).join_all().await;
    let backup = cluster.backup();
    if dice.chance(70) {
        cluster.lock_managers(&dice).await;
    }
    disturb(cluster, &dice).await;
    let ends = Instant::now() + ENDS_WITHIN;
    let recovered = async {
        let is_forced = dice.chance(50) && cluster.force(&dice).await;
        if let Some(backup) = backup.filter(|_| !is_forced) {
            cluster.restore(backup, &dice).await;
        }
    };
    if timeout_at(ends, recovered).await.is_err() {
        cluster.witness.accuse(Violation::new("recovery", format!("no recovery within {ENDS_WITHIN:?}")));
        return;
    }
    tokio::time::sleep(dice.millis(0, 5_000)).await;
    cluster.heal().await;
    cluster.settle_within(RECOVERED_WITHIN).await;
}

/// Lets some nodes leave, restart or change their role at the same time, and does not wait until they are done.
async fn disturb(cluster: &Arc<Cluster>, dice: &Dice) {
    let mut moves = JoinSet::new();
    for _ in 0..dice.between(2, 8) {
        let (cluster, dice) = (Arc::clone(cluster), dice.fork());
        moves.spawn(async move {
            tokio::time::sleep(dice.millis(0, 3_000)).await;
            let Some(host) = dice.pick(&cluster.hosts) else { return };
            match dice.below(4) {
                0 => cluster.leave_and_return(host, &dice).await,
                1 => cluster.change_role(&dice).await,
                _ => {
                    host.kill();
                    host.start().await;
                }
            }
        });
    }
    tokio::time::sleep(dice.millis(500, 6_000)).await;
}
