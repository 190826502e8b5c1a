//! Containers on a node: the plan of a container, the shim that creates it, and the interface for the worker.
//!
//! ```text
//! ServiceSpec + ImageConfig ──spec──▶ ContainerPlan ──Runtime::start──▶ shim ──▶ container
//!                                                                        └──execve──▶ reaper (7 KB) ──▶ logs, exit
//! ```
//!
//! The daemon never starts a container itself, and can stop at any time: [`Runtime::open`] finds all containers again.

pub mod disks;
mod enter;
mod plan;
pub mod spec;
pub mod volume;

mod logs;
mod runtime;
mod shim;

mod apparmor;
mod callers;
mod capability;
mod cdi;
mod cgroup;
mod device;
mod host_path;
mod oci;
mod proc;
mod seccomp;
mod state;
mod sys;
mod tied;
mod upgrade;
mod used_disks;
mod user;
mod user_map;
mod user_namespace;
mod watchdog;

pub use apparmor::apparmor_warning;
pub use callers::Callers;
pub use capability::DefaultCapabilities;
pub use cdi::{DeviceError, DeviceSpecs, Devices};
pub use cgroup::{DeviceUsage, InterfaceUsage, NS_PER_TICK, Packets, Usage};
pub use enter::{AttachOrder, EnterOrder, ExecOrder, Inward, Outward, WindowSize, WriteOrder};
pub use host_path::{HostPath, HostPaths};
pub use logs::{KeptLog, LogOwner};
pub use logs::{LogLine, LogNews, LogQuery, LogSource};
pub use plan::{
    CPU_PERIOD_US, ContainerPlan, LogForward, LogPlan, MountSource, NetNs, PlannedDevice, PlannedHook, PlannedHost,
    PlannedMount, PlannedResources, PlannedUlimit,
};
pub use rswarm_image::{Blocking, blocking, blocking_in};
pub use runtime::{
    ContainerState, Entered, ExecError, ExecOutcome, Exit, ExitEvent, Filling, Frozen, Identity, InwardHalf, Journal,
    LayerSlot, OpenError, OperateError, Outcome, OutwardHalf, ReplacedFolder, Runtime, RuntimeConfig, Shelf,
    StartError, StartErrorKind, Started, States,
};
pub use shim::shim_main;
pub use spec::{Defaults, NodePaths, OpenFiles, PlanError, Sandbox, all_mounts, container_plan, stop_signal};
pub use state::Backend;
#[cfg(target_env = "gnu")]
pub use sys::use_built_in_lookups;
pub use sys::{limit_arenas, release_free_memory};
pub use tied::tied_main;
pub use user::{User, UserError, resolve as resolve_user};
pub use user_map::{IdRange, Unmapped, UserMap};
pub use user_namespace::RemapError;
pub use watchdog::uptime;

// For the fuzz targets.
#[doc(hidden)]
pub use logs::read_log;
