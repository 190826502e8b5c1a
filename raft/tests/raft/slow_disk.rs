//! Tests a cluster with disks that stall.

#[path = "common/stalling.rs"]
mod stalling;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::{Member, Net, Setup, form, write};
use rswarm_raft::MemoryDisk;
use stalling::Stalling;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_flushes_slow_writes_down_but_cause_no_election() {
    let net = Net::new();
    let stall = Arc::new(AtomicU64::new(0));
    let mut members = Vec::new();
    for id in 1..=3 {
        let disk = Arc::new(Stalling(Arc::new(MemoryDisk::new()), Arc::clone(&stall)));
        members.push(Setup::default().start(&net, id, disk).await.unwrap());
    }
    let all: Vec<&Member> = members.iter().collect();
    form(&all).await;
    let term = members[0].raft.status().term;
    stall.store(300, Ordering::Relaxed);
    for number in 0..6 {
        let leader = write(&all, &format!("{number}")).await;
        assert_eq!(leader, members[0].raft.member());
    }
    assert!(members.iter().all(|member| member.raft.status().term == term));
    stall.store(0, Ordering::Relaxed);
    for member in members {
        member.raft.shutdown().await;
    }
}
