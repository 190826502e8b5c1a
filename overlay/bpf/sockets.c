// Socket hooks that replace a virtual address with the address of a task, and port 53 of 127.0.0.11 with the port of the
// container's DNS server; see docs/internals/design/fast-path.md.
//
// The hooks run for every TCP and UDP socket of the machine. They change nothing outside the containers in `sandboxes`,
// and never refuse a call.

#include "kernel.h"

// Keys and values have the same layout in overlay/src/fast/hooks.rs.

// An IPv6 address, or an IPv4 address in the form ::ffff:a.b.c.d.
struct address {
    u32 words[4];
};

struct endpoint {
    struct address address;
    u32 port;
};

struct sandbox {
    // Selects the backend of services with affinity.
    u32 seed;
    // Ports of the DNS server, or 0.
    u16 udp_port, tcp_port;
};

struct member {
    u64 netns;
    u32 vni, zero;
};

struct pool {
    u32 vni, backends, has_affinity;
};

struct slot {
    struct address vip;
    u32 index;
};

struct meeting {
    u64 netns;
    // A backend, or a virtual address for which a UDP socket waits because it has no backend.
    struct address address;
    u32 is_waiting, zero;
};

struct flow_key {
    u64 socket;
    struct endpoint endpoint;
    u32 is_reply;
};

// The backend for a virtual address, or for replies, the virtual address for a backend.
struct flow {
    struct endpoint other;
    u32 meeting;
};

// UDP flows belong to a local port and not to a socket, as in connection tracking.
struct port_key {
    u64 netns;
    struct endpoint endpoint;
    u16 port, is_reply;
};

struct port_flow {
    struct flow flow;
    // The last socket that has sent, and when. The flow lasts as long as this socket, and `FLOW_NS` for other ones.
    u64 socket, sent_ns;
    // Only for replies: the number of unanswered datagrams to the virtual address and to the backend's own address, and
    // whether the last one went to the backend's own address.
    u16 awaited, awaited_directly;
    u32 is_direct;
};

struct connection {
    struct endpoint wanted, chosen;
};

MAP(sandboxes);   // cookie of a network namespace → struct sandbox
MAP(members);     // struct member → nothing
MAP(pools);       // virtual address → struct pool
MAP(slots);       // struct slot → address of a backend
MAP(meetings);    // struct meeting → a random number; when the backend ends, the daemon sets 0 and then removes it
MAP(port_flows);  // struct port_key → struct port_flow
MAP(flows);       // struct flow_key → struct flow; flows that the hooks of version 0.3.0 have recorded
MAP(connections); // socket → struct connection

enum { MAPPED = 0xffff0000, DNS_ADDRESS = 0x0b00007f, DNS_PORT = 0x3500 }; // in network byte order
enum { ALLOW = 1, CREATE = 1, IF_NEW = 1, CONNECTED = 1 };
// Datagrams that never get an answer must not decide about many later replies.
enum { AWAITED_MAX = 4 };
// The kernel's default timeout for tracked UDP streams.
#define FLOW_NS 120000000000ULL

INLINE int is_same(const struct endpoint *one, const struct endpoint *other) {
    u32 difference = one->port ^ other->port;
    for (int i = 0; i < 4; i++) difference |= one->address.words[i] ^ other->address.words[i];
    return !difference;
}

INLINE int is_dns(const struct endpoint *endpoint, u16 port) {
    struct endpoint dns = {{{0, 0, MAPPED, DNS_ADDRESS}}, port};
    return port && is_same(endpoint, &dns);
}

// Returns the pool of a virtual address, if the container is on its network.
INLINE struct pool *pool_of(u64 netns, const struct address *vip) {
    struct pool *pool = bpf_map_lookup_elem(&pools, vip);
    if (!pool) return 0;
    struct member member = {netns, pool->vni};
    return bpf_map_lookup_elem(&members, &member) ? pool : 0;
}

// Replaces a virtual address with a backend. Returns whether there is one.
INLINE int choose(const struct sandbox *sandbox, const struct pool *pool, struct address *address) {
    u32 backends = pool->backends;
    if (!backends) return 0;
    struct slot slot = {*address, (pool->has_affinity ? sandbox->seed : bpf_get_prandom_u32()) % backends};
    struct address *backend = bpf_map_lookup_elem(&slots, &slot);
    if (!backend) {
        // The daemon has just removed a backend. The first slot is filled as long as there are any.
        slot.index = 0;
        backend = bpf_map_lookup_elem(&slots, &slot);
        if (!backend) return 0;
    }
    *address = *backend;
    return 1;
}

// Records that the container uses an address. Returns a number that changes if another task gets the address.
INLINE u32 meet(u64 netns, const struct address *address, u32 is_waiting) {
    struct meeting meeting = {netns, *address, is_waiting};
    u32 *known = bpf_map_lookup_elem(&meetings, &meeting);
    if (known) return *known;
    u32 number = bpf_get_prandom_u32() | 1;
    bpf_map_update_elem(&meetings, &meeting, &number, IF_NEW);
    return number;
}

