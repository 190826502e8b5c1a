//! Turns a project into the request that deploys it. Every client calls [`prepare`], and only shows the result.

mod arriving;
mod checkout;
mod checks;
mod edits;
mod hidden;
mod home_images;
mod home_networks;
mod images;
mod mounted_images;
mod origin;
mod places;
mod project;
mod selection;
mod tracked;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rswarm_api::{Wire, pb};
use rswarm_stack::source::{self, Loaded, Uploads};
use rswarm_stack::{Compose, Home, Pull, Stack, StackError, StackNetwork};
use rswarm_types::source::StackSource;
use rswarm_types::spec::{IMAGE_LABEL, ServiceSpec};
use rswarm_types::stack::{ProjectFacts, TrackedFolder};
use rswarm_types::{NetworkId, ServiceId};
use tonic::Status;

use crate::daemon::Daemon;
use crate::project_files::pack_uploads;
use crate::source::Opened;
use crate::view::ServiceView;

pub use arriving::Arriving;
pub use checkout::lfs_refusal;
pub use hidden::Hidden;
use images::Settling;
pub use images::{Images, Lookup, deployed};
pub use project::{Caller, Folder, Options, Project};
pub use rswarm_types::spec::BUILT_LABEL;
pub use rswarm_types::stack::Meaning;
pub use selection::{Selection, listed, with_dependencies};

/// A deploy that is ready for `PlanStack` and `DeployStack`.
pub struct Prepared {
    pub change: pb::StackChange,
    pub notes: Vec<String>,
    /// The user must agree to this before the deploy.
    pub undone_edit: Option<UndoneEdit>,
    /// The settings whose values a plan must not show.
    pub hidden: Hidden,
    pub has_builds: bool,
    /// Requests for this node that tag the images which it only gets with its tasks.
    pub late_tags: Vec<pb::PullImageRequest>,
}

/// The settings that a user has changed with `stack edit` or the dashboard, and that the files would undo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoneEdit {
    pub stack: String,
    pub settings: Vec<String>,
}

impl fmt::Display for UndoneEdit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (stack, settings) = (&self.stack, self.settings.join(", "));
        write!(
            f,
            "these files undo changes from stack edit or the dashboard: {settings}; look at: rswarm stack history --details {stack}"
        )
    }
}

/// A project that cannot be deployed, with the notes up to that point.
#[derive(Debug)]
pub struct Refused<E> {
    pub reason: Reason<E>,
    pub notes: Vec<String>,
}

#[derive(Debug)]
pub enum Reason<E> {
    Files(Vec<StackError>),
    Cluster(Vec<Status>),
    Caller(E),
}

impl<E> From<Status> for Reason<E> {
    fn from(status: Status) -> Self {
        Self::Cluster(vec![status])
    }
}

/// Decides a stack's meaning. A stack that is down has it from its record. `present` are its services.
///
/// # Errors
/// If the managers do not answer.
pub async fn meaning(daemon: &Daemon, options: &Options, present: &[ServiceView]) -> Result<Meaning, Status> {
    if options.compose || members(&options.stack, present).any(ServiceSpec::is_compose) {
        return Ok(Meaning::Compose);
    }
    if members(&options.stack, present).next().is_some() {
        return Ok(Meaning::Swarm);
    }
    match daemon.read(pb::Ref { name: options.stack.clone() }, |mut c, r| c.get_stack_home(r)).await {
        Ok(home) => Wire::from_pb(home.record.unwrap_or_default().meaning).map_err(rswarm_api::status::from_wire),
        // A caller without the role cannot deploy at all.
        Err(error) if error.code() == tonic::Code::PermissionDenied => Ok(Meaning::Swarm),
        Err(error) => Err(error),
    }
}

/// Returns the specs of a stack's services, without its one-off jobs.
pub fn members<'a>(stack: &'a str, present: &'a [ServiceView]) -> impl Iterator<Item = &'a ServiceSpec> {
    present.iter().map(|view| &*view.service.spec).filter(move |spec| spec.stack() == Some(stack) && !spec.is_one_off())
}

