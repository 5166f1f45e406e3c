// Tables that filter as one types. However many rows there are, one page of them is in the document.

import { amend, here } from "./address.js";
import { h, kept } from "./dom.js";
import { number } from "./format.js";
import { note, quiet } from "./widgets.js";

const PAGE_ROWS = 50;
/** Rows never change, so what is searched of one is made once. @type {WeakMap<object, string>} */
const searched = new WeakMap();

/**
 * Return the rows that have all the words.
 * @template {object} T
 * @param {T[]} all @param {string} query @param {(row: T) => string} textOf
 */
export function matching(all, query, textOf) {
  const words = query.toLowerCase().split(/\s+/).filter(Boolean);
  if (!words.length) return all;
  return all.filter((row) => {
    const text = searchText(row, textOf);
    return words.every((word) => text.includes(word));
  });
}

/** @template {object} T @param {T} row @param {(row: T) => string} textOf */
export function searchText(row, textOf) {
  let text = searched.get(row);
  if (text === undefined) searched.set(row, (text = textOf(row).toLowerCase()));
  return text;
}

/** @template {object} T @param {string} label @param {T[]} some @param {Column<T>[]} columns */
export function table(label, some, columns) {
  const head = columns.map(([name, , classes]) => h("th", { scope: "col", class: classes }, name));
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
  const [some, pager] = paged(`${label} ${filterWords()}`, found, size);
  return [
    some.length ? table(label, some, columns) : note(filterWords() ? "Nothing matches." : "None."),
    pager,
  ];
}

/**
 * Return a table with its filter.
 * @template {object} T
 * @param {string} label @param {T[]} all @param {(row: T) => string} textOf @param {Column<T>[]} columns
 */
export function list(label, all, textOf, columns, size = PAGE_ROWS) {
  const found = matching(all, filterWords(), textOf);
  return h("div", null, filter(label, found.length, all.length), pagedTable(label, found, columns, size));
}
