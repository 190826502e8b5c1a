//! The actions `node.VERB`.

use tonic::Status;

use super::{Dialog, Run, unknown};
use crate::Context;

pub async fn plan(_context: &Context, verb: &str, _dialog: &mut Dialog) -> Result<Run, Status> {
    Err(unknown(verb))
}
