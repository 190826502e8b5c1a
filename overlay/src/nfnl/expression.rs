//! Builds the expressions of a rule, in the order in which the kernel executes them.
//!
//! A rule loads values into 32-bit registers, compares them or looks them up, and then acts. The constants are from
//! `linux/netfilter/nf_tables.h`.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use rswarm_types::spec::PortRange;

use crate::model::ruleset::Rule;
use crate::model::{Version, octets};
use crate::netlink::Writer;

/// Attributes that contain other attributes.
mod nested {
    pub const LIST_ELEMENT: u16 = 1;
    pub const EXPRESSION_NAME: u16 = 1;
    pub const EXPRESSION_DATA: u16 = 2;
    pub const DATA_VALUE: u16 = 1;
    pub const DATA_VERDICT: u16 = 2;
    pub const VERDICT_CODE: u16 = 1;
    pub const VERDICT_CHAIN: u16 = 2;
}

/// Register for verdicts.
const REGISTER_VERDICT: u32 = 0;
/// The first of sixteen 32-bit registers.
const REGISTER_FIRST: u32 = 8;

/// Returns the number of the nth 32-bit register.
const fn register(index: u32) -> u32 {
    REGISTER_FIRST + index
}

const VERDICT_DROP: u32 = 0;
const VERDICT_ACCEPT: u32 = 1;
const VERDICT_GOTO: u32 = -4i32 as u32;
const VERDICT_RETURN: u32 = -5i32 as u32;

const BASE_LINK: u32 = 0;
const BASE_NETWORK: u32 = 1;
const BASE_TRANSPORT: u32 = 2;

const META_PROTOCOL: u32 = 1;
const META_PRIORITY: u32 = 2;
pub(super) const META_MARK: u32 = 3;
pub(super) const META_IIFNAME: u32 = 6;
const META_OIFNAME: u32 = 7;
const META_IIFTYPE: u32 = 8;
const META_NFPROTO: u32 = 15;
const META_L4PROTO: u32 = 16;
const META_PKTTYPE: u32 = 19;

const PACKET_HOST: u8 = 0;
const PACKET_OTHERHOST: u8 = 3;

const CT_STATE: u32 = 0;
const CT_DIRECTION: u32 = 1;
const CT_STATUS: u32 = 2;
const CT_MARK: u32 = 3;
const CT_PROTO_DST: u32 = 12;
pub(super) const CT_ZONE: u32 = 17;
const CT_DST_IP: u32 = 20;
const CT_DST_IP6: u32 = 22;
pub(super) const CT_ORIGINAL: u8 = 0;
const CT_REPLY: u8 = 1;

const CMP_EQUAL: u32 = 0;
const CMP_UNEQUAL: u32 = 1;
const CMP_AT_MOST: u32 = 3;
const CMP_AT_LEAST: u32 = 5;

const STATE_INVALID: u32 = 1;
const STATE_UNTRACKED: u32 = 64;
const STATE_ESTABLISHED: u32 = 2;
const STATE_RELATED: u32 = 4;
const STATUS_DNAT: u32 = 0x20;

const FIB_BY_SOURCE: u32 = 1;
const FIB_BY_DESTINATION: u32 = 2;
const FIB_ADDRESS_TYPE: u32 = 3;
const RTN_LOCAL: u32 = 2;

const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;
const ARPHRD_ETHER: u16 = 1;
const RT_TCPMSS: u32 = 3;
const CHECKSUM_INTERNET: u32 = 1;
const REJECT_BY_RESET: u32 = 1;
const REJECT_BY_ICMPX: u32 = 2;
const ICMPX_PORT_UNREACHABLE: u8 = 1;
const HASH_JENKINS: u32 = 0;
/// An arbitrary number, which is the same on all nodes, so that all nodes send a client to the same task.
const HASH_SEED: u32 = 0x5eed;
/// Register for a value that is not part of a key.
const SPARE: u32 = 8;

