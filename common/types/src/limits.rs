//! All limits of the cluster, each with its unit and its reason.

/// TCP port for Raft and the control API.
pub const CONTROL_PORT: u16 = 2377;
/// TCP and UDP port for gossip.
pub const GOSSIP_PORT: u16 = 7946;
/// First byte of a datagram that announces the managers. It arrives at [`GOSSIP_PORT`], where gossip messages start
/// with their version instead.
pub const NOTICE_MARK: u8 = 0xa5;
/// Maximum size of a datagram that announces the managers, in bytes.
pub const NOTICE_BYTES_MAX: usize = 1_024;
pub const NOTICES_MAX: usize = 4;
/// Maximum number of gossip keys in use: the previous key, the primary key and the next one.
pub const GOSSIP_KEYS_MAX: usize = 3;
/// How long a gossip key stays the primary key, in milliseconds (SwarmKit's period).
pub const GOSSIP_KEY_PERIOD_MS: u64 = 12 * 3_600 * 1_000;
/// Time between the distribution of a new gossip key and its first use, in milliseconds.
///
/// Nodes need this time to receive the key. A node that is away for longer gets the keys with its next session.
pub const GOSSIP_KEY_STEP_MS: u64 = 60_000;
const _: () = assert!(GOSSIP_KEY_STEP_MS < GOSSIP_KEY_PERIOD_MS);
/// Default UDP port for VXLAN.
pub const DATA_PATH_PORT: u16 = 4789;
/// Default UDP port for encrypted networks.
pub const ENCRYPTED_PORT: u16 = 51820;
/// Ports that services cannot publish, because the cluster uses them itself.
pub const RESERVED_PORTS: [u16; 3] = [CONTROL_PORT, GOSSIP_PORT, DATA_PATH_PORT];
/// Minimum silence before a node outside the leader's site counts as down, in milliseconds. Short outages are normal there.
pub const OTHER_SITE_TIMEOUT_MS: u64 = 15_000;
/// Range from which managers choose published ports of services, lowest free port first (Swarm's range).
pub const DYNAMIC_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;
/// Range from which a node chooses published ports of its standalone containers and of tasks in host mode.
///
/// The two ranges do not overlap, so a node never takes a port that the managers may choose for the whole cluster.
pub const HOST_PORTS: std::ops::RangeInclusive<u16> = 32_768..=60_999;

/// Time between two heartbeats of a worker, in milliseconds.
pub const HEARTBEAT_PERIOD_MS: u64 = 500;
/// Number of nodes for each [`HEARTBEAT_PERIOD_MS`] of the shortest heartbeat period. Together, the managers then get at
/// most 1,000 heartbeats per second.
pub const NODES_PER_HEARTBEAT_PERIOD: usize = 500;
/// Largest size factor for managers and for owners of leases. Such a node finds another manager before a lease ends.
pub const FAVOURED_SIZE_FACTOR_MAX: u32 = 3;
/// How long a node may be silent before its tasks are replaced, in milliseconds, if gossip has no information about it.
///
/// Allows for six missed heartbeats, because a busy host may send them late.
pub const HEARTBEAT_TIMEOUT_MS: u64 = 3_000;
const _: () = assert!(6 * HEARTBEAT_PERIOD_MS <= HEARTBEAT_TIMEOUT_MS);
/// Maximum heartbeat period that users can set, in milliseconds. The minimum is the default.
pub const HEARTBEAT_PERIOD_MAX_MS: u64 = 3_600 * 1_000;
/// How long a worker waits for the answer to a heartbeat before it switches to another manager, in milliseconds.
pub const HEARTBEAT_ANSWER_MS: u64 = 1_000;
const _: () = assert!(HEARTBEAT_PERIOD_MS + HEARTBEAT_ANSWER_MS < HEARTBEAT_TIMEOUT_MS);
/// How long a manager may be without contact to a leader before it closes its sessions, in milliseconds.
pub const MANAGER_STALE_MS: u64 = 1_500;
const _: () = assert!(MANAGER_STALE_MS < HEARTBEAT_TIMEOUT_MS);
/// How long a node may be silent before its tasks are replaced, in milliseconds, if gossip reports it as dead.
pub const GOSSIP_DEAD_TIMEOUT_MS: u64 = 3 * HEARTBEAT_PERIOD_MS;
const _: () = assert!(GOSSIP_DEAD_TIMEOUT_MS < HEARTBEAT_TIMEOUT_MS);
/// How long a node may be silent before its tasks are replaced, in milliseconds, if gossip reports it as alive.
///
/// In this case, the network blocks the node's session, or the daemon has stopped while its containers keep running.
pub const GOSSIP_ALIVE_TIMEOUT_MS: u64 = 10_000;
const _: () = assert!(HEARTBEAT_TIMEOUT_MS < GOSSIP_ALIVE_TIMEOUT_MS);
/// How long a node is not marked as down after its daemon announced a restart, in milliseconds.
pub const RESTART_GRACE_MS: u64 = 30_000;
/// How long a node must be down before its tasks become Orphaned, in milliseconds (Swarm: 24 h).
pub const ORPHAN_AFTER_MS: u64 = 24 * 3_600 * 1_000;
/// Maximum time that a stopping task waits until no node sends new connections to it, in milliseconds.
///
/// The limit is for busy nodes. Silent nodes do not delay the stop.
pub const DRAIN_WAIT_MS: u64 = 10_000;
const _: () = assert!(HEARTBEAT_TIMEOUT_MS < DRAIN_WAIT_MS);
/// How often an idle leader with a pending timer commits the cluster time, in milliseconds.
pub const TICK_PERIOD_MS: u64 = 10_000;

