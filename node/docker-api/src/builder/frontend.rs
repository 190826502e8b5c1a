//! Converts the options of BuildKit's Dockerfile frontend and its exporters to a request for the daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use rswarm_api::pb;
use rswarm_api::pb::build_cache_location::Location;
use rswarm_api::pb::build_context::{Folder, Source};
use rswarm_api::pb::build_output::Output;
use rswarm_client::{add_cache_export, add_cache_import};
use rswarm_types::sort::CollectExt;
use serde_json::Value;
use tonic::Status;

use super::call::{Client, Events, UPLOAD_URL};
use super::export::Export;
use super::llb::{self, needs_buildkit};
use super::messages::{Attributes, Definition, Typed};
use super::{Builds, folder};
use crate::folded::field;

/// Stands for `host-gateway` in `--add-host`, because buildx only sends addresses. RFC 7600 reserves it as a dummy.
pub const HOST_GATEWAY: &str = "192.0.0.8";
/// The client's names for the folders with the context and with the Dockerfile.
pub const CONTEXT: &str = "context";
const DOCKERFILE: &str = "dockerfile";

/// A build before its files are read.
#[derive(Debug, Default)]
pub struct Plan {
    pub request: pb::BuildRequest,
    pub exports: Vec<Export>,
    /// The client's folder with the Dockerfile. `None`: the Dockerfile is in the context.
    pub dockerfile_folder: Option<String>,
    /// Ids of other sessions, by the name of the folder that they provide.
    pub sessions: Attributes,
    /// Options that have no effect, but do not change the result.
    pub warnings: Vec<String>,
}

impl Plan {
    /// Reads the options of a frontend. `inputs` are the results of other builds.
    pub fn read(frontend: &str, options: &Attributes, inputs: &BTreeMap<String, Definition>) -> Result<Self, Status> {
        let source = options.get("source").map_or("", String::as_str);
        // rswarm itself does the work of Docker's frontend, whichever version BUILDKIT_SYNTAX names.
        let is_dockers = source.trim_start_matches("docker.io/").split([':', '@']).next() == Some("docker/dockerfile");
        match frontend {
            "dockerfile.v0" => {}
            "gateway.v0" if is_dockers => {}
            "gateway.v0" => return Err(needs_buildkit(&format!("frontend {source}"))),
            other => return Err(needs_buildkit(&format!("frontend {other}"))),
        }
        let mut plan = Self::default();
        let context = match (options.get(CONTEXT), inputs.get(CONTEXT)) {
            (Some(url), _) if url.starts_with(UPLOAD_URL) => Source::Archive(url.clone()),
            (Some(url), _) => Source::Url(url.clone()),
            (None, Some(graph)) => llb::context(graph)?,
            (None, None) => return plan.with_local_context().with_options(options, inputs),
        };
        plan.request.context = Some(pb::BuildContext { source: Some(context) });
        plan.with_options(options, inputs)
    }

    /// Takes the context and the Dockerfile from folders of the client.
    pub fn with_local_context(mut self) -> Self {
        self.request.context = Some(pb::BuildContext { source: Some(folder_named(CONTEXT, "")) });
        Self { dockerfile_folder: Some(DOCKERFILE.to_owned()), ..self }
    }

