//! Finds problems in what each node measured about itself.

use std::collections::BTreeMap;

use rswarm_types::TimestampMs;
use rswarm_types::examination::{DiskProbe, Examination, KernelDifference, KernelKind, Validity};
use rswarm_types::finding::Code;
use rswarm_types::message::Cause;
use rswarm_types::sort::SortExt;

use super::{Check, Diagnosis, Examined, Finding, Observed, count};

/// Difference between clocks that makes logs hard to compare.
const SKEW_MS_WARN: u64 = 500;
/// Difference between clocks that is reported as a fault. Larger differences would make certificates invalid.
const SKEW_MS_FAULT: u64 = 30_000;
/// Time to write to the disk that is reported as too slow. The Raft leader waits for the disk on each change.
const SYNC_US_WARN: u64 = 100_000;
const _: () = assert!(SKEW_MS_WARN < SKEW_MS_FAULT);
/// A certificate is reported if less than this fraction of its validity period remains: 1/7 for a warning, 1/20 for a
/// fault. It should have been renewed earlier.
const CERTIFICATE_SHARE_WARN: u64 = 7;
const CERTIFICATE_SHARE_FAULT: u64 = 20;
const _: () = assert!(CERTIFICATE_SHARE_WARN < CERTIFICATE_SHARE_FAULT);
/// Maximum number of examples in a finding.
const EXAMPLES_MAX: usize = 3;

pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
    let mut worst_skew = 0;
    let mut worst_sync = 0;
    let (mut nodes, mut asked) = (0, 0);
    let mut first_end: Option<TimestampMs> = None;
    for (examined, found) in observed.examinations() {
        let name = observed.name(examined.node);
        nodes += 1;
        asked += found.names.asked;
        worst_skew = worst_skew.max(skew_ms(examined, found));
        worst_sync = worst_sync.max(found.disk.sync_us);
        diagnosis.findings.extend(clock(examined, found, &name));
        if let Some(validity) = found.certificate {
            first_end = Some(first_end.map_or(validity.to, |end| end.min(validity.to)));
            diagnosis.findings.extend(certificate(validity, observed.now, &name));
        }
        // The node's own report also names the largest consumer.
        let is_reported = |new: &Finding| {
            let is_of_space = |own: &Finding| matches!(own.code, Code::DiskLow | Code::DiskFull);
            is_of_space(new) && observed.troubles.iter().any(|own| is_of_space(own) && own.nodes == new.nodes)
        };
        diagnosis.findings.extend(disk(&found.disk, &name).filter(|new| !is_reported(new)));
        diagnosis.findings.extend(kernel(&found.kernel, &name));
        diagnosis.findings.extend(names(found, &name));
        diagnosis.findings.extend(found.unseen.iter().map(|what| unseen(what, &name)));
        diagnosis.findings.extend(found.has_foreign_drop.then(|| foreign_drop(&name)));
    }
    let checked = count(nodes, "node");
    let put = |check, text| (check, text);
    let ends = first_end.map(|end| format!(", the first expires in {}", left(end, observed.now))).unwrap_or_default();
    diagnosis.summaries.extend([
        put(Check::Certificates, format!("{checked}{ends}")),
        put(Check::Clocks, format!("{checked}, at most {worst_skew} ms apart")),
        put(Check::Disks, format!("{checked}, slowest write took {} ms", worst_sync.div_ceil(1_000))),
        put(Check::Kernel, format!("{checked} compared with the expected state")),
        put(Check::Names, format!("{asked} looked up in containers")),
    ]);
}

/// Returns the minimum difference between a node's clock and this manager's. The time that request and reply spent on
/// the network does not count as a difference.
fn skew_ms(examined: &Examined, found: &Examination) -> u64 {
    let end = found.at.0.saturating_add(found.took_ms);
    examined.asked.0.saturating_sub(found.at.0).max(end.saturating_sub(examined.answered.0))
}

fn clock(examined: &Examined, found: &Examination, name: &str) -> Option<Finding> {
    let skew = skew_ms(examined, found);
    let is_fault = skew > SKEW_MS_FAULT;
    (skew > SKEW_MS_WARN).then(|| Finding {
        code: Code::ClockSkew,
        check: Check::Clocks,
        object: String::new(),
        is_fault,
        nodes: vec![name.to_owned()],
        problem: format!(
            "the clock of {name} differs from this manager's by at least {skew} ms{}",
            if is_fault { ": certificates may be rejected" } else { "" }
        ),
        advice: format!("on {name}: timedatectl set-ntp true; chronyc makestep"),
    })
}

