//! The actions `network.create` and `network.remove`. The object of the second is a network's id.

use rswarm_api::{Wire, pb};
use rswarm_client::{reference, shell};
use rswarm_types::access::AccessRole;
use rswarm_types::spec::{ENCRYPTED_OPTION, NetworkSpec, STACK_LABEL, SubnetSpec};
use rswarm_types::{NetworkId, validate};
use tonic::Status;

use super::{Dialog, Done, Effect, Run, unknown};
use crate::Context;
use crate::mirror::Mirror;
use crate::pages::networks::users;
use crate::view::{Badge, Tone, href_with, text};

pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, daemon) = (context.mirror()?, context.daemon.clone());
    match verb {
        "create" => {
            let spec = create(&mirror, dialog)?;
            dialog.warnings = daemon.network_warnings(&spec).await;
            let (name, request): (String, pb::NetworkSpec) = (spec.name.clone(), spec.to_pb());
            Ok(Box::pin(async move {
                daemon.change(request, |mut c, r| async move { c.create_network(r).await }).await?;
                let link = href_with("networks", &[("q", name.as_str())]);
                Ok(Done::new(format!("Created the network {name}")).then_open(link))
            }))
        }
        "remove" => {
            let (id, name) = remove(&mirror, dialog)?;
            Ok(Box::pin(async move {
                daemon.change(reference(&id.to_string()), |mut c, r| async move { c.remove_network(r).await }).await?;
                Ok(Done::new(format!("Removed the network {name}")).then_open("/networks"))
            }))
        }
        _ => Err(unknown(verb)),
    }
}

fn create(mirror: &Mirror, dialog: &mut Dialog) -> Result<NetworkSpec, Status> {
    dialog.ask("Create a network", "Create");
    dialog.summary = text("An overlay network connects services on all nodes.");
    let is_admin = mirror.rights.is_admin();
    let own = mirror.rights.named_stacks(AccessRole::Deployer).find(|_| !is_admin);
    let name = dialog.text("name", "Name", "");
    let stack = dialog.text("stack", "Stack", own.unwrap_or_default());
    // Deployers may use only automatic subnets.
    let subnets = if is_admin { dialog.text("subnets", "Subnets", "") } else { String::new() };
    let is_encrypted = dialog.check("encrypted", "Encrypt the traffic between nodes");
    let mut spec = NetworkSpec {
        attachable: dialog.check("attachable", "Allow standalone containers to connect"),
        internal: dialog.check("internal", "Restrict external access"),
        ipv6: dialog.check("ipv6", "Enable IPv6"),
        name,
        ..NetworkSpec::default()
    };
    if spec.name.is_empty() {
        return Err(dialog.needs(if is_admin {
            "Enter a name. Stack and subnets are optional."
        } else {
            "Enter a name."
        }));
    }
    let mut arguments: Vec<String> = ["network", "create", "--driver", "overlay"].map(String::from).into();
    if !stack.is_empty() {
        if let Some(violation) = validate::stack_name(&stack) {
            return Err(Status::invalid_argument(violation.to_string()));
        }
        if !spec.name.starts_with(&format!("{stack}_")) {
            spec.name = format!("{stack}_{}", spec.name);
        }
        spec.labels.insert(STACK_LABEL.into(), stack.clone());
        arguments.extend(["--label".to_owned(), format!("{STACK_LABEL}={stack}")]);
    } else if !is_admin {
        return Err(dialog.needs("Enter the stack that the network belongs to."));
    }
    for given in subnets.split([' ', ',']).filter(|given| !given.is_empty()) {
        let invalid = format!("invalid subnet {given:?}\nallowed: ADDRESS/LENGTH, e.g. 10.9.0.0/24 or fd00:9::/64");
        let Ok(subnet) = given.parse() else { return Err(Status::invalid_argument(invalid)) };
        let mut subnet = SubnetSpec { subnet, gateway: None, range: None, aux_addresses: Default::default() };
        subnet.subnet = subnet.subnet.trunc();
        arguments.extend(["--subnet".to_owned(), subnet.subnet.to_string()]);
        spec.ipam.subnets.push(subnet);
    }
    if is_encrypted {
        spec.driver_opts.insert(ENCRYPTED_OPTION.into(), String::new());
        arguments.extend(["--opt".to_owned(), ENCRYPTED_OPTION.to_owned()]);
    }
    let flags = [(spec.attachable, "--attachable"), (spec.internal, "--internal"), (spec.ipv6, "--ipv6")];
    arguments.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned()));
    arguments.push(spec.name.clone());
    dialog.command = shell::command(&arguments.iter().map(String::as_str).collect::<Vec<&str>>());
    let violations: Vec<String> = validate::network_spec(&spec).iter().map(ToString::to_string).collect();
    if !violations.is_empty() {
        return Err(Status::invalid_argument(violations.join("\n")));
    }
    if !mirror.can_change(&spec.name, &spec.labels) {
        return Err(Status::permission_denied(format!("you are not a deployer of the stack {stack:?}")));
    }
    if mirror.networks.values().any(|network| network.spec.name == spec.name) {
        return Err(Status::already_exists(format!("network {:?} already exists; choose another name", spec.name)));
    }
    Ok(spec)
}

