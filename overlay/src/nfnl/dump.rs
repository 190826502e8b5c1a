//! Reads our tables from the kernel's ruleset.

use std::collections::BTreeMap;

use super::nftables;
use super::transaction::{GET_CHAIN, GET_ELEMENTS, GET_RULE, GET_SET, GET_TABLE, fingerprint_in};
use crate::model::ruleset::{Chain, ChainKind, Elements, Family, Hook, Rule, Set, SetShape, Table, TableName, Value};
use crate::netlink::{Attributes, NetlinkError, Socket, Writer, attribute};

/// The kernel's number of the verdict `goto`.
pub(super) const VERDICT_GOTO: u32 = -4i32 as u32;

/// Reads the tables with these names.
///
/// # Errors
///
/// If the kernel refuses a dump.
pub fn tables(socket: &mut Socket, names: &[TableName]) -> Result<BTreeMap<TableName, Table>, NetlinkError> {
    let mut found = BTreeMap::new();
    for body in socket.dump(&nftables(GET_TABLE, 0, 0, &[]))? {
        let Some(name) = table_name(&body, 1) else { continue };
        if names.contains(&name) {
            found.insert(name, Table::default());
        }
    }
    for (name, table) in &mut found {
        read_table(socket, name, table)?;
    }
    Ok(found)
}

fn read_table(socket: &mut Socket, name: &TableName, table: &mut Table) -> Result<(), NetlinkError> {
    let family = name.family.number();
    for body in socket.dump(&nftables(GET_CHAIN, 0, family, &[]))? {
        let Some(chain_name) = text(&body, 3).filter(|_| is_in(&body, name)) else { continue };
        table.chains.insert(chain_name, Chain { hook: hook(&body), rules: Vec::new() });
    }
    let mut of_table = Writer::default();
    of_table.text(1, &name.name);
    for body in socket.dump(&nftables(GET_RULE, 0, family, &of_table.0))? {
        let Some(chain) = text(&body, 2).filter(|_| is_in(&body, name)) else { continue };
        let fingerprint = attribute(rest(&body), 7).and_then(fingerprint_in);
        if let Some(chain) = table.chains.get_mut(&chain) {
            chain.rules.push(Rule::observed(fingerprint.unwrap_or(0)));
        }
    }
    for body in socket.dump(&nftables(GET_SET, 0, family, &of_table.0))? {
        let Some(set_name) = text(&body, 2).filter(|_| is_in(&body, name)) else { continue };
        let shape = set_shape(rest(&body));
        let elements = match shape.is_filled_by_kernel {
            true => Elements::new(),
            false => elements(socket, name, &set_name)?,
        };
        table.sets.insert(set_name, Set { shape, elements });
    }
    Ok(())
}

/// Returns the number of packets that the counters in each chain of a table have seen.
///
/// # Errors
///
/// If the kernel refuses the dump.
pub fn counted(socket: &mut Socket, name: &TableName) -> Result<BTreeMap<String, u64>, NetlinkError> {
    let (mut of_table, mut found) = (Writer::default(), BTreeMap::<String, u64>::new());
    of_table.text(1, &name.name);
    for body in socket.dump(&nftables(GET_RULE, 0, name.family.number(), &of_table.0))? {
        let Some(chain) = text(&body, 2).filter(|_| is_in(&body, name)) else { continue };
        let packets = Attributes(attribute(rest(&body), 4).unwrap_or_default()).filter_map(|(_, expression)| {
            let counter = attribute(expression, 2)
                .filter(|_| attribute(expression, 1).map(trimmed).as_deref() == Some("counter"))?;
            attribute(counter, 2)?.try_into().ok().map(u64::from_be_bytes)
        });
        *found.entry(chain).or_default() += packets.sum::<u64>();
    }
    Ok(found)
}

fn elements(socket: &mut Socket, table: &TableName, set: &str) -> Result<Elements, NetlinkError> {
    let mut which = Writer::default();
    which.text(1, &table.name).text(2, set);
    let mut found = Elements::new();
    for body in socket.dump(&nftables(GET_ELEMENTS, 0, table.family.number(), &which.0))? {
        let Some(list) = attribute(rest(&body), 3) else { continue };
        for (_, element) in Attributes(list) {
            let Some(key) = attribute(element, 1).and_then(|d| attribute(d, 1)) else { continue };
            found.insert(key.to_vec(), attribute(element, 2).map_or(Value::None, value));
        }
    }
    Ok(found)
}

/// Returns whether a set contains this key.
///
/// # Errors
///
/// If the kernel refuses the request for another reason than a missing key.
pub fn has_element(socket: &mut Socket, table: &TableName, set: &str, key: &[u8]) -> Result<bool, NetlinkError> {
    let mut which = Writer::default();
    which.text(1, &table.name).text(2, set).nest(3, |list| {
        list.nest(1, |element| {
            element.nest(1, |data| {
                data.bytes(1, key);
            });
        });
    });
    match socket.get(&nftables(GET_ELEMENTS, 0, table.family.number(), &which.0)) {
        Ok(_) => Ok(true),
        Err(error) if error.errno() == Some(libc::ENOENT) => Ok(false),
        Err(error) => Err(error),
    }
}

fn value(data: &[u8]) -> Value {
    if let Some(bytes) = attribute(data, 1) {
        return Value::Bytes(bytes.to_vec());
    }
    let verdict = attribute(data, 2).unwrap_or_default();
    let code = number(verdict, 1);
    match attribute(verdict, 2) {
        Some(chain) if code == Some(VERDICT_GOTO) => Value::GoTo(trimmed(chain)),
        // We never write other values, so return one that differs from every desired value.
        _ => Value::Bytes(Vec::new()),
    }
}

pub(super) fn hook(body: &[u8]) -> Option<Hook> {
    let spec = attribute(rest(body), 4)?;
    let priority = attribute(spec, 2)?.try_into().ok()?;
    let kind = text(body, 7).and_then(|t| ChainKind::from_name(&t))?;
    Some(Hook {
        kind,
        number: number(spec, 1)?,
        priority: i32::from_be_bytes(priority),
        device: attribute(spec, 3).map(trimmed),
    })
}

fn set_shape(attributes: &[u8]) -> SetShape {
    let flags = number(attributes, 3).unwrap_or(0);
    let value = number(attributes, 6).zip(number(attributes, 7));
    SetShape {
        key_type: number(attributes, 4).unwrap_or(0),
        key_bytes: number(attributes, 5).unwrap_or(0),
        value: value.filter(|_| flags & SetShape::IS_MAP != 0),
        is_filled_by_kernel: flags & SetShape::IS_FILLED_BY_RULES != 0,
        notes: attribute(attributes, 13).unwrap_or_default().to_vec(),
    }
}

/// Returns the attributes after the header.
pub(super) fn rest(body: &[u8]) -> &[u8] {
    body.get(4..).unwrap_or_default()
}

pub(super) fn is_in(body: &[u8], table: &TableName) -> bool {
    table_name(body, 1).as_ref() == Some(table)
}

pub(super) fn table_name(body: &[u8], kind: u16) -> Option<TableName> {
    let family = Family::from_number(*body.first()?)?;
    Some(TableName { family, name: text(body, kind)?.into() })
}

pub(super) fn text(body: &[u8], kind: u16) -> Option<String> {
    attribute(rest(body), kind).map(trimmed)
}

pub(super) fn trimmed(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned()
}

pub(super) fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    attribute(attributes, kind)?.try_into().ok().map(u32::from_be_bytes)
}