// Returns the number from `meet`, or 0 if the backend has ended.
INLINE u32 meeting_with(u64 netns, const struct address *backend) {
    struct meeting meeting = {netns, *backend};
    u32 *number = bpf_map_lookup_elem(&meetings, &meeting);
    return number ? *number : 0;
}

INLINE struct port_flow *flow_of(struct call *call, const struct port_key *key) {
    struct port_flow *flow = bpf_map_lookup_elem(&port_flows, key);
    if (!flow) return 0;
    return flow->socket == bpf_get_socket_cookie(call) || bpf_ktime_get_ns() - flow->sent_ns < FLOW_NS ? flow : 0;
}

// Finds the backend of a UDP flow to a virtual address. Returns whether the flow has one that has not ended.
INLINE int recall(struct call *call, const struct port_key *key, struct flow *found) {
    struct port_flow *known = flow_of(call, key);
    if (known) {
        *found = known->flow;
    } else {
        struct flow_key earlier_key = {bpf_get_socket_cookie(call), key->endpoint, 0};
        struct flow *earlier = bpf_map_lookup_elem(&flows, &earlier_key);
        if (!earlier) return 0;
        *found = *earlier;
    }
    return found->meeting && found->meeting == meeting_with(key->netns, &found->other.address);
}

// Records one direction of a flow, and counts the datagrams that await a reply.
INLINE void record(struct call *call, const struct port_key *key, const struct flow *flow, u16 datagrams) {
    struct port_flow new = {*flow, bpf_get_socket_cookie(call), bpf_ktime_get_ns(), datagrams};
    struct port_flow *known = bpf_map_lookup_elem(&port_flows, key);
    if (!known || !is_same(&known->flow.other, &flow->other)) {
        bpf_map_update_elem(&port_flows, key, &new, 0);
        return;
    }
    known->flow.meeting = flow->meeting;
    known->socket = new.socket;
    known->sent_ns = new.sent_ns;
    known->is_direct = 0;
    if (known->awaited < AWAITED_MAX) known->awaited += datagrams;
}

// Replaces the virtual address of a UDP flow with its backend, which stays the same until it ends. Returns whether there
// is one.
INLINE int follow(struct call *call, struct port_key *key, const struct sandbox *sandbox, const struct pool *pool,
                  struct endpoint *to, u16 datagrams) {
    struct flow chosen = {};
    if (!recall(call, key, &chosen)) {
        chosen.other = *to;
        if (!choose(sandbox, pool, &chosen.other.address)) return 0;
        chosen.meeting = meet(key->netns, &chosen.other.address, 0);
    }
    record(call, key, &chosen, 0);
    struct flow wanted = {*to};
    key->endpoint = chosen.other;
    key->is_reply = 1;
    record(call, key, &wanted, datagrams);
    *to = chosen.other;
    return 1;
}

// Selects the backend for `connect`. Returns whether there is one.
INLINE int choose_peer(struct call *call, struct socket *socket, u64 netns, const struct sandbox *sandbox,
                       const struct pool *pool, struct endpoint *to) {
    if (call->protocol == UDP) {
        struct connection *last = bpf_sk_storage_get(&connections, socket, 0, 0);
        if (last && socket->state == CONNECTED && is_same(&last->wanted, to)) {
            struct address backend = last->chosen.address;
            if (meeting_with(netns, &backend)) {
                to->address = backend;
                return 1;
            }
        }
        // A socket that is not bound gets its port after this hook.
        struct port_key key = {netns, *to, socket->port, 0};
        if (key.port) return follow(call, &key, sandbox, pool, to, 0);
    }
    if (!choose(sandbox, pool, &to->address)) return 0;
    meet(netns, &to->address, 0);
    return 1;
}

// Translates the destination of `connect`.
INLINE int on_connect(struct call *call, struct socket *socket, struct endpoint *to) {
    u64 netns = bpf_get_netns_cookie(call);
    struct sandbox *sandbox = bpf_map_lookup_elem(&sandboxes, &netns);
    u32 protocol = call->protocol;
    if (!sandbox || (protocol != TCP && protocol != UDP)) return 0;
    struct connection connection = {*to, *to};
    u16 dns_port = protocol == TCP ? sandbox->tcp_port : sandbox->udp_port;
    struct pool *pool;
    if (dns_port && is_dns(to, DNS_PORT)) {
        connection.chosen.port = dns_port;
    } else if (!(pool = pool_of(netns, &to->address)) ||
               !choose_peer(call, socket, netns, sandbox, pool, &connection.chosen)) {
        // Without a backend, packets go to the virtual address itself, and the bridge refuses them. A UDP socket stays
        // connected, even if its service is removed, so the daemon connects it again when there is a backend.
        struct connection *last = bpf_sk_storage_get(&connections, socket, 0, 0);
        if (protocol == TCP || !(pool || (last && is_same(&last->wanted, to)))) {
            if (last) bpf_sk_storage_delete(&connections, socket);
            return 0;
        }
        meet(netns, &to->address, 1);
    }
    struct connection *stored = bpf_sk_storage_get(&connections, socket, 0, CREATE);
    if (stored) *stored = connection;
    *to = connection.chosen;
    return 1;
}

