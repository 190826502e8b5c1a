// Draws a program's output with its colours. src/styled.rs makes the spans.

import { h } from "./dom.js";

/** @import { Child } from "./dom.js" */
/** @import { Span } from "../types/terminal.ts" */

/**
 * @param {Span} span
 * @param {Child} content
 * @returns {Child}
 */
export function styled(span, content = span.text) {
  const { fg, bg, cells } = span;
  if (!span.class && !fg && !bg && !cells) return content;
  const style = { ...(fg && { "--fg": fg }), ...(bg && { "--bg": bg }), ...(cells && { width: `${cells}ch` }) };
  const classes = ["ansi", span.class, fg && "fg", bg && "bg", cells && "cells"];
  return h("span", { class: classes.filter(Boolean).join(" "), style }, content);
}
