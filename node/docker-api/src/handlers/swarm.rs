//! Handles `/swarm`: the cluster's settings, and how this node joins and leaves it.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bollard_stubs::models::{SwarmInitRequest, SwarmJoinRequest, SwarmSpec, SwarmUnlockRequest};
use http::StatusCode;
use rswarm_api::{Reason, Wire, pb};
use rswarm_types::NodeId;
use rswarm_types::access::Rights;
use rswarm_types::cluster::Cluster;
use rswarm_types::spec::{Availability, Role};
use serde_json::Value;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::answer::{ApiError, Response, empty, json, ok, violates};
use crate::docker_json;
use crate::folded::field;
use crate::json::{Json, Object};
use crate::node_info::PATIENCE;
use crate::request::{Request, typed};
use crate::server::Engine;
use crate::specs::{cluster_spec, first_cluster_spec, given_settings, next_root};

const IN_A_SWARM: &str =
    "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.";
const NOT_IN_A_SWARM: &str = "This node is not part of a swarm";
const MANAGER_LEAVES: &str = "You are attempting to leave the swarm on a node that is participating as a manager.";
const NO_TOKEN: &str = "rpc error: code = InvalidArgument desc = A valid join token is necessary to join this cluster";
/// Replaces the join tokens for other roles. Libraries read the cluster's settings from the same answer, so the request
/// must not fail, and `docker swarm join-token` prints whatever it gets.
const HIDDEN_TOKEN: &str = "ONLY-ADMINS-CAN-SEE-JOIN-TOKENS";
/// Maximum time to wait until an unlocked manager is active, and the pause between two checks.
const ACTIVE_WITHIN: Duration = Duration::from_secs(5);
const ACTIVE_POLL: Duration = Duration::from_millis(20);

fn unavailable(text: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text)
}

async fn cluster(engine: &Engine) -> Result<Cluster, ApiError> {
    let cluster = engine.daemon.read(pb::Empty {}, |mut c, r| async move { c.get_cluster(r).await }).await?;
    Ok(Wire::from_pb(cluster)?)
}

pub async fn inspect(engine: &Engine) -> Result<Response, ApiError> {
    let cluster = cluster(engine).await?;
    // Other roles see the settings, but must not add nodes.
    let tokens = match engine.token.as_ref().is_none_or(Rights::is_admin) {
        true => engine.daemon.read(pb::Empty {}, |mut c, r| async move { c.get_tokens(r).await }).await?,
        false => pb::JoinTokens { worker: HIDDEN_TOKEN.into(), manager: HIDDEN_TOKEN.into() },
    };
    let tokens = Object::new().with("Worker", tokens.worker).with("Manager", tokens.manager);
    Ok(ok(docker_json::cluster(&cluster).with("JoinTokens", tokens)))
}

/// Waits until the managers have encrypted or decrypted their files according to the autolock setting, because the
/// client may restart them after the response.
async fn apply_autolock(engine: &Engine) -> Result<(), ApiError> {
    for manager in engine.daemon.apply_autolock().await? {
        let pb::PendingManager { name, reason } = manager;
        tracing::warn!(manager = name, reason, "a manager does not follow the new autolock setting yet");
    }
    Ok(())
}

/// Reads `Availability`, which the generated request types do not have.
fn availability(given: &Value) -> Result<Availability, ApiError> {
    let word = given.get("Availability").and_then(Value::as_str).filter(|word| !word.is_empty()).unwrap_or("active");
    word.parse().map_err(|error| ApiError::invalid(format!("invalid Availability {error}")))
}

/// Rejects addresses that Docker rejects too, in its words.
fn check_addresses(given: &Value) -> Result<(), ApiError> {
    let text = |name: &str| field(given, name).and_then(Value::as_str);
    // Clients may leave out the field, but not leave it empty.
    if text("ListenAddr") == Some("") {
        return Err(ApiError::invalid("invalid ListenAddr \"\": invalid empty address"));
    }
    let is_wildcard = |address: &str| {
        let ip = address.parse::<IpAddr>().ok().or_else(|| Some(address.parse::<SocketAddr>().ok()?.ip()));
        ip.is_some_and(|ip| ip.is_unspecified())
    };
    for (name, kind, port) in [
        ("AdvertiseAddr", "advertise address", "with optional port number"),
        ("DataPathAddr", "data path address", "without a port number"),
    ] {
        if text(name).is_some_and(is_wildcard) {
            let text = format!("{kind} must be a non-zero IP address or network interface ({port})");
            return Err(ApiError::invalid(text));
        }
    }
    Ok(())
}

