//! The commands `stack deploy --git`, `stack sync` and `stack unfollow`.

use std::path::PathBuf;

use rswarm_api::Wire as _;
use rswarm_client::source::Following;
use rswarm_types::follow::{EVERY_DEFAULT, FollowChange, FollowVerb, GitOption, GitSpec, OneDeploy, short_commit};
use rswarm_types::parse::format_duration;

use super::history::{Watch, present};
use crate::args::service_flags::WaitFlags;
use crate::args::stack::{Deploy, SyncStack, Wanted};
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::output::{line, note};
use crate::visible::visible_lines;
use crate::watch::{self, Look};

pub async fn follow(client: &Client, args: &Deploy, url: &str) -> Result<()> {
    let Wanted { files, no_build, prune, resolve_image, project, stack, .. } = &args.wanted;
    let (resolve, pull) = (resolve_image.as_deref(), project.pull.as_deref());
    let files_of_up = client.daemon().follows_files_of_up(stack).await.map_err(|status| client.explain(status))?;
    let options = [
        (files.compose, GitOption::Compose),
        (*no_build, GitOption::NoBuild),
        (*prune, GitOption::Prune),
        (files.strict, GitOption::Strict),
        (resolve == Some("always"), GitOption::ResolveAlways),
        (resolve == Some("changed"), GitOption::ResolveChanged),
        (resolve == Some("never"), GitOption::ResolveNever),
        (pull == Some("always"), GitOption::PullAlways),
        (pull == Some("never"), GitOption::PullNever),
        (files.compose_file.is_empty() && files_of_up, GitOption::FilesOfUp),
    ];
    let flags = options.into_iter().filter(|(is_set, _)| *is_set).map(|(_, option)| option).collect();
    let texts = |paths: &[PathBuf]| paths.iter().map(|path| path.display().to_string()).collect();
    let spec = GitSpec {
        url: url.to_owned(),
        every: args.git.every.unwrap_or(EVERY_DEFAULT),
        credentials: args.git.git_secret.clone().unwrap_or_default(),
        webhook: args.git.webhook_secret.clone().unwrap_or_default(),
        files: texts(&files.compose_file),
        env_files: texts(&files.env_file),
        profiles: files.profile.clone(),
        flags,
        data_from: project.data_from.clone().unwrap_or_default(),
    };
    if project.data_from.is_some() || project.expires.is_some() {
        client.daemon().check_upgraded().await.map_err(|status| client.explain(status))?;
    }
    let backup = args.wanted.backup.clone().unwrap_or_default();
    let (accept_data, variables) = (args.wanted.consent.accept_data.clone(), args.git.set.iter().cloned().collect());
    let once = OneDeploy {
        accept_data,
        backup,
        variables,
        expires: project.expires,
        is_dry_run: args.dry_run,
        ..OneDeploy::default()
    };
    deploy(client, stack, Some(spec), once, &args.wait).await
}

pub async fn unfollow(client: &Client, stack: &str) -> Result<()> {
    client.daemon().follow_stack(stack, FollowVerb::Stop).await.map_err(|status| client.explain(status))?;
    line(stack)
}

async fn record(client: &Client, stack: &str) -> Result<Following> {
    let following = client.daemon().follow_of(stack).await.map_err(|status| client.explain(status))?;
    following.ok_or_else(|| Error::NotFound(format!("stack {stack} follows no repository")))
}

pub async fn sync(client: &Client, args: SyncStack) -> Result<()> {
    if !args.show {
        let once = OneDeploy {
            accept_data: args.consent.accept_data,
            keep_data: args.keep_data,
            variables: args.set.into_iter().collect(),
            removed: args.unset,
            has_consent: args.yes,
            ..OneDeploy::default()
        };
        return deploy(client, &args.stack, None, once, &args.wait).await;
    }
    let Following { record: follow, running, drift } = record(client, &args.stack).await?;
    // A commit that changes no service has no entry in the history.
    let has_arrived = !follow.commit.is_empty() && !follow.failed.contains(&follow.commit) && follow.pause.is_empty();
    let rows = [
        ("Repository", follow.spec.url),
        ("Every", format_duration(follow.spec.every)),
        (
            "Webhook",
            if follow.spec.webhook.is_empty() {
                String::new()
            } else {
                format!("/hooks/{} at the dashboard's domain", args.stack)
            },
        ),
        ("Data from", follow.spec.data_from),
        ("Set up by", follow.author),
        (
            "Commit",
            format!("{}{}", follow.commit, if follow.failed.contains(&follow.commit) { " (failed)" } else { "" }),
        ),
        ("Running", if has_arrived { String::new() } else { running }),
        ("Variables", Vec::from_iter(follow.variables.into_keys()).join(", ")),
        ("Paused", follow.pause),
        ("Drift", drift.join(", ")),
        ("Refused", follow.rejection),
        ("Last poll", follow.poll_error),
        ("Messages", follow.notes + &follow.refusal),
    ];
    for (name, text) in rows.iter().filter(|(_, text)| !text.is_empty()) {
        line(&format!("{:12}{}", format!("{name}:"), visible_lines(text).replace('\n', &format!("\n{:12}", ""))))?;
    }
    Ok(())
}

