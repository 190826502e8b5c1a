// Programs that encapsulate and decapsulate the VXLAN frames of TCP and UDP; see docs/internals/design/fast-path.md.
//
//   container ══ port [port] ──▶ rswx… [leave] ──▶ uplink
//   uplink [arrive] ──▶ rswfast [deliver] ──▶ container
//
// A frame that the programs cannot handle continues unchanged through the bridge and the VXLAN device.

#include "kernel.h"

// Keys and values have the same layout in overlay/src/fast/frames/mod.rs.

struct station {
    u32 vni;
    u8 mac[6];
    u16 zero;
};

struct local {
    // The container's port, in the network's namespace. 0 for the bridge itself and for the routing mesh.
    u32 port;
    // The two ends of the network's pair: in its namespace, and on the host. 0 if the network is encrypted.
    u32 to_host, from_host;
    // Whether the receiver may forward the frame to other machines.
    u32 may_forward;
    u32 ipv4, ipv6[4];
};

struct peer {
    u32 uplink, next_hop, own_address;
    u16 mtu, udp_port;
};

struct port_key {
    u32 vni, port;
};

MAP(locals);       // struct station → struct local
MAP(remotes);      // struct station → address of its node
MAP(peers);        // address of a node → struct peer
MAP(untranslated); // struct port_key → nothing; containers that need nftables for virtual addresses
MAP(counters);     // enum counter → u64

// In the order of `COUNTERS` in overlay/src/fast/frames/mod.rs.
enum counter {
    SENT, RECEIVED, LOCAL,
    OTHER_PROTOCOL, UNKNOWN_SENDER, UNKNOWN_RECEIVER, NO_ROUTE, TOO_LARGE, CONGESTION, OLD_KERNEL, REFUSED,
};

// Verdicts. PASS also lets the filters of other programs run.
enum { PASS = -1, DROP = 2 };

// Flags of `bpf_skb_adjust_room`.
#define AFTER_ETHERNET 1
// Changing the size of segments has crashed kernels, so the size is always kept.
#define KEEP_SEGMENTS_AND_CHECKSUM (1 << 0 | 1 << 5)
#define ENCAPSULATE (KEEP_SEGMENTS_AND_CHECKSUM | 1 << 1 | 1 << 4 | 1 << 6 | 14ULL << 56)
#define DECAPSULATE_IPV6 (1 << 8)
#define DECAPSULATE_UDP (1 << 10)

// Features of the kernel, in the number `features`.
enum { HAS_DECAPSULATE_IPV6 = 1, HAS_DECAPSULATE_UDP = 2, HAS_ENCAPSULATE = 4, COUNTS_PEER_REDIRECTS = 8 };

enum { IPV4 = 0x0008, IPV6 = 0xdd86, VXLAN_FLAGS = 0x08, FRAGMENT = 0xff3f }; // in network byte order
enum { PACKET_HOST = 0, INGRESS = 1, AF_INET = 2, CHECKSUM_LEVEL_DOWN = 2, ECN_MASK = 3, ECT_0 = 2, ECN_CE = 3 };
enum { AF_PACKET = 17, SOCK_RAW = 3 };

struct ethernet {
    u8 to[6], from[6];
    u16 type;
};

struct ipv4 {
    u8 version, service;
    u16 bytes, id, fragment;
    u8 ttl, protocol;
    u16 checksum;
    u32 from, to;
};

struct ipv6 {
    u32 version;
    u16 bytes;
    u8 protocol, hops;
    u32 from[4], to[4];
};

// The headers between the outer and the inner Ethernet header.
struct tunnel {
    struct ipv4 ip;
    u16 from_port, to_port, bytes, checksum;
    u32 flags, vni;
};

#define OVERHEAD 50
_Static_assert(sizeof(struct tunnel) + sizeof(struct ethernet) == OVERHEAD, "VXLAN over IPv4");

// The values of an inner packet that its outer headers need.
struct flow {
    u32 hash, ecn, id;
    // Length of the IP packet, or of its longest segment.
    u32 bytes;
};

#define START(frame) ((void *)(long)(frame)->data)
#define END(frame) ((void *)(long)(frame)->data_end)

INLINE void count(u32 counter) {
    u64 *frames = bpf_map_lookup_elem(&counters, &counter);
    if (frames) *frames += 1;
}

INLINE int pass(u32 reason) {
    count(reason);
    return PASS;
}

INLINE struct station station(u32 vni, const u8 *mac) {
    struct station key = {.vni = vni};
    for (int i = 0; i < 3; i++) ((u16 *)key.mac)[i] = ((const u16 *)mac)[i];
    return key;
}