pub async fn init(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let given = asked.value().await?;
    check_addresses(&given)?;
    let availability = availability(&given)?;
    let is_locked = given.get("AutoLockManagers").and_then(Value::as_bool) == Some(true);
    let given: SwarmInitRequest = typed(given)?;
    // A node that is in no cluster creates a new one, with or without `ForceNewCluster`.
    let is_forced =
        given.force_new_cluster == Some(true) && engine.daemon.brief_info().await?.swarm_state != "inactive";
    let given_flags = given_settings(&given, is_locked);
    let is_locked = given_flags.iter().any(|flag| flag == "autolock");
    // Docker's client always sends "active". With `ForceNewCluster`, this must not change the node's availability.
    let availability = Some(availability).filter(|availability| *availability != Availability::Active);
    let request = pb::InitRequest {
        advertise_address: given.advertise_addr.clone().unwrap_or_default(),
        listen_address: given.listen_addr.clone().unwrap_or_default(),
        data_path_address: given.data_path_addr.clone().unwrap_or_default(),
        availability: availability.map(|availability| availability.to_pb()),
        force_new_cluster: is_forced,
        given: given_flags,
        spec: Some(first_cluster_spec(given, is_locked)?.to_pb()),
        site: None,
    };
    let made = engine.daemon.node(request, |mut c, r| async move { c.init(r).await }).await;
    let reply = made.map_err(|status| match status.code() {
        Code::AlreadyExists => unavailable(IN_A_SWARM),
        _ => status.into(),
    })?;
    // Only an existing cluster needs this: the manager of a new one is locked from the start.
    if is_forced && is_locked {
        apply_autolock(engine).await?;
    }
    let node: NodeId = Wire::from_pb(reply.node)?;
    Ok(json(StatusCode::OK, &Json::from(node.to_string())))
}

/// Converts an error about a join token to Docker's message.
fn not_joined(status: Status) -> ApiError {
    match (Reason::of(&status), status.code()) {
        (Some(Reason::WrongToken), Code::InvalidArgument) => {
            ApiError::invalid(format!("invalid join token: {}", status.message()))
        }
        (Some(Reason::WrongToken), _) => ApiError::invalid(format!("{NO_TOKEN}: {}", status.message())),
        _ => status.into(),
    }
}

pub async fn join(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let given = asked.value().await?;
    check_addresses(&given)?;
    let availability = availability(&given)?;
    let given: SwarmJoinRequest = typed(given)?;
    let remotes = given.remote_addrs.unwrap_or_default();
    if given.join_token.as_ref().is_none_or(String::is_empty) {
        return Err(ApiError::invalid(NO_TOKEN));
    }
    let mut last = ApiError::invalid("at least one RemoteAddr is required to join");
    for remote in remotes.into_iter().filter(|remote| !remote.is_empty()) {
        let request = pb::JoinRequest {
            remote,
            token: given.join_token.clone().unwrap_or_default(),
            advertise_address: given.advertise_addr.clone().unwrap_or_default(),
            listen_address: given.listen_addr.clone().unwrap_or_default(),
            data_path_address: given.data_path_addr.clone().unwrap_or_default(),
            availability: availability.to_pb(),
            other_remotes: Vec::new(),
            site: None,
        };
        match engine.daemon.node(request, |mut c, r| async move { c.join(r).await }).await {
            Ok(_) => return Ok(empty(StatusCode::OK)),
            Err(status) if status.code() == Code::AlreadyExists => return Err(unavailable(IN_A_SWARM)),
            // Try the next address, because another manager may be reachable.
            Err(status) if status.code() == Code::Unavailable => last = status.into(),
            Err(status) => return Err(not_joined(status)),
        }
    }
    Err(last)
}

/// Returns Docker's reason why a manager may not leave without `force`. The arguments are the numbers of managers,
/// including this one.
fn manager_leaves(reachable: usize, unreachable: usize) -> String {
    let mut text = MANAGER_LEAVES.to_owned();
    if (reachable, unreachable) == (1, 0) {
        return text
            + " Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message.";
    }
    if reachable <= unreachable + 2 {
        text += &format!(
            " Removing this node leaves {} managers out of {}. Without a Raft quorum your swarm will be inaccessible.",
            reachable.saturating_sub(1),
            reachable + unreachable
        );
    }
    text + " The only way to restore a swarm that has lost consensus is to reinitialize it with `--force-new-cluster`. Use \
            `--force` to suppress this message."
}

/// Refuses to take a manager out of the cluster. `rswarm leave` demotes it first, but Docker's clients expect an error.
async fn check_leaves(engine: &Engine) -> Result<(), ApiError> {
    let info = engine.daemon.info().await?;
    if !info.is_manager || info.swarm_state != "active" {
        return Ok(());
    }
    // Without an answer, all other managers count as unreachable.
    let asked = engine.daemon.nodes(pb::ListNodesRequest { managers: true, ..Default::default() });
    let nodes = timeout(PATIENCE, asked).await.ok().and_then(Result::ok).unwrap_or_default();
    let managers = nodes.iter().filter(|view| view.node.membership.role == Role::Manager);
    let (reachable, unreachable): (Vec<_>, Vec<_>) = managers.partition(|view| view.is_reachable);
    Err(unavailable(manager_leaves(reachable.len(), unreachable.len())))
}

pub async fn leave(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let request = pb::LeaveRequest { force: asked.is("force") };
    if !request.force {
        check_leaves(engine).await?;
    }
    let left = engine.daemon.node(request, |mut c, r| async move { c.leave(r).await }).await;
    left.map_err(|status| match status.code() {
        Code::FailedPrecondition => unavailable(NOT_IN_A_SWARM),
        Code::Aborted if Reason::of(&status) == Some(Reason::LastManager) => unavailable(manager_leaves(1, 0)),
        Code::Aborted => unavailable(status.message()),
        _ => status.into(),
    })?;
    Ok(empty(StatusCode::OK))
}

