//! Reads the facts about one host. Those about containers come from the kernel, so an engine cannot just claim them.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Result, bail};
use rswarm_lab::{Host, within};

use super::engine::{Engine, SERVER};
use super::file::DATABASE_PATH;

/// The folders of a container that get rows if they exist. No mount is at `/own`.
const PLACES: [&str; 6] = ["/own", "/data", "/data/inner", "/logs", "/media", DATABASE_PATH];
const PORTS: [u16; 2] = [8080, 8081];
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Whether the step's exit code was 0.
    Success,
    /// The step in which a running container's process began.
    Process,
    Version,
    /// The step in which a container got its host name.
    HostName,
    OomScore,
    /// The rows in a container's own files, which show whether it was recreated.
    OwnRows,
    MountedRows,
    /// The number of starts in a container's log.
    Log,
    /// The rows in a folder of the host.
    Folder,
    Volume,
    VolumeLabel,
    Image,
    Port,
    /// A problem in `rswarm status` after a successful `up`.
    Finding,
    /// A warning that only the second of two equal `up`s prints.
    NewWarning,
}

/// Values by their kind and subject.
pub type Facts = BTreeMap<(Kind, String), String>;

/// Ids and host names differ between engines, so each stands for the step in which it first appeared.
#[derive(Default)]
pub struct Observer(BTreeMap<String, usize>);

impl Observer {
    /// Returns the facts after a step. Fails if a container ends meanwhile, or if the engine does not answer.
    pub fn read(&mut self, engine: &Engine<'_>, client: &Host, step: usize) -> Result<Facts> {
        let mut facts = Facts::new();
        for server in engine.host.container_processes(SERVER) {
            self.read_container(engine, server.pid, step, &mut facts)?;
        }
        read_folders(engine, "/srv", &mut facts)?;
        read_stores(engine, &mut facts)?;
        for port in PORTS {
            let address = format!("{}:{port}", engine.host.address());
            if let Ok(name) = within(&client.network(), move || server_at(&address)) {
                facts.insert((Kind::Port, port.to_string()), name);
            }
        }
        Ok(facts)
    }

    fn read_container(&mut self, engine: &Engine<'_>, pid: u32, step: usize, facts: &mut Facts) -> Result<()> {
        let about = fs::read_to_string(format!("/proc/{pid}/root/about"))?;
        let [name, version, host_name] = about.split_whitespace().collect::<Vec<_>>()[..] else {
            bail!("a container lacks the variable NAME: {about}");
        };
        if facts.contains_key(&(Kind::Process, name.to_owned())) {
            bail!("{name} runs twice");
        }
        let log = engine.get(&format!("/containers/{name}-1/logs?stdout=1"));
        let mut since = |value: String| format!("since step {}", self.0.entry(value).or_insert(step));
        for (kind, value) in [
            (Kind::Process, since(format!("{name} {pid}"))),
            (Kind::HostName, since(host_name.to_owned())),
            (Kind::Version, version.to_owned()),
            (Kind::OomScore, fs::read_to_string(format!("/proc/{pid}/oom_score_adj"))?.trim().to_owned()),
            (Kind::Log, log.map_or_else(|error| error.to_string(), |log| log.matches("started").count().to_string())),
        ] {
            facts.insert((kind, name.to_owned()), value);
        }
        for place in PLACES {
            let kind = if place == "/own" { Kind::OwnRows } else { Kind::MountedRows };
            let rows = rows_in(format!("/proc/{pid}/root{place}").as_ref())?;
            facts.insert((kind, format!("{name}:{place}")), rows);
        }
        Ok(())
    }
}

/// Gives each running container the row of this step in all its places.
pub fn write_rows(engine: &Engine<'_>, step: usize) -> Result<()> {
    for server in engine.host.container_processes(SERVER) {
        for place in PLACES {
            match fs::write(format!("/proc/{}/root{place}/row-{step}", server.pid), "") {
                // The container lacks this place, or the user has deleted its folder.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                written => written?,
            }
        }
    }
    Ok(())
}

fn names_in(folder: &Path) -> Result<Vec<String>> {
    let paths = rswarm_runtime::disks::entries(folder)?;
    let mut names: Vec<String> = paths.iter().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect();
    names.sort_by_key(|name| (name.len(), name.clone()));
    Ok(names)
}

fn rows_in(folder: &Path) -> Result<String> {
    let names = names_in(folder)?;
    Ok(format!("[{}]", names.iter().filter_map(|name| name.strip_prefix("row-")).collect::<Vec<_>>().join(" ")))
}

fn read_folders(engine: &Engine<'_>, folder: &str, facts: &mut Facts) -> Result<()> {
    facts.insert((Kind::Folder, folder.to_owned()), rows_in(&engine.outside(folder))?);
    for name in names_in(&engine.outside(folder))? {
        let inner = format!("{folder}/{name}");
        if name != ".backups" && engine.outside(&inner).is_dir() {
            read_folders(engine, &inner, facts)?;
        }
    }
    Ok(())
}

fn read_stores(engine: &Engine<'_>, facts: &mut Facts) -> Result<()> {
    for volume in engine.list("/volumes", "/Volumes")? {
        // Docker gives an unnamed volume a random name, and rswarm one with dots.
        let Some(name) = volume["Name"].as_str().filter(|name| name.contains('_') && !name.contains('.')) else {
            continue;
        };
        facts.insert((Kind::Volume, name.to_owned()), "exists".into());
        facts.insert((Kind::VolumeLabel, name.to_owned()), volume["Labels"]["com.docker.compose.project"].to_string());
    }
    for image in engine.list("/images/json", "")? {
        let tags = image["RepoTags"].as_array().into_iter().flatten().filter_map(|tag| tag.as_str());
        for tag in tags.filter(|tag| !tag.contains("<none>")) {
            facts.insert((Kind::Image, tag.to_owned()), image["Id"].to_string());
        }
    }
    Ok(())
}

/// Returns the name of the container that answers at an address.
fn server_at(address: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address.parse()?, ANSWER_WITHIN)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    stream.write_all(b"GET /about HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    match answer.split_once("\r\n\r\n").and_then(|(_, about)| about.split(' ').next()) {
        Some(name) => Ok(name.to_owned()),
        None => bail!("no answer"),
    }
}