/// Reads and checks a project, lets the caller build its images, and returns its deploy. Changes no service.
///
/// # Errors
/// If the files have errors, a check fails, or the managers do not answer.
pub async fn prepare<C: Caller>(
    daemon: &Daemon,
    project: &Project,
    options: &Options,
    caller: &mut C,
) -> Result<Prepared, Refused<C::Error>> {
    let mut deploy = Preparation { daemon, project, options, caller, notes: Vec::new() };
    let result = deploy.run().await;
    result.map_err(|reason| Refused { reason, notes: deploy.notes })
}

/// Performs only the first step of [`prepare`], which asks no registry. For an editor, while the user types.
///
/// # Errors
/// If the files have errors, or the managers do not answer.
pub async fn check_files<C: Caller>(
    daemon: &Daemon,
    project: &Project,
    options: &Options,
    caller: &mut C,
) -> Result<Stack, Reason<C::Error>> {
    Ok(Preparation { daemon, project, options, caller, notes: Vec::new() }.read().await?.stack)
}

/// Returns the request for a stack whose images are settled. `login` is [`Caller::login`].
///
/// # Errors
/// If a login is unreadable.
pub fn request(
    stack: &Stack,
    options: &Options,
    login: fn(&str) -> Result<String, Status>,
) -> Result<pb::StackChange, Status> {
    let mut services = Vec::new();
    for mut spec in stack.services.iter().cloned() {
        let is_meant = options.selection.as_ref().is_none_or(|own| own.recreates_dependencies || own.names(&spec));
        spec.task.force_update += u64::from(options.force_recreate && is_meant);
        let auth = if options.sends_logins { login(&spec.task.container.image)? } else { String::new() };
        services.push(pb::StackService { id: ServiceId::default().to_pb(), spec: Some(spec.to_pb()), auth });
    }
    let mut networks = Vec::new();
    for network in &stack.networks {
        if let StackNetwork::Own(spec) = network {
            networks.push(pb::NetworkSpecWithId { id: NetworkId::default().to_pb(), spec: Some(spec.to_pb()) });
        }
    }
    Ok(pb::StackChange {
        name: stack.name.clone(),
        networks,
        services,
        prune: options.prune,
        payloads: stack.payloads.to_pb(),
        volumes: stack.volumes.to_pb(),
        basis: String::new(),
        rolls_back_on_failure: options.rolls_back_on_failure,
        source: None,
        project: None,
        accept_data: options.accept_data.clone(),
        backup: options.backup.clone().unwrap_or_else(|| stack.backup.clone()),
        without_backup: stack.without_backup.clone(),
        looked_up: Vec::new(),
        port_sites: Vec::new(),
        starting: options.starting.to_pb(),
        others: Vec::new(),
        takeover: options.takeover.to_pb(),
        replaced_networks: Vec::new(),
        stop_grace: options.stop_grace.to_pb(),
        mount_backups: stack.mount_backups.to_pb(),
        own_files: Vec::new(),
        tracked: Vec::new(),
        data_from: options.data_from.clone(),
        copy: None,
        expires: options.expires.to_pb(),
    })
}

/// Returns the files of a source that count as uploads, because they do not come from `kept`.
fn uploads<'a>(source: &'a StackSource, kept: Option<&'a Opened>) -> impl Iterator<Item = (&'a String, &'a Vec<u8>)> {
    let is_new = move |name: &String| {
        kept.is_none_or(|kept| !kept.source.files.contains_key(name) && !source.compose.contains(name))
    };
    source.files.iter().filter(move |(name, _)| is_new(name))
}

struct Preparation<'a, C> {
    daemon: &'a Daemon,
    project: &'a Project,
    options: &'a Options,
    caller: &'a mut C,
    notes: Vec<String>,
}

/// A converted project, and the cluster's state at that time.
struct Converted {
    stack: Stack,
    /// The files for the history.
    source: Option<StackSource>,
    meaning: Meaning,
    home: Option<Home>,
    /// [`Home::mounts_originals`], if the project's folder is the stack's own.
    may_mount_originals: bool,
    present: Vec<ServiceView>,
    /// The files of the last deploy.
    kept: Option<Opened>,
    /// The variables that a commit has got from the cluster.
    outside_git: BTreeMap<String, String>,
}