// Returns the sum for the checksum of an IPv4 header.
INLINE u16 sum(const struct ipv4 *ip) {
    u64 total = 0;
    for (int i = 0; i < 5; i++) total += ((const u32 *)ip)[i];
    for (int i = 0; i < 3; i++) total = (total & 0xffff) + (total >> 16);
    return total;
}

// Returns the TCP or UDP header of a frame. Returns 0 for other protocols, fragments, and packets with IP options.
INLINE u8 *transport(struct ethernet *ethernet, void *end, u8 *protocol) {
    struct ipv4 *ipv4 = (void *)(ethernet + 1);
    struct ipv6 *ipv6 = (void *)(ethernet + 1);
    if ((void *)(ipv4 + 1) > end) return 0;
    u8 *header;
    if (ethernet->type == IPV4 && ipv4->version == 0x45 && !(ipv4->fragment & FRAGMENT)) {
        *protocol = ipv4->protocol;
        header = (u8 *)(ipv4 + 1);
    } else if (ethernet->type == IPV6) {
        *protocol = ipv6->protocol;
        header = (u8 *)(ipv6 + 1);
    } else {
        return 0;
    }
    return *protocol == TCP || *protocol == UDP ? header : 0;
}

// Reads an outgoing frame. Returns whether the programs handle such frames.
INLINE int read_flow(struct frame *frame, struct flow *flow) {
    struct ethernet *ethernet = START(frame);
    u8 protocol, *header = transport(ethernet, END(frame), &protocol);
    if (!header || (void *)(header + 8) > END(frame) || frame->vlan_present) return 0;
    u32 header_bytes = 8;
    if (protocol == TCP) {
        if ((void *)(header + 20) > END(frame)) return 0;
        header_bytes = (header[12] >> 4) * 4;
    }
    // The kernel's functions for hashes and random numbers would take longer than the rest of the program.
    u32 hash = *(u32 *)header;
    if (ethernet->type == IPV4) {
        struct ipv4 *ip = (void *)(ethernet + 1);
        hash ^= ip->from ^ ip->to;
        *flow = (struct flow){.ecn = ip->service & ECN_MASK, .id = be16(ip->id), .bytes = sizeof *ip};
    } else {
        struct ipv6 *ip = (void *)(ethernet + 1);
        if ((void *)(ip + 1) > END(frame)) return 0;
        hash ^= ip->from[3] ^ ip->to[3];
        *flow = (struct flow){.ecn = ip->version >> 12 & ECN_MASK, .id = bpf_get_prandom_u32(), .bytes = sizeof *ip};
    }
    flow->hash = hash * 0x9e3779b1u;
    flow->bytes = frame->gso_size ? flow->bytes + header_bytes + frame->gso_size : frame->len - sizeof *ethernet;
    return 1;
}

// Returns whether an outgoing frame has the source address of the container.
INLINE int is_from(struct frame *frame, const struct local *sender) {
    struct ethernet *ethernet = START(frame);
    struct ipv4 *ipv4 = (void *)(ethernet + 1);
    struct ipv6 *ipv6 = (void *)(ethernet + 1);
    if ((void *)(ipv4 + 1) > END(frame) || sender->port != frame->ifindex) return 0;
    if (ethernet->type == IPV4) return sender->ipv4 && ipv4->from == sender->ipv4;
    if ((void *)(ipv6 + 1) > END(frame)) return 0;
    u32 difference = 0;
    for (int i = 0; i < 4; i++) difference |= ipv6->from[i] ^ sender->ipv6[i];
    return sender->ipv6[0] && !difference;
}

// Adds the outer headers. Returns the receiver's node, or 0 with the verdict for the frame.
INLINE struct peer *encapsulate(struct frame *frame, u32 vni, const struct flow *flow, int *verdict) {
    struct ethernet *ethernet = START(frame);
    *verdict = PASS;
    if ((void *)(ethernet + 1) > END(frame)) return 0;
    struct ethernet inner = *ethernet;
    struct station key = station(vni, inner.to);
    u32 *node = bpf_map_lookup_elem(&remotes, &key);
    if (!node) return count(UNKNOWN_RECEIVER), (void *)0;
    struct peer *peer = bpf_map_lookup_elem(&peers, node);
    if (!peer) return count(NO_ROUTE), (void *)0;
    u32 bytes = frame->len - sizeof inner + OVERHEAD;
    if (flow->bytes + OVERHEAD > peer->mtu || bytes > 0xffff) return count(TOO_LARGE), (void *)0;
    if (bpf_skb_adjust_room(frame, OVERHEAD, AFTER_ETHERNET, ENCAPSULATE)) return count(REFUSED), (void *)0;

    *verdict = DROP;
    ethernet = START(frame);
    struct tunnel *tunnel = (void *)(ethernet + 1);
    if (START(frame) + OVERHEAD + sizeof inner > END(frame)) return 0;
    // The kernel replaces the outer MAC addresses when it has found the next hop.
    ethernet->type = IPV4;
    *tunnel = (struct tunnel){
        .ip = {
            .version = 0x45,
            .service = flow->ecn == ECN_CE ? ECT_0 : flow->ecn, // RFC 3168, section 9.1.1
            .bytes = be16(bytes),
            .id = be16(flow->id + (flow->hash >> 8)),
            .ttl = 64,
            .protocol = UDP,
            .from = peer->own_address,
            .to = *node,
        },
        // Network cards and routers tell connections apart by this port.
        .from_port = be16(0x8000 | flow->hash >> 17),
        .to_port = peer->udp_port,
        .bytes = be16(bytes - sizeof tunnel->ip),
        .flags = VXLAN_FLAGS,
        .vni = be32(vni << 8),
    };
    tunnel->ip.checksum = ~sum(&tunnel->ip);
    *(struct ethernet *)(tunnel + 1) = inner;
    count(SENT);
    return peer;
}

