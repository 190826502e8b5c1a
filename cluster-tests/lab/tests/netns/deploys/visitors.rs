//! Services whose tasks run, but fail their visitors.

use rswarm_lab::cluster::{Cluster, rswarm};

use super::{backend, curl, shows, step};

pub fn steps(cluster: &Cluster) {
    step(cluster, "visitors", |cluster| {
        let flags = "--stop-signal TERM --domain site.test:80,tls=off --publish 8081:81 --publish 8080:80";
        cluster.create(&format!("--name site {flags} {}", backend()));
        let fails_after = |path: &str| {
            curl(cluster, "m1", &format!("http://site.test/{path}?[1-10]"), &[]);
            rswarm(cluster.manager(), "status").stdout.contains("site: many of its latest requests have failed")
        };
        cluster.until("status names the errors", || fails_after("fail"));
        shows(cluster, "doctor", &["requests-failing", "nothing listens on its port 81"]);
        cluster.until("the problem ends", || !fails_after("good"));
        cluster.run("service rm site");
    });
}
