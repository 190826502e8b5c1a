//! The action `doctor.run`.

use rswarm_types::access::AccessRole;
use tonic::Status;

use super::{Dialog, Done, Run, unknown};
use crate::view::text;
use crate::{Context, calls};

pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    if verb != "run" {
        return Err(unknown(verb));
    }
    dialog.ask("Examine the cluster?", "Run doctor");
    dialog.summary = text("Each node checks itself, and sends probes to the others. This changes nothing.");
    dialog.command = "rswarm doctor".into();
    if !context.mirror()?.rights.has(AccessRole::Viewer, None) {
        return Err(Status::permission_denied("doctor needs a role for the whole cluster"));
    }
    let context = context.clone();
    Ok(Box::pin(async move {
        context.repeat(&calls::DIAGNOSE);
        Ok(Done::new("Examining the cluster. The overview shows the result.").then_open("/"))
    }))
}