/// Selection of the backend for a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Draw {
    /// A random backend.
    Random,
    /// The same backend for all connections of a client.
    ByClient,
}

/// Key for the lookup of a published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Front {
    /// Protocol and port, for all addresses of the host.
    Port,
    /// Address, protocol and port.
    AddressAndPort,
}

fn protocol_number(version: Version) -> u8 {
    match version {
        Version::V4 => NFPROTO_IPV4,
        Version::V6 => NFPROTO_IPV6,
    }
}

/// Returns the number of 32-bit registers for an address.
fn words(version: Version) -> u32 {
    version.octets() / 4
}

/// Builder for a rule.
#[derive(Clone, Debug, Default)]
pub struct Expressions(Writer);

impl Expressions {
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the complete rule.
    pub fn rule(self) -> Rule {
        Rule::new(self.0.0)
    }

    fn add(mut self, name: &str, attributes: impl FnOnce(&mut Writer)) -> Self {
        self.0.nest(nested::LIST_ELEMENT, |element| {
            element.text(nested::EXPRESSION_NAME, name);
            element.nest(nested::EXPRESSION_DATA, attributes);
        });
        self
    }

    fn payload(self, base: u32, offset: u32, length: u32, to: u32) -> Self {
        self.add("payload", |a| {
            a.be32(1, register(to)).be32(2, base).be32(3, offset).be32(4, length);
        })
    }

    fn meta(self, key: u32, to: u32) -> Self {
        self.add("meta", |a| {
            a.be32(1, register(to)).be32(2, key);
        })
    }

    fn compare(self, operator: u32, value: &[u8]) -> Self {
        self.add("cmp", |a| {
            a.be32(1, register(0)).be32(2, operator).nest(3, |d| {
                d.bytes(nested::DATA_VALUE, value);
            });
        })
    }

    fn equals(self, value: &[u8]) -> Self {
        self.compare(CMP_EQUAL, value)
    }

    fn differs(self, value: &[u8]) -> Self {
        self.compare(CMP_UNEQUAL, value)
    }

    /// Applies a bit mask to register 0.
    fn mask(self, mask: &[u8]) -> Self {
        let length = u32::try_from(mask.len()).unwrap_or(0);
        self.add("bitwise", |a| {
            a.be32(1, register(0)).be32(2, register(0)).be32(3, length);
            a.nest(4, |d| {
                d.bytes(nested::DATA_VALUE, mask);
            });
            a.nest(5, |d| {
                d.bytes(nested::DATA_VALUE, &vec![0; mask.len()]);
            });
        })
    }

    fn ct(self, key: u32, direction: Option<u8>) -> Self {
        self.add("ct", |a| {
            a.be32(1, register(0)).be32(2, key);
            if let Some(direction) = direction {
                a.bytes(3, &[direction]);
            }
        })
    }

    /// Looks up the key that starts in register 0, and stores the value in register `to`.
    fn look_up(self, set: &str, to: Option<u32>) -> Self {
        self.add("lookup", |a| {
            a.text(1, set).be32(2, register(0));
            if let Some(to) = to {
                a.be32(3, to);
            }
        })
    }

    /// Matches if the key that starts in register 0 is not in the set.
    fn look_up_missing(self, set: &str) -> Self {
        self.add("lookup", |a| {
            a.text(1, set).be32(2, register(0)).be32(5, 1);
        })
    }

    fn verdict(self, code: u32, chain: Option<&str>) -> Self {
        self.add("immediate", |a| {
            a.be32(1, REGISTER_VERDICT).nest(2, |d| {
                d.nest(nested::DATA_VERDICT, |v| {
                    v.be32(nested::VERDICT_CODE, code);
                    if let Some(chain) = chain {
                        v.text(nested::VERDICT_CHAIN, chain);
                    }
                });
            });
        })
    }

