//! Measures a preview that gets 1 GB from another stack's backup. restic restores the same data in the same run.

use anyhow::{Result, ensure};
use rswarm_lab::backup::restic;
use rswarm_lab::cluster::{BUSYBOX, Cluster};
use rswarm_lab::volume::folder;

use crate::volumes::cost;
use crate::{OURS, times};

const WORK: &str = "/var/lib/rswarm/bench";
const ROUNDS: usize = 3;

pub fn run() -> Result<()> {
    let cluster = Cluster::new(1, 0);
    let run =
        |line: &str| cost(cluster.manager(), &format!("mkdir -p {WORK}/ours {WORK}/shop; cd {WORK}/shop; {line}"));
    let service = serde_json::json!({
        "image": BUSYBOX, "pull_policy": "never", "command": "sleep 100000", "stop_signal": "KILL", "volumes": ["data:/data"],
        "healthcheck": {"test": "true", "interval": "100ms"},
    });
    let (file, data) =
        (serde_json::json!({"services": {"app": service}, "volumes": {"data": {}}}), folder("shop_data"));
    run(&format!("ln -s {} /run/lab/bin/restic; echo '{file}' >compose.yaml; rswarm up -q", restic()?.display()))?;
    run(&format!("head -c 750000000 /dev/urandom | base64 | split -a 3 -b 1000000 - {data}/"))?;
    run(&format!("rswarm backup-target create spare {WORK}/ours; rswarm up -q --backup spare"))?;
    let restic = format!("RESTIC_PASSWORD=bench restic -q --cache-dir {WORK}/cache --repo {WORK}/theirs");
    run(&format!("{restic} init; {restic} backup {data}; sync"))?;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        theirs.push(run(&format!("{restic} restore latest --sparse --target ../trial; sync --file-system ."))?.took);
        run("rm -r ../trial; sync")?;
        ours.push(run("rswarm up -q -p pr-1 --data-from shop --expires 1h")?.took);
        ensure!(
            run(&format!("diff -r {data} {}", folder("pr-1_data")))?.output.lines().count() == 1,
            "the copy differs"
        );
        run("rswarm stack rm --volumes pr-1; sync")?;
    }
    times("preview", OURS, &ours);
    times("preview", "restic", &theirs);
    Ok(())
}
