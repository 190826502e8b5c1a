//! The limits of gossip, with their units and reasons.

use std::time::Duration;

/// Maximum number of members: the highest node number.
pub const MEMBERS_MAX: usize = u16::MAX as usize;

/// Maximum size of an encrypted datagram, in bytes. Fits into the minimum MTU of IPv6, which is 1,280 bytes including
/// the IPv6 and UDP headers. Paths that carry VXLAN therefore never fragment it.
pub const DATAGRAM_BYTES_MAX: usize = 1_280 - 40 - 8;
/// Maximum size of an encrypted exchange, in bytes. Enough for 65,535 members and [`WITHDRAWALS_MAX`] withdrawals.
pub const EXCHANGE_BYTES_MAX: usize = 4 * 1024 * 1024;
const _: () = assert!(MEMBERS_MAX * 24 + WITHDRAWALS_MAX * 64 < EXCHANGE_BYTES_MAX);

/// Time in which a probed member must answer, directly or through others, before it is suspected.
pub const PROBE_PERIOD: Duration = Duration::from_millis(500);
/// Time after which an unanswered ping is repeated: 10 to 100 round trips in a data centre.
pub const PING_PERIOD: Duration = Duration::from_millis(100);
/// Number of unanswered pings after which other members are asked to ping the target too. These members report a
/// failure after the same number of unanswered pings.
pub const PINGS_ALONE: u32 = 2;
/// Number of unanswered pings after which a probe has failed. If a node loses 80 % of its packets in one direction, one
/// in 40 probes fails, because other members help.
pub const PINGS: u32 = 5;
const _: () = assert!(PINGS as u128 * PING_PERIOD.as_millis() == PROBE_PERIOD.as_millis());
const _: () = assert!(2 * PINGS_ALONE < PINGS);
/// Period after a refuted suspicion in which the member gets twice the time to answer. A slow or partly disconnected
/// node often does not recover immediately. Without the additional time, it would be suspected again and again, and
/// each suspicion spreads to the whole cluster.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// Number of members that each node probes per period, evenly spread over the period. On average, each member is
/// therefore also probed by this number of nodes per period, whatever the size of the cluster.
pub const PROBES_PER_PERIOD: usize = 4;
/// Number of members that are asked to ping a target too.
pub const HELPERS: usize = 4;
/// Maximum number of concurrent probes on behalf of other members. Further requests are ignored.
pub const RELAYS_MAX: usize = 256;

/// Worst score of the local health. Timeouts are multiplied by the score + 1 (Lifeguard's limit).
pub const HEALTH_WORST: u32 = 8;
/// If a timer expires this much too late, this process was probably paused.
pub const STALL: Duration = Duration::from_millis(100);

/// Number of independent witnesses with which a suspicion has its shortest timeout (Lifeguard's K, plus the first
/// witness).
pub const WITNESSES: usize = 3;
/// Minimum timeout of a suspicion, however many nodes confirm it. A member that is paused for 400 ms can still refute
/// the suspicion.
pub const SUSPICION_MIN: Duration = Duration::from_millis(800);
/// The minimum timeout of a suspicion in large clusters is this time multiplied by log10(members), because updates take
/// longer to spread there. It exceeds [`SUSPICION_MIN`] above a few hundred members.
pub const SUSPICION_PER_DECADE: Duration = Duration::from_millis(300);
/// Factor by which a suspicion with a single witness lasts longer than the minimum time (Lifeguard's beta).
pub const SUSPICION_STRETCH: u32 = 6;

/// Delay before a new update is sent, so that several updates can share a datagram.
pub const GOSSIP_DELAY: Duration = Duration::from_millis(10);
/// Interval at which updates are repeated, until they were sent often enough.
pub const GOSSIP_PERIOD: Duration = Duration::from_millis(100);
/// Minimum pause between two rounds of sending updates.
pub const GOSSIP_GAP: Duration = Duration::from_millis(50);
const _: () = assert!(GOSSIP_DELAY.as_millis() < GOSSIP_GAP.as_millis());
const _: () = assert!(GOSSIP_GAP.as_millis() < GOSSIP_PERIOD.as_millis());
/// Number of members that receive updates in one round.
pub const GOSSIP_FANOUT: usize = 3;
/// Maximum number of datagrams per member and round, if there are many updates.
pub const GOSSIP_PACKETS: usize = 2;
/// Each update is sent `RETRANSMIT * log10(members + 1)` times, as in memberlist.
pub const RETRANSMIT: u32 = 4;
/// Minimum number of times that an update is sent. In small clusters, a random choice could otherwise leave out a
/// member.
pub const RETRANSMIT_MIN: u32 = 12;
/// Maximum number of waiting updates. If there are more, those that were sent most often are dropped.
pub const QUEUE_MAX: usize = 16_384;

/// Interval between exchanges of the whole state with a random member.
pub const EXCHANGE_PERIOD: Duration = Duration::from_secs(30);
/// Minimum pause between exchanges when dead members come back. After a network partition, many come back at once.
pub const EXCHANGE_GAP: Duration = Duration::from_secs(2);
/// Number of members that are tried for an exchange in each period.
pub const EXCHANGE_ATTEMPTS: u32 = 3;

/// Interval at which a node may ping dead members.
pub const KNOCK_PERIOD: Duration = Duration::from_secs(1);
/// Average number of pings that each dead member gets from the whole cluster per interval.
pub const KNOCKS_PER_DEAD: u64 = 3;

/// Time in which new members are not probed, and in which a new node does not probe others. The managers announce new
/// nodes to all others in this time.
pub const JOIN_GRACE: Duration = Duration::from_secs(2);

/// Maximum number of known withdrawals: twice the number of containers on a full host.
pub const WITHDRAWALS_MAX: usize = 8_192;
/// Maximum age of a withdrawal whose endpoint is not in this node's table. Nodes that have the endpoint keep the
/// withdrawal.
pub const WITHDRAWAL_AGE_MAX: Duration = Duration::from_secs(600);

/// Number of probes in a row without a direct answer after which a node avoids the tasks of a member.
pub const MISSES_MAX: u32 = 4;
