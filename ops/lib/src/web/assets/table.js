// Tables. The node searches, sorts and pages them, so that they stay small in any cluster.

import { badge, html, update } from "./common.js";
import { count, size } from "./format.js";
import { go, link, route } from "./route.js";

/**
 * @template Row
 * @typedef {{ total: number, matching: number, page: number, first: number, rows: Row[] }} Table
 */
/**
 * @typedef {{ name: string, leader: string | null, term: string | null, end_offset: string | null,
 *   size_bytes: string | null, lag_bytes: number | null, replicas: [string, string][] }} LogRow
 * Headings, each with the field of a row by which it sorts, or with none. `#` marks a column of numbers.
 * @typedef {Record<string, string>} Columns
 * The parameters of the address that hold a table's state.
 * @typedef {{ search: string, page: string, sort: string }} Keys
 */

/** @type {Record<string, string>} */
const STATE_TONES = { leader: "good", follower: "plain", learner: "blue", catch_up: "warn", candidate: "warn" };

/** @param {(Node | string)[]} children */
export const cell = (...children) => html("td", {}, ...children);
/** @param {string} text */
export const number = (text) => html("td", { class: "number" }, text);
/** @param {string} text */
export const note = (text) => html("span", { class: "muted" }, ` ${text}`);
/** @type {(kind: string, name: string) => HTMLElement} */
export const nameCell = (kind, name) => html("td", { title: name }, link(kind, name));
/** @type {(state: string, text?: string) => HTMLElement} */
export const stateBadge = (state, text = state) =>
  badge(STATE_TONES[state] ?? "bad", text.replace(/catch_up$/, "catch-up"));

/** @type {(text: string, action: () => void, attributes?: import("./common.js").Attributes) => HTMLElement} */
export function button(text, action, attributes = {}) {
  const element = html("button", { type: "button", ...attributes }, text);
  element.addEventListener("click", () => element.ariaDisabled === "true" || action());
  return element;
}

/** @type {Keys} */
const MAIN_KEYS = { search: "search", page: "page", sort: "sort" };

export const LOG_COLUMNS = {
  Log: "name",
  Leader: "leader",
  "#Term": "term",
  "#End offset": "end_offset",
  "#Size": "size_bytes",
  "#Lag": "lag_bytes",
  Followers: "",
};

/** @param {LogRow} log */
export function logRow(log) {
  const followers = log.replicas
    .filter(([, state]) => state !== "leader")
    .map(([node, state]) => stateBadge(state, state === "follower" ? node : `${node} ${state}`));
  return [
    nameCell("logs", log.name),
    cell(log.leader ?? badge("bad", "no leader")),
    number(count(log.term)),
    number(count(log.end_offset)),
    number(size(log.size_bytes)),
    number(size(log.lag_bytes)),
    cell(...followers),
  ];
}

/** @param {string} title */
const idOf = (title) => title.toLowerCase().replace(" ", "-");

/**
 * A column's heading. Clicks sort by it, then in reverse, and then restore the table's own order.
 * @param {string} label
 * @param {string} field
 * @param {Keys} keys
 */
function columnHead(label, field, keys) {
  const isNumber = label.startsWith("#");
  const text = label.replace("#", "");
  // The largest numbers are usually the interesting ones.
  const orders = isNumber ? [`-${field}`, field] : [field, `-${field}`];
  const sort = () => {
    const next = orders[orders.indexOf(route().params.get(keys.sort) ?? "") + 1];
    go({ [keys.sort]: next, [keys.page]: undefined });
  };
  const element = html("th", isNumber ? { class: "number" } : {}, field ? button(text, sort) : text);
  return {
    element,
    /** @param {string | null} order */
    show(order) {
      if (field && order === field) element.ariaSort = "ascending";
      else if (field && order === `-${field}`) element.ariaSort = "descending";
      else element.ariaSort = null;
    },
  };
}

/**
 * @param {string} title
 * @param {Columns} columns
 * @param {HTMLElement[]} controls
 */
export function tableCard(title, columns, keys = MAIN_KEYS, ...controls) {
  const heads = Object.entries(columns).map(([label, field]) => columnHead(label, field, keys));
  const headRow = html("tr", {}, ...heads.map((it) => it.element));
  const body = html("tbody", { id: idOf(title) });
  const table = html("table", { "aria-label": title }, html("thead", {}, headRow), body);
  const top = html("div", { class: "row" }, html("h2", {}, title), ...controls);
  return {
    element: html("section", { class: "card" }, top, html("div", { class: "scroll" }, table)),
    /**
     * Replaces single cells, so that a link keeps its focus while the numbers beside it change.
     * @param {HTMLElement[][]} rows
     */
    show(rows, empty = "") {
      const order = route().params.get(keys.sort);
      heads.forEach((it) => it.show(order));
      const lines = rows.length > 0 ? rows : [[html("td", { colspan: heads.length, class: "muted" }, empty)]];
      lines.forEach((line, at) => update(body.children[at] ?? body.appendChild(html("tr")), line));
      while (body.children.length > lines.length) body.lastChild?.remove();
    },
  };
}

/**
 * A table with a search and pages.
 * @param {string} title
 * @param {string} placeholder
 * @param {Columns} columns
 */
export function listCard(title, placeholder, columns, keys = MAIN_KEYS) {
  const [id, things] = [idOf(title), title.toLowerCase()];
  let shownPage = 0;
  /** @type {(text: string, name: string, step: number) => HTMLElement} */
  const turner = (text, name, step) =>
    button(text, () => go({ [keys.page]: shownPage + step || undefined }), {
      id: `${id}-${name.toLowerCase()}`,
      "aria-label": `${name} ${things}`,
    });
  const [previous, next] = [turner("‹", "Previous", -1), turner("›", "Next", 1)];
  const counter = html("span", { id: `${id}-count`, class: "muted" });
  const search = /** @type {HTMLInputElement} */ (
    html("input", {
      id: `${id}-search`,
      type: "search",
      maxlength: 200,
      placeholder,
      "aria-label": `Search ${things}`,
    })
  );
  search.addEventListener("input", () => go({ [keys.search]: search.value, [keys.page]: undefined }, "replaceState"));
  const card = tableCard(
    title,
    columns,
    keys,
    counter,
    html("div", { class: "row push pager" }, search, previous, next),
  );
  return {
    element: card.element,
    /**
     * @template Row
     * @param {Table<Row>} table
     * @param {(row: Row) => HTMLElement[]} cells
     */
    show({ total, matching, page, first, rows }, cells) {
      const query = route().params.get(keys.search) ?? "";
      if (search.value !== query) search.value = query;
      shownPage = page;
      const range = rows.length < matching ? `${count(first + 1)}–${count(first + rows.length)} of ` : "";
      update(counter, [`${range}${count(matching)}${matching < total ? " matching" : ""}`]);
      previous.ariaDisabled = String(page === 0);
      next.ariaDisabled = String(first + rows.length >= matching);
      card.show(rows.map(cells), total > 0 ? `No ${things} match “${query}”.` : `No ${things} to show.`);
    },
  };
}
