//! The registry that all engines pull from. It runs on the lab's client.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rswarm_lab::{Host, built, shown, until};

pub const ADDRESS: &str = "10.99.0.100:5000";
const PROCESS: &str = "registry";
const SETTINGS: &str =
    "{version: 0.1, log: {level: error}, storage: {filesystem: {rootdirectory: blobs}}, http: {addr: ':5000'}}";

pub struct Registry<'a> {
    host: &'a Host,
    busybox: PathBuf,
}

impl<'a> Registry<'a> {
    /// Starts the registry with the images of `registry.sh`.
    pub fn create(host: &'a Host) -> Result<Self> {
        std::fs::write(host.data_dir().join("registry.yml"), SETTINGS)?;
        let busybox = built("unpacked/busybox/bin/busybox")?.context("BusyBox is not unpacked: cargo xtask tools")?;
        let registry = Self { host, busybox };
        registry.start()?;
        registry.run("images")?;
        Ok(registry)
    }

    pub fn start(&self) -> Result<()> {
        let folder = shown(&self.host.data_dir());
        self.host.spawn(PROCESS, &["env", "-C", &folder, "docker-registry", "serve", "registry.yml"])?;
        until("the registry answers", Duration::from_secs(60), || self.run("curl -fs http://$REGISTRY/v2/").is_ok())?;
        Ok(())
    }

    pub fn stop(&self) -> Result<()> {
        self.host.kill(PROCESS)
    }

    /// Runs a line with the functions of `registry.sh`.
    pub fn run(&self, line: &str) -> Result<()> {
        let functions = include_str!("registry.sh");
        let script = format!("cd \"$0\"; export BUSYBOX=\"$1\" REGISTRY={ADDRESS} no_proxy='*'\n{functions}\n{line}");
        self.host
            .exec(&["bash", "-ec", &script, &shown(&self.host.data_dir()), &shown(&self.busybox)])?
            .text()
            .map(drop)
    }
}