/// Has the leader deploy the newest commit, and waits for the result. A `spec` starts following.
async fn deploy(client: &Client, stack: &str, spec: Option<GitSpec>, once: OneDeploy, flags: &WaitFlags) -> Result<()> {
    let protects = !["", rswarm_types::stack::NO_BACKUP].contains(&once.backup.as_str());
    let (is_dry_run, sets_variables) = (once.is_dry_run, once.changes_variables());
    let once = (once != OneDeploy::default()).then_some(once);
    let daemon = client.daemon();
    let known = daemon.follow_of(stack).await.map_err(|status| client.explain(status))?;
    let is_new = known.is_none_or(|known| known.record.is_only_tried());
    let (watch, verb) =
        (Watch::prepare(client, stack).await?, if spec.is_some() { FollowVerb::Start } else { FollowVerb::Sync });
    let change = FollowChange { stack: stack.to_owned(), verb, spec, once };
    client.change(change.to_pb(), async |mut c, r| c.follow_stack(r).await).await?;
    let mut own_version = None;
    let look = async || {
        let follow = record(client, stack).await?.record;
        own_version = own_version.or(Some(follow.version));
        if !follow.is_asked() || !follow.pause.is_empty() {
            return Ok(Look::Done(follow));
        }
        Ok(Look::Pending("the leader fetches the repository, and builds its images".into()))
    };
    let late = || Error::Failed(format!("the leader is still at work; look at: rswarm stack sync --show {stack}"));
    let follow = watch::until(flags.timeout, look).await?.ok_or_else(late)?;
    if is_dry_run {
        if follow.is_only_tried() {
            daemon.follow_stack(stack, FollowVerb::Stop).await.map_err(|status| client.explain(status))?;
        }
        return match follow.rejection.as_str() {
            "" if follow.plan.is_empty() => {
                Err(Error::Failed("another command has ended the dry run; try again".into()))
            }
            "" => line(&visible_lines(&follow.plan)),
            why => Err(Error::Failed(format!("cannot deploy this repository\n{why}"))),
        };
    }
    if !follow.rejection.is_empty() && sets_variables && verb == FollowVerb::Sync {
        return Err(unchanged_variables(stack, &follow.rejection));
    }
    if !follow.rejection.is_empty() {
        return Err(Error::Failed(format!(
            "cannot deploy this repository; stack {stack} still follows {} as before\n{}",
            follow.spec.url, follow.rejection
        )));
    }
    if let Some(why) = [&follow.pause, &follow.poll_error, &follow.refusal].into_iter().find(|why| !why.is_empty()) {
        if is_new {
            daemon.follow_stack(stack, FollowVerb::Stop).await.map_err(|status| client.explain(status))?;
        }
        let state = if is_new { "does not follow" } else { "goes on following" };
        let url = &follow.spec.url;
        return Err(Error::Failed(format!("cannot deploy {url}; stack {stack} {state} it\n{why}")));
    }
    if sets_variables && own_version != Some(follow.version) {
        return Err(Error::Failed(format!(
            "another command has replaced this deploy, and may have set other values\n       \
             look at: rswarm stack history {stack}"
        )));
    }
    follow.notes.lines().for_each(|text| note(&format!("{text}\n")));
    line(&format!("Deploying commit {} of {}", short_commit(&follow.commit), follow.spec.url))?;
    if flags.detach {
        return Ok(());
    }
    let (awaited, specs) = present(client, stack).await?;
    if !watch.follow(client, 0, &awaited, &specs, flags).await? {
        return Ok(());
    }
    super::data::after_deploy(client, stack, &specs, protects, flags).await
}

/// Returns the error of a `stack sync` whose new variables the cluster has dropped.
fn unchanged_variables(stack: &str, why: &str) -> Error {
    let start = format!("cannot deploy the newest commit; the variables of stack {stack} stay as they were");
    // An advised sync would lack the new values.
    let advice =
        "to try again with the new variables, add the advised flags to this command, or --yes for a plain sync";
    Error::Failed(format!("{start}\n{why}\n       {advice}"))
}
