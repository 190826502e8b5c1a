//! Copies files onto a layer with folders of several kinds. Setting their owners needs root.

use std::path::Path;
use std::process::Command;

use rswarm_dockerfile::{Action, Options, Planned};
use rswarm_image::Merged;
use rustix::fs::{XattrFlags, setxattr};
use tokio_util::sync::CancellationToken;

use super::*;

const FILES: &str = "
    umask 022; mkdir below context; cd below
    mkdir -p tmp home/app usr/sbin shared; chmod 1777 tmp; chown 5:6 home/app; ln -s usr/sbin sbin
    chown 0:50 shared; chmod 2775 shared; touch -d @1000 home home/app
    cd ../context
    mkdir -p tmp/new assets; chmod 700 tmp tmp/new; touch tmp/new/f assets/logo; echo 1 > a.jar; echo 22 > b.jar
    tar --owner 3 --group 3 -cf app.tar assets/logo";

struct Scene(tempfile::TempDir);

impl Scene {
    fn new() -> Self {
        let scene = Self(tempfile::tempdir().unwrap());
        scene.sh(FILES);
        scene
    }

    fn sh(&self, script: &str) {
        assert!(Command::new("sh").args(["-ec", script]).current_dir(self.0.path()).status().unwrap().success());
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn parse(&self, instruction: &str) -> (Copy, Vec<Input>) {
        let options = Options { build_platform: "linux/amd64".into(), ..Options::default() };
        let planned = rswarm_dockerfile::plan(&format!("FROM scratch\n{instruction}"), &options, &[].into());
        let Ok(Planned::Ready(plan)) = planned else { panic!("{planned:?}") };
        let Action::Copy(copy) = plan.stages[0].steps[0].action.clone() else { panic!("{plan:?}") };
        let input = |source: &CopySource| {
            let CopySource::Files { pattern, unpacks, .. } = source else { panic!("{source:?}") };
            let syntax = if copy.keeps_parents { Syntax::DeepWildcards } else { Syntax::Wildcards };
            let files = Files { folders: vec![self.at("context")], key: None };
            let tree = Tree { syntax, unpacks: *unpacks, ..Tree::of_path(files, pattern) };
            tree.input(&copy.excludes, &CancellationToken::new()).unwrap()
        };
        let inputs = copy.sources.iter().map(input).collect();
        (copy, inputs)
    }

    /// Returns the files after an instruction, and the result of [`write::write`].
    fn after(&self, instruction: &str) -> (Merged, usize) {
        let (copy, inputs) = self.parse(instruction);
        self.sh("rm -rf layer; mkdir layer");
        let mut writer = LayerWriter::open(&self.at("layer"), &[self.at("below")]).unwrap();
        let owner = copy.owner.as_ref().map(|id| (id.parse().unwrap(), id.parse().unwrap()));
        let count = write::write(&mut writer, &copy, owner, &inputs).unwrap();
        writer.finish().unwrap();
        (Merged::open(&[self.at("below"), self.at("layer")]).unwrap(), count)
    }
}

#[test]
fn existing_folders_stay_and_new_ones_are_those_of_docker() {
    let scene = Scene::new();
    for (instruction, expected) in [
        ("COPY --link a.jar /tmp/", "tmp=1777:0:0"),
        ("COPY --link --chown=7 a.jar /home/app/new/", "home=755:0:0 home/app=755:5:6 home/app/new=755:7:7"),
        ("COPY --link a.jar /sbin", "sbin=777:0:0 usr/sbin/a.jar=644:0:0"),
        ("COPY --parents --chown=7 tmp/new/f /", "tmp=1777:0:0 tmp/new=700:7:7 tmp/new/f=644:7:7"),
        ("COPY --exclude=tmp --exclude=!tmp/new/f . /", "tmp=1777:0:0 tmp/new=700:0:0"),
        ("COPY a.jar /shared/a/b/", "shared=2775:0:50 shared/a=2755:0:50 shared/a/b=2755:0:50"),
        ("ADD --chown=7 app.tar /opt/", "opt=755:7:7 opt/assets=755:0:0 opt/assets/logo=644:7:7"),
        ("ADD app.tar /home/app", "home/app=755:5:6 home/app/assets/logo=644:3:3"),
        ("COPY assets b.jar /app", "app/logo=644:0:0 app/b.jar=644:0:0"),
    ] {
        let (files, _) = scene.after(instruction);
        let describe = |word: &str| {
            let path = word.split('=').next().unwrap();
            let is = files.member(Path::new(path)).unwrap().unwrap_or_else(|| panic!("{instruction}: no {path}"));
            format!("{path}={:o}:{}:{}", is.mode, is.uid, is.gid)
        };
        assert_eq!(expected.split(' ').map(describe).collect::<Vec<_>>().join(" "), expected, "{instruction}");
    }
}

#[test]
fn folders_keep_their_attributes_and_only_those_with_new_entries_get_a_new_time() {
    let scene = Scene::new();
    for folder in ["below/home", "context/tmp/new"] {
        setxattr(scene.at(folder), "user.mark", b"1", XattrFlags::empty()).unwrap();
    }
    let (files, _) = scene.after("COPY tmp /home/app/");
    let [home, app, new] =
        ["home", "home/app", "home/app/new"].map(|path| files.member(Path::new(path)).unwrap().unwrap());
    assert_eq!((home.modified.0, home.xattrs.len(), new.xattrs.len()), (1000, 1, 1));
    assert_ne!(app.modified.0, 1000);
}

#[test]
fn of_several_files_for_one_destination_the_last_one_remains() {
    let scene = Scene::new();
    let (files, count) = scene.after("COPY *.jar /app.jar");
    assert_eq!((files.member(Path::new("app.jar")).unwrap().unwrap().size, count), (3, 2));
}

#[test]
fn a_linked_layer_depends_only_on_the_folders_at_its_destination() {
    let scene = Scene::new();
    let key = |instruction| {
        let (copy, inputs) = scene.parse(instruction);
        link::surroundings(&copy, (&inputs, Vec::new()), &[scene.at("below")]).unwrap()
    };
    let instruction = "COPY --link assets /sbin/new";
    let mut keys = vec![key(instruction).unwrap()];
    scene.sh("touch below/usr/other; chmod 700 below/home");
    assert_eq!(key(instruction), Some(keys[0]));
    for change in ["chmod 750 usr", "chown 9 usr/sbin", "mkdir usr/sbin/new", "ln -sfn tmp sbin"] {
        scene.sh(&format!("cd below; {change}"));
        let new = key(instruction).unwrap();
        assert!(!keys.contains(&new), "{change}");
        keys.push(new);
    }
    for instruction in ["COPY --link . /", "ADD --link app.tar /opt", "COPY --link assets assets /opt"] {
        assert_eq!(key(instruction), None, "{instruction}");
    }
}
