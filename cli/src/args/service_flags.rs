//! Flags that `service create` and `service update` share. Each one sets a field if it is given.

use std::time::Duration;

use clap::Args;
use rswarm_types::parse::parse_duration;

use super::container_flags::{CapFlags, HealthFlags, LogFlags};

/// Flags for fields with a single value.
#[derive(Args, Clone, Debug, Default)]
pub struct SpecFlags {
    #[command(flatten)]
    pub caps: CapFlags,
    #[command(flatten)]
    pub access: super::host_flags::AccessFlags,
    /// Session affinity: none, or client-ip to send all connections of a client address to the same task
    #[arg(long, value_name = "AFFINITY")]
    pub endpoint_affinity: Option<String>,
    /// Endpoint mode: vip (one address for the service) or dnsrr (the addresses of the tasks)
    #[arg(long, value_name = "MODE")]
    pub endpoint_mode: Option<String>,
    /// Preferred tasks for new connections: local (on the receiving node), site (at its site) or any [default: site]
    #[arg(long, value_name = "PREFERENCE")]
    pub endpoint_prefer: Option<String>,
    /// Open the published ports only at these sites; '*' = all
    #[arg(long, value_name = "SITE", value_delimiter = ',')]
    pub port_site: Vec<String>,
    /// Overwrite the default entrypoint of the image; '' = no entrypoint
    #[arg(long, value_name = "COMMAND")]
    pub entrypoint: Option<String>,
    /// GPUs for each task: a number of exclusive ones, all, or device=NAME; '' = none
    #[arg(long, value_name = "GPUS")]
    pub gpus: Option<String>,
    /// Command that checks the container's health; exit code 0 means healthy
    #[arg(long, value_name = "COMMAND")]
    pub health_cmd: Option<String>,
    #[command(flatten)]
    pub health: HealthFlags,
    /// Container hostname
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Run an init process in each container that forwards signals and reaps processes
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub init: Option<bool>,
    /// Container isolation technology; only "default" is available on Linux
    #[arg(long, value_name = "ISOLATION")]
    pub isolation: Option<String>,
    /// Limit CPUs, e.g. 0.5
    #[arg(long, value_name = "CPUS")]
    pub limit_cpu: Option<String>,
    /// Limit memory, e.g. 512m
    #[arg(long, value_name = "SIZE")]
    pub limit_memory: Option<String>,
    /// Limit the number of processes and threads; 0 = no limit
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub limit_pids: Option<i64>,
    #[command(flatten)]
    pub log: LogFlags,
    /// Number of job tasks to run concurrently; 0 = all [default: all]
    #[arg(long, value_name = "N")]
    pub max_concurrent: Option<u64>,
    /// Maximum swap that a task may use in addition to its memory; -1 = no limit [default: the same as --limit-memory]
    #[arg(long, value_name = "SIZE", allow_negative_numbers = true)]
    pub memory_swap: Option<String>,
    /// How readily the kernel swaps out a task's memory, 0 to 100; -1 = the host's setting [default: -1]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub memory_swappiness: Option<String>,
    /// Prevent programs in the containers from gaining privileges, e.g. with setuid files
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub no_new_privileges: Option<bool>,
    /// Do not query the registry to resolve the image digest
    #[arg(long)]
    pub no_resolve_image: bool,
    /// Tune the kernel's OOM preferences, -1000 to 1000
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub oom_score_adj: Option<i32>,
    /// Mount the containers' root file system as read-only
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub read_only: Option<bool>,
    /// Number of tasks, or for a job, number of tasks that must complete
    #[arg(long, value_name = "N")]
    pub replicas: Option<u64>,
    /// Scale automatically, e.g. min=2,max=10,cpu=70; other keys: requests, active, at, time-zone, idle; none = off
    #[arg(long, value_name = "SETTINGS")]
    pub autoscale: Option<String>,
    /// Maximum number of tasks per node; 0 = no limit
    #[arg(long, value_name = "N")]
    pub replicas_max_per_node: Option<u64>,
    /// Reserve CPUs
    #[arg(long, value_name = "CPUS")]
    pub reserve_cpu: Option<String>,
    /// Reserve memory
    #[arg(long, value_name = "SIZE")]
    pub reserve_memory: Option<String>,
    /// Restart when condition is met: none, on-failure or any [default: any]
    #[arg(long, value_name = "CONDITION")]
    pub restart_condition: Option<String>,
    /// Delay between restart attempts [default: 5s]
    #[arg(long, value_name = "DURATION")]
    pub restart_delay: Option<String>,
    /// Maximum number of restarts per slot; 0 = no limit
    #[arg(long, value_name = "N")]
    pub restart_max_attempts: Option<u64>,
    /// Window used to evaluate the restart policy
    #[arg(long, value_name = "DURATION")]
    pub restart_window: Option<String>,
    /// Give each replica its own name, hostname and volumes (db-1, db-2, …), and start and stop them one after another
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub stateful: Option<bool>,
    /// Start the replicas of a stateful service together instead of one after another
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub parallel_start: Option<bool>,
    /// Order in which services keep their memory and get scarce room: high, normal or low
    #[arg(long, value_name = "PRIORITY")]
    pub priority: Option<String>,
    /// Schedule of a job in crontab format, e.g. '30 3 * * *' or @daily; '' = run once
    #[arg(long, value_name = "TIMES")]
    pub schedule: Option<String>,
    /// What to do if a run is due while the previous one is still running: wait or replace [default: wait]
    #[arg(long, value_name = "ACTION")]
    pub schedule_overlap: Option<String>,
    /// Time zone of --schedule, e.g. Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,
    #[command(flatten)]
    pub update: UpdateFlags,
    #[command(flatten)]
    pub rollback: RollbackFlags,
    /// Time to wait before force killing a container [default: 10s]
    #[arg(long, value_name = "DURATION")]
    pub stop_grace_period: Option<String>,
    /// Signal to stop the container [default: that of the image, or SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    pub stop_signal: Option<String>,
    /// Allocate a terminal
    #[arg(long, short, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub tty: Option<bool>,
    /// User that runs the containers' process
    #[arg(long, short, value_name = "NAME|UID[:GROUP|GID]")]
    pub user: Option<String>,
    /// User namespace; host keeps the host's users on nodes with userns-remap, and "" undoes that
    #[arg(long, value_name = "host")]
    pub userns: Option<String>,
    /// How long a slot waits for the node with its volumes before it starts elsewhere, e.g. 10m or forever [default:
    /// 15s for a node that is down, forever for one that is paused, full or shut down]
    #[arg(long, value_name = "DURATION|forever")]
    pub volume_wait: Option<String>,
    /// Send registry authentication details to the nodes
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Working directory inside the container
    #[arg(long, short, value_name = "PATH")]
    pub workdir: Option<String>,
    #[command(flatten)]
    pub wait: WaitFlags,
}