/// Returns the remaining time, for example `12 days` or `5 hours`.
fn left(end: TimestampMs, now: TimestampMs) -> String {
    const HOUR_MS: u64 = 3_600_000;
    let hours = usize::try_from(end.0.saturating_sub(now.0) / HOUR_MS).unwrap_or(usize::MAX);
    if hours >= 48 { count(hours / 24, "day") } else { count(hours, "hour") }
}

/// Reports a certificate that will expire soon. A node starts to renew it after four fifths of the validity period at
/// the latest, and retries until it succeeds.
fn certificate(validity: Validity, now: TimestampMs, name: &str) -> Option<Finding> {
    let life = validity.to.0.saturating_sub(validity.from.0);
    let rest = validity.to.0.saturating_sub(now.0);
    let is_fault = rest < life / CERTIFICATE_SHARE_FAULT;
    let problem = if rest == 0 {
        format!("the certificate of {name} has expired: if the node loses its connection, managers will reject it")
    } else {
        format!("the certificate of {name} expires in {} and was not renewed", left(validity.to, now))
    };
    (rest < life / CERTIFICATE_SHARE_WARN).then(|| Finding {
        code: Code::CertificateEnds,
        check: Check::Certificates,
        object: String::new(),
        is_fault,
        nodes: vec![name.to_owned()],
        problem,
        advice: format!(
            "on {name}: journalctl -u rswarm | grep certificate; check the clock with date; systemctl restart rswarm requests a new certificate immediately"
        ),
    })
}

fn disk(disk: &DiskProbe, name: &str) -> Option<Finding> {
    let path = &disk.path;
    let finding = |code, is_fault, problem, advice| Finding {
        code,
        check: Check::Disks,
        object: String::new(),
        is_fault,
        nodes: vec![name.to_owned()],
        problem,
        advice,
    };
    if !disk.error.is_empty() {
        return Some(finding(
            Code::DiskError,
            true,
            format!("cannot write to the disk of {path} on {name}: {}", disk.error),
            format!("on {name}: dmesg | tail; mount | grep ' ro,'; df {path}"),
        ));
    }
    if let Some((is_full, problem)) = disk.lack_of_space(name) {
        let advice = format!("on {name}: rswarm image ls; rswarm volume ls; du -xh {path} | sort -h | tail");
        return Some(finding(if is_full { Code::DiskFull } else { Code::DiskLow }, is_full, problem, advice));
    }
    (disk.sync_us > SYNC_US_WARN).then(|| {
        finding(
            Code::DiskSlow,
            false,
            format!("a small write to {path} on {name} takes {} ms to reach the disk", disk.sync_us / 1_000),
            format!("on {name}: check what else writes to the disk (iostat -x 1), or move the folder to a faster disk"),
        )
    })
}

/// Returns the finding's code and the usual cause for a kind of kernel state.
fn kernel_words(kind: KernelKind) -> (Code, &'static str) {
    match kind {
        KernelKind::Setting => (
            Code::KernelSetting,
            "another program changes kernel settings: sysctl --system; grep -r forward /etc/sysctl.d",
        ),
        KernelKind::Interface => (
            Code::KernelInterface,
            "another program removes or changes rswarm's interfaces: configure NetworkManager or networkd to ignore rsw*",
        ),
        KernelKind::Address => (
            Code::KernelAddress,
            "another program changes addresses of rswarm's interfaces: configure NetworkManager or networkd to ignore rsw*",
        ),
        KernelKind::Route => (
            Code::KernelRoute,
            "another program changes routes of rswarm's interfaces: configure NetworkManager or networkd to ignore rsw*",
        ),
        KernelKind::Neighbour => (
            Code::KernelNeighbour,
            "another program changes neighbour entries of rswarm's interfaces: ip monitor neigh",
        ),
        KernelKind::Forwarding => {
            (Code::KernelForwarding, "another program changes where VXLAN frames are sent: bridge monitor fdb")
        }
        KernelKind::Ruleset => (
            Code::KernelRuleset,
            "a firewall deletes all rules when it starts: let it keep the tables named rswarm (remove flush ruleset from /etc/nftables.conf)",
        ),
        KernelKind::Namespace => {
            (Code::KernelNamespace, "another program unmounted rswarm's network namespaces: ls /run/rswarm/netns")
        }
        KernelKind::Netd => (
            Code::NetdDied,
            "the process for DNS and published ports has exited: journalctl -u rswarm; dmesg | grep -i oom",
        ),
    }
}

