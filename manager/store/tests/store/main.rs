//! Tests that apply commands to the state.

mod access;
mod alerts;
mod batch;
mod common;
mod container_networks;
mod edge;
mod edge_network;
mod follow;
mod history;
mod network;
mod node;
mod payload;
mod quota;
mod random;
mod replica_addresses;
mod rules;
mod service;
mod tags;
mod task;
