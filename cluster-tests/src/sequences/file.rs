//! The compose file that the administrator edits.

use std::collections::BTreeMap;

use rswarm_lab::cluster::BUSYBOX;
use serde_json::{Value, json};

pub const STACK: &str = "shop";
/// Name of the backup target.
pub const TARGET: &str = "offsite";
/// A folder that each host has for itself, with the subfolders `orders` and `mails`.
pub const FOLDER: &str = "/var/lib/rswarm/folder";
pub const LOCALTIME: &str = "/etc/localtime";

/// The script of each lab task. It asks for a row's number, writes the row, and reports what it has found. After
/// SIGTERM, it continues for three more rows.
const PROGRAM: &str = r#"[ -z "$BROKEN" ] || exit 1; httpd -h /www; left=-1; trap left=3 TERM
say() { echo "$@" | nc -w 5 10.99.0.100 9000; }
while [ $((left--)) != 0 ]; do
  key=$(cat /run/secrets/key 2> /dev/null || echo 0)
  row=$(say begin $(hostname | tr . " ") ${VERSION:-0} $key ${MEANING:-swarm} ${STORE:-none} ${MARK:-none}); found=
  for v in $WRITES; do mkdir -p $v; echo $row >> $v/rows; found="$found $v $(cat $v/rows)"; done
  [ -z "$row" ] || say wrote $row $found; sleep 1
done"#;

/// Data as the user thinks of it, whatever is mounted there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// The database's main data, in a [`Store`].
    Orders,
    /// The database's second named volume.
    Photos,
    /// The `VOLUME` of the database's image.
    Pages,
    /// The host path of the service `files`.
    Mails,
    /// The named volume of [`Project::Neighbour`].
    Notes,
}

impl Place {
    pub const ALL: [Self; 5] = [Self::Orders, Self::Photos, Self::Pages, Self::Mails, Self::Notes];
    pub const OF_DATABASE: [Self; 3] = [Self::Orders, Self::Photos, Self::Pages];

    /// Returns the folder in the container.
    pub fn path(self) -> &'static str {
        match self {
            Self::Orders => "/v/orders",
            Self::Photos => "/v/photos",
            Self::Pages => "/data/db/pages/db",
            Self::Mails => "/v/mails",
            Self::Notes => "/v/notes",
        }
    }

    /// Returns whether a text names the place's path, volume or folder. All three contain the same rare word.
    pub fn is_named_in(self, text: &str) -> bool {
        text.contains(&format!("{self:?}").to_lowercase())
    }

    pub fn named_in(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|place| place.is_named_in(text))
    }
}

/// The mount at [`Place::Orders`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Store {
    #[default]
    Named,
    OtherName,
    /// A volume with `name:`, which does not depend on the project's name.
    FixedName,
    Anonymous,
    ProjectFolder,
    HostPath,
}

impl Store {
    pub const ALL: [Self; 6] =
        [Self::Named, Self::OtherName, Self::FixedName, Self::Anonymous, Self::ProjectFolder, Self::HostPath];

    /// Reads the variable `STORE` of a task.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|store| format!("{store:?}") == text)
    }

    pub fn is_named(self) -> bool {
        matches!(self, Self::Named | Self::OtherName | Self::FixedName)
    }

    /// Returns the entry for a service's `volumes`.
    fn mount(self) -> String {
        let path = Place::Orders.path();
        match self {
            Self::Named | Self::OtherName | Self::FixedName => format!("{}:{path}", self.key()),
            Self::Anonymous => path.to_owned(),
            Self::ProjectFolder => format!("./orders:{path}"),
            Self::HostPath => format!("{FOLDER}/orders:{path}"),
        }
    }

    /// Returns the name of a named volume in the file.
    fn key(self) -> &'static str {
        if self == Self::OtherName { "new-orders" } else { "orders" }
    }
}

/// The images of the services with data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Image {
    #[default]
    Plain,
    WithVolume,
    /// Declares the folder above, as PostgreSQL 18 does.
    WithMovedVolume,
    /// The program of the other projects.
    Wiki,
}

impl Image {
    pub const ALL: [Self; 4] = [Self::Plain, Self::WithVolume, Self::WithMovedVolume, Self::Wiki];

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "postgres:1",
            Self::WithVolume => "postgres:2",
            Self::WithMovedVolume => "postgres:3",
            Self::Wiki => "wiki:1",
        }
    }

    /// Returns the name of the next minor version, which has the same `VOLUME`.
    pub fn upgraded_name(self) -> String {
        format!("{}.1", self.name())
    }

    /// Returns the image's `VOLUME`.
    pub fn volume(self) -> Option<&'static str> {
        match self {
            Self::Plain | Self::Wiki => None,
            Self::WithVolume => Some(Place::Pages.path()),
            Self::WithMovedVolume => Some("/data/db/pages"),
        }
    }
}

