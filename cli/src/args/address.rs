//! Arguments of `rswarm address`.

use std::net::IpAddr;

use clap::{Args, Subcommand};

use crate::listing::ListArgs;

#[derive(Subcommand, Debug)]
pub enum Address {
    Create(Create),
    /// List the floating addresses and their nodes
    #[command(visible_alias = "list", after_help = "Example:\n  rswarm address ls")]
    Ls(ListArgs),
    Move(Move),
    #[command(visible_alias = "remove")]
    Rm(Rm),
}

/// Give a free address of the LAN to one node, and move it when that node fails
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm address create --constraint node.site==rack 192.0.2.50")]
pub struct Create {
    /// Only nodes that meet this constraint may have the address
    #[arg(long, value_name = "EXPRESSION")]
    pub constraint: Vec<String>,
    /// An IPv4 or IPv6 address, without a prefix length
    #[arg(value_name = "ADDRESS", value_parser = address)]
    pub address: IpAddr,
}

/// Move a floating address to another node; its open connections end
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm address move 192.0.2.50 n2")]
pub struct Move {
    /// The floating address
    #[arg(value_name = "ADDRESS", value_parser = address)]
    pub address: IpAddr,
    /// The node that gets the address [default: any suitable one]
    #[arg(value_name = "NODE")]
    pub node: Option<String>,
}

/// Remove one or more floating addresses
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  rswarm address rm 192.0.2.50")]
pub struct Rm {
    /// The floating addresses
    #[arg(value_name = "ADDRESS", required = true, value_parser = address)]
    pub addresses: Vec<IpAddr>,
}

fn address(text: &str) -> Result<IpAddr, &'static str> {
    text.parse().map_err(|_| "expected an address without a prefix length, such as 192.0.2.50 or 2001:db8::50")
}
