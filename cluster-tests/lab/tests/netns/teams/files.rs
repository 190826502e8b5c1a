//! Admins and deployers deploy the same file.

use rswarm_lab::cluster::{must, rswarm};

use super::{Team, run};

const FILE: &str = "
version: '3.8'
networks: {proxy: {external: true}}
services:
  web:
    image: busybox:1.35
    networks: [proxy]
    deploy:
      replicas: 0
      labels:
        - traefik.http.routers.web.rule=Host(`wiki.test`)
        - traefik.http.routers.web.middlewares=small
        - traefik.http.middlewares.small.compress=true
";

impl Team {
    pub(super) fn one_file_suits_admins_and_deployers(&self) {
        let m1 = self.cluster.host("m1");
        must(m1, "network create --driver overlay proxy");
        must(m1, "stack allow --image busybox --network proxy --domain wiki.test wiki");
        std::fs::write(m1.log("file"), FILE).unwrap();
        let deploy = format!("stack deploy --resolve-image never --compose-file {}", m1.log("file").display());
        let (deployer, admin) = (self.token("wiki-ci", "deployer:wiki"), self.token("wiki-admin", "admin"));
        for client in ["rswarm", "docker"] {
            for token in [&admin, &deployer] {
                run(m1, token, &format!("{client} {deploy} wiki")).text().unwrap();
                let labels = must(m1, "service inspect --format '{{.Spec.Labels}}' wiki_web");
                assert!(labels.contains("routers.wiki_web.middlewares:wiki_small"), "{labels}");
            }
        }
        let said = rswarm(m1, &format!("{deploy} wiki_eu")).stderr;
        assert!(said.contains("only admins can change or enter stack wiki after this change"), "{said}");
        must(m1, "stack rm wiki wiki_eu");
        must(m1, "stack allow --rm --image busybox --network proxy --domain wiki.test wiki");
    }
}
