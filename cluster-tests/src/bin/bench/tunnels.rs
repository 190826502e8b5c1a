//! Compares the kernel's WireGuard with rswarm's own tunnel, in two clusters on one machine.

use std::time::Instant;

use anyhow::{Result, ensure};
use rswarm_lab::cluster::{BUSYBOX, Cluster};

use crate::{note, values};

const MEGABYTES: u32 = 30;
const ROUNDS: usize = 5;

pub fn run() -> Result<()> {
    let clusters = [("the kernel", &[][..]), ("rswarm", &["--user-space-tunnels"])].map(|(who, flags)| {
        let cluster = Cluster::with(1, 1, flags);
        cluster.run("network create -d overlay --opt encrypted sealed");
        for node in ["m1", "w1"] {
            cluster.create(&format!(
                "--name on-{node} --constraint node.hostname=={node} --network sealed {BUSYBOX} \
                 sh -c 'truncate -s {MEGABYTES}000000 /tmp/big; exec httpd -f -h /tmp'"
            ));
        }
        (who, cluster)
    });
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for ((_, cluster), rates) in clusters.iter().zip(&mut rates) {
            let began = Instant::now();
            cluster.run("exec on-m1 wget -qO /dev/null on-w1/big");
            rates.push(f64::from(MEGABYTES * 8) / began.elapsed().as_secs_f64());
        }
    }
    let script =
        "for file in /run/rswarm/netns/*; do nsenter --net=$file cat /proc/net/dev; done | grep -E 'wg0|vxlan0'";
    let counters = clusters[0].1.host("w1").exec(&["sh", "-c", script])?.stdout;
    ensure!(counters.contains("wg0"), "this kernel has no WireGuard; use: cargo xtask vm exec");
    for line in counters.lines() {
        let words = Vec::from_iter(line.split([' ', ':']).filter(|word| !word.is_empty()));
        if let [name, _, _, _, _, _, _, _, _, bytes, packets, ..] = words[..] {
            let mean = bytes.parse::<f64>()? / packets.parse::<f64>()?;
            note(&format!("tunnels: the frames that {name} has sent have {mean:.0} bytes on average"));
        }
    }
    for ((who, _), rates) in clusters.iter().zip(rates) {
        values("tunnels", who, "Mbit/s", rates.into_iter());
    }
    Ok(())
}
