//! Finds networks whose addresses nodes also use for other machines.

use std::collections::BTreeMap;

use rswarm_types::finding::Code;
use rswarm_types::host_network::SubnetClash;

use super::cluster::shorten;
use super::{Check, Diagnosis, Finding, Observed};

pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
    let mut nodes: BTreeMap<SubnetClash, Vec<String>> = BTreeMap::new();
    for (examined, found) in observed.examinations() {
        for clash in SubnetClash::all(observed.networks.iter().map(AsRef::as_ref), &found.network) {
            nodes.entry(clash).or_default().push(observed.name(examined.node));
        }
    }
    diagnosis.findings.extend(nodes.into_iter().map(|(clash, nodes)| Finding {
        code: Code::SubnetClash,
        check: Check::DataPath,
        object: clash.to_string(),
        is_fault: clash.cuts_off(),
        problem: format!("on {}, the {clash}", shorten(&nodes)),
        advice: clash.advice(None),
        nodes,
    }));
}
