//! The compose file of a random project, and its edits.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

pub const DATABASE_PATH: &str = "/var/lib/postgresql/data";

/// One setting of the file. An edit of a `Toggle` turns it on, and the next one turns it off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    Toggle(Part),
    /// The source of the web server's `/data`.
    WebData(Option<&'static str>),
    /// The source of the database's folder. `None` removes the database.
    Database(Option<&'static str>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// A further mount of the web server.
    Mount(&'static str),
    Port(&'static str),
    /// A second service with the web server's image and data.
    Worker,
    RenamedWeb,
    RenamedDatabase,
    /// A dollar sign that begins no variable.
    BareDollar,
    /// The web server's `post_start` and `pre_stop`, which leave rows in its data.
    Hooks,
    /// A `pre_start` that does the same.
    PreStart,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct File {
    web_data: Option<&'static str>,
    database: Option<&'static str>,
    parts: BTreeSet<Part>,
}

impl File {
    pub fn edit(&mut self, edit: Edit) {
        match edit {
            Edit::Toggle(part) => self.parts = &self.parts ^ &BTreeSet::from([part]),
            Edit::WebData(source) => self.web_data = source,
            Edit::Database(source) => self.database = source,
        }
    }

    pub fn web_name(&self) -> &'static str {
        if self.parts.contains(&Part::RenamedWeb) { "site" } else { "web" }
    }

    /// Returns the step that writes the file. It is JSON, so that it fits on one line.
    pub fn step(&self) -> String {
        let data = Vec::from_iter(self.web_data.map(|source| format!("{source}:/data")));
        let (mut mounts, mut ports) = (data.clone(), Vec::new());
        for part in &self.parts {
            match part {
                Part::Mount(mount) => mounts.push((*mount).to_owned()),
                Part::Port(port) => ports.push(*port),
                _ => {}
            }
        }
        let mut web = service(self.web_name(), "web:${TAG:-1}", &mounts);
        if !ports.is_empty() {
            web["ports"] = json!(ports);
        }
        if self.parts.contains(&Part::BareDollar) {
            web["labels"] = json!(["price=5$"]);
        }
        // A hook that runs twice leaves a further row.
        let hook = |name: &str| {
            let count = format!("$$(ls /data | grep -c {name})");
            json!([{"command": ["sh", "-c", format!("[ ! -d /data ] || touch /data/row-of-{name}-{count}")]}])
        };
        if self.parts.contains(&Part::Hooks) {
            (web["post_start"], web["pre_stop"]) = (hook("post_start"), hook("pre_stop"));
        }
        if self.parts.contains(&Part::PreStart) {
            web["pre_start"] = hook("pre_start");
        }
        let mut services = Map::from_iter([(self.web_name().to_owned(), web)]);
        if self.parts.contains(&Part::Worker) {
            services.insert("worker".into(), service("worker", "web:${TAG:-1}", &data));
        }
        if let Some(source) = self.database {
            let name = if self.parts.contains(&Part::RenamedDatabase) { "postgres" } else { "db" };
            let mount = [format!("{source}:{DATABASE_PATH}")];
            services.insert(name.into(), service(name, "postgres:${DB_TAG:-1}", &mount));
            mounts.extend(mount);
        }
        let names = mounts.iter().filter_map(|mount| mount.split(':').next()).filter(|source| !source.contains('/'));
        let volumes: Map<String, Value> = names.map(|name| (name.to_owned(), json!({}))).collect();
        format!("echo '{}' > compose.yaml", json!({"services": services, "volumes": volumes}))
    }
}

/// The variable `NAME` tells the containers apart without any help from their engine.
fn service(name: &str, image: &str, mounts: &[String]) -> Value {
    json!({
        "image": format!("$REGISTRY/{image}"),
        "restart": "unless-stopped",
        "environment": [format!("NAME=$COMPOSE_PROJECT_NAME-{name}")],
        "volumes": mounts,
    })
}
