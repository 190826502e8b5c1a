//! The command `events`.

use rswarm_api::pb;
use rswarm_client::EventStream;
use rswarm_client::moment::time;

use crate::args::events::Events;
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::output::{note, out};
use crate::patience::hush;
use crate::render::events::{FILTERS, Form, is_wanted};

pub async fn run(client: &Client, args: Events) -> Result<()> {
    let filters = Filters::parse(&args.filter, &FILTERS)?;
    filters.check("scope", &["local", "swarm"])?;
    let form = Form::read(args.format.as_deref())?;
    let (since, until) = (moment("--since", args.since.as_deref())?, moment("--until", args.until.as_deref())?);
    let mut events = EventStream::new(client.daemon(), pb::EventsRequest { since, until });
    hush();
    while let Some((scope, event)) = events.next().await.map_err(|status| client.explain(status))? {
        if event.missing > 0 {
            note(&format!("warning: {} events are missing, because there were too many\n", event.missing));
        }
        if is_wanted(&event, scope, &filters) {
            out(&(form.line(&event, scope)? + "\n"))?;
        }
    }
    Ok(())
}

/// Parses the value of `--since` or `--until`: a time, or how long ago.
pub(super) fn moment(flag: &str, text: Option<&str>) -> Result<u64> {
    let Some(text) = text else { return Ok(0) };
    time(text, jiff::Timestamp::now()).map(|at| at.max(1)).ok_or_else(|| {
        Error::Usage(format!(
            "invalid {flag} \"{text}\": not a time\n       allowed: 2026-01-02T13:23:37Z, 2026-01-02, Unix seconds, or how long ago, e.g. 42m"
        ))
    })
}
