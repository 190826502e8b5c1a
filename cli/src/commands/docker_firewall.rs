//! Finds the rules with which a host filters Docker's published ports. rswarm's ports bypass some of them.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use rswarm_types::spec::PortConfig;

use super::docker_call::ANSWER_WAIT;
use crate::errors::{Error, Result};

/// The chain for an administrator's rules, which forwarded packets pass before those of Docker.
const USER_CHAIN: &str = "DOCKER-USER";
/// The comment that `iptables-save` prints in place of a table with rules that only `nft` can show.
const UNREADABLE: &str = "`filter' is incompatible";

/// Returns the chain in which an administrator closes Docker's ports. Without Docker's own rules, a proxy on the host
/// accepts their connections.
pub fn filtering_chain() -> &'static str {
    if super::docker_state::leaves_iptables_alone() { "INPUT" } else { USER_CHAIN }
}

/// Returns whether a name, or a pattern that ends with `+`, means a bridge whose name Docker has chosen.
pub fn is_dockers_bridge(name: &str) -> bool {
    let is_id = |id: &str| {
        let digits = id.trim_end_matches('+');
        (digits.len() == 12 || digits != id) && digits.bytes().all(|c| c.is_ascii_hexdigit())
    };
    name.starts_with("docker") || name.strip_prefix("br-").is_some_and(is_id)
}

/// Returns whether a rule from [`Table::drops`] filters rswarm's ports too. They pass `DOCKER-USER`, but their containers
/// have other interfaces and addresses than Docker's.
pub fn reaches_our_ports(rule: &str) -> bool {
    let rule = Rule::of(rule);
    filtering_chain() == USER_CHAIN
        && rule.value(&["-o", "-d", "--dst-range"]).is_none()
        && !rule.value(&["-i"]).is_some_and(is_dockers_bridge)
}

/// The table `filter` of one IP version, as `iptables-save` prints it.
pub struct Table {
    pub program: &'static str,
    lines: Vec<String>,
    is_unreadable: bool,
}

/// The rules that drop or reject the packets of a chain.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Drops {
    /// Rules that close ports to all but some clients.
    pub closing: Vec<String>,
    /// Rules that drop only outgoing packets, or only listed sources, as fail2ban does.
    pub others: Vec<String>,
}

impl Table {
    /// Reads the tables of both IP versions. A host without the programs has none.
    pub async fn read_both() -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for program in ["iptables", "ip6tables"] {
            let failed = |why: &str| Error::Failed(format!("{program}-save has failed: {why}"));
            let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
            let mut command = tokio::process::Command::new(format!("{program}-save"));
            let output = command.env("PATH", path).kill_on_drop(true).output();
            match tokio::time::timeout(ANSWER_WAIT, output).await.map_err(|_| failed("it does not end"))? {
                Ok(output) if output.status.success() => {
                    let saved = String::from_utf8_lossy(&output.stdout);
                    if saved.lines().any(|line| line.starts_with('#') && line.contains(UNREADABLE)) {
                        all.push(Self { program, lines: Vec::new(), is_unreadable: true });
                    } else {
                        all.push(Self::parse(program, &saved));
                    }
                }
                // The kernel may lack IPv6.
                Ok(_) if program == "ip6tables" && !std::path::Path::new("/proc/net/if_inet6").exists() => {}
                Ok(output) => return Err(failed(String::from_utf8_lossy(&output.stderr).trim())),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(failed(&error.to_string())),
            }
        }
        Ok(all)
    }

    fn parse(program: &'static str, saved: &str) -> Self {
        let lines = saved.lines().skip_while(|line| *line != "*filter").take_while(|line| *line != "COMMIT");
        Self { program, lines: lines.map(str::to_owned).collect(), is_unreadable: false }
    }

    /// Returns the drops of a chain, and of the chains to which it leads. `bridges` are those of Docker's networks that
    /// have names of their own.
    pub fn drops(&self, chain: &str, bridges: &[String]) -> Drops {
        let mut drops = Drops::default();
        if self.is_unreadable {
            drops.closing.push(format!("the table filter of {}, which only nft can show", self.program));
        }
        if self.lines.iter().any(|line| line.starts_with(&format!(":{chain} DROP "))) {
            drops.closing.push(format!("{} -P {chain} DROP", self.program));
        }
        // Each chain comes with whether all packets that reach it this way are from listed sources, or outgoing.
        let (mut open, mut seen) = (vec![(chain.to_owned(), false)], BTreeSet::new());
        while let Some((chain, is_narrow)) = open.pop() {
            for line in self.rules(&chain).filter(|_| !seen.contains(&(chain.clone(), is_narrow))) {
                let rule = Rule::of(line);
                let is_narrow = is_narrow || rule.has_listed_sources() || rule.is_outgoing(bridges);
                let list = if is_narrow { &mut drops.others } else { &mut drops.closing };
                match rule.value(&["-j", "-g"]) {
                    Some("DROP" | "REJECT") => list.push(format!("{} {line}", self.program)),
                    Some(target) => open.push((target.to_owned(), is_narrow)),
                    None => {}
                }
            }
            seen.insert((chain, is_narrow));
        }
        drops.others.retain(|rule| !drops.closing.contains(rule));
        drops
    }

    /// Returns whether a chain, or one to which it leads, accepts a port from all clients, as after `ufw allow`. A rule
    /// that closes this port wins wherever it stands, even if it does so for only one interface or address.
    pub fn accepts(&self, chain: &str, port: &PortConfig) -> bool {
        if self.drops(chain, &[]).closing.iter().any(|line| Rule::of(line).names(port)) {
            return false;
        }
        let (mut open, mut seen) = (vec![chain], BTreeSet::from([chain]));
        while let Some(chain) = open.pop() {
            for rule in self.rules(chain).map(Rule::of).filter(Rule::is_for_all_clients) {
                match rule.value(&["-j", "-g"]) {
                    Some("ACCEPT") if rule.names(port) => return true,
                    Some(target) if seen.insert(target) => open.push(target),
                    _ => {}
                }
            }
        }
        false
    }

    fn rules<'a>(&'a self, chain: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let start = format!("-A {chain} ");
        self.lines.iter().map(String::as_str).filter(move |line| line.starts_with(&start))
    }
}

