//! Decides who may make a call. A caller has only the rights that both its node and its token have.
//!
//! Clients on the local socket and managers may do everything. A worker may do what its `control` setting allows. A
//! token or a limit in the metadata narrows that. `calls.rs` says what each call needs, and `visible.rs` what a caller
//! gets to see. `apply` checks each change of a token's holder again.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_api::Encoded;
use rswarm_api::identity::Peer;
use rswarm_api::{Reason, pb};
use rswarm_store::State;
use rswarm_types::access::audit::{Author, AuthorKind};
use rswarm_types::access::{AccessRole, Grant, Rights};
use rswarm_types::command::Caller;
use rswarm_types::spec::{Control, Role};
use rswarm_types::{NodeId, Refusal, RequestId, TimestampMs};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::calls;
use super::calls::{Need, Who};
use crate::cluster::consensus::Consensus;
use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::trust::access::{self, denied};
use crate::control::claim::Claim;
use crate::control::{ControlService, refuse};

/// Time between two checks whether the token of a stream has expired.
const EXPIRY_PERIOD: Duration = Duration::from_secs(1);
/// Time for which streams with tokens continue without a leader. It allows for an election. After that, this manager
/// could miss that a token was removed.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);
/// Name of all callers without a valid token.
const ANONYMOUS: &str = "anonymous";

/// An allowed call, with the caller on whose behalf it runs.
#[derive(Clone, Debug)]
pub struct Permit {
    pub caller: Caller,
    pub request: RequestId,
    /// The node from which the call was made. The name `self` refers to it.
    pub node: NodeId,
    pub rights: Rights,
    pub author: Arc<Author>,
    /// Wall time at which the caller's token expires; 0 = never.
    pub expires_at: TimestampMs,
}

impl Permit {
    /// Describes the caller.
    pub fn view(&self) -> pb::CallerView {
        pb::CallerView {
            name: self.author.name.clone(),
            kind: self.author.kind.to_string(),
            grants: self.rights.grants.iter().map(ToString::to_string).collect(),
            expires_at: self.expires_at.0,
            has_logs: self.rights.has_logs,
            token: self.author.token.map(|id| id.to_string()).unwrap_or_default(),
        }
    }

    /// Checks that the caller has a role for the objects of a stack. Only admins change objects outside stacks.
    pub(in crate::control) fn require(
        &self,
        action: &str,
        role: AccessRole,
        stack: Option<&str>,
    ) -> Result<(), Status> {
        let role = if role == AccessRole::Deployer && stack.is_none() { AccessRole::Admin } else { role };
        if self.rights.has(role, stack) {
            return Ok(());
        }
        let stack = stack.filter(|_| role != AccessRole::Admin).map(str::to_owned);
        Err(self.lacks(action, &Grant { role, stack }.to_string()))
    }

    fn lacks(&self, action: &str, role: &str) -> Status {
        let Author { kind, name, .. } = &*self.author;
        let grants: Vec<String> = self.rights.grants.iter().map(ToString::to_string).collect();
        let has = if grants.is_empty() { "no role".to_owned() } else { grants.join(", ") };
        refuse(Refusal::Denied(match self.rights.has_logs {
            true => format!(
                "{action} needs the role {role}, but {kind} \"{name}\" has {has}\n       \
                 an admin can change that with: rswarm role grant"
            ),
            false => format!("{action} is not available on the read-only socket"),
        }))
    }

    /// Checks that the caller's token still gives the same rights.
    pub(in crate::control) fn check_again(&self, state: &State, wall: TimestampMs) -> Result<(), Status> {
        let Some(id) = self.author.token else { return Ok(()) };
        let rights = state.token(id).and_then(|token| state.rights_of(token, wall)).ok_or_else(invalid_token)?;
        let rights = if self.rights.has_logs { rights } else { only_reading(rights) };
        if rights == self.rights {
            return Ok(());
        }
        Err(Status::permission_denied("the roles of the access token have changed; run the command again"))
    }

