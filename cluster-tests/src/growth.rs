//! A cluster with more and more Compose projects, for measuring how its costs grow.
//!
//! Each project has two services with a volume each, a published port, and backups. All projects use
//! one image, which is the worst case for the search for second writers. A script stands in for restic, because only the
//! daemons are measured.

use anyhow::Result;
use rswarm_lab::cluster::{self, BUSYBOX, Cluster};
use rswarm_lab::{Host, Lab};
use serde_json::json;
use tempfile::TempDir;

pub const MANAGER: &str = "m1";
pub const WORKER: &str = "w1";

const RESTIC: &str = r#"#!/bin/sh
for word; do case $word in
  version) echo restic 0.18.0 script; exit;;
  cat) [ -d "$RESTIC_REPOSITORY" ] || exit 10; exit;;
  init) exec /bin/mkdir -p "$RESTIC_REPOSITORY";;
  backup) printf '{"snapshot_id":"%064d","total_bytes_processed":1}\n' $$; exit;;
  snapshots) echo '[]'; exit;;
esac; done
"#;
/// Puts the script first in one host's `PATH`.
const INSTALL_RESTIC: &str = r#"printf %s "$0" > /run/lab/bin/restic; chmod +x /run/lab/bin/restic"#;
const FIRST_PORT: usize = 9_000;
/// Number of projects that start at a time.
const AT_ONCE: usize = 10;

pub struct Projects {
    pub cluster: Cluster,
    folder: TempDir,
    count: usize,
}

impl Projects {
    /// Starts a manager, and a worker for all containers. `prepare` changes each host before its daemon starts.
    ///
    /// # Errors
    /// If the lab does not start.
    pub fn new(prepare: impl Fn(&Host)) -> Result<Self> {
        let cluster = Cluster::on_disks(Lab::builder().hosts([MANAGER, WORKER]).build()?);
        for host in [MANAGER, WORKER].map(|name| cluster.host(name)) {
            host.exec(&["sh", "-ec", INSTALL_RESTIC, RESTIC])?.text()?;
            prepare(host);
            cluster::start(host)?;
            cluster::load(host, "busybox")?;
        }
        cluster.run("init");
        cluster.join(WORKER)?;
        let folder = tempfile::tempdir()?;
        std::fs::create_dir(folder.path().join("target"))?;
        cluster.run(&format!("backup-target create --image {BUSYBOX} spare {}/target", folder.path().display()));
        Ok(Self { cluster, folder, count: 0 })
    }

    /// Adds projects, and waits until all their volumes have a backup.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn grow_to(&mut self, count: usize) -> Result<()> {
        while self.count < count {
            for _ in 0..AT_ONCE.min(count - self.count) {
                let number = self.write_next()?;
                self.up(number, "--no-wait");
            }
            let saved = format!(" {} with backups", 2 * self.count);
            self.cluster.until("the new volumes have backups", || {
                // A status is too costly for the usual pace.
                std::thread::sleep(std::time::Duration::from_secs(1));
                self.cluster.run("status").contains(&saved)
            });
            self.up(self.count - 1, "");
        }
        Ok(())
    }

    /// Writes the file of another project, and returns its number.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_next(&mut self) -> Result<usize> {
        let service = |mount: &str, ports: &[String]| {
            let deploy =
                json!({"placement": {"constraints": ["node.role==worker"]}, "update_config": {"monitor": "1s"}});
            json!({
                "image": BUSYBOX, "command": "httpd -f", "stop_signal": "SIGKILL", "restart": "always",
                "volumes": [mount], "ports": ports, "deploy": deploy,
            })
        };
        let web = service("uploads:/uploads", &[format!("{}:80", FIRST_PORT + self.count)]);
        let file =
            json!({"services": {"web": web, "db": service("rows:/rows", &[])}, "volumes": {"uploads": {}, "rows": {}}});
        let project = self.folder.path().join(format!("p{}", self.count));
        std::fs::create_dir(&project)?;
        std::fs::write(project.join("compose.yml"), file.to_string())?;
        self.count += 1;
        Ok(self.count - 1)
    }

    pub fn up(&self, number: usize, flags: &str) {
        let folder = self.folder.path().display();
        self.cluster.run(&format!("up -q --pull never --backup spare -f {folder}/p{number}/compose.yml {flags}"));
    }
}
