//! The command `config`, which needs no daemon.

use std::collections::BTreeSet;

use rswarm_stack::ConfigForm;

use super::images::image_of;
use super::project::Project;
use crate::args::compose::Config;
use crate::errors::{Error, Result, shortened};
use crate::output::{note, out};

pub fn config(project: &Project, args: &Config) -> Result<()> {
    args.later.refuse()?;
    let (files, services) = (project.files()?, project.outlined(&args.services)?);
    let form =
        ConfigForm { is_interpolated: !args.no_interpolate, is_json: args.format == "json", services: &args.services };
    let config = project.load(|input| rswarm_stack::project_config(input, form))?;
    let lines = |names: Vec<String>| names.into_iter().map(|name| name + "\n").collect::<String>();
    let text = if args.quiet {
        String::new()
    } else if args.only_services {
        lines(services.iter().map(|own| own.key.clone()).collect())
    } else if args.images {
        lines(services.into_iter().map(image_of).collect())
    } else if args.volumes {
        lines(files.outline.volumes.iter().map(|own| own.key.clone()).collect())
    } else if args.networks {
        let default = Some("default".to_owned()).filter(|_| files.outline.networks.is_empty());
        lines(files.outline.networks.iter().cloned().chain(default).collect())
    } else if args.profiles {
        let profiles: BTreeSet<String> = files.outline.services.iter().flat_map(|own| own.profiles.clone()).collect();
        lines(profiles.into_iter().collect())
    } else if args.environment {
        let variables =
            project.load(|input| Ok(input.files.first().map(|first| rswarm_stack::variables(input, &first.dir))))?;
        lines(variables.into_iter().flatten().map(|(name, value)| format!("{name}={value}")).collect())
    } else {
        config.warnings.iter().for_each(|warning| note(&shortened(&format!("{warning}\n"))));
        config.text
    };
    match &args.output {
        Some(path) => std::fs::write(path, text)
            .map_err(|error| Error::Failed(format!("cannot write {}: {error}", path.display()))),
        None => out(&text),
    }
}