/// The settings of the database's named volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protection {
    #[default]
    None,
    Managed,
    Standby,
    Failover,
    Backup,
    /// `drain: leave`.
    Leave,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Project {
    #[default]
    Shop,
    /// Another program, whose service and volume have the same names as the shop's.
    Namesake,
    /// Another program that has nothing in common with the shop.
    Neighbour,
}

/// A stack with a database, a web server, and perhaps a service that shares the database's volume.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct File {
    pub project: Project,
    /// The stack has Compose's meaning, and the sharer is a sidecar of the database.
    pub is_compose: bool,
    /// The database's service has another name.
    pub is_renamed: bool,
    pub database_version: u64,
    pub image: Image,
    pub is_upgraded: bool,
    pub store: Store,
    /// `None` = the default of one.
    pub replicas: Option<u64>,
    pub autoscales: bool,
    pub pinned_to: Option<String>,
    pub protection: Protection,
    /// The database has a finite `volume_wait`.
    pub limits_wait: bool,
    pub has_localtime: bool,
    pub has_second_volume: bool,
    /// Adds a worker with the database's image and another command, if the store can be shared.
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
    /// Returns the file of a project other than the shop.
    pub fn of(project: Project) -> Self {
        Self { project, is_compose: true, image: Image::Wiki, ..Self::default() }
    }

    pub fn database(&self) -> &'static str {
        if self.is_renamed { "postgres" } else { "db" }
    }

    pub fn image_name(&self) -> String {
        if self.is_upgraded { self.image.upgraded_name() } else { self.image.name().into() }
    }

    /// Returns whether [`Place::Orders`] is data that a stack's backups and moves include.
    pub fn has_own_data(&self) -> bool {
        self.store.is_named() || self.is_compose && self.store != Store::HostPath
    }

    /// Returns the name by which commands know the volume at [`Place::Orders`], if there is such a volume.
    pub fn volume(&self) -> String {
        match self.store {
            Store::FixedName => "fixed-orders".into(),
            Store::ProjectFolder => format!("{STACK}_folder.orders"),
            Store::Anonymous => format!("{STACK}_{}.1.v.orders", self.database()),
            store => format!("{STACK}_{}", store.key()),
        }
    }

    /// Returns the least number of tasks and the version of each service.
    pub fn services(&self) -> BTreeMap<&'static str, (u64, u64)> {
        match self.project {
            Project::Namesake => return [("db", (1, 0))].into(),
            Project::Neighbour => return [("app", (1, 0))].into(),
            Project::Shop => {}
        }
        let database = if self.autoscales { 2 } else { self.replicas.unwrap_or(1) };
        let web = if self.sleeps { 1 } else { 2 };
        let mut all =
            BTreeMap::from([(self.database(), (database, self.database_version)), ("web", (web, self.web_version))]);
        // With Swarm's meaning, services with the same host path may run on different nodes.
        let can_share = self.store.is_named() || self.is_compose && self.store != Store::Anonymous;
        all.extend((self.has_sharer && can_share).then_some(("sharer", (1, 0))));
        all.extend(self.has_folder.then_some(("files", (1, self.database_version))));
        all
    }

    /// Returns whether a service of the file writes to a place.
    pub fn has(&self, place: Place) -> bool {
        match place {
            Place::Orders => self.project != Project::Neighbour,
            Place::Photos => self.has_second_volume,
            Place::Pages => self.image.volume().is_some(),
            Place::Mails => self.has_folder,
            Place::Notes => self.project == Project::Neighbour,
        }
    }

    /// Returns a word that changes with each setting that may give the database other data.
    pub fn data_mark(&self) -> String {
        let Self { is_compose, image, is_upgraded, store, has_localtime, has_second_volume, .. } = self;
        format!("{store:?}-{image:?}-{is_upgraded}-{is_compose}-{has_localtime}-{has_second_volume}")
    }

    /// Returns the image in a [`Self::data_mark`].
    pub fn image_in(mark: &str) -> Option<&str> {
        mark.split('-').nth(1)
    }

    /// Returns the file as JSON, which is also YAML and fits on a line.
    pub fn text(&self) -> String {
        let mut services = json!({});
        for (name, (replicas, version)) in self.services() {
            let who = format!("{{{{.Task.ID}}}}.{name}.{{{{.Task.Slot}}}}.{{{{.Node.Hostname}}}}");
            let service = &mut services[name];
            *service = json!({
                "image": BUSYBOX,
                "stop_signal": "SIGTERM",
                "command": ["sh", "-c", "${PROGRAM}"],
                "hostname": who,
                "environment": {"VERSION": version.to_string()},
                "deploy": {"replicas": replicas, "update_config": {"monitor": "2s"}, "restart_policy": {"delay": "1s"}},
            });
            match name {
                "web" => self.add_web(service),
                "sharer" => self.add_sharer(service),
                "files" => {
                    service["volumes"] = json!([format!("{FOLDER}/mails:{}", Place::Mails.path())]);
                    self.let_write(service, &[Place::Mails]);
                }
                "app" => {
                    service["image"] = json!(self.image.name());
                    service["volumes"] = json!([format!("notes:{}", Place::Notes.path())]);
                    self.let_write(service, &[Place::Notes]);
                }
                _ => self.add_database(service),
            }
        }
        let mut file = json!({"services": services, "volumes": self.volumes()});
        if self.project == Project::Shop {
            file["secrets"] = json!({"key": {"environment": "KEY"}});
        }
        file.to_string()
    }

    /// Returns the settings that differ from the first file, for reports.
    pub fn summary(&self) -> String {
        let fields = |file: &Self| format!("{file:?}").replace("File { ", "").replace(" }", "");
        let (own, first) = (fields(self), fields(&Self::default()));
        let changed = own.split(", ").filter(|field| !first.split(", ").any(|same| same == *field));
        changed.collect::<Vec<_>>().join(", ").replace(": true", "")
    }

    /// Returns the variables that the file uses.
    pub fn variables() -> BTreeMap<String, String> {
        [("PROGRAM".into(), PROGRAM.into()), ("KEY".into(), "0".into())].into()
    }

    fn volumes(&self) -> Value {
        let standby = json!({"copies": 1, "every": "10s"});
        let mut orders = match self.protection {
            Protection::None => json!({}),
            Protection::Managed => json!({"x-rswarm": {"drain": "move"}}),
            Protection::Leave => json!({"x-rswarm": {"drain": "leave"}}),
            Protection::Standby => json!({"x-rswarm": {"standby": standby}}),
            Protection::Failover => json!({"x-rswarm": {"standby": standby, "failover": {"auto": true}}}),
            Protection::Backup => json!({"x-rswarm": {"backup": TARGET}}),
        };
        if self.store == Store::FixedName {
            orders["name"] = json!(self.volume());
        }
        let mut volumes = json!({"photos": {}, "notes": {}});
        if self.store.is_named() {
            volumes[self.store.key()] = orders;
        }
        volumes
    }

    /// Tells the program where to write, and which meaning its user expects.
    fn let_write(&self, service: &mut Value, places: &[Place]) {
        let paths: Vec<&str> = places.iter().filter(|place| self.has(**place)).map(|place| place.path()).collect();
        service["environment"]["WRITES"] = json!(paths.join(" "));
        service["environment"]["MEANING"] = json!(if self.is_compose { "compose" } else { "swarm" });
    }

    fn add_web(&self, service: &mut Value) {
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

    fn add_sharer(&self, service: &mut Value) {
        service["image"] = json!(Image::Plain.name());
        service["command"] = json!(["sh", "-c", "${PROGRAM}", "worker"]);
        service["environment"]["STORE"] = json!(format!("{:?}", self.store));
        if self.is_compose {
            service["volumes_from"] = json!([self.database()]);
        } else {
            service["volumes"] = json!([self.store.mount()]);
        }
        self.let_write(service, &[Place::Orders]);
    }

    fn add_database(&self, service: &mut Value) {
        let mut mounts = vec![self.store.mount()];
        mounts.extend(self.has_second_volume.then(|| format!("photos:{}", Place::Photos.path())));
        mounts.extend(self.has_localtime.then(|| format!("{LOCALTIME}:{LOCALTIME}:ro")));
        service["volumes"] = json!(mounts);
        service["image"] = json!(self.image_name());
        service["environment"]["STORE"] = json!(format!("{:?}", self.store));
        service["environment"]["MARK"] = json!(self.data_mark());
        self.let_write(service, &Place::OF_DATABASE);
        if let Some(host) = &self.pinned_to {
            service["deploy"]["placement"]["constraints"] = json!([format!("node.hostname=={host}")]);
        }
        if self.limits_wait {
            service["x-rswarm"]["volume_wait"] = json!("2s");
        }
        if self.autoscales {
            service["x-rswarm"]["autoscale"] = json!({"min": 2, "max": 3, "cpu": 70});
            service["deploy"]["resources"]["limits"]["cpus"] = json!("1");
        }
    }
}
