//! Deploys the compose files of a folder: for `stack deploy`, `up`, Compose's commands, a takeover and a commit.

use std::path::{Path, PathBuf};

use rswarm_api::pb::stack_outcome::{Named, Outcome};
use rswarm_api::{Wire, pb};
use rswarm_client::deploy::{Folder, Lookup, Options, Prepared};
use rswarm_stack::Pull;
use rswarm_types::ServiceId;
use rswarm_types::command::Fate;
use rswarm_types::payload::PayloadKind;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::Starting;

use super::history::Watch;
use super::summary::{self, Summary};
use super::{data, diff, files, networks, prepare};
use crate::args::service_flags::WaitFlags;
use crate::args::stack::Wanted;
use crate::args::up::ProjectFlags;
use crate::builder::Style;
use crate::client::Client;
use crate::commands::compose;
use crate::commands::network::edge;
use crate::commands::service::change::warn_of_lost_data;
use crate::confirm::can_ask;
use crate::errors::{Error, Result};
use crate::output::{note, status};
use crate::questions::{ask_about_edit, ask_about_plan, unless_refused};
use crate::wait::{Awaited, Deployed};

/// The images that a deploy builds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Builds {
    /// All, and the user has typed that, so no service falls back to its `image`.
    Asked,
    All,
    /// Only the images that no node has.
    Missing,
    None,
}

/// A deploy from this machine's files.
pub struct Deployment {
    pub options: Options,
    pub folder: Folder,
    pub builds: Builds,
    pub style: Style,
    /// The project's folders that become volumes first.
    pub to_volume: Vec<PathBuf>,
    /// The selected services lose their unnamed volumes first.
    pub renews_unnamed_volumes: bool,
    pub is_dry_run: bool,
    pub wait: WaitFlags,
}

impl Deployment {
    /// Returns a deploy that builds all images.
    pub fn new(options: Options, folder: Folder, style: Style, wait: WaitFlags) -> Self {
        Self {
            options,
            folder,
            builds: Builds::All,
            style,
            to_volume: Vec::new(),
            renews_unnamed_volumes: false,
            is_dry_run: false,
            wait,
        }
    }

    /// Reads the flags and files of `stack deploy` or `stack diff`.
    pub fn of(args: &Wanted, wait: WaitFlags) -> Result<Self> {
        let options = Options {
            stack: args.stack.clone(),
            compose: args.files.compose,
            prune: args.prune,
            sends_logins: args.with_registry_auth,
            accept_data: args.consent.accept_data.clone(),
            backup: args.backup.clone(),
            ..typed_options(&args.project, args.resolve_image.as_deref())
        };
        let folder = files::folder(&args.files, &files::compose_files(&args.files.compose_file)?);
        Ok(Self {
            builds: if args.no_build { Builds::None } else { Builds::All },
            to_volume: args.project.to_volume.clone(),
            ..Self::new(options, folder, Style::of_deploy(&args.progress, wait.quiet)?, wait)
        })
    }

    /// Returns the project's folder.
    pub fn path(&self) -> &Path {
        self.folder.files.first().map_or(Path::new("/"), |file| &file.dir)
    }

    /// Prints what would change, and says whether anything would.
    pub async fn plan(&self, client: &Client) -> Result<bool> {
        let prepared = prepare::folder(client, self).await?;
        self.to_volume.iter().for_each(|path| note(&format!("{} would become a volume\n", path.display())));
        if self.renews_unnamed_volumes {
            note("the unnamed volumes of the selected services would be deleted\n");
        }
        diff::show(client, prepared.change, &prepared.hidden).await
    }

    /// Fails if the managers would refuse this deploy.
    pub async fn check(&self, client: &Client) -> Result<()> {
        let change = prepare::folder(client, self).await?.change;
        client.read(change, async |mut c, r| c.plan_stack(r).await).await.map(drop)
    }

    pub async fn run(mut self, client: &Client) -> Result<()> {
        if self.is_dry_run {
            return self.plan(client).await.map(drop);
        }
        self.options.can_ask = can_ask();
        let prepared = prepare::folder(client, &self).await?;
        let in_project = |path: &PathBuf| Path::new(".").join(path.strip_prefix(self.path()).unwrap_or(path));
        let folders: Vec<PathBuf> = self.to_volume.iter().map(in_project).collect();
        if self.wait.until.is_started() {
            self.wait.until = self.wait.until.for_services(&specs_of(&prepared.change)?);
        }
        let mut renewed = if self.renews_unnamed_volumes { specs_of(&prepared.change)? } else { Vec::new() };
        renewed.retain(|spec| self.options.selection.as_ref().is_none_or(|selection| selection.names(spec)));
        send(client, prepared, &DataSteps { folders, renewed }, &self.wait).await
    }
}

