//! Collects the values of this node for Prometheus.

use std::fs::read_link;
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt as _;
use rswarm_api::container::ContainerView;
use rswarm_manager::Core;
use rswarm_metrics::{
    Container, Engine, HostFiles, Labels, ListenError, Member, Page, Text, Usage, container_traffic, host_traffic,
    write_cluster, write_containers, write_engine, write_host, write_member, write_process,
};
use rswarm_types::examination::FrameCount;
use rswarm_types::parse::network::is_exclusive;
use tokio_util::sync::CancellationToken;

use crate::daemon::Daemon;
use crate::describe;

/// A snapshot of the node's roles and containers.
#[derive(Default)]
struct Scene {
    member: Option<Member>,
    manager: Option<Core>,
    containers: Vec<ContainerView>,
    /// Metrics of the edge process, as text.
    edge: String,
    frames: Vec<FrameCount>,
}

impl Daemon {
    /// Serves metrics until `stop` is cancelled, if the settings contain an address for them.
    ///
    /// # Errors
    ///
    /// If the port is in use.
    pub fn serve_metrics(self: &Arc<Self>, stop: CancellationToken) -> Result<(), ListenError> {
        let Some(address) = self.settings.metrics_addr else { return Ok(()) };
        let daemon = Arc::clone(self);
        let source = move |page| Arc::clone(&daemon).metrics(page).boxed();
        rswarm_metrics::serve(address, Box::new(source), &self.tasks, stop)
    }

    async fn metrics(self: Arc<Self>, page: Page) -> Result<String, String> {
        let scene = self.scene(page).await;
        let write = move || match page {
            Page::Engine => self.engine_page(&scene),
            Page::Host => {
                let mut text = Text::default();
                write_host(&mut text, &HostFiles::read(), scene.member.as_ref());
                text.finish()
            }
        };
        rswarm_runtime::blocking(write).await.map_err(|error| error.to_string())
    }

    async fn scene(&self, page: Page) -> Scene {
        let view = self.membership.view();
        let mut scene = Scene { manager: view.manager().map(|manager| manager.core().clone()), ..Scene::default() };
        if let Some(member) = &view.member {
            let identity = member.identity();
            scene.member = Some(Member {
                cluster: identity.cluster.to_string(),
                node: identity.node.to_string(),
                hostname: describe::hostname(),
                leads: scene.manager.as_ref().map(|core| core.consensus.leads()),
                certificate_end_s: (member.credentials.validity().to.0 / 1_000) as f64,
            });
        }
        if page == Page::Engine
            && let Some(worker) = view.worker()
        {
            scene.containers = worker.containers().await;
            scene.edge = worker.edge_metrics().await;
            scene.frames = worker.fast_path().await.counts;
        }
        scene
    }

    /// Writes everything except the metrics of the host. Blocks while it reads the kernel's files.
    fn engine_page(&self, scene: &Scene) -> String {
        let mut text = Text::default();
        let (running, others): (Vec<_>, Vec<_>) = scene.containers.iter().partition(|view| view.state.has_process());
        let paused = running.iter().filter(|view| self.runtime.is_paused(&view.task.to_string())).count();
        let engine = Engine {
            id: scene.member.as_ref().map(|member| member.node.clone()).unwrap_or_default(),
            version: describe::VERSION.into(),
            architecture: std::env::consts::ARCH.into(),
            storage_driver: "overlay2".into(),
            kernel: describe::kernel(),
            operating_system: describe::operating_system(),
            os_release: rswarm_metrics::host_file("/etc/os-release"),
            cpus: rswarm_worker::cpus(),
            memory_bytes: describe::memory(),
            running: running.len() - paused,
            paused,
            stopped: others.len(),
        };
        write_engine(&mut text, &engine);
        write_process(&mut text);
        let cluster = scene.manager.as_ref().and_then(Core::census);
        if let Some(member) = &scene.member {
            write_member(&mut text, member, cluster.as_ref());
        }
        if let Some(cluster) = &cluster {
            write_cluster(&mut text, cluster);
        }
        let host = Container::host(host_traffic(&rswarm_metrics::host_file("/proc/self/net/dev")));
        let host_network = read_link("/proc/self/ns/net").ok();
        let measured = running.iter().map(|view| self.measured(view, host_network.as_ref()));
        let containers: Vec<Container> = measured.chain([host]).collect();
        write_containers(&mut text, &containers);
        write_frames(&mut text, &scene.frames);
        text.finish() + &scene.edge
    }

    fn measured(&self, view: &ContainerView, host_network: Option<&PathBuf>) -> Container {
        let id = view.task.to_string();
        let folders = self.runtime.cgroup_folders(&id);
        let of_process = |name: &str| PathBuf::from(format!("/proc/{}/{name}", view.pid));
        // Skip shared networks, because their traffic would be counted several times.
        let is_shared = view.networks.iter().any(|network| is_exclusive(network))
            || read_link(of_process("ns/net")).ok().as_ref() == host_network;
        let table = if is_shared { String::new() } else { rswarm_metrics::host_file(of_process("net/dev")) };
        Container {
            seen_s: Some((self.environment.wall().0 / 1_000) as f64),
            started_s: Some(view.started_at.0 as f64 / 1e3),
            usage: Usage::read(&folders),
            traffic: container_traffic(&table),
            ..Container::new(&id, &view.name, &view.image, &view.labels)
        }
    }
}

/// Writes the counters of the fast path.
fn write_frames(text: &mut Text, counts: &[FrameCount]) {
    for (is_fast, name, label, help) in [
        (true, "rswarm_fast_path_frames_total", "direction", "Number of frames that eBPF programs have carried"),
        (
            false,
            "rswarm_slow_path_frames_total",
            "reason",
            "Number of frames that eBPF programs have left to the bridge",
        ),
    ] {
        let mut metric = text.counter(name, help);
        for count in counts.iter().filter(|count| count.is_fast == is_fast) {
            metric.add(&Labels::new(&[(label, &count.name)]), count.frames as f64);
        }
    }
}
