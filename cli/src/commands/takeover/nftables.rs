//! Finds the rules in a host's nftables that close Docker's ports. They may name Docker's bridges, or stand in chains
//! that rswarm opens for its containers.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use rswarm_types::spec::PortConfig;

use crate::commands::docker_call::ANSWER_WAIT;
use crate::commands::docker_firewall::is_dockers_bridge;
use crate::errors::{Error, Result};

/// The chains of all tables, except those that Docker and rswarm have written.
pub struct Ruleset(Vec<Chain>);

#[derive(Default)]
struct Chain {
    /// The family and the name of its table.
    table: String,
    name: String,
    /// Empty = only other chains lead here.
    hook: String,
    drops_by_default: bool,
    rules: Vec<String>,
}

impl Ruleset {
    /// A host without `nft` has no such rules.
    pub async fn read() -> Result<Self> {
        let failed = |why: &str| Error::Failed(format!("nft list ruleset has failed: {why}"));
        let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
        let mut command = tokio::process::Command::new("nft");
        let output = command.args(["--stateless", "list", "ruleset"]).env("PATH", path).kill_on_drop(true).output();
        match tokio::time::timeout(ANSWER_WAIT, output).await.map_err(|_| failed("it does not end"))? {
            Ok(output) if output.status.success() => Ok(Self::parse(&String::from_utf8_lossy(&output.stdout))),
            Ok(output) => Err(failed(String::from_utf8_lossy(&output.stderr).trim())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self(Vec::new())),
            Err(error) => Err(failed(&error.to_string())),
        }
    }

    fn parse(listed: &str) -> Self {
        let (mut all, mut table, mut open) = (Vec::new(), String::new(), None::<Chain>);
        for line in listed.lines().map(str::trim) {
            match (&Vec::from_iter(line.split(' '))[..], &mut open) {
                (["table", family, name, ..], None) => table = format!("{family} {name}"),
                (["chain", name, ..], None) => {
                    open = Some(Chain { table: table.clone(), name: (*name).to_owned(), ..Chain::default() });
                }
                (["}"], _) => all.extend(open.take()),
                (["type", _, "hook", hook, ..], Some(chain)) => {
                    (chain.hook, chain.drops_by_default) = ((*hook).to_owned(), line.contains("policy drop"));
                }
                (_, Some(chain)) if !line.contains("comment \"rswarm:") => chain.rules.push(line.to_owned()),
                _ => {}
            }
        }
        all.retain(|chain| match chain.table.split_once(' ') {
            Some(("ip" | "ip6" | "inet", name)) => !["rswarm", "docker-bridges"].contains(&name),
            _ => false,
        });
        Self(all)
    }

    /// Returns the rules that drop forwarded packets for published ports. `bridges` are those of Docker's networks that
    /// have names of their own.
    pub fn closing_forwarded(&self, bridges: &[String]) -> Vec<String> {
        let mut found = Vec::new();
        for base in self.0.iter().filter(|chain| ["forward", "postrouting"].contains(&chain.hook.as_str())) {
            let is_passed = self.walk(base, &mut BTreeSet::new(), bridges, &mut |chain, rule| {
                found.extend(rule.drops().then(|| chain.describe(rule.text)));
                rule.accepts_published()
            });
            found.extend((base.drops_by_default && !is_passed).then(|| base.describe("policy drop")));
        }
        found
    }

    /// Returns the rules that close a port on which a proxy of Docker listens, for `families` of tables.
    pub fn closing_input(&self, port: &PortConfig, families: &[&str], bridges: &[String]) -> Vec<String> {
        let mut found = Vec::new();
        // The caller reads the chain INPUT of iptables, whose matches `nft` may be unable to show.
        let is_chosen = |chain: &&Chain| {
            chain.hook == "input"
                && chain.name != "INPUT"
                && chain.table.split(' ').any(|word| families.contains(&word))
        };
        for base in self.0.iter().filter(is_chosen) {
            let (mut of_others, mut is_accepted) = (Vec::new(), false);
            self.walk(base, &mut BTreeSet::new(), bridges, &mut |chain, rule| {
                match rule.names(port) {
                    Some(true) if rule.drops() => found.push(chain.describe(rule.text)),
                    None if rule.drops() => of_others.push(chain.describe(rule.text)),
                    Some(true) => is_accepted |= rule.is_accept_for_all_clients(),
                    _ => {}
                }
                false
            });
            of_others.extend(base.drops_by_default.then(|| base.describe("policy drop")));
            found.extend(of_others.into_iter().filter(|_| !is_accepted));
        }
        found
    }

    /// Shows `visit` the rules that the new connections of most clients can reach, until it says that all of them have
    /// passed. Returns whether they have.
    fn walk<'a>(
        &'a self,
        chain: &'a Chain,
        seen: &mut BTreeSet<&'a str>,
        bridges: &[String],
        visit: &mut dyn FnMut(&Chain, &Rule<'_>) -> bool,
    ) -> bool {
        for rule in chain.rules.iter().map(|text| Rule::of(text)).filter(|rule| !rule.is_narrow(bridges)) {
            if visit(chain, &rule) {
                return true;
            }
            // The caller reads DOCKER-USER, and Docker's other chains only protect unpublished ports.
            let is_called = |other: &&Chain| {
                other.table == chain.table && !other.name.starts_with("DOCKER") && rule.calls(&other.name)
            };
            for called in self.0.iter().filter(is_called) {
                if seen.insert(&called.name) && self.walk(called, seen, bridges, visit) && rule.words.len() == 2 {
                    return true;
                }
            }
        }
        false
    }
}

impl Chain {
    fn describe(&self, rule: &str) -> String {
        format!("nft table {}, chain {}: {rule}", self.table, self.name)
    }
}