    fn interface(self, key: u32, name: &str, is_equal: bool) -> Self {
        let mut padded = [0; 16];
        padded[..name.len()].copy_from_slice(name.as_bytes());
        let operator = if is_equal { CMP_EQUAL } else { CMP_UNEQUAL };
        self.meta(key, 0).compare(operator, &padded)
    }

    // Functions that add a condition to the rule.

    pub fn input_is(self, name: &str) -> Self {
        self.interface(META_IIFNAME, name, true)
    }

    pub fn input_is_not(self, name: &str) -> Self {
        self.interface(META_IIFNAME, name, false)
    }

    pub fn output_is(self, name: &str) -> Self {
        self.interface(META_OIFNAME, name, true)
    }

    /// Matches input interfaces by the beginning of their name.
    pub fn input_begins(self, prefix: &str) -> Self {
        self.meta(META_IIFNAME, 0).equals(prefix.as_bytes())
    }

    /// Matches output interfaces by the beginning of their name.
    pub fn output_begins(self, prefix: &str) -> Self {
        self.meta(META_OIFNAME, 0).equals(prefix.as_bytes())
    }

    pub fn output_begins_not(self, prefix: &str) -> Self {
        self.meta(META_OIFNAME, 0).differs(prefix.as_bytes())
    }

    pub fn is_version(self, version: Version) -> Self {
        self.meta(META_NFPROTO, 0).equals(&[protocol_number(version)])
    }

    /// Without this condition, `nft` prints a MAC address as raw bits, and cannot read the rule back.
    fn came_over_ethernet(self) -> Self {
        self.meta(META_IIFTYPE, 0).equals(&ARPHRD_ETHER.to_ne_bytes())
    }

    /// Matches the protocol of an Ethernet frame, for bridges.
    pub fn holds(self, protocol: u16) -> Self {
        self.meta(META_PROTOCOL, 0).equals(&protocol.to_be_bytes())
    }

    pub fn protocol_is(self, protocol: u8) -> Self {
        self.meta(META_L4PROTO, 0).equals(&[protocol])
    }

    pub fn port_is(self, port: u16) -> Self {
        self.payload(BASE_TRANSPORT, 2, 2, 0).equals(&port.to_be_bytes())
    }

    pub fn protocol_is_not(self, protocol: u8) -> Self {
        self.meta(META_L4PROTO, 0).differs(&[protocol])
    }

    pub fn port_in(self, range: PortRange) -> Self {
        self.payload(BASE_TRANSPORT, 2, 2, 0).within(range)
    }

    /// Matches the destination port before any translation.
    pub fn called_port_in(self, range: PortRange) -> Self {
        self.ct(CT_PROTO_DST, Some(CT_ORIGINAL)).within(range)
    }

    fn within(self, PortRange { first, last }: PortRange) -> Self {
        self.compare(CMP_AT_LEAST, &first.to_be_bytes()).compare(CMP_AT_MOST, &last.to_be_bytes())
    }

    /// Matches the destination address before any translation.
    pub fn called_in(self, network: IpNet) -> Self {
        let version = Version::of(network.addr());
        self.is_version(version).called(version).mask(&octets(network.netmask())).equals(&octets(network.network()))
    }

    pub fn called_in_set(self, version: Version, set: &str) -> Self {
        self.is_version(version).called(version).look_up(set, None)
    }

    fn source(self, version: Version, to: u32) -> Self {
        let offset = if version == Version::V4 { 12 } else { 8 };
        self.payload(BASE_NETWORK, offset, version.octets(), to)
    }

    fn destination(self, version: Version, to: u32) -> Self {
        let offset = if version == Version::V4 { 16 } else { 24 };
        self.payload(BASE_NETWORK, offset, version.octets(), to)
    }

    fn protocol_and_port(self, to: u32) -> Self {
        self.meta(META_L4PROTO, to).payload(BASE_TRANSPORT, 2, 2, to + 1)
    }