    fn with_options(mut self, options: &Attributes, inputs: &BTreeMap<String, Definition>) -> Result<Self, Status> {
        for (key, value) in options {
            match key.split_once(':') {
                Some(("build-arg", name)) => drop(self.request.args.insert(name.to_owned(), value.clone())),
                Some(("label", name)) => drop(self.request.labels.insert(name.to_owned(), value.clone())),
                Some(("local-sessionid", name)) => drop(self.sessions.insert(name.to_owned(), value.clone())),
                Some(("context", name)) => {
                    let key = options.get(&format!("sharedkey:localdir:{name}")).map_or("", String::as_str);
                    let source = Some(named_context(name, value, key, inputs)?);
                    self.request.contexts.insert(name.to_owned(), pb::BuildContext { source });
                }
                Some(("attest", _)) if value.split(',').any(|part| part == "disabled=true") => {}
                // Descriptions of contexts, and data that only attestations record, do not affect the build.
                Some(("sharedkey" | "input" | "input-metadata" | "vcs", _)) => {}
                _ => self.set(key, value)?,
            }
        }
        Ok(self)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), Status> {
        let (request, text) = (&mut self.request, value.to_owned());
        let limits = request.limits.get_or_insert_default();
        match key {
            "filename" => request.dockerfile_name = text,
            "dockerfilekey" => self.dockerfile_folder = Some(text),
            "target" => request.target = text,
            "platform" => request.platform = text,
            "no-cache" => (request.no_cache, request.no_cache_stages) = (true, list(value)),
            "image-resolve-mode" => request.pull = value == "pull",
            "force-network-mode" => request.network = text,
            "add-hosts" => {
                let host = |entry: String| match entry.split_once('=') {
                    Some((name, HOST_GATEWAY)) => format!("{name}=host-gateway"),
                    _ => entry,
                };
                request.extra_hosts = list(value).into_iter().map(host).collect();
            }
            "hostname" => drop(request.args.insert("BUILDKIT_SANDBOX_HOSTNAME".to_owned(), text)),
            "shm-size" => limits.shm_size = number(key, value)?,
            "ulimit" => limits.ulimits = list(value),
            "cgroup-parent" => limits.cgroup_parent = text,
            "cache-from" => self.import_images(list(value))?,
            "cache-imports" => self.import_cache(value)?,
            "requestid" if value == "frontend.lint" => request.is_check = true,
            "requestid" => return Err(needs_buildkit(&format!("--call {}", value.trim_start_matches("frontend.")))),
            "multi-platform" if value == "false" => {}
            CONTEXT | "source" | "cmdline" | "frontend.caps" => {}
            _ if set_limit(limits, key, value)? => {}
            _ => return Err(needs_buildkit(&format!("build option {key}"))),
        }
        Ok(())
    }

    fn import_cache(&mut self, value: &str) -> Result<(), Status> {
        let imports: Vec<Value> = serde_json::from_str(value).map_err(|_| invalid("cache-imports", value))?;
        for import in &imports {
            let kind = field(import, "Type").and_then(Value::as_str).unwrap_or_default();
            let options = field(import, "Attrs").and_then(|given| serde_json::from_value(given.clone()).ok());
            self.import(kind, &options.unwrap_or_default())?;
        }
        Ok(())
    }

    /// Adds the caches of these images.
    pub fn import_images(&mut self, names: Vec<String>) -> Result<(), Status> {
        let mut names = names.into_iter().filter(|name| !name.is_empty());
        names.try_for_each(|name| self.import("registry", &[("ref".to_owned(), name)].into()))
    }

    fn import(&mut self, kind: &str, options: &Attributes) -> Result<(), Status> {
        let added = add_cache_import(&mut self.request, kind, options);
        self.warnings.extend(added.map_err(|why| Status::invalid_argument(format!("invalid --cache-from: {why}")))?);
        Ok(())
    }

    /// Adds the client's `--cache-to` options.
    pub fn export_caches(&mut self, exports: &[Typed]) -> Result<(), Status> {
        for Typed { kind, attributes } in exports {
            // The client itself removes old blobs for `reset`.
            let mut options = attributes.clone();
            options.retain(|key, _| key != "reset");
            let added = add_cache_export(&mut self.request, kind, &options);
            self.warnings.extend(added.map_err(|why| Status::invalid_argument(format!("invalid --cache-to: {why}")))?);
        }
        // The client writes the same manifest into the index of each folder.
        let folders = self.request.cache_exports.iter().filter(|it| matches!(it.location, Some(Location::Folder(_))));
        match folders.map(|export| export.has_all_stages).collect_tree::<BTreeSet<_>>().len() {
            0 | 1 => Ok(()),
            _ => Err(Status::invalid_argument("invalid --cache-to: all folders must have the same mode")),
        }
    }

