//! The compose file that the administrator edits.

use std::collections::BTreeMap;

use rswarm_lab::cluster::BUSYBOX;
use serde_json::{Value, json};

pub const STACK: &str = "shop";
/// A folder that each host has for itself.
pub const FOLDER: &str = "/var/lib/rswarm/folder";

/// The script of each lab task. It asks for a row's number, writes the row, and reports what it has found. After
/// SIGTERM, it continues for three more rows.
const PROGRAM: &str = r#"[ -z "$BROKEN" ] || exit 1; httpd -h /www; left=-1; trap left=3 TERM
say() { echo "$@" | nc -w 5 10.99.0.100 9000; }
while [ $((left--)) != 0 ]; do
  row=$(say begin $(hostname | tr . " ") ${VERSION:-0} $(cat /run/secrets/key 2> /dev/null || echo 0)); found=
  for v in $(ls /v 2> /dev/null); do echo $row >> /v/$v/rows; found="$found $v $(cat /v/$v/rows)"; done
  [ -z "$row" ] || say wrote $row $found; sleep 1
done"#;

/// The settings of the database's volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protection {
    #[default]
    None,
    Managed,
    Standby,
    Failover,
    Backup,
}

/// A stack with a database, a web server, and perhaps a service that shares the database's volume.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct File {
    /// The administrator uses `up` and `down`, and the sharer is a sidecar of the database.
    pub is_compose: bool,
    pub is_renamed: bool,
    pub database_version: u64,
    /// `None` = the default of one.
    pub replicas: Option<u64>,
    pub autoscales: bool,
    pub pinned_to: Option<String>,
    pub protection: Protection,
    pub has_second_volume: bool,
    pub has_sharer: bool,
    /// Adds the service `files`, which keeps its rows in [`FOLDER`].
    pub has_folder: bool,
    pub web_version: u64,
    /// The web server exits at once, so that its update fails.
    pub is_broken: bool,
    pub has_canary: bool,
    pub sleeps: bool,
}

impl File {
    pub fn database(&self) -> &'static str {
        if self.is_renamed { "postgres" } else { "db" }
    }

    /// Returns the least number of tasks and the version of each service.
    pub fn services(&self) -> BTreeMap<&'static str, (u64, u64)> {
        let database = if self.autoscales { 2 } else { self.replicas.unwrap_or(1) };
        let web = if self.sleeps { 1 } else { 2 };
        let mut all =
            BTreeMap::from([(self.database(), (database, self.database_version)), ("web", (web, self.web_version))]);
        all.extend(self.has_sharer.then_some(("sharer", (1, 0))));
        all.extend(self.has_folder.then_some(("files", (1, self.database_version))));
        all
    }

    /// Returns the file as JSON, which is also YAML and fits on a line.
    pub fn text(&self) -> String {
        let mut services = json!({});
        for (name, (replicas, version)) in self.services() {
            let who = format!("{{{{.Task.ID}}}}.{name}.{{{{.Task.Slot}}}}.{{{{.Node.Hostname}}}}");
            services[name] = json!({
                "image": BUSYBOX,
                "stop_signal": "SIGTERM",
                "command": ["sh", "-c", "${PROGRAM}"],
                "hostname": who,
                "environment": {"VERSION": version.to_string()},
                "deploy": {"replicas": replicas, "update_config": {"monitor": "2s"}, "restart_policy": {"delay": "1s"}},
            });
            match name {
                "web" => self.web(&mut services[name]),
                "sharer" if self.is_compose => services[name]["volumes_from"] = json!([self.database()]),
                "sharer" => services[name]["volumes"] = json!(["data:/v/shop_data"]),
                "files" => services[name]["volumes"] = json!([format!("{FOLDER}:/v/folder")]),
                _ => self.add_database(&mut services[name]),
            }
        }
        let standby = json!({"copies": 1, "every": "10s"});
        let data = match self.protection {
            Protection::None => json!({}),
            Protection::Managed => json!({"x-rswarm": {"drain": "move"}}),
            Protection::Standby => json!({"x-rswarm": {"standby": standby}}),
            Protection::Failover => json!({"x-rswarm": {"standby": standby, "failover": {"auto": true}}}),
            Protection::Backup => json!({"x-rswarm": {"backup": "offsite"}}),
        };
        let secrets = json!({"key": {"environment": "KEY"}});
        json!({"services": services, "volumes": {"data": data, "extra": {}}, "secrets": secrets}).to_string()
    }

    /// Returns the variables that the file uses.
    pub fn variables() -> BTreeMap<String, String> {
        [("PROGRAM".into(), PROGRAM.into()), ("KEY".into(), "0".into())].into()
    }

    fn web(&self, service: &mut Value) {
        service["secrets"] = json!(["key"]);
        service["deploy"]["update_config"]["failure_action"] = json!("rollback");
        if self.is_broken {
            service["environment"]["BROKEN"] = json!("yes");
        }
        if self.has_canary {
            service["x-rswarm"]["canary"] = json!({"tasks": 1});
        }
        if self.sleeps {
            service["x-rswarm"]["domain"] = json!(["shop.localhost:80,tls=off"]);
            service["x-rswarm"]["autoscale"] = json!({"min": 0, "max": 1, "idle": "30s"});
        }
    }

    fn add_database(&self, service: &mut Value) {
        service["volumes"] =
            json!(["data:/v/shop_data", "extra:/v/shop_extra"][..=usize::from(self.has_second_volume)]);
        if let Some(host) = &self.pinned_to {
            service["deploy"]["placement"]["constraints"] = json!([format!("node.hostname=={host}")]);
        }
        if self.autoscales {
            service["x-rswarm"]["autoscale"] = json!({"min": 2, "max": 3, "cpu": 70});
            service["deploy"]["resources"]["limits"]["cpus"] = json!("1");
        }
    }
}