/// Returns the options for the flags that all typed deploys have.
pub fn typed_options(flags: &ProjectFlags, resolve_image: Option<&str>) -> Options {
    Options {
        lookup: resolve_image.map(|when| match when {
            "always" => Lookup::Always,
            "changed" => Lookup::Changed,
            _ => Lookup::Never,
        }),
        pull: match flags.pull.as_deref() {
            Some("always") => Some(Pull::Always),
            Some("never") => Some(Pull::Never),
            _ => None,
        },
        force_recreate: flags.force_recreate,
        replaces_home: flags.here,
        keep_data: flags.keep_data.clone(),
        data_from: flags.data_from.clone().unwrap_or_default(),
        expires: flags.expires,
        starting: Starting::All,
        ..Options::default()
    }
}

pub fn specs_of(change: &pb::StackChange) -> Result<Vec<ServiceSpec>> {
    Ok(Wire::from_pb(change.services.iter().filter_map(|s| s.spec.clone()).collect())?)
}

/// The changes to data that a command makes just before its deploy.
#[derive(Default)]
pub struct DataSteps {
    /// The folders that `--to-volume` turns into volumes.
    folders: Vec<PathBuf>,
    /// The services whose unnamed volumes `--renew-anon-volumes` deletes.
    renewed: Vec<ServiceSpec>,
}

/// Asks the questions of a deploy, takes the steps with its data, sends it, and waits for its services.
pub async fn send(client: &Client, prepared: Prepared, steps: &DataSteps, wait: &WaitFlags) -> Result<()> {
    let mut change = prepared.change;
    ask_about_edit(prepared.undone_edit.as_ref())?;
    let specs = specs_of(&change)?;
    let mut plan = None;
    if can_ask() || summary::is_wanted(wait) || networks::has_changed_network(client, &change).await? {
        // The questions do not depend on the copy, whose backups take time to list.
        let change = pb::StackChange { data_from: String::new(), ..change.clone() };
        plan = unless_refused(client.read(change, async |mut c, r| c.plan_stack(r).await).await)?;
    }
    let summary =
        plan.as_ref().filter(|_| summary::is_wanted(wait)).map(|plan| Summary::of(plan, &specs)).transpose()?;
    let pb::StackPlan { services, on_replaced_networks, .. } = plan.unwrap_or_default();
    let answers = ask_about_plan(services, &change.accept_data)?;
    change.accept_data.extend(answers);
    let watch = match change.rolls_back_on_failure {
        true => Some(Watch::prepare(client, &change.name).await?),
        false => None,
    };
    let client = &client.making(change.networks.iter().filter_map(|network| network.spec.as_ref()));
    let (name, protects) =
        (change.name.clone(), !["", rswarm_types::stack::NO_BACKUP].contains(&change.backup.as_str()));
    for folder in &steps.folders {
        // The plan comes first, so that a refused deploy copies no folder.
        client.read(change.clone(), async |mut c, r| c.plan_stack(r).await).await?;
        data::convert(client, &name, folder, wait)
            .await
            .inspect_err(|_| note("nothing is deployed yet; repeat this command to go on\n"))?;
    }
    let mut renewal = Ok(());
    if !steps.renewed.is_empty() {
        // The plan comes first, so that a refused deploy deletes nothing.
        client.read(change.clone(), async |mut c, r| c.plan_stack(r).await).await?;
        let removed = compose::remove_owners_of_unnamed_volumes(client, &name, &steps.renewed).await?;
        // The services must come back even if a volume stays.
        renewal = compose::remove_volumes(client, &Default::default(), &removed).await;
    }
    let deployed = Deployed {
        stack: name.clone(),
        files: change.source.as_ref().map(|source| source.compose.join(", ")).unwrap_or_default(),
        suggests_rollback: !change.rolls_back_on_failure && on_replaced_networks.is_empty(),
        is_brief: summary.is_some(),
    };
    let (wait, grace) = (&WaitFlags { deploy: Some(deployed), ..wait.clone() }, Wire::from_pb(change.stop_grace)?);
    let has_copy = !change.data_from.is_empty();
    let deploy = client.change(change, async |mut c, r| c.deploy_stack(r).await);
    let answer = match networks::without(client, (&name, &on_replaced_networks), (grace, wait.timeout), deploy).await {
        Ok(answer) => answer,
        Err(error) if steps.renewed.is_empty() => return Err(error),
        Err(error) => {
            note("the services that get new volumes are removed; repeat this command to create them again\n");
            return Error::gather(renewal.err().into_iter().chain([error]).collect());
        }
    };
    answer.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    answer.notes.iter().for_each(|text| note(&format!("{text}\n")));
    let awaited = if summary.is_some() { awaited(&answer)? } else { tell(&answer)? };
    if !answer.unprotected.is_empty() {
        note(&format!(
            "note: this data has no backup: {}\n      \
             deploy with --backup TARGET, as an admin; rswarm backup-target create makes a target\n",
            answer.unprotected.join(", ")
        ));
    }
    if wait.detach {
        return summary.map_or(Ok(()), |summary| summary.print_unfinished()).and(renewal);
    }
    let finish = async {
        // The leader's verdict on a watched deploy covers its copy.
        if has_copy && watch.is_none() {
            super::copy::await_data(client, &name, wait).await?;
        }
        let converged = match watch {
            Some(watch) => watch.follow(client, answer.version, &awaited, &specs, wait).await,
            None => edge::converge(client, &awaited, &specs, wait).await,
        };
        let mut errors = Vec::from_iter(renewal.err());
        if let Some(summary) = &summary {
            errors.extend(summary.print_after(client, &name, &converged).await.err());
        }
        for request in prepared.late_tags {
            // The node refuses the tag if no task has downloaded the image there. The deploy does not need it.
            drop(super::prepare::pull(client, request, true).await);
        }
        warn_of_lost_data(client, &specs).await;
        // After Ctrl-C, a backup could save a migration halfway.
        let done = match converged {
            Ok(true) => data::after_deploy(client, &name, &specs, protects, wait).await,
            ended => ended.map(drop),
        };
        errors.extend(done.err());
        Error::gather(errors)
    };
    networks::until_terminated(&on_replaced_networks, finish).await
}