// Translates the destination of a datagram.
INLINE int on_send(struct call *call, struct socket *socket, struct endpoint *to) {
    u64 netns = bpf_get_netns_cookie(call);
    struct sandbox *sandbox = bpf_map_lookup_elem(&sandboxes, &netns);
    if (!sandbox) return 0;
    if (sandbox->udp_port && is_dns(to, DNS_PORT)) {
        to->port = sandbox->udp_port;
        return 1;
    }
    struct connection *connection = bpf_sk_storage_get(&connections, socket, 0, 0);
    if (connection && socket->state == CONNECTED && is_same(&connection->wanted, to)) {
        *to = connection->chosen;
        return 1;
    }
    struct port_key key = {netns, *to, socket->port, 0};
    struct pool *pool = pool_of(netns, &to->address);
    if (pool) return follow(call, &key, sandbox, pool, to, 1);
    // The program may be sending to a task directly, and then expects the reply from the task's address.
    key.is_reply = 1;
    struct port_flow *known = flow_of(call, &key);
    if (known) {
        known->is_direct = 1;
        if (known->awaited_directly < AWAITED_MAX) known->awaited_directly++;
    }
    struct flow_key earlier_key = {bpf_get_socket_cookie(call), *to, 1};
    if (bpf_map_lookup_elem(&flows, &earlier_key)) bpf_map_delete_elem(&flows, &earlier_key);
    return 0;
}

// Shows the program the address to which it has connected, instead of the backend.
INLINE int on_peer(struct call *call, struct socket *socket, struct endpoint *peer) {
    struct connection *connection = bpf_sk_storage_get(&connections, socket, 0, 0);
    if (!connection || !is_same(&connection->chosen, peer)) return 0;
    *peer = connection->wanted;
    return 1;
}

// Shows the program the address to which it has sent, instead of the backend that replies.
INLINE int on_receive(struct call *call, struct socket *socket, struct endpoint *from) {
    u64 netns = bpf_get_netns_cookie(call);
    struct sandbox *sandbox = bpf_map_lookup_elem(&sandboxes, &netns);
    if (!sandbox) return 0;
    if (socket->state == CONNECTED) return on_peer(call, socket, from);
    if (is_dns(from, sandbox->udp_port)) {
        from->port = DNS_PORT;
        return 1;
    }
    struct port_key key = {netns, *from, socket->port, 1};
    struct port_flow *known = flow_of(call, &key);
    if (!known) {
        struct flow_key earlier_key = {bpf_get_socket_cookie(call), *from, 1};
        struct flow *earlier = bpf_map_lookup_elem(&flows, &earlier_key);
        if (earlier) *from = earlier->other;
        return earlier != 0;
    }
    // If the program uses both addresses of a backend, the replies look the same. They come from the address that it has
    // used last, unless only the other one still owes a reply.
    u16 awaited = known->awaited, awaited_directly = known->awaited_directly;
    if (known->is_direct ? awaited_directly || !awaited : awaited_directly && !awaited) {
        if (awaited_directly) known->awaited_directly = awaited_directly - 1;
        return 0;
    }
    if (awaited) known->awaited = awaited - 1;
    *from = known->flow.other;
    return 1;
}

// Defines the programs of a hook for both kinds of sockets.
#define HOOK(name, translate)                                                               \
    PROGRAM(name##4, struct call *call) {                                                   \
        struct endpoint endpoint = {{{0, 0, MAPPED, call->user_ip4}}, call->user_port};     \
        if (translate(call, call->socket, &endpoint)) {                                     \
            call->user_ip4 = endpoint.address.words[3];                                     \
            call->user_port = endpoint.port;                                                \
        }                                                                                   \
        return ALLOW;                                                                       \
    }                                                                                       \
    PROGRAM(name##6, struct call *call) {                                                   \
        struct endpoint endpoint = {.port = call->user_port};                               \
        for (int i = 0; i < 4; i++) endpoint.address.words[i] = call->user_ip6[i];          \
        if (translate(call, call->socket, &endpoint)) {                                     \
            for (int i = 0; i < 4; i++) call->user_ip6[i] = endpoint.address.words[i];      \
            call->user_port = endpoint.port;                                                \
        }                                                                                   \
        return ALLOW;                                                                       \
    }

HOOK(connect, on_connect)
HOOK(send, on_send)
HOOK(receive, on_receive)
HOOK(peer, on_peer)
