//! The table of what each call of the control API needs, and of what each order for a container needs. Pure.

use rswarm_api::pb::enter_order::What;
use rswarm_types::access::{AccessRole, Rights};
use rswarm_types::spec::Control;

/// The callers that may make a call. Its handler then decides about the objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::control) enum Who {
    /// Also callers without a valid token, because the call is a step of a sign-in.
    Anybody,
    /// Callers with a valid token, even if it has no role.
    Known,
    /// Viewers of at least one stack.
    Viewer,
    /// Like `Viewer`, except for callers on the read-only socket.
    LogReader,
    /// Viewers of the whole cluster, except for callers on the read-only socket.
    ClusterViewer,
    /// Deployers of at least one stack.
    Deployer,
    Admin,
}

impl Who {
    pub fn includes(self, rights: &Rights) -> bool {
        let has = |role: AccessRole| rights.grants.iter().any(|grant| grant.role >= role);
        match self {
            Self::Anybody | Self::Known => true,
            Self::Viewer => has(AccessRole::Viewer),
            Self::LogReader => rights.has_logs && has(AccessRole::Viewer),
            Self::ClusterViewer => rights.has_logs && rights.has(AccessRole::Viewer, None),
            Self::Deployer => has(AccessRole::Deployer),
            Self::Admin => rights.is_admin(),
        }
    }

    /// Returns the lowest role, for error messages.
    pub fn role(self) -> &'static str {
        match self {
            Self::Anybody | Self::Known | Self::Viewer | Self::LogReader => "viewer",
            Self::ClusterViewer => "viewer for the whole cluster",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        }
    }
}

/// The rights that one call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::control) struct Need {
    pub call: &'static str,
    /// The call's name in the audit log and in refusals.
    pub action: &'static str,
    /// The `control` setting that the calling node needs if it is a worker.
    pub control: Control,
    pub who: Who,
}

const fn read(call: &'static str, action: &'static str, who: Who) -> Need {
    Need { call, action, control: Control::Read, who }
}

const fn write(call: &'static str, action: &'static str, who: Who) -> Need {
    Need { call, action, control: Control::Full, who }
}