    /// Returns the permit of a token with these grants.
    #[cfg(test)]
    pub(crate) fn with(grants: &[&str]) -> Self {
        let author = Author { kind: AuthorKind::Token, name: "ci".into(), ..Author::default() };
        Self {
            caller: Caller::default(),
            request: RequestId::default(),
            node: NodeId::default(),
            rights: Rights::new(grants.iter().map(|grant| grant.parse().expect("a grant")).collect()),
            author: Arc::new(author),
            expires_at: TimestampMs(0),
        }
    }
}

/// An allowed change, with a hash of the client's request. The hash shows whether a request id is reused for another
/// request.
pub(in crate::control) struct Ask {
    pub permit: Permit,
    /// Hash of the call's name and its message.
    pub hash: [u8; 32],
}

impl Ask {
    pub fn new(permit: Permit, call: &str, message: &impl Encoded) -> Self {
        let mut context = ring::digest::Context::new(&ring::digest::SHA256);
        context.update(call.as_bytes());
        context.update(&[0]);
        context.update(&message.to_vec());
        let mut hash = [0; 32];
        hash.copy_from_slice(context.finish().as_ref());
        Self { permit, hash }
    }
}

impl ControlService {
    /// Checks a call with a token or a limit before its handler runs, so that no handler can leave the check out. No
    /// handler runs on a state below the floor either.
    pub(in crate::control) async fn admit(&self, claim: &Claim, call: &str) -> Result<(), Status> {
        if self.core.consensus.is_below_floor() && !matches!(claim.peer, Peer::Anonymous(_)) {
            self.read().await?;
        }
        if !claim.is_limited() {
            return Ok(());
        }
        let need = need_of(call)?;
        // Nodes repeat GetCaller every second for each open stream, so a recent state must do for that call.
        if need.call == "GetCaller" && self.core.consensus.hears_leader() && self.check(claim, need).is_ok() {
            return Ok(());
        }
        if claim.token.is_some() && !matches!(claim.peer, Peer::Anonymous(_)) {
            // A manager that is behind would accept a removed token, or refuse a new one.
            self.read().await?;
        }
        self.check(claim, need).map(drop)
    }

    /// Checks whether the caller may make this call for at least one stack.
    pub(in crate::control) fn permit<T>(&self, request: &Request<T>, call: &str) -> Result<Permit, Status> {
        self.check(&Claim::of(request)?, need_of(call)?)
    }

    /// Checks a call that usually only reads, but that changes the cluster this time.
    pub(in crate::control) fn permit_change<T>(&self, request: &Request<T>, call: &str) -> Result<Permit, Status> {
        self.check(&Claim::of(request)?, Need { control: Control::Full, who: Who::Admin, ..need_of(call)? })
    }

    /// Checks a call that changes something.
    pub(in crate::control) fn ask<T: Encoded>(&self, call: &str, request: &Request<T>) -> Result<Ask, Status> {
        let permit = self.check(&Claim::of(request)?, Need { control: Control::Full, ..need_of(call)? })?;
        Ok(Ask::new(permit, call, request.get_ref()))
    }

    /// Checks a call that removes a node. Every node may remove itself, which it does if joining fails half-way.
    pub(in crate::control) fn permit_removal<T>(&self, request: &Request<T>, name: &str) -> Result<Permit, Status> {
        let (claim, need) = (Claim::of(request)?, need_of("RemoveNode")?);
        let is_itself = matches!(claim.peer, Peer::Node(identity) if identity.node.to_string() == name);
        let control = if is_itself && !claim.is_limited() { Control::None } else { need.control };
        self.check(&claim, Need { control, ..need })
    }

    fn check(&self, claim: &Claim, need: Need) -> Result<Permit, Status> {
        let wall = self.core.consensus.wall();
        self.core.consensus.peek(|snapshot| decide(snapshot, self.node, claim, need, wall))
    }

