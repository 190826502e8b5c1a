//! `node add` and `node upgrade` over Debian's sshd, from a laptop and from a node.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::Duration;

use rswarm_lab::cluster::{must, refused};
use rswarm_lab::ssh::{self, FLAGS_FILE, PASSWORD};
use rswarm_lab::{self as lab, Host, Lab, Output, until};

const DEADLINE: Duration = Duration::from_secs(300);

/// Runs a shell line. `$PASSWORD` is the password for sudo.
pub fn sh(host: &Host, line: &str) -> Output {
    let line = format!("PASSWORD=$(cat /run/lab/password 2> /dev/null); {line}");
    host.exec_within(&["sh", "-c", &line], DEADLINE).unwrap()
}

/// Checks the result of a command, and that its output contains these texts in this order.
#[track_caller]
pub fn says(output: &Output, is_success: bool, texts: &[&str]) {
    let all = format!("{}{}", output.stderr, output.stdout);
    assert_eq!(output.is_success(), is_success, "{}\n{all}", output.line);
    let mut rest = all.as_str();
    for text in texts {
        rest = rest.split_once(text).unwrap_or_else(|| panic!("{text:?} is missing or too early in:\n{all}")).1;
    }
}

pub fn installed(host: &Host) -> String {
    sh(host, "cd /usr/local/bin; echo rswarm* /etc/systemd/system/rswarm.*").stdout.trim().to_owned()
}

fn daemon(host: &Host) -> String {
    sh(host, "/usr/local/bin/systemctl show --property MainPID").stdout
}

