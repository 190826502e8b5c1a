//! The project that a command is about: its name, its files, and its services in the cluster.

use std::collections::BTreeMap;

use rswarm_api::Wire;
use rswarm_client::deploy::{Folder, Options, Selection, listed};
use rswarm_stack::{Home, Input, Outline, OutlinedService, StackError};
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::{ListedService, StackRecord};

use super::containers::{self, Container};
use crate::args::build::ProgressFlag;
use crate::args::service_flags::WaitFlags;
use crate::args::up::{self as flags, DeployFlags};
use crate::builder::Style;
use crate::client::{Client, reference};
use crate::commands::stack::deploy::{Builds, Deployment, typed_options};
use crate::commands::stack::up;
use crate::commands::{services_of_stack, stack};
use crate::errors::{Error, Result};
use crate::wait::Until;

pub struct Project {
    pub name: String,
    /// `None` if the user has only named the project.
    files: Option<ProjectFiles>,
    /// Commands mean all of the project's services, whatever files there are.
    pub is_named: bool,
    /// Deploys also create what no service uses.
    pub has_all_resources: bool,
}

pub struct ProjectFiles {
    pub folder: Folder,
    pub outline: Outline,
    /// The project's environment: the caller's variables, and those of its files of variables.
    pub variables: BTreeMap<String, String>,
    has_folder_name: bool,
}