pub(in crate::control) const CALLS: &[Need] = &[
    read("GetCluster", "cluster.inspect", Who::Viewer),
    write("UpdateCluster", "cluster.update", Who::Admin),
    // A caller with a join token can add nodes.
    write("GetTokens", "cluster.read-join-tokens", Who::Admin),
    write("RotateTokens", "cluster.rotate-tokens", Who::Admin),
    // A caller with the key could also disable the lock.
    write("GetUnlockKey", "cluster.read-unlock-key", Who::Admin),
    write("ApplyAutolock", "cluster.autolock", Who::Admin),
    write("ChangeRoot", "cluster.rotate-ca", Who::Admin),
    read("GetAlerts", "cluster.alerts", Who::Admin),
    write("TestNotify", "cluster.notify-test", Who::Admin),
    read("WatchCluster", "cluster.watch", Who::Viewer),
    read("Events", "cluster.events", Who::Viewer),
    read("ListTroubles", "cluster.status", Who::Viewer),
    // The findings name objects of all stacks.
    read("Diagnose", "cluster.doctor", Who::ClusterViewer),
    read("GetLoad", "cluster.load", Who::Viewer),
    read("ListIncidents", "cluster.incidents", Who::Viewer),
    read("ListNodes", "node.list", Who::Viewer),
    read("GetNode", "node.inspect", Who::Viewer),
    write("UpdateNode", "node.update", Who::Admin),
    write("RemoveNode", "node.remove", Who::Admin),
    read("PlanDrain", "node.plan-drain", Who::Admin),
    // The answer names the services of all stacks.
    read("PlanLoss", "node.plan-loss", Who::ClusterViewer),
    write("ChangeAddress", "address.update", Who::Admin),
    write("CreateNetwork", "network.create", Who::Deployer),
    read("ListNetworks", "network.list", Who::Viewer),
    read("GetNetwork", "network.inspect", Who::Viewer),
    write("UpdateNetwork", "network.update", Who::Admin),
    write("RemoveNetwork", "network.remove", Who::Deployer),
    write("CreatePayload", "secret-or-config.create", Who::Deployer),
    write("UpdatePayload", "secret-or-config.update", Who::Deployer),
    read("ListPayloads", "secret-or-config.list", Who::Viewer),
    read("GetPayload", "secret-or-config.inspect", Who::Viewer),
    write("RemovePayload", "secret-or-config.remove", Who::Deployer),
    write("SetBackupTarget", "backup-target.set", Who::Admin),
    read("ListBackupTargets", "backup-target.list", Who::Admin),
    write("RemoveBackupTarget", "backup-target.remove", Who::Admin),
    read("ListBackups", "volume.list-backups", Who::Admin),
    write("CreateService", "service.create", Who::Deployer),
    write("UpdateService", "service.update", Who::Deployer),
    read("PlanService", "service.plan", Who::Deployer),
    write("PromoteService", "service.promote", Who::Deployer),
    write("RemoveService", "service.remove", Who::Deployer),
    read("ListServices", "service.list", Who::Viewer),
    read("GetService", "service.inspect", Who::Viewer),
    read("WatchService", "service.watch", Who::Viewer),
    read("RebalanceServices", "service.rebalance", Who::Admin),
    read("Logs", "service.logs", Who::LogReader),
    read("ListTasks", "task.list", Who::Viewer),
    read("GetTask", "task.inspect", Who::Viewer),
    read("ExplainTasks", "task.explain", Who::Viewer),
    // `of_order` has the role for each order.
    write("Enter", "container.enter", Who::LogReader),
    write("DeployStack", "stack.deploy", Who::Deployer),
    read("GetStackHome", "stack.home", Who::Deployer),
    read("GetStackData", "stack.data", Who::Deployer),
    read("GetTags", "stack.tags", Who::Deployer),
    write("RecordPull", "image.record", Who::Admin),
    write("ForgetImages", "image.record", Who::Admin),
    write("EditStack", "stack.update", Who::Deployer),
    // The files and their errors have values that only those may see who can deploy.
    write("GetStackSource", "stack.source", Who::Deployer),
    write("GetFollow", "stack.inspect-follow", Who::Deployer),
    write("FollowStack", "stack.follow", Who::Deployer),
    write("SendWebhook", "stack.webhook", Who::Anybody),
    read("ResolveStackImage", "stack.resolve-image", Who::Deployer),
    write("KeepUpNode", "node.upkeep", Who::Admin),
    read("PlanStack", "stack.plan", Who::Deployer),
    write("RemoveStack", "stack.remove", Who::Deployer),
    // The history has the same facts as the audit log.
    read("GetStackHistory", "stack.history", Who::LogReader),
    write("RollBackStack", "stack.rollback", Who::Deployer),
    read("PlanStackRollback", "stack.plan-rollback", Who::Deployer),
    read("ListClusterVolumes", "volume.list", Who::Viewer),
    read("GetClusterVolume", "volume.inspect", Who::Viewer),
    read("ChangeVolume", "volume.update", Who::Admin),
    read("ChangeStackData", "stack.update", Who::Admin),
    // Clients ask before each deploy. The handler finds only the images that the caller may use.
    read("FindImage", "image.find", Who::Viewer),
    read("ListDomains", "domain.list", Who::Viewer),
    read("EdgeLogs", "domain.logs", Who::LogReader),
    write("RetryCertificate", "certificate.retry", Who::Admin),
    read("GetEdgeRoot", "certificate.root", Who::Viewer),
    read("GetCaller", "user.whoami", Who::Known),
    read("ListAccess", "role.list", Who::LogReader),
    write("ChangeAccess", "access.change", Who::Admin),
    write("ChangeStackKeys", "stack.key", Who::Deployer),
    read("GetSignInOptions", "user.sign-in-options", Who::Anybody),
    write("SignIn", "user.sign-in", Who::Anybody),
    write("SignOut", "user.sign-out", Who::Known),
    write("ChangePassword", "user.set-password", Who::Known),
    read("NoteNodeCall", "node.call", Who::Admin),
    read("ReadAudit", "audit.read", Who::LogReader),
];

/// Finds a call by its name in the protocol (`GetCluster`) or in Rust (`get_cluster`).
pub(in crate::control) fn of_call(name: &str) -> Option<Need> {
    let letters = || name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase());
    CALLS.iter().find(|need| need.call.bytes().map(|byte| byte.to_ascii_lowercase()).eq(letters())).copied()
}

/// The rights that an order for a container or a builder needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::control) struct OrderNeed {
    pub action: &'static str,
    /// The role for the container's stack.
    pub role: AccessRole,
    /// Whether the audit log also gets the orders that succeed.
    pub is_noted: bool,
}

/// Arguments with which `ps` lists only the container's processes. It runs as root on the node, and other arguments
/// can put another number into the column that selects them.
const PLAIN_PS_ARGS: [&str; 3] = ["-ef", "aux", "-aux"];

