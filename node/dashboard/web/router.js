// The URL says which page the tab shows, and with which filters.

let changed = () => {};
let unsaved = () => "";
/** The URL of the page in the tab. The browser's Back button changes `location` before the page can object. */
let shown = url();

/**
 * Asks the user before the tab leaves a page with input that would be lost.
 * @param {() => string} question Returns an empty text if nothing would be lost.
 */
export function askBeforeLeaving(question) {
  unsaved = question;
}

/** @param {string} href */
function mayOpen(href) {
  const path = (/** @type {string} */ one) => one.split(/[?#]/)[0];
  return path(href) === path(shown) || !unsaved() || confirm(unsaved());
}

/** Returns the path and the query. */
export function url() {
  return location.pathname + location.search;
}

/**
 * Returns a parameter of the URL, or an empty text.
 * @param {string} name
 */
export function query(name) {
  return new URLSearchParams(location.search).get(name) ?? "";
}

/**
 * Returns this page's URL with other parameters. Empty values remove a parameter. Tables return to their first page.
 * @param {Record<string, string>} changes
 */
export function withQuery(changes) {
  const parameters = new URLSearchParams(location.search);
  const isPage = (/** @type {string} */ name) => name.endsWith("page");
  if (!Object.keys(changes).every(isPage)) {
    for (const name of [...parameters.keys()].filter(isPage)) parameters.delete(name);
  }
  for (const [name, value] of Object.entries(changes)) {
    if (value) parameters.set(name, value);
    else parameters.delete(name);
  }
  return location.pathname + (parameters.size > 0 ? `?${parameters}` : "");
}

/**
 * Changes filters without adding an entry to the browser's history.
 * @param {Record<string, string>} changes
 */
export function setQuery(changes) {
  history.replaceState(null, "", withQuery(changes));
  changed();
}

/** @param {string} href */
export function go(href) {
  if (!mayOpen(href)) return;
  if (href !== url()) history.pushState(null, "", href);
  changed();
}

/**
 * Follows links to pages without loading the document again.
 * @param {() => void} onChange
 */
export function startRouter(onChange) {
  changed = () => {
    shown = url();
    onChange();
  };
  addEventListener("popstate", () => (mayOpen(url()) ? changed() : history.pushState(null, "", shown)));
  addEventListener("beforeunload", (event) => unsaved() && event.preventDefault());
  addEventListener("click", (event) => {
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    const href = link?.getAttribute("href") ?? "";
    const isPlain = !(event.defaultPrevented || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey);
    const isPage = /^\/(?![/\\]|auth\/)/.test(href) && !link?.hasAttribute("target") && !link?.hasAttribute("download");
    if (!isPlain || !isPage) return;
    event.preventDefault();
    go(href);
  });
}