/// Updates the settings, and replaces the join tokens, the unlock key or the root certificate on request.
pub async fn update(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let version = asked.object_version("swarm")?;
    let given: SwarmSpec = asked.object().await?;
    let cluster = cluster(engine).await?;
    if version != cluster.meta.version {
        return Err(ApiError::internal("rpc error: code = Unknown desc = update out of sequence"));
    }
    let next_root = next_root(&given, cluster.roots_counted());
    let spec = cluster_spec(given, &cluster.spec)?;
    let is_locked = spec.autolock;
    let rotate_unlock_key = is_locked && asked.is("rotateManagerUnlockKey");
    if spec != cluster.spec || rotate_unlock_key {
        let request = pb::UpdateClusterRequest { version, spec: Some(spec.to_pb()), rotate_unlock_key };
        let updated = engine.daemon.change(request, |mut c, r| async move { c.update_cluster(r).await }).await;
        updated.map_err(|status| match violates(&status, "cert-expiry") {
            // Docker has the same limit, so return its message.
            true => {
                ApiError::invalid("rpc error: code = InvalidArgument desc = minimum certificate expiry time is: 1h0m0s")
            }
            false => status.into(),
        })?;
    }
    let request =
        pb::RotateTokensRequest { worker: asked.is("rotateWorkerToken"), manager: asked.is("rotateManagerToken") };
    if request.worker || request.manager {
        engine.daemon.change(request, |mut c, r| async move { c.rotate_tokens(r).await }).await?;
    }
    if let Some(request) = next_root {
        engine.daemon.change(request, |mut c, r| async move { c.change_root(r).await }).await?;
    }
    // Do this even if autolock was already on, because an earlier call may have been interrupted.
    if is_locked || cluster.spec.autolock {
        apply_autolock(engine).await?;
    }
    Ok(empty(StatusCode::OK))
}

/// Returns the unlock key. It is empty if managers are not locked, and clients then show a message of their own.
pub async fn unlock_key(engine: &Engine) -> Result<Response, ApiError> {
    let key = engine.daemon.read(pb::Empty {}, |mut c, r| async move { c.get_unlock_key(r).await }).await?;
    Ok(ok(Object::new().with("UnlockKey", key.text)))
}

pub async fn unlock(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let given: SwarmUnlockRequest = asked.object().await?;
    let request = pb::UnlockKey { text: given.unlock_key.unwrap_or_default(), ..Default::default() };
    let unlocked = engine.daemon.node(request, |mut c, r| async move { c.unlock(r).await }).await;
    unlocked.map_err(|status| match status.code() {
        Code::FailedPrecondition => unavailable(NOT_IN_A_SWARM),
        _ => status.into(),
    })?;
    // Clients expect the node to be active now. It stays pending while most of the other managers are locked.
    let active = async {
        while engine.daemon.brief_info().await.is_ok_and(|info| info.swarm_state == "pending") {
            tokio::time::sleep(ACTIVE_POLL).await;
        }
    };
    let _ = tokio::time::timeout(ACTIVE_WITHIN, active).await;
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_leaving_manager_is_warned_of_the_consequences() {
        let lost = "Without a Raft quorum";
        for (reachable, unreachable, words, absent) in [
            (1, 0, "Removing the last manager erases all current state", "--force-new-cluster"),
            (2, 0, "leaves 1 managers out of 2", "last manager"),
            (3, 0, "Use `--force` to suppress this message", lost),
            (3, 1, "leaves 2 managers out of 4", "last manager"),
        ] {
            let text = manager_leaves(reachable, unreachable);
            assert!(text.starts_with(MANAGER_LEAVES) && text.contains(words) && !text.contains(absent), "{text}");
        }
    }

    #[test]
    fn an_advertised_address_cannot_be_a_wildcard() {
        for (given, words) in [
            (json!({ "ListenAddr": "" }), "invalid ListenAddr"),
            (json!({ "AdvertiseAddr": "0.0.0.0" }), "advertise address must be a non-zero IP address"),
            (json!({ "AdvertiseAddr": "[::]:2377" }), "advertise address must be a non-zero IP address"),
            (json!({ "dataPathAddr": "0.0.0.0:2000" }), "data path address must be a non-zero IP"),
        ] {
            assert!(check_addresses(&given).unwrap_err().text.contains(words), "{given}");
        }
        let good = json!({ "ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "eth0", "DataPathAddr": "" });
        assert_eq!(check_addresses(&good), Ok(()));
    }

    #[test]
    fn an_invalid_token_gives_dockers_error() {
        let refused = |status: Status| not_joined(Reason::WrongToken.on(status)).text;
        assert!(refused(Status::invalid_argument("it is cut off")).starts_with("invalid join token: "));
        assert!(
            refused(Status::permission_denied("it was rotated")).contains("A valid join token is necessary to join")
        );
        assert_eq!(not_joined(Status::permission_denied("too old")).text, "too old");
    }
}
