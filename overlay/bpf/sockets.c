// Socket hooks that replace a virtual address with the address of a task, and port 53 of 127.0.0.11 with the port of the
// container's DNS server; see docs/design/fast-path.md.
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

struct connection {
    struct endpoint wanted, chosen;
};

MAP(sandboxes);   // cookie of a network namespace → struct sandbox
MAP(members);     // struct member → nothing
MAP(pools);       // virtual address → struct pool
MAP(slots);       // struct slot → address of a backend
MAP(meetings);    // struct meeting → a random number; the daemon removes the entry when the backend ends
MAP(flows);       // struct flow_key → struct flow; for UDP sockets that are not connected
MAP(connections); // socket → struct connection

enum { MAPPED = 0xffff0000, DNS_ADDRESS = 0x0b00007f, DNS_PORT = 0x3500 }; // in network byte order
enum { ALLOW = 1, CREATE = 1, IF_NEW = 1, CONNECTED = 1 };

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
    u32 number = bpf_get_prandom_u32();
    bpf_map_update_elem(&meetings, &meeting, &number, IF_NEW);
    return number;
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
    } else if ((pool = pool_of(netns, &to->address)) && choose(sandbox, pool, &connection.chosen.address)) {
        meet(netns, &connection.chosen.address, 0);
    } else {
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

// Translates the destination of a datagram. A socket keeps its backend until that ends.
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
    struct flow_key key = {bpf_get_socket_cookie(call), *to, 0};
    struct pool *pool = pool_of(netns, &to->address);
    if (!pool) {
        // The program sends to a task directly, and expects the reply from the task's address.
        key.is_reply = 1;
        if (bpf_map_lookup_elem(&flows, &key)) bpf_map_delete_elem(&flows, &key);
        return 0;
    }
    struct flow chosen = {*to}, *known = bpf_map_lookup_elem(&flows, &key);
    u32 *number = 0;
    if (known) {
        struct meeting meeting = {netns, known->other.address};
        number = bpf_map_lookup_elem(&meetings, &meeting);
    }
    if (known && number && *number == known->meeting) {
        chosen = *known;
    } else {
        if (!choose(sandbox, pool, &chosen.other.address)) return 0;
        chosen.meeting = meet(netns, &chosen.other.address, 0);
        bpf_map_update_elem(&flows, &key, &chosen, 0);
    }
    struct flow wanted = {*to};
    key.endpoint = chosen.other;
    key.is_reply = 1;
    known = bpf_map_lookup_elem(&flows, &key);
    if (!known || !is_same(&known->other, to)) bpf_map_update_elem(&flows, &key, &wanted, 0);
    *to = chosen.other;
    return 1;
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
    struct flow_key key = {bpf_get_socket_cookie(call), *from, 1};
    struct flow *flow = bpf_map_lookup_elem(&flows, &key);
    if (flow) *from = flow->other;
    return flow != 0;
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
