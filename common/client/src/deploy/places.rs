//! Chooses between the old and the new place of each mounted path, when a project is deployed from another folder on its
//! home.

use std::path::{Path, PathBuf};

use rswarm_stack::{Found, Home, Stack};
use rswarm_types::service_data::accepted_paths;
use rswarm_types::spec::{Mount, ServiceSpec};
use rswarm_types::{Refusal, shell};
use tonic::Status;

use super::{Caller, Options};
use crate::view::ServiceView;

/// What [`choose`] has decided.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Choices {
    /// The paths that have a new place.
    pub moved: Vec<String>,
    /// The user's new answers; see [`rswarm_types::stack::ProjectFacts::following`].
    pub following: Vec<String>,
    pub staying: Vec<String>,
}

/// Moves the paths of `home` to the folder `project` where that has the content. `stack` is converted with the old places.
pub(super) fn choose(
    project: &Path,
    stack: &Stack,
    home: &mut Home,
    options: &Options,
    caller: &impl Caller,
) -> Result<Choices, Vec<Status>> {
    let (mut choices, mut refusals) = (Choices::default(), Vec::new());
    let in_project = |path: &str| project.join(path).components().collect::<PathBuf>();
    // A folder comes before the paths inside it.
    for (path, source) in home.folders.clone().into_iter().filter(|(path, _)| path.starts_with('.')) {
        let (old, new) = (Path::new(&source), in_project(&path));
        if old == new {
            continue;
        }
        let mounts = mounts_at(stack, &path);
        let is_named = |values: &[String]| {
            mounts.iter().any(|(spec, mount)| accepted_paths(values, spec).iter().any(|path| mount.is_at(path)))
        };
        let is_data = mounts.iter().any(|(_, mount)| !mount.read_only) || home.written.contains(&source);
        let outer = home.folders.keys().rfind(|outer| **outer != path && Path::new(&path).starts_with(outer));
        let with_outer = outer.map(|outer| choices.moved.contains(outer));
        // Each release's folder may have a link to the same data.
        let is_linked = || caller.origin(old).is_same_folder(&caller.origin(&new));
        let (has_old, has_new) = (caller.has_content(old), caller.has_content(&new));
        let follows = if !is_data {
            let exists = || caller.look(Path::new("/"), &new).is_ok_and(|found| found != Found::Nothing);
            with_outer.unwrap_or_else(|| !mounts.is_empty() && exists())
        } else if !has_old && !has_new {
            with_outer.unwrap_or(false)
        } else if mounts.is_empty() {
            // The path keeps its data for a service that is not in these files.
            false
        } else if has_old != has_new || is_linked() {
            has_new
        } else {
            let typed =
                if is_named(&options.keep_data) { Some(false) } else { is_named(&options.accept_data).then_some(true) };
            let remembered = home.follows_project.get(&path).copied();
            let facts =
                format!("{path} has content in {}, which the stack uses, and in {}", old.display(), new.display());
            let ask = || {
                caller
                    .confirm(&format!("{facts}.\nUse the new place, now and after later moves? No keeps the old one."))
            };
            let Some(follows) = typed.or(remembered).or_else(|| options.can_ask.then(ask).flatten()) else {
                let target = shell::word(&mounts[0].1.target);
                refusals.push(rswarm_api::status::from_refusal(&Refusal::Conflict(format!(
                    "{facts}\n       to use the new place, add: --accept-data {target}\n       \
                     to keep the old place, add: --keep-data {target}\n       the stack remembers the answer for this path"
                ))));
                continue;
            };
            if remembered != Some(follows) {
                if follows { &mut choices.following } else { &mut choices.staying }.push(path.clone());
            }
            follows
        };
        if follows {
            let new = new.display().to_string();
            if home.written.remove(&source) {
                home.written.insert(new.clone());
            }
            home.folders.insert(path.clone(), new);
            home.is_relocated = true;
            choices.moved.push(path);
        }
    }
    if refusals.is_empty() { Ok(choices) } else { Err(refusals) }
}

impl Choices {
    /// Recreates the containers that mount a moved path, because they would keep the old folder.
    ///
    /// # Errors
    /// If the deploy leaves such a container out.
    pub fn recreate(&self, stack: &mut Stack, present: &[ServiceView], options: &Options) -> Result<(), Status> {
        let moved = |spec: &ServiceSpec| {
            self.moved.iter().find(|path| spec.task.container.mounts.iter().any(|own| own.bind.project_path == **path))
        };
        for service in
            present.iter().map(|view| &view.service).filter(|own| !own.is_stopped() && !own.spec.is_one_off())
        {
            let Some(path) = moved(&service.spec).filter(|_| service.spec.stack() == Some(&stack.name)) else {
                continue;
            };
            match stack.services.iter_mut().find(|spec| spec.name == service.spec.name && !options.is_run) {
                Some(spec) => spec.task.force_update += 1,
                None if options.prune && options.selection.is_none() => {}
                None => {
                    return Err(rswarm_api::status::from_refusal(&Refusal::Conflict(format!(
                        "{path} gets its place in this folder, but {} would keep running on the old one\n       \
                         deploy the whole project first, or stop that service",
                        service.spec.name
                    ))));
                }
            }
        }
        Ok(())
    }
}

