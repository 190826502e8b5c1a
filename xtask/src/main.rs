//! Development tasks: `cargo xtask COMMAND`. Uses few libraries, because a fresh machine builds it first.
#![expect(clippy::print_stdout, reason = "a tool for people at a terminal")]

#[cfg(windows)]
compile_error!(
    "on Windows, run this command in WSL with Debian or Ubuntu 24.04, or in the container of .devcontainer/"
);

mod advisories;
mod arch;
mod backup;
mod bench;
mod browser;
mod bytecode;
mod ci;
mod client;
mod cross;
mod demo;
mod docker;
mod docs;
mod examples;
mod fuzz;
mod host;
mod images;
mod install;
mod lab;
mod manifest;
mod npm;
mod package;
mod prove;
mod release;
mod release_check;
mod rights;
mod sh;
mod sops;
mod stacks;
mod test;
mod tidy;
mod times;
mod unpacked;
mod vagrant;
mod vm;

use std::process::ExitCode;

/// Result of all commands. The error is a message for the user.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const HELP: &str = "\
cargo xtask COMMAND

  demo [--keep]       start 3 managers and 2 workers on this machine, deploy two
                      applications, kill the leader and serve the dashboard; --keep leaves
                      the cluster running even if a step fails. Without the rights to
                      create hosts, do this in a virtual machine
  demo --link         print a new link to the demo's dashboard
  demo --down         remove everything that the demo created
  test                run the main tests: the unit tests, a few simulated clusters, and 15
                      real ones; skips by name what this machine does not allow
  test NAME…          build and run only the tests with one of these parts in their name,
                      such as dns:: or rswarm-store; the options below narrow the choice
  test --all          run all tests of ci
  test --quick        run the tests without whole clusters and long simulations
  test --long         run the slow tests: the browser, canaries, sites, 100 simulated
                      clusters, PostgreSQL under faults, `node add`, the tutorial, `prove`,
                      the oldest upgrades and the hollow workers; needs root
  test --heavy        run the part of --long that ci includes
  test --no-skip      fail if a test is skipped; works with all forms of test
  check               run fmt, tidy and clippy; use it before each commit
  tools               install or unpack the programs and images that the tests use
  bench scale [--nodes=N] [--phases=NAME,…] [--workload=full|published]
                      measure three managers with N hollow workers [default: 5000] and 30
                      tasks for each; the phases after the join are start, idle, lists,
                      latency, update, kill, restart, cut, starve and check [default: all]
  bench ageing        run some 60,000 short tasks, and check that memory, descriptors and disk use
                      level off
  bench [NAME…] [--peer] [--scale=N] [--files=N] [--sparse-gb=N] [--library=N]
                      measure the release build [default: all groups of measurements];
                      --peer also installs and measures Docker, etcd, dnsmasq, runc, crun,
                      rsync and restic; the other options set the sizes in the group volumes
  prove [PART…] [--minutes N] [--seed S]
                      test under faults that nothing is lost [default: all parts, 10 minutes,
                      seed 1]; the same command continues an interrupted run; --help lists
                      the parts and further options
  fuzz [TARGET [FILE]]
                      search for inputs that break a parser until you stop it, or repeat the
                      input in FILE; without TARGET, list the targets
  ci [--rest]         run check, docs, bytecode, check-web, check-examples, accept-stacks and test --all,
                      and skip nothing; --rest leaves out what a plain `test` runs
  check-examples      check the types and lints of the programs in examples/
  check-web           check the types, lints and formatting of the dashboard's JavaScript;
                      unpacks Node.js if the machine has no recent one
  check-arm64         type-check rswarm for arm64; installs the cross compiler
  check-macos         type-check the client for macOS; adds Rust's standard library for it
  client              build target/client/debug/rswarm, the program without the daemon
  docs [--serve]      build the manual in target/site with MkDocs, and check its links;
                      --serve shows it at http://127.0.0.1:8000, where search works
  tidy                check the project's rules that no compiler checks
  bytecode            compile the eBPF programs, and fail if they were outdated; part of ci
  advisories          check the security advisories, licences, sources and duplicates of the
                      dependencies; needs the internet, and compiles cargo-deny if it is not
                      installed
  accept-stacks [--docker] [DIR]
                      deploy the stack files in cluster-tests/stacks and the published
                      ones in DIR [default: $RSWARM_STACKS], and compare the stored objects
                      with those of Docker; --docker deploys with Docker's own client
  record-builds       build the Dockerfiles of the tests with Docker, and store the results
  release verify TAG  check a tag against the version, the changelog and this checkout
  release assemble TAG [FOLDER…]
                      collect the packages from the folders [default: target/packages], the
                      manual, the notes and their checksums in target/publish
  release publish TAG publish target/publish on GitHub; continues an interrupted run
  images              build the images for the demo and the tests from Debian packages
  package [--arch amd64,arm64] [--program FILE] [--out FOLDER] [--level 1-9]
                      build a static program, a .deb, an .rpm and a .tar.gz for each
                      processor [default: this machine's], and their checksums; --program
                      packages an existing binary [default folder: target/packages]
  vagrant             check the folder vagrant/ without starting a machine
  release-check [--program FILE] [rustdoc|arm64|macos|install|upgrade|takeover|lab]…
                      check the libraries' documentation, run check-arm64 and check-macos,
                      build the packages, install and upgrade the .deb in a Debian 13 machine
                      with systemd and Docker, and run all tests of the lab with its program
                      [default: all parts]; the same command continues an interrupted run;
                      --program packages an existing static binary
  vm [--kernel VERSION] [cluster|suite]
                      test a cluster of two virtual machines with Debian's kernel, also
                      after a power failure, then run the network tests in a third one;
                      VERSION is 5.10 (Debian 11), 6.1 (12) or 6.12 (13)
                      [default: 6.1]
  vm --arch arm64 [--kernel VERSION] [cluster|mixed]
                      test a cluster of two emulated arm64 machines, then one of an arm64
                      and an x86-64 machine
  vm [--arch arm64] [--kernel VERSION] exec [--memory MIB] [--cpus N] [--] COMMAND…
                      run a command in a virtual machine with Debian's kernel, which can
                      read but not change the files of this machine; needs no root
  vm [--kernel VERSION] systemd
                      test `node add` and `node upgrade` on two virtual machines with a
                      fresh Debian, systemd and sshd
  lab up [--hosts N]  create N hosts as network namespaces and start a daemon on each
  lab exec HOST CMD…  run a command on a host of the lab
  lab down            remove the lab
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &[String]) -> Result<ExitCode> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    if matches!(args[..], ["demo" | "tools" | "ci" | "release-check"] | ["ci", "--rest"] | ["demo", "--keep"]) {
        host::require_supported()?;
    }
    match args.as_slice() {
        ["demo"] => demo::up(false),
        ["demo", "--keep"] => demo::up(true),
        ["demo", "--link"] => demo::link(),
        ["demo", "--down"] => demo::down(),
        [] | ["help" | "--help" | "-h"] | ["test" | "check" | "ci", "--help" | "-h"] => {
            print!("{HELP}");
            Ok(ExitCode::SUCCESS)
        }
        ["test", rest @ ..] => test::run(&test::Request::parse(rest)?),
        ["tools"] => test::tools::provide_all().map(|()| ExitCode::SUCCESS),
        ["bench", rest @ ..] => bench::run(rest),
        ["prove", rest @ ..] => prove::run(rest),
        ["check"] => ci::check(),
        ["ci"] => ci::run(test::Suite::All),
        ["ci", "--rest"] => ci::run(test::Suite::Rest),
        ["fuzz", rest @ ..] => fuzz::run(rest),
        ["check-arm64"] => cross::check_arm64().map(|()| ExitCode::SUCCESS),
        ["check-macos"] => client::check_macos().map(|()| ExitCode::SUCCESS),
        ["client"] => client::build().map(|()| ExitCode::SUCCESS),
        ["check-web"] => npm::check(),
        ["check-examples"] => examples::check(),
        ["docs"] => docs::build(),
        ["docs", "--serve"] => docs::serve(),
        ["bytecode"] => bytecode::run(),
        ["tidy"] => tidy::run(),
        ["advisories"] => advisories::run(),
        ["accept-stacks", "--docker"] => stacks::run(None, stacks::Client::Docker),
        ["accept-stacks", "--docker", folder] => stacks::run(Some(folder), stacks::Client::Docker),
        ["accept-stacks"] => stacks::run(None, stacks::Client::Rswarm),
        ["accept-stacks", folder] => stacks::run(Some(folder), stacks::Client::Rswarm),
        ["record-builds"] => docker::record_builds(),
        ["release", rest @ ..] => release::run(rest),
        ["images"] => images::run(),
        ["vagrant"] => vagrant::run(),
        ["package", rest @ ..] => package::run(rest),
        ["release-check", rest @ ..] => release_check::run(rest),
        ["vm", rest @ ..] => vm::run(rest),
        ["vm-agent", port] => vm::agent(port),
        ["vm-demo", port] => demo::in_machine(port),
        ["lab", rest @ ..] => lab::run(rest),
        [command, rest @ ..] => {
            let known = [
                "accept-stacks",
                "demo",
                "check",
                "tools",
                "ci",
                "check-arm64",
                "check-macos",
                "client",
                "check-web",
                "check-examples",
                "docs",
                "bytecode",
                "tidy",
                "advisories",
                "images",
                "record-builds",
                "vagrant",
            ];
            if known.contains(command) {
                Err(format!("unknown arguments for {command}: {}\n       see: cargo xtask --help", rest.join(" "))
                    .into())
            } else {
                Err(format!("unknown command {command:?}\n       see: cargo xtask --help").into())
            }
        }
    }
}
