//! The command `audit`.

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_client::{Attempts, Next};

use crate::args::access::Audit;
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::logs::moment;
use crate::output::out;
use crate::patience::hush;
use crate::render::audit::Printer;

/// Pause before the command asks again after it has lost its manager.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub async fn run(client: &Client, args: &Audit) -> Result<()> {
    let (mut request, mut printer) = (request(args, jiff::Timestamp::now())?, Printer::new(&args.list, args.no_trunc));
    // The index of the newest entry that was printed or skipped; `None` before the first answer.
    let mut seen: Option<u64> = None;
    // An entry whose work goes on comes a second time, with its result.
    let mut open = BTreeSet::new();
    loop {
        let mut batches = client.read(request.clone(), async |mut c, r| c.read_audit(r).await).await?;
        let mut entries = Vec::new();
        let lost = loop {
            let batch = match batches.message().await {
                Ok(Some(batch)) => batch,
                Ok(None) => return Ok(()),
                Err(status) => break status,
            };
            let is_new =
                |entry: &pb::AuditEntry| Some(entry.index) > seen || !is_open(entry) && open.contains(&entry.index);
            entries.extend(batch.entries.into_iter().filter(is_new));
            // The columns are aligned over all entries that are already in the log.
            if batch.is_current {
                let is_skipped = seen.is_none() && args.tail == Some(0);
                seen = entries.iter().map(|entry| entry.index).max().max(seen).or(Some(0));
                for entry in &entries {
                    if is_open(entry) {
                        open.insert(entry.index)
                    } else {
                        open.remove(&entry.index)
                    };
                }
                out(&printer.text(if is_skipped { &[] } else { entries.as_slice() })?)?;
                entries.clear();
                hush();
            }
        };
        if !args.follow || Attempts::new(false)?.next(&lost) == Next::Fail {
            return Err(client.explain(lost));
        }
        if seen.is_some() {
            // Any number of entries may have been written in the meantime.
            request.limit = 0;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn is_open(entry: &pb::AuditEntry) -> bool {
    entry.work.as_ref().is_some_and(|work| work.ended.is_none())
}

fn request(args: &Audit, now: jiff::Timestamp) -> Result<pb::AuditRequest> {
    // In the request, 0 and empty texts match everything.
    let time = |flag: &str, text: Option<&str>| -> Result<u64> {
        text.map_or(Ok(0), |text| Ok((moment(flag, text, now)? / 1_000_000).max(1)))
    };
    let name = |flag: &str, text: Option<&str>| match text {
        Some("") => Err(Error::Usage(format!("invalid {flag}: the name is empty"))),
        text => Ok(text.unwrap_or_default().to_owned()),
    };
    Ok(pb::AuditRequest {
        follow: args.follow,
        since: time("--since", args.since.as_deref())?,
        until: time("--until", args.until.as_deref())?,
        caller: name("--caller", args.caller.as_deref())?,
        stack: name("--stack", args.stack.as_deref())?,
        object: name("--object", args.object.as_deref())?,
        limit: args.tail.map_or(0, |tail| tail.max(1)),
        before: 0,
        changes_only: args.changes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Command, Lazy, parse};

    fn asked(flags: &str) -> Result<pb::AuditRequest> {
        let line = format!("rswarm audit {flags}");
        let Command::Audit(Lazy(args)) = parse(line.split_whitespace().map(Into::into)).unwrap().command else {
            panic!()
        };
        request(&args, jiff::Timestamp::from_second(1_000).unwrap())
    }

    #[test]
    fn a_given_filter_never_matches_everything() {
        assert_eq!(asked("").unwrap(), pb::AuditRequest::default());
        let request = asked("--since 1m --until 0.0 --tail 0 --stack shop --changes").unwrap();
        assert_eq!((request.since, request.until, request.limit), (940_000, 1, 1));
        assert!(request.stack == "shop" && request.changes_only);
        for flags in ["--stack=", "--caller=", "--object=", "--since soon"] {
            assert_eq!(asked(flags).unwrap_err().code(), 2, "{flags}");
        }
    }
}
