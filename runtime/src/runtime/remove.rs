//! Removes the cgroup and files of exited containers.

use std::fs;
use std::io::{self, ErrorKind};

use super::{ContainerState, Inner, OperateError, is_good_id};
use crate::state::StateDir;
use crate::volume::quota::{self, project_of};

pub(super) fn delete(inner: &Inner, id: &str, with_logs: bool) -> Result<(), OperateError> {
    if !is_good_id(id) {
        return Err(OperateError::NotFound(id.to_owned()));
    }
    if matches!(inner.state_of(id), Some(ContainerState::Running { .. })) {
        return Err(OperateError::Running(id.to_owned()));
    }
    remove_files(inner, id, with_logs).map_err(|source| OperateError::Io { id: id.to_owned(), source })?;
    inner.table().remove(id);
    Ok(())
}

/// Removes the cgroup first and then the plan, so that the next daemon can finish an interrupted removal.
pub(super) fn remove_files(inner: &Inner, id: &str, with_logs: bool) -> io::Result<()> {
    let cgroup = inner.cgroup(id);
    inner.remove_cgroup(&cgroup)?;
    gone(fs::remove_dir_all(inner.run_dir(id)))?;
    let dir = inner.dir(id);
    // The container may have ended while no daemon ran.
    crate::shim::run_poststop(&dir);
    super::layers::park(inner, id)?;
    if with_logs {
        // The next daemon keeps logs that have no plan.
        gone(fs::remove_dir_all(dir.join("logs")))?;
    }
    gone(fs::remove_file(dir.join("plan.json")))?;
    let project = project_of(&dir.join("upper"));
    if with_logs { gone(fs::remove_dir_all(&dir.0)) } else { remove_all_but_logs(&dir) }?;
    free_project(inner, project)
}

/// Releases the quota project of a removed container, if its files had a size limit.
pub(super) fn free_project(inner: &Inner, project: Option<u32>) -> io::Result<()> {
    project.map_or(Ok(()), |project| quota::free(&inner.config.containers_dir, project))
}

fn remove_all_but_logs(dir: &StateDir) -> io::Result<()> {
    let entries = match fs::read_dir(&dir.0) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_name() == "logs" {
            continue;
        }
        gone(if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())
        } else {
            fs::remove_file(entry.path())
        })?;
    }
    Ok(())
}

/// Ignores an error that says that the file or folder does not exist.
pub(crate) fn gone(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
