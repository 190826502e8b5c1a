//! The bytes of networks.

use rswarm_types::network::{Addresses, Network, SubnetBlock};
use rswarm_types::spec::{Ipam, NetworkDriver, NetworkSpec, SubnetSpec};

use super::Canonical;

unit_enums! {
    NetworkDriver { Overlay = 0, Host = 1, Null = 2, Bridge = 3, Macvlan = 4 }
}

records! {
    SubnetSpec { subnet, gateway, range, aux_addresses }
    Ipam { subnets, options }
    NetworkSpec {
        name, labels, driver, driver_opts, ipam, ipv6, internal, attachable, ingress, config_only, config_from,
        is_clusterwide,
    }
    Addresses { v4, v6 }
    SubnetBlock { subnet, gateway, range }
    Network { id, meta, spec, vni, blocks, removing }
}