    pub fn destination_is(self, address: IpAddr) -> Self {
        let version = Version::of(address);
        self.is_version(version).destination(version, 0).equals(&octets(address))
    }

    pub fn destination_in(self, network: IpNet) -> Self {
        self.is_version(Version::of(network.addr())).goes_to(network)
    }

    /// Matches destinations in the subnet. The packet must have the same IP version.
    pub fn goes_to(self, network: IpNet) -> Self {
        let masked = self.destination(Version::of(network.addr()), 0).mask(&octets(network.netmask()));
        masked.equals(&octets(network.network()))
    }

    /// Matches other destinations. The packet must have the same IP version.
    pub fn destination_differs(self, address: IpAddr) -> Self {
        self.destination(Version::of(address), 0).differs(&octets(address))
    }

    /// Matches if the protocol and the destination port are in the set.
    pub fn port_in_set(self, set: &str) -> Self {
        self.protocol_and_port(0).look_up(set, None)
    }

    pub fn source_in(self, network: IpNet) -> Self {
        let version = Version::of(network.addr());
        let masked = self.is_version(version).source(version, 0).mask(&octets(network.netmask()));
        masked.equals(&octets(network.network()))
    }

    /// Matches if the source address, cut to the mask, is in the set.
    pub fn source_subnet_in_set(self, mask: IpAddr, set: &str) -> Self {
        let version = Version::of(mask);
        self.is_version(version).source(version, 0).mask(&octets(mask)).look_up(set, None)
    }

    /// Matches if the name of the input interface is in the set.
    pub fn input_in_set(self, set: &str) -> Self {
        self.meta(META_IIFNAME, 0).look_up(set, None)
    }

    /// Matches if the name of the output interface is in the set.
    pub fn output_in_set(self, set: &str) -> Self {
        self.meta(META_OIFNAME, 0).look_up(set, None)
    }

    pub fn to_address_in_set(self, version: Version, set: &str) -> Self {
        self.is_version(version).destination(version, 0).look_up(set, None)
    }

    pub fn to_address_not_in_set(self, version: Version, set: &str) -> Self {
        self.is_version(version).destination(version, 0).look_up_missing(set)
    }

    pub fn source_in_set(self, version: Version, set: &str) -> Self {
        self.is_version(version).source(version, 0).look_up(set, None)
    }

    /// Matches if the set contains neither the source nor the destination address, for bridges.
    pub fn neither_end_in_set(self, version: Version, set: &str) -> Self {
        self.source(version, 0).look_up_missing(set).destination(version, 0).look_up_missing(set)
    }

    /// Matches if the combination of source MAC and IP address is not in the set.
    pub fn sender_not_in_set(self, version: Version, set: &str) -> Self {
        self.is_version(version)
            .came_over_ethernet()
            .payload(BASE_LINK, 6, 6, 0)
            .source(version, 2)
            .look_up_missing(set)
    }

    /// Matches if the combination of input interface, source MAC and IP address is in the set, for bridges.
    pub fn port_sender_in_set(self, version: Version, set: &str) -> Self {
        self.meta(META_IIFNAME, 0).payload(BASE_LINK, 6, 6, 4).source(version, 6).look_up(set, None)
    }

    /// Matches if the combination of input interface and the sender's MAC and IP address in an ARP message is in the
    /// set, for bridges.
    pub fn port_arp_sender_in_set(self, set: &str) -> Self {
        self.meta(META_IIFNAME, 0).payload(BASE_NETWORK, 8, 6, 4).payload(BASE_NETWORK, 14, 4, 6).look_up(set, None)
    }

