//! The threads for connections. Each has its own runtime, so that a request never moves between cores.

use std::io;

use tokio::runtime::{Builder, Handle};

/// Starts threads that run until the process ends.
pub fn start(count: usize) -> io::Result<Vec<Handle>> {
    let one = |_| {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        std::thread::Builder::new()
            .name("edge".into())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(handle)
    };
    (0..count).map(one).collect()
}
