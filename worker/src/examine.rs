//! Examines this node for `rswarm doctor`. All parts run in parallel with a timeout, and each reports what it could not
//! check.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use futures::future::join_all;
use rswarm_api::tls::Credentials;
use rswarm_overlay::{Answers, Checkup, Overlay, Question};
use rswarm_types::NodeId;
use rswarm_types::examination::{
    DiskProbe, Examination, ExaminePeer, ExamineRequest, FastPathState, ManagerReach, NamesProbe, PathProbe,
};
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::sort::SortExt;
use rswarm_types::units::TimestampMs;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::host_network::read_host_network;
use crate::limits::{EXAMINE_CONNECT_TIMEOUT, EXAMINE_PART_TIMEOUT, EXAMINE_SYNCS};

/// File for measuring the speed of the disk.
const PROBE_FILE: &str = ".doctor";
/// Size of the file in bytes, like a small entry of the Raft log.
const PROBE_BYTES: usize = 512;

/// The disk with the daemon's data folder. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Disk {
    path: PathBuf,
    /// Set during a measurement. A write that hangs blocks its thread, so there is at most one.
    is_busy: Arc<AtomicBool>,
}

/// Performs all measurements in the request.
pub async fn node(
    request: &ExamineRequest,
    at: TimestampMs,
    overlay: &Overlay,
    disk: &Disk,
    credentials: &Credentials,
) -> Examination {
    if !request.site_peers.is_empty() {
        let peers: Vec<_> = request.site_peers.iter().map(|peer| (peer.node, peer.address)).collect();
        let reaches_site = overlay.reaches_site(credentials.identity().cluster, &peers).await;
        return Examination { at, reaches_site, ..Examination::default() };
    }
    let began = Instant::now();
    let networks = timeout(EXAMINE_PART_TIMEOUT, networks(request, overlay));
    let (networks, disk, managers) =
        tokio::join!(networks, disk.probe(), reach(&request.managers, |manager| credentials.addresses_of(manager)));
    let networks = networks.unwrap_or_else(|_| Networks {
        unseen: vec![format!("container networks: no result within {EXAMINE_PART_TIMEOUT:?}")],
        ..Networks::default()
    });
    Examination {
        at,
        took_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
        managers,
        paths: networks.paths,
        sizes: networks.checkup.sizes,
        disk,
        kernel: networks.checkup.kernel,
        names: networks.names,
        unseen: networks.unseen,
        has_foreign_drop: networks.checkup.has_foreign_drop,
        gossip: Some(overlay.gossip_state()),
        certificate: Some(credentials.validity()),
        network: read_host_network(rswarm_overlay::used_host_network).await.unwrap_or_default(),
        fast_path: networks.fast_path,
        reaches_site: false,
    }
}

#[derive(Default)]
struct Networks {
    checkup: Checkup,
    fast_path: Option<FastPathState>,
    paths: Vec<PathProbe>,
    names: NamesProbe,
    unseen: Vec<String>,
}

async fn networks(request: &ExamineRequest, overlay: &Overlay) -> Networks {
    let mut unseen = Vec::new();
    let checkup = if request.only_links { overlay.checkup_of_links().await } else { overlay.checkup().await };
    let checkup = checkup.unwrap_or_else(|error| {
        unseen.push(format!("kernel state: {}", error.report()));
        Checkup::default()
    });
    let fast_path = Some(overlay.fast_path().await);
    let (sizes, probed, far) = (checkup.sizes, request.clone(), overlay.site_probes());
    let lasting = overlay.lasting(checkup.kernel.clone());
    let echoes = rswarm_runtime::blocking(move || rswarm_overlay::exchange(&probed, sizes, far));
    // Run the measurements in parallel, because many of them time out on a node with problems.
    let (echoes, names, answers, streams, lasting) =
        tokio::join!(echoes, names(&checkup.questions), overlay.call(request), streams(request), lasting);
    let kernel = lasting.unwrap_or_else(|error| {
        unseen.push(format!("kernel state: {}", error.report()));
        Vec::new()
    });
    let mut paths = echoes.unwrap_or_else(|error| Err(io::Error::other(error))).unwrap_or_else(|error| {
        unseen.push(format!("paths to other nodes: {error}"));
        Vec::new()
    });
    let answers = answers.unwrap_or_else(|error| {
        unseen.push(format!("gossip and tunnels: {}", error.report()));
        Answers::default()
    });
    for path in &mut paths {
        path.gossip = answers.gossip.get(&path.node).copied();
        path.tunnel = answers.tunnels.get(&path.node).copied();
        path.narrow = checkup.narrow.get(&path.node).copied();
        path.gossip_stream = streams.get(&path.node).copied();
    }
    Networks { fast_path, checkup: Checkup { kernel, ..checkup }, paths, names, unseen }
}

/// Returns for each peer whether its gossip port accepts connections.
async fn streams(request: &ExamineRequest) -> BTreeMap<NodeId, bool> {
    let connect = |peer: &ExaminePeer| {
        let (node, address) = (peer.node, SocketAddr::new(peer.address, GOSSIP_PORT));
        async move { (node, matches!(timeout(EXAMINE_CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))) }
    };
    join_all(request.peers.iter().map(connect)).await.into_iter().collect()
}