    /// Matches unicast frames that a bridge would pass on, if their packet could also pass a router. Protocols for
    /// neighbours set the hop limit to 1, or require 255 (RFC 5082).
    pub fn can_be_routed(self, version: Version) -> Self {
        let hop_limit = if version == Version::V4 { 8 } else { 7 };
        let unicast = self.meta(META_PKTTYPE, 0).equals(&[PACKET_OTHERHOST]);
        unicast.payload(BASE_NETWORK, hop_limit, 1, 0).differs(&[1]).differs(&[255])
    }

    /// Matches if the source address is a key of the map. The packet must have this IP version.
    pub fn source_in_map(self, version: Version, map: &str) -> Self {
        self.source(version, 0).look_up(map, Some(register(0)))
    }

    /// Matches if the destination address is a key of the map. The packet must have this IP version.
    pub fn destination_in_map(self, version: Version, map: &str) -> Self {
        self.destination(version, 0).look_up(map, Some(register(0)))
    }

    /// Matches if the combination of source and destination address is in the set.
    pub fn both_ends_in_set(self, version: Version, set: &str) -> Self {
        self.is_version(version).source(version, 0).destination(version, words(version)).look_up(set, None)
    }

    /// Matches if the VNI of a VXLAN frame is in the set (RFC 7348 §5: the upper 24 bits of a word).
    pub fn vni_in_set(self, set: &str) -> Self {
        self.vni().look_up(set, None)
    }

    /// Matches if the VNI of a VXLAN frame is not in the set. Frames without a VNI match neither function.
    pub fn vni_not_in_set(self, set: &str) -> Self {
        self.vni().look_up_missing(set)
    }

    fn vni(self) -> Self {
        const VNI_WORD: u32 = 8 + 4;
        self.payload(BASE_TRANSPORT, VNI_WORD, 4, 0).mask(&[0xff, 0xff, 0xff, 0])
    }

    /// Matches if the destination address, protocol and port are in the set.
    pub fn destination_in_set(self, version: Version, set: &str) -> Self {
        let address = self.is_version(version).destination(version, 0);
        address.protocol_and_port(words(version)).look_up(set, None)
    }

    /// Matches if the destination is not an address of this host.
    pub fn destination_is_foreign(self) -> Self {
        self.fib(FIB_BY_DESTINATION).differs(&RTN_LOCAL.to_ne_bytes())
    }

    /// Matches if the destination is an address of this host.
    pub fn destination_is_own(self) -> Self {
        self.fib(FIB_BY_DESTINATION).equals(&RTN_LOCAL.to_ne_bytes())
    }

    /// Matches if the source is not an address of this host.
    pub fn source_is_foreign(self) -> Self {
        self.fib(FIB_BY_SOURCE).differs(&RTN_LOCAL.to_ne_bytes())
    }

    fn fib(self, by: u32) -> Self {
        self.add("fib", |a| {
            a.be32(1, register(0)).be32(2, FIB_ADDRESS_TYPE).be32(3, by);
        })
    }

    pub fn is_established(self) -> Self {
        let wanted = STATE_ESTABLISHED | STATE_RELATED;
        self.ct(CT_STATE, None).mask(&wanted.to_ne_bytes()).differs(&[0; 4])
    }

    /// Matches ICMP errors about a connection, and neighbour discovery, which the kernel does not track.
    pub fn is_related_or_untracked(self) -> Self {
        self.ct(CT_STATE, None).mask(&(STATE_RELATED | STATE_UNTRACKED).to_ne_bytes()).differs(&[0; 4])
    }

    pub fn is_invalid(self) -> Self {
        self.ct(CT_STATE, None).mask(&STATE_INVALID.to_ne_bytes()).differs(&[0; 4])
    }

    pub fn connection_mark_is(self, mark: u32) -> Self {
        self.ct(CT_MARK, None).equals(&mark.to_ne_bytes())
    }

    /// Matches connections whose destination was translated.
    pub fn is_dnat(self) -> Self {
        self.ct(CT_STATUS, None).mask(&STATUS_DNAT.to_ne_bytes()).differs(&[0; 4])
    }