struct Rule<'a> {
    text: &'a str,
    /// Without counters, commas and the comment.
    words: Vec<&'a str>,
}

impl<'a> Rule<'a> {
    fn of(text: &'a str) -> Self {
        let words = text.split(" comment \"").next().unwrap_or(text).split([' ', ',']);
        Self { text, words: words.filter(|word| !["", "counter"].contains(word)).collect() }
    }

    fn has(&self, word: &str) -> bool {
        self.words.contains(&word)
    }

    /// Returns the value or the set that follows one of these keys, unless it is negated.
    fn values(&self, keys: &[&str]) -> Option<&[&'a str]> {
        match &self.words[self.words.iter().position(|word| keys.contains(word))? + 1..] {
            [] | ["!=" | "." | "&" | "vmap" | "<" | ">" | "<=" | ">=", ..] => None,
            ["{", rest @ ..] => rest.split(|word| *word == "}").next(),
            rest => rest.get(..1),
        }
    }

    fn calls(&self, chain: &str) -> bool {
        self.words.windows(2).any(|pair| ["jump", "goto"].contains(&pair[0]) && pair[1] == chain)
    }

    /// A named map of verdicts may drop too.
    fn drops(&self) -> bool {
        let has_named_map = self.words.windows(2).any(|pair| pair[0] == "vmap" && pair[1].starts_with('@'));
        self.has("drop") || self.has("reject") || self.has("\"REJECT\"") || has_named_map
    }

    /// Returns whether the rule concerns only listed sources, outgoing packets, or packets that open no connection.
    fn is_narrow(&self, bridges: &[String]) -> bool {
        let is_dockers = |name: &&str| {
            let name = name.trim_matches('"').replace('*', "+");
            bridges.contains(&name) || is_dockers_bridge(&name)
        };
        let is_other = |name: &&str| !is_dockers(name) && !name.contains(['*', '@']);
        self.values(&["saddr"]).is_some_and(|all| !all.iter().any(|subnet| subnet.ends_with("/0")))
            || self.values(&["iifname", "iif"]).is_some_and(|names| names.iter().all(is_dockers))
            || self.values(&["oifname", "oif"]).is_some_and(|names| names.iter().all(is_other))
            || self.has("invalid") && !self.has("new") && !self.has("!=")
            || self.words.iter().any(|word| ["icmp", "icmpv6", "ipv6-icmp"].contains(word)) && !self.has("!=")
    }

    fn accepts_published(&self) -> bool {
        matches!(self.words[..], ["accept"] | ["ct", "status", "dnat", "accept"])
            || self.calls("DOCKER")
            || self.calls("DOCKER-FORWARD")
    }

    fn is_accept_for_all_clients(&self) -> bool {
        let chooses = |word: &&str| ["saddr", "daddr", "iif", "iifname", "mark", "!="].contains(word);
        self.words.last() == Some(&"accept") && !self.words.iter().any(chooses)
    }

    /// Returns whether the rule's ports include this one; `None` = it does not list any.
    fn names(&self, port: &PortConfig) -> Option<bool> {
        let ranges: Option<Vec<_>> =
            self.values(&["dport"])?.iter().map(|text| rswarm_types::spec::port_access::parse_ports(text)).collect();
        let has_protocol = self.has(&port.protocol.to_string()) || self.has("th");
        Some(has_protocol && ranges?.iter().any(|range| range.contains(&port.published)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ruleset(hook: &str, policy: &str, rules: &str) -> Ruleset {
        let chain = format!("chain base {{\ntype filter hook {hook} priority filter; policy {policy};\n{rules}\n}}");
        let docker = "table ip docker-bridges {\nchain f {\ntype filter hook forward priority filter;\ndrop\n}\n}";
        Ruleset::parse(&format!("table inet own {{\nset bad {{\n}}\n{chain}\nchain deny {{\nreject\n}}\n}}\n{docker}"))
    }

    #[test]
    fn a_drop_of_forwarded_packets_closes_ports_unless_it_is_narrow_or_too_late() {
        for (policy, rules, count) in [
            ("accept", "iifname \"eth0\" oifname \"br-*\" ip saddr != 192.0.2.0/24 drop", 1),
            ("accept", "oifname { \"docker0\", \"dmz0\" } counter jump deny", 1),
            ("accept", "iifname vmap { \"eth0\" : goto deny }", 1),
            ("drop", "ip saddr 192.0.2.1 accept\noifname \"rswarm_*\" accept comment \"rswarm:1\"", 1),
            ("drop", "ct status dnat accept\nreject", 0),
            ("drop", "counter jump DOCKER-USER\ncounter jump DOCKER-FORWARD", 0),
            ("accept", "ip saddr @bad jump deny\niifname \"br-*\" drop\noifname \"wg0\" drop", 0),
            ("accept", "ct state vmap { invalid : drop, established : accept }\naccept comment \"no drop \"", 0),
        ] {
            assert_eq!(ruleset("forward", policy, rules).closing_forwarded(&["dmz0".into()]).len(), count, "{rules}");
        }
    }

    #[test]
    fn a_port_of_a_proxy_is_closed_unless_all_clients_are_accepted() {
        let rules = "tcp dport { 80, 82-83 } accept\nip6 saddr fd00::/8 tcp dport 81 accept\nudp dport 84 accept\n\
            iifname \"eth0\" tcp dport 83 drop";
        for (policy, expected) in [("drop", &[80, 82][..]), ("accept", &[80, 81, 82, 84])] {
            let is_open = |published: &u16| {
                let port = PortConfig { published: *published, ..PortConfig::default() };
                ruleset("input", policy, rules).closing_input(&port, &["inet"], &[]).is_empty()
            };
            assert_eq!(Vec::from_iter((80..85).filter(is_open)), expected);
        }
    }
}
