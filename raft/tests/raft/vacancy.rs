//! Tests when a leader is replaced and when it stays, in virtual time.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{Member, Net, Setup, form, leader, write};
use rswarm_raft::{ELECTION_MAX_MS, ELECTION_MIN_MS, MemoryDisk, WriterMode};
use tokio::time::{Instant, sleep, timeout};

async fn cluster(size: u64) -> (Arc<Net>, Vec<Member>) {
    let (net, setup) = (Net::new(), Setup { writer: WriterMode::Inline, ..Setup::default() });
    let mut members: Vec<Member> = Vec::new();
    for id in 1..=size {
        members.push(setup.start(&net, id, Arc::new(MemoryDisk::new())).await.unwrap());
    }
    form(&members.iter().collect::<Vec<_>>()).await;
    net.set_delay(|| Some(Duration::from_millis(1)));
    (net, members)
}

fn in_virtual_time(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(test);
}

#[test]
fn a_new_leader_is_elected_before_the_election_timeout_expires() {
    in_virtual_time(async {
        for size in [3, 5] {
            let (net, members) = cluster(size).await;
            let mut left: Vec<&Member> = members.iter().collect();
            while left.len() > members.len() / 2 + 1 {
                let ended = leader(&left).unwrap().raft.member();
                net.cut(ended);
                left.retain(|member| member.raft.member() != ended);
                let began = Instant::now();
                // The members hear of the leader's end one after another, at intervals of a millisecond.
                let told = left.iter().zip(0..).map(|(member, at)| async move {
                    sleep(Duration::from_millis(at)).await;
                    member.raft.leader_ended(ended).await;
                });
                let written = async {
                    write(&left, "after the end").await;
                    began.elapsed()
                };
                let (_, took) = tokio::join!(futures::future::join_all(told), written);
                assert!(took < Duration::from_millis(ELECTION_MIN_MS) / 2, "{size} members: {took:?}");
                // Wait until all members follow the new leader, before it ends too.
                sleep(Duration::from_secs(1)).await;
            }
        }
    });
}

#[test]
fn a_leader_that_the_others_can_reach_stays_leader() {
    in_virtual_time(async {
        let (_net, members) = cluster(3).await;
        let all: Vec<&Member> = members.iter().collect();
        let before = leader(&all).unwrap().raft.status();
        let follower = all.iter().find(|member| !member.raft.status().is_leader()).unwrap();
        for _ in 0..20 {
            follower.raft.leader_ended(before.member).await;
            // Reports about other members have no effect either.
            follower.raft.leader_ended(follower.raft.member()).await;
            sleep(Duration::from_millis(130)).await;
        }
        for member in all {
            assert_eq!((member.raft.status().term, member.raft.status().leader), (before.term, before.leader.clone()));
        }
    });
}

#[test]
fn a_lost_heartbeat_does_not_delay_the_next_ones() {
    in_virtual_time(async {
        let (net, members) = cluster(3).await;
        sleep(Duration::from_secs(1)).await;
        // Lose one heartbeat to each follower.
        let mut delays = [None, None].into_iter();
        net.set_delay(move || delays.next().unwrap_or(Some(Duration::from_millis(1))));
        for _ in 0..100 {
            sleep(Duration::from_millis(10)).await;
            for member in &members {
                let silent_ms = member.raft.status().contact_ms.unwrap();
                assert!(silent_ms < ELECTION_MAX_MS, "member {}: {silent_ms} ms", member.raft.member());
            }
        }
    });
}

#[test]
fn a_member_notices_when_it_becomes_the_leader_and_when_it_is_replaced() {
    in_virtual_time(async {
        let (_net, members) = cluster(3).await;
        let within = Duration::from_millis(ELECTION_MIN_MS) / 2;
        for (from, to) in [(0, 1), (1, 2), (2, 0)] {
            sleep(Duration::from_secs(1)).await;
            let (from, to) = (&members[from].raft, &members[to].raft);
            let term = from.leads_in().unwrap();
            let turned = async { tokio::join!(from.turned(Some(term)), to.turned(None)) };
            let (turned, moved) = tokio::join!(timeout(within, turned), from.transfer_leader(to.member(), within));
            turned.unwrap();
            moved.unwrap();
            assert_eq!((from.leads_in(), to.leads_in()), (None, Some(term + 1)));
        }
    });
}
