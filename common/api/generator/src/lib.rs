//! Generates `common/api/proto/generated.inc` from the protobuf files. The generated code is committed, so that a build needs
//! no protobuf compiler. This is a crate of its own, so that it also runs while `api` does not compile.

mod services;

use std::error::Error;
use std::fs;
use std::path::Path;

const FILES: [&str; 6] = ["edge.proto", "types.proto", "cluster.proto", "enter.proto", "build.proto", "control.proto"];
/// The messages whose field `spec` is a `ServiceSpec`.
const WITH_SPEC: [&str; 12] = [
    "AssignedTask",
    "CreateService",
    "CreateServiceRequest",
    "DeployedService",
    "Revision",
    "RunContainerRequest",
    "Service",
    "StackService",
    "Standalone",
    "Task",
    "UpdateService",
    "UpdateServiceRequest",
];

/// Returns the Rust code for the protobuf files in a folder.
///
/// # Errors
/// If a file is missing or invalid.
pub fn generate(proto: &Path) -> Result<String, Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let mut config = prost_build::Config::new();
    // A spec has about 1,500 bytes, which each copy of its message and each future with it would have too.
    for message in WITH_SPEC {
        config.boxed(format!("{message}.spec"));
    }
    config
        .boxed("Service.previous")
        .btree_map(["."])
        .bytes(["."])
        // `HostAccess` is large, and usually absent.
        .boxed("RunContainerRequest.host")
        .boxed("ContainerSpec.host")
        .boxed("AssignedTask.host")
        .boxed("Standalone.host")
        .service_generator(Box::new(services::Generator::default()))
        .out_dir(folder.path())
        .compile_fds(protox::compile(FILES, [proto])?)?;
    Ok(fs::read_to_string(folder.path().join("rswarm.v1.rs"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generated_code_matches_the_protobuf_files() -> Result<(), Box<dyn Error>> {
        let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto");
        let (wanted, kept) = (generate(&proto)?, proto.join("generated.inc"));
        if fs::read_to_string(&kept).unwrap_or_default() != wanted {
            fs::write(&kept, wanted)?;
            panic!("common/api/proto/generated.inc was outdated and has been rewritten: build again");
        }
        Ok(())
    }
}
