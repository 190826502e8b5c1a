//! The few graphs in LLB, BuildKit's own build language, that clients send during the build of a Dockerfile.

use rswarm_api::pb::build_context::Source;
use sha2::{Digest as _, Sha256};
use tonic::Status;

use super::grpc;
use super::messages::{Definition, Empty, Input, Operation, SourceOperation};

/// Start of the identifier that stands for an image of this node. Clients pass it on without reading it.
const IMAGE: &str = "rswarm-image://";
/// Takes the place of the id in the result of a build for several platforms.
pub const SEVERAL_IMAGES: &str = "several";

/// Returns the error for everything that needs BuildKit itself.
pub fn needs_buildkit(what: &str) -> Status {
    Status::unimplemented(format!(
        "{what} is not supported: rswarm builds Dockerfiles. To use BuildKit in a container, run: \
         docker buildx create --driver docker-container --use"
    ))
}

/// Returns a graph that stands for the result of a build. Bake sends it back if a target is the context of another one.
pub fn of_image(id: &str) -> Definition {
    let source = SourceOperation { identifier: format!("{IMAGE}{id}"), ..Default::default() };
    let source = grpc::encode(&Operation { source: Some(source), ..Default::default() });
    let last = Operation { inputs: vec![Input { digest: digest(&source) }], ..Default::default() };
    let operations = vec![source, grpc::encode(&last)];
    Definition { metadata: operations.iter().map(|operation| (digest(operation), Empty {})).collect(), operations }
}

fn digest(operation: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(operation)))
}

/// Returns the context for which a graph stands: the result of another build, a git repository or a download.
pub fn context(definition: &Definition) -> Result<Source, Status> {
    let operations = definition.operations.iter().map(|bytes| grpc::decode(bytes.clone()));
    let operations: Vec<Operation> = operations.collect::<Result<_, _>>()?;
    let sources: Vec<&SourceOperation> = operations.iter().filter_map(|operation| operation.source.as_ref()).collect();
    let ([source], true) = (&sources[..], operations.iter().all(|operation| operation.exec.is_none())) else {
        return Err(needs_buildkit("LLB"));
    };
    let identifier = &source.identifier;
    match (identifier.strip_prefix(IMAGE), source.attributes.get("git.fullurl")) {
        (Some(""), _) => Err(Status::unimplemented(
            "a target that only has the outputs local or tar cannot be the context of another target: add the output docker",
        )),
        (Some(SEVERAL_IMAGES), _) => {
            Err(needs_buildkit("a target with several platforms as the context of another one"))
        }
        (Some(id), _) => Ok(Source::Image(id.to_owned())),
        // Only the identifier contains the branch and the folder.
        (None, Some(url)) => Ok(Source::Url(match identifier.split_once('#') {
            Some((_, fragment)) => format!("{}#{fragment}", url.split('#').next().unwrap_or(url)),
            None => url.clone(),
        })),
        _ if identifier.starts_with("http://") || identifier.starts_with("https://") => {
            Ok(Source::Url(identifier.clone()))
        }
        _ => Err(needs_buildkit("LLB")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn graph(identifier: &str, url: Option<&str>) -> Definition {
        let attributes = url.map(|url| ("git.fullurl".to_owned(), url.to_owned())).into_iter().collect();
        let source = Some(SourceOperation { identifier: identifier.to_owned(), attributes });
        Definition { operations: vec![grpc::encode(&Operation { source, ..Default::default() })], ..Default::default() }
    }

    #[test]
    fn only_results_repositories_and_downloads_are_contexts() {
        assert_eq!(context(&of_image("sha256:12")).unwrap(), Source::Image("sha256:12".into()));
        let git = graph("git://host/a.git#main:web", Some("https://host/a.git"));
        assert_eq!(context(&git).unwrap(), Source::Url("https://host/a.git#main:web".into()));
        assert_eq!(context(&graph("http://host/a.tar", None)).unwrap(), Source::Url("http://host/a.tar".into()));
        for other in [graph("docker-image://busybox", None), Definition::default(), of_image(SEVERAL_IMAGES)] {
            assert!(context(&other).unwrap_err().message().contains("--driver docker-container"));
        }
    }
}
