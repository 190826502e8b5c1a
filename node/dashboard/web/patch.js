// Applies the changes that src/patch.rs describes.

/** @import { Patch } from "../types/frame.ts" */

/**
 * Returns the changed value. Unchanged parts stay the same objects, so `memo` can skip them.
 * @param {unknown} value
 * @param {Patch} patch
 * @returns {unknown}
 */
export function patched(value, patch) {
  if ("set" in patch) return patch.set;
  if ("fields" in patch) {
    const fields = new Map(Object.entries(/** @type {object} */ (value)));
    for (const [name, change] of patch.fields) fields.set(name, patched(fields.get(name), change));
    for (const name of patch.gone) fields.delete(name);
    return Object.fromEntries(fields);
  }
  /** @type {Map<string, unknown>} */
  const rows = new Map(/** @type {{id: string}[]} */ (value).map((row) => [row.id, row]));
  for (const [id, change] of patch.rows) rows.set(id, patched(rows.get(id), change));
  return patch.order ? patch.order.map((id) => rows.get(id)) : [...rows.values()];
}