pub fn id_of(named: &Named) -> Result<String> {
    let id: ServiceId = Wire::from_pb(named.id.clone())?;
    Ok(id.to_string())
}

/// Prints what was done, in Docker's words, and returns the services to wait for.
pub fn tell(answer: &pb::StackAnswer) -> Result<Vec<Awaited>> {
    for outcome in answer.outcomes.iter().filter_map(|o| o.outcome.as_ref()) {
        match outcome {
            Outcome::NetworkCreated(named) => status(&format!("Creating network {}", named.name))?,
            Outcome::ServiceCreated(named) => status(&format!("Creating service {}", named.name))?,
            Outcome::ServiceUpdated(named) => {
                status(&format!("Updating service {} (id: {})", named.name, id_of(named)?))?
            }
            Outcome::ServiceRemoved(named) => status(&format!("Removing service {}", named.name))?,
            Outcome::NetworkRemoved(named) => status(&format!("Removing network {}", named.name))?,
            Outcome::Payload(payload) => {
                let fate = match Wire::from_pb(payload.fate)? {
                    Fate::Created => "Creating",
                    Fate::Updated => "Updating",
                    Fate::Removed => "Removing",
                };
                let kind: PayloadKind = Wire::from_pb(payload.kind)?;
                status(&format!("{fate} {kind} {}", payload.name))?;
            }
        }
    }
    awaited(answer)
}

/// Returns the deployed services. The unchanged ones count too, because they may never have started.
pub fn awaited(answer: &pb::StackAnswer) -> Result<Vec<Awaited>> {
    let version = Some(answer.version).filter(|version| *version > 0);
    let deployed = answer.outcomes.iter().filter_map(|own| match own.outcome.as_ref()? {
        Outcome::ServiceCreated(named) | Outcome::ServiceUpdated(named) => Some(named),
        _ => None,
    });
    deployed.map(|named| Ok(Awaited { id: id_of(named)?, name: named.name.clone(), version })).collect()
}
