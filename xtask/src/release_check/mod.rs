//! `cargo xtask release-check`: runs the checks that seldom fail alone, and tests the packages as users get them.

mod machine;
mod progress;
mod readme;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use machine::Story;
use progress::Progress;

use crate::arch::Arch;
use crate::prove::release;
use crate::rights::Rights;
use crate::{Result, client, cross, docs, package, sh, test};

const PARTS: [&str; 7] = ["rustdoc", "arm64", "macos", "install", "upgrade", "takeover", "lab"];

/// The files of one version for this machine's processor.
struct Packages {
    program: PathBuf,
    deb: PathBuf,
}

impl Packages {
    fn new(folder: &Path, version: &str) -> Result<Packages> {
        let arch = Arch::own()?.name();
        Ok(Packages {
            program: folder.join(format!("rswarm-{version}-linux-{arch}")),
            deb: folder.join(format!("rswarm_{version}_{arch}.deb")),
        })
    }
}

/// Runs the named parts, or all. Skips whatever has already passed with the same program.
///
/// `--program FILE` packages an existing static program instead of the release build.
pub fn run(args: &[&str]) -> Result<ExitCode> {
    let (package_options, args) = match args {
        ["--program", _, ..] => args.split_at(2),
        _ => args.split_at(0),
    };
    if let Some(other) = args.iter().find(|part| !PARTS.contains(part)) {
        return Err(format!("unknown part {other:?}: the parts are {}", PARTS.join(", ")).into());
    }
    if let [_, program] = package_options {
        check_version(program)?;
    }
    let mut of_packages = Vec::new();
    for &part in if args.is_empty() { &PARTS } else { args } {
        match part {
            "rustdoc" => docs::check_libraries()?,
            "arm64" => cross::check_arm64()?,
            "macos" => client::check_macos()?,
            _ => of_packages.push(part),
        }
    }
    if of_packages.is_empty() { Ok(ExitCode::SUCCESS) } else { check_packages(&of_packages, package_options) }
}

fn check_packages(parts: &[&str], package_options: &[&str]) -> Result<ExitCode> {
    Rights::Hosts.require("the release check")?;
    println!(
        "On two cores, all parts take about 75 minutes, after as long to compile. You can interrupt and continue them."
    );
    package::run(package_options)?;
    let new = Packages::new(&sh::target_dir().join("packages"), env!("CARGO_PKG_VERSION"))?;
    // The previous release takes long to compile, so only the parts that need it wait for that.
    let old = || Packages::new(&release::packages()?, release::VERSION);
    for part in parts {
        println!("\n== {part}");
        match *part {
            "install" => in_machine(part, machine::INSTALL, &new, &new)?,
            "upgrade" => in_machine(part, machine::UPGRADE, &new, &old()?)?,
            "takeover" => in_machine(part, machine::TAKEOVER, &new, &new)?,
            _ => in_lab(&new, &old()?)?,
        }
    }
    println!("{} has passed: {}", new.deb.display(), parts.join(", "));
    Ok(ExitCode::SUCCESS)
}

/// Fails for a program of another version, because the check would take the packages that an earlier run has left.
/// The build of the previous release replaces target/release/rswarm, for example.
fn check_version(program: &str) -> Result<()> {
    let said = sh::output(&mut sh::command(std::path::absolute(program)?, &["--version"]))?;
    let wanted = env!("CARGO_PKG_VERSION");
    if said.split_whitespace().nth(1) != Some(wanted) {
        return Err(format!("{program} is {}, but this checkout has version {wanted}", said.trim()).into());
    }
    Ok(())
}

/// Runs a story from its start, because each step builds on the earlier ones. It begins by installing `first`.
fn in_machine(name: &str, story: Story, new: &Packages, first: &Packages) -> Result<()> {
    // The .deb contains the time of its build, so compare its sources.
    let mut inputs = sh::files(&sh::root().join("dist"), &[""])?;
    inputs.extend([machine::SCRIPT, "README.md", "xtask/src/package.rs"].map(|file| sh::root().join(file)));
    inputs.push(new.program.clone());
    let mut progress = Progress::open(name, &inputs)?;
    let steps = story.join(" ");
    if progress.passed().contains(&steps) {
        println!("this package has already passed");
        return Ok(());
    }
    machine::run(story, &new.deb, &first.deb)?;
    progress.add(&steps)
}

fn in_lab(new: &Packages, old: &Packages) -> Result<()> {
    let mut progress = Progress::open("lab", std::slice::from_ref(&new.program))?;
    let passed = progress.passed().to_vec();
    println!("{} tests have already passed with this program", passed.len());
    // Tests find rswarm's processes by their name.
    let program = progress::folder().join("rswarm");
    sh::output(sh::command("cp", &["--remove-destination"]).arg(&new.program).arg(&program))?;
    test::shipped::run(&program, &old.program, &passed, &mut |test| progress.add(test))
}
