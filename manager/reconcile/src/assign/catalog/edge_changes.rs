//! The changes of the edge's table, which all sessions with the same previous table share.

use std::sync::Arc;

use rswarm_types::delta::Delta;
use rswarm_types::edge::changes::EdgeChanges;
use rswarm_types::edge::table::EdgeTable;

/// The changes that lead to the current tables, each with the table that it starts from.
#[derive(Default)]
pub struct KnownChanges(Vec<(Arc<EdgeTable>, Arc<EdgeChanges>)>);

impl KnownChanges {
    /// Replaces a whole table in `delta` with its differences from `last`.
    pub fn shorten(&mut self, delta: &mut Delta, last: &Arc<EdgeTable>) {
        if !delta.gone.edge || last.is_empty() || delta.changed.edge.is_empty() {
            return;
        }
        let next = std::mem::take(&mut delta.changed.edge);
        let known =
            self.0.iter().find(|(from, changes)| Arc::ptr_eq(from, last) && changes.added.version == next.version);
        let changes = known.map(|(_, changes)| Arc::clone(changes)).unwrap_or_else(|| {
            let changes = Arc::new(EdgeChanges::between(last, &next));
            self.0.push((Arc::clone(last), Arc::clone(&changes)));
            changes
        });
        (delta.gone.edge, delta.edge) = (false, Some(changes));
    }
}
