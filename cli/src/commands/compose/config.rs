//! The command `config`, which needs no daemon.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_stack::{ConfigForm, UsedVariable};

use super::images::image_of;
use super::project::Project;
use crate::args::compose::Config;
use crate::errors::{Error, Result, shortened};
use crate::json::{Json, Object};
use crate::output::{note, out};
use crate::table;
use crate::visible::visible;

pub fn config(project: &Project, args: &Config) -> Result<()> {
    args.later.refuse()?;
    let (files, services) = (project.files()?, project.outlined(&args.services)?);
    let lines = |names: Vec<String>| names.into_iter().map(|name| name + "\n").collect::<String>();
    // As in Compose, the lists need no valid settings.
    let text = if args.only_services {
        lines(services.iter().map(|own| own.key.clone()).collect())
    } else if args.hash.is_some() {
        hashes(&merged(project, args)?, services.iter().map(|own| &own.key).collect())?
    } else if args.images {
        let hooks = project.outlined_with_hooks(&args.services)?.into_iter().filter(|own| own.hook_owner.is_some());
        let mut names = Vec::from_iter(services.into_iter().map(image_of));
        for name in hooks.map(image_of) {
            names.extend((!names.contains(&name)).then_some(name));
        }
        lines(names)
    } else if args.volumes {
        lines(files.outline.volumes.iter().map(|own| own.key.clone()).collect())
    } else if args.networks {
        let default = Some("default".to_owned()).filter(|_| files.outline.networks.is_empty());
        lines(files.outline.networks.iter().cloned().chain(default).collect())
    } else if args.models {
        lines(files.outline.models.clone())
    } else if args.profiles {
        let profiles: BTreeSet<String> = files.outline.services.iter().flat_map(|own| own.profiles.clone()).collect();
        lines(profiles.into_iter().collect())
    } else if args.environment {
        lines(files.variables.iter().map(|(name, value)| format!("{name}={value}")).collect())
    } else if args.variables {
        if !args.services.is_empty() {
            note("warning: with --variables, the variables of all services are printed\n");
        }
        variables(&project.load(rswarm_stack::used_variables)?, args.format.as_deref())
    } else {
        merged(project, args)?
    };
    let text = if args.quiet { String::new() } else { text };
    match &args.output {
        Some(path) => std::fs::write(path, text)
            .map_err(|error| Error::Failed(format!("cannot write {}: {error}", path.display()))),
        None => out(&text),
    }
}

fn merged(project: &Project, args: &Config) -> Result<String> {
    let form = ConfigForm {
        is_interpolated: !args.no_interpolate,
        is_json: args.format.as_deref() == Some("json") || args.hash.is_some(),
        is_checked: !args.no_consistency,
        is_normalised: !args.no_normalize,
        reads_env_files: !args.no_env_resolution,
        services: &args.services,
    };
    let mut config = project.load(|input| rswarm_stack::project_config(input, form))?;
    if !args.services.is_empty() && (args.no_interpolate || args.no_normalize) {
        config.warnings.push("warning: with --no-interpolate or --no-normalize, all services are printed".into());
    }
    config.warnings.iter().filter(|_| !args.quiet).for_each(|warning| note(&shortened(&format!("{warning}\n"))));
    Ok(config.text)
}

/// Returns a line for each of these services in a project's JSON.
fn hashes(json: &str, keys: BTreeSet<&String>) -> Result<String> {
    let mut project: serde_json::Value =
        serde_json::from_str(json).map_err(|error| Error::Failed(error.to_string()))?;
    project.sort_all_objects();
    let line = |key: &String| {
        let hash = ring::digest::digest(&ring::digest::SHA256, project["services"][key].to_string().as_bytes());
        format!("{key} {}\n", hex::encode(hash))
    };
    Ok(keys.into_iter().map(line).collect())
}

fn variables(all: &BTreeMap<String, UsedVariable>, format: Option<&str>) -> String {
    let quoted = |text: &String| Json::from(text).compact();
    match format {
        Some("json") => {
            let record = |name: &String, own: &UsedVariable| {
                (Object::new().with("Name", name).with("DefaultValue", &own.default))
                    .with("PresenceValue", &own.alternate)
                    .with("Required", own.is_required)
            };
            Json::from(all.iter().fold(Object::new(), |map, (name, own)| map.with(name.clone(), record(name, own))))
                .pretty()
                + "\n"
        }
        Some(_) => {
            let record = |(name, own): (&String, &UsedVariable)| {
                let (default, alternate) = (quoted(&own.default), quoted(&own.alternate));
                let fields = format!(
                    "defaultvalue: {default}\n    presencevalue: {alternate}\n    required: {}",
                    own.is_required
                );
                format!("{name}:\n    name: {name}\n    {fields}\n")
            };
            all.iter().map(record).collect()
        }
        None => {
            let rows = all.iter().map(|(name, own)| {
                format!("{name}\t{}\t{}\t{}", own.is_required, visible(&own.default), visible(&own.alternate))
            });
            table::align(&Vec::from_iter(
                ["NAME\tREQUIRED\tDEFAULT VALUE\tALTERNATE VALUE".to_owned()].into_iter().chain(rows),
            ))
        }
    }
}