    /// Returns the caller of a refused call, if it comes from a node of the cluster.
    pub(in crate::control) fn identify(&self, claim: &Claim) -> Option<Permit> {
        let snapshot = self.core.consensus.local();
        let (caller, control) = node_of(&snapshot, self.node, claim.peer).ok()?;
        // A worker that could name any user could push the entries of others out of the audit log.
        let claim = Claim { user: claim.user.clone().filter(|_| control == Control::Full), ..claim.clone() };
        Some(permit_of(&snapshot.state, caller, &claim, self.core.consensus.wall()))
    }

    pub(in crate::control) async fn caller(&self, request: Request<pb::Empty>) -> Result<pb::CallerView, Status> {
        Ok(self.permit(&request, "GetCaller")?.view())
    }

    /// Ends a stream with an error when the caller's token ends or its rights change.
    pub(in crate::control) fn while_permitted<T: Send + 'static>(
        &self,
        permit: &Permit,
        mut stream: BoxStream<'static, Result<T, Status>>,
    ) -> BoxStream<'static, Result<T, Status>> {
        if permit.author.token.is_none() {
            return stream;
        }
        let (sender, receiver) = mpsc::channel(1);
        let (end, ended) = oneshot::channel();
        let (consensus, permit, stop) = (self.core.consensus.clone(), permit.clone(), self.core.stopping());
        // A separate task drops the stream even if the client has stopped reading. Such a client could otherwise go on
        // typing into a terminal.
        self.core.tasks().spawn(async move {
            let forward = async {
                while let Some(item) = stream.next().await {
                    if sender.send(item).await.is_err() {
                        break;
                    }
                }
            };
            let status = tokio::select! {
                biased;
                status = until_denied(&consensus, &permit) => status,
                () = forward => return,
                () = sender.closed() => return,
                () = stop.cancelled() => Status::unavailable("this manager is shutting down"),
            };
            // Sending fails if the client is gone.
            let _ = end.send(status);
        });
        let last = stream::once(ended).filter_map(|status| std::future::ready(status.ok().map(Err)));
        ReceiverStream::new(receiver).chain(last).boxed()
    }
}

/// Waits until a permit is no longer valid, and returns why.
async fn until_denied(consensus: &Consensus, permit: &Permit) -> Status {
    let (mut news, mut heard) = (consensus.watch(), Instant::now());
    loop {
        let wall = consensus.wall();
        if let Err(status) = consensus.peek(|snapshot| permit.check_again(&snapshot.state, wall)) {
            return status;
        }
        if consensus.hears_leader() {
            heard = Instant::now();
        } else if heard.elapsed() > LEADERLESS_MAX {
            return Reason::NoLeader.on(Status::unavailable("no leader: this manager cannot check the access token"));
        }
        if let Ok(Err(_)) = tokio::time::timeout(EXPIRY_PERIOD, news.changed()).await {
            return Status::unavailable("this manager is shutting down");
        }
    }
}

fn need_of(call: &str) -> Result<Need, Status> {
    calls::of_call(call).ok_or_else(|| Status::internal(format!("the call {call} has no rule, so nobody may make it")))
}

/// Checks a call against the state. `this` is the node of this manager.
fn decide(snapshot: &Snapshot, this: NodeId, claim: &Claim, need: Need, wall: TimestampMs) -> Result<Permit, Status> {
    let (caller, control) = node_of(snapshot, this, claim.peer)?;
    if control < need.control {
        let denied = Refusal::Denied(denial(&snapshot.state.node_name(caller.node), control, need.control));
        return Err(Reason::WorkerDenied.on(refuse(denied)));
    }
    let mut permit = permit_of(&snapshot.state, caller, claim, wall);
    if claim.is_read_only && need.control == Control::Full {
        permit.rights.has_logs = false;
        return Err(permit.lacks(need.action, need.who.role()));
    }
    if need.who == Who::Anybody {
        if permit.author.token.is_none() {
            let author = Author { kind: AuthorKind::Anonymous, name: ANONYMOUS.into(), ..(*permit.author).clone() };
            (permit.rights, permit.author) = (Rights::default(), Arc::new(author));
        }
        return Ok(permit);
    }
    match permit.author.kind {
        AuthorKind::Anonymous if claim.token.is_some() => Err(invalid_token()),
        AuthorKind::Anonymous => Err(Status::unauthenticated(
            "this call needs an access token\n       set RSWARM_TOKEN, or run: rswarm sign-in URL",
        )),
        _ if need.who.includes(&permit.rights) => Ok(permit),
        _ => Err(permit.lacks(need.action, need.who.role())),
    }
}

