//! Decides which command runs a test. Each list in this file has parts of the names that nextest prints.

use super::needs::{self, LABS};
use super::nextest::Test;
use crate::rights::Rights;

/// Tests that run together. Every test has one tier, and the tiers run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// The tests next to the code that need neither rights nor tools.
    Unit,
    /// [`FIRST_SEEDS`].
    FirstSeeds,
    /// [`MAIN_CLUSTERS`].
    MainClusters,
    WithoutRights,
    WithRights,
    Clusters,
    /// The ignored tests with whole clusters, which are only slow.
    Long,
    /// [`HEAVY_CLUSTERS`].
    HeavyClusters,
    Simulations,
    /// [`MANY_SEEDS`].
    ManySeeds,
    /// Ignored tests that no suite runs. Each `#[ignore]` gives the reason or the command.
    Apart,
}

/// A choice of tiers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Suite {
    /// The tests that `cargo xtask test` runs without options.
    Main,
    /// The tests of [`Suite::All`] that are not in [`Suite::Main`], for `ci --rest`.
    Rest,
    /// The tests of CI.
    All,
    Quick,
    Heavy,
    Long,
}

const SIMULATIONS: &[&str] = &["::sim "];
pub const FIRST_SEEDS: &[&str] = &["::sim seeds::the_same_seed_gives", "::sim seeds::faults_that_aim_at_the_managers"];
pub const MANY_SEEDS: &[&str] = &["::sim seeds::every_seed", "::sim seeds::nodes_that_leave"];

/// Cheap tests that together cross rswarm's main job. They may use only [`needs::Need::Lab`].
pub const MAIN_CLUSTERS: &[&str] = &[
    // init and join
    "::netns cluster::five_hosts_join",
    "::netns workers::a_node_that_joins_gets_its_global_task",
    // services and containers
    "::netns one_host::a_service_is_created_updated_and_removed",
    "::netns tasks::tasks_run_only_when_healthy",
    "::netns tasks::a_failing_update_pauses",
    "::netns run::a_container_is_run_as_docker_runs_it",
    // overlay and mesh
    "::netns network::services_on_one_network_find_each_other",
    "::netns network::dnsrr_resolves_to_all_tasks",
    "::netns network::every_node_answers_on_a_published_port",
    "::netns dual::a_dual_stack_network_has_names_and_vips",
    // failover
    "::netns managers::a_killed_leader_costs_no_write",
    "::netns workers::tasks_of_a_dead_worker_are_replaced",
    "::netns gossip::a_host_that_dies_is_out_of_rotation",
    // `stack deploy` and `up`
    "::netns secrets::a_secret_stays_in_the_memory_of_its_nodes",
    "::netns compose::compose_projects_run_unchanged",
];

/// Tests that keep the machine busy for a minute or more. Beside other tests, their nodes would miss heartbeats.
pub const HEAVY_CLUSTERS: &[&str] = &[
    "::netns_tools compare::",
    "::netns_tools prove::",
    "::netns_tools scale::",
    "::netns dashboard::",
    "::netns deploys::",
    "::netns sites::",
    "::netns doctor::a_healthy_cluster_of_ten",
];

/// The ignored tests with whole clusters that have commands of their own.
pub const APART: &[&str] = &["::netns docker_builds::", "::netns edge::"];

impl Tier {
    pub fn of(test: &Test) -> Tier {
        if test.is_ignored {
            return if test.is_in(LABS) && !test.is_in(APART) { Tier::Long } else { Tier::Apart };
        }
        let listed = [
            (FIRST_SEEDS, Tier::FirstSeeds),
            (MANY_SEEDS, Tier::ManySeeds),
            (SIMULATIONS, Tier::Simulations),
            (MAIN_CLUSTERS, Tier::MainClusters),
            (HEAVY_CLUSTERS, Tier::HeavyClusters),
            (LABS, Tier::Clusters),
        ];
        match listed.iter().find(|(parts, _)| test.is_in(parts)) {
            Some((_, tier)) => *tier,
            None if needs::rights(test) > Rights::User => Tier::WithRights,
            None if test.is_unit() && needs::of(test).is_empty() => Tier::Unit,
            None => Tier::WithoutRights,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Tier::Unit => "unit tests",
            Tier::FirstSeeds => "a few simulated clusters",
            Tier::MainClusters => "main tests with clusters",
            Tier::WithoutRights => "tests without rights",
            Tier::WithRights => "tests with rights",
            Tier::Clusters => "tests with clusters",
            Tier::Long => "long tests",
            Tier::HeavyClusters => "heavy tests",
            Tier::Simulations => "simulations",
            Tier::ManySeeds => "many simulated clusters",
            Tier::Apart => "ignored tests",
        }
    }
}

impl Suite {
    pub fn has(self, tier: Tier) -> bool {
        match self {
            Suite::Main => matches!(tier, Tier::Unit | Tier::FirstSeeds | Tier::MainClusters),
            Suite::Rest => Suite::All.has(tier) && !Suite::Main.has(tier),
            Suite::All => !matches!(tier, Tier::Long | Tier::Apart),
            Suite::Quick => {
                matches!(
                    tier,
                    Tier::Unit | Tier::FirstSeeds | Tier::WithoutRights | Tier::WithRights | Tier::Simulations
                )
            }
            Suite::Heavy => matches!(tier, Tier::HeavyClusters | Tier::ManySeeds),
            Suite::Long => tier == Tier::Long || Suite::Heavy.has(tier),
        }
    }

    /// Returns Cargo's options for the programs that have these tests.
    pub fn targets(self) -> &'static [&'static str] {
        match self {
            Suite::Main => &["--workspace", "--lib", "--bin=xtask", "--test=sim", "--test=netns"],
            Suite::Heavy | Suite::Long => &["--workspace", "--test=sim", "--test=netns*"],
            Suite::Rest | Suite::All | Suite::Quick => &["--workspace", "--tests"],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_gets_the_tier_of_its_first_list() {
        for (name, is_ignored, tier) in [
            ("rswarm-types id::tests::new", false, Tier::Unit),
            ("xtask::bin/xtask manifest::tests::new", false, Tier::Unit),
            ("rswarm-cluster-tests::bin/bench http::tests::new", false, Tier::WithoutRights),
            ("rswarm-store::store node::new", false, Tier::WithoutRights),
            ("rswarm-overlay net::around::tests::new", false, Tier::WithRights),
            ("rswarm-cluster-tests::sim seeds::new", false, Tier::Simulations),
            ("rswarm-lab::netns cluster::five_hosts_join", false, Tier::MainClusters),
            ("rswarm-lab::netns cluster::new", false, Tier::Clusters),
            ("rswarm-lab::netns sites::new", false, Tier::HeavyClusters),
            ("rswarm-lab::netns sites::new", true, Tier::Long),
            ("rswarm-lab::netns edge::new", true, Tier::Apart),
            ("rswarm-netd::process lab::new", true, Tier::Apart),
        ] {
            assert_eq!(Tier::of(&Test { name: name.to_owned(), is_ignored }), tier, "{name}");
            let runs_in_ci = [Suite::Main, Suite::Rest].iter().filter(|suite| suite.has(tier)).count();
            assert_eq!(runs_in_ci, usize::from(!is_ignored), "{name}");
        }
    }
}
