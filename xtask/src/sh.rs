//! Runs other programs and finds files of the workspace.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use crate::Result;

/// Returns the root folder of the workspace, which contains this crate.
pub fn root() -> PathBuf {
    let here = std::env::var("CARGO_MANIFEST_DIR").unwrap_or_else(|_| env!("CARGO_MANIFEST_DIR").to_owned());
    Path::new(&here).parent().map_or_else(|| PathBuf::from("."), Path::to_path_buf)
}

/// Returns cargo's target folder.
pub fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root().join(dir),
        None => root().join("target"),
    }
}

/// Returns a command that runs in the workspace's root.
///
/// Adds the folders for system programs to `PATH`, because Debian's `su` leaves them out.
pub fn command(program: impl AsRef<Path>, args: &[&str]) -> Command {
    let mut command = Command::new(program.as_ref());
    command.args(args).current_dir(root()).env("PATH", path());
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_of_our_own_build) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns whether cargo set this variable for xtask itself.
///
/// If a nested cargo inherited these variables, it would rebuild packages that were built from a shell.
fn is_of_our_own_build(variable: &str) -> bool {
    ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| variable.starts_with(prefix))
}

/// Returns `PATH` with the folders for system programs.
pub fn path() -> String {
    format!("{}:/usr/local/sbin:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default())
}

/// Prints the command line and runs it with its output on the terminal.
///
/// # Errors
/// Returns an error if the program cannot be started or fails.
pub fn run(command: &mut Command) -> Result<()> {
    eprintln!("$ {}", shown(command));
    let status = status(command)?;
    check(command, status)
}

/// Runs the command quietly and returns its standard output.
///
/// # Errors
/// Returns an error if the program cannot be started. If it fails, the error contains its standard error.
pub fn output(command: &mut Command) -> Result<String> {
    let out = command.stdin(Stdio::null()).output().map_err(|e| start_error(command, &e))?;
    if out.status.success() {
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    } else {
        let said = String::from_utf8_lossy(&out.stderr);
        Err(format!("`{}` ended with {}: {}", shown(command), out.status, said.trim()).into())
    }
}

/// Runs the command with its output on the terminal. The caller must check the returned status.
pub fn status(command: &mut Command) -> Result<ExitStatus> {
    Ok(command.status().map_err(|e| start_error(command, &e))?)
}

fn check(command: &Command, status: ExitStatus) -> Result<()> {
    if status.success() { Ok(()) } else { Err(format!("`{}` ended with {status}", shown(command)).into()) }
}

fn start_error(command: &Command, error: &std::io::Error) -> String {
    format!("cannot run `{}`: {error}", command.get_program().to_string_lossy())
}

/// Returns the command as a user would type it.
fn shown(command: &Command) -> String {
    let mut line = command.get_program().to_string_lossy().into_owned();
    for arg in command.get_args() {
        let arg = arg.to_string_lossy();
        line.push(' ');
        if arg.is_empty() || arg.contains(|c: char| c.is_whitespace() || "'\"{}$".contains(c)) {
            line.push('\'');
            line.push_str(&arg);
            line.push('\'');
        } else {
            line.push_str(&arg);
        }
    }
    line
}

/// Returns whether `program` is in `PATH`.
pub fn has(program: &str) -> bool {
    find(program).is_some()
}

/// Returns the file that runs when a user types `program`. An absolute path is returned if the file exists.
pub fn find(program: &str) -> Option<PathBuf> {
    path().split(':').map(|dir| Path::new(dir).join(program)).find(|path| path.is_file())
}

/// Returns whether the process runs as root. The owner of its entry in /proc tells this without any crate.
pub fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt as _;
    std::fs::metadata("/proc/self").is_ok_and(|m| m.uid() == 0)
}

/// Returns the size of a file for people, such as `12.3 MB`.
pub fn size(file: &Path) -> Result<String> {
    let bytes = std::fs::metadata(file).map_err(|e| format!("cannot read {}: {e}", file.display()))?.len();
    Ok(format!("{}.{} MB", bytes / 1_000_000, bytes / 100_000 % 10))
}

/// Returns all files below `dir` with one of these endings, sorted by path. Leaves out build output, npm packages and
/// hidden folders.
pub fn files(dir: &Path, endings: &[&str]) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![dir.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).map_err(|e| format!("cannot read {}: {e}", folder.display()))? {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if entry.file_type()?.is_dir() {
                if name != "target" && name != "node_modules" && !name.starts_with('.') {
                    folders.push(path);
                }
            } else if endings.iter().any(|e| name.ends_with(e)) {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}