fn remove(mirror: &Mirror, dialog: &mut Dialog) -> Result<(NetworkId, String), Status> {
    let found = dialog.object.parse::<NetworkId>().ok().and_then(|id| mirror.networks.get(&id));
    let network = found.ok_or_else(|| Status::not_found("the network no longer exists"))?;
    let name = network.spec.name.clone();
    dialog.ask(format!("Remove the network {name}?"), "Remove");
    dialog.is_dangerous = true;
    dialog.command = shell::command(&["network", "rm", &name]);
    if !mirror.can_change(&name, &network.spec.labels) {
        return Err(Status::permission_denied("only admins and the deployers of its stack can remove a network"));
    }
    let services = users(mirror).remove(&network.id).unwrap_or_default();
    if !services.is_empty() {
        let badge = Some(Badge::new(Tone::Warning, "Uses it"));
        for service in services {
            dialog.effects.push(Effect { badge: badge.clone(), ..Effect::new("service", service.spec.name.as_str()) });
        }
        return Err(Status::failed_precondition(format!(
            "network {name:?} is in use; remove these services first, or take them off the network"
        )));
    }
    dialog.summary = text("Its subnets become free for other networks.");
    if network.spec.ingress {
        let warning = "This is the routing mesh. No service can publish ports in ingress mode until you create \
                       another one: rswarm network create --driver overlay --ingress NAME";
        dialog.warnings.push(warning.into());
    }
    Ok((network.id, name))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::example::{self, Example};
    use crate::mirror::stack_of;

    fn created(grant: &str, values: Value) -> Result<(NetworkSpec, String), String> {
        let mirror = Example::default().with_grants(&[grant]).mirror;
        let mut dialog = Dialog::new(String::new(), values.as_object().unwrap().clone());
        let spec = create(&mirror, &mut dialog).map_err(|status| status.message().to_owned())?;
        Ok((spec, dialog.command))
    }

    #[test]
    fn the_command_has_every_option_of_the_new_network() {
        let values = json!({ "name": "sealed", "subnets": "10.9.0.7/24", "encrypted": true, "internal": true });
        let (spec, command) = created("admin", values).unwrap();
        assert!(spec.is_encrypted() && spec.internal && !spec.attachable && spec.ipam.subnets.len() == 1);
        let flags = "--driver overlay --subnet 10.9.0.0/24 --opt encrypted --internal";
        assert_eq!(command, format!("rswarm network create {flags} sealed"));
    }

    #[test]
    fn the_network_of_a_deployer_gets_the_prefix_and_the_label_of_the_stack() {
        let (spec, _) = created("deployer:shop", json!({ "name": "front" })).unwrap();
        assert_eq!((spec.name.as_str(), stack_of(&spec.labels)), ("shop_front", Some("shop")));
    }

    #[test]
    fn invalid_input_is_refused_in_the_preview() {
        for (grant, values, expected) in [
            ("admin", json!({ "name": "a", "subnets": "10.9" }), "invalid subnet \"10.9\""),
            ("admin", json!({ "name": "a b" }), "invalid "),
            ("admin", json!({ "name": "shop_back" }), "already exists"),
            ("deployer:shop", json!({ "name": "a", "stack": "blog" }), "not a deployer"),
        ] {
            let refusal = created(grant, values).unwrap_err();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }

    #[test]
    fn a_network_in_use_is_refused_with_its_services() {
        let mirror = example::cluster();
        let id = mirror.networks.values().find(|network| network.spec.name == "mail_back").unwrap().id;
        let mut dialog = Dialog::new(id.to_string(), Default::default());
        assert!(remove(&mirror, &mut dialog).unwrap_err().message().contains("is in use"));
        let titles: Vec<&str> = dialog.effects.iter().map(|effect| effect.title.as_str()).collect();
        assert_eq!(titles, ["mail_queue", "mail_relay"]);
    }
}
