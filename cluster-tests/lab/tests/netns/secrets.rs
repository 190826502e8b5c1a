//! Secrets and configs of services: where their content is stored, where it must not be, and the reactions to a new
//! version.
#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::Host;
use rswarm_lab::cluster::{BUSYBOX, Cluster, HTTPD, must, refused};

const STACK: &str = "
services:
  web:
    image: busybox:1.35
    command: httpd -f -p 80 -h /www
    secrets: [word]
secrets:
  word: {file: ./word.txt}
";

/// Runs a shell command on a host and returns its output.
#[track_caller]
fn sh(host: &Host, line: &str) -> String {
    host.exec(&["sh", "-c", line]).unwrap().text().unwrap().trim().to_owned()
}

/// Returns the files that contain a word, both on the host's disk and in its run folder, which is in memory.
fn holders(host: &Host, word: &str) -> String {
    sh(host, &format!("grep -rls {word} /var/lib/rswarm /run/rswarm --exclude-dir=secrets --exclude-dir=netns; true"))
}

#[test]
fn a_secret_stays_in_the_memory_of_its_nodes_and_services_follow_its_versions() {
    let cluster = Cluster::new(1, 1);
    let (m1, w1) = (cluster.host("m1"), cluster.host("w1"));
    sh(m1, "printf canary-one | rswarm secret create --label stage=test key -");
    sh(m1, r#"printf '{{secret "key"}} on {{.Node.Hostname}}' | rswarm config create --template-driver golang page -"#);
    cluster.create(&format!(
        "--name web --constraint node.hostname==w1 --hostname '{{{{.Node.Hostname}}}}-{{{{.Task.Slot}}}}' \
         --env SLOT={{{{.Task.Slot}}}} --secret source=key,mode=0400 \
         --config source=page,target=/www/page.txt,on-update=exchange --publish 8080:80 {BUSYBOX} {HTTPD}"
    ));
    let answer = |line: &str| cluster.answer("w1", "httpd", line).unwrap_or_default();
    assert_eq!(answer("cat /run/secrets/key"), "canary-one");
    assert_eq!(answer("stat -c '%a %u' /run/secrets/key"), "400 0");
    assert_eq!(answer("sh -c 'echo x > /run/secrets/key'"), "", "nobody writes it");
    assert_eq!(answer("hostname"), "w1-1");
    assert_eq!(cluster.visit("m1", 8080, "page.txt").as_deref(), Some("canary-one on w1"));
    for host in [m1, w1] {
        assert_eq!(holders(host, "canary-one"), "", "{}", host.name());
    }
    assert_eq!(sh(m1, "ls -A /run/rswarm/secrets 2>/dev/null; true"), "", "it has no task that uses them");
    assert!(!must(m1, "secret inspect key").contains("Data"));
    assert!(must(m1, "config inspect --pretty page").contains("{{secret \"key\"}}"));
    refused(m1, "secret rm key").says(4, &["in use by the following service: web"]);

    // After a restart, the daemon finds the files again.
    w1.sigkill_daemon().unwrap();
    w1.start_daemon(&[]).unwrap();
    cluster.until("w1 is back", || cluster.is_ready("w1"));
    let first = w1.container_processes("httpd");
    sh(m1, "printf 'now on {{.Task.Slot}}' | rswarm config update page -");
    cluster.until("it is exchanged", || cluster.visit("m1", 8080, "page.txt").as_deref() == Some("now on 1"));
    assert_eq!(w1.container_processes("httpd"), first, "nothing was restarted");

    sh(m1, "printf canary-two | rswarm secret update key -");
    assert_eq!(answer("cat /run/secrets/key"), "canary-two");
    must(m1, "service rollback web");
    must(m1, "service rollback web");
    must(m1, "service rm web");
    cluster.until("they go with the task", || sh(w1, "ls -A /run/rswarm/secrets").is_empty());
    must(m1, "secret rm key");

    let folder = m1.data_dir();
    std::fs::write(folder.join("stack.yml"), STACK).unwrap();
    for word in ["first", "second"] {
        std::fs::write(folder.join("word.txt"), word).unwrap();
        must(m1, "stack deploy -c /var/lib/rswarm/stack.yml shop");
        let task = &cluster.running("shop_web")[0];
        assert_eq!(cluster.answer(&task.node, "httpd", "cat /run/secrets/word").as_deref(), Some(word));
    }
    must(m1, "stack rm shop");
    assert_eq!(must(m1, "secret ls --quiet"), "");
}
