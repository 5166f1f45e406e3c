// Tables that filter as one types, and sort by a column. However many rows there are, one page of them is in the document.

import { amend, here } from "./address.js";
import { h, kept } from "./dom.js";
import { number } from "./format.js";
import { natural } from "./model.js";
import { note, quiet } from "./widgets.js";

const PAGE_ROWS = 25;
/** The last search of each list: one more letter only narrows it. @type {WeakMap<object, {query: string, found: any[]}>} */
const searches = new WeakMap();
/** The last order of each list. @type {WeakMap<object, {by?: string, rows: any[]}>} */
const sorts = new WeakMap();

/**
 * Return the rows that have each word in one of their texts.
 * @template {object} T
 * @param {T[]} all @param {string} query @param {(row: T) => string[]} textsOf
 */
export function matching(all, query, textsOf) {
  const last = searches.get(all);
  /** @type {T[]} */
  let found = last && query.startsWith(last.query) ? last.found : all;
  for (const word of last?.query === query ? [] : query.split(/\s+/).filter(Boolean)) {
    const pattern = new RegExp(word.replace(/\W/g, "\\$&"), "i");
    const has = (/** @type {string} */ text) => pattern.test(text);
    found = found.filter((row) => textsOf(row).some(has));
  }
  searches.set(all, { query, found });
  return found;
}

/** @param {Child} child @returns {string} */
function textOf(child) {
  if (Array.isArray(child)) return child.map(textOf).join("");
  return child && typeof child === "object" ? textOf(child.children) : String(child || "");
}

/** @template T @param {Column<T>} column */
const orderOf = ([, cell, classes, order]) =>
  order ?? (classes?.includes("number") ? undefined : (/** @type {T} */ row) => textOf(cell(row)));

/** The address says how a table is sorted: `sort=tasks.CPU.descending`. @param {string} label */
function sorting(label) {
  const [table, name, direction] = here.query.sort?.split(".") ?? [];
  return table === label ? { name, direction } : {};
}

/** @template T @param {string} label @param {T[]} all @param {Column<T>[]} columns @returns {T[]} */
function sorted(label, all, columns) {
  const { name, direction } = sorting(label);
  const column = columns.find(([title]) => title === name);
  const order = column && orderOf(column);
  if (!order) return all;
  const last = sorts.get(all);
  if (last && last.by === here.query.sort) return last.rows;
  const sign = direction === "descending" ? -1 : 1;
  const rows = all
    .map((row) => ({ row, by: order(row) }))
    .sort(({ by: a }, { by: b }) => sign * (typeof a === "number" ? a - Number(b) : natural(a, String(b))))
    .map(({ row }) => row);
  sorts.set(all, { by: here.query.sort, rows });
  return rows;
}

/** Clicks sort up, down, and as at first. @template T @param {string} label @param {Column<T>} column */
function heading(label, column, isSortable = false) {
  const [name, , classes] = column;
  if (!isSortable || !name || !orderOf(column)) return h("th", { scope: "col", class: classes }, name);
  const direction = sorting(label).name === name && sorting(label).direction;
  const next = direction ? direction === "ascending" && "descending" : "ascending";
  const onclick = () => amend({ sort: next ? `${label}.${name}.${next}` : "" });
  return h("th", { scope: "col", class: classes, "aria-sort": direction }, h("button", { onclick }, name));
}

/** @template {object} T @param {string} label @param {T[]} some @param {Column<T>[]} columns */
export function table(label, some, columns, isSortable = false) {
  const head = columns.map((column) => heading(label, column, isSortable));
  const body = some.map((row) =>
    h(
      "tr",
      { key: "id" in row ? String(row.id) : undefined },
      columns.map(([, cell, classes]) => h("td", { class: classes }, cell(row))),
    ),
  );
  return h(
    "div.table",
    null,
    h("table", { "aria-label": label }, h("thead", null, h("tr", null, head)), h("tbody", null, body)),
  );
}

/**
 * Return one page of items, and the buttons that turn it.
 * @template T
 * @param {string} key @param {T[]} all @param {number} size
 * @returns {[T[], Child]}
 */
export function paged(key, all, size) {
  const state = kept(`page of ${key}`, () => ({ page: 0 }));
  const last = Math.max(0, Math.ceil(all.length / size) - 1);
  const page = Math.min(state.page, last);
  const some = all.slice(page * size, (page + 1) * size);
  const pager = h(
    "div.pager",
    null,
    quiet(`${number(page * size + 1)}–${number(page * size + some.length)} of ${number(all.length)}`),
    h("button", { disabled: page === 0, onclick: () => (state.page = page - 1) }, "Previous"),
    h("button", { disabled: page === last, onclick: () => (state.page = page + 1) }, "Next"),
  );
  return [some, last > 0 && pager];
}

/** The words of the page's filter, which are part of its address. */
export const filterWords = () => here.query.q ?? "";

/** @param {string} label @param {number} found @param {number} all */
export function filter(label, found, all) {
  const name = `Filter ${label}`;
  return h(
    "div.filter",
    null,
    h("input", {
      type: "search",
      "aria-label": name,
      placeholder: name,
      value: filterWords(),
      oninput: (event) => amend({ q: event.target.value }),
    }),
    h("span.quiet", { role: "status" }, filterWords() && `${number(found)} of ${number(all)}`),
  );
}

/** @template {object} T @param {string} label @param {T[]} found @param {Column<T>[]} columns */
export function pagedTable(label, found, columns, size = PAGE_ROWS) {
  const [some, pager] = paged(
    `${label} ${filterWords()} ${here.query.sort}`,
    sorted(label, found, columns),
    size,
  );
  return [
    some.length ? table(label, some, columns, true) : note(filterWords() ? "Nothing matches." : "None."),
    pager,
  ];
}

/**
 * Return a table with its filter.
 * @template {object} T
 * @param {string} label @param {T[]} all @param {(row: T) => string[]} textsOf @param {Column<T>[]} columns
 */
export function list(label, all, textsOf, columns, size = PAGE_ROWS) {
  const found = matching(all, filterWords(), textsOf);
  return h("div", null, filter(label, found.length, all.length), pagedTable(label, found, columns, size));
}
