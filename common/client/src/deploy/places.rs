//! Chooses between the old and the new place of each mounted path, when a project is deployed from another folder on its
//! home.

use std::path::{Path, PathBuf};

use rswarm_stack::{Home, Stack};
use rswarm_types::service_data::accepted_paths;
use rswarm_types::spec::{Mount, ServiceSpec};
use rswarm_types::{Refusal, shell};
use tonic::Status;

use super::{Caller, Options};

/// What [`choose`] has decided.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Choices {
    /// A path has a new place, so the files must be converted again.
    pub has_moved: bool,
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
    for (path, old) in outermost(home) {
        let (old, new) = (Path::new(&old), in_project(&path));
        let mounts = mounts_within(stack, &path);
        let Some((_, first)) = mounts.first().filter(|_| old != new) else { continue };
        let is_named = |values: &[String]| {
            mounts.iter().any(|(spec, mount)| accepted_paths(values, spec).iter().any(|path| mount.is_at(path)))
        };
        let is_data = mounts.iter().any(|(_, mount)| !mount.read_only)
            || home.written.iter().any(|written| Path::new(written).starts_with(old));
        // Each release's folder may have a link to the same data.
        let is_linked = || caller.origin(old).is_same_folder(&caller.origin(&new));
        let follows = if !caller.has_content(&new) {
            false
        } else if !is_data || !caller.has_content(old) || is_linked() {
            true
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
                let target = shell::word(&first.target);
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
        for (inner, source) in
            home.folders.iter_mut().filter(|(inner, _)| follows && Path::new(inner).starts_with(&path))
        {
            let new = in_project(inner).display().to_string();
            if home.written.remove(source) {
                home.written.insert(new.clone());
            }
            (*source, home.is_relocated, choices.has_moved) = (new, true, true);
        }
    }
    if refusals.is_empty() { Ok(choices) } else { Err(refusals) }
}

/// Returns the known paths of the project that are inside no other one, with their places.
fn outermost(home: &Home) -> Vec<(String, String)> {
    let own = || home.folders.iter().filter(|(path, _)| path.starts_with('.'));
    let is_inner = |path: &String| own().any(|(outer, _)| outer != path && Path::new(path).starts_with(outer));
    own().filter(|(path, _)| !is_inner(path)).map(|(path, source)| (path.clone(), source.clone())).collect()
}

fn mounts_within<'a>(stack: &'a Stack, path: &str) -> Vec<(&'a ServiceSpec, &'a Mount)> {
    let all = stack.services.iter().flat_map(|spec| spec.task.container.mounts.iter().map(move |mount| (spec, mount)));
    all.filter(|(_, mount)| Path::new(&mount.bind.project_path).starts_with(path)).collect()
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