impl Project {
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), files: None, is_named: true, has_all_resources: false }
    }

    /// Finds the project's files as Compose does. Naming a service enables its profiles.
    pub fn open(args: &flags::Project, services: &[String]) -> Result<Self> {
        let (name, mut folder) = up::open(args)?;
        let outline_of = |folder: &Folder| stack::with_files(&name, folder, Some(any_home()), rswarm_stack::outline);
        let mut outline = outline_of(&folder)?;
        let named = outline.services.iter().filter(|own| !own.is_enabled && services.contains(&own.key));
        let profiles: Vec<String> = named.flat_map(|own| own.profiles.clone()).collect();
        if !profiles.is_empty() {
            folder.profiles.extend(profiles);
            outline = outline_of(&folder)?;
        }
        folder.selected = services.to_vec();
        let input = folder.input(&name, None, &stack::read);
        let variables =
            folder.files.first().map(|first| rswarm_stack::variables(&input, &first.dir)).unwrap_or_default();
        let has_folder_name = args.project_name.is_none() && !rswarm_stack::names_project(&input);
        Ok(Self {
            name,
            files: Some(ProjectFiles { folder, outline, variables, has_folder_name }),
            is_named: false,
            has_all_resources: args.all_resources,
        })
    }

    /// Like [`Self::open`], for commands that also work with only the project's name.
    pub fn open_or_named(args: &flags::Project, services: &[String]) -> Result<Self> {
        let of_env = || std::env::var("COMPOSE_PROJECT_NAME").ok().filter(|name| !name.is_empty());
        match (Self::open(args, services), args.project_name.clone().or_else(of_env)) {
            (Err(Error::NotFound(_)), Some(name)) => Ok(Self::named(&name)),
            (opened, _) => opened,
        }
    }

    /// Like [`Self::open_or_named`], for commands about existing containers. As in Compose, `-p` without `-f` means all
    /// of them, because the files in this folder may belong to another project.
    pub fn running(args: &flags::Project, services: &[String]) -> Result<Self> {
        match &args.project_name {
            Some(name) if args.file.is_empty() => {
                let files = Self::open(args, services).ok().and_then(|project| project.files);
                Ok(Self { files, ..Self::named(name) })
            }
            _ => Self::open_or_named(args, services),
        }
    }

    /// Returns a variable of the project's environment.
    pub fn variable(&self, name: &str) -> Option<String> {
        self.files.as_ref().map_or_else(|| std::env::var(name).ok(), |own| own.variables.get(name).cloned())
    }

    /// Returns whether a variable turns one of Compose's switches on.
    fn is_on(&self, name: &str) -> bool {
        rswarm_stack::is_on(&self.variable(name).map(|value| (name.to_owned(), value)).into_iter().collect(), name)
    }

    pub fn removes_orphans(&self, flag: bool) -> bool {
        flag || self.is_on("COMPOSE_REMOVE_ORPHANS")
    }

    /// Returns the value of `--progress`, or else that of its variable.
    pub fn progress(&self, flag: &ProgressFlag) -> ProgressFlag {
        // Compose's JSON has events that rswarm lacks, and earlier releases have ignored the variable.
        let of_env = || self.variable("COMPOSE_PROGRESS").filter(|value| ["plain", "quiet", "tty"].contains(&&**value));
        ProgressFlag { progress: flag.progress.clone().or_else(of_env) }
    }

    pub fn has_files(&self) -> bool {
        self.files.is_some()
    }

    pub fn files(&self) -> Result<&ProjectFiles> {
        self.files
            .as_ref()
            .ok_or_else(|| Error::Usage("this command needs the project's files; name them with -f".into()))
    }

    /// Passes the files to `load`, with Compose's meaning, without asking the cluster where their paths are.
    pub fn load<T>(&self, load: impl FnOnce(&Input<'_>) -> std::result::Result<T, Vec<StackError>>) -> Result<T> {
        let files = self.files()?;
        stack::with_files(&self.name, &files.folder, Some(any_home()), load)
    }

    /// Converts the files, and fills in [`rswarm_stack::Stack::source_files`].
    pub fn load_with_sources(&self) -> Result<rswarm_stack::Stack> {
        let home = Home { mounts_originals: true, ..any_home() };
        stack::with_files(&self.name, &self.files()?.folder, Some(home), rswarm_stack::load)
    }

    /// Returns these services of the files, or all enabled ones.
    pub fn outlined(&self, keys: &[String]) -> Result<Vec<&OutlinedService>> {
        Ok(self.outlined_with_hooks(keys)?.into_iter().filter(|own| own.hook_owner.is_none()).collect())
    }

    /// Like [`Self::outlined`], with the jobs of their `pre_start`.
    pub fn outlined_with_hooks(&self, keys: &[String]) -> Result<Vec<&OutlinedService>> {
        let all = &self.files()?.outline.services;
        if let Some(key) = keys.iter().find(|key| all.iter().all(|own| own.key != **key)) {
            return Err(no_such_service(key));
        }
        let is_named = |own: &OutlinedService| keys.contains(own.hook_owner.as_ref().unwrap_or(&own.key));
        Ok(all.iter().filter(|own| if keys.is_empty() { own.is_enabled } else { is_named(own) }).collect())
    }

    /// Returns whether the files have this service, with an enabled profile. With only a name, all services count.
    pub fn enables(&self, service: &Service) -> bool {
        // A hook that the files have lost still belongs to its service.
        let is_it = |own: &OutlinedService| {
            own.is_enabled && (own.name == service.spec.name_in_files() || service.spec.hook_owner() == Some(&own.key))
        };
        self.is_named || self.files.as_ref().is_some_and(|files| files.outline.services.iter().any(is_it))
    }

    /// Returns the project's services in the cluster, with its one-off jobs, ordered by name.
    pub async fn services(&self, client: &Client) -> Result<Vec<Service>> {
        let mut all: Vec<Service> =
            services_of_stack(client, &self.name).await?.into_iter().map(|it| it.service).collect();
        all.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
        Ok(all)
    }

    /// Fails if the stack belongs to another project in a folder of the same name. The managers check that only for
    /// deploys, because other requests do not describe the files.
    pub async fn check_owns_stack(&self, client: &Client) -> Result<()> {
        let Some(files) = self.files.as_ref().filter(|files| files.has_folder_name) else { return Ok(()) };
        match self.record(client).await?.filter(|record| !files.describe(record)).and_then(|record| record.origin) {
            Some(origin) => Err(Error::Conflict(format!(
                "stack {0} belongs to the project in {1}, which has other services or images\n       \
                 to delete that project's volumes, add: -p {0}",
                self.name, origin.folder
            ))),
            None => Ok(()),
        }
    }

    /// Returns whether the cluster knows the stack, and the files are its own or a copy of them.
    pub async fn has_files_of_stack(&self, client: &Client) -> Result<bool> {
        let Some(files) = &self.files else { return Ok(false) };
        Ok(self.record(client).await?.is_some_and(|record| files.describe(&record)))
    }

    async fn record(&self, client: &Client) -> Result<Option<StackRecord>> {
        let home = client.read(reference(&self.name), async |mut c, r| c.get_stack_home(r).await).await?;
        Ok(Wire::from_pb(home.record)?)
    }

    /// Returns the named services among `all`, or else those that the files enable. A service that is only in the files
    /// is no error.
    pub fn select<'a>(&self, all: &'a [Service], keys: &[String]) -> Result<Vec<&'a Service>> {
        Ok(self.select_with_hooks(all, keys)?.into_iter().filter(|own| own.spec.hook_owner().is_none()).collect())
    }

    /// Like [`Self::select`], with the jobs of their `pre_start`.
    pub fn select_with_hooks<'a>(&self, all: &'a [Service], keys: &[String]) -> Result<Vec<&'a Service>> {
        let outlined = || self.files.iter().flat_map(|files| &files.outline.services);
        let has_key = |service: &Service, key: &String| {
            // 0.5.0 has not recorded the key of a service with a dot in its name.
            service.spec.hook_owner().unwrap_or(service.spec.key()) == key
                || outlined().any(|own| own.key == *key && own.name == service.spec.name)
        };
        let is_known = |key: &&String| outlined().any(|own| own.key == **key) || all.iter().any(|it| has_key(it, key));
        if let Some(key) = keys.iter().find(|key| !is_known(key)) {
            return Err(no_such_service(key));
        }
        let is_meant =
            |own: &&Service| if keys.is_empty() { self.enables(own) } else { keys.iter().any(|key| has_key(own, key)) };
        Ok(all.iter().filter(is_meant).collect())
    }

    /// Like [`Self::select_with_hooks`], with the orphans if the flag or its variable asks for them. Only the flag also means the
    /// services of other profiles.
    pub fn select_with_orphans<'a>(&self, all: &'a [Service], keys: &[String], flag: bool) -> Result<Vec<&'a Service>> {
        if !keys.is_empty() || !self.removes_orphans(flag) {
            return self.select_with_hooks(all, keys);
        }
        let outlined = || self.files.iter().flat_map(|files| &files.outline.services);
        let is_orphan = |service: &Service| outlined().all(|own| own.name != service.spec.name);
        Ok(all.iter().filter(|service| flag || self.enables(service) || is_orphan(service)).collect())
    }

    /// Returns the containers of the named services, or of all that the files enable.
    pub async fn containers(&self, client: &Client, keys: &[String]) -> Result<Vec<Container>> {
        let (all, tasks) = tokio::try_join!(self.services(client), stack::tasks_of(client, &self.name))?;
        Ok(containers::of_services(&self.select(&all, keys)?, &tasks))
    }

    /// Returns the deploy that these flags ask for, with Compose's defaults.
    pub fn deployment(&self, flags: &DeployFlags, progress: &ProgressFlag, wait: WaitFlags) -> Result<Deployment> {
        let (files, outlined) = (self.files()?, self.outlined(&flags.services)?);
        let selection = Selection {
            services: flags.services.clone(),
            skips_dependencies: flags.no_deps,
            keeps_existing: flags.no_recreate,
            recreates_dependencies: flags.always_recreate_deps,
            scales: flags.scale.clone(),
        };
        let options = Options {
            stack: self.name.clone(),
            compose: true,
            prune: flags.remove_orphans,
            has_unused_networks: self.has_all_resources,
            ignores_orphans: self.is_on("COMPOSE_IGNORE_ORPHANS"),
            force_recreate: flags.flags.force_recreate || flags.renew_anon_volumes,
            rolls_back_on_failure: flags.rollback_on_failure,
            sends_logins: flags.with_registry_auth,
            accept_data: flags.consent.accept_data.clone(),
            backup: flags.backup.clone(),
            has_folder_name: files.has_folder_name,
            selection: Some(selection),
            ..typed_options(&flags.flags, flags.resolve_image.as_deref())
        };
        let builds = match () {
            () if flags.no_build => Builds::None,
            () if flags.build || flags.flags.pull.as_deref() == Some("build") => Builds::Asked,
            () if outlined.iter().any(|own| own.pull_policy == "build") => Builds::All,
            () => Builds::Missing,
        };
        let (folder, style) = (files.folder.clone(), Style::of_deploy(&self.progress(progress), wait.quiet)?);
        let monitored = files.outline.services.iter().filter(|own| own.has_monitor).map(|own| own.name.clone());
        let until = match wait.until {
            _ if flags.rollback_on_failure => Until::Stable,
            Until::Settled(time, _) => Until::Settled(time, monitored.collect()),
            until => until,
        };
        Ok(Deployment {
            builds,
            to_volume: flags.flags.to_volume.clone(),
            renews_unnamed_volumes: flags.renew_anon_volumes,
            ..Deployment::new(options, folder, style, WaitFlags { has_composes_limit: true, until, ..wait })
        })
    }
}