/// Maximum number of changes in one Raft entry (SwarmKit's limit).
pub const BATCH_CHANGES_MAX: usize = 200;
/// Maximum size of one Raft entry, in bytes (SwarmKit's limit).
pub const BATCH_BYTES_MAX: usize = 1_536 * 1_024;

/// Returns the maximum number of services, networks, secrets and configs in a deploy, and its maximum size in bytes.
#[must_use]
pub const fn deploy_limits(level: u32) -> (usize, usize) {
    if level >= crate::level::SAFE_DEFAULTS_LEVEL { (2_500, 15 << 20) } else { (BATCH_CHANGES_MAX, BATCH_BYTES_MAX) }
}

/// Number of images that a node lists in its description, in addition to those that services need. Each one takes about
/// 200 bytes in the replicated state. Managers ask a node with a full list about its other images.
pub const HELD_IMAGES_MAX: usize = 100;
/// Size of one snapshot chunk, in bytes. tonic rejects messages above 4 MiB.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1_024 * 1_024;
/// Number of log entries between two snapshots (Swarm's default).
pub const SNAPSHOT_INTERVAL: u64 = 10_000;
/// Number of log entries kept after a snapshot for slow followers (Swarm's default).
pub const LOG_KEPT_ENTRIES: u64 = 500;

/// Minimum number of finished requests to remember. Older ones are forgotten only after [`REQUESTS_KEPT_MS`].
pub const REQUESTS_KEPT_MIN: usize = 10_000;
/// Minimum time to remember a finished request, in milliseconds of cluster time.
pub const REQUESTS_KEPT_MS: u64 = 30_000;
/// How long a client retries a request before it reports "outcome unknown", in milliseconds.
pub const CLIENT_RETRY_MS: u64 = 20_000;
const _: () = assert!(CLIENT_RETRY_MS < REQUESTS_KEPT_MS);

/// Maximum number of users and groups, including those of an OIDC provider. One reply lists them all.
pub const SUBJECTS_MAX: usize = 1_000;
/// Maximum number of tokens, without sessions.
pub const TOKENS_MAX: usize = 1_000;
/// Maximum number of sessions of all users.
pub const SIGN_INS_MAX: usize = 5_000;
/// Maximum number of sessions of one user. Another sign-in ends the oldest one.
pub const SIGN_INS_PER_USER_MAX: usize = 32;
/// Maximum number of groups in a session. Of a longer list, the session keeps only the groups that have grants.
pub const SIGN_IN_GROUPS_MAX: usize = 200;
/// Maximum number of grants of one user, group or token. Each call looks through them.
pub const GRANTS_MAX: usize = 100;
/// Maximum number of allowances of one stack. Each deploy looks through them.
pub const ALLOWED_MAX: usize = 200;
/// Maximum number of entries in `allow_from` and in `egress`. A packet may pass a rule for each of them.
pub const FIREWALL_ENTRIES_MAX: usize = 200;
/// Maximum number of keys for SOPS of one stack or pattern. A rotation needs two.
pub const STACK_KEYS_MAX: usize = 16;
/// Maximum size of the name of an OIDC user or group, in bytes (OpenID Connect Core 1.0, section 2).
pub const OIDC_NAME_BYTES_MAX: usize = 255;