    pub fn is_reply(self) -> Self {
        self.ct(CT_DIRECTION, None).equals(&[CT_REPLY])
    }

    pub fn is_original(self) -> Self {
        self.ct(CT_DIRECTION, None).equals(&[CT_ORIGINAL])
    }

    /// Matches connections with a conntrack zone in the original direction.
    pub fn has_zone(self) -> Self {
        self.ct(CT_ZONE, Some(CT_ORIGINAL)).differs(&[0; 2])
    }

    pub fn mark_masked_is(self, mask: u32, value: u32) -> Self {
        self.meta(META_MARK, 0).mask(&mask.to_ne_bytes()).equals(&value.to_ne_bytes())
    }

    pub fn is_tcp_syn(self) -> Self {
        self.protocol_is(6).payload(BASE_TRANSPORT, 13, 1, 0).mask(&[2]).differs(&[0])
    }

    // Functions that add an action to the rule.

    pub fn accept(self) -> Self {
        self.verdict(VERDICT_ACCEPT, None)
    }

    pub fn drop(self) -> Self {
        self.verdict(VERDICT_DROP, None)
    }

    pub fn go_to(self, chain: &str) -> Self {
        self.verdict(VERDICT_GOTO, Some(chain))
    }

    /// Calls a chain. Packets that it neither accepts nor drops continue with the next rule.
    pub fn jump_to(self, chain: &str) -> Self {
        self.verdict(super::foreign_rule::VERDICT_JUMP, Some(chain))
    }

    /// Continues after the last jump.
    pub fn go_back(self) -> Self {
        self.verdict(VERDICT_RETURN, None)
    }

    pub fn set_connection_mark(self, mark: u32) -> Self {
        self.load(&mark.to_ne_bytes(), 0).add("ct", |a| {
            a.be32(2, CT_MARK).be32(4, register(0));
        })
    }

    /// Jumps to the chain map(source address).
    pub fn go_by_source(self, version: Version, map: &str) -> Self {
        self.is_version(version).source(version, 0).look_up(map, Some(REGISTER_VERDICT))
    }

    /// Sends a TCP reset to the sender.
    pub fn reset(self) -> Self {
        self.add("reject", |a| {
            a.be32(1, REJECT_BY_RESET);
        })
    }

    /// Sends an ICMP "port unreachable" message to the sender.
    pub fn reject(self) -> Self {
        self.add("reject", |a| {
            a.be32(1, REJECT_BY_ICMPX).bytes(2, &[ICMPX_PORT_UNREACHABLE]);
        })
    }

    pub fn count(self) -> Self {
        self.add("counter", |a| {
            a.bytes(1, &[0; 8]).bytes(2, &[0; 8]);
        })
    }

    /// Adds the destination address to the set. If the set is full, the rule ends here.
    pub fn note_destination(self, version: Version, set: &str) -> Self {
        self.destination(version, 0).put_into(set)
    }

    /// Adds a constant to the set. If the set is full, the rule ends here.
    pub fn note(self, value: &[u8], set: &str) -> Self {
        self.load(value, 0).put_into(set)
    }

    fn put_into(self, set: &str) -> Self {
        const ADD: u32 = 0;
        self.add("dynset", |a| {
            a.text(1, set).be32(3, ADD).be32(4, register(0));
        })
    }

    pub fn no_track(self) -> Self {
        self.add("notrack", |_| {})
    }

    pub fn masquerade(self) -> Self {
        self.add("masq", |_| {})
    }

    /// Reduces the segment size in a SYN packet to the MTU of the route.
    pub fn clamp_segment_size(self) -> Self {
        self.add("rt", |a| {
            a.be32(1, register(0)).be32(2, RT_TCPMSS);
        })
        .add("byteorder", |a| {
            a.be32(1, register(0)).be32(2, register(0)).be32(3, 1).be32(4, 2).be32(5, 2);
        })
        .store_segment_size()
    }

