//! Converts the state to and from the content of a snapshot: a sequence of length-delimited records. Specs that several
//! tasks share are stored only once.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::sync::Arc;

use rswarm_api::Encoded as _;
use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::command::Record;
use rswarm_types::level::version_of;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::spec::ServiceSpec;

/// Number of bytes that are collected for one write. Most records are so small that a checksum for each would be slow.
const WRITE_BYTES: usize = 64 << 10;

/// Writes all records of a state. If several tasks share a spec, only the first one contains it.
///
/// # Errors
/// Returns the errors of `out`.
pub fn write(state: &State, out: &mut dyn io::Write) -> io::Result<()> {
    let (level, mut buffer) = (state.level(), Vec::new());
    if level > 1 {
        let level = pb::SnapshotLevel { level, version: version_of(level).into() };
        let first = pb::Record { record: Some(pb::record::Record::Level(level)), shared_spec: None };
        append(&first, &mut buffer)?;
    }
    let nothing = Arc::new(ServiceSpec::default());
    // The number of each spec, by its address in memory. Addresses are unique here, because the state keeps all specs
    // in memory while it is written.
    let mut places: BTreeMap<*const ServiceSpec, u32> = BTreeMap::new();
    for mut record in state.records() {
        let mut shared_spec = None;
        if let Record::Task(task) = &mut record {
            let next = u32::try_from(places.len()).map_err(|_| bad("too many specs for a snapshot"))?;
            let place = *places.entry(Arc::as_ptr(&task.spec)).or_insert(next);
            if place < next {
                task.spec = Arc::clone(&nothing);
                shared_spec = Some(place);
            }
        }
        let mut pb = record.to_pb();
        if let (Some(_), Some(pb::record::Record::Task(task))) = (shared_spec, &mut pb.record) {
            task.spec = None;
        }
        pb.shared_spec = shared_spec;
        append(&pb, &mut buffer)?;
        if buffer.len() >= WRITE_BYTES {
            out.write_all(&buffer)?;
            buffer.clear();
        }
    }
    out.write_all(&buffer)
}

fn append(record: &pb::Record, buffer: &mut Vec<u8>) -> io::Result<()> {
    let bytes = record.to_vec();
    prost::encode_length_delimiter(bytes.len(), buffer)?;
    buffer.extend(bytes);
    Ok(())
}

/// Reads a state, one record at a time. Tasks share their specs again, as they did when the snapshot was written.
///
/// # Errors
/// Returns the errors of `input`, and `InvalidData` if the snapshot is damaged.
pub fn read(input: &mut dyn io::Read) -> io::Result<State> {
    let (mut specs, mut failure) = (Vec::new(), None);
    let state = State::from_records(std::iter::from_fn(|| {
        read_record(input, &mut specs).unwrap_or_else(|error| {
            failure = Some(error);
            None
        })
    }));
    match failure {
        Some(error) => Err(error),
        None => state.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)),
    }
}

/// Returns the next record. `specs` collects the specs to which later tasks refer.
fn read_record(input: &mut dyn io::Read, specs: &mut Vec<Arc<ServiceSpec>>) -> io::Result<Option<Record>> {
    while let Some(mut pb) = read_one(input)? {
        if let Some(pb::record::Record::Level(first)) = &pb.record {
            check_level(first.level, &first.version).map_err(bad)?;
            continue;
        }
        let shared = pb.shared_spec.map(|place| {
            let spec = usize::try_from(place).ok().and_then(|place| specs.get(place));
            spec.cloned().ok_or_else(|| {
                bad(format!("a task refers to spec {place}, but the snapshot has {} specs", specs.len()))
            })
        });
        let shared = shared.transpose()?;
        if let (Some(_), Some(pb::record::Record::Task(task))) = (&shared, &mut pb.record) {
            task.spec = Some(ServiceSpec::default().to_pb());
        }
        let mut record = Record::from_pb(pb).map_err(|e| bad(e.to_string()))?;
        if let Record::Task(task) = &mut record {
            match shared {
                Some(spec) => task.spec = spec,
                None => specs.push(Arc::clone(&task.spec)),
            }
        }
        return Ok(Some(record));
    }
    Ok(None)
}

