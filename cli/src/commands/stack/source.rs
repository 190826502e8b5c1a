//! The commands `stack source` and `stack edit`.

use std::io::IsTerminal as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rswarm_client::deploy::{Options, Project};
use rswarm_client::diff::NetworkNames;
use rswarm_client::{plan, shell};
use rswarm_stack::source;
use rswarm_types::source::StackSource;

use super::{diff, prepare};
use crate::args::stack::{Edit, Source};
use crate::client::Client;
use crate::confirm::can_ask;
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::files;
use crate::output::{note, out, write};
use crate::visible::{one_line, visible};

/// The name under which the variables appear among the files.
const VARIABLES: &str = "(variables)";

pub async fn source(client: &Client, args: Source) -> Result<()> {
    let opened = client.daemon().stack_source(&args.stack, args.deploy.unwrap_or(0), args.from_specs).await;
    let opened = opened.map_err(|status| client.explain(status))?;
    opened.warnings.iter().for_each(|text| note(&format!("warning: {text}\n")));
    let kept = &opened.source;
    let mut names: Vec<&str> = kept
        .compose
        .iter()
        .chain(kept.files.keys().filter(|name| !kept.compose.contains(name)))
        .map(String::as_str)
        .collect();
    names.extend((!kept.variables.is_empty()).then_some(VARIABLES));
    if let Some(name) = args.part.variables.then_some(VARIABLES).or(args.part.file.as_deref()) {
        names = vec![name];
    }
    for name in &names {
        let text = String::from_utf8_lossy(&content(kept, name)?).into_owned();
        let text =
            if names.len() == 1 { text } else { format!("# ==> {} <==\n{}\n\n", one_line(name), text.trim_end()) };
        if std::io::stdout().is_terminal() { out(&visible(&text))? } else { write(text.as_bytes())? }
    }
    if opened.is_from_specs && args.deploy.is_none() {
        note("note: this file was written from the services\n");
        if let Err(why) = check_complete(client, &args.stack, kept).await {
            note(&format!("warning: {why}\n"));
        }
    }
    Ok(())
}

/// Fails if deploying the source would change something, because compose files cannot express every setting.
async fn check_complete(client: &Client, name: &str, kept: &StackSource) -> Result<()> {
    let project = Project::Stored { source: kept.clone(), basis: String::new() };
    let prepared = prepare::stored(client, &project, &Options { stack: name.into(), ..Options::default() }).await?;
    let planned = client.read(prepared.change, async |mut c, r| c.plan_stack(r).await).await?;
    let changed: Vec<String> =
        plan::entries(&planned, &NetworkNames::new())?.into_iter().map(|entry| entry.name).collect();
    changed.is_empty().then_some(()).ok_or_else(|| {
        Error::Failed(format!("deploying it would change {}; look at: rswarm stack diff", changed.join(", ")))
    })
}

fn content(kept: &StackSource, name: &str) -> Result<Vec<u8>> {
    let variables = (name == VARIABLES).then(|| source::variables_text(&kept.variables).into_bytes());
    variables.or_else(|| kept.files.get(name).cloned()).ok_or_else(|| {
        Error::NotFound(format!(
            "the stack has no file {name}; it has: {}",
            kept.files.keys().cloned().collect::<Vec<_>>().join(", ")
        ))
    })
}

