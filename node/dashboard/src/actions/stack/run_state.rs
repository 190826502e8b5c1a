//! Stops and starts the services of a stack.

use rswarm_client::human::{capital, tasks};
use rswarm_client::shell;
use rswarm_types::stack::StackVerb;
use rswarm_types::standalone::StopOrder;
use tonic::Status;

use super::check_role;
use crate::Context;
use crate::actions::{Dialog, Done, Effect, Run};
use crate::pages::stack::members;
use crate::view::text;

pub fn switch(context: &Context, verb: StackVerb, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, daemon, name) = (context.mirror()?, context.daemon.clone(), dialog.object.clone());
    let is_stop = verb == StackVerb::Stop;
    let (word, done, summary) = match is_stop {
        true => (
            "stop",
            "Stopping",
            "The services keep their settings and data, and stay stopped until someone starts them.",
        ),
        false => ("start", "Starting", "Each service waits for its dependencies."),
    };
    dialog.ask(format!("{} the stack {name}?", capital(word)), capital(word));
    (dialog.summary, dialog.is_dangerous) = (text(summary), is_stop);
    check_role(&mirror, &name)?;
    let mut services = members(&mirror, &name);
    services.retain(|view| !view.service.spec.is_one_off() && view.service.is_stopped() != is_stop);
    let mut command = vec!["stack", word, &name];
    // Without names, the command would also repeat the jobs that have completed.
    command.extend(services.iter().filter(|_| !is_stop).map(|view| view.service.spec.key()));
    dialog.command = shell::command(&command);
    for view in &services {
        let note = if is_stop { format!("Stops {}", tasks(view.running)) } else { "Starts".into() };
        dialog.effects.push(Effect { note, ..Effect::new("service", &view.service.spec.name) });
    }
    let names: Vec<String> = services.iter().map(|view| view.service.spec.name.clone()).collect();
    if names.is_empty() {
        return Err(Status::already_exists(format!("stack {name} has no service to {word}")));
    }
    dialog.basis = names.join(" ");
    Ok(Box::pin(async move {
        daemon.switch(&name, verb, names, &StopOrder::default()).await?;
        Ok(Done::new(format!("{done} the stack {name}")))
    }))
}