    /// Adds the client's `--output` options.
    pub fn export(&mut self, exporters: &[Typed]) -> Result<(), Status> {
        for (id, Typed { kind, attributes }) in exporters.iter().enumerate() {
            let export = match kind.as_str() {
                "moby" | "image" => None,
                "local" | "tar" => Some(pb::BuildExport::Files),
                "oci" | "docker" => Some(pb::BuildExport::Image),
                "cacheonly" => continue,
                other => return Err(needs_buildkit(&format!("--output type={other}"))),
            };
            self.request.keeps_image |= export.is_none();
            self.request.exports.extend(export.map(i32::from));
            self.exports.extend(export.map(|_| Export { id, is_folder: kind == "local" }));
            let (mut names, mut pushes, mut is_by_digest) = (Vec::new(), false, false);
            for (key, value) in attributes {
                let is_on = || match value.to_ascii_lowercase().as_str() {
                    "" | "1" | "t" | "true" => Ok(true),
                    "0" | "f" | "false" => Ok(false),
                    _ => Err(invalid(key, value)),
                };
                match (key.as_str(), value.as_str()) {
                    ("name", _) if export != Some(pb::BuildExport::Files) => names = list(value),
                    ("push", _) if export.is_none() => pushes = is_on()?,
                    ("push-by-digest", _) if export.is_none() => is_by_digest = is_on()?,
                    ("dest" | "load" | "buildinfo-attrs", _) | ("push" | "platform-split", "false") => {}
                    // Layers are unpacked from the start.
                    ("mode", "copy") | ("store", "true") | ("unpack", _) => {}
                    // An image can be found by each digest that a client gets.
                    ("name-canonical" | "prefer-image-digest", _) | ("tar" | "oci-mediatypes", "true") => {}
                    _ if key.starts_with("annotation") => {
                        self.warnings.push(format!("{key} is not supported, and is ignored"))
                    }
                    _ => return Err(needs_buildkit(&format!("--output type={kind},{key}={value}"))),
                }
            }
            if pushes && names.is_empty() {
                return Err(Status::invalid_argument("a push needs the image's name: add --tag REGISTRY/NAME"));
            }
            self.request.pushes.extend(names.iter().filter(|_| pushes).cloned());
            self.request.pushes_by_digest |= pushes && is_by_digest;
            self.request.tags.extend(names.into_iter().filter(|_| !is_by_digest));
        }
        Ok(())
    }

    /// Finds the client's sessions, and reads the Dockerfile from it.
    pub async fn prepare(
        self,
        builds: &Builds,
        client: &mut Client,
        events: &Events,
    ) -> Result<pb::BuildRequest, Status> {
        let mut request = self.request;
        client.exports = self.exports;
        for (name, id) in self.sessions {
            client.folders.insert(name, builds.session(&id).await?);
        }
        for context in request.context.iter_mut().chain(request.contexts.values_mut()) {
            if let Some(Source::Folder(Folder { name, key })) = &mut context.source {
                let of_client = if key.is_empty() { &client.folder(name)?.key } else { &*key };
                *key = if of_client.is_empty() { String::new() } else { format!("{name}:{of_client}") };
            }
        }
        if let Some(folder) = &self.dockerfile_folder {
            if request.dockerfile_name.is_empty() {
                "Dockerfile".clone_into(&mut request.dockerfile_name);
            }
            read_dockerfile(client, folder, &mut request).await?;
        }
        for message in self.warnings {
            let _ = events.send(Output::Warning(pb::BuildWarning { message, ..Default::default() })).await;
        }
        Ok(request)
    }
}

async fn read_dockerfile(client: &Client, folder: &str, request: &mut pb::BuildRequest) -> Result<(), Status> {
    let name = &request.dockerfile_name;
    let ignore_file = format!("{name}.dockerignore");
    let mut paths = vec![name.clone(), ignore_file.clone()];
    paths.extend((name == "Dockerfile").then(|| DOCKERFILE.to_owned()));
    let mut files = folder::read(client.folder(folder)?, folder, paths).await?;
    let missing =
        || Status::invalid_argument(format!("failed to read dockerfile: open {name}: no such file or directory"));
    request.dockerfile = Some(files.remove(name).or_else(|| files.remove(DOCKERFILE)).ok_or_else(missing)?);
    request.dockerignore = files.remove(&ignore_file);
    Ok(())
}

/// Sets a limit that has the same name in `POST /build` and in BuildKit's API. Returns false for other keys.
pub fn set_limit(limits: &mut pb::BuildLimits, key: &str, value: &str) -> Result<bool, Status> {
    match key {
        "memory" => limits.memory = number(key, value)?,
        "memswap" => limits.swap = number(key, value)?,
        "cpushares" => limits.cpu_shares = number(key, value)?,
        "cpuperiod" => limits.cpu_period_us = number(key, value)?,
        "cpuquota" => limits.cpu_quota_us = number(key, value)?,
        "cpusetcpus" => value.clone_into(&mut limits.cpus),
        "cpusetmems" => value.clone_into(&mut limits.memory_nodes),
        _ => return Ok(false),
    }
    Ok(true)
}

fn named_context(name: &str, value: &str, key: &str, inputs: &BTreeMap<String, Definition>) -> Result<Source, Status> {
    match value.split_once(':') {
        Some(("local", folder)) => Ok(folder_named(folder, key)),
        Some(("docker-image", image)) => Ok(Source::Image(image.trim_start_matches("//").to_owned())),
        Some(("input", input)) => llb::context(inputs.get(input).ok_or_else(|| invalid(name, value))?),
        Some(("oci-layout", _)) => Err(needs_buildkit(&format!("--build-context {name}=oci-layout://"))),
        _ => Ok(Source::Url(value.to_owned())),
    }
}

