//! Specs: the settings that users request. Only autoscaling changes a spec by itself: its number of replicas.

pub mod autoscale;
pub mod canary;
pub mod cluster;
mod compose;
pub mod container;
pub mod data;
mod databases;
pub mod file;
pub mod firewall;
mod hook;
pub mod network;
pub mod node;
mod one_off;
pub mod port_access;
pub mod service;

pub use autoscale::{Autoscale, ScheduledMin};
pub use canary::{Canary, CanaryTasks};
pub use cluster::ClusterSpec;
pub use compose::{
    ARCHIVE_ROOT, COMPOSE_LABEL, COMPOSE_VERSION, CONTAINER_LABEL, ComposeService, DOCKER_SOCKETS, EXPOSED_MAX,
    HOOK_LABEL, PRE_START, add_compose_labels, built_image_names, compose_labels, file_volume, folder_labels,
    folder_volume, hook_key, is_project_volume, owner_of_hook, path_name, short_hash, unnamed_volume_owner,
};
pub use container::{
    ANONYMOUS_LABEL, BindOptions, ContainerSpec, Healthcheck, HostAddress, HostEntry, Mount, MountKind, Privileges,
    TmpfsOptions, Ulimit, VolumeOptions, no_entrypoint,
};
pub use data::{
    FOREVER, SLOT, format_wait, is_instance_of, is_shared_file_system, is_system_path, parse_wait, system_paths,
    system_tree,
};
pub use file::{AsEnv, FileRef, OnUpdate, Original};
pub use hook::{HOOK_TIMEOUT, HookPoint, LifecycleHook};
pub use network::{
    ENCRYPTED_OPTION, ICC_OPTION, Ipam, MASQUERADE_OPTION, MODE_OPTION, MTU_OPTION, MacvlanMode, MacvlanParent,
    NetworkDriver, NetworkSpec, PARENT_OPTION, SubnetSpec,
};
pub use node::{Availability, Control, NodeSpec, Role};
pub use one_off::OneOff;
pub use port_access::{Clients, PortAccess, PortRule, TrafficSpec};
pub use service::{
    Balance, Dependency, DependencyCondition, EndpointMode, EndpointSpec, FailureAction, LogDriver, NetworkAttachment,
    Overlap, Placement, Platform, PortConfig, PortRange, Protocol, PublishMode, Resources, RestartCondition,
    RestartPolicy, Schedule, ServiceMode, ServiceSpec, SpreadPreference, TaskSpec, UpdateConfig, UpdateOrder,
    covers_address, share_address,
};

/// Label with the name of the stack that an object belongs to, as in Docker.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// Service label that contains the image as written in the stack's file.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";

/// Label of a service whose image `stack deploy` has built.
pub const BUILT_LABEL: &str = "rswarm.stack.built";