/// Maximum number of entries in the audit log. Every manager keeps them in memory.
pub const AUDIT_ENTRIES_MAX: usize = 20_000;
/// Maximum size of the audit log, in bytes. Every snapshot and backup contains it.
pub const AUDIT_BYTES_MAX: usize = 8 << 20;
/// Maximum size of one entry of the audit log, in bytes. Further changed fields are only counted.
pub const AUDIT_ENTRY_BYTES_MAX: usize = 16 << 10;
/// Maximum size of a name or value in the audit log, in bytes. It fits an image's name with its digest.
pub const AUDIT_TEXT_BYTES_MAX: usize = 400;
/// Maximum size of a refusal in the audit log, in bytes.
pub const AUDIT_REFUSAL_BYTES_MAX: usize = 2_000;
const _: () = assert!(8 * AUDIT_TEXT_BYTES_MAX + AUDIT_REFUSAL_BYTES_MAX < AUDIT_ENTRY_BYTES_MAX / 2);
/// Time in which repeats of an action that changes nothing count towards one entry of the audit log, in milliseconds.
pub const AUDIT_REPEAT_MS: u64 = 60_000;

/// Maximum number of earlier specs kept per service for `rollback`.
pub const REVISIONS_KEPT: usize = 10;
/// Number of deploys and rollbacks in the history of a stack.
pub const DEPLOYS_KEPT: usize = 10;
/// Maximum size of the services in one entry of a stack's history, in bytes. Each entry is one snapshot record.
pub const DEPLOY_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a stack's history, in bytes. Every snapshot and backup contains it.
pub const STACK_HISTORY_BYTES_MAX: usize = 3 * DEPLOY_BYTES_MAX;

/// Time without progress after which a watched deploy has failed, in milliseconds. It allows for large images.
pub const DEPLOY_DEADLINE_MS: u64 = 600_000;
/// Number of finished tasks kept per slot (Swarm's default).
pub const TASK_HISTORY_LIMIT: i64 = 5;
/// Number of failures of one service on one node within [`FAULT_WINDOW_MS`] after which the scheduler uses that node
/// only as a last resort.
pub const FAULT_THRESHOLD: usize = 5;
/// Period in which failures count towards [`FAULT_THRESHOLD`], in milliseconds.
pub const FAULT_WINDOW_MS: u64 = 5 * 60 * 1_000;
/// Maximum time that a replacement waits for the old task to stop, in milliseconds (Swarm: 1 min).
pub const OLD_TASK_WAIT_MS: u64 = 60_000;
/// Maximum time that a drain waits for one replacement to run, in milliseconds, unless the service has a progress
/// deadline. Long enough to pull a large image.
pub const MOVE_WAIT_MS: u64 = 5 * 60 * 1_000;
/// Time without progress after which an update counts as stalled, in milliseconds. Most tasks start much faster.
pub const UPDATE_STALL_MS: u64 = 30_000;
/// Maximum number of canaries, except with `tasks=all`. A larger number is probably a mistake.
pub const CANARY_TASKS_MAX: u32 = 1_000;
/// Range of the time for which canaries are tried, in milliseconds. The leader judges them once a second.
pub const CANARY_DURATION_MIN_MS: u64 = 1_000;
pub const CANARY_DURATION_MAX_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// Default for how far the canaries' share of errors may exceed that of the old tasks, in millionths.
pub const CANARY_MAX_ERRORS_MILLIONTHS: u32 = 10_000;
/// Number of requests below which the canaries' share of errors proves nothing: one error is more than 5 % of them.
pub const CANARY_REQUESTS_MIN: u64 = 20;
/// Maximum length of the name and of the value of the header or cookie that selects canaries, in bytes.
pub const CANARY_MATCH_LENGTH_MAX: usize = 128;
/// Delay between restarts, in milliseconds (Swarm's default).
pub const RESTART_DELAY_MS: u64 = 5_000;
/// A service with at least this restart delay counts as periodic, in milliseconds. Swarm has no schedules, so people run
/// recurring jobs this way.
pub const PERIODIC_DELAY_MS: u64 = 5 * 60 * 1_000;
const _: () = assert!(RESTART_DELAY_MS < PERIODIC_DELAY_MS);
/// Time between the stop signal and SIGKILL, in milliseconds (Swarm's default).
pub const STOP_GRACE_MS: u64 = 10_000;
/// How long an update monitors each new task for failure, in milliseconds (Swarm's default).
pub const UPDATE_MONITOR_MS: u64 = 5_000;

