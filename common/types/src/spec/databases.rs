//! Recognises the usual images of databases.

use std::path::Path;

use super::{Mount, ServiceSpec};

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
        if let Some(folder) = self.task.container.env.iter().rev().find_map(|entry| entry.strip_prefix("PGDATA=")) {
            return Path::new(folder).strip_prefix(&mount.target).ok();
        }
        let is_usual = match self.image_name() {
            "redis" | "valkey" => mount.is_at("/data"),
            _ => mount.is_at("/var/lib/postgresql/data") || DATABASE_FOLDERS.iter().any(|folder| mount.is_at(folder)),
        };
        is_usual.then(|| Path::new(""))
    }
}

impl Mount {
    #[must_use]
    pub fn is_at_database_folder(&self) -> bool {
        DATABASE_FOLDERS.iter().any(|folder| Path::new(&self.target).starts_with(folder))
    }
}
