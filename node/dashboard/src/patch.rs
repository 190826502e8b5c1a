//! Describes the difference between two JSON values. `web/patch.js` applies it.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// Returns what makes `new` out of `old`, or `None` if they are equal.
///
/// Objects are compared by field, and arrays by row if each row has an `id` of its own. All else is replaced.
pub fn between(old: &Value, new: &Value) -> Option<Value> {
    if std::ptr::eq(old, new) || old == new {
        return None;
    }
    let part = |name: &str, old: Option<&Value>, new: &Value| {
        let patch = old.map_or_else(|| Some(json!({ "set": new })), |old| between(old, new))?;
        Some(Value::Array(vec![name.into(), patch]))
    };
    if let (Value::Object(old), Value::Object(new)) = (old, new) {
        let fields: Vec<Value> = new.iter().filter_map(|(name, value)| part(name, old.get(name), value)).collect();
        let gone: Vec<&String> = old.keys().filter(|name| !new.contains_key(name.as_str())).collect();
        return Some(json!({ "fields": fields, "gone": gone }));
    }
    if let (Some((old_order, old)), Some((order, new))) = (rows(old), rows(new)) {
        let rows: Vec<Value> = new.iter().filter_map(|(id, row)| part(id, old.get(id).copied(), row)).collect();
        return Some(json!({ "rows": rows, "order": (order != old_order).then_some(order) }));
    }
    Some(json!({ "set": new }))
}

/// Returns the ids of an array's rows in their order, and the rows by id.
fn rows(value: &Value) -> Option<(Vec<&str>, BTreeMap<&str, &Value>)> {
    let (mut order, mut rows) = (Vec::new(), BTreeMap::new());
    for row in value.as_array()? {
        let id = row.get("id")?.as_str()?;
        order.push(id);
        rows.insert(id, row);
    }
    (order.len() == rows.len()).then_some((order, rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(old: Value, new: Value, expected: Value) {
        assert_eq!(between(&old, &new).unwrap_or_default(), expected);
    }

    #[test]
    fn only_changed_fields_are_sent() {
        check(json!({ "a": [1] }), json!({ "a": [1] }), Value::Null);
        let expected = json!({ "fields": [["b", { "set": null }]], "gone": ["c"] });
        check(json!({ "a": 1, "c": 3 }), json!({ "a": 1, "b": null }), expected);
    }

    #[test]
    fn only_changed_rows_are_sent_and_the_order_if_it_differs() {
        let row = |id: &str, n: u8| json!({ "id": id, "n": n });
        let changed = json!({ "rows": [["b", { "fields": [["n", { "set": 3 }]], "gone": [] }]], "order": null });
        check(json!([row("a", 1), row("b", 2)]), json!([row("a", 1), row("b", 3)]), changed);
        let replaced = json!({ "rows": [["c", { "set": row("c", 3) }]], "order": ["c", "a"] });
        check(json!([row("a", 1), row("b", 2)]), json!([row("c", 3), row("a", 1)]), replaced);
    }

    #[test]
    fn arrays_without_unique_ids_are_replaced() {
        for new in [json!([1, 2]), json!([{ "id": "a" }, { "id": "a" }])] {
            check(json!([{ "id": "a" }]), new.clone(), json!({ "set": new }));
        }
    }
}