fn mounts_at<'a>(stack: &'a Stack, path: &str) -> Vec<(&'a ServiceSpec, &'a Mount)> {
    let all = stack.services.iter().flat_map(|spec| spec.task.container.mounts.iter().map(move |mount| (spec, mount)));
    all.filter(|(_, mount)| mount.bind.project_path == path).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine on which these paths have content.
    struct Machine(&'static [&'static str]);

    impl Caller for Machine {
        type Error = ();

        fn has_content(&self, path: &Path) -> bool {
            self.0.iter().any(|own| Path::new(own) == path)
        }
    }

    const BOTH: Machine = Machine(&["/old/data", "/new/data"]);

    /// Deploys from `/new` a project that has mounted `./data` from `/old`, and returns the place that it gets.
    fn deploy(machine: &Machine, options: &Options, remembered: Option<bool>) -> Result<(String, Choices), String> {
        let mut mount = Mount { source: "/old/data".into(), target: "/d".into(), ..Mount::default() };
        mount.bind.project_path = "./data".into();
        let mut spec = ServiceSpec::default();
        spec.task.container.mounts.push(mount);
        let stack = Stack { services: vec![spec], ..Stack::default() };
        let mut home = Home {
            folders: [("./data".into(), "/old/data".into()), ("./data/conf".into(), "/old/data/conf".into())].into(),
            follows_project: remembered.map(|follows| ("./data".into(), follows)).into_iter().collect(),
            ..Home::default()
        };
        let choices = choose(Path::new("/new"), &stack, &mut home, options, machine);
        let choices = choices.map_err(|refusals| refusals[0].message().to_owned())?;
        assert_eq!(home.folders["./data/conf"], format!("{}/conf", home.folders["./data"]));
        Ok((home.folders["./data"].clone(), choices))
    }

    #[test]
    fn the_only_place_with_content_counts_whatever_was_answered() {
        for (machine, place) in [(&["/old/data"][..], "/old/data"), (&["/new/data"], "/new/data"), (&[], "/old/data")] {
            for remembered in [None, Some(true), Some(false)] {
                assert_eq!(deploy(&Machine(machine), &Options::default(), remembered).unwrap().0, place);
            }
        }
    }

    #[test]
    fn data_inside_a_folder_that_moves_stays_with_its_content() {
        let mut spec = ServiceSpec::default();
        for (path, target) in [(".", "/app"), ("./data", "/d")] {
            let mut mount = Mount { target: target.into(), ..Mount::default() };
            mount.bind.project_path = path.into();
            spec.task.container.mounts.push(mount);
        }
        let stack = Stack { services: vec![spec], ..Stack::default() };
        let folders = [(".".into(), "/old".into()), ("./data".into(), "/old/data".into())].into();
        let mut home = Home { folders, ..Home::default() };
        let accept = Options { accept_data: vec!["/app".into()], ..Options::default() };
        choose(Path::new("/new"), &stack, &mut home, &accept, &Machine(&["/old", "/new", "/old/data"])).unwrap();
        assert_eq!(Vec::from_iter(home.folders.into_values()), ["/new", "/old/data"]);
    }

    #[test]
    fn content_in_both_places_needs_one_answer() {
        let refusal = deploy(&BOTH, &Options::default(), None).unwrap_err();
        assert!(refusal.contains("--accept-data /d") && refusal.contains("--keep-data /d"), "{refusal}");
        let accept = Options { accept_data: vec!["/d".into()], ..Options::default() };
        let (place, choices) = deploy(&BOTH, &accept, None).unwrap();
        assert_eq!((&*place, choices.following), ("/new/data", vec!["./data".to_owned()]));
        assert_eq!(deploy(&BOTH, &Options::default(), Some(true)).unwrap().0, "/new/data");
        assert_eq!(deploy(&BOTH, &Options::default(), Some(false)).unwrap().0, "/old/data");
        let keep = Options { keep_data: vec!["/d".into()], ..Options::default() };
        let (place, choices) = deploy(&BOTH, &keep, Some(true)).unwrap();
        assert_eq!((&*place, choices.staying), ("/old/data", vec!["./data".to_owned()]));
    }
}