/// Runs `work`, and returns the command lines that the lab's processes had meanwhile.
fn watching(lab: &Lab, work: impl FnOnce() + Send) -> String {
    let (mut seen, own) = (BTreeSet::new(), format!("/{}/", lab.name()));
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            for process in std::fs::read_dir("/proc").unwrap().flatten() {
                let read = |file| std::fs::read_to_string(process.path().join(file)).unwrap_or_default();
                seen.extend(read("cgroup").contains(&own).then(|| read("cmdline").replace('\0', " ")));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    seen.into_iter().collect::<Vec<_>>().join("\n")
}

#[test]
#[ignore = "copies the program many times, which keeps a core busy for minutes: cargo xtask test --long"]
fn hosts_are_checked_added_and_upgraded_over_ssh() {
    let lab = Lab::builder().hosts(["m1", "w1", "w2"]).build().unwrap();
    let (m1, w1, w2, laptop) = (lab.host("m1"), lab.host("w1"), lab.host("w2"), lab.client());
    ssh::serve(&[laptop, m1, w1, w2]).unwrap();
    laptop.exec(&["sh", "-c", "printf '%s' \"$0\" > /run/lab/password", PASSWORD]).unwrap().text().unwrap();
    problems_change_no_host(&lab);

    let add = format!("node add --sudo-password-stdin --label zone=a ssh://admin@[{}]:2222", w1.address_v6());
    let first = "rswarm node add --init m1";
    says(&sh(laptop, first), true, &["creating the cluster", "host=ssh://m1", "Node m1 is ready as a manager"]);
    let seen = watching(&lab, || {
        let output = sh(laptop, &format!("echo \"$PASSWORD\" | rswarm -H ssh://m1 {add}"));
        says(&output, true, &["copying", "joining as a worker", "Node w1 is ready as a worker", "OK   nodes"]);
    });
    let token = must(m1, "join-token --quiet worker");
    assert!(seen.contains("system dial-stdio") && !seen.contains(token.trim()) && !seen.contains(PASSWORD), "{seen}");
    assert_eq!(must(m1, "node inspect --format {{.Spec.Labels.zone}} w1"), "a\n");
    assert_eq!(installed(w1), "rswarm /etc/systemd/system/rswarm.service");
    let units = sh(w1, "cd /etc/systemd/system; echo rswarm-*").stdout;
    assert_eq!(units, "rswarm-ports.service rswarm-shutdown.service\n");

    // A second run restarts nothing.
    let before = [m1, w1].map(daemon);
    let again = sh(laptop, &format!("echo \"$PASSWORD\" | rswarm {} --init", add.replace("ssh://", "m1 ssh://")));
    says(&again, true, &["m1: is already in a cluster", "is already in the cluster"]);
    assert_eq!([m1, w1].map(daemon), before);
    says(&sh(m1, "rswarm node add ops@w2"), true, &["Node w2 is ready as a worker"]);
    says(&sh(laptop, "rswarm node add --init localhost w2"), false, &["w2: it is a node of another cluster"]);
    upgrade(&lab);
}

fn problems_change_no_host(lab: &Lab) {
    let (m1, w1, w2, laptop) = (lab.host("m1"), lab.host("w1"), lab.host("w2"), lab.client());
    says(&sh(laptop, "rswarm node add w1"), false, &["add --init"]);
    w1.spawn("squatter", &[&rswarm_lab::ssh::sshd().unwrap(), "-D", "-p", "7946"]).unwrap();
    until("the port is used", DEADLINE, || !sh(w1, "ss -Hltn 'sport = 7946'").stdout.is_empty()).unwrap();
    let faults = "rmdir /run/systemd/system; cd /usr/local/bin; printf '#!/bin/sh\\necho active' > docker; \
                  printf '#!/bin/sh\\necho 1000' > date; chmod +x docker date";
    says(&sh(w2, faults), true, &[]);
    let problems = [
        "no host was changed",
        "w1: other programs use ports that rswarm needs: 7946/tcp",
        "w2: it does not run systemd",
        "w2: it is in a Docker swarm",
        "w2: its clock is",
        "ops@m1: it is the same machine as m1",
        "admin@m1: cannot ask",
        "m1:23: ssh cannot log in",
    ];
    says(&sh(laptop, "rswarm node add --init m1 w1 w2 ops@m1 admin@m1 m1:23"), false, &problems);
    says(&sh(w2, "mkdir /run/systemd/system; rm /usr/local/bin/docker /usr/local/bin/date"), true, &[]);
    w1.kill("squatter").unwrap();
    let with = |password, user| format!("echo {password} | rswarm node add --init --sudo-password-stdin {user}@m1");
    says(&sh(laptop, &with("wrong", "admin")), false, &["sudo rejects the password"]);
    says(&sh(laptop, &with("\"$PASSWORD\"", "guest")), false, &["sudo does not start a shell", "sudoers"]);
    let cut = "head -c 4096 /run/lab/bin/rswarm > /run/lab/cut; rswarm node add --init --program /run/lab/cut m1";
    says(&sh(laptop, cut), false, &["m1: the program does not run there"]);
    // A stopped node may have its data in another folder.
    let moved = "mkdir /run/lab/data; echo damaged > /run/lab/data/node.json; \
                 sed -i '1i data-dir = \"/run/lab/data\"' /etc/rswarm/config.toml";
    says(&sh(m1, moved), true, &[]);
    says(&sh(laptop, "rswarm node add --init m1"), false, &["m1: it was in a cluster"]);
    says(&sh(m1, "sed -i 1d /etc/rswarm/config.toml"), true, &[]);
    assert_eq!(installed(m1), "rswarm* /etc/systemd/system/rswarm.*");
}

fn upgrade(lab: &Lab) {
    let (m1, w1, w2, laptop) = (lab.host("m1"), lab.host("w1"), lab.host("w2"), lab.client());
    let new = laptop.data_dir().join("new");
    std::fs::copy(lab::binary().unwrap(), &new).unwrap();
    std::fs::OpenOptions::new().append(true).open(&new).unwrap().write_all(b"another build").unwrap();
    let upgrade = format!(
        "echo \"$PASSWORD\" | {}/rswarm -H ssh://m1 node upgrade --sudo-password-stdin --program {}",
        lab::client_folder().unwrap().display(),
        new.display()
    );
    must(m1, "swarm update --autolock");

    must(m1, "node update --label-add rswarm.ssh=m1 w2");
    refused(m1, "node upgrade w2").says(1, &["m1 is another machine", "no node was changed"]);
    must(m1, "node update --label-rm rswarm.ssh w2");

    let before = [m1, w2].map(daemon);
    says(&sh(w1, &format!("echo --no-such-flag > {FLAGS_FILE}")), true, &[]);
    let stopped =
        ["stops before these nodes: m1, w2", "w1: cannot start the daemon", "--no-such-flag", "rswarm.previous"];
    says(&sh(laptop, &upgrade), false, &stopped);
    assert_eq!([m1, w2].map(daemon), before);
    assert_eq!(installed(w2), "rswarm /etc/systemd/system/rswarm.service");

    says(&sh(w1, &format!("rm {FLAGS_FILE}")), true, &[]);
    says(&sh(laptop, &upgrade), true, &["Node w1 now runs", "Node w2 now runs", "Node m1 now runs", "OK   nodes"]);
    for host in [m1, w1, w2] {
        assert_eq!(sh(host, &format!("tail -c 13 /proc/{}/exe", daemon(host).trim())).stdout, "another build");
        assert_eq!(installed(host), "rswarm rswarm.previous /etc/systemd/system/rswarm.service");
    }
    says(&sh(m1, "/usr/local/bin/rswarm node upgrade self"), true, &["Node m1 already runs"]);
}