/// Returns the calling node, and what it may do.
fn node_of(snapshot: &Snapshot, this: NodeId, peer: Peer) -> Result<(Caller, Control), Status> {
    let identity = match peer {
        Peer::Local => return Ok((Caller { node: this, role: Role::Manager }, Control::Full)),
        Peer::Anonymous(_) => return Err(Status::unauthenticated("a certificate of this cluster is required")),
        Peer::Node(identity) => identity,
    };
    access::node(snapshot, &identity).map_err(|why| denied(&why))?;
    let node = snapshot.state.node(identity.node);
    let node = node.ok_or_else(|| refuse(Refusal::Denied("this node was removed from the cluster".into())))?;
    let control = match node.membership.role {
        Role::Manager => Control::Full,
        Role::Worker => node.spec.control,
    };
    Ok((Caller { node: node.id, role: node.membership.role }, control))
}

/// Returns the author and the rights of a call. A caller who lacks a valid token is anonymous, and has no rights.
fn permit_of(state: &State, caller: Caller, claim: &Claim, wall: TimestampMs) -> Permit {
    let node = state.node_name(caller.node);
    let address = claim.address.map_or_else(|| node.clone(), |address| address.to_string());
    let named = |kind: AuthorKind, name: &str| Author {
        kind,
        name: name.to_owned(),
        address: address.clone(),
        client: claim.client.to_owned(),
        ..Author::default()
    };
    let token = claim.token.and_then(|hash| state.token_by_hash(&hash));
    let valid = token.and_then(|token| Some((token, state.rights_of(token, wall)?)));
    let expires_at = valid.as_ref().map_or(TimestampMs(0), |(token, _)| token.expires_at);
    let (rights, author) = match (valid, &claim.user) {
        (Some((token, rights)), _) => {
            let rights = if claim.is_read_only { only_reading(rights) } else { rights };
            (rights, token.author(address.clone(), claim.client.to_owned()))
        }
        _ if claim.token.is_some() || claim.needs_token => (Rights::default(), named(AuthorKind::Anonymous, ANONYMOUS)),
        _ if claim.is_read_only => (Rights::read_only(), named(AuthorKind::ReadOnly, "read-only")),
        (None, Some((kind, name))) => (Rights::admin(), named(*kind, name)),
        (None, None) => (Rights::admin(), named(AuthorKind::Node, &node)),
    };
    Permit { caller, request: claim.request, node: caller.node, rights, author: Arc::new(author), expires_at }
}

/// Returns what is left of a token's rights on the read-only socket.
fn only_reading(rights: Rights) -> Rights {
    let grants = rights.grants.into_iter().map(|grant| Grant { role: AccessRole::Viewer, ..grant });
    Rights { grants: grants.collect(), has_logs: false }
}

fn invalid_token() -> Status {
    Status::unauthenticated(
        "the access token is wrong, has expired or was removed\n       sign in again, or ask an admin for a new token",
    )
}

fn denial(node: &str, allowed: Control, needed: Control) -> String {
    // Clients read before they change something. Mention the permission for changes as well, so that the next call is
    // not rejected too.
    let (what, level, more) = match needed {
        Control::Full => ("change the cluster", "full", ""),
        Control::None | Control::Read => ("read the cluster's state", "read", " (for changes: full)"),
    };
    format!(
        "node \"{node}\" is a worker and may not {what}: its control setting is \"{allowed}\"\n       \
         run the command on a manager, or allow it there with: rswarm node update --control {level} {node}{more}"
    )
}