impl<C: Caller> Preparation<'_, C> {
    async fn run(&mut self) -> Result<Prepared, Reason<C::Error>> {
        let (daemon, options) = (self.daemon, self.options);
        let mut converted = self.read().await?;
        let choices = self.choose_places(&mut converted).await?;
        let Converted { mut stack, mut source, meaning, home, mut present, kept, outside_git, .. } = converted;
        // A selection leaves services out on purpose.
        stack
            .warnings
            .retain(|warning| options.selection.is_none() || !warning.contains(rswarm_stack::SKIPPED_PROFILES));
        self.notes.append(&mut stack.warnings);
        let is_on_home = home.as_ref().is_some_and(|home| home.is_here);
        let home_networks = daemon.use_home_networks(&mut stack, is_on_home, self.origin().is_some(), &present).await?;
        home_networks::drop_ports_on_macvlan(&mut stack, &mut self.notes);
        self.check(&stack, &present, meaning).await?;
        let facts =
            self.origin().zip(home.as_ref()).map(|(own, home)| origin::facts(own, &stack, home, options, self.caller));
        let new_folder =
            self.origin().filter(|own| home.as_ref().is_some_and(|home| origin::is_replaced(own, &stack.name, home)));

        if let (Project::Folder(folder @ Folder { is_checkout: true, .. }), Some(kept)) = (self.project, &kept) {
            checkout::check_variables((&stack, source.as_ref()), kept, home.clone(), &folder.env, options)?;
        }

        let unedited = hidden::placeholders(&options.stack, kept.as_ref().map(|kept| &kept.source), home.clone());
        hidden::keep(&mut stack, &unedited, &present, &outside_git, options.set_with)?;
        let hidden = Hidden::of([unedited, hidden::placeholders(&options.stack, source.as_ref(), home.clone())]);

        // A commit changes only what it names, so `pull_policy: always` counts only for a new image.
        if options.is_unattended {
            let running: Vec<&String> =
                members(&options.stack, &present).filter_map(|spec| spec.labels.get(IMAGE_LABEL)).collect();
            stack.pulls.retain(|image, pull| *pull != Pull::Always || !running.contains(&image));
        }
        if let Some(pull) = options.pull {
            let images = stack.services.iter().flat_map(|spec| spec.task.container.images());
            stack.pulls = images.map(|image| (image.clone(), pull)).collect();
        }
        let others = options.selection.as_ref().map_or(Ok(Vec::new()), |own| own.apply(&mut stack, &present))?;
        choices.recreate(&mut stack, &present, options)?;
        let tracked = self.track_files(&mut stack, home.as_ref(), &present, kept.as_ref()).await?;
        if options.has_unused_networks {
            stack.networks.append(&mut stack.unused_networks);
        }
        let missing = daemon.missing_networks(&stack).await?;
        if !missing.is_empty() {
            return Err(Reason::Cluster(missing));
        }
        // Managers below the floor would apply only a part of the request.
        daemon.check_level(rswarm_types::level::FLOOR).await?;
        daemon.check_support(&stack.services).await?;
        let stand_ins = mounted_images::add(&mut stack, &mut present);
        let built = match &options.arriving {
            Some(arriving) => Some(arriving.versions(&stack)),
            None => self.caller.build(&mut stack, &present).await.map_err(Reason::Caller)?,
        };
        // A typed `--pull always` also overrides `auto_update`, which `pull_policy: always` does not.
        let (is_unattended, mut refreshed) = (options.is_unattended, options.refreshed.clone());
        if options.pull == Some(Pull::Always) && self.lookup(meaning) == Lookup::Policy {
            refreshed.extend(stack.pulls.keys().cloned());
        }
        let settling =
            Settling { present: &present, lookup: self.lookup(meaning), is_unattended, refreshed: &refreshed };
        let settled = daemon.settle_images(&mut stack, &settling, built, C::login, &mut self.notes).await?;
        let mut late_tags = Vec::new();
        if let Some(arriving) = &options.arriving {
            arriving.apply(&mut stack);
        } else if is_on_home && self.caller.pulls() {
            daemon.create_home_networks(&stack, &home_networks).await?;
            late_tags =
                home_images::bring(daemon, self.caller, (&mut stack, &settled), &present, &mut self.notes).await;
        }
        mounted_images::apply(&mut stack, &stand_ins);
        let looked_up = settled.looked_up;

        if let Some(own) = &new_folder {
            origin::accept_new_folder(&mut stack, own, options);
        }
        let own_files = if self.origin().is_some() { stack.own_files.clone() } else { Vec::new() };
        let mut change = pb::StackChange {
            looked_up,
            own_files,
            tracked: tracked.to_pb(),
            others: others.to_pb(),
            ..request(&stack, options, C::login)?
        };
        change.project =
            facts.map(|facts| ProjectFacts { following: choices.following, staying: choices.staying, ..facts }).to_pb();
        if let Project::Stored { basis, .. } = self.project {
            change.basis.clone_from(basis);
        }
        let mut undone_edit = None;
        // An edit has already warned that the next commit replaces it.
        if options.is_run {
            source = kept.filter(|kept| !kept.is_from_specs).map(|kept| kept.source).or(source);
        } else if let Some(kept) = kept.as_ref().filter(|_| !self.is_checkout()) {
            let undone = edits::track(daemon, self.project, meaning, &change, kept, source.as_mut(), &mut self.notes);
            undone_edit = undone.await?;
        }
        change.source = source.to_pb();
        self.notes.extend(undone_edit.take_if(|_| !options.can_ask).map(|edit| format!("warning: {edit}")));
        let notes = std::mem::take(&mut self.notes);
        Ok(Prepared { change, notes, undone_edit, hidden, has_builds: !stack.builds.is_empty(), late_tags })
    }

    /// Converts the files with the meaning that the stack has.
    async fn read(&mut self) -> Result<Converted, Reason<C::Error>> {
        let present = match self.caller.services(self.daemon, &self.options.stack).await {
            Ok(present) => present,
            Err(reason) => {
                // Without an answer, errors in the files come first.
                if let (Project::Folder(folder), false) = (self.project, self.options.compose) {
                    self.notes = self.load_folder(folder, None).map_err(Reason::Files)?.0.warnings;
                }
                return Err(reason);
            }
        };
        let meaning = meaning(self.daemon, self.options, &present).await?;
        let mut home = None;
        if meaning == Meaning::Compose {
            home = Some(self.daemon.stack_home(&self.options.stack, !self.options.replaces_home).await?);
        }
        self.caller.locate(home.as_mut(), &present).await.map_err(Reason::Caller)?;
        if let Some((own, home)) = self.origin().zip(home.as_mut()) {
            origin::follow_move(&own, &self.options.stack, home, self.caller);
        }

        let may_mount_originals = home.as_ref().is_some_and(|home| home.mounts_originals);
        home.iter_mut().for_each(|home| home.mounts_originals &= self.is_original(home));
        let kept = self.kept(&present).await?;
        let mut outside_git = BTreeMap::new();
        let loaded = match self.project {
            Project::Folder(folder) if folder.is_checkout => {
                let (env, warnings) = checkout::variables(folder, kept.as_ref(), self.options, self.caller)?;
                checkout::check_new_variables(&self.options.new_variables, &env)?;
                self.notes.extend(warnings);
                outside_git.clone_from(&env);
                self.load_folder(&Folder { env, ..folder.clone() }, home.clone())
            }
            Project::Folder(folder) => self.load_folder(folder, home.clone()),
            Project::Upload(source) => self.load_source(source, None, home.clone()).await?,
            Project::Stored { source, .. } => self.load_source(source, kept.as_ref(), home.clone()).await?,
        };
        let (stack, source) = loaded.map_err(Reason::Files)?;
        Ok(Converted { stack, source, meaning, home, may_mount_originals, present, kept, outside_git })
    }

    /// Returns whether the project's folder is the stack's own. Another copy, as in CI, may be deleted right after the deploy.
    fn is_original(&self, home: &Home) -> bool {
        let known = home.origins.get(&self.options.stack).filter(|_| !home.is_relocated);
        home.is_here && self.origin().is_some_and(|own| known.is_none_or(|known| known.is_same_folder(&own)))
    }

    /// Lets the mounted paths follow a project that is deployed from another folder on its home.
    async fn choose_places(&self, converted: &mut Converted) -> Result<places::Choices, Reason<C::Error>> {
        let home = converted.home.as_mut().filter(|home| home.is_here);
        let (Project::Folder(folder), Some(own), Some(home)) = (self.project, self.origin(), home) else {
            return Ok(places::Choices::default());
        };
        let mut choices = places::choose(Path::new(&own.folder), &converted.stack, home, self.options, self.caller)
            .map_err(Reason::Cluster)?;
        if !choices.moved.is_empty() {
            home.mounts_originals = converted.may_mount_originals;
            (converted.stack, converted.source) =
                self.load_folder(folder, Some(home.clone())).map_err(Reason::Files)?;
        }
        let has_answers = !choices.following.is_empty() || !choices.staying.is_empty();
        if has_answers && self.daemon.check_upgraded().await.is_err() {
            choices = places::Choices { moved: choices.moved, ..places::Choices::default() };
        }
        Ok(choices)
    }

    /// Adds the tracked files of the paths with data, and returns their lists.
    async fn track_files(
        &mut self,
        stack: &mut Stack,
        home: Option<&Home>,
        present: &[ServiceView],
        kept: Option<&Opened>,
    ) -> Result<Vec<Arc<TrackedFolder>>, Status> {
        let Some(home) = home.filter(|_| !stack.data_paths.is_empty()) else { return Ok(Vec::new()) };
        let remote = || stack.data_paths.iter().filter(|data| !data.is_own && !self.options.is_run);
        let may_send = stack.data_paths.iter().any(|data| !data.is_own || data.is_away);
        let level = if may_send { self.daemon.check_upgraded().await } else { Ok(()) };
        let is_older = level.is_err();
        // The changes of a single file would no longer arrive.
        if remote().any(|data| data.found == rswarm_stack::Found::File) {
            level?;
        }
        let stale = remote().filter(|data| is_older && data.is_known && data.found == rswarm_stack::Found::Folder);
        let stale = Vec::from_iter(
            stale.map(|data| format!("warning: changes of {} arrive only when all nodes run 0.8.0", data.path)),
        );
        self.notes.extend(stale);
        let origin = match self.project {
            _ if is_older || self.options.is_run => tracked::Origin::Nothing,
            Project::Folder(folder) => tracked::Origin::Folder { is_commit: folder.is_checkout },
            Project::Upload(source) => tracked::Origin::Uploads(uploads(source, None).collect()),
            Project::Stored { source, .. } => tracked::Origin::Uploads(uploads(source, kept).collect()),
        };
        let present: Vec<&ServiceSpec> = members(&self.options.stack, present).collect();
        tracked::add(stack, (home, &present), (&origin, &*self.caller), self.options, &mut self.notes)
    }

    /// Returns the files of the stack's last deploy.
    async fn kept(&self, present: &[ServiceView]) -> Result<Option<Opened>, Status> {
        if members(&self.options.stack, present).next().is_none() {
            return Ok(None);
        }
        self.daemon.kept_source(&self.options.stack, 0).await
    }

    fn load_folder(&self, folder: &Folder, home: Option<Home>) -> Loaded {
        // The parser goes on without some unreadable files, so these refusals must not depend on it.
        let refusals = RefCell::new(Vec::new());
        let check = |path: &Path, content: &[u8]| {
            refusals.borrow_mut().extend(folder.is_checkout.then(|| lfs_refusal(path, content)).flatten());
        };
        folder.files.iter().for_each(|file| check(&file.path, &file.bytes));
        let read = |path: &Path| self.caller.read(path).inspect(|content| check(path, content));
        let look = |project: &Path, path: &Path| self.caller.look(project, path);
        let pack = |path: &Path, folders: &[PathBuf]| {
            let archive = self.caller.pack(path, folders)?;
            if folder.is_checkout {
                refusals.borrow_mut().extend(checkout::refusals_in(path, &archive)?);
            }
            Ok(archive)
        };
        let compose = home.map(|home| Compose { home, look: &look, pack: &pack });
        let loaded = source::record(&folder.input(&self.options.stack, compose.as_ref(), &read));
        let errors: Vec<_> =
            refusals.take().into_iter().map(|message| StackError { location: None, message }).collect();
        if errors.is_empty() { loaded } else { Err(errors) }
    }

    /// Converts a source. Its files count as uploads unless they come from `kept`.
    async fn load_source(
        &self,
        files: &StackSource,
        kept: Option<&Opened>,
        home: Option<Home>,
    ) -> Result<Loaded, Status> {
        let names = uploads(files, kept).map(|(name, _)| name.clone()).collect();
        let (name, files) = (self.options.stack.clone(), files.clone());
        let load = move || source::load_with(&name, &files, home, &Uploads { names, pack: pack_uploads });
        if !C::IS_SERVER {
            return Ok(load());
        }
        tokio::task::spawn_blocking(load)
            .await
            .map_err(|error| Status::internal(format!("cannot read the files: {error}")))
    }

    async fn check(
        &mut self,
        stack: &Stack,
        present: &[ServiceView],
        meaning: Meaning,
    ) -> Result<(), Reason<C::Error>> {
        if self.is_checkout() && stack.services.is_empty() {
            return Err(Status::invalid_argument("the files have no service").into());
        }
        let Options { data_from, expires, selection, .. } = self.options;
        if !data_from.is_empty()
            && selection.as_ref().is_some_and(|own| stack.services.iter().any(|spec| !own.names(spec)))
        {
            let why =
                "--data-from needs all services, because their jobs prepare the data; leave out the names of services";
            return Err(Status::invalid_argument(why).into());
        }
        if !data_from.is_empty() || expires.is_some() || stack.mount_backups.iter().any(|own| !own.target.is_empty()) {
            self.daemon.check_upgraded().await?;
        }
        // With Swarm's meaning, users deploy parts of a stack, and choose its profiles anew in each command.
        let is_whole =
            meaning == Meaning::Compose || self.is_checkout() || matches!(self.project, Project::Stored { .. });
        if self.options.prune && (is_whole || matches!(self.project, Project::Upload(_))) {
            // A selection leaves the services of other profiles running.
            if self.options.selection.is_none() {
                checks::check_profiles(stack, present)?;
            }
        } else if is_whole && !self.options.ignores_orphans {
            checks::note_orphans(stack, present, self.options.selection.is_some(), &mut self.notes);
        }
        self.caller.check(stack, present, &mut self.notes).await.map_err(Reason::Caller)?;
        Ok(())
    }

    fn origin(&self) -> Option<rswarm_types::stack::ProjectOrigin> {
        let Project::Folder(Folder { files, is_checkout: false, .. }) = self.project else { return None };
        Some(self.caller.origin(&files.first()?.dir))
    }

    fn is_checkout(&self) -> bool {
        matches!(self.project, Project::Folder(Folder { is_checkout: true, .. }))
    }

    fn lookup(&self, meaning: Meaning) -> Lookup {
        self.options.lookup.unwrap_or(match (self.project, meaning) {
            // An edit of one value must not bring new versions of all images.
            (Project::Stored { .. }, _) => Lookup::Changed,
            (_, Meaning::Compose) => Lookup::Policy,
            (_, Meaning::Swarm) if self.options.is_unattended => Lookup::Changed,
            (_, Meaning::Swarm) => Lookup::Unfollowed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_sent_only_on_request() {
        let stack = Stack { services: vec![ServiceSpec::default()], ..Stack::default() };
        for (sends_logins, expected) in [(false, ""), (true, "login")] {
            let change = request(&stack, &Options { sends_logins, ..Options::default() }, |_| Ok("login".into()));
            assert_eq!(change.unwrap().services[0].auth, expected);
        }
    }
}