fn folder_named(name: &str, key: &str) -> Source {
    Source::Folder(Folder { name: name.to_owned(), key: key.to_owned() })
}

fn list(value: &str) -> Vec<String> {
    value.split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Parses a number. An empty value means 0.
pub fn number<T: FromStr + Default>(key: &str, value: &str) -> Result<T, Status> {
    if value.is_empty() { Ok(T::default()) } else { value.parse().map_err(|_| invalid(key, value)) }
}

pub fn invalid(key: &str, value: &str) -> Status {
    Status::invalid_argument(format!("invalid value for {key}: {value:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(pairs: &[(&str, &str)]) -> Attributes {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn read(options: &[(&str, &str)]) -> Result<Plan, Status> {
        Plan::read("dockerfile.v0", &attributes(options), &[("base".to_owned(), llb::of_image("sha256:1"))].into())
    }

    #[test]
    fn options_reach_the_request() {
        let plan = read(&[
            ("add-hosts", "db=10.0.0.5,here=192.0.0.8"),
            ("build-arg:A:B", "1"),
            ("cache-imports", r#"[{"Type":"registry","Attrs":{"ref":"app:1"}},{"Type":"gha","Attrs":{}}]"#),
            ("context:alpine:3", "docker-image://busybox"),
            ("context:base", "input:base"),
            ("memory", "1024"),
            ("no-cache", "a,b"),
        ])
        .unwrap();
        let request = &plan.request;
        assert_eq!(request.extra_hosts, ["db=10.0.0.5", "here=host-gateway"]);
        assert_eq!(request.args, attributes(&[("A:B", "1")]));
        assert_eq!((request.cache_imports.len(), &request.cache_from[..]), (1, &["app:1".to_owned()][..]));
        assert_eq!(plan.warnings, ["--cache-from type=gha is not supported, and is ignored"]);
        assert_eq!(request.contexts["alpine:3"].source, Some(Source::Image("busybox".into())));
        assert_eq!(request.contexts["base"].source, Some(Source::Image("sha256:1".into())));
        assert_eq!(request.limits.as_ref().unwrap().memory, 1024);
        assert!(request.no_cache && request.no_cache_stages == ["a", "b"]);
    }

    #[test]
    fn the_daemon_pushes_the_names_of_an_output_that_asks_for_it() {
        let request = |pairs: &[(&str, &str)]| {
            let mut plan = Plan::default();
            plan.export(&[Typed { kind: "moby".into(), attributes: attributes(pairs) }]).unwrap();
            (plan.request.tags.join(" "), plan.request.pushes.join(" "), plan.request.pushes_by_digest)
        };
        let (name, push) = (("name", "a,b"), ("push", "true"));
        assert_eq!(request(&[name, ("prefer-image-digest", "true")]), ("a b".into(), "".into(), false));
        assert_eq!(request(&[name, push]), ("a b".into(), "a b".into(), false));
        assert_eq!(request(&[name, push, ("push-by-digest", "true")]), ("".into(), "a b".into(), true));
    }

    #[test]
    fn the_dockerfile_of_a_remote_context_is_in_that_context_unless_the_client_sends_one() {
        let url = ("context", "https://host/a.git");
        assert_eq!(read(&[url]).unwrap().dockerfile_folder, None);
        assert_eq!(read(&[url, ("dockerfilekey", "other")]).unwrap().dockerfile_folder.unwrap(), "other");
        assert_eq!(read(&[]).unwrap().dockerfile_folder.unwrap(), "dockerfile");
    }

    #[test]
    fn unsupported_options_are_refused_by_name() {
        for (option, words) in [
            (("attest:sbom", ""), "build option attest:sbom"),
            (("requestid", "frontend.outline"), "--call outline"),
            (("context:a", "oci-layout://x"), "--build-context a=oci-layout://"),
            (("shm-size", "much"), "invalid value for shm-size"),
        ] {
            assert!(read(&[option]).unwrap_err().message().contains(words), "{option:?}");
        }
        let frontend = |source| Plan::read("gateway.v0", &attributes(&[("source", source)]), &BTreeMap::new());
        assert!(frontend("docker.io/docker/dockerfile:1.7").is_ok());
        assert!(frontend("other/dockerfile").unwrap_err().message().contains("frontend other/dockerfile"));
        let exporter = Typed { kind: "moby".into(), attributes: attributes(&[("compression", "zstd")]) };
        assert!(Plan::default().export(&[exporter]).unwrap_err().message().contains("compression=zstd"));
    }
}
