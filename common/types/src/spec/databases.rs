//! Recognises the usual images of databases.

use std::path::Path;

use super::{Mount, ServiceSpec};
use crate::ServiceId;
use crate::task::Slot;

/// The folders in which the usual images of databases keep their files.
const DATABASE_FOLDERS: [&str; 9] = [
    "/bitnami/mariadb",
    "/bitnami/mongodb",
    "/bitnami/mysql",
    "/bitnami/postgresql",
    "/data/db",
    "/usr/share/elasticsearch/data",
    "/var/lib/clickhouse",
    "/var/lib/mysql",
    "/var/lib/postgresql",
];
/// The names of such images, and of their servers.
const DATABASES: [&str; 16] = [
    "mariadb",
    "mariadbd",
    "mongo",
    "mongod",
    "mongodb",
    "mysql",
    "mysqld",
    "pgvector",
    "postgis",
    "postgres",
    "postgresql",
    "redis",
    "redis-server",
    "timescaledb",
    "valkey",
    "valkey-server",
];

impl ServiceSpec {
    /// Returns whether the service starts the server of a database's image, and not one of its tools.
    #[must_use]
    pub fn is_database_server(&self) -> bool {
        let container = &self.task.container;
        let starts_server = |word: &String| word.starts_with('-') || DATABASES.contains(&word.as_str());
        DATABASES.contains(&self.image_name())
            && container.command.iter().chain(&container.args).next().is_none_or(starts_server)
    }

    /// Returns the folder inside a mount in which a database server has its own files. `None` = the service is no such
    /// server, or the mount has other files, such as dumps.
    #[must_use]
    pub fn database_in(&self, mount: &Mount) -> Option<&Path> {
        if !self.is_database_server() {
            return None;
        }
        if let Some(folder) = self.pgdata() {
            return folder.strip_prefix(&mount.target).ok();
        }
        let is_usual = match self.image_name() {
            "redis" | "valkey" => mount.is_at("/data"),
            _ => mount.is_at("/var/lib/postgresql/data") || DATABASE_FOLDERS.iter().any(|folder| mount.is_at(folder)),
        };
        is_usual.then(|| Path::new(""))
    }

    /// Returns whether a mount has the files of a database, whichever command starts its server.
    #[must_use]
    pub fn has_database_in(&self, mount: &Mount) -> bool {
        mount.is_at_database_folder()
            || self.database_in(mount).is_some()
            || self.pgdata().is_some_and(|folder| folder.starts_with(&mount.target))
    }

    /// Like [`Self::has_database_in`]. Also covers each mount of a database's image or program that has its files at
    /// none of the usual places, because an argument or a script may name another one.
    #[must_use]
    pub fn may_have_database_in(&self, mount: &Mount) -> bool {
        let container = &self.task.container;
        let program = container.command.iter().chain(&container.args).next().and_then(|path| path.rsplit('/').next());
        let runs_database = program.into_iter().chain([self.image_name()]).any(|name| DATABASES.contains(&name));
        let is_usual = |other: &Mount| {
            self.has_database_in(other)
                && !other.source.is_empty()
                && other.source != self.unnamed_volume_at(&other.target)
        };
        self.has_database_in(mount) || runs_database && !container.mounts.iter().any(is_usual)
    }

    /// Returns the volumes of [`Self::written_by_replicas`] that may have a database.
    #[must_use]
    pub fn databases_of_replicas(&self, service: ServiceId) -> Vec<String> {
        let mut names = self.written_by_replicas(service);
        let mounts = self.located_volumes(service, Slot::Number(1));
        names.retain(|name| mounts.iter().any(|(own, mount)| own == name && self.may_have_database_in(mount)));
        names
    }

    fn pgdata(&self) -> Option<&Path> {
        self.task.container.env.iter().rev().find_map(|entry| entry.strip_prefix("PGDATA=")).map(Path::new)
    }
}

impl Mount {
    #[must_use]
    pub fn is_at_database_folder(&self) -> bool {
        DATABASE_FOLDERS.iter().any(|folder| Path::new(&self.target).starts_with(folder))
    }
}
