//! Allocates addresses, subnets, ports and numbers.

mod addresses;
mod numbers;
mod ports;
mod subnets;

pub(crate) use ports::{clash, with_kept_numbers};