pub(in crate::control) fn of_order(what: &What) -> OrderNeed {
    use AccessRole::{Admin, Deployer, Viewer};
    let noted = |action, role| OrderNeed { action, role, is_noted: true };
    let quiet = |action, role| OrderNeed { action, role, is_noted: false };
    match what {
        What::Usage(_) => quiet("container.stats", Viewer),
        What::Ports(_) => quiet("container.port", Viewer),
        What::Project(_) => quiet("container.list", Viewer),
        What::Exec(exec) if exec.is_privileged => noted("container.exec-privileged", Admin),
        What::Exec(_) => noted("container.exec", Deployer),
        What::Attach(_) => noted("container.attach", Deployer),
        What::ReadFiles(_) => noted("container.copy-from", Deployer),
        What::WriteFiles(_) => noted("container.copy-to", Deployer),
        What::Connect(_) => noted("container.forward", Deployer),
        What::Processes(order) => match order.ps_args.as_slice() {
            [] => noted("container.top", Deployer),
            [only] if PLAIN_PS_ARGS.contains(&only.as_str()) => noted("container.top", Deployer),
            _ => noted("container.top-with-options", Admin),
        },
        // Docker's API publishes these events around an exec or attach. Programs act on others, such as `die`.
        What::Event(order) => match order.action.split(':').next() {
            Some("exec_create" | "exec_detach" | "attach" | "detach") => quiet("container.event", Deployer),
            _ => quiet("container.event", Admin),
        },
        // Backups and leases of volumes rely on paused containers that stay paused.
        What::Pause(order) => noted(if order.wakes { "container.unpause" } else { "container.pause" }, Admin),
        What::Rename(_) => noted("container.rename", Admin),
        What::Update(_) | What::NewUpdate(_) => noted("container.update", Admin),
        What::Build(_) => noted("image.build", Admin),
        What::Upkeep(_) => quiet("node.upkeep", Admin),
        What::ReadBuildCache(_) | What::ReadBaseImage(_) | What::ReadBlob(_) => quiet("image.read", Admin),
        What::FindImage(_) | What::KeepImage(_) | What::ResolveImage(_) => quiet("image.find", Admin),
        What::ListVolumes(_) | What::ReceiveVolumes(_) | What::Repository(_) => quiet("volume.read", Admin),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_api::pb;

    use super::*;

    fn rights(grants: &[&str]) -> Rights {
        Rights::new(grants.iter().map(|grant| grant.parse().unwrap()).collect())
    }

    #[test]
    fn the_table_has_every_call_of_the_protocol_once() {
        let proto = include_str!("../../../../common/api/proto/control.proto");
        let service = proto.split_once("service ControlApi {").unwrap().1.split_once("\n}").unwrap().0;
        let calls = service.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
        let (mut calls, mut rows): (Vec<&str>, Vec<&str>) =
            (calls.collect(), CALLS.iter().map(|need| need.call).collect());
        calls.sort_unstable();
        rows.sort_unstable();
        assert_eq!(rows, calls);
        assert_eq!(of_call("get_sign_in_options").unwrap().call, "GetSignInOptions");
        assert_eq!(of_call("GetSomethingNew"), None);
    }

    #[test]
    fn each_role_can_make_only_these_calls_that_need_full_control() {
        let allowed = |rights: Rights| {
            let needs = CALLS.iter().filter(|need| need.control == Control::Full && need.who.includes(&rights));
            needs.map(|need| need.call).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(allowed(rights(&[])), "SendWebhook SignIn SignOut ChangePassword");
        assert_eq!(allowed(Rights::read_only()), "SendWebhook SignIn SignOut ChangePassword");
        assert_eq!(allowed(rights(&["viewer"])), "Enter SendWebhook SignIn SignOut ChangePassword");
        assert_eq!(
            allowed(rights(&["deployer"])),
            "CreateNetwork RemoveNetwork CreatePayload UpdatePayload RemovePayload CreateService UpdateService \
             PromoteService RemoveService Enter DeployStack EditStack GetStackSource GetFollow FollowStack SendWebhook \
             RemoveStack RollBackStack ChangeStackKeys SignIn SignOut ChangePassword"
        );
        assert!(CALLS.iter().all(|need| need.who.includes(&Rights::admin())));
    }

    #[test]
    fn the_read_only_socket_gets_no_logs_and_a_viewer_of_one_stack_no_diagnosis() {
        let may = |rights: &Rights, call: &str| of_call(call).unwrap().who.includes(rights);
        for call in ["Logs", "EdgeLogs", "ReadAudit", "ListAccess", "Diagnose"] {
            assert!(may(&rights(&["viewer"]), call) && !may(&Rights::read_only(), call), "{call}");
        }
        assert!(!may(&rights(&["deployer:shop"]), "Diagnose"));
    }

    #[test]
    fn orders_that_reach_beyond_the_container_need_an_admin() {
        let exec = |is_privileged| What::Exec(pb::ExecOrder { is_privileged, ..Default::default() });
        let top = |args: &str| {
            What::Processes(pb::ProcessesOrder { ps_args: args.split_whitespace().map(str::to_owned).collect() })
        };
        let event = |action: &str| What::Event(pb::EventOrder { action: action.into(), ..Default::default() });
        for (what, role) in [
            (What::Usage(pb::UsageOrder {}), AccessRole::Viewer),
            (exec(false), AccessRole::Deployer),
            (exec(true), AccessRole::Admin),
            (top(""), AccessRole::Deployer),
            (top("-ef"), AccessRole::Deployer),
            (top("-ef -o ppid=PID"), AccessRole::Admin),
            (event("exec_create: sh "), AccessRole::Deployer),
            (event("die"), AccessRole::Admin),
            (What::ReadFiles(pb::ReadFilesOrder::default()), AccessRole::Deployer),
            (What::Pause(pb::PauseOrder { wakes: true }), AccessRole::Admin),
            (What::NewUpdate(pb::UpdateContainerRequest::default()), AccessRole::Admin),
            (What::ReadBlob(pb::ReadBlobOrder::default()), AccessRole::Admin),
            (What::Build(pb::BuildOrder {}), AccessRole::Admin),
        ] {
            assert_eq!(of_order(&what).role, role, "{what:?}");
        }
    }
}
