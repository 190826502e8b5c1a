//! The rules for filters and pages that managers and clients share.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Task;

pub use crate::convert::task::{with_spec, without_spec};
use crate::{Wire, WireError, pb};

/// Size of the encoded specs above which a reader forgets them. It is enough for 10,000 ordinary services.
const SPECS_BYTES_MAX: usize = 8 << 20;

/// Returns whether there is a label that matches `NAME` or `NAME=VALUE`.
pub fn has_label(text: &str, labels: &BTreeMap<String, String>) -> bool {
    match text.split_once('=') {
        Some((name, value)) => labels.get(name).is_some_and(|v| v == value),
        None => labels.contains_key(text),
    }
}

/// Returns the value of a request's `from` for the first page.
pub fn first_page() -> Option<Bytes> {
    Some(Bytes::new())
}

/// Moves a request's `from` to the reply's `next`. Returns whether there is another page.
pub fn turn_page(from: &mut Option<Bytes>, next: Option<Bytes>) -> bool {
    *from = next;
    from.as_ref().is_some_and(|bytes| !bytes.is_empty())
}

/// The specs on the pages of one list of tasks. Tasks with equal specs share them, also across pages.
#[derive(Default)]
pub struct Specs {
    by_encoding: HashMap<Vec<u8>, Arc<ServiceSpec>>,
    bytes: usize,
}

impl Specs {
    /// Returns the tasks of a page or of a whole list.
    ///
    /// # Errors
    /// If this version does not understand the list.
    pub fn tasks(&mut self, list: pb::TaskList) -> Result<Vec<Task>, WireError> {
        if list.spec_of.is_empty() {
            return Wire::from_pb(list.tasks);
        }
        if self.bytes > SPECS_BYTES_MAX {
            *self = Self::default();
        }
        let specs: Vec<Arc<ServiceSpec>> =
            list.specs.iter().map(|encoded| self.spec(encoded)).collect::<Result<_, _>>()?;
        let mut tasks = Vec::with_capacity(list.tasks.len());
        for (at, task) in list.tasks.into_iter().enumerate() {
            let spec = list.spec_of.get(at).and_then(|index| specs.get(*index as usize));
            tasks.push(with_spec(task, Arc::clone(spec.ok_or(WireError::Missing("TaskList.specs"))?))?);
        }
        Ok(tasks)
    }

    fn spec(&mut self, encoded: &[u8]) -> Result<Arc<ServiceSpec>, WireError> {
        if let Some(spec) = self.by_encoding.get(encoded) {
            return Ok(Arc::clone(spec));
        }
        let decoded = pb::ServiceSpec::decode(encoded)
            .map_err(|error| WireError::Unknown { what: "spec", value: error.to_string() })?;
        let spec = Arc::new(ServiceSpec::from_pb(Box::new(decoded))?);
        self.bytes += encoded.len();
        // A slice of the message would keep the whole page in memory.
        self.by_encoding.insert(encoded.to_vec(), Arc::clone(&spec));
        Ok(spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_ends_after_its_last_page_or_after_the_whole_reply_of_an_older_manager() {
        let position = || Some(Bytes::from_static(b"x"));
        let mut from = first_page();
        assert!(turn_page(&mut from, position()) && from == position());
        assert!(!turn_page(&mut position(), Some(Bytes::new())));
        assert!(!turn_page(&mut first_page(), None));
    }

    #[test]
    fn tasks_share_their_spec_across_pages_and_a_missing_spec_is_an_error() {
        let task = Task { spec: ServiceSpec { name: "web".into(), ..Default::default() }.into(), ..Task::default() };
        let page = |spec_of: u32| pb::TaskList {
            tasks: vec![without_spec(&task)],
            specs: vec![task.spec.to_pb().encode_to_vec().into()],
            spec_of: vec![spec_of],
            next: None,
        };
        let mut specs = Specs::default();
        let (first, second) = (specs.tasks(page(0)).unwrap(), specs.tasks(page(0)).unwrap());
        assert!(first[0] == task && Arc::ptr_eq(&first[0].spec, &second[0].spec));
        assert!(specs.tasks(page(1)).is_err());
        let whole = pb::TaskList { tasks: vec![task.to_pb()], ..Default::default() };
        assert_eq!(specs.tasks(whole).unwrap(), first);
    }
}