/// Validity period of node certificates, in milliseconds (Swarm's default, 2160 h).
pub const CERT_EXPIRY_MS: u64 = 2_160 * 3_600 * 1_000;
/// Minimum validity period of node certificates, in milliseconds (Swarm's minimum).
pub const CERT_EXPIRY_MIN_MS: u64 = 3_600 * 1_000;

/// Lowest VNI of a user's overlay network (Swarm's range).
pub const VNI_MIN: u32 = 4_096;
/// Highest VNI.
pub const VNI_MAX: u32 = (1 << 24) - 1;
/// Highest node number. Each node uses its number as a conntrack zone, which has 16 bits; 0 means no zone.
pub const NODE_NUMBER_MAX: u16 = u16::MAX;
/// How long the number of a removed node stays unused, in milliseconds.
pub const NODE_NUMBER_REST_MS: u64 = 3_600 * 1_000;
/// Prefix length of IPv6 subnets that are allocated from an address pool.
pub const SUBNET_BITS_IPV6: u8 = 64;
/// MTU of overlay networks on an underlay with an MTU of 1500 bytes. VXLAN over IPv4 adds 50 bytes.
///
/// Nodes use a lower value if the path between them has a smaller MTU.
pub const OVERLAY_MTU: u32 = 1_450;
/// Default MTU of bridge and macvlan networks, in bytes. They need no room for a tunnel header.
pub const LOCAL_MTU: u32 = 1_500;
/// Minimum MTU of a network: the packet size that every IPv4 host must accept (RFC 791).
pub const OVERLAY_MTU_MIN: u32 = 576;
/// Minimum MTU of a network with IPv6 (RFC 8200).
pub const OVERLAY_MTU_MIN_IPV6: u32 = 1_280;
/// Maximum MTU of a network: the largest IPv4 packet minus 50 bytes for VXLAN.
pub const OVERLAY_MTU_MAX: u32 = 65_485;
const _: () = assert!(OVERLAY_MTU_MIN <= OVERLAY_MTU && OVERLAY_MTU <= OVERLAY_MTU_MAX);
const _: () = assert!(OVERLAY_MTU_MIN_IPV6 <= OVERLAY_MTU);
/// TTL of DNS answers, in seconds.
pub const DNS_TTL_SECONDS: u32 = 5;

