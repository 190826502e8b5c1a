//! Writes image archives in the format of `docker save`. Equal content always gives equal bytes.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::recipes::{Config, Image};
use crate::{Result, sh};

/// Timestamp of all images and files: the release date of Debian 12. A constant makes builds reproducible.
const CREATED: &str = "2023-06-10T00:00:00Z";

/// Options for tar, with which any user creates the same archive from the same files.
const REPRODUCIBLE: &[&str] = &["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime", CREATED];

/// File with its SHA-256 checksum in hex.
pub struct Blob {
    path: PathBuf,
    digest: String,
}

/// Packs a folder as a layer, in which all files belong to root.
pub fn pack(root: &Path, tar: &Path) -> Result<Blob> {
    let mut command = sh::command("tar", &["--create", "--format=pax", "--pax-option=delete=atime,delete=ctime"]);
    command.args(REPRODUCIBLE).args(["--xattrs", "--file"]);
    sh::output(command.arg(tar).arg("--directory").arg(root).arg("."))?;
    Ok(Blob { path: tar.to_path_buf(), digest: sha256(tar)? })
}

/// Writes an image archive. `target` appears only after it is complete.
pub fn write(work: &Path, image: &Image, layers: &[&Blob], target: &Path) -> Result<()> {
    let folder = work.join("archive");
    let _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(&folder)?;
    let digests: Vec<&str> = layers.iter().map(|layer| layer.digest.as_str()).collect();
    for layer in layers {
        let place = folder.join(&layer.digest);
        std::fs::create_dir_all(&place)?;
        std::fs::hard_link(&layer.path, place.join("layer.tar"))?;
    }
    let config = folder.join("config.json");
    std::fs::write(&config, config_json(&image.config, &digests, &architecture()?).to_string())?;
    let name = format!("{}.json", sha256(&config)?);
    std::fs::rename(&config, folder.join(&name))?;
    std::fs::write(folder.join("manifest.json"), manifest_json(&name, &image.tags(), &digests).to_string())?;
    let partial = target.with_extension("partial");
    let mut command = sh::command("tar", &["--create"]);
    command.args(REPRODUCIBLE).arg("--file");
    sh::output(command.arg(&partial).arg("--directory").arg(&folder).arg("."))?;
    std::fs::rename(&partial, target)?;
    Ok(())
}

/// Returns the architecture. Debian and Go use the same names for all architectures that rswarm supports.
fn architecture() -> Result<String> {
    Ok(sh::output(&mut sh::command("dpkg", &["--print-architecture"]))?.trim().to_owned())
}

fn sha256(path: &Path) -> Result<String> {
    let line = sh::output(sh::command("sha256sum", &[]).arg(path))?;
    Ok(line.split_whitespace().next().ok_or("sha256sum printed nothing")?.to_owned())
}

fn manifest_json(config: &str, tags: &[String], digests: &[&str]) -> Value {
    let layers: Vec<String> = digests.iter().map(|digest| format!("{digest}/layer.tar")).collect();
    json!([{"Config": config, "RepoTags": tags, "Layers": layers}])
}

fn config_json(config: &Config, digests: &[&str], architecture: &str) -> Value {
    let mut members = json!({"Env": config.env, "Cmd": config.cmd});
    if !config.entrypoint.is_empty() {
        members["Entrypoint"] = json!(config.entrypoint);
    }
    for (name, text) in [("WorkingDir", config.working_dir), ("StopSignal", config.stop_signal)] {
        if !text.is_empty() {
            members[name] = json!(text);
        }
    }
    for (name, keys) in [("ExposedPorts", config.ports), ("Volumes", config.volumes)] {
        for key in keys {
            members[name][key] = json!({});
        }
    }
    if let Some(health) = &config.health {
        let nanoseconds = |seconds: u32| u64::from(seconds) * 1_000_000_000;
        members["Healthcheck"] = json!({
            "Test": health.test, "Retries": health.retries,
            "Interval": nanoseconds(health.interval_s), "Timeout": nanoseconds(health.timeout_s),
        });
    }
    let diff_ids: Vec<String> = digests.iter().map(|digest| format!("sha256:{digest}")).collect();
    let history = vec![json!({"created": CREATED, "created_by": "cargo xtask images"}); digests.len()];
    json!({
        "architecture": architecture, "os": "linux", "created": CREATED, "config": members,
        "rootfs": {"type": "layers", "diff_ids": diff_ids}, "history": history,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::recipes;

    #[test]
    fn the_configuration_says_what_the_recipe_says() {
        let image = recipes::all().into_iter().find(|i| i.name == "redis").unwrap();
        let config = config_json(&image.config, &["aa", "bb"], "amd64");
        assert_eq!(config["architecture"], "amd64");
        assert_eq!(config["config"]["Entrypoint"][0], "redis-server");
        assert_eq!(config["config"]["Volumes"]["/data"], json!({}));
        assert_eq!(config["rootfs"]["diff_ids"][1], "sha256:bb");
        assert_eq!(config["history"].as_array().unwrap().len(), 2);
    }

    #[test]
    fn a_health_check_is_in_nanoseconds() {
        let image = recipes::all().into_iter().find(|i| i.name == "busybox-health").unwrap();
        let config = config_json(&image.config, &["aa"], "amd64");
        let health = &config["config"]["Healthcheck"];
        assert_eq!(health["Interval"], 1_000_000_000);
        assert_eq!(health["Test"][0], "CMD-SHELL");
    }

    #[test]
    fn the_manifest_names_both_tags_and_every_layer() {
        let manifest = manifest_json("c.json", &["registry:5000/a:1".into(), "a:1".into()], &["aa"]);
        assert_eq!(manifest[0]["RepoTags"], json!(["registry:5000/a:1", "a:1"]));
        assert_eq!(manifest[0]["Layers"], json!(["aa/layer.tar"]));
    }
}
