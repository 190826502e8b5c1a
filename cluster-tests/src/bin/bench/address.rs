//! Measures for how long a floating address does not answer after its holder has lost its power.

use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rswarm_lab::cluster::{self, Cluster};
use rswarm_lab::{Host, Lab, until, within};

use crate::swarm::PATIENCE;
use crate::{OURS, times};

const ADDRESS: &str = "10.99.0.200";
const ROUNDS: u32 = 10;
/// Time limit of one attempt to connect.
const ATTEMPT: Duration = Duration::from_millis(20);
/// Time in which a host that has returned becomes a full member again.
const REST: Duration = Duration::from_secs(4);

pub fn ours() -> Result<()> {
    let cluster = Cluster::new(3, 1);
    cluster.run(&format!("address create {ADDRESS}"));
    let (mut of_worker, mut of_leader) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        crate::turn()?;
        for (is_leader, measured) in [(false, &mut of_worker), (true, &mut of_leader)] {
            let name = if is_leader { cluster.leader().context("no manager leads")? } else { "w1".into() };
            cluster.run(&format!("address move {ADDRESS} {name}"));
            let host = cluster.host(&name);
            measured.push(outage(&cluster.lab, host, round)?);
            cluster::start(host)?;
            cluster.until("the node is back", || cluster.is_ready(&name) && cluster.leader().is_some());
        }
    }
    times("address-kill", OURS, &of_worker);
    times("address-kill-leader", OURS, &of_leader);
    Ok(())
}

/// All hosts have the default priority and interval, so each is like a leader.
pub fn keepalived() -> Result<()> {
    let names = ["k1", "k2", "k3", "k4"];
    let lab = Lab::builder().hosts(names).build()?;
    let hosts = || names.iter().map(|name| lab.host(name));
    let start = |host: &Host| {
        let settings = format!(
            "vrrp_instance bench {{\ninterface eth0\nvirtual_router_id 51\nvirtual_ipaddress {{\n{ADDRESS}\n}}\n}}"
        );
        let script = "echo \"$0\" > /run/keepalived.conf; exec keepalived -n -l --vrrp -f /run/keepalived.conf";
        host.spawn("keepalived", &["sh", "-c", script, &settings])
    };
    hosts().try_for_each(start)?;
    let holds = |host: &&Host| host.exec(&["ip", "-o", "address"]).is_ok_and(|all| all.stdout.contains(ADDRESS));
    let mut measured = Vec::new();
    for round in 0..ROUNDS {
        crate::turn()?;
        sleep(REST);
        until("one host has the address", PATIENCE, || hosts().filter(holds).count() == 1)?;
        let host = hosts().find(holds).context("no host has the address")?;
        measured.push(outage(&lab, host, round)?);
        start(host)?;
    }
    times("address-kill", "keepalived", &measured);
    times("address-kill-leader", "keepalived", &measured);
    Ok(())
}

/// Cuts a host's power, and returns the time until the client gets an answer from the address again.
fn outage(lab: &Lab, holder: &Host, round: u32) -> Result<Duration> {
    await_answer(lab)?;
    // The rounds cover all moments between two heartbeats.
    sleep(REST + Duration::from_secs(1) * round / ROUNDS);
    let began = Instant::now();
    holder.power_off()?;
    await_answer(lab)?;
    let took = began.elapsed();
    eprintln!("{} off: {took:.3?}", holder.name());
    holder.power_on()?;
    Ok(took)
}

/// The port is closed, so the answer is a reset from the holder's kernel.
fn await_answer(lab: &Lab) -> Result<()> {
    let address: SocketAddr = format!("{ADDRESS}:9").parse()?;
    within(&lab.client().network(), move || {
        let began = Instant::now();
        loop {
            match TcpStream::connect_timeout(&address, ATTEMPT).map_err(|error| error.kind()) {
                Err(std::io::ErrorKind::ConnectionRefused) => return Ok(()),
                Err(std::io::ErrorKind::TimedOut) => {}
                _ => sleep(ATTEMPT),
            }
            ensure!(began.elapsed() < PATIENCE, "{ADDRESS} does not answer");
        }
    })
}
