// Pages are functions that describe what they show. This brings the document in line with that, touching only
// what differs, so focus, selection and scrolling survive. Strings only ever become text nodes.

const SVG = new Set(["svg", "path"]);
/** @type {WeakMap<Node, View>} */
const shown = new WeakMap();
/** @type {Map<string, {value: any, stop: AbortController, frame: number}>} */
const states = new Map();
/** @type {() => Child} */
let page = () => null;
let frame = 0;
let isDue = false;

/**
 * Describe an element.
 * @param {string} selector a tag with its classes, such as `p.quiet`
 * @param {Props | null} [props]
 * @param {Child[]} children
 * @returns {View}
 */
export function h(selector, props, ...children) {
  const [tag, ...classes] = selector.split(".");
  const all = [...classes, props?.class].filter(Boolean).join(" ");
  return { tag, props: { ...props, class: all || null }, children: flat(children) };
}

/**
 * What is left out keeps its place as empty text, so that its siblings stay the same elements.
 * @param {Child} child
 * @returns {(View | string)[]}
 */
function flat(child) {
  if (Array.isArray(child)) return child.flatMap(flat);
  if (child === false || child === null || child === undefined) return [""];
  return [typeof child === "number" ? String(child) : child];
}

/**
 * Return state that lasts for as long as each drawing asks for it; then its signal is aborted.
 * @template T
 * @param {string} key
 * @param {(signal: AbortSignal) => T} make
 * @returns {T}
 */
export function kept(key, make) {
  let state = states.get(key);
  if (!state) {
    const stop = new AbortController();
    states.set(key, (state = { value: make(stop.signal), stop, frame }));
  }
  state.frame = frame;
  return state.value;
}

/** @param {() => Child} describe */
export function mount(describe) {
  page = describe;
  redraw();
}

/** Draw before the next frame. Event handlers need not call it. */
export function redraw() {
  if (!isDue) requestAnimationFrame(draw);
  isDue = true;
}

function draw() {
  isDue = false;
  frame++;
  /** @type {(() => void)[]} */
  const hooks = [];
  patch(/** @type {HTMLElement} */ (document.getElementById("console")), flat(page()), hooks);
  for (const hook of hooks) hook();
  for (const [key, state] of states) {
    if (state.frame !== frame) {
      states.delete(key);
      state.stop.abort();
    }
  }
}

/** @param {Element} parent @param {(View | string)[]} views @param {(() => void)[]} hooks */
function patch(parent, views, hooks) {
  const old = [...parent.childNodes];
  const byKey = new Map(old.map((node, place) => [shown.get(node)?.props.key ?? place, node]));
  const nodes = views.map((view, place) => {
    const key = typeof view === "string" ? place : (view.props.key ?? place);
    const node = byKey.get(key);
    byKey.delete(key);
    return typeof view === "string" ? asText(node, view) : asElement(node, view, hooks);
  });
  /** @type {Set<Node>} */
  const staying = new Set(nodes);
  for (const node of old) if (!staying.has(node)) node.remove();
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {Node | undefined} node @param {string} text */
function asText(node, text) {
  if (!(node instanceof Text)) return new Text(text);
  if (node.data !== text) node.data = text;
  return node;
}

/** @param {Node | undefined} node @param {View} view @param {(() => void)[]} hooks */
function asElement(node, view, hooks) {
  const space = SVG.has(view.tag) ? "2000/svg" : "1999/xhtml";
  const element = /** @type {HTMLElement} */ (
    node && shown.get(node)?.tag === view.tag
      ? node
      : document.createElementNS(`http://www.w3.org/${space}`, view.tag)
  );
  const before = shown.get(element)?.props ?? {};
  const { props } = view;
  shown.set(element, view);
  patch(element, view.children, hooks);
  for (const name in { ...before, ...props }) {
    const value = props[name];
    if (name === "drawn") hooks.push(() => props.drawn?.(element));
    else if (name === "key" || value === before[name]) continue;
    else if (name === "style") restyle(element, before.style ?? {}, props.style ?? {});
    else if (name === "value") /** @type {HTMLInputElement} */ (element).value = String(value ?? "");
    else if (name.startsWith("on")) element.addEventListener(name.slice(2), dispatch);
    else if (value === false || value === null || value === undefined) element.removeAttribute(name);
    else element.setAttribute(name, String(value));
  }
  return element;
}

/** @param {HTMLElement} element @param {Params} before @param {Params} style */
function restyle(element, before, style) {
  for (const name in { ...before, ...style }) {
    if (style[name] !== before[name]) element.style.setProperty(name, String(style[name] ?? ""));
  }
}

/** @param {Event} event */
function dispatch(event) {
  const handler = shown.get(/** @type {Node} */ (event.currentTarget))?.props[`on${event.type}`];
  if (typeof handler === "function") handler(event);
  redraw();
}
