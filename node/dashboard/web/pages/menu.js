// A button that opens the actions of a row.

import { openAction } from "../actions.js";
import { h } from "../dom.js";
import { icon } from "../ui.js";

/** @import { Icon } from "../../types/frame.ts" */
/** @typedef {{label: string, icon: Icon} & ({href: string} | import("../actions.js").Request)} Item */

/**
 * @param {string} label For screen readers.
 * @param {(Item | false)[]} items
 */
export function menu(label, items) {
  const entries = items.map((item) => {
    if (!item) return null;
    const { label, icon: name, ...target } = item;
    if ("href" in target) return h("a", { href: target.href, onclick: close }, icon(name), label);
    const onclick = (/** @type {Event} */ event) => {
      // The dialog then returns the focus to the menu's button.
      close(event);
      openAction(target, label);
    };
    return h("button", { type: "button", key: target.action, onclick }, icon(name), label);
  });
  const button = h("button", { class: "button quiet", type: "button", "aria-label": label, ref: link }, icon("more"));
  return [button, h("div", { class: "row-menu", popover: true, onbeforetoggle: place }, entries)];
}

/** @param {Element} button */
function link(button) {
  if (button instanceof HTMLButtonElement) button.popoverTargetElement = button.nextElementSibling;
}

/** @param {Event} event */
function place({ target }) {
  if (!(target instanceof HTMLElement)) return;
  const box = target.previousElementSibling?.getBoundingClientRect();
  if (!box) return;
  target.style.top = `${box.bottom + scrollY + 4}px`;
  target.style.right = `${document.documentElement.clientWidth - box.right}px`;
}

/** @param {Event} event */
function close({ currentTarget }) {
  const popover = currentTarget instanceof Element ? currentTarget.parentElement : null;
  popover?.hidePopover();
  if (popover?.previousElementSibling instanceof HTMLElement) popover.previousElementSibling.focus();
}
