//! Tests firewalls that an administrator has saved with `nft list ruleset`.

use std::collections::BTreeSet;

use rswarm_types::spec::port_access::parse_port_allow;
use rswarm_types::spec::{PortConfig, PublishMode};

use crate::fixture::tcp;
use crate::lab::{CLIENT, Server, alone, converge_all, get, sh, sh_in};
use crate::{hosts, web};

/// Returns the lines and elements of a ruleset. `nft` prints chains and elements in no fixed order.
fn pieces(ruleset: &str) -> BTreeSet<&str> {
    ruleset.split(['\n', ',', '{', '}']).map(str::trim).collect()
}

#[test]
fn a_saved_ruleset_loads_at_boot_and_is_written_again() {
    alone("saved::a_saved_ruleset_loads_at_boot_and_is_written_again", || {
        let (hosts, mut cluster) = hosts(2);
        let (_, _, tasks) = web(&mut cluster, &[0, 1]);
        let secret = cluster.network("secret");
        cluster.networks.iter_mut().filter(|own| own.id == secret).for_each(|own| own.encrypted = true);
        let at = |address: &str| PortConfig { address: address.parse().ok(), ..tcp(PublishMode::Host, 8081, 80) };
        let ports = [at("10.99.0.1"), at("fd99::1"), tcp(PublishMode::Ingress, 8082, 80)];
        let sticky = cluster.service("sticky", &[secret], &ports);
        cluster.task(sticky, 0);
        let service = cluster.services.last_mut().unwrap();
        service.access.add(parse_port_allow("private").unwrap());
        service.balance.by_client = true;
        converge_all(&hosts, &cluster);
        let _servers = [0, 1].map(|at| Server::start(&hosts[at].sandbox(tasks[at]), "web", 80));

        let (host, file) = (&hosts[0].namespace, hosts[0].run_dir.join("nftables.conf"));
        let saved = sh_in(host, "nft --stateless list ruleset");
        std::fs::write(&file, &saved).unwrap();
        let booted = sh(&format!("unshare --net sh -c 'nft -f {} && nft --stateless list ruleset'", file.display()));
        for part in ["typeof ip6 daddr", "jhash", "\"eth0\"", "@encrypted"] {
            assert!(booted.contains(part), "{part} is not in {booted}");
        }
        // This is nft 0.9.8. Like 1.0.2, it aborts on a key with several parts if one of them is a plain number.
        let old = crate::firewalls::unpacked("old-nft/usr");
        let listed = sh_in(host, &format!("LD_LIBRARY_PATH=$(echo {old}/lib/*-linux-gnu) {old}/sbin/nft list ruleset"));
        assert!(listed.contains("tcp . 8080 . 0:1 : ") && listed.contains("typeof tcp sequence"), "{listed}");
        assert!(!saved.contains(". numgen") && !saved.contains(". jhash"), "nft 1.0.2 cannot load {saved}");
        let sets = |ruleset: &str| ruleset.split("\tchain ").next().unwrap().to_owned();
        assert_eq!(pieces(&sets(&booted)), pieces(&sets(&saved)));

        // The rules keep their fingerprints, whatever they do now.
        std::fs::write(&file, format!("flush ruleset\n{}", saved.replace(" accept comment", " drop comment"))).unwrap();
        sh_in(host, &format!("nft -f {}", file.display()));
        assert!(hosts[0].repair());
        assert_eq!(pieces(&sh_in(host, "nft --stateless list ruleset")), pieces(&saved));
        assert_eq!(get(None, &format!("{}:8080", hosts[0].address())), format!("web {CLIENT}"));
        assert!(!hosts[0].repair());
    });
}