/// Maximum length of a service, network or stack name, in characters (a DNS label).
pub const NAME_LENGTH_MAX: usize = 63;
/// Maximum length of a host name in the Linux kernel, in characters.
pub const HOSTNAME_LENGTH_MAX: usize = 63;
/// Maximum length of a node's host name, in characters (the kernel's limit for hosts).
pub const NODE_HOSTNAME_MAX: usize = 64;
/// Maximum length of a standalone container's name, in characters.
pub const CONTAINER_NAME_LENGTH_MAX: usize = 128;
/// Maximum length of a volume name, in characters. File names may have 255; the rest is for the suffix of a folder that
/// is still being created.
pub const VOLUME_NAME_LENGTH_MAX: usize = 240;
/// Maximum length of a secret's or config's name, in characters (Docker's limit).
pub const PAYLOAD_NAME_LENGTH_MAX: usize = 64;
/// Maximum size of a secret, in bytes (Docker's limit: less than 500 KiB).
pub const SECRET_BYTES_MAX: usize = 500 * 1_024 - 1;
/// Maximum size of a variable from a secret, in bytes. Linux allows 128 KiB, including the name.
pub const SECRET_VARIABLE_BYTES_MAX: usize = 127 * 1_024;
/// Maximum size of a config, in bytes (Docker's limit: less than 1000 KiB).
pub const CONFIG_BYTES_MAX: usize = 1_000 * 1_024 - 1;
const _: () = assert!(CONFIG_BYTES_MAX < BATCH_BYTES_MAX);
/// Maximum size of a project's file or folder that travels with its stack, before compression. Each task has a copy in
/// memory. After compression, it must fit into a secret.
pub const PROJECT_PATH_BYTES_MAX: u64 = 16 << 20;
/// Maximum size of all such paths of a stack after compression, because a deploy is one log entry.
pub const PROJECT_BYTES_MAX: usize = 1 << 20;
const _: () = assert!(PROJECT_BYTES_MAX < BATCH_BYTES_MAX);
/// Maximum size of a seccomp profile, which is part of a spec. Docker's default profile has about 10 KiB.
pub const SECCOMP_BYTES_MAX: usize = 64 << 10;
/// Maximum number of versions of one secret or config. Old versions are kept while services use them, and all versions
/// are in one snapshot record.
pub const PAYLOAD_VERSIONS_MAX: usize = 10;
/// Like [`PAYLOAD_VERSIONS_MAX`], together with the versions that only the history of a stack names. A snapshot record
/// holds 16 MiB.
pub const PAYLOAD_VERSIONS_KEPT: usize = 15;
const _: () = assert!(DEPLOYS_KEPT < PAYLOAD_VERSIONS_KEPT && PAYLOAD_VERSIONS_KEPT * CONFIG_BYTES_MAX < (15 << 20));
/// Maximum number of routes that a node reports. Routers with more of them still work, but new networks may overlap
/// with their smallest subnets.
pub const HOST_ROUTES_MAX: usize = 256;
/// Maximum number of networks per standalone container.
pub const CONTAINER_NETWORKS_MAX: usize = 32;
/// Maximum number of aliases per container and network.
pub const ALIASES_MAX: usize = 32;
/// Maximum number of domains per service.
pub const DOMAINS_MAX: usize = 1_000;
/// Maximum size of one label with domains, of a rule of the edge, and of a rule in Traefik's labels, in bytes.
pub const DOMAIN_TEXT_BYTES_MAX: usize = 8 * 1_024;
/// Maximum number of named rules of the edge. All of them are in the cluster's record.
pub const EDGE_RULES_MAX: usize = 100;
const _: () = assert!(EDGE_RULES_MAX * DOMAIN_TEXT_BYTES_MAX + ACME_ROOTS_BYTES_MAX < BATCH_BYTES_MAX);
/// Maximum size of the root certificates of a private ACME authority, in bytes.
pub const ACME_ROOTS_BYTES_MAX: usize = 64 * 1_024;
/// Maximum work of a preview, counted in tasks that the reconcilers look at. It is enough to start 20,000 tasks, or to
/// replace about 500 tasks one at a time. Beyond it, a preview gives an estimate.
pub const PREVIEW_WORK_MAX: usize = 2_000_000;
/// Maximum number of full previews that a manager computes at the same time. Each one keeps a processor busy.
pub const PREVIEWS_MAX: usize = 2;
/// Maximum time that a preview waits for its turn, in milliseconds. It then runs with much less work.
pub const PREVIEW_WAIT_MS: u64 = 3_000;
/// Maximum length of each setting of the OIDC provider, and maximum number of scopes. They must fit into a URL.
pub const OIDC_SETTING_BYTES_MAX: usize = 512;
pub const OIDC_SCOPES_MAX: usize = 16;
/// How long a problem must last before an alert is sent, in milliseconds. The default lets a daemon or a task restart.
pub const ALERT_AFTER_MS: u64 = 60_000;
pub const ALERT_AFTER_MS_MIN: u64 = 1_000;
pub const ALERT_AFTER_MS_MAX: u64 = 3_600_000;
/// Maximum number of problems in the record of alerts. Each change writes the whole record to the log.
pub const ALERTS_MAX: usize = 200;
/// Maximum number of codes in `--notify-ignore`, and maximum size of each. Both are more than `doctor` needs.
pub const ALERT_CODES_IGNORED_MAX: usize = 100;
pub const ALERT_CODE_BYTES_MAX: usize = 64;
/// Maximum number of replicas per service.
pub const REPLICAS_MAX: u64 = 1_000_000;
/// Highest target for autoscaling by processor use, in percent: a task may use many times its reservation.
pub const AUTOSCALE_CPU_MAX_PERCENT: u64 = 10_000;
/// Highest target for autoscaling by requests, per task. No task handles more.
pub const AUTOSCALE_REQUESTS_MAX: u64 = 1_000_000;
/// Maximum number of scheduled minimums per service: one for each hour of a day.
pub const AUTOSCALE_SCHEDULES_MAX: usize = 24;
/// Shortest time without requests before a service sleeps, in milliseconds: one step of the nodes' samples.
pub const AUTOSCALE_IDLE_MIN_MS: u64 = crate::load::STEP_MS;
/// Longest time without requests before a service sleeps, in milliseconds: a week. A new leader starts from zero.
pub const AUTOSCALE_IDLE_MAX_MS: u64 = 7 * 24 * 3_600_000;
/// Number of automatic changes of its number of tasks that a service remembers, for `service ps --explain`.
pub const SCALINGS_KEPT: usize = 10;
/// Minimum memory limit, in bytes. Measurements show that containers do not start with less.
pub const MEMORY_LIMIT_MIN_BYTES: u64 = 6 * 1_024 * 1_024;
/// Minimum CPU limit (Swarm's): a quota of 1 ms in a period of 1 s.
pub const CPU_LIMIT_MIN_NANOS: u64 = 1_000_000;

