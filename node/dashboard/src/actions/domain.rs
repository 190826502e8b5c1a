//! The action `domain.retry`. Its object is a host name.

use rswarm_client::{reference, shell};
use tonic::Status;

use super::{Dialog, Done, Run, unknown};
use crate::Context;
use crate::pages::domains::{host, is_delayed};
use crate::view::text;

pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    if verb != "retry" {
        return Err(unknown(verb));
    }
    let (mirror, name) = (context.mirror()?, dialog.object.clone());
    dialog.ask(format!("Retry the certificate of {name}?"), "Retry now");
    dialog.summary = text("Remove the cause first, because the authority limits the number of failed attempts.");
    dialog.command = shell::command(&["edge", "retry", &name]);
    if !mirror.rights.is_admin() {
        return Err(Status::permission_denied("only admins can retry a certificate"));
    }
    let mut failed = mirror.domains.domains.iter().filter(|domain| is_delayed(domain));
    let domain = failed.find(|domain| host(&domain.name).as_deref() == Some(name.as_str()));
    dialog.warnings.extend(domain.map(|domain| format!("The last attempt failed: {}", domain.detail)));
    let daemon = context.daemon.clone();
    Ok(Box::pin(async move {
        daemon.change(reference(&name), |mut c, r| async move { c.retry_certificate(r).await }).await?;
        Ok(Done::new(format!("Requesting a certificate for {name}")))
    }))
}
