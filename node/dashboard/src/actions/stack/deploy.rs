//! The action `stack.deploy`. It reads only what the browser has sent and the cluster keeps, and builds no images.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use rswarm_api::{pb, status};
use rswarm_client::deploy::{Lookup, Options};
use rswarm_client::plan::{self as words, Entry};
use rswarm_client::shell;
use rswarm_stack::Stack;
use rswarm_stack::source::{Loaded, parse_variables, variables_text};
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
use crate::pages::stack::{Planned, members};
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
}

#[derive(Clone, Copy)]
pub struct Flags {
    pub prunes: bool,
    pub rolls_back: bool,
}

pub async fn plan(context: &Context, dialog: &mut Dialog) -> Result<Run, Status> {
    let mut details = Details::default();
    let planned = prepare(context, dialog, &mut details).await;
    dialog.details = json!(details);
    planned
}

async fn prepare(context: &Context, dialog: &mut Dialog, details: &mut Details) -> Result<Run, Status> {
    let (mirror, name) = (context.mirror()?, dialog.object.clone());
    dialog.ask(format!("Deploy the stack {name}?"), "Deploy");
    let flags = Flags { prunes: is_set(dialog, "prunes")?, rolls_back: is_set(dialog, "rolls_back")? };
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
    let (stack, kept) = match load(context, &name, upload.clone()).await? {
        Ok(loaded) => loaded,
        Err(errors) => {
            details.remarks = errors.iter().map(source::error).collect();
            return Err(dialog.needs(&format!("Correct {} to see the plan.", count(errors.len() as u64, "error"))));
        }
    };
    details.remarks.extend(stack.warnings.iter().flat_map(|warning| source::warnings(warning)));
    dialog.command = if opened.is_some() {
        shell::command(&["stack", "edit", &name])
    } else {
        command(&name, &upload, flags, !stack.builds.is_empty())
    };
    // A plan asks the registries, which limit the number of requests. So it does not follow each keystroke.
    if is_set(dialog, "is_draft")? {
        return Err(dialog.needs("The files are valid."));
    }

    let (run, entries, notes) = planned(context, dialog, (stack, kept), flags, opened).await?;
    details.remarks.extend(notes.iter().flat_map(|note| source::warnings(note)));
    for file in &upload.compose {
        let text = upload.files.get(file).and_then(|bytes| rswarm_stack::decode(bytes).ok()).unwrap_or_default();
        details.marks.extend(source::marks(file, &text, &name, &entries));
    }
    details.entries = Some(entries.into_iter().map(Planned::from).collect());

    Ok(run)
}

/// Converts files with the meaning that the stack has.
pub async fn load(context: &Context, name: &str, files: StackSource) -> Result<Loaded, Status> {
    let is_compose = members(&*context.mirror()?, name).iter().any(|view| view.service.spec.is_compose());
    let (home, name) =
        (if is_compose { Some(context.daemon.stack_home(name, true).await?) } else { None }, name.to_owned());
    let parsing = tokio::task::spawn_blocking(move || rswarm_stack::source::load(&name, &files, home));
    parsing.await.map_err(|error| Status::internal(format!("cannot read the files: {error}")))
}

/// Returns a deploy with its changes and warnings. `opened` is the basis of the kept files that the user has edited.
pub async fn planned(
    context: &Context,
    dialog: &mut Dialog,
    (stack, source): (Stack, Option<StackSource>),
    flags: Flags,
    opened: Option<String>,
) -> Result<(Run, Vec<Entry>, Vec<String>), Status> {
    let (mirror, daemon, name) = (context.mirror()?, context.daemon.clone(), stack.name.clone());
    let problems = daemon.check_stack(&stack).await;
    if !problems.is_empty() {
        return Err(Status::failed_precondition(problems.iter().map(explain).collect::<Vec<_>>().join("\n")));
    }
    if flags.rolls_back {
        // Older managers would drop the flag, but they fail this call.
        match daemon.stack_history(&name).await {
            Err(error) if error.code() != tonic::Code::NotFound => return Err(error),
            _ => {}
        }
    }
    let present = daemon.services().await?;
    // An edit of one value must not bring new versions of all images.
    let lookup = if opened.is_some() { Lookup::Changed } else { Lookup::Unfollowed };
    let options = Options { prune: flags.prunes, lookup, source, built: None, login: &no_login, sends_logins: false };
    let (mut change, mut notes) = daemon.stack_change(stack, &present, options).await?;
    (change.rolls_back_on_failure, change.basis) = (flags.rolls_back, opened.unwrap_or_default());
    let plan = daemon.read(change.clone(), |mut c, r| async move { c.plan_stack(r).await }).await?;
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
            warnings.push(format!("These volumes have no backup: {}", answer.unprotected.join(", ")));
        }
        Ok(Done::new(format!("Deploying {name}")).with_warnings(warnings).then_open(href("stacks", &name)))
    });
    Ok((run, entries, notes))
}

/// The logins on the server's machine belong to somebody else.
fn no_login(_image: &str) -> Result<String, Status> {
    Ok(String::new())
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

fn command(stack: &str, upload: &StackSource, flags: Flags, has_builds: bool) -> String {
    let options = [(has_builds, "--no-build"), (flags.prunes, "--prune"), (flags.rolls_back, "--rollback-on-failure")];
    let mut arguments = vec!["stack", "deploy"];
    arguments.extend(options.into_iter().filter(|(is_on, _)| *is_on).map(|(_, flag)| flag));
    arguments.extend(upload.compose.iter().flat_map(|file| ["-c", file.as_str()]));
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
        let line = command("shop", &read(values).unwrap(), Flags { prunes: true, rolls_back: false }, true);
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
        let planned = Details { remarks, entries: Some(vec![entry.into()]), marks, newer: String::new() };
        example::write("deploy-details", "deploy", "Details", &[Details::default(), planned]);
    }
}
