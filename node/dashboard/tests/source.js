// Reads the lists of pages and actions from the source code, so that a new one cannot stay without a test.

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";

/** @param {string} path */
function read(path) {
  return readFileSync(new URL(`../${path}`, import.meta.url), "utf8");
}

/**
 * Returns the first group of each match.
 * @param {string} text
 * @param {RegExp} pattern
 */
function found(text, pattern) {
  return [...text.matchAll(pattern)].map((match) => match[1] ?? "");
}

/** Returns paths such as `/nodes` and `/nodes/*`. */
export function allPages() {
  const pages = found(read("web/routes.js"), /^ +"(\/.*?)": \[/gm);
  assert(pages.length > 0, "cannot find the pages in web/routes.js");
  return pages;
}

/** Returns names such as `node.drain`. */
export function allActions() {
  const groups = found(read("src/actions/mod.rs"), /\("(\w+)", verb\) =>/g);
  assert(groups.length > 0, "cannot find the groups in src/actions/mod.rs");
  return groups.flatMap((group) => {
    const isFolder = existsSync(new URL(`../src/actions/${group}`, import.meta.url));
    const text = read(`src/actions/${group}${isFolder ? "/mod" : ""}.rs`);
    const verbs = found(text, /verb != "([\w-]+)"/g);
    for (const [, indent, arms = ""] of text.matchAll(/^( *)\S.*?atch verb \{\n([\s\S]*?)^\1\}/gm))
      verbs.push(...found(arms, new RegExp(`^${indent} {4}"([\\w-]+)"`, "gm")));
    assert(verbs.length > 0, `cannot find the actions of the group ${group}`);
    return [...new Set(verbs)].map((verb) => `${group}.${verb}`);
  });
}
