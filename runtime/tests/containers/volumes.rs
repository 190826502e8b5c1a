//! Tests volumes that are mounted for containers, by the kernel or by a plugin.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{Lab, PATIENCE};
use rswarm_runtime::volume::{Held, Plugins, VolumeError, VolumeWish, Volumes, anonymous_name, anonymous_wish};
use rswarm_runtime::{ContainerPlan, NetNs, uptime};
use rswarm_types::spec::{Mount, ServiceSpec};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

fn wish(driver: &str, options: &[(&str, &str)]) -> VolumeWish {
    let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    VolumeWish { driver: driver.to_owned(), options, labels: BTreeMap::new() }
}

/// Opens the lab's volumes, and maintains them like a daemon until `tasks` is dropped.
fn volumes(lab: &Lab, tasks: &mut JoinSet<()>) -> Volumes {
    let plugins = Plugins::of(lab.dir.path().join("plugins"), &[lab.dir.path().join("specs")]);
    let volumes = Volumes::open(lab.dir.path().join("volumes"), plugins, lab.runtime().clone()).unwrap();
    tasks.spawn(volumes.clone().keep(CancellationToken::new()));
    volumes
}

fn service(lab: &Lab, line: &str, mounts: &[(&str, &str)]) -> ServiceSpec {
    let mut service = lab.service(&["sh", "-c", line]);
    let mount = |(source, target): &(&str, &str)| Mount {
        source: (*source).to_owned(),
        target: (*target).to_owned(),
        ..Mount::default()
    };
    service.task.container.mounts = mounts.iter().map(mount).collect();
    service
}

fn plan(lab: &Lab, id: &str, service: &ServiceSpec, held: &Held) -> ContainerPlan {
    let mut plan = lab.plan_of(id, service, NetNs::None);
    plan.move_volumes(&held.places);
    plan
}

