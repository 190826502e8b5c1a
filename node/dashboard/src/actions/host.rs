//! The actions `host.VERB`: the command for new hosts, their registry logins, their images and their containers.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use rswarm_api::pb;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_client::{human, shell};
use rswarm_types::registry_login::{self, RegistryLogin};
use tonic::Status;

use super::{Dialog, Done, Run, unknown};
use crate::Context;
use crate::view::text;

pub fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    if !context.mirror()?.rights.is_admin() {
        return Err(Status::permission_denied("only admins can add nodes and logins, or change images and containers"));
    }
    let (daemon, node) = (context.daemon.clone(), dialog.object.clone());
    let container = dialog.given::<Option<String>>("container")?.unwrap_or_default();
    let (order, word, done) = match verb {
        "join" => return join(context, dialog),
        "login" => return login(context, dialog),
        "prune" if dialog.check("all", "Also remove unused images that have a name") => (Verb::PruneAll, "", ""),
        "prune" => (Verb::Prune, "", ""),
        "start" => (Verb::Start, "start", "Started"),
        "stop" => (Verb::Stop, "stop", "Stopped"),
        "remove" => (Verb::Remove, "rm", "Removed"),
        _ => return Err(unknown(verb)),
    };
    dialog.is_dangerous = matches!(order, Verb::PruneAll | Verb::Remove);
    if word.is_empty() {
        dialog.ask(format!("Prune the images of {node}?"), "Prune");
        dialog.summary =
            text("Removes unused images without a name, and unused build cache. Containers and volumes stay.");
        dialog.command = format!(
            "rswarm image prune{0} && rswarm builder prune{0}",
            if dialog.is_dangerous { " --all" } else { "" }
        );
    } else {
        dialog.ask(format!("{} {container} on {node}?", human::capital(verb)), human::capital(verb));
        dialog.summary = text(if dialog.is_dangerous {
            "Deletes the container's own files and its log. Its volumes stay."
        } else {
            ""
        });
        dialog.command = shell::command(&[word, &container]);
    }
    Ok(Box::pin(async move {
        let request = pb::UpkeepOrder { node, verb: order.into(), container: container.clone(), ..Default::default() };
        let freed = daemon.change(request, |mut c, r| c.keep_up_node(r)).await?.reclaimed;
        Ok(Done::new(if done.is_empty() {
            format!("Freed {}", human::size(freed))
        } else {
            format!("{done} {container}")
        }))
    }))
}

fn join(context: &Context, dialog: &mut Dialog) -> Result<Run, Status> {
    dialog.ask("Add a node?", "Show the command");
    dialog.summary = text("Install rswarm on the machine, and run the command there. Whoever has it can add nodes.");
    let role = dialog.choice("role", "Role", &[("worker", "worker"), ("manager", "manager")], "worker")?;
    dialog.command = shell::command(&["join-token", &role]);
    let (mirror, daemon) = (context.mirror()?, context.daemon.clone());
    let mut managers =
        mirror.nodes.values().map(|row| &row.view.node).filter(|node| node.membership.is_voter && !node.is_lost());
    let address = managers
        .find_map(|node| node.description.control_address)
        .ok_or_else(|| Status::unavailable("no manager is ready"))?;
    Ok(Box::pin(async move {
        let tokens = daemon.read(pb::Empty {}, |mut c, r| c.get_tokens(r)).await?;
        let line = shell::command(&[
            "join",
            "--token",
            if role == "worker" { &tokens.worker } else { &tokens.manager },
            &address.to_string(),
        ]);
        Ok(Done { secret: Some(line), ..Done::new(format!("Run this on the new {role}")) })
    }))
}

fn login(context: &Context, dialog: &mut Dialog) -> Result<Run, Status> {
    dialog.ask("Store a registry login?", "Store");
    dialog.summary = text("The deployers of these stacks can run every image that the login can pull.");
    let registry = registry_login::host(&dialog.text("registry", "Registry", "docker.io")).to_owned();
    let (user, password) = (dialog.text("user", "User", ""), dialog.password("password", "Password"));
    let stacks = dialog.text("stacks", "Stacks", "").replace(',', " ").split_whitespace().collect::<Vec<_>>().join(",");
    if [&user, &password, &stacks].iter().any(|value| value.is_empty()) {
        return Err(dialog.needs("Enter the user, the password, and the names of stacks or * for all services."));
    }
    let adds = dialog.given::<Option<String>>("id")?.is_none();
    dialog.command = shell::command(&["login", "--stack", &stacks, "--username", &user, &registry]);
    let (daemon, auth) = (context.daemon.clone(), serde_json::json!({ "username": user, "password": password }));
    Ok(Box::pin(async move {
        daemon
            .store_login(
                RegistryLogin { registry: &registry, user: &user, stacks: &stacks },
                URL_SAFE.encode(auth.to_string()),
                adds,
            )
            .await?;
        Ok(Done::new(format!("Stored the login for {registry}")))
    }))
}
