//! The edge: the proxy on each node that ends TLS and routes HTTP requests to services by domain name.

pub mod network;
pub mod table;
