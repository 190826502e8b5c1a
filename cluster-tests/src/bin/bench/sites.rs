//! Measures the throughput between sites, beside that of an encrypted network within one site.

use std::time::Instant;

use anyhow::Result;
use rswarm_lab::cluster::{BUSYBOX, Cluster, must};

use crate::{OURS, note, values};

const MEGABYTES: u32 = 200;
const ROUNDS: usize = 5;
/// The key of each row, with the receiving node and the network. w1 sends.
const PATHS: [(&str, &str, &str); 3] =
    [("sites-encrypted", "w2", "sealed"), ("sites-direct", "w3", "plain"), ("sites-relayed", "w4", "plain")];

pub fn run() -> Result<()> {
    let cluster = Cluster::new(1, 4);
    let run = |line: &str| must(cluster.host("m1"), line);
    let firewall = "table inet own { chain in { type filter hook input priority 0; iifname eth0 udp dport 51820 drop; }; \
                    chain out { type filter hook output priority 0; oifname eth0 udp dport 51820 drop; }; }";
    cluster.host("w4").exec(&["nft", firewall])?.text()?;
    run("node update --site direct w3");
    run("node update --site relayed w4");
    run("network create -d overlay plain");
    run("network create -d overlay --opt encrypted sealed");
    for node in ["w1", "w2", "w3", "w4"] {
        cluster.create(&format!(
            "--name on-{node} --constraint node.hostname=={node} --network plain --network sealed {BUSYBOX} \
             sh -c 'truncate -s {MEGABYTES}000000 /tmp/big; exec httpd -f -h /tmp'"
        ));
    }
    cluster.until("all paths work", || run("node ls --format {{.Paths}}").contains("relayed: default, direct"));
    let mut rates = PATHS.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for ((_, node, network), rates) in PATHS.iter().zip(&mut rates) {
            let began = Instant::now();
            run(&format!("exec on-{node} wget -qO /dev/null on-w1.{network}/big"));
            rates.push(f64::from(MEGABYTES * 8) / began.elapsed().as_secs_f64());
        }
    }
    for ((key, ..), rates) in PATHS.iter().zip(rates) {
        values(key, OURS, "Mbit/s", rates.into_iter());
    }
    note("sites: one download between two containers, with the start of wget; the paths take turns");
    Ok(())
}
