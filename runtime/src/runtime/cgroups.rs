//! Locates the cgroups of containers, for metrics that [`Runtime::usage`] does not contain, and says what they support.

use std::sync::OnceLock;

use super::Runtime;

impl Runtime {
    /// Returns whether the kernel ignores the memory reservations of containers.
    pub fn ignores_memory_reservation(&self) -> bool {
        static IGNORES: OnceLock<bool> = OnceLock::new();
        let probe = || format!("/rswarm-probe-{}", std::process::id());
        *IGNORES.get_or_init(|| self.inner.hierarchies.ignores_memory_reservation(&probe()))
    }

    /// Returns the folders of a container's cgroup: those of version 1, each with its controllers such as
    /// `cpu,cpuacct`, and that of version 2.
    pub fn cgroup_folders(&self, id: &str) -> rswarm_metrics::Folders {
        self.inner.hierarchies.counters(&self.inner.cgroup(id))
    }
}