/// Flags for updates.
#[derive(Args, Clone, Debug, Default)]
pub struct UpdateFlags {
    /// Maximum number of tasks updated simultaneously; 0 = all at once [default: 1]
    #[arg(long, value_name = "N")]
    pub update_parallelism: Option<u64>,
    /// Delay between updates [default: 0s]
    #[arg(long, value_name = "DURATION")]
    pub update_delay: Option<String>,
    /// Action on update failure: pause, continue or rollback [default: pause]
    #[arg(long, value_name = "ACTION")]
    pub update_failure_action: Option<String>,
    /// Failure rate to tolerate during an update, 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO")]
    pub update_max_failure_ratio: Option<String>,
    /// Duration after each task update to monitor for failure [default: 5s]
    #[arg(long, value_name = "DURATION")]
    pub update_monitor: Option<String>,
    /// Update order: start-first or stop-first [default: stop-first]
    #[arg(long, value_name = "ORDER")]
    pub update_order: Option<String>,
    /// Maximum time for a new task to reach the state running; 0s = no limit [default: 0s]
    #[arg(long, value_name = "DURATION")]
    pub update_progress_deadline: Option<String>,
    /// Try updates on further tasks first, e.g. tasks=1,traffic=10%,for=5m,max-errors=1% [default: none]
    #[arg(long, value_name = "SETTINGS")]
    pub update_canary: Option<String>,
    /// Follow the image's tag on a cron schedule, e.g. "0 4 * * *" [default: none]
    #[arg(long, value_name = "SCHEDULE")]
    pub auto_update: Option<String>,
    /// Action for a newer image: update or notify [default: update]
    #[arg(long, value_name = "MODE")]
    pub auto_update_mode: Option<String>,
    /// Time zone of --auto-update [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub auto_update_time_zone: Option<String>,
}

/// Flags for rollbacks.
#[derive(Args, Clone, Debug, Default)]
pub struct RollbackFlags {
    /// Maximum number of tasks rolled back simultaneously; 0 = all at once [default: 1]
    #[arg(long, value_name = "N")]
    pub rollback_parallelism: Option<u64>,
    /// Delay between task rollbacks [default: 0s]
    #[arg(long, value_name = "DURATION")]
    pub rollback_delay: Option<String>,
    /// Action on rollback failure: pause or continue [default: pause]
    #[arg(long, value_name = "ACTION")]
    pub rollback_failure_action: Option<String>,
    /// Failure rate to tolerate during a rollback, 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO")]
    pub rollback_max_failure_ratio: Option<String>,
    /// Duration after each task rollback to monitor for failure [default: 5s]
    #[arg(long, value_name = "DURATION")]
    pub rollback_monitor: Option<String>,
    /// Rollback order: start-first or stop-first [default: stop-first]
    #[arg(long, value_name = "ORDER")]
    pub rollback_order: Option<String>,
    /// Maximum time for a new task to reach the state running; 0s = no limit [default: 0s]
    #[arg(long, value_name = "DURATION")]
    pub rollback_progress_deadline: Option<String>,
}

/// Flags that control waiting for the tasks.
#[derive(Args, Clone, Debug, Default)]
pub struct WaitFlags {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(long, short)]
    pub detach: bool,
    /// Suppress progress output
    #[arg(long, short)]
    pub quiet: bool,
    /// Maximum time to wait for the tasks, e.g. 90s or 5m [default: until they run or cannot run]
    #[arg(long, value_name = "DURATION", value_parser = seconds_or_duration)]
    pub timeout: Option<Duration>,
    #[arg(skip)]
    pub until: crate::wait::Until,
    /// The flag for `timeout` has Compose's name.
    #[arg(skip)]
    pub has_composes_limit: bool,
    /// Set if the command waits for the deploy of a stack.
    #[arg(skip)]
    pub deploy: Option<crate::wait::Deployed>,
}

/// Parses a duration such as `90s`, or a plain number of seconds as in other Docker commands.
pub fn seconds_or_duration(text: &str) -> Result<Duration, String> {
    let duration = text.parse().map(Duration::from_secs).or_else(|_| parse_duration(text));
    duration.map_err(|error| format!("{}\n       allowed: seconds, or {}", error.problem, error.allowed))
}
