//! The action `stack.deploy`. It reads only what the browser has sent and the cluster keeps, and builds no images.

use std::convert::Infallible;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use rswarm_api::{pb, status};
use rswarm_client::deploy::{Caller, Options, Prepared, Project, Reason, Refused, check_files, prepare};
use rswarm_client::plan::{self as words, Entry};
use rswarm_client::shell;
use rswarm_stack::source::{parse_variables, variables_text};
use rswarm_types::source::StackSource;
use serde::Serialize;
use serde_json::json;
use tonic::Status;

use super::check_role;
use super::source::{self, Mark, Remark};
use crate::Context;
use crate::actions::{Dialog, Done, Run};
use crate::calls::explain;
use crate::pages::service::network_names;
use crate::pages::stack::Planned;
use crate::view::{count, href};

/// The details that the page draws beside the file and inside it.
#[derive(Default, Serialize)]
struct Details {
    remarks: Vec<Remark>,
    /// Absent if the files have errors, or are only a draft.
    entries: Option<Vec<Planned>>,
    marks: Vec<Mark>,
    /// The stack's basis, if it is no longer that of the opened files.
    newer: String,
    /// The managers have refused the plan, which a consent to other data may change.
    is_refused: bool,
}

/// The files and logins on the server's machine belong to somebody else, so this caller has none.
pub struct Browser;

impl Caller for Browser {
    type Error = Infallible;
    const IS_SERVER: bool = true;
}

pub async fn plan(context: &Context, dialog: &mut Dialog) -> Result<Run, Status> {
    let mut details = Details::default();
    let planned = plan_with(context, dialog, &mut details).await;
    dialog.details = json!(details);
    planned
}

async fn plan_with(context: &Context, dialog: &mut Dialog, details: &mut Details) -> Result<Run, Status> {
    let (mirror, name) = (context.mirror()?, dialog.object.clone());
    dialog.ask(format!("Deploy the stack {name}?"), "Deploy");
    let options = Options {
        stack: name.clone(),
        compose: is_set(dialog, "is_compose")?,
        prune: is_set(dialog, "prunes")?,
        rolls_back_on_failure: is_set(dialog, "rolls_back")?,
        can_ask: true,
        accept_data: dialog.given::<Option<Vec<String>>>("accept_data")?.unwrap_or_default(),
        ..Options::default()
    };
    let mut upload = uploaded(dialog)?;
    if name.is_empty() {
        return Err(dialog.needs("Enter the name of the stack."));
    }
    check_role(&mirror, &name)?;
    let opened = dialog.given::<Option<String>>("opened")?.filter(|basis| !basis.is_empty());
    if let Some(basis) = &opened {
        let now = context.daemon.stack_source(&name, 0, false).await?;
        if now.basis != *basis {
            details.newer = now.basis;
            return Err(Status::aborted(
                "somebody has changed this stack since you opened it; your text is still here",
            ));
        }
        // The browser has only the files, and the variables with one line.
        let mut variables = now.source.variables;
        parse_variables(&variables_text(&upload.variables), &mut variables).map_err(Status::invalid_argument)?;
        upload = StackSource { compose: upload.compose, files: upload.files, variables, ..now.source };
        details.remarks.extend(now.warnings.iter().flat_map(|warning| source::warnings(warning)));
    }
    let project = match opened {
        Some(basis) => Project::Stored { source: upload.clone(), basis },
        None => Project::Upload(upload.clone()),
    };
    // A plan asks the registries, which limit the number of requests. So it does not follow each keystroke.
    if is_set(dialog, "is_draft")? {
        let checked = check_files(&context.daemon, &project, &options, &mut Browser).await;
        let stack = checked.map_err(|reason| show_refusal(reason, dialog, details))?;
        details.remarks.extend(stack.warnings.iter().flat_map(|warning| source::warnings(warning)));
        dialog.command = command(&project, &options, !stack.builds.is_empty());
        return Err(dialog.needs("The files are valid."));
    }
    let mut result = prepare(&context.daemon, &project, &options, &mut Browser).await;
    let (Ok(Prepared { notes, .. }) | Err(Refused { notes, .. })) = &mut result;
    details.remarks.extend(notes.drain(..).flat_map(|note| source::warnings(&note)));
    dialog.command = command(&project, &options, result.as_ref().is_ok_and(|prepared| prepared.has_builds));
    let prepared = result.map_err(|refused| show_refusal(refused.reason, dialog, details))?;
    let (run, entries, notes) = planned(context, dialog, prepared).await.inspect_err(|_| details.is_refused = true)?;
    details.remarks.extend(notes.iter().flat_map(|note| source::warnings(note)));
    for file in &upload.compose {
        let text = upload.files.get(file).and_then(|bytes| rswarm_stack::decode(bytes).ok()).unwrap_or_default();
        details.marks.extend(source::marks(file, &text, &name, &entries));
    }
    details.entries = Some(entries.into_iter().map(Planned::from).collect());

    Ok(run)
}

