//! Tests three members with a round-trip time of 400 ms, in virtual time.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;
use std::time::Duration;

use crate::common::{Member, Net, Setup, form, leader, write};
use rswarm_raft::{AsyncRuntime, MemoryDisk, Runtime, WriterMode, set_slowness, slowness};

/// Delay in one direction, in real time.
const DELAY: Duration = Duration::from_millis(200);

async fn run(net: &Arc<Net>) {
    let setup = Setup { writer: WriterMode::Inline, ..Setup::default() };
    let mut members: Vec<Member> = Vec::new();
    for id in 1..=3 {
        members.push(setup.start(net, id, Arc::new(MemoryDisk::new())).await.unwrap());
    }
    let all: Vec<&Member> = members.iter().collect();
    form(&all).await;
    let term = || all.iter().map(|member| member.raft.status().term).max().unwrap();

    // The test network waits on the engine's slower clock, so convert the delay from real time.
    net.set_delay(|| Some(DELAY / slowness()));
    let lost = leader(&all).unwrap();
    net.cut(lost.raft.member());
    let others: Vec<&Member> =
        all.iter().copied().filter(|member| member.raft.member() != lost.raft.member()).collect();
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(
        leader(&others).is_none(),
        "as fast as on a local network, nobody is elected: else this test shows nothing"
    );

    set_slowness(8);
    write(&others, "a leader is found").await;
    net.heal(lost.raft.member());
    let settled = term();
    for number in 0..40 {
        write(&all, &format!("write {number}")).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(term(), settled, "the leader holds");

    // On a fast network, a lost leader must again be replaced quickly.
    net.set_delay(|| Some(Duration::ZERO));
    set_slowness(1);
    Runtime::timeout(Duration::from_secs(2), write(&all, "quick again")).await.unwrap();
    for member in &members {
        member.raft.shutdown().await;
    }
}

#[test]
fn members_far_from_each_other_keep_a_leader_once_their_clock_is_slower() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async { run(&Net::new()).await });
}
