//! Gossip between real netd processes.

use std::net::IpAddr;
use std::sync::Arc;

use super::lab::{Host, Namespace, kill, until};
use rswarm_netd::{Client, GossipMember, GossipTable, GossipView, SealKey, TaskOnNode};
use rswarm_types::{ClusterId, NodeId, TaskId};
use tokio::sync::watch;
use tokio::task::JoinSet;

const NODES: u16 = 3;

/// Three hosts with different addresses in one network. All addresses have the same family.
struct Cluster {
    hosts: Vec<Host>,
    clients: Vec<Client>,
    views: Vec<watch::Receiver<GossipView>>,
    addresses: fn(u16) -> IpAddr,
    _followers: JoinSet<()>,
}

fn v4(number: u16) -> IpAddr {
    IpAddr::from([127, 0, 7, number as u8])
}

fn v6(number: u16) -> IpAddr {
    IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, number])
}

fn node(number: u16) -> NodeId {
    NodeId(number.into())
}

fn key(id: u8) -> SealKey {
    SealKey { id: id.into(), secret: [id; 32] }
}

impl Cluster {
    async fn new(addresses: fn(u16) -> IpAddr) -> Self {
        let space = Arc::new(Namespace::new());
        for number in (1..=NODES).filter(|n| addresses(*n).is_ipv6()) {
            space.run("ip", &["addr", "add", &format!("{}/64", addresses(number)), "dev", "lo", "nodad"]);
        }
        let mut cluster = Self { hosts: vec![], clients: vec![], views: vec![], addresses, _followers: JoinSet::new() };
        for number in 1..=NODES {
            let host = Host::within(Arc::clone(&space), "");
            let client = host.client().await;
            client.gossip(&cluster.table(number, &[key(1)], 1)).await.unwrap();
            let (sender, view) = watch::channel(GossipView::default());
            let follower = client.clone();
            cluster._followers.spawn(async move { follower.follow_gossip(sender).await });
            cluster.hosts.push(host);
            cluster.clients.push(client);
            cluster.views.push(view);
        }
        cluster
    }

    fn table(&self, own: u16, keys: &[SealKey], primary: u32) -> GossipTable {
        let member =
            |number| GossipMember { id: node(number), number, address: (self.addresses)(number), is_down: false };
        GossipTable {
            cluster: ClusterId(7),
            node: node(own),
            address: (self.addresses)(own),
            port: 7946,
            members: (1..=NODES).map(member).collect(),
            keys: keys.to_vec(),
            primary,
            kept: vec![],
        }
    }

    /// Waits until the condition holds on the first two hosts.
    async fn until_both(&self, what: &str, is_true: impl Fn(&GossipView) -> bool) {
        until(what, || self.views[..2].iter().all(|view| is_true(&view.borrow()))).await;
    }

    async fn stop(self) {
        for client in &self.clients {
            client.stop().await.unwrap();
        }
    }
}

/// Returns whether this host has heard from all others.
fn is_whole(view: &GossipView) -> bool {
    view.is_running && view.dead.is_empty() && view.unsure.is_empty()
}

async fn a_killed_netd_is_dead_to_the_others_until_it_is_back_with_its_table(addresses: fn(u16) -> IpAddr) {
    let cluster = Cluster::new(addresses).await;
    cluster.until_both("all have heard of all", is_whole).await;

    let withdrawn = TaskOnNode { task: TaskId(5), node: node(1) };
    cluster.clients[0].withdraw(TaskId(5)).await.unwrap();
    cluster.until_both("the withdrawal is known", |view| view.withdrawn == [withdrawn]).await;

    kill(cluster.clients[2].hello().await.unwrap().pid as i32);
    cluster.until_both("the third is dead", |view| view.dead == [node(3)]).await;

    // The new process receives no requests. It loads the table and the keys from its files, and learns the rest from
    // the other hosts.
    let mut third = cluster.views[2].clone();
    cluster.clients[2].hello().await.unwrap();
    cluster.until_both("the third is back", is_whole).await;
    until("it knows the withdrawal", || third.borrow_and_update().withdrawn == [withdrawn]).await;

    let folder = cluster.hosts[2].run_dir().join("netd");
    assert!(folder.join("gossip.json").exists());
    cluster.clients[2].stop().await.unwrap();
    assert!(!folder.exists(), "keys do not stay behind");
    cluster.until_both("the third has left", |view| view.dead == [node(3)]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn over_ipv4_a_killed_netd_is_dead_to_the_others_until_it_is_back_with_its_table() {
    a_killed_netd_is_dead_to_the_others_until_it_is_back_with_its_table(v4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn over_ipv6_a_killed_netd_is_dead_to_the_others_until_it_is_back_with_its_table() {
    a_killed_netd_is_dead_to_the_others_until_it_is_back_with_its_table(v6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_rotate_while_running_and_a_node_without_them_is_excluded() {
    let cluster = Cluster::new(v4).await;
    cluster.until_both("all have heard of all", is_whole).await;
    let steps: [(&[SealKey], u32); 3] = [(&[key(1), key(2)], 1), (&[key(1), key(2)], 2), (&[key(2)], 2)];
    for (keys, primary) in steps {
        for number in 1..=NODES {
            let client = &cluster.clients[usize::from(number) - 1];
            client.gossip(&cluster.table(number, keys, primary)).await.unwrap();
        }
    }
    let told = TaskId(9);
    cluster.clients[2].withdraw(told).await.unwrap();
    cluster.until_both("what the third says is heard", |view| view.withdrawn.iter().any(|w| w.task == told)).await;
    assert!(cluster.views.iter().all(|view| view.borrow().dead.is_empty()), "nobody was lost on the way");

    cluster.clients[2].gossip(&cluster.table(3, &[key(3)], 3)).await.unwrap();
    cluster.until_both("the third is out", |view| view.dead == [node(3)]).await;
    let refused = cluster.clients[2].gossip(&cluster.table(3, &[], 3)).await.unwrap_err();
    assert_eq!(refused.to_string(), "netd rejected the request: 0 gossip keys: must be 1-3");
    cluster.stop().await;
}