/// Rejects data with a higher feature level than this version supports, because this version would lose what it does
/// not know. `version` is the first version that supports the level, or empty if it is unknown.
///
/// # Errors
/// Returns a message that says which version to install.
pub fn check_level(level: u32, version: &str) -> Result<(), String> {
    if level <= FEATURE_LEVEL {
        return Ok(());
    }
    let version =
        if version.is_empty() { "in the version of the other managers".into() } else { format!("{version} or newer") };
    Err(format!(
        "the cluster uses feature level {level}, but this version only supports {FEATURE_LEVEL}; \
         install rswarm {version} and restart this node"
    ))
}

fn read_one(input: &mut dyn io::Read) -> io::Result<Option<pb::Record>> {
    let mut length = 0usize;
    for place in 0..10 {
        let mut byte = [0];
        if input.read(&mut byte)? == 0 {
            return if place == 0 { Ok(None) } else { Err(bad("a snapshot record is incomplete")) };
        }
        length |= usize::from(byte[0] & 0x7f) << (7 * place);
        if byte[0] & 0x80 == 0 {
            break;
        }
    }
    // The buffer grows with the data, so a damaged length costs no memory.
    let mut bytes = Vec::new();
    if io::Read::take(input, length as u64).read_to_end(&mut bytes)? < length {
        return Err(bad("a snapshot record is incomplete"));
    }
    pb::Record::from_bytes(bytes.into()).map(Some).map_err(|e| bad(e.to_string()))
}

fn bad(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{Lab, replicated};
    use prost::Message as _;

    /// Returns a state with two services in the middle of an update, whose tasks have four different specs.
    fn state() -> State {
        let mut lab = Lab::new(4);
        for id in [50, 51] {
            let mut spec = replicated(&format!("web{id}"), 50);
            spec.task.container.env = (0..50).map(|n| format!("VARIABLE_{n}=some value of it")).collect();
            let service = lab.create(id, spec);
            lab.settle();
            lab.update(service, |spec| spec.task.container.env.push("NEW=1".into()));
            lab.settle();
        }
        lab.state
    }

    #[test]
    fn a_snapshot_holds_each_spec_once_and_gives_the_same_state_back() {
        let state = state();
        let mut bytes = Vec::new();
        write(&state, &mut bytes).unwrap();
        let spec = state.services().next().unwrap().spec.to_pb().encoded_len();
        let each = (bytes.len() - 8 * spec) / state.task_count();
        assert!(spec > 1_500 && each < 400, "a spec has {spec} bytes, a task {each}");
        let restored = read(&mut &bytes[..]).unwrap();
        assert_eq!(restored.digest(), state.digest());
        for task in restored.tasks() {
            let mate = restored.tasks_of_service(task.service).find(|mate| mate.spec == task.spec).unwrap();
            assert!(Arc::ptr_eq(&mate.spec, &task.spec), "what is equal is shared");
        }
        let mut again = Vec::new();
        write(&restored, &mut again).unwrap();
        assert!(again == bytes, "a restored state writes the same bytes");
    }

    #[test]
    fn a_newer_builds_snapshot_is_refused_before_it_is_read() {
        let level = pb::SnapshotLevel { level: FEATURE_LEVEL + 1, version: "7.8.9".into() };
        let first = pb::Record { record: Some(pb::record::Record::Level(level)), shared_spec: None };
        let mut bytes = first.encode_length_delimited_to_vec();
        bytes.extend(pb::Record::default().encode_length_delimited_to_vec());
        let error = read(&mut &bytes[..]).unwrap_err().to_string();
        assert!(error.contains("install rswarm 7.8.9 or newer"), "{error}");
    }

    #[test]
    fn damaged_records_are_refused() {
        let mut bytes = Vec::new();
        write(&state(), &mut bytes).unwrap();
        assert!(read(&mut &bytes[..bytes.len() - 1]).is_err());
        bytes.push(0x80);
        assert!(read(&mut &bytes[..]).is_err(), "the damage follows the last record");
        let task = pb::Record { shared_spec: Some(0), ..Record::Task(Box::default()).to_pb() };
        let error = read(&mut &task.encode_length_delimited_to_vec()[..]).unwrap_err();
        assert!(error.to_string().contains("refers to spec 0"), "{error}");
    }
}
