//! Tests with several members in one process, on real files and threads.

#![expect(clippy::unwrap_used, reason = "tests")]

use crate::common;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{CLUSTER, Member, Net, Setup, eventually, form, join, leader, write};
use bytes::Bytes;
use futures::FutureExt as _;
use rswarm_raft::{
    ChangeError, ClusterTag, Config, Disk, Fault, Folder, MemberId, MemoryDisk, Operation, ProposeError, Raft,
    ReadError, RebuildError, Role, StartError, StateMachine, Transport, TransportError, plant, replay,
};

fn folder() -> (tempfile::TempDir, Arc<dyn Disk>) {
    let folder = tempfile::tempdir().unwrap();
    let disk = Arc::new(Folder::open(folder.path().join("raft")).unwrap());
    (folder, disk)
}

async fn three(setup: &Setup, net: &Arc<Net>, disks: &[Arc<dyn Disk>]) -> Vec<Member> {
    let mut members = Vec::new();
    for (id, disk) in (1..).zip(disks) {
        members.push(setup.start(net, id, Arc::clone(disk)).await.unwrap());
    }
    form(&members.iter().collect::<Vec<_>>()).await;
    members
}

async fn same_journals(members: &[&Member]) {
    let last = members.iter().filter_map(|member| member.raft.status().last_log).max().unwrap();
    for member in members {
        member.raft.wait_applied(last, Duration::from_secs(20)).await.unwrap();
    }
    let commands = |member: &Member| member.journal.0.lock().unwrap().commands.clone();
    for member in members {
        assert!(commands(member) == commands(members[0]), "member {} differs", member.raft.member());
    }
}