/// Size at which the log file of a container is rotated, in bytes.
pub const LOG_FILE_BYTES: u64 = 10 * 1_024 * 1_024;
/// Number of log files kept per container, including the current one.
pub const LOG_FILES: u32 = 3;

/// Maximum number of groups of managed volumes. Each standby copy costs a log entry.
pub const VOLUME_GROUPS_MAX: usize = 1_000;
/// Maximum number of volume names with settings.
pub const VOLUME_POLICIES_MAX: usize = 4 * VOLUME_GROUPS_MAX;
/// Maximum number of standby copies per group.
pub const STANDBYS_MAX: u32 = 2;
/// Minimum time between two standby copies, in milliseconds. Each copy freezes the tasks.
pub const STANDBY_EVERY_MIN_MS: u64 = 10_000;
/// Default time between two standby copies, in milliseconds.
pub const STANDBY_EVERY_MS: u64 = 60_000;
/// Maximum number of copies that a node sends at the same time. The last pass of a move does not wait for its turn.
pub const TRANSFERS_MAX: usize = 2;
/// Size above which a backup reads an item where it is. A smaller copy is cheap, and always exact.
pub const LARGE_ITEM_BYTES: u64 = 1 << 30;
/// Number of files above which a backup reads an item where it is. The pause of a copy looks at each file.
pub const LARGE_ITEM_FILES: u64 = 20_000;
/// Size above which a host path needs a setting for its backups, if it has that size when a stack first writes it.
pub const LARGE_HOST_PATH_BYTES: u64 = 10 << 30;
/// Maximum number of host paths in a stack's backups. A path counts once for each node.
pub const SAVED_PATHS_MAX: usize = 200;
/// Maximum number of files in a project's writable folders that a deploy keeps up to date.
pub const TRACKED_FILES_MAX: usize = 10_000;
/// Share of each disk that copies, their spools and restores leave free, so that running tasks can still write.
pub const COPY_RESERVE_PERCENT: u64 = 5;
/// Default time for which a copy may freeze tasks, in milliseconds.
pub const MAX_PAUSE_MS: u64 = 5_000;
/// Maximum duration of a backup, and of each restic command, in milliseconds.
pub const BACKUP_RUN_MS: u64 = 48 * 3_600_000;
/// Time after its first backup in which a volume may still be an empty replacement. It includes the first daily backup.
pub const NEW_VOLUME_MS: u64 = 24 * 3_600_000;
/// Range of that time, in milliseconds. Freezing and thawing alone can take longer than a shorter limit.
pub const MAX_PAUSE_RANGE_MS: (u64, u64) = (100, 600_000);
/// Range of the timeout of a backup's hook, in milliseconds. A dump of a large database takes hours.
pub const HOOK_TIMEOUT_RANGE_MS: (u64, u64) = (1_000, 12 * 3_600_000);
/// Maximum time between two standby copies, and maximum loss of an automatic failover, in milliseconds.
pub const STANDBY_AGE_MAX_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum number of backups that one rule of the retention keeps.
pub const BACKUPS_KEPT_MAX: u32 = 10_000;
/// Maximum size of the paths, commands and constraints in the settings of a volume, in bytes. Nodes get the settings
/// with each change of a group.
pub const VOLUME_SETTINGS_BYTES_MAX: usize = 16 << 10;
/// Default timeout of a backup's hook, in milliseconds.
pub const HOOK_TIMEOUT_MS: u64 = 60_000;
/// Default age up to which automatic failover accepts a standby copy, in milliseconds.
pub const MAX_LOSS_MS: u64 = 300_000;
/// Time without progress after which a move with stopped tasks is cancelled, in milliseconds.
pub const LAST_PASS_SILENCE_MS: u64 = 30_000;
/// Time for which a move, a restore or a standby waits for a node that is unreachable, in milliseconds. It allows for a
/// reboot.
pub const TRANSFER_PATIENCE_MS: u64 = 600_000;
/// Time in a new era after which the newest mark is confirmed, in milliseconds. Nodes that the record does not name
/// report their marks until then.
pub const CONFIRM_AFTER_MS: u64 = 10_000;
/// Time after which a drain tries a failed move again, in milliseconds. Each attempt may stop the tasks.
pub const DRAIN_RETRY_MS: u64 = 60_000;
/// Time after which a drain reports that a node has not marked the volumes that it must hand over, in milliseconds.
pub const MARK_WAIT_MS: u64 = 30_000;
/// Time for which the source of a move keeps its copy, in milliseconds.
pub const FORMER_COPY_MS: u64 = 24 * 3_600_000;
/// Duration of an owner's lease, from the moment when the owner asked for it, in milliseconds.
pub const LEASE_MS: u64 = 15_000;
/// Time between two renewals of a lease, in milliseconds.
pub const LEASE_RENEWAL_MS: u64 = 3_000;
/// Time between `Revoke` and `Promote`, in milliseconds. It allows for clocks that run at different speeds.
pub const FENCING_MS: u64 = 20_000;
const _: () = assert!(4 * LEASE_RENEWAL_MS < LEASE_MS && 5 * LEASE_MS <= 4 * FENCING_MS);

/// The highest feature level that this build knows; see [`crate::level`].
pub const FEATURE_LEVEL: u32 = 8;

/// Time in milliseconds that other programs and disks may need to arrive after a boot. systemd waits 90 s for a disk, and
/// the program that uses the disk starts after that.
pub const BOOT_WAIT_MS: u64 = 300_000;

/// Longest grace period at a shutdown of the host, in milliseconds. systemd cuts the power after 30 minutes.
pub const SHUTDOWN_GRACE_MAX_MS: u64 = 25 * 60_000;

/// Time after the end of a one-off job with `--rm` in which its client can read the result, in milliseconds.
pub const ONE_OFF_KEPT_MS: u64 = 15_000;
/// Like [`ONE_OFF_KEPT_MS`], for a job with `--detach`, whose client only has to see that it has started.
pub const DETACHED_ONE_OFF_KEPT_MS: u64 = 5_000;

/// At a shutdown, a container waits for dependents whose grace period is at most this long, in milliseconds. Longer
/// waits could leave a database no time for its own stop.
pub const SHUTDOWN_ORDER_GRACE_MAX_MS: u64 = 60_000;