INLINE int to_uplink(const struct peer *peer) {
    struct next_hop hop = {.family = AF_INET, .address = {peer->next_hop}};
    return bpf_redirect_neigh(peer->uplink, &hop, sizeof hop, 0);
}

// Older kernels would not count the frame in the container's statistics unless it passes the port's queue.
INLINE int to_container(u32 port) {
    return NUMBER(features) & COUNTS_PEER_REDIRECTS ? bpf_redirect_peer(port, 0) : bpf_redirect(port, 0);
}

// Handles a frame to a virtual address that the socket hooks cannot translate. The daemon gives the container nftables
// rules; until then, the frames are dropped, because the bridge would refuse them.
INLINE int await_rules(struct frame *frame, u32 vni) {
    struct port_key port = {vni, frame->ifindex};
    u32 nothing = 0;
    bpf_map_update_elem(&untranslated, &port, &nothing, 0);
    return DROP;
}

// Returns whether a raw IP socket has sent the frame. The hooks do not run for these sockets.
INLINE int is_raw(struct frame *frame) {
    struct socket *socket = frame->socket;
    if (!socket) return 0;
    socket = bpf_sk_fullsock(socket);
    return socket && socket->type == SOCK_RAW && socket->family != AF_PACKET;
}

// Handles a frame that is not TCP or UDP. The socket hooks translate no other protocols, so such a frame may still be
// addressed to a virtual address, which belongs to the bridge. The bridge answers ICMP.
INLINE int other_protocol(struct frame *frame, u32 vni) {
    count(OTHER_PROTOCOL);
    struct ethernet *ethernet = START(frame);
    struct ipv4 *ipv4 = (void *)(ethernet + 1);
    if ((void *)(ipv4 + 1) > END(frame) || (ethernet->type != IPV4 && ethernet->type != IPV6)) return PASS;
    u8 protocol = ethernet->type == IPV4 ? ipv4->protocol : ((struct ipv6 *)ipv4)->protocol;
    switch (protocol) {
    case ICMP: case ICMPV6: case TCP: case UDP: case IPV6_HOP_OPTIONS: case IPV6_FRAGMENT: return PASS;
    }
    struct station from = station(vni, ethernet->from), to = station(vni, ethernet->to);
    struct local *receiver = bpf_map_lookup_elem(&locals, &to);
    if (!receiver || receiver->port) return PASS;
    // The network's namespace translates the packets of containers that the programs do not know.
    return bpf_map_lookup_elem(&locals, &from) ? await_rules(frame, vni) : PASS;
}

// Receives the frames that a container sends on a network. Each network has its own copy of this program.
PROGRAM(port, struct frame *frame) {
    u32 vni = NUMBER(vni);
    struct flow flow;
    if (!read_flow(frame, &flow)) return other_protocol(frame, vni);
    struct ethernet *ethernet = START(frame);
    if ((void *)(ethernet + 1) > END(frame)) return PASS;
    struct station from = station(vni, ethernet->from), to = station(vni, ethernet->to);
    struct local *sender = bpf_map_lookup_elem(&locals, &from);
    // The bridge's filter drops frames with forged addresses.
    if (!sender || !is_from(frame, sender)) return pass(UNKNOWN_SENDER);
    struct local *receiver = bpf_map_lookup_elem(&locals, &to);
    if (receiver && receiver->port && receiver->port != sender->port) {
        count(LOCAL);
        bpf_skb_change_type(frame, PACKET_HOST);
        return to_container(receiver->port);
    }
    if (receiver && !receiver->port && is_raw(frame)) return await_rules(frame, vni);
    if (receiver || !sender->to_host) return pass(UNKNOWN_RECEIVER);
    int verdict;
    return encapsulate(frame, vni, &flow, &verdict) ? bpf_redirect_peer(sender->to_host, 0) : verdict;
}