    /// Reduces the segment size in a SYN packet to this number of bytes.
    #[must_use]
    pub fn limit_segment_size(self, bytes: u16) -> Self {
        self.load(&bytes.to_be_bytes(), 0).store_segment_size()
    }

    /// The kernel only ever lowers the size.
    fn store_segment_size(self) -> Self {
        self.add("exthdr", |a| {
            a.be32(7, register(0)).bytes(2, &[2]).be32(3, 2).be32(4, 2).be32(6, 1);
        })
    }

    fn set_mark_from(self, register_index: u32) -> Self {
        self.add("meta", |a| {
            a.be32(2, META_MARK).be32(3, register(register_index));
        })
    }

    pub fn set_mark(self, mark: u32) -> Self {
        self.load(&mark.to_ne_bytes(), 0).set_mark_from(0)
    }

    /// Sends a copy of the current IPv4 packet to its destination.
    pub fn send_copy(self) -> Self {
        self.destination(Version::V4, 0).add("dup", |a| {
            a.be32(1, register(0));
        })
    }

    /// Sets the source address of an IPv4 packet without a transport checksum.
    pub fn set_source(self, source: Ipv4Addr) -> Self {
        self.load(&source.octets(), 0).add("payload", |a| {
            a.be32(5, register(0)).be32(2, BASE_NETWORK).be32(3, 12).be32(4, 4);
            a.be32(6, CHECKSUM_INTERNET).be32(7, 10).be32(8, 0);
        })
    }

    /// Sets the mark to map(zone of the original direction).
    pub fn set_mark_by_zone(self, map: &str) -> Self {
        self.ct(CT_ZONE, Some(CT_ORIGINAL)).look_up(map, Some(register(0))).set_mark_from(0)
    }

    /// Sets the mark to map(original destination address of the connection).
    pub fn set_mark_by_called(self, version: Version, map: &str) -> Self {
        self.is_version(version).called(version).look_up(map, Some(register(0))).set_mark_from(0)
    }

    fn called(self, version: Version) -> Self {
        self.ct(if version == Version::V4 { CT_DST_IP } else { CT_DST_IP6 }, Some(CT_ORIGINAL))
    }

    /// Sets the zone of the original direction to map(source MAC).
    pub fn set_zone_by_source_mac(self, map: &str) -> Self {
        self.came_over_ethernet().payload(BASE_LINK, 6, 6, 0).look_up(map, Some(register(0))).add("ct", |a| {
            a.be32(2, CT_ZONE).bytes(3, &[CT_ORIGINAL]).be32(4, register(0));
        })
    }

    /// Sets the destination MAC to map(mark).
    pub fn set_destination_mac_by_mark(self, map: &str) -> Self {
        self.meta(META_MARK, 0).look_up(map, Some(register(0))).set_mac_at(0)
    }

    /// Sets the source MAC to map(source address). The packet must have this IP version.
    pub fn set_source_mac_by_address(self, version: Version, map: &str) -> Self {
        self.source_in_map(version, map).set_mac_at(6)
    }

    /// Passes a frame to the bridge itself, which has this MAC address.
    pub fn pass_to_bridge(self, mac: &[u8; 6]) -> Self {
        self.load(mac, 0).set_mac_at(0).load(&[PACKET_HOST], 0).add("meta", |a| {
            a.be32(2, META_PKTTYPE).be32(3, register(0));
        })
    }

    fn set_mac_at(self, offset: u32) -> Self {
        self.add("payload", |a| {
            a.be32(5, register(0)).be32(2, BASE_LINK).be32(3, offset).be32(4, 6);
            a.be32(6, 0).be32(7, 0).be32(8, 0);
        })
    }

    /// Sets the source to the original destination address of the connection.
    pub fn snat_to_called(self, version: Version) -> Self {
        self.called(version).add("nat", |a| {
            a.be32(1, 0).be32(2, u32::from(protocol_number(version))).be32(3, register(0));
        })
    }