/// The words of a rule, without its quoted texts.
struct Rule<'a>(Vec<&'a str>);

impl<'a> Rule<'a> {
    fn of(line: &'a str) -> Self {
        let (mut is_quoted, mut words) = (false, Vec::new());
        for word in line.split(' ') {
            words.extend((!is_quoted && !word.starts_with('"')).then_some(word));
            is_quoted ^= word.replace("\\\\", "").replace("\\\"", "").matches('"').count() % 2 == 1;
        }
        Self(words)
    }

    /// Returns the words after one of these options, unless it is negated.
    fn after(&self, options: &[&str]) -> Option<&[&'a str]> {
        let at = self.0.windows(2).position(|pair| pair[0] != "!" && options.contains(&pair[1]))?;
        self.0.get(at + 2..)
    }

    fn value(&self, options: &[&str]) -> Option<&'a str> {
        self.after(options)?.first().copied()
    }

    fn has_listed_sources(&self) -> bool {
        self.value(&["-s", "--src-range", "--src-cc", "--source-country"]).is_some()
            || self.after(&["--match-set"]).is_some_and(|words| words.get(1) == Some(&"src"))
    }

    fn is_for_all_clients(&self) -> bool {
        // Other matches, such as `mac` and `recent`, may choose among clients.
        const PLAIN: [&str; 7] = ["tcp", "udp", "sctp", "multiport", "comment", "conntrack", "state"];
        let is_plain = self.0.windows(2).all(|pair| pair[0] != "-m" || PLAIN.contains(&pair[1]));
        is_plain && !self.has_listed_sources() && !self.0.iter().any(|word| ["!", "-i", "-d"].contains(word))
    }

    fn names(&self, port: &PortConfig) -> bool {
        let has_port = |range: &str| {
            let (first, last) = range.split_once(':').unwrap_or((range, range));
            first
                .parse()
                .ok()
                .zip(last.parse().ok())
                .is_some_and(|(first, last)| (first..=last).contains(&port.published))
        };
        self.value(&["-p"]) == Some(&port.protocol.to_string())
            && self.value(&["--dport", "--dports"]).is_some_and(|ports| ports.split(',').any(has_port))
    }

    fn is_outgoing(&self, bridges: &[String]) -> bool {
        let is_dockers = |name: &str| bridges.iter().any(|bridge| bridge == name) || is_dockers_bridge(name);
        self.value(&["-i"]).is_some_and(is_dockers)
            || self.value(&["-o"]).is_some_and(|name| !is_dockers(name) && !name.ends_with('+'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers of closing drops, and of others.
    fn drops(rules: &[&str]) -> (usize, usize) {
        let saved = format!("*nat\n-A DOCKER-USER -j DROP\nCOMMIT\n*filter\n{}\nCOMMIT\n", rules.join("\n"));
        let found = Table::parse("iptables", &saved).drops(USER_CHAIN, &["dmz0".into()]);
        (found.closing.len(), found.others.len())
    }

    #[test]
    fn a_port_is_accepted_if_a_rule_names_it_for_all_clients() {
        let rules = "*filter\n-A INPUT -j user\n-A user -p tcp -m multiport --dports 80,90:92 -j ACCEPT\n\
            -A user -s fd00::/8 -p tcp -m tcp --dport 81 -j ACCEPT\n-A user -p udp -m udp --dport 82 -j ACCEPT\n\
            -A user -p tcp -m tcp --dport 91 -j DROP\n-A user -p tcp -m tcp --dport 84 -m recent --rcheck -j ACCEPT\n\
            -A FORWARD -p tcp -m tcp --dport 83 -j ACCEPT\nCOMMIT\n";
        let table = Table::parse("ip6tables", rules);
        let is_open =
            |published: &u16| table.accepts("INPUT", &PortConfig { published: *published, ..PortConfig::default() });
        assert_eq!(Vec::from_iter((80..100).filter(is_open)), [80, 90, 92]);
    }

    #[test]
    fn a_port_that_is_closed_on_one_interface_or_address_is_not_accepted() {
        let rules = "*filter\n-A INPUT -i eth0 -p tcp -m tcp --dport 80 -j DROP\n\
            -A INPUT -d fd00::1/128 -p tcp -m tcp --dport 81 -j REJECT\n\
            -A INPUT -i eth0 -j wan\n-A wan -p tcp -m tcp --dport 82 -j DROP\n\
            -A INPUT -s fd00::bad/128 -p tcp -m tcp --dport 83 -j DROP\n\
            -A INPUT -p tcp -m tcp --dport 80:84 -j ACCEPT\nCOMMIT\n";
        let table = Table::parse("ip6tables", rules);
        let is_open =
            |published: &u16| table.accepts("INPUT", &PortConfig { published: *published, ..PortConfig::default() });
        assert_eq!(Vec::from_iter((80..85).filter(is_open)), [83, 84]);
    }

    #[test]
    fn a_drop_closes_ports_unless_it_lists_sources_or_is_outgoing() {
        for rule in [
            "-i eth0 -p tcp -m tcp --dport 81 -j DROP",
            "-i br-100 -p tcp -m tcp --dport 81 -j DROP",
            "! -s 10.0.0.0/8 -i eth0 -j REJECT --reject-with icmp-port-unreachable",
            "-m set ! --match-set office src -j DROP",
            "-i br0 -o dmz0 -j DROP",
            "-i br-lan -o br+ -j DROP",
            "! -i docker0 -j DROP",
            r#"-m comment --comment "not \" -s 1.2.3.4 -j RETURN" -j DROP"#,
        ] {
            assert_eq!(drops(&[&format!("-A DOCKER-USER {rule}")]), (1, 0), "{rule}");
        }
        for rule in ["-s 1.2.3.4/32", "-m set --match-set bad src", "-i docker0", "-i br-+", "-i dmz0", "-o eth0"] {
            assert_eq!(drops(&[&format!("-A DOCKER-USER {rule} -j DROP")]), (0, 1), "{rule}");
        }
        assert_eq!(drops(&["-A DOCKER-USER -j RETURN", "-A FORWARD -j DROP"]), (0, 0));
    }

    #[test]
    fn a_drop_in_another_chain_counts_by_the_ways_that_lead_to_it() {
        let (deny, listed) = ("-A deny -j DROP", "-A DOCKER-USER -s 1.2.3.4/32 -j deny");
        assert_eq!(drops(&[listed, deny]), (0, 1));
        assert_eq!(drops(&[listed, "-A DOCKER-USER -d 172.16.0.0/12 -g deny", deny, "-A deny -j deny"]), (1, 0));
        assert_eq!(drops(&["-A DOCKER-USER -j f2b", "-A f2b -s 1.2.3.4/32 -j REJECT", "-A f2b -j RETURN"]), (0, 1));
    }

    #[test]
    fn a_policy_closes_ports_too() {
        let table = Table::parse("ip6tables", "*filter\n:INPUT DROP [0:0]\nCOMMIT");
        assert_eq!(table.drops("INPUT", &[]).closing, ["ip6tables -P INPUT DROP"]);
    }

    #[test]
    fn a_rule_misses_our_ports_if_it_names_dockers_containers() {
        let reaches = |rule| reaches_our_ports(&format!("iptables -A DOCKER-USER {rule} -j DROP"));
        assert_eq!(["-i eth0", "-s 1.2.3.4", "-o br-+", "-d 172.17.0.2"].map(reaches), [true, true, false, false]);
    }
}