// Receives encapsulated frames from `port` in the host's namespace.
PROGRAM(leave, struct frame *frame) {
    struct ipv4 *ip = START(frame) + sizeof(struct ethernet);
    if ((void *)(ip + 1) > END(frame) || frame->protocol != IPV4) return DROP;
    u32 node = ip->to;
    struct peer *peer = bpf_map_lookup_elem(&peers, &node);
    return peer ? to_uplink(peer) : DROP;
}

// Receives the frames that the host sends over the routing mesh.
PROGRAM(mesh, struct frame *frame) {
    struct flow flow;
    if (!read_flow(frame, &flow)) return pass(OTHER_PROTOCOL);
    int verdict;
    struct peer *peer = encapsulate(frame, NUMBER(vni), &flow, &verdict);
    return peer ? to_uplink(peer) : verdict;
}

// Receives all frames of an uplink.
PROGRAM(arrive, struct frame *frame) {
    struct tunnel *tunnel = START(frame) + sizeof(struct ethernet);
    struct ethernet *inner = (void *)(tunnel + 1);
    if ((void *)(inner + 1) > END(frame) || tunnel->ip.protocol != UDP || tunnel->flags != VXLAN_FLAGS) return PASS;
    if (tunnel->ip.version != 0x45 || tunnel->ip.fragment & FRAGMENT) return PASS;
    if (frame->pkt_type != PACKET_HOST || frame->vlan_present || frame->protocol != IPV4) return PASS;
    u32 node = tunnel->ip.from;
    struct peer *peer = bpf_map_lookup_elem(&peers, &node);
    // The host's rules decide about frames from other machines, and about those that arrive on an unexpected uplink.
    if (!peer || peer->uplink != frame->ifindex) return PASS;
    if (peer->own_address != tunnel->ip.to || peer->udp_port != tunnel->to_port) return PASS;
    if (sum(&tunnel->ip) != 0xffff) return PASS;

    u8 protocol;
    if (!transport(inner, END(frame), &protocol)) return pass(OTHER_PROTOCOL);
    // The kernel copies this mark to the inner packet.
    if ((tunnel->ip.service & ECN_MASK) == ECN_CE) return pass(CONGESTION);
    struct station key = station(be32(tunnel->vni) >> 8, inner->to);
    struct local *receiver = bpf_map_lookup_elem(&locals, &key);
    if (!receiver || !receiver->from_host) return pass(UNKNOWN_RECEIVER);

    struct ethernet header = *inner;
    u64 features = NUMBER(features), flags = KEEP_SEGMENTS_AND_CHECKSUM;
    if (header.type == IPV6) {
        if (!(features & HAS_DECAPSULATE_IPV6)) return pass(OLD_KERNEL);
        flags |= DECAPSULATE_IPV6;
    }
    if (features & HAS_DECAPSULATE_UDP) {
        flags |= DECAPSULATE_UDP;
    } else if (receiver->may_forward || (protocol == UDP && frame->gso_size)) {
        // A merged frame would stay marked as a tunnel's. The kernel could then not split it into datagrams, and a
        // network card could split it wrongly. Single frames take the same path as merged ones that may be forwarded,
        // so that they do not overtake them.
        return pass(OLD_KERNEL);
    }
    if (bpf_skb_adjust_room(frame, -OVERHEAD, AFTER_ETHERNET, flags)) return pass(REFUSED);
    // The network card's check may have covered only the outer checksum.
    bpf_csum_level(frame, CHECKSUM_LEVEL_DOWN);
    struct ethernet *ethernet = START(frame);
    if ((void *)(ethernet + 1) > END(frame)) return DROP;
    *ethernet = header;
    count(RECEIVED);
    frame->mark = receiver->port;
    return receiver->port ? bpf_redirect_peer(receiver->from_host, 0) : bpf_redirect(receiver->from_host, INGRESS);
}

// Receives decapsulated frames from `arrive` in a network's namespace.
PROGRAM(deliver, struct frame *frame) {
    u32 port = frame->mark;
    frame->mark = 0;
    return port ? to_container(port) : DROP;
}

// Returns the features of the kernel. The daemon runs this program once, on an IPv4 frame.
PROGRAM(probe, struct frame *frame) {
    if (bpf_skb_adjust_room(frame, OVERHEAD, AFTER_ETHERNET, ENCAPSULATE)) return 0;
    int features = HAS_ENCAPSULATE;
    if (!bpf_skb_adjust_room(frame, -OVERHEAD, AFTER_ETHERNET, DECAPSULATE_UDP)) features |= HAS_DECAPSULATE_UDP;
    if (!bpf_skb_adjust_room(frame, -OVERHEAD, AFTER_ETHERNET, DECAPSULATE_IPV6)) features |= HAS_DECAPSULATE_IPV6;
    return features;
}
