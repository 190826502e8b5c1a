//! Finds databases that everyone on the internet reaches.

use rswarm_store::State;
use rswarm_types::finding::Code;
use rswarm_types::spec::PortConfig;

use super::{Check, Finding};

/// The usual ports of SQL Server, Oracle, etcd, MySQL, PostgreSQL, CouchDB, Redis, PgBouncer, Neo4j, InfluxDB, ClickHouse,
/// Cassandra, Elasticsearch, memcached, CockroachDB and MongoDB.
const DATABASE_PORTS: [u16; 16] =
    [1433, 1521, 2379, 3306, 5432, 5984, 6379, 6432, 7687, 8086, 8123, 9042, 9200, 11211, 26257, 27017];

pub(super) fn open_databases(state: &State) -> Vec<Finding> {
    let is_of_database =
        |port: &PortConfig| [port.target, port.published].iter().any(|own| DATABASE_PORTS.contains(own));
    let mut findings = Vec::new();
    for service in state.services().filter(|own| !own.removing && own.ports.iter().any(is_of_database)) {
        let name = &service.spec.name;
        for mut reach in state.port_reach(service).into_iter().filter(|reach| reach.is_public_without_list()) {
            reach.ports.retain(is_of_database);
            let advice = match state.unfiltered_network(&service.spec) {
                Some(driver) => format!("the service is on a {driver} network, so close the port with a firewall"),
                None => format!(
                    "limit it, or write `any` instead of `private` if everyone should reach it: {}",
                    reach.remedy(service)
                ),
            };
            findings.extend((!reach.ports.is_empty()).then(|| Finding {
                code: Code::PortPublic,
                check: Check::Ports,
                object: format!("service {name}"),
                is_fault: false,
                nodes: Vec::new(),
                problem: format!("service {name}: the database port {reach}"),
                advice,
            }));
        }
    }
    findings
}