#[cfg(test)]
mod tests {
    use rswarm_api::identity::Identity;
    use tonic::Code;
    use tonic::metadata::MetadataMap;

    use super::*;
    use crate::harness::{Lab, MANAGER};

    const WORKER: NodeId = NodeId(2);

    fn local() -> Claim {
        Claim::read(Peer::Local, &MetadataMap::new()).unwrap()
    }

    fn check(lab: &Lab, claim: &Claim, call: &str) -> Result<Permit, Code> {
        let snapshot = Snapshot { state: lab.state.clone(), ..Snapshot::default() };
        decide(&snapshot, MANAGER, claim, need_of(call).unwrap(), TimestampMs(1)).map_err(|status| status.code())
    }

    #[test]
    fn a_denial_names_the_command_that_would_allow_the_call() {
        let text = denial("w1", Control::None, Control::Full);
        assert!(text.contains("control setting is \"none\""), "{text}");
        assert!(text.contains("rswarm node update --control full w1"), "{text}");
    }

    #[test]
    fn without_a_valid_token_a_limited_caller_can_only_sign_in_even_on_a_manager() {
        let lab = Lab::new(0);
        for claim in [Claim { needs_token: true, ..local() }, Claim { token: Some([7; 32]), ..local() }] {
            for need in calls::CALLS {
                let rights = check(&lab, &claim, need.call).map(|permit| permit.rights);
                let is_open = ["SignIn", "GetSignInOptions", "SendWebhook"].contains(&need.call);
                let expected = if is_open { Ok(Rights::default()) } else { Err(Code::Unauthenticated) };
                assert_eq!(rights, expected, "{}", need.call);
            }
        }
    }

    #[test]
    fn the_read_only_socket_changes_nothing() {
        let (lab, claim) = (Lab::new(0), Claim { is_read_only: true, ..local() });
        for need in calls::CALLS.iter().filter(|need| need.control == Control::Full) {
            assert_eq!(check(&lab, &claim, need.call).unwrap_err(), Code::PermissionDenied, "{}", need.call);
        }
        assert_eq!(check(&lab, &claim, "ListServices").unwrap().rights, Rights::read_only());
        assert_eq!(only_reading(Rights::admin()), Rights::read_only());
    }

    #[test]
    fn a_worker_keeps_the_rights_of_its_control_setting() {
        let mut lab = Lab::new(1);
        let cluster = lab.state.cluster().unwrap().id;
        let peer = Peer::Node(Identity { cluster, node: WORKER, role: Role::Worker, as_of: None });
        let claim = Claim { peer, ..local() };
        for (control, expected) in
            [(Control::None, [false; 2]), (Control::Read, [true, false]), (Control::Full, [true; 2])]
        {
            lab.update_node(WORKER, |spec| spec.control = control);
            assert_eq!(["ListBackupTargets", "GetTokens"].map(|call| check(&lab, &claim, call).is_ok()), expected);
        }
        let author = check(&lab, &claim, "GetCaller").unwrap().author;
        assert_eq!((author.kind, author.name.as_str(), author.address.as_str()), (AuthorKind::Node, "n2", "n2"));
    }

    #[test]
    fn objects_outside_stacks_need_an_admin_and_a_refusal_names_the_role() {
        let may = |grant, stack| Permit::with(&[grant]).require("service.update", AccessRole::Deployer, stack);
        assert!(may("deployer", Some("shop")).is_ok() && may("admin", None).is_ok());
        assert!(may("deployer", None).unwrap_err().message().contains("needs the role admin"));
        let refused = may("viewer:shop", Some("shop")).unwrap_err();
        assert!(refused.message().contains("role deployer:shop, but token \"ci\" has viewer:shop"), "{refused}");
    }
}