async fn names(questions: &[Question]) -> NamesProbe {
    let ask = |question: &Question| {
        let question = question.clone();
        rswarm_runtime::blocking(move || rswarm_overlay::ask(&question))
    };
    let asked = u32::try_from(questions.len()).unwrap_or(u32::MAX);
    let problems = join_all(questions.iter().map(ask)).await.into_iter().flatten().flatten().collect();
    NamesProbe { asked, problems }
}

/// Returns for each manager whether it accepts connections. The connection is closed again without sending data.
async fn reach(
    managers: &[SocketAddr],
    addresses_of: impl Fn(SocketAddr) -> Vec<(SocketAddr, String)>,
) -> Vec<ManagerReach> {
    let connect = |address: SocketAddr| {
        let connecting = futures::future::select_ok(
            addresses_of(address).into_iter().map(|(to, _)| Box::pin(TcpStream::connect(to))),
        );
        async move {
            let error = match timeout(EXAMINE_CONNECT_TIMEOUT, connecting).await {
                Ok(Ok(_)) => String::new(),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no answer within {EXAMINE_CONNECT_TIMEOUT:?}"),
            };
            ManagerReach { address, error }
        }
    };
    join_all(managers.iter().copied().map(connect)).await
}

impl Disk {
    pub fn is_full(&self) -> bool {
        let limit = rswarm_types::examination::FREE_BYTES_FAULT;
        rustix::fs::statvfs(&self.path).is_ok_and(|disk| disk.f_bavail * disk.f_frsize < limit)
    }

    pub fn new(path: PathBuf) -> Self {
        Self { path, is_busy: Arc::default() }
    }

    async fn probe(&self) -> DiskProbe {
        let path = self.path.display().to_string();
        let failed = |error: String| DiskProbe { path: path.clone(), error, ..DiskProbe::default() };
        if self.is_busy.swap(true, Ordering::SeqCst) {
            return failed("an earlier test write has not finished yet".into());
        }
        let disk = self.clone();
        let probing = rswarm_runtime::blocking(move || {
            let measured = measure(&disk.path);
            disk.is_busy.store(false, Ordering::SeqCst);
            measured
        });
        match timeout(EXAMINE_PART_TIMEOUT, probing).await {
            Ok(Ok(Ok(probe))) => probe,
            Ok(Ok(Err(error))) => failed(error.to_string()),
            Ok(Err(error)) => failed(error.source().map_or_else(|| error.to_string(), ToString::to_string)),
            Err(_) => failed(format!("a small test write did not reach the disk within {EXAMINE_PART_TIMEOUT:?}")),
        }
    }
}

fn measure(folder: &Path) -> io::Result<DiskProbe> {
    let space = rustix::fs::statvfs(folder)?;
    if space.f_files > 0 && space.f_favail == 0 {
        return Err(io::Error::other("it has no free inodes"));
    }
    let path = folder.join(PROBE_FILE);
    let mut times = Vec::with_capacity(EXAMINE_SYNCS);
    let written = (|| {
        let mut file = File::create(&path)?;
        for _ in 0..EXAMINE_SYNCS {
            let began = Instant::now();
            file.write_all(&[0; PROBE_BYTES])?;
            file.sync_data()?;
            times.push(began.elapsed());
        }
        Ok(())
    })();
    let removed = std::fs::remove_file(&path);
    let is_full = |error: &io::Error| error.kind() == io::ErrorKind::StorageFull;
    match (written, removed) {
        // The free space in the report already shows that the disk is full.
        (Err(error), _) if is_full(&error) => {}
        (Err(error), _) => return Err(error),
        (Ok(()), removed) => removed?,
    }
    times.order();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    Ok(DiskProbe {
        path: folder.display().to_string(),
        sync_us: u64::try_from(median.as_micros()).unwrap_or(u64::MAX),
        free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
        size_bytes: space.f_blocks.saturating_mul(space.f_frsize),
        error: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_disk_is_measured_and_nothing_is_left_on_it() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::new(folder.path().to_owned());
        let probe = disk.probe().await;
        assert_eq!(probe.error, "");
        assert!(probe.size_bytes >= probe.free_bytes && probe.size_bytes > 0, "{probe:?}");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        let missing = Disk::new(folder.path().join("missing")).probe().await;
        assert!(missing.error.contains("No such file"), "{missing:?}");
    }

    #[tokio::test]
    async fn a_hanging_disk_uses_one_thread_however_often_it_is_checked() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::new(folder.path().to_owned());
        disk.is_busy.store(true, Ordering::SeqCst);
        assert!(disk.probe().await.error.contains("has not finished"));
        assert!(disk.is_busy.load(Ordering::SeqCst), "only the write itself ends it");
    }

    #[tokio::test]
    async fn an_unreachable_manager_is_reported_with_the_reason() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        let closed = SocketAddr::from(([127, 0, 0, 1], 1));
        let reached = reach(&[open, closed], |address| vec![(address, String::new())]).await;
        assert_eq!(reached[0], ManagerReach { address: open, error: String::new() });
        assert!(reached[1].address == closed && reached[1].error.contains("refused"), "{:?}", reached[1]);
    }
}