/// Puts errors in the files beside their lines.
fn show_refusal(reason: Reason<Infallible>, dialog: &mut Dialog, details: &mut Details) -> Status {
    let Reason::Files(errors) = reason else { return refusal(reason) };
    details.remarks = errors.iter().map(source::error).collect();
    dialog.needs(&format!("Correct {} to see the plan.", count(errors.len() as u64, "error")))
}

pub fn refusal(reason: Reason<Infallible>) -> Status {
    match reason {
        Reason::Files(errors) => {
            Status::invalid_argument(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
        }
        Reason::Cluster(mut all) if all.len() == 1 => all.remove(0),
        Reason::Cluster(all) => Status::failed_precondition(all.iter().map(explain).collect::<Vec<_>>().join("\n")),
    }
}

/// Returns a deploy with its changes and warnings. Confirming the plan answers its questions.
pub async fn planned(
    context: &Context,
    dialog: &mut Dialog,
    prepared: Prepared,
) -> Result<(Run, Vec<Entry>, Vec<String>), Status> {
    let Prepared { mut change, mut notes, undone_edit, hidden, .. } = prepared;
    let (mirror, daemon, name) = (context.mirror()?, context.daemon.clone(), change.name.clone());
    notes.extend(undone_edit.iter().map(ToString::to_string));
    let mut plan = daemon.read(change.clone(), |mut c, r| async move { c.plan_stack(r).await }).await?;
    hidden.mask(&mut plan).map_err(status::from_wire)?;
    notes.extend(plan.warnings.clone());
    let entries = words::entries(&plan, &network_names(&mirror)).map_err(status::from_wire)?;
    dialog.basis = basis(&plan.basis, &change, &entries);
    if !entries.is_empty() {
        dialog.button = format!("Deploy {}", count(entries.len() as u64, "change"));
    }
    change.basis = plan.basis;
    let run = Box::pin(async move {
        let answer = daemon.change(change, |mut c, r| async move { c.deploy_stack(r).await }).await?;
        let mut warnings = answer.warnings;
        if !answer.unprotected.is_empty() {
            warnings.push(format!("This data has no backup: {}", answer.unprotected.join(", ")));
        }
        Ok(Done::new(format!("Deploying {name}")).with_warnings(warnings).then_open(href("stacks", &name)))
    });
    Ok((run, entries, notes))
}

fn is_set(dialog: &Dialog, name: &str) -> Result<bool, Status> {
    Ok(dialog.given::<Option<bool>>(name)?.unwrap_or_default())
}

fn uploaded(dialog: &mut Dialog) -> Result<StackSource, Status> {
    let mut upload = StackSource { compose: dialog.given("compose")?, ..StackSource::default() };
    if upload.compose.is_empty() {
        return Err(dialog.needs("Choose which of the files is the compose file."));
    }
    for (path, content) in dialog.given::<Vec<(String, String)>>("files")? {
        let invalid = |why: &str| Status::invalid_argument(format!("invalid file {path:?}: {why}"));
        let bytes = STANDARD.decode(content).map_err(|_| invalid("its content is not base64"))?;
        if path.is_empty() || upload.files.insert(path.clone(), bytes).is_some() {
            return Err(invalid("each file needs a path of its own"));
        }
    }
    parse_variables(&dialog.given::<Option<String>>("variables")?.unwrap_or_default(), &mut upload.variables)
        .map_err(Status::invalid_argument)?;
    Ok(upload)
}

fn command(project: &Project, options: &Options, has_builds: bool) -> String {
    let stack = options.stack.as_str();
    let consents: Vec<&str> = options.accept_data.iter().flat_map(|path| ["--accept-data", path.as_str()]).collect();
    let Project::Upload(upload) = project else {
        return shell::command(&[&["stack", "edit"], &consents[..], &[stack]].concat());
    };
    let options = [
        (options.compose, "--compose"),
        (has_builds, "--no-build"),
        (options.prune, "--prune"),
        (options.rolls_back_on_failure, "--rollback-on-failure"),
    ];
    let mut arguments = vec!["stack", "deploy"];
    arguments.extend(options.into_iter().filter(|(is_on, _)| *is_on).map(|(_, flag)| flag));
    arguments.extend(upload.compose.iter().flat_map(|file| ["-c", file.as_str()]));
    arguments.extend(consents);
    arguments.push(stack);
    let mut line: Vec<String> =
        upload.variables.iter().map(|(name, value)| format!("{name}={}", shell::word(value))).collect();
    line.push(shell::command(&arguments));
    line.join(" ")
}

/// Identifies a plan. The managers' basis covers the stack, but a tag can also move to another image.
fn basis(of_stack: &str, change: &pb::StackChange, entries: &[Entry]) -> String {
    let shown: Vec<_> = entries.iter().map(|entry| (entry.fate, &entry.name, &entry.differences)).collect();
    URL_SAFE_NO_PAD.encode(digest(&SHA256, format!("{of_stack} {:?} {shown:?}", change.services).as_bytes()))
}

#[cfg(test)]
mod tests {
    use rswarm_api::Wire;
    use rswarm_client::diff::Difference;
    use rswarm_types::command::Fate;
    use rswarm_types::spec::ServiceSpec;
    use serde_json::Value;

    use super::*;
    use crate::example;

    fn read(values: Value) -> Result<StackSource, String> {
        let mut dialog = Dialog::new("shop".into(), values.as_object().unwrap().clone());
        uploaded(&mut dialog).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn the_command_has_the_variables_the_flags_and_all_compose_files() {
        let values = json!({ "compose": ["a b.yml", "c.yml"], "files": [], "variables": "# note\n\nTAG=2\n X=$(id)=" });
        let options = Options { stack: "shop".into(), prune: true, ..Options::default() };
        let line = command(&Project::Upload(read(values).unwrap()), &options, true);
        assert_eq!(line, "TAG=2 X='$(id)=' rswarm stack deploy --no-build --prune -c 'a b.yml' -c c.yml shop");
    }

    #[test]
    fn invalid_uploads_are_refused_without_their_content() {
        let refusal = |files: Value, variables: &str| {
            read(json!({ "compose": ["a"], "files": files, "variables": variables })).err().unwrap()
        };
        assert_eq!(refusal(json!([["a", "*"]]), ""), "invalid file \"a\": its content is not base64");
        assert_eq!(refusal(json!([["a", ""], ["a", ""]]), ""), "invalid file \"a\": each file needs a path of its own");
        for line in ["hunter2", "=x", "1A=x", "a;b=x"] {
            assert!(refusal(json!([]), &format!("A=1\n{line}")).starts_with("invalid variable in line 2\n"), "{line}");
        }
    }

    #[test]
    fn a_plan_is_outdated_if_the_stack_has_changed_or_a_tag_has_moved() {
        let of = |of_stack: &str, image: &str| {
            let mut spec = ServiceSpec::default();
            spec.task.container.image = image.into();
            let services = vec![pb::StackService { spec: Some(spec.to_pb()), ..Default::default() }];
            basis(of_stack, &pb::StackChange { services, ..Default::default() }, &[])
        };
        assert_eq!(of("7", "web@sha256:a"), of("7", "web@sha256:a"));
        assert_ne!(of("7", "web@sha256:a"), of("8", "web@sha256:a"));
        assert_ne!(of("7", "web@sha256:a"), of("7", "web@sha256:b"));
    }

    #[test]
    fn the_example_of_the_details_is_current() {
        let entry = Entry {
            fate: Fate::Updated,
            kind: "service",
            name: "shop_web".into(),
            effect: "Replaces 1 task".into(),
            differences: vec![Difference { field: "Image".into(), before: vec!["a".into()], after: vec!["b".into()] }],
            warnings: vec!["1 task would wait".into()],
        };
        let marks =
            source::marks("compose.yml", "services:\n  web:\n    image: b\n", "shop", std::slice::from_ref(&entry));
        let remarks = source::warnings("compose.yml:3:5: unused");
        let planned = Details { remarks, entries: Some(vec![entry.into()]), marks, ..Details::default() };
        example::write("deploy-details", "deploy", "Details", &[Details::default(), planned]);
    }
}
