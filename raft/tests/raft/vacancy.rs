//! Tests the replacement of a leader whose process is known to have ended, in virtual time.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{Member, Net, Setup, form, leader, write};
use rswarm_raft::{ELECTION_MIN_MS, MemoryDisk, WriterMode};
use tokio::time::{Instant, sleep};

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