fn is_mounted(path: &Path) -> bool {
    fs::read_to_string("/proc/self/mountinfo").unwrap().contains(&format!(" {} ", path.display()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_in_memory_is_shared_until_its_last_container_has_ended() {
    let mut lab = Lab::embedded();
    let mut tasks = JoinSet::new();
    let all = volumes(&lab, &mut tasks);
    let options = [("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=1m,uid=33,noexec")];
    let (volume, is_new) = all.create("mem", &wish("", &options)).await.unwrap();
    assert!(is_new && !is_mounted(&volume.data));
    let mounts = [("mem", "/m")];
    let held = all.hold("a", &["mem"]).await.unwrap();
    let line = "stat -c %u /m; grep ' /m ' /proc/mounts; echo here > /m/file; echo ready; sleep 600";
    lab.runtime().start(plan(&lab, "a", &service(&lab, line, &mounts), &held)).await.unwrap();
    drop(held);
    lab.said("a", "ready").await;
    let said = lab.output("a").await.0;
    assert_eq!(said[0], "33");
    assert!(said[1].contains("size=1024k") && said[1].contains("noexec"), "{}", said[1]);
    let held = all.hold("b", &["mem"]).await.unwrap();
    assert_eq!(lab.run(plan(&lab, "b", &service(&lab, "cat /m/file", &mounts), &held)).await.stdout, ["here"]);
    drop(held);
    let error = all.remove("mem", true).await.unwrap_err();
    assert!(matches!(&error, VolumeError::InUse { users, .. } if users.contains(&"a".to_owned())), "{error}");
    assert!(is_mounted(&volume.data), "its other container runs");
    // The next daemon unmounts volumes that the previous one mounted.
    tasks.shutdown().await;
    lab.runtime().kill("a").unwrap();
    lab.ended("a").await;
    lab.reopen().await;
    let all = volumes(&lab, &mut tasks);
    lab.until("the volume is unmounted", async || !is_mounted(&volume.data)).await;
    for id in ["a", "b"] {
        lab.runtime().delete(id, true).await.unwrap();
    }
    all.remove("mem", false).await.unwrap();
    assert!(!volume.data.exists());
    tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_of_the_host_is_a_volume_and_outlives_it() {
    let lab = Lab::embedded();
    let mut tasks = JoinSet::new();
    let all = volumes(&lab, &mut tasks);
    let folder = lab.dir.path().join("host");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("file"), "of the host\n").unwrap();
    let device = folder.display().to_string();
    let (volume, _) =
        all.create("srv", &wish("", &[("type", "none"), ("o", "bind,ro"), ("device", &device)])).await.unwrap();
    let held = all.hold("a", &["srv"]).await.unwrap();
    let ended = lab.run(plan(&lab, "a", &service(&lab, "cat /s/file; touch /s/x", &[("srv", "/s")]), &held)).await;
    drop(held);
    assert_eq!(ended.stdout, ["of the host"]);
    assert!(ended.stderr[0].contains("Read-only"), "{:?}", ended.stderr);
    lab.runtime().delete("a", true).await.unwrap();
    lab.until("the volume is unmounted", async || !is_mounted(&volume.data)).await;
    all.remove("srv", false).await.unwrap();
    assert!(folder.join("file").exists());
    tasks.shutdown().await;
}

/// Moves a container's anonymous volume to the folder where releases up to 0.2.0 stored it.
fn put_back(lab: &Lab, id: &str, target: &str) {
    let volume = lab.dir.path().join("volumes").join(anonymous_name(id, target));
    let folder = lab.config.containers_dir.join(id);
    fs::create_dir(folder.join("volumes")).unwrap();
    fs::rename(volume.join("_data"), folder.join("volumes/0")).unwrap();
    fs::remove_dir_all(volume).unwrap();
    let mut order: Value = serde_json::from_slice(&fs::read(folder.join("plan.json")).unwrap()).unwrap();
    order["plan"]["mounts"][0]["source"] = json!({ "Anonymous": { "number": 0, "copy": true } });
    fs::write(folder.join("plan.json"), order.to_string()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_runs_keeps_the_volume_that_an_older_release_made_for_it() {
    for are_volumes_elsewhere in [false, true] {
        let mut lab = Lab::embedded();
        let mut tasks = JoinSet::new();
        let name = anonymous_name("a", "/data");
        volumes(&lab, &mut tasks).create(&name, &anonymous_wish()).await.unwrap();
        let line = "cat /data/note; echo first > /data/note; while ! test -e /data/end; do sleep .01; done; echo last >> /data/note";
        let service = service(&lab, line, &[("", "/data")]);
        lab.runtime().start(lab.plan_of("a", &service, NetNs::None)).await.unwrap();
        lab.until("it wrote", async || lab.dir.path().join("volumes").join(&name).join("_data/note").exists()).await;
        tasks.shutdown().await;
        put_back(&lab, "a", "/data");
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        if are_volumes_elsewhere {
            fs::remove_dir(lab.dir.path().join("volumes")).unwrap();
            std::os::unix::fs::symlink(memory.path(), lab.dir.path().join("volumes")).unwrap();
        }

        lab.reopen().await;
        let all = volumes(&lab, &mut tasks);
        let volume = all.inspect(&name).await.unwrap();
        assert!(matches!(all.remove(&name, false).await, Err(VolumeError::InUse { .. })));
        fs::write(volume.data.join("end"), "").unwrap();
        lab.ended("a").await;
        assert_eq!(fs::read_to_string(volume.data.join("note")).unwrap(), "first\nlast\n");
        lab.runtime().start_again(lab.plan_of("a", &service, NetNs::None)).await.unwrap();
        lab.ended("a").await;
        assert_eq!(lab.output("a").await.0, ["first", "last"]);

        lab.runtime().delete("a", true).await.unwrap();
        assert!(volume.data.join("note").exists(), "it outlives the container");
        assert_eq!(all.remove_with("a", vec![name]).await.len(), 1);
        assert!(all.list().await.unwrap().is_empty());
        tasks.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_volume_is_removed_with_its_last_container() {
    let lab = Lab::embedded();
    let mut tasks = JoinSet::new();
    let all = volumes(&lab, &mut tasks);
    let name = anonymous_name("a", "/data");
    all.create(&name, &anonymous_wish()).await.unwrap();
    for id in ["a", "b"] {
        lab.run(lab.plan_of(id, &service(&lab, "true", &[(&name, "/data")]), NetNs::None)).await;
    }
    assert!(all.remove_with("a", vec![name.clone()]).await.is_empty(), "the other one has it");
    assert_eq!(all.remove_with("b", vec![name.clone()]).await, [name]);
    tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_has_a_limit_where_the_file_system_keeps_quotas() {
    let lab = Lab::embedded();
    let mut tasks = JoinSet::new();
    let all = volumes(&lab, &mut tasks);
    let made = all.create("small", &wish("", &[("size", "1m")])).await;
    if let Err(error) = made {
        assert!(error.to_string().contains("needs project quotas"), "{error}");
        assert!(all.list().await.unwrap().is_empty());
        return;
    }
    eprintln!("the file system keeps project quotas");
    let held = all.hold("a", &["small"]).await.unwrap();
    let line = "head -c 500000 /dev/zero > /v/a && echo fits; head -c 900000 /dev/zero > /v/b || echo full";
    let ended = lab.run(plan(&lab, "a", &service(&lab, line, &[("small", "/v")]), &held)).await;
    assert_eq!(ended.stdout, ["fits", "full"]);
    drop(held);
    lab.runtime().delete("a", true).await.unwrap();
    all.remove("small", false).await.unwrap();
    // The project number is free again, without its old limit.
    all.create("small", &wish("", &[("size", "2m")])).await.unwrap();
    tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_that_cannot_be_mounted_is_reported() {
    let lab = Lab::embedded();
    let mut tasks = JoinSet::new();
    let all = volumes(&lab, &mut tasks);
    for (name, options, text) in [
        ("a1", [("type", "tmpfs"), ("o", "size=1m,colour=red"), ("device", "tmpfs")], "option \"colour\" of \"o\""),
        ("a2", [("type", "nosuchfs"), ("o", "ro"), ("device", "x")], "does not support the file system \"nosuchfs\""),
        ("a3", [("type", "none"), ("o", "bind"), ("device", "/no/such/folder")], "mount of \"/no/such/folder\""),
    ] {
        all.create(name, &wish("", &options)).await.unwrap();
        let Err(VolumeError::Mount { source, .. }) = all.hold("c", &[name]).await else { panic!("{name} is mounted") };
        assert!(source.to_string().contains(text), "{source}");
        all.remove(name, false).await.unwrap();
    }
    tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_file_servers_volume_gets_new_options_and_loses_its_old_mount() {
    let lab = Lab::embedded();
    let mut tasks = JoinSet::new();
    let all = volumes(&lab, &mut tasks);
    let nfs = |server| wish("", &[("type", "nfs"), ("device", ":/srv"), ("o", server)]);
    let (shared, _) = all.create("shared", &nfs("addr=127.0.0.1")).await.unwrap();
    all.create("plain", &wish("", &[])).await.unwrap();
    // This stands for the server's mount.
    rustix::mount::mount("tmpfs", &shared.data, "tmpfs", rustix::mount::MountFlags::empty(), None).unwrap();
    all.renew_options("shared", &nfs("addr=127.0.0.1"), "a").await.unwrap();
    let was_kept = is_mounted(&shared.data);
    for name in ["shared", "plain"] {
        all.renew_options(name, &nfs("addr=127.0.0.2"), "a").await.unwrap();
    }
    assert!(was_kept && !is_mounted(&shared.data));
    assert_eq!(["shared", "plain"].map(|name| all.stored(name).unwrap().wish), [nfs("addr=127.0.0.2"), wish("", &[])]);
    tasks.shutdown().await;
}

/// A plugin that stores its volumes in a folder, and records the requests.
#[derive(Clone)]
struct Plugin {
    folder: PathBuf,
    asked: Arc<Mutex<Vec<String>>>,
}

impl Plugin {
    async fn serve(self, listener: UnixListener) {
        let mut open = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            open.spawn(self.clone().answer(stream));
        }
    }

    async fn answer(self, stream: UnixStream) {
        let mut stream = BufReader::new(stream);
        let (mut method, mut length) = (String::new(), 0);
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line).await.unwrap_or(0) == 0 {
                return;
            }
            if let Some(rest) = line.strip_prefix("POST /") {
                method = rest.split(' ').next().unwrap().to_owned();
            } else if let Some(text) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = text.trim().parse().unwrap();
            } else if line == "\r\n" {
                break;
            }
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await.unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let name = body["Name"].as_str().unwrap_or_default().to_owned();
        let place = self.folder.join(&name);
        self.asked.lock().unwrap().push(format!("{method} {name}").trim_end().to_owned());
        let volume = |name: &str| json!({ "Name": name, "Mountpoint": place, "Status": { "zone": "a" } });
        let answer = match method.as_str() {
            "Plugin.Activate" => json!({ "Implements": ["VolumeDriver"] }),
            "VolumeDriver.Create" if body["Opts"]["size"] == "0" => json!({ "Err": "size is 0" }),
            "VolumeDriver.Create" => fs::create_dir_all(&place).map(|()| json!({ "Err": "" })).unwrap(),
            "VolumeDriver.Mount" => json!({ "Mountpoint": place }),
            "VolumeDriver.Get" if place.exists() => json!({ "Volume": volume(&name) }),
            "VolumeDriver.Get" => json!({ "Err": "no such volume" }),
            "VolumeDriver.List" => {
                let names = fs::read_dir(&self.folder).unwrap().flatten();
                json!({ "Volumes": names.map(|entry| volume(entry.file_name().to_str().unwrap())).collect::<Vec<_>>() })
            }
            "VolumeDriver.Capabilities" => json!({ "Capabilities": { "Scope": "global" } }),
            "VolumeDriver.Remove" => fs::remove_dir_all(&place).map(|()| json!({})).unwrap(),
            _ => json!({}),
        };
        let answer = answer.to_string();
        let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", answer.len());
        stream.write_all(format!("{head}{answer}").as_bytes()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plugin_mounts_and_unmounts_its_volume() {
    let lab = Lab::embedded();
    let mut tasks = JoinSet::new();
    let all = volumes(&lab, &mut tasks);
    for folder in ["plugins", "shelf/found"] {
        fs::create_dir_all(lab.dir.path().join(folder)).unwrap();
    }
    let plugin = Plugin { folder: lab.dir.path().join("shelf"), asked: Arc::default() };
    // The plugin starts after the first attempt to reach it.
    let too_small = wish("shelf", &[("size", "0")]);
    let early = all.create("bad", &too_small);
    let start = async {
        let listener = UnixListener::bind(lab.dir.path().join("plugins/shelf.sock")).unwrap();
        tasks.spawn(plugin.clone().serve(listener));
    };
    let (refused, ()) = futures::future::join(early, start).await;
    assert_eq!(refused.unwrap_err().to_string(), "volume plugin \"shelf\": size is 0");
    all.create("data", &wish("shelf", &[("size", "9")])).await.unwrap();
    let other = all.create("data", &wish("other", &[])).await.unwrap_err().to_string();
    assert!(other.contains("already exists with driver shelf"), "{other}");
    let held = all.hold("a", &["data"]).await.unwrap();
    let ended = lab.run(plan(&lab, "a", &service(&lab, "echo kept > /d/file", &[("data", "/d")]), &held)).await;
    drop(held);
    assert_eq!(ended.exit.code, 0, "{:?}", ended.stderr);
    assert_eq!(fs::read_to_string(plugin.folder.join("data/file")).unwrap(), "kept\n");
    let was_asked = |what: &str| plugin.asked.lock().unwrap().iter().any(|asked| asked == what);
    lab.until("the plugin has its volume back", async || was_asked("VolumeDriver.Unmount data")).await;
    let shown = all.inspect("data").await.unwrap();
    assert!(shown.is_global && shown.status["zone"] == "a" && shown.data.ends_with("shelf/data"), "{shown:?}");
    // Volumes that only the plugin knows can be used too.
    let names: Vec<String> = all.list().await.unwrap().into_iter().map(|volume| volume.name).collect();
    assert_eq!(names, ["data", "found"]);
    let (found, is_new) = all.create("found", &VolumeWish::default()).await.unwrap();
    assert_eq!((found.wish.driver.as_str(), is_new), ("shelf", false));
    lab.runtime().delete("a", true).await.unwrap();
    all.remove("data", false).await.unwrap();
    assert!(!plugin.folder.join("data").exists());
    tasks.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_plugin_blocks_only_its_own_containers() {
    let lab = Lab::embedded();
    let mut tasks = JoinSet::new();
    let all = volumes(&lab, &mut tasks);
    fs::create_dir_all(lab.dir.path().join("plugins")).unwrap();
    // This plugin accepts connections, but never answers.
    let listener = UnixListener::bind(lab.dir.path().join("plugins/dead.sock")).unwrap();
    let waiting = all.clone();
    tasks.spawn(async move { drop(waiting.create("gone", &wish("dead", &[])).await) });
    let connection = listener.accept().await.unwrap();
    all.create("live", &VolumeWish::default()).await.unwrap();
    let held = all.hold("a", &["live"]).await.unwrap();
    let ended = lab.run(plan(&lab, "a", &service(&lab, "echo runs", &[("live", "/l")]), &held)).await;
    drop(held);
    assert_eq!(ended.stdout, ["runs"]);
    assert_eq!(all.list().await.unwrap().len(), 1);
    drop(connection);
    tasks.shutdown().await;
}

/// Starts the container `db` with the volume `data`, and returns the names of its volumes.
async fn start_writer(lab: &Lab, all: &Volumes) -> [String; 1] {
    all.create("data", &wish("", &[])).await.unwrap();
    let held = all.hold("db", &["data"]).await.unwrap();
    let service = service(lab, "echo ready; sleep 600", &[("data", "/m")]);
    lab.runtime().start(plan(lab, "db", &service, &held)).await.unwrap();
    lab.said("db", "ready").await;
    ["data".to_owned()]
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_waits_for_the_end_of_a_copys_pause() {
    let (lab, mut tasks) = (Lab::embedded(), JoinSet::new());
    let names = start_writer(&lab, &volumes(&lab, &mut tasks)).await;
    let runtime = lab.runtime();
    let frozen = runtime.freeze_writers(&names, PATIENCE).unwrap();
    let exec = runtime.exec("db", ["sh", "-c", ":"].map(String::from).into(), Vec::new(), None, PATIENCE);
    // The first poll of `exec` comes before the thaw.
    let (outcome, _) = tokio::join!(exec, async { frozen.thaw().unwrap() });
    assert_eq!(outcome.unwrap().code, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watchdog_ends_a_pause_that_lasts_too_long() {
    let (lab, mut tasks) = (Lab::embedded(), JoinSet::new());
    let names = start_writer(&lab, &volumes(&lab, &mut tasks)).await;
    let runtime = lab.runtime();
    let frozen = runtime.freeze_writers(&names, PATIENCE).unwrap();
    assert!(runtime.is_paused("db"));
    assert!(frozen.thaw().unwrap() && !runtime.is_paused("db"));

    assert!(runtime.freeze_writers(&names, Duration::ZERO).is_err() && !runtime.is_paused("db"));

    let mut pauses = (0..6).map(|attempt| Duration::from_millis(500 << attempt));
    let frozen = pauses.find_map(|at_most| runtime.freeze_writers(&names, at_most).ok()).unwrap();
    lab.until("the watchdog has thawed it", async || !runtime.is_paused("db")).await;
    assert!(!frozen.thaw().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_is_frozen_while_its_lease_has_expired() {
    let (lab, mut tasks) = (Lab::embedded(), JoinSet::new());
    let names = start_writer(&lab, &volumes(&lab, &mut tasks)).await;
    let runtime = lab.runtime();
    for next in [Some(uptime() + PATIENCE * 10), None] {
        runtime.set_lease(&names, Some(uptime())).unwrap();
        lab.until("the watchdog has frozen it", async || runtime.is_paused("db")).await;
        assert!(runtime.pause("db", false).await.unwrap_err().to_string().contains("lease"));
        runtime.set_lease(&names, next).unwrap();
        lab.until("it runs again", async || !runtime.is_paused("db")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_managed_volume_of_another_cluster_can_be_removed_by_force() {
    let (lab, mut tasks) = (Lab::embedded(), JoinSet::new());
    let all = volumes(&lab, &mut tasks);
    all.create("data", &wish("", &[])).await.unwrap();
    fs::write(all.path().join("data/group"), "").unwrap();
    assert!(matches!(all.remove("data", true).await, Err(VolumeError::Managed(_))));
    all.set_claimed(["data".to_owned()].into());
    assert!(matches!(all.remove("data", true).await, Err(VolumeError::Managed(_))));
    all.set_claimed([].into());
    assert!(matches!(all.remove("data", false).await, Err(VolumeError::LeftOver(_))));
    all.remove("data", true).await.unwrap();
}
