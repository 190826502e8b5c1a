//! Applies one stage of the test tables on the first host, like a daemon, and exits: `converge RUN_DIR NETD STAGE`.
//! Tests kill this program while it is working.
#![expect(clippy::unwrap_used, reason = "tests")]

#[path = "../src/fixture.rs"]
#[expect(dead_code, reason = "shared with the unit tests")]
mod fixture;
#[path = "../tests/kernel/stages.rs"]
#[expect(dead_code, reason = "shared with the tests")]
mod stages;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use rswarm_netd::tunnel::KeyRing;
use rswarm_overlay::{Overlay, OverlayConfig};

const TRIES: usize = 50;
const PAUSE: Duration = Duration::from_millis(100);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [run_dir, netd, stage] = &args[..] else {
        eprintln!("usage: converge RUN_DIR NETD STAGE");
        return ExitCode::from(2);
    };
    let run_dir = PathBuf::from(run_dir);
    let cluster = stages::stage(stage.parse().unwrap());
    let config = OverlayConfig {
        port_owners: Default::default(),
        data_path_address: cluster.peers[0].address,
        exe: netd.into(),
        netd_cgroups: Vec::new(),
        gateway_hint: None,
        tunnel_keys: KeyRing::open(&run_dir.join("keys")).unwrap().files(),
        seals_in_user_space: false,
        no_fast_path: None,
        remapped: None,
        run_dir,
    };
    let overlay = Overlay::open(config).await.unwrap();
    // Retry like a daemon, because the kernel may still be removing an interface with the same address.
    for _ in 0..TRIES {
        let done = overlay.converge(&cluster.assignments(0), &cluster.local(0)).await.unwrap();
        if done.failures.is_empty() {
            return ExitCode::SUCCESS;
        }
        eprintln!("{:?}", done.failures);
        tokio::time::sleep(PAUSE).await;
    }
    ExitCode::FAILURE
}