/// Code and advice if rswarm tries to repair the kernel's state and the kernel refuses. In this case, no other program
/// is the cause.
const REFUSED: (Code, &str) = (
    Code::KernelRefused,
    "this kernel lacks a feature that rswarm needs, or a security module blocks it: uname -r; dmesg | tail; lsmod | grep -E 'nf_|nft_|vxlan'",
);

/// Code and advice if another program uses the UDP port.
const PORT_TAKEN: (Code, &str) = (
    Code::VxlanPortTaken,
    "another program uses a UDP port that container networks need; stop it, or change its port: ss -lunp",
);

fn kernel(differences: &[KernelDifference], name: &str) -> Vec<Finding> {
    let mut by_kind: BTreeMap<(KernelKind, &str), Vec<&KernelDifference>> = BTreeMap::new();
    for difference in differences {
        by_kind.entry((difference.kind, &difference.refused)).or_default().push(difference);
    }
    let finding = |((kind, refused), all): ((KernelKind, &str), Vec<&KernelDifference>)| {
        let (code, advice) = match refused {
            "" => kernel_words(kind),
            _ if Cause::VxlanPortTaken.is_in(refused) => PORT_TAKEN,
            _ if Cause::FirewallTableOwned.is_in(refused) => {
                (REFUSED.0, "let the firewall forward the packets of the interfaces rswarm_*")
            }
            _ => REFUSED,
        };
        let refused = if refused.is_empty() { String::new() } else { format!("; it cannot be repaired: {refused}") };
        let is_fault = all.iter().any(|d| d.repaired_ms.is_none());
        let mut examples: Vec<&str> = all.iter().map(|d| d.what.as_str()).collect();
        examples.order();
        examples.dedup();
        let more = examples.len().saturating_sub(EXAMPLES_MAX);
        examples.truncate(EXAMPLES_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let when = match all.iter().filter_map(|d| d.repaired_ms).min() {
            Some(ms) if !is_fault => format!("was wrong and was repaired {} s ago", ms / 1_000),
            _ => "is wrong".to_owned(),
        };
        Finding {
            code,
            check: Check::Kernel,
            object: String::new(),
            is_fault,
            nodes: vec![name.to_owned()],
            problem: format!("the kernel state on {name} {when}: {}{more}{refused}", examples.join(", ")),
            advice: format!("on {name}: {advice}"),
        }
    };
    by_kind.into_iter().map(finding).collect()
}

fn names(found: &Examination, name: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (code, is_answered) in [(Code::DnsSilent, false), (Code::DnsWrong, true)] {
        let problems: Vec<_> = found.names.problems.iter().filter(|p| p.is_answered == is_answered).collect();
        let Some(first) = problems.first() else { continue };
        findings.push(Finding {
            code,
            check: Check::Names,
            object: String::new(),
            is_fault: true,
            nodes: vec![name.to_owned()],
            problem: format!(
                "on {name}, {} could not resolve a name; task {} looked up {}: {}",
                count(problems.len(), "container"),
                first.task.short(),
                first.name,
                first.reason
            ),
            advice: format!("on {name}: pgrep -af 'rswarm netd'; if it hangs, kill it; it restarts immediately"),
        });
    }
    findings
}

fn unseen(what: &str, name: &str) -> Finding {
    Finding {
        code: Code::Unseen,
        check: Check::Kernel,
        object: String::new(),
        is_fault: true,
        nodes: vec![name.to_owned()],
        problem: format!("{name} could not examine {what}"),
        advice: format!("on {name}: journalctl -u rswarm; dmesg | tail"),
    }
}

fn foreign_drop(name: &str) -> Finding {
    Finding {
        code: Code::ForeignDrop,
        check: Check::Kernel,
        object: String::new(),
        is_fault: true,
        nodes: vec![name.to_owned()],
        problem: format!(
            "legacy iptables rules on {name} drop forwarded packets: published ports and outgoing connections of containers do not work"
        ),
        advice: format!(
            "on {name}: iptables-legacy -I FORWARD -i rswarm_+ -j ACCEPT; iptables-legacy -I FORWARD -o rswarm_+ -j ACCEPT; the same with ip6tables-legacy"
        ),
    }
}
