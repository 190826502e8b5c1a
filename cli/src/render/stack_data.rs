//! The output of `stack data`.

use rswarm_api::pb::StackDataRow;
use rswarm_types::TimestampMs;

use crate::human::{ago, now};
use crate::json::Object;
use crate::listing::Listing;

pub fn listing(rows: &[StackDataRow]) -> Listing {
    Listing {
        headers: &[("Name", "DATA"), ("Volume", "VOLUME"), ("Node", "NODE"), ("Backup", "BACKUP"), ("Moves", "MOVES")],
        table: "{{.Name}}\t{{.Node}}\t{{.Backup}}\t{{.Moves}}",
        quiet: "Name",
        records: rows.iter().map(record).collect(),
    }
}

fn record(row: &StackDataRow) -> Object {
    let backup = match row.backed_up {
        _ if !row.no_backup.is_empty() => format!("no: {}", row.no_backup),
        0 => "none yet".to_owned(),
        _ if row.is_gone => "none: the target has lost its backups".to_owned(),
        at => {
            let inexact =
                if row.changed.is_empty() { String::new() } else { format!(" (inexact: {})", row.changed.join(", ")) };
            let failed = if row.has_failed { " (a later one has failed)" } else { "" };
            format!("{}{inexact}{failed}", ago(TimestampMs(at), now()))
        }
    };
    let moves = match row.no_move.as_str() {
        "" => "yes".to_owned(),
        why if why == row.no_backup => "no".to_owned(),
        why => format!("no: {why}"),
    };
    Object::new()
        .with("Name", row.name.as_str())
        .with("Volume", row.volume.as_str())
        .with("Node", row.node.as_str())
        .with("Backup", backup)
        .with("Moves", moves)
}
