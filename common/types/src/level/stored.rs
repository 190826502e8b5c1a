//! The feature levels up to the floor. They are part of the stored format: a log must replay under the rules of its level.
//!
//! Only `manager/store` and the rules that it calls use these constants; `cargo xtask tidy` checks that.

/// Level from which the cluster has an edge, and labels with domains have a meaning.
pub const EDGE_LEVEL: u32 = 3;
/// Level from which the cluster has users, tokens, roles and the audit log.
pub const ACCESS_LEVEL: u32 = 4;
/// Level from which the cluster sends alerts.
pub const ALERTS_LEVEL: u32 = 4;
/// Level from which a deploy keeps a secret or config that was updated by hand, unless the stack's file has changed.
pub const KEPT_PAYLOADS_LEVEL: u32 = 4;
/// Level from which nodes report when their images got their names, and keep copies of the images of services.
pub const IMAGE_NAMES_LEVEL: u32 = 4;
/// Level from which a replacement can keep the spec of its predecessor, and slots remember the last runs of jobs.
pub const HEALING_LEVEL: u32 = 4;
/// Level from which stacks have a history, and can be rolled back.
pub const HISTORY_LEVEL: u32 = 4;
/// Level from which a deploy can depend on the state that its plan saw.
pub const BASIS_LEVEL: u32 = 4;
/// Level from which users change their own passwords, OIDC users can be removed, and a login names its registries.
pub const TEAMS_LEVEL: u32 = 5;
/// Level from which nodes report failing requests and closed ports.
pub const SYMPTOMS_LEVEL: u32 = 5;
/// Level from which rollbacks skip unfinished updates, keep later changes, and run no job.
pub const ROLLBACK_LEVEL: u32 = 5;
/// Level from which stateful replicas keep their addresses, and can start in parallel.
pub const REPLICAS_LEVEL: u32 = 5;
/// Level from which a sleeping service is updated like a running one.
pub const SLEEP_LEVEL: u32 = 5;
/// Level from which stacks can have Compose's meaning, and services have all options of a container.
pub const COMPOSE_LEVEL: u32 = 5;
/// Level from which the cluster records where each volume is, and restores name their snapshot.
pub const DATA_LEVEL: u32 = 5;
/// Level from which a cluster can have several sites, and the port of the tunnels can change.
pub const SITES_LEVEL: u32 = 5;
/// The history keeps the files of deploys, stacks follow repositories, and services follow their images.
pub const SOURCES_LEVEL: u32 = 5;
/// Level from which stacks and the data of services have records, and tasks pass the gate.
pub const RECORD_LEVEL: u32 = 6;
/// Level from which a name for local networks, such as `nas.lan`, answers only clients in such networks.
pub const LAN_NAMES_LEVEL: u32 = 6;
/// Level from which nodes report shortages, clean their disks and keep a history, and services have priorities.
pub const PRESSURE_LEVEL: u32 = 6;
/// Level from which the cluster records what tags mean, and an automatic update is a deploy of its stack.
pub const TAGS_LEVEL: u32 = 6;
/// Level from which nodes get an image before an update stops their tasks, and a site downloads each layer once.
pub const FETCH_LEVEL: u32 = 6;
/// Level from which a followed stack records its branch, and the content of its folders in the repository.
pub const COMMITS_LEVEL: u32 = 6;
/// Level from which a part of a group of volumes can be removed, and a group that splits off knows its last backup.
pub const SEPARATE_LEVEL: u32 = 6;
/// Level from which a failed deploy returns to no version that still waits for its migration.
pub const MIGRATIONS_LEVEL: u32 = 6;
/// Feature level at which the settings that rswarm has generated for a service lock no stack.
pub const GENERATED_LEVEL: u32 = 7;
/// Feature level at which a service keeps an unnamed volume whose `VOLUME` a new image has dropped.
pub const DROPPED_VOLUME_LEVEL: u32 = 7;
/// Feature level at which the audit log and the history of a stack name all changed settings.
pub const SETTINGS_LEVEL: u32 = 7;
/// Feature level at which tasks, updates and nodes record the kinds of their messages.
pub const KINDS_LEVEL: u32 = 7;
/// Feature level from which a project's container outlives its tasks, boots without managers and returns to its home.
pub const HOME_LEVEL: u32 = 7;
/// Feature level at which a project's containers show its folder, its files and its exposed ports.
pub const PROJECT_LABELS_LEVEL: u32 = 7;
/// Feature level from which a stack's groups are backed up in rounds, and large items are read where they are.
pub const ROUND_LEVEL: u32 = 7;
/// Feature level from which the managers finish a stack's restores and moves, and folders return to their paths.
pub const OPERATION_LEVEL: u32 = 7;