async fn stop(members: Vec<Member>) {
    for member in members {
        member.raft.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_leader_is_replaced_and_nothing_acknowledged_is_lost_not_even_by_a_restart() {
    let net = Net::new();
    let (_folders, disks): (Vec<_>, Vec<_>) = (0..3).map(|_| folder()).unzip();
    let setup = Setup::default();
    let mut members = three(&setup, &net, &disks).await;

    let first = leader(&members.iter().collect::<Vec<_>>()).unwrap().raft.clone();
    let mut acknowledged = Vec::new();
    let mut waiting = futures::stream::FuturesUnordered::new();
    for number in 0..1000 {
        let raft = first.clone();
        waiting.push(async move { (number, raft.propose(Bytes::from(format!("write {number}"))).await) });
    }
    while let Some((number, result)) = futures::StreamExt::next(&mut waiting).await {
        result.unwrap();
        acknowledged.push(number);
        if acknowledged.len() == 700 {
            break;
        }
    }
    // Disconnect the leader while writes are in progress.
    net.cut(first.member());
    drop(waiting);
    let dead = members.remove(0);
    assert_eq!(dead.raft.member(), first.member());
    let rest: Vec<&Member> = members.iter().collect();
    write(&rest, "after").await;
    let second = leader(&rest).unwrap();
    assert_ne!(second.raft.member(), first.member());
    assert!(second.raft.status().term > 1);
    same_journals(&rest).await;
    let applied = second.journal.0.lock().unwrap().commands.clone();
    for number in &acknowledged {
        assert!(applied.contains(&format!("write {number}").into_bytes()), "write {number} is lost");
    }

    // The old leader restarts with its files and catches up.
    net.leave(first.member());
    dead.raft.shutdown().await;
    net.heal(first.member());
    members.insert(0, setup.start(&net, 1, Arc::clone(&disks[0])).await.unwrap());
    let all: Vec<&Member> = members.iter().collect();
    write(&all, "together").await;
    same_journals(&all).await;

    // Restart all members. They recover everything from their logs.
    let before = members[1].journal.0.lock().unwrap().commands.clone();
    stop(members).await;
    let mut members = Vec::new();
    for (id, disk) in (1..).zip(&disks) {
        members.push(setup.start(&net, id, Arc::clone(disk)).await.unwrap());
    }
    let all: Vec<&Member> = members.iter().collect();
    write(&all, "again").await;
    same_journals(&all).await;
    let after = members[0].journal.0.lock().unwrap().commands.clone();
    assert_eq!(after[..before.len()], before[..]);
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_few_large_entries_are_replaced_by_a_snapshot() {
    let (net, (_folder, disk)) = (Net::new(), folder());
    let member = Setup { keep_entries: 2, ..Setup::default() }.start(&net, 1, disk).await.unwrap();
    form(&[&member]).await;
    let large = "x".repeat(1 << 20);
    for number in 0..17 {
        if number == 15 {
            assert_eq!(member.raft.status().snapshot, None);
        }
        write(&[&member], &format!("{number} {large}")).await;
    }
    eventually("the log is purged", || member.raft.status().purged.filter(|purged| purged.index > 10)).await;
    member.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_catches_up_by_a_snapshot_of_several_pieces() {
    let net = Net::new();
    let (_folders, disks): (Vec<_>, Vec<_>) = (0..3).map(|_| folder()).unzip();
    let setup = Setup { snapshot_every: 50, keep_entries: 5, ..Setup::default() };
    let first = setup.start(&net, 1, Arc::clone(&disks[0])).await.unwrap();
    form(&[&first]).await;
    let large = "x".repeat(40_000);
    for number in 0..120 {
        write(&[&first], &format!("{number} {large}")).await;
    }
    let taken = first.raft.snapshot_now(Duration::from_secs(20)).await.unwrap();
    assert!(taken.index >= 120);
    eventually("the log is purged", || first.raft.status().purged.filter(|purged| purged.index > 100)).await;

    let second = setup.start(&net, 2, Arc::clone(&disks[1])).await.unwrap();
    join(&first.raft, &second.raft).await;
    write(&[&first, &second], "after").await;
    same_journals(&[&first, &second]).await;
    let state = second.journal.0.lock().unwrap().clone();
    assert_eq!(state.restored, 1, "it came by snapshot");
    assert_eq!(state.membership.voters.len(), 2);

    // Restart both members. They recover from snapshot and log.
    let expected = state.commands;
    stop(vec![first, second]).await;
    let first = setup.start(&net, 1, Arc::clone(&disks[0])).await.unwrap();
    let second = setup.start(&net, 2, Arc::clone(&disks[1])).await.unwrap();
    write(&[&first, &second], "again").await;
    same_journals(&[&first, &second]).await;
    let commands = second.journal.0.lock().unwrap().commands.clone();
    assert_eq!(commands[..expected.len()], expected[..]);
    stop(vec![first, second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_and_members_leave() {
    let net = Net::new();
    let disks: Vec<Arc<dyn Disk>> = (0..3).map(|_| Arc::new(MemoryDisk::new()) as _).collect();
    let members = three(&Setup::default(), &net, &disks).await;
    let all: Vec<&Member> = members.iter().collect();
    let [first, second, third] = [&members[0].raft, &members[1].raft, &members[2].raft];

    first.transfer_leader(second.member(), Duration::from_secs(5)).await.unwrap();
    eventually("the second leads", || second.status().is_leader().then_some(())).await;
    write(&all, "with the second").await;
    let refused = first.propose(Bytes::from_static(b"x")).await.unwrap_err();
    assert_eq!(refused, ProposeError::NotLeader { leader: Some((second.member(), common::address(2))) });
    assert_eq!(
        refused.to_string(),
        "this manager is not the leader; the leader is member 0000000000000002 at 10.0.0.2:2377"
    );
    assert!(matches!(first.read_index().await, Err(ReadError::NotLeader { .. })));

    let read = second.read_index().await.unwrap();
    first.wait_applied(read.index, Duration::from_secs(5)).await.unwrap();

    assert!(eventually("all answer", || second.status().can_lose(third.member(), 1000).then_some(true)).await);
    second.remove_member(third.member()).await.unwrap();
    let status = second.status();
    assert_eq!(status.voters.keys().copied().collect::<Vec<_>>(), [first.member(), second.member()]);
    assert!(!status.changing);
    assert_eq!(second.remove_member(third.member()).await, Err(ChangeError::Unknown(third.member())));
    assert_eq!(second.promote_to_voter(MemberId(9)).await, Err(ChangeError::Unknown(MemberId(9))));

    // The leader removes itself, and the other member takes over.
    second.remove_member(second.member()).await.unwrap();
    eventually("the first leads alone", || {
        let status = first.status();
        (status.is_leader() && status.voters.len() == 1).then_some(())
    })
    .await;
    write(&[&members[0]], "alone").await;
    assert_eq!(first.remove_member(first.member()).await, Err(ChangeError::LastVoter(first.member())));
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_disk_fails_stops_with_the_reason_and_the_others_carry_on() {
    let net = Net::new();
    let memories: Vec<MemoryDisk> = (0..3).map(|_| MemoryDisk::new()).collect();
    let disks: Vec<Arc<dyn Disk>> = memories.iter().map(|disk| Arc::new(disk.clone()) as _).collect();
    let members = three(&Setup::default(), &net, &disks).await;
    let first = &members[0].raft;
    assert!(first.status().is_leader());
    memories[0].set_fault(Some(Fault { operation: Operation::Sync, skip: 0, kind: std::io::ErrorKind::StorageFull }));
    let failed = first.propose(Bytes::from_static(b"lost?")).await;
    assert!(matches!(failed, Err(ProposeError::Uncertain { .. }) | Ok(_)), "{failed:?}");
    let status = eventually("it stops", || Some(first.status()).filter(|s| s.role == Role::Stopped)).await;
    assert_eq!(status.fatal.unwrap(), "no space left on device (memory:log/0000000000000001.seg)");
    let refused = first.propose(Bytes::from_static(b"no")).await;
    assert!(matches!(refused, Err(ProposeError::Stopped { .. })), "{refused:?}");

    let rest = [&members[1], &members[2]];
    write(&rest, "without the first").await;
    same_journals(&rest).await;
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_write_a_snapshot_reports_only_one_change_of_its_role() {
    let (net, disk) = (Net::new(), MemoryDisk::new());
    let setup = Setup { snapshot_every: 10, ..Setup::default() };
    let member = setup.start(&net, 1, Arc::new(disk.clone())).await.unwrap();
    form(&[&member]).await;
    write(&[&member], "first").await;
    let (raft, term) = (&member.raft, member.raft.leads_in().unwrap());
    disk.set_fault(Some(Fault { operation: Operation::Create, skip: 0, kind: std::io::ErrorKind::StorageFull }));
    for _ in 0..setup.snapshot_every {
        // Ignore errors: the member refuses proposals once its snapshot has failed.
        let _ = raft.propose(Bytes::from_static(b"more")).await;
    }
    eventually("it stops leading", || raft.leads_in().is_none().then_some(())).await;
    assert_eq!(raft.turned(None).now_or_never(), None);
    assert_eq!(raft.turned(Some(term)).now_or_never(), Some(()));
    stop(vec![member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_restored_disk_catches_up_and_the_leader_stays() {
    let net = Net::new();
    let (folders, disks): (Vec<_>, Vec<_>) = (0..3).map(|_| folder()).unzip();
    let setup = Setup::default();
    let mut members = three(&setup, &net, &disks).await;
    let first = members[0].raft.clone();
    write(&members.iter().collect::<Vec<_>>(), "kept").await;
    let (now, then) = (folders[2].path().join("raft"), folders[2].path().join("then"));
    let copy = |from: &Path, to: &Path| {
        assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
    };
    for (from, to, after) in [(&now, &then, "written later"), (&then, &now, "at last")] {
        net.leave(MemberId(3));
        members.pop().unwrap().raft.shutdown().await;
        let _ = std::fs::remove_dir_all(to);
        copy(from, to);
        members.push(setup.start(&net, 3, Arc::new(Folder::open(&now).unwrap())).await.unwrap());
        let all: Vec<&Member> = members.iter().collect();
        write(&all, after).await;
        same_journals(&all).await;
    }
    assert!(first.status().is_leader() && first.status().term == 1, "{:?}", first.status());
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_cannot_be_applied_stops_the_member_with_its_reason() {
    for (command, expected) in [
        ("halt", "the command is unknown"),
        ("panic", "the state machine panicked: assertion `left != right` failed: asked to panic"),
    ] {
        let net = Net::new();
        let member = Setup::default().start(&net, 1, Arc::new(MemoryDisk::new())).await.unwrap();
        form(&[&member]).await;
        write(&[&member], "fine").await;
        let result = member.raft.propose(Bytes::from(command)).await;
        assert!(matches!(result, Err(ProposeError::Uncertain { .. })), "{result:?}");
        let status = eventually("it stops", || Some(member.raft.status()).filter(|s| s.role == Role::Stopped)).await;
        let fatal = status.fatal.unwrap();
        assert!(fatal.starts_with(&format!("cannot apply log entry 1.3: {expected}")), "{fatal}");
        stop(vec![member]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_at_the_start_of_a_snapshot_is_reported_as_a_failure() {
    let member = Setup::default().start(&Net::new(), 1, Arc::new(MemoryDisk::new())).await.unwrap();
    form(&[&member]).await;
    write(&[&member], "no snapshot").await;
    member.raft.snapshot_now(Duration::from_millis(500)).await.unwrap_err();
    member.raft.propose(Bytes::from_static(b"more")).await.unwrap_err();
    let status = eventually("it stops", || Some(member.raft.status()).filter(|s| s.role == Role::Stopped)).await;
    assert_eq!(status.fatal.unwrap(), "the consensus engine panicked; see the daemon's log");
    stop(vec![member]).await;
}

/// A transport that reaches nobody.
struct Nowhere;

impl Transport for Nowhere {
    fn call(
        &self,
        to: MemberId,
        address: &str,
        _: Bytes,
        _: Duration,
    ) -> futures::future::BoxFuture<'static, Result<Bytes, TransportError>> {
        let error = TransportError::Unreachable { to, address: address.to_owned(), reason: "no network".to_owned() };
        Box::pin(std::future::ready(Err(error)))
    }
}

#[tokio::test]
async fn misaddressed_and_malformed_messages_are_refused() {
    let start = async |cluster, id| {
        let config = Config::new(cluster, MemberId(id), Arc::new(MemoryDisk::new()));
        Raft::start(config, Arc::new(Nowhere), common::Journal::default()).await.unwrap()
    };
    let member = start(CLUSTER, 1).await;
    let mut message = vec![1, 2];
    message.extend_from_slice(&[9; 16]);
    message.extend_from_slice(&2u64.to_le_bytes());
    message.extend_from_slice(&1u64.to_le_bytes());
    let ends = |answer: Bytes, code: u8| answer[1] == 0xff && answer[34] == code;
    assert!(ends(member.handle(Bytes::from(message.clone())).await, 2), "another cluster");
    message[2..18].copy_from_slice(&[7; 16]);
    message[26] = 3;
    assert!(ends(member.handle(Bytes::from(message.clone())).await, 3), "another member");
    message[26] = 1;
    assert!(ends(member.handle(Bytes::from(message.clone())).await, 1), "no body");
    message[0] = 9;
    assert!(ends(member.handle(Bytes::from(message)).await, 1), "another version");
    assert!(ends(member.handle(Bytes::new()).await, 1), "nothing");
    member.shutdown().await;

    let other = start(ClusterTag([8; 16]), 1).await;
    assert_eq!(other.status().role, Role::Learner);
    other.shutdown().await;
}

#[tokio::test]
async fn a_member_refuses_a_second_bootstrap_a_large_command_and_a_foreign_folder() {
    let net = Net::new();
    let disk = MemoryDisk::new();
    let member = Setup::default().start(&net, 1, Arc::new(disk.clone())).await.unwrap();
    form(&[&member]).await;
    let again = member.raft.bootstrap(common::address(1)).await.unwrap_err();
    assert_eq!(again.to_string(), "this manager already belongs to a cluster");
    let large = Bytes::from(vec![0; rswarm_raft::COMMAND_BYTES + 1]);
    let refused = member.raft.propose(large).await.unwrap_err();
    assert_eq!(refused.to_string(), "the command has 16777217 bytes; the maximum is 16777216");
    member.raft.shutdown().await;
    let refused = member.raft.propose(Bytes::from_static(b"late")).await.unwrap_err();
    assert_eq!(refused.to_string(), "raft has stopped on this manager: it was shut down");
    let foreign = Setup::default().start(&net, 2, Arc::new(disk)).await;
    assert!(matches!(foreign, Err(StartError::Log(_))));
}

#[tokio::test]
async fn a_missing_snapshot_is_refused_by_name() {
    let net = Net::new();
    let disk = MemoryDisk::new();
    let setup = Setup { keep_entries: 0, ..Setup::default() };
    let member = setup.start(&net, 1, Arc::new(disk.clone())).await.unwrap();
    form(&[&member]).await;
    for number in 0..10 {
        write(&[&member], &format!("{number}")).await;
    }
    member.raft.snapshot_now(Duration::from_secs(20)).await.unwrap();
    eventually("the log is purged", || member.raft.status().purged).await;
    member.raft.shutdown().await;
    for name in disk.list("snapshot").unwrap() {
        disk.remove(&format!("snapshot/{name}")).unwrap();
    }
    let error = setup.start(&net, 1, Arc::new(disk)).await.map(drop).unwrap_err().to_string();
    assert!(error.starts_with("no raft snapshot in memory:snapshot contains the purged log entry 1."), "{error}");
}

#[tokio::test]
async fn a_new_watch_sees_only_later_changes() {
    let net = Net::new();
    let member = Setup::default().start(&net, 1, Arc::new(MemoryDisk::new())).await.unwrap();
    form(&[&member]).await;
    write(&[&member], "one").await;
    // A status may change at any time because of a heartbeat. But if every check reports a change, a waiting task would
    // never sleep.
    let mut looks = 0;
    while futures::FutureExt::now_or_never(member.raft.watch().changed()).is_some() {
        looks += 1;
        assert!(looks < 10, "a new watch always says that something changed");
    }
    let mut watch = member.raft.watch();
    write(&[&member], "two").await;
    assert!(watch.changed().await.is_some());
    member.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_lost_its_peers_restarts_alone_with_its_data_and_accepts_new_members() {
    let net = Net::new();
    let (_folders, disks): (Vec<_>, Vec<_>) = (0..3).map(|_| folder()).unzip();
    // Keep part of the data in a snapshot, and the rest in the log.
    let setup = Setup { snapshot_every: 40, keep_entries: 5, ..Setup::default() };
    let members = three(&setup, &net, &disks).await;
    let all: Vec<&Member> = members.iter().collect();
    for number in 0..100 {
        write(&all, &format!("write {number}")).await;
    }
    let leader = leader(&all).unwrap().raft.member();
    let survivor = all.iter().position(|member| member.raft.member() != leader).unwrap();
    let last = all.iter().find_map(|member| member.raft.status().last_log).unwrap();
    all[survivor].raft.wait_applied(last, Duration::from_secs(20)).await.unwrap();
    stop(members).await;

    let mut journal = common::Journal::default();
    let id = survivor as u64 + 1;
    let end = replay(&disks[survivor], (CLUSTER, MemberId(id)), None, &mut journal).unwrap();
    let before = journal.0.lock().unwrap().commands.clone();
    assert!(before.len() >= 100, "{} of 100 writes", before.len());
    let (_folder, disk) = folder();
    plant(&disk, (CLUSTER, MemberId(id)), None, common::address(id), end, journal.snapshot()).unwrap();
    let again = plant(&disk, (CLUSTER, MemberId(id)), None, common::address(id), end, journal.snapshot());
    assert!(matches!(again, Err(RebuildError::InUse)), "{again:?}");

    let net = Net::new();
    let alone = setup.start(&net, id, disk).await.unwrap();
    eventually("it leads", || alone.raft.status().is_leader().then_some(())).await;
    assert!(alone.raft.status().term > end.term);
    let (_other_folder, other_disk) = folder();
    let other = setup.start(&net, 9, other_disk).await.unwrap();
    join(&alone.raft, &other.raft).await;
    write(&[&alone], "after").await;
    same_journals(&[&alone, &other]).await;
    let commands = other.journal.0.lock().unwrap().commands.clone();
    assert!(commands.starts_with(&before) && commands.last().unwrap() == b"after");
    stop(vec![alone, other]).await;
}
