//! Image builds. Both systems get the same Dockerfiles from the same buildx, so its start is part of every time.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rswarm_lab::cluster::{BUSYBOX, load, start};
use rswarm_lab::docker::ImageStore;
use rswarm_lab::docker::{buildx, cli};
use rswarm_lab::{Host, Lab, image};

use crate::{OURS, times};

const ROUNDS: usize = 3;
const FOLDERS: usize = 200;
const FILES_IN_A_FOLDER: usize = 100;
const FILE_BYTES: usize = 4_096;
const SLEEP: Duration = Duration::from_secs(2);
const BUILD_WITHIN: Duration = Duration::from_secs(600);

/// Measures all rows for rswarm or for Docker.
pub fn run(who: &str) -> Result<()> {
    let lab = Lab::builder().hosts(["m1"]).build()?;
    let host = lab.host("m1");
    if who == OURS {
        start(host)?;
        load(host, "busybox")?;
    } else {
        host.start_newest_docker(ImageStore::Classic)?;
        host.exec(&[&cli()?, "load", "--quiet", "--input", &image("busybox")?.display().to_string()])?.text()?;
    }
    let folder = tempfile::tempdir_in("/var/tmp")?;
    let builder = Builder { host, folder: folder.path() };
    // Prepare the base image and the network before measuring.
    builder.build("first", "RUN true")?;
    let rounds: Vec<_> = (0..ROUNDS).map(|number| round(&builder, number)).collect::<Result<_>>()?;
    for (row, key) in ["steps", "cached", "context", "changed", "large", "stages"].iter().enumerate() {
        times(&format!("build-{key}"), who, &rounds.iter().map(|round| round[row]).collect::<Vec<_>>());
    }
    Ok(())
}

/// Measures each row once. The number is part of all commands and files, so that no round uses the cache of another.
fn round(builder: &Builder<'_>, number: usize) -> Result<[Duration; 6]> {
    let ten: String = (0..10).map(|step| format!("RUN echo {number} > /{step}\n")).collect();
    let (steps, cached) = (builder.build("small", &ten)?.0, builder.build("small", &ten)?.0);

    let name = format!("files-{number}");
    for folder in 0..FOLDERS {
        let path = builder.folder.join(format!("{name}/{folder}"));
        fs::create_dir_all(&path)?;
        for file in 0..FILES_IN_A_FOLDER {
            fs::write(path.join(file.to_string()), format!("{:FILE_BYTES$}", format!("{number} {folder} {file}")))?;
        }
    }
    let copy = "COPY . /app\nRUN touch /app/done";
    let context = builder.build(&name, copy)?.0;
    fs::write(builder.folder.join(format!("{name}/0/0")), "changed")?;
    let changed = builder.build(&name, copy)?.0;

    let write = format!("RUN time -f 'took %e' dd if=/dev/urandom of=/{number} bs=1000000 count=400");
    let (large, progress) = builder.build("small", &write)?;
    let own = progress.lines().find_map(|line| line.rsplit_once(" took ")?.1.parse().ok());
    let large = large.saturating_sub(Duration::from_secs_f64(own.context("the step has not reported its time")?));

    let sleep = |stage| format!("RUN sleep {} && echo {number} > /{stage}\nFROM {BUSYBOX}\n", SLEEP.as_secs());
    let copies = (0..3).map(|stage| format!("COPY --from={stage} /{stage} /\n"));
    let stages = builder.build("small", &(0..3).map(sleep).chain(copies).collect::<String>())?.0;
    Ok([steps, cached, context, changed, large, stages.saturating_sub(SLEEP)])
}

struct Builder<'a> {
    host: &'a Host,
    folder: &'a Path,
}

impl Builder<'_> {
    /// Builds instructions on top of busybox. Returns the time and the progress.
    fn build(&self, context: &str, instructions: &str) -> Result<(Duration, String)> {
        let context = self.folder.join(context);
        fs::create_dir_all(&context)?;
        fs::write(context.join("Dockerfile"), format!("FROM {BUSYBOX}\n{instructions}\n"))?;
        let (config, buildx) = (format!("DOCKER_CONFIG={}/config", self.folder.display()), buildx()?);
        let settings = ["env", "DOCKER_HOST=unix:///run/rswarm/docker.sock", "BUILDX_GIT_INFO=0", &config];
        let context = context.display().to_string();
        let words = [&settings[..], &[&buildx, "build", "--progress", "plain", "--tag", "app", &context]].concat();
        crate::turn()?;
        let began = Instant::now();
        let output = self.host.exec_within(&words, BUILD_WITHIN)?;
        let (took, progress) = (began.elapsed(), output.stderr.clone());
        output.text()?;
        Ok((took, progress))
    }
}
