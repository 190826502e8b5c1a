// Builds pages from plain objects, and updates only the elements that differ. Text always becomes a text node.

/** @typedef {string | number | boolean | null | undefined} Value */
/** @typedef {{[K in keyof HTMLElementEventMap as `on${K}`]?: (event: HTMLElementEventMap[K]) => void}} Handlers */
/**
 * Attributes, and these special names:
 * - `key` identifies a row among its siblings, so that it keeps its element and the focus.
 * - `style` has CSS properties, because the content security policy forbids the attribute.
 * - `value` and `checked` are set when they differ from the last rendering, so updates keep what the user typed.
 * - `ref` is called once, after the element was added. If the description has no children, `ref` owns the content.
 * @typedef {Handlers & {key?: string | number, style?: Record<string, string | number>, ref?: (element: Element) => void}} Special
 * @typedef {Special & {[name: string]: unknown}} Props
 */
/** @typedef {{tag: string, props: Props, children: Part[]}} Tag */
/** @typedef {Tag | string} Part */
/** @typedef {Tag | Value | readonly Child[]} Child */

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Node, Tag>} */
const rendered = new WeakMap();
/** @type {(() => void)[]} */
const added = [];

/**
 * Describes an element. Children that are `null`, `undefined`, empty or a boolean are left out.
 * @param {keyof HTMLElementTagNameMap | keyof SVGElementTagNameMap} tag
 * @param {Props | null} [props]
 * @param {Child[]} children
 * @returns {Tag}
 */
export function h(tag, props, ...children) {
  return { tag, props: props ?? {}, children: flatten(children, []) };
}

/**
 * Makes the content of `parent` equal to `children`.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function render(parent, ...children) {
  updateChildren(parent, flatten(children, []));
  for (const call of added.splice(0)) call();
}

/**
 * @param {readonly Child[]} children
 * @param {Part[]} parts
 * @returns {Part[]}
 */
function flatten(children, parts) {
  for (const child of children) {
    if (child === null || child === undefined || child === "" || typeof child === "boolean") continue;
    if (typeof child !== "object") parts.push(String(child));
    else if ("tag" in child) parts.push(child);
    else flatten(child, parts);
  }
  return parts;
}

/**
 * Returns a text that is equal for two parts if one can take over the other's node.
 * @param {Part | undefined} part
 */
function identity(part) {
  if (typeof part !== "object") return "";
  const { key, id, class: classes } = part.props;
  // The first class says what an element is. Further classes describe its state.
  return `${part.tag} ${key ?? id ?? (typeof classes === "string" ? classes.split(" ", 1)[0] : "")}`;
}

/**
 * @param {Element} parent
 * @param {Part[]} parts
 */
function updateChildren(parent, parts) {
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (let node = parent.lastChild; node; node = node.previousSibling) {
    const name = node instanceof Text ? "" : identity(rendered.get(node)) || "foreign";
    const same = unused.get(name);
    if (same) same.push(node);
    else unused.set(name, [node]);
  }
  const nodes = parts.map((part) => update(unused.get(identity(part))?.pop(), part, parent));
  for (const rest of unused.values()) for (const node of rest) node.remove();

  // An element loses the focus when it is moved, so the others move around it.
  const focused = document.activeElement;
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next || (node.parentNode === parent && node.contains(focused))) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/**
 * @param {ChildNode | undefined} node
 * @param {Part} part
 * @param {Element} parent
 * @returns {ChildNode}
 */
function update(node, part, parent) {
  if (typeof part === "string") {
    if (!node) return document.createTextNode(part);
    if (node.nodeValue !== part) node.nodeValue = part;
    return node;
  }
  const element = node instanceof HTMLElement || node instanceof SVGElement ? node : create(part, parent);
  const before = rendered.get(element);
  // A caller can skip a large, unchanged part by passing the same description again.
  if (before === part) return element;
  rendered.set(element, part);
  // The options of a `select` must exist before its value is set.
  if (part.children.length > 0 || before?.children.length) updateChildren(element, part.children);
  const old = before?.props ?? {};
  for (const name in old) if (!(name in part.props)) set(element, name, undefined, old[name]);
  for (const name in part.props) if (part.props[name] !== old[name]) set(element, name, part.props[name], old[name]);
  return element;
}

/**
 * @param {Tag} part
 * @param {Element} parent
 */
function create({ tag, props: { ref } }, parent) {
  const isSvg = tag === "svg" || parent instanceof SVGElement;
  const element = isSvg ? document.createElementNS(SVG, tag) : document.createElement(tag);
  if (ref) added.push(() => ref(element));
  return element;
}

/**
 * @param {HTMLElement | SVGElement} element
 * @param {string} name
 * @param {unknown} value
 * @param {unknown} before
 */
function set(element, name, value, before) {
  if (name === "key" || name === "ref") return;
  if (name === "style") {
    for (const property of Object.keys(before ?? {})) element.style.removeProperty(property);
    for (const [property, text] of Object.entries(value ?? {})) element.style.setProperty(property, String(text));
  } else if (name.startsWith("on")) {
    if (before) element.removeEventListener(name.slice(2), /** @type {EventListener} */ (before));
    if (value) element.addEventListener(name.slice(2), /** @type {EventListener} */ (value));
  } else if (name === "value" || name === "checked") {
    Reflect.set(element, name, value ?? "");
  } else if (value === undefined || value === null || (value === false && !name.startsWith("aria-"))) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value === true && !name.startsWith("aria-") ? "" : String(value));
  }
}
