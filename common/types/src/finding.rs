//! The codes of the findings in `status`, `doctor` and alerts. A test writes `docs/reference/findings.md` from this list.

/// Defines the codes. Related codes share a row in the manual.
macro_rules! codes {
    ($($($name:ident = $text:literal),+: $meaning:literal;)*) => {
        /// The kind of a finding. Its text and its meaning never change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $($($name,)+)*
        }

        impl Code {
            /// The texts of all codes.
            pub const TEXTS: &[&str] = &[$($($text,)+)*];

            #[must_use]
            pub const fn as_str(self) -> &'static str {
                Self::TEXTS[self as usize]
            }

            /// Returns `None` for an unknown text, which may come from a newer manager.
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                match text {
                    $($($text => Some(Self::$name),)+)*
                    _ => None,
                }
            }
        }

        #[cfg(test)]
        const ROWS: &[(&[&str], &str)] = &[$((&[$($text),+], $meaning)),*];
    };
}

codes! {
    NodeDown = "node-down", NodeSilent = "node-silent":
        "the node is not ready; it is ready but did not answer";
    ManagerLost = "manager-lost", QuorumAtRisk = "quorum-at-risk":
        "managers are unreachable; if one more fails, the cluster accepts no changes";
    NoLeader = "no-leader":
        "the managers have no leader; only alerts report this";
    ManagerLags = "manager-lags", ManagerWaits = "manager-waits", ManagerStopped = "manager-stopped":
        "a manager's log is behind; a new manager has no vote yet; a manager cannot run";
    ControlPort = "control-port":
        "a manager's port accepts no connections";
    PathOneWay = "path-one-way", NoPath = "no-path":
        "no packets pass between two hosts in one direction, or in both";
    VxlanOneWay = "vxlan-one-way", VxlanBlocked = "vxlan-blocked":
        "pings pass, but VXLAN frames do not, in one direction or in both";
    VxlanPortTaken = "vxlan-port-taken":
        "another program uses a UDP port that container networks need";
    SubnetClash = "subnet-clash":
        "a network uses addresses that a host also uses for other machines; a fault if the host cannot reach its \
         DNS server or gateway";
    PathMtu = "path-mtu", PathFragments = "path-fragments":
        "full-size packets are lost; they pass only in fragments";
    PathNarrow = "path-narrow":
        "the path carries less than networks need, so their MTU was lowered \
         ([details](../internals/design/overlay.md#paths-with-a-smaller-mtu))";
    PathsUnlisted = "paths-unlisted":
        "after 10,000 findings, further pairs of nodes with problems are only counted; a fault if one of them has \
         a fault";
    GossipBlocked = "gossip-blocked", GossipOff = "gossip-off":
        "port 7946 is blocked (UDP, TCP or both, with the direction); a node cannot use its gossip port";
    GossipDead = "gossip-dead":
        "other nodes consider a node dead although it answers its manager, and send no new connections to its \
         tasks";
    SiteUnreachable = "site-unreachable":
        "a node has reached a node of another [site](../operations/sites.md) neither directly nor through a relay \
         for 10 s";
    PathUnencrypted = "path-unencrypted":
        "nodes of one site send the traffic of containers between public addresses in clear text";
    SiteUnproved = "site-unproved":
        "a node does not reach the other nodes of its site at their own addresses, and uses the tunnels instead";
    TunnelBlocked = "tunnel-blocked":
        "port 51820 is blocked between two nodes that share an encrypted network";
    CertificateEnds = "certificate-ends":
        "a certificate was not renewed: less than a seventh of its life is left (a fault below a twentieth)";
    RotationWaits = "rotation-waits":
        "the rotation of the root certificate cannot finish, because nodes are down";
    VersionSkew = "version-skew", FeatureLevel = "feature-level":
        "nodes run different versions; older nodes prevent the use of new features";
    ClockSkew = "clock-skew":
        "clocks differ by more than 500 ms (a fault above 30 s)";
    DiskSlow = "disk-slow":
        "a small write takes more than 100 ms to reach the disk";
    DiskLow = "disk-low", DiskFull = "disk-full", DiskError = "disk-error":
        "the disk is [short of space](../operations/small-nodes.md#shortages); less than 32 MiB are free; it cannot be written";
    InodesLow = "inodes-low", MemoryLow = "memory-low", ProcessesLow = "processes-low":
        "a node is [short of](../operations/small-nodes.md#shortages) inodes; of memory; of processes";
    KernelSetting = "kernel-setting", KernelInterface = "kernel-interface", KernelAddress = "kernel-address",
    KernelRoute = "kernel-route", KernelNeighbour = "kernel-neighbour", KernelForwarding = "kernel-forwarding",
    KernelRuleset = "kernel-ruleset":
        "the kernel's state differs from the orders, or was repaired a short time ago";
    KernelNamespace = "kernel-namespace":
        "the network namespace of a container or network is missing";
    KernelRefused = "kernel-refused":
        "the kernel rejects a change that rswarm needs";
    NetdDied = "netd-died":
        "netd, which serves DNS and holds published ports, was restarted";
    ForeignDrop = "foreign-drop":
        "rules of the old iptables drop forwarded packets";
    DnsSilent = "dns-silent", DnsWrong = "dns-wrong":
        "a container gets no answer for the name of a service, or a wrong address";
    PortPublic = "port-public":
        "a database's port is published on a public address, and has no [list](../guides/ports.md)";
    PortUnfiltered = "port-unfiltered":
        "a port has no list, and the host has firewall rules that close only Docker's ports; only root on that host \
         sees this";
    FirewallUnloadable = "firewall-unloadable":
        "a [saved firewall](../guides/networks.md#ports-between-nodes) has tables of rswarm that `nft` cannot load; only root on \
         that host sees this";
    PortSiteUnknown = "port-site-unknown":
        "no node is at the sites that a service's `--port-site` names";
    PortTaken = "port-taken":
        "another program uses a published port";
    EdgePortTaken = "edge-port-taken", EdgeError = "edge-error":
        "something else has port 80 or 443; a node's edge reports a problem";
    RouteRefused = "route-refused":
        "a [domain](../guides/domains.md) or a router in Traefik's labels is not served";
    DomainCertificateMissing = "domain-certificate-missing",
    DomainCertificateExpiring = "domain-certificate-expiring":
        "a domain has no valid certificate; less than 21 days and a quarter of its life are left";
    DomainNoRecord = "domain-no-record", DomainWrongRecord = "domain-wrong-record":
        "a name has no address; another server answers on port 80 of one of its addresses";
    DomainPortClosed = "domain-port-closed", DomainUnreachable = "domain-unreachable":
        "port 80 is closed at an address of a name that is a node's; that is not a node's";
    TasksFailing = "tasks-failing", TaskUnplaced = "task-unplaced":
        "three tasks of one slot have failed in a row (exit code 0 counts if they should keep \
         running), which needs a `--task-history-limit` above 0; no node is suitable for a task";
    ImageOnOneNode = "image-on-one-node", ImageLost = "image-lost":
        "an image that a service needs and no registry has is on only one node; is only on nodes that are down";
    SocketNotReadOnly = "socket-not-read-only":
        "a service mounts Docker's full socket with `ro`, instead of [the read-only \
         socket](../reference/docker-api.md#the-read-only-socket)";
    DockerCopy = "docker-copy":
        "Docker runs a project or stack that rswarm runs too; only commands on that host see this";
    TasksMissing = "tasks-missing":
        "fewer tasks run than should; canaries do not count, and a task in its `start_period` is not missing, unless it replaces a failed one";
    TaskFrozen = "task-frozen":
        "a task's node has frozen it, because the managers do not renew the lease of its volume";
    ReplicasTogether = "replicas-together":
        "all replicas of a service run on one of several nodes, and would stop with it; only `doctor` and alerts report this";
    AddressUnavailable = "address-unavailable", AddressAtRisk = "address-at-risk":
        "no node answers at a [floating address](../operations/one-address.md); no other node could take it";
    TaskGivenUp = "task-given-up":
        "a task failed, and the restart policy does not replace it";
    TaskNotReplaced = "task-not-replaced":
        "the cluster stopped a task, for example in a drain, and `--restart-condition` is `none`";
    SecretOutdated = "secret-outdated":
        "tasks use an old version of a secret, because of canaries, a paused update or a rollback";
    UpdateStalled = "update-stalled", UpdatePaused = "update-paused", UpdateIncomplete = "update-incomplete":
        "an update makes no progress; it is paused; it ended, but old tasks still run because new ones failed";
    UpdateRolledBack = "update-rolled-back":
        "the last update of a service or deploy of a stack failed, and the cluster has restored the previous \
         version. The next update or deploy ends the warning, even if it changes nothing";
    JobFailed = "job-failed":
        "the last run of a job failed; a fault if the job runs regularly";
    RequestsFailing = "requests-failing":
        "at least 5 and a tenth of the latest requests through one edge [failed](../guides/updates.md#canaries). \
         The edge looks back 20 requests and 20 s, but at most 5 minutes";
    MemoryKill = "memory-kill":
        "within the last hour, the kernel has killed a process of the service's present version, or of a \
         standalone container that still exists, for lack of memory";
    PortClosed = "port-closed":
        "a task has run for 20 s, and has never listened on the TCP port that its service publishes or its domain \
         uses. Ranges are not checked";
    DataLeftBehind = "data-left-behind":
        "a task started on another node than the one with its data";
    FolderUnused = "folder-unused":
        "a project's folder is not in use, because a move or a restore has put its data into a volume";
    OperationFailed = "operation-failed":
        "the last restore of a volume or a stack has failed, or a stack's last move or rollback with data";
    VolumeSplit = "volume-split", VolumeWriters = "volume-writers":
        "services have a volume of one name on different nodes; a database's replicas write a volume \
         without the setting `writers`";
    VolumeOptions = "volume-options":
        "a volume exists with another `type`, `device` or server than its service asks for";
    DataReplaced = "data-replaced":
        "a stack's database has other data than before, and nobody has \
         [accepted](../guides/data.md#when-a-path-would-get-other-data) that";
    TaskHeld = "task-held":
        "a task waits, because its data is elsewhere or has another database, or because its stack's \
         backup, restore or home is missing";
    VolumeUnnamed = "volume-unnamed":
        "a stack's database has an anonymous volume, whose data ends with each task";
    VolumeUnavailable = "volume-unavailable", VolumeError = "volume-error":
        "the tasks of a managed volume cannot start; its node cannot do what it should";
    VolumeUnmanageable = "volume-unmanageable", VolumeReleasing = "volume-releasing":
        "a volume's settings have no effect; the end of its record waits for a node or a kept copy";
    BackupDamaged = "backup-damaged":
        "a check has found errors in a repository, and no check of all its data has passed since";
    BackupFailed = "backup-failed", BackupOverdue = "backup-overdue", BackupPaused = "backup-paused":
        "the last backup had an error; one is late; a target is paused";
    BackupNodeGone = "backup-node-gone", ClusterUnsaved = "cluster-unsaved":
        "the node with a target's folder was removed or has joined again; all targets are folders on workers, \
         which get only volumes";
    PauseLong = "pause-long":
        "the last copy froze a volume's tasks for more than half of `max_pause`";
    StandbyMissing = "standby-missing", StandbyOutdated = "standby-outdated":
        "a standby has no node; its last copy failed, or is older than two intervals and a minute";
    StandbyUnusable = "standby-unusable":
        "a volume has automatic failover, but its services could run on none of its standbys";
    FailoverInactive = "failover-inactive", KeptCopy = "kept-copy":
        "a node has not confirmed its lease; a node has data that only a user may delete";
    GitCommitFailed = "git-commit-failed":
        "the commit has changed nothing. Like one that was rolled back, it is not tried again, and neither is a later \
         commit with the same services";
    GitDrift = "git-drift":
        "somebody has changed services by hand; the next commit undoes that";
    GitPaused = "git-paused":
        "somebody has rolled back the stack or a service, or removed its last service; or a deploy with new values \
         from `--set` has failed";
    GitServiceLeftOut = "git-service-left-out":
        "a service runs that the last commit does not have or enable, so no commit updates it";
    GitUnreachable = "git-unreachable":
        "a [followed stack](../guides/following.md) lacks its repository, branch, image, secret or rights; polls continue";
    ImageCheckFailed = "image-check-failed":
        "the look-up of the tag, or a backup before the update, has failed";
    ImageOutdated = "image-outdated":
        "the tag points to a new image, and the service has the mode `notify` or no tasks";
    NotifyFailed = "notify-failed":
        "[alerts](../operations/alerts.md) are not delivered";
    Unseen = "unseen":
        "a part of the examination failed or did not finish in time";
}

/// The API and stored alerts have a code as text.
impl PartialEq<Code> for String {
    fn eq(&self, code: &Code) -> bool {
        self == code.as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "docs/reference/findings.md";
    const TABLE: &str = "| Code | Meaning |\n|---|---|\n";

    #[test]
    fn the_reference_of_findings_is_current() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(PAGE);
        let old = std::fs::read_to_string(&path).unwrap();
        let mut page = format!("{}{TABLE}", old.split_once(TABLE).unwrap().0);
        for (codes, meaning) in ROWS {
            page += &format!("| `{}` | {meaning} |\n", codes.join("`, `"));
        }
        if page != old {
            std::fs::write(&path, page).unwrap();
            panic!("{PAGE} was outdated and has been written again; commit it");
        }
    }
}
