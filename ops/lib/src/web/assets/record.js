// One record in a list: a line that opens to its key, headers and value.

import { html } from "./common.js";
import { count, localTime, size } from "./format.js";
import { link } from "./route.js";
import { block, kindOf, oneLine } from "./value.js";

/**
 * @typedef {import("./value.js").Field} Field
 * @typedef {import("./reading.js").Entry} Entry
 */

const PREVIEW_LENGTH_MAX = 300;

/** @type {(label: string, field: Field) => HTMLElement} */
function part(label, field) {
  const cut = field.shown < field.size ? ` · cut after ${size(field.shown)}` : "";
  return html(
    "div",
    {},
    html("dt", {}, `${label} · ${kindOf(field)}, ${size(field.size)}${cut}`),
    html("dd", {}, block(field)),
  );
}

/** @type {(log: string, record: Entry, isAlone: boolean) => HTMLElement} */
function recordBody(log, { offset, key, value, headers, header_count: headerCount }, isAlone) {
  const body = html("dl", { class: "record" });
  if (key) body.append(part("Key", key));
  if (headerCount > 0) {
    /** @param {Field | null} it */
    const text = (it) => oneLine(it) + (it && it.shown < it.size ? `… (cut from ${size(it.size)})` : "");
    const cut = headers.length < headerCount ? ` · the first ${headers.length} of ${count(headerCount)}` : "";
    const lines = headers.map(([name, value]) =>
      html("div", {}, html("span", { class: "blue" }, text(name)), `: ${text(value)}`),
    );
    body.append(html("div", {}, html("dt", {}, `Headers${cut}`), html("dd", {}, html("pre", {}, ...lines))));
  }
  body.append(value ? part("Value", value) : html("dt", {}, "The value is null."));
  const isCut = value && value.shown < value.size;
  if (!isAlone)
    body.append(
      html("dd", {}, link("logs", log, isCut ? "Show more of this record" : "Link to this record", { offset })),
    );
  else if (isCut)
    body.append(html("dd", {}, `'ringwood read ${log} --from ${offset} --count 1 --raw' prints all of it.`));
  return body;
}

/** @type {(log: string, record: Entry, isAlone: boolean, partition?: number) => HTMLElement} */
export function recordItem(log, record, isAlone, partition) {
  const { offset, timestamp_ms: millis, key, value } = record;
  const time = millis === null ? "" : (localTime(Number(millis))?.replace("T", " ") ?? `${millis} ms`);
  const summary = html(
    "summary",
    {},
    html("span", {}, partition === undefined ? "" : html("span", { class: "muted" }, `${partition}:`), offset),
    html("span", { class: "muted" }, time),
    html("span", {}, key ? oneLine(key).slice(0, PREVIEW_LENGTH_MAX) : ""),
    html("span", value?.text ? {} : { class: "muted" }, oneLine(value).slice(0, PREVIEW_LENGTH_MAX) || "empty"),
  );
  const item = html("details", { "data-offset": offset, ...(isAlone ? { open: "" } : {}) }, summary);
  item.addEventListener("toggle", () => item.append(recordBody(log, record, isAlone)), { once: true });
  return item;
}