pub async fn edit(client: &Client, args: Edit) -> Result<()> {
    let opened =
        client.daemon().stack_source(&args.stack, 0, args.from_specs).await.map_err(|status| client.explain(status))?;
    let (mut kept, mut draft) = (opened.source, None);
    let asks = !args.yes && std::io::stdin().is_terminal();
    if args.resume.is_some() && !asks && !args.yes {
        return Err(Error::Conflict(
            "--resume may undo later deploys; confirm the plan at a terminal, or add --yes".into(),
        ));
    }
    // The files may be outdated, incomplete or from a deployer. Then somebody must read the plan.
    if !asks
        && !args.yes
        && let Err(why) = check_complete(client, &args.stack, &kept).await
    {
        return Err(Error::Conflict(format!(
            "the stack differs from its source: {why}\n       confirm the plan at a terminal, or add --yes"
        )));
    }
    for (service, image) in &args.image {
        source::set_image(&mut kept, service.strip_prefix(&format!("{}_", args.stack)).unwrap_or(service), image)
            .map_err(Error::Usage)?;
    }
    args.set.iter().try_for_each(|(name, value)| source::set_variable(&mut kept, name, value)).map_err(Error::Usage)?;
    if args.image.is_empty() && args.set.is_empty() {
        let name = args
            .part
            .variables
            .then(|| VARIABLES.to_owned())
            .or(args.part.file.clone())
            .or(kept.compose.first().cloned());
        draft = Some(Draft::new(&kept, name.unwrap_or_default(), args.resume.as_deref())?);
    }
    let options = Options {
        stack: args.stack.clone(),
        prune: args.prune,
        rolls_back_on_failure: args.rollback_on_failure,
        accept_data: args.consent.accept_data.clone(),
        can_ask: can_ask(),
        ..Options::default()
    };
    let deployed = async {
        let prepared = loop {
            let planned = async {
                if let Some(draft) = &draft
                    && !draft.edit(&mut kept)?
                {
                    note("The text is unchanged; nothing was deployed\n");
                    return Ok(None);
                }
                opened.warnings.iter().for_each(|text| note(&format!("warning: {text}\n")));
                if client
                    .daemon()
                    .stack_source(&args.stack, 0, false)
                    .await
                    .map_err(|status| client.explain(status))?
                    .basis
                    != opened.basis
                {
                    return Err(Error::Stale(format!(
                        "somebody has changed stack {0} since you opened it; look at: rswarm stack history {0}",
                        args.stack
                    )));
                }
                let project = Project::Stored { source: kept.clone(), basis: opened.basis.clone() };
                let prepared = prepare::stored(client, &project, &options).await?;
                diff::show(client, prepared.change.clone(), &prepared.hidden).await.map(|_| Some(prepared))
            };
            match planned.await {
                Ok(Some(prepared)) => break prepared,
                Ok(None) => return Ok(()),
                Err(error) if asks && draft.is_some() && !matches!(error, Error::Stale(_)) => {
                    if !is_confirmed(&format!("{}Edit it again?", error.report()), "--yes")? {
                        return Err(Error::Ended { code: error.code(), why: String::new() });
                    }
                }
                Err(error) => return Err(error),
            }
        };
        if asks && !is_confirmed("Deploy this?", "--yes")? {
            return Err(Error::Failed("nothing was deployed".into()));
        }
        super::send(client, prepared, &Default::default(), &args.wait).await
    }
    .await;
    if let Some(draft) = draft {
        draft.close(&args.stack, deployed.is_ok());
    }
    deployed
}

/// One file of a source, in a folder that only this user can read.
struct Draft {
    name: String,
    path: PathBuf,
    original: Vec<u8>,
}

impl Draft {
    fn new(kept: &StackSource, name: String, resumed: Option<&Path>) -> Result<Self> {
        let failed = |error: std::io::Error| Error::Failed(format!("cannot prepare the file for the editor: {error}"));
        let original = content(kept, &name)?;
        let text = resumed.map_or_else(|| Ok(original.clone()), super::read).map_err(failed)?;
        let folder = std::env::temp_dir()
            .join(format!("rswarm-edit-{:08x}", getrandom::u32().map_err(|error| Error::Failed(error.to_string()))?));
        let path = folder.join(Path::new(name.trim_matches(['(', ')'])).file_name().unwrap_or("file".as_ref()));
        std::fs::DirBuilder::new()
            .mode(0o700)
            .create(folder)
            .and_then(|()| files::replace(&path, &text, 0o600))
            .map_err(failed)?;
        Ok(Self { name, path, original })
    }

    /// Runs the user's editor, and puts its text into the source. Returns whether that differs from the original.
    fn edit(&self, kept: &mut StackSource) -> Result<bool> {
        let chosen = ["VISUAL", "EDITOR"]
            .into_iter()
            .filter_map(|name| std::env::var(name).ok())
            .find(|editor| !editor.is_empty());
        let editor = chosen.or_else(|| std::io::stdin().is_terminal().then(|| "vi".into()));
        let editor =
            editor.ok_or_else(|| Error::Usage("stack edit needs a terminal, EDITOR, --image or --set".into()))?;
        let failed = |why: String| Error::Failed(format!("the editor {editor} has failed: {why}"));
        // Blocking keeps the messages about slow calls off the editor's screen.
        let status =
            std::process::Command::new("sh").args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(&self.path).status();
        let status = status.map_err(|error| failed(error.to_string()))?;
        let text = if status.success() {
            super::read(&self.path).map_err(|error| failed(error.to_string()))?
        } else {
            return Err(failed(status.to_string()));
        };
        if self.name == VARIABLES {
            source::parse_variables(&rswarm_stack::decode_lossy(&text), &mut kept.variables).map_err(Error::Usage)?;
        } else {
            kept.files.insert(self.name.clone(), text.clone());
        }
        Ok(text != self.original)
    }

    /// Deletes the file, unless it has changes that were not deployed.
    fn close(self, stack: &str, is_deployed: bool) {
        let path = self.path.display().to_string();
        if !is_deployed && super::read(&self.path).is_ok_and(|text| text != self.original) {
            let part = if self.name == VARIABLES { "--variables".to_owned() } else { format!("--file={}", self.name) };
            note(&format!(
                "Your text is in {path}. Continue with: {}\n",
                shell::command(&["stack", "edit", &part, "--resume", &path, stack])
            ));
        } else if let Some(Err(error)) = self.path.parent().map(std::fs::remove_dir_all) {
            note(&format!("warning: cannot delete {path}: {error}\n"));
        }
    }
}
