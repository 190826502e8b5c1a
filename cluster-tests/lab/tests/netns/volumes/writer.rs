//! A service that keeps appending to a file in its volume, and acknowledges each write on its standard output.

use rswarm_lab::cluster::{BUSYBOX, Cluster, rswarm};
use rswarm_lab::volume::folder;

use super::{retry, sh};

/// Each line has the node, the Unix time and the uptime, which all hosts of a lab share. If a test has created the file
/// `ballast`, each copy must read it again.
const SCRIPT: &str = "while :; do read up idle < /proc/uptime; line=\"$NODE $(date +%s) $up\"; \
                      echo $line >> /data/log && echo $line; touch -c /data/ballast; sleep 0.1; done";

/// One line of the file. Its times are from just before the write.
#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    pub node: String,
    pub wall_s: u64,
    pub uptime_s: f64,
}

/// Returns the complete lines of a file or a log.
pub fn parse(text: &str) -> Vec<Write> {
    let write = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [node, wall, uptime] = words[..] else { panic!("a damaged line: {line:?}") };
        Write { node: node.to_owned(), wall_s: wall.parse().unwrap(), uptime_s: uptime.parse().unwrap() }
    };
    text.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(write).collect()
}

/// The service and its volume have the same name. The task can only run on nodes with a label of that name.
pub struct Writer<'a> {
    cluster: &'a Cluster,
    name: &'a str,
}

impl<'a> Writer<'a> {
    /// Starts the service on a node, and waits for its first writes.
    pub fn start(cluster: &'a Cluster, name: &'a str, node: &str) -> Self {
        let writer = Writer { cluster, name };
        writer.allow(node);
        let flags = format!("--name {name} --constraint node.labels.{name}==yes --mount src={name},dst=/data");
        let env = "--env NODE={{.Node.Hostname}}";
        cluster.run(&format!("service create --detach --restart-delay 0s {flags} {env} {BUSYBOX} sh -c '{SCRIPT}'"));
        writer.await_writes(node);
        writer
    }

    /// Lets the task run on another node.
    pub fn allow(&self, node: &str) {
        self.cluster.run(&format!("node update --label-add {}=yes {node}", self.name));
    }

    /// Returns the id of the running task.
    pub fn task(&self) -> String {
        self.cluster.await_running(self.name, 1).remove(0).id
    }

    /// Returns the writes in the volume's folder on a node.
    pub fn stored(&self, node: &str) -> Vec<Write> {
        let file = format!("{}/log", folder(self.name));
        parse(&self.cluster.host(node).exec(&["cat", &file]).unwrap().stdout)
    }

    /// Waits until the task writes on a node.
    #[track_caller]
    pub fn await_writes(&self, node: &str) {
        let count = || self.stored(node).iter().filter(|write| write.node == node).count();
        let before = count();
        self.cluster.until(&format!("{} writes on {node}", self.name), || count() >= before + 3);
    }

    /// Adds a file with random content.
    pub fn fill(&self, node: &str, mib: u64) {
        sh(self.cluster.host(node), &format!("head -c {mib}M /dev/urandom > {}/filling", folder(self.name)));
    }

    /// Checks that the task writes on the last of these nodes, that it has run on them in this order and never on two
    /// at once, and that the volume has all acknowledged writes.
    #[track_caller]
    pub fn has_lost_nothing(&self, nodes: &[&str]) {
        let owner = nodes.last().unwrap();
        self.await_writes(owner);
        let mut acknowledged = Vec::new();
        self.cluster.until("the log has writes from all these nodes", || {
            acknowledged = parse(&rswarm(self.cluster.manager(), &format!("service logs --raw {}", self.name)).stdout);
            nodes.iter().all(|node| acknowledged.iter().any(|write| write.node == *node))
        });
        let stored = self.stored(owner);
        acknowledged.retain(|write| !stored.contains(write));
        assert!(acknowledged.is_empty(), "{owner} lacks acknowledged writes: {acknowledged:?}");
        assert!(stored.is_sorted_by_key(|write| write.uptime_s), "two tasks have written at once: {stored:?}");
        let mut writers: Vec<&str> = stored.iter().map(|write| write.node.as_str()).collect();
        writers.dedup();
        assert_eq!(writers, nodes);
    }

    /// Removes the service and its managed volume.
    pub fn remove(self) {
        self.cluster.run(&format!("service rm {}", self.name));
        retry(self.cluster, &format!("volume rm --cluster {}", self.name));
    }
}