    /// Jumps to the chain map(destination address).
    pub fn go_by_destination(self, version: Version, map: &str) -> Self {
        self.is_version(version).destination(version, 0).look_up(map, Some(REGISTER_VERDICT))
    }

    /// Jumps to the chain map(key of the published port).
    pub fn go_by_port(self, version: Version, front: Front, map: &str) -> Self {
        self.is_version(version).front(version, front).0.look_up(map, Some(REGISTER_VERDICT))
    }

    /// Loads the key of a published port, and returns the number of registers that it uses.
    fn front(self, version: Version, front: Front) -> (Self, u32) {
        match front {
            Front::Port => (self.protocol_and_port(0), 2),
            Front::AddressAndPort => {
                (self.destination(version, 0).protocol_and_port(words(version)), words(version) + 2)
            }
        }
    }

    fn draw(self, version: Version, draw: Draw, slots: u32, to: u32) -> Self {
        match draw {
            Draw::Random => self.add("numgen", |a| {
                a.be32(1, register(to)).be32(2, slots).be32(3, 1).be32(4, 0);
            }),
            Draw::ByClient => self.source(version, SPARE).add("hash", |a| {
                a.be32(1, register(SPARE)).be32(2, register(to)).be32(3, version.octets()).be32(4, slots);
                a.be32(5, HASH_SEED).be32(6, 0).be32(7, HASH_JENKINS);
            }),
        }
    }

    /// Sets the destination to map(destination address).
    pub fn dnat_by_destination(self, version: Version, map: &str) -> Self {
        let loaded = self.is_version(version).destination(version, 0);
        loaded.look_up(map, Some(register(0))).dnat(version, false)
    }

    /// Sets the destination to map(destination address, selected position).
    pub fn dnat_by_slot(self, version: Version, draw: Draw, slots: u32, map: &str) -> Self {
        let loaded = self.destination(version, 0).draw(version, draw, slots, words(version));
        loaded.look_up(map, Some(register(0))).dnat(version, false)
    }

    /// Sets the destination and port to map(key of the published port, selected position).
    ///
    /// The position passes through the packet's priority, because `nft` 1.0.2 cannot load a key that contains a drawn
    /// number, and would reject the host's whole saved firewall. Only a connection's first packet comes here.
    pub fn dnat_by_port_slot(self, version: Version, front: Front, draw: Draw, slots: u32, map: &str) -> Self {
        let drawn = self.is_version(version).draw(version, draw, slots, 0).add("meta", |a| {
            a.be32(2, META_PRIORITY).be32(3, register(0));
        });
        let (loaded, at) = drawn.front(version, front);
        loaded.meta(META_PRIORITY, at).look_up(map, Some(register(0))).dnat(version, true)
    }

    fn load(self, value: &[u8], to: u32) -> Self {
        self.add("immediate", |a| {
            a.be32(1, register(to)).nest(2, |d| {
                d.bytes(nested::DATA_VALUE, value);
            });
        })
    }

    /// Sets the destination to this address and port.
    pub fn dnat_to(self, address: IpAddr, port: u16) -> Self {
        let version = Version::of(address);
        self.load(&octets(address), 0).load(&port.to_be_bytes(), words(version)).dnat(version, true)
    }

    /// Sets the destination to this address, and keeps the port.
    pub fn dnat_to_address(self, address: IpAddr) -> Self {
        self.load(&octets(address), 0).dnat(Version::of(address), false)
    }

    /// Translates the destination to the address in the first registers, and the port in the following one.
    fn dnat(self, version: Version, has_port: bool) -> Self {
        self.add("nat", |a| {
            a.be32(1, 1).be32(2, u32::from(protocol_number(version))).be32(3, register(0));
            if has_port {
                a.be32(5, register(words(version)));
            }
        })
    }
}