impl ProjectFiles {
    fn describe(&self, stack: &StackRecord) -> bool {
        let mut folders = stack.origin.iter().zip(self.folder.files.first());
        folders.any(|(origin, file)| origin.is_same_folder(&stack::home::origin(&file.dir)))
            || is_copy(&self.outline.services, &stack.services)
    }
}

/// Returns whether the files have all deployed services with the same images, or enable only such services.
fn is_copy(outlined: &[OutlinedService], deployed: &[ListedService]) -> bool {
    let entry = |own: &OutlinedService| {
        let mut spec = ServiceSpec { name: own.name.clone(), ..ServiceSpec::default() };
        // The stack may have been deployed under either name of a built image.
        super::images_of(own).into_iter().map(move |image| {
            spec.task.container.image = image;
            listed(&spec)
        })
    };
    deployed.iter().all(|known| outlined.iter().flat_map(entry).any(|own| own == *known))
        || outlined.iter().all(|own| !own.is_enabled || entry(own).any(|own| deployed.contains(&own)))
}

fn any_home() -> Home {
    Home { is_here: true, node_name: "this node".into(), ..Home::default() }
}

pub fn no_such_service(key: &str) -> Error {
    Error::NotFound(format!("no such service: {key}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_a_project_may_have_another_version_but_no_other_image() {
        let deployed = [ListedService { name: "shop_db".into(), image_name: "postgres".into() }];
        for (image, expected) in [("postgres:17", true), ("mariadb:11", false)] {
            let own =
                OutlinedService { name: "shop_db".into(), image: image.into(), is_enabled: true, ..Default::default() };
            assert_eq!(is_copy(&[own], &deployed), expected);
        }
    }
}
