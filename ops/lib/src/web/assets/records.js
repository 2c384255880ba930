// The records of a log, or of a topic: paged by offset or time, or followed, and filtered by key or text.
// For all partitions of a topic, it requests a page of each, and the address has an offset for each.

import { Refused, html, request, update } from "./common.js";
import { count, localTime, size } from "./format.js";
import { go, link, route } from "./route.js";
import { button } from "./table.js";
import { block, kindOf, oneLine } from "./value.js";

/**
 * @typedef {import("./value.js").Field} Field
 * @typedef {{ offset: string, timestamp_ms: string | null, key: Field | null, value: Field | null,
 *   headers: [Field, Field | null][], header_count: number }} Entry
 * A page holds all matching records from `start` to before `next`.
 * @typedef {{ log_id: number, first_offset: string, stable_end: string, end_offset: string, start: string,
 *   next: string, records: Entry[] }} Page
 */

const TIMEOUT_MS = 12_000;
const [PAGE_SIZE, FOLLOWED_COUNT_MAX] = [25, 100];
/** A larger topic is shown one partition at a time. */
const MERGED_COUNT_MAX = 32;
const PREVIEW_LENGTH_MAX = 300;
/** The parameters that select records. An address has at most one. */
const POSITIONS = ["from", "before", "time", "offset", "follow"];
const NO_POSITION = Object.fromEntries(POSITIONS.map((it) => [it, undefined]));
const FILTERS = ["key", "text"];

/** @param {URLSearchParams} params */
const isFiltered = (params) => FILTERS.some((it) => params.has(it));

/** @param {string} offset */
const after = (offset) => String(BigInt(offset) + 1n);

/** @param {import("./route.js").Changes} position */
const seek = (position) => go({ ...NO_POSITION, ...position });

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
function recordItem(log, record, isAlone, partition) {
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
  const item = html(
    "details",
    { "data-offset": offset, "data-page": partition ?? 0, ...(isAlone ? { open: "" } : {}) },
    summary,
  );
  item.addEventListener("toggle", () => item.append(recordBody(log, record, isAlone)), { once: true });
  return item;
}

/**
 * Takes up to `limit` records by timestamp, each page's in their order, and narrows the pages to them.
 * @param {Page[]} pages
 * @param {boolean} isBackward Whether to take the newest.
 * @param {number} limit
 * @returns The records and their pages' indexes, oldest first.
 */
function merge(pages, isBackward, limit) {
  const queues = pages.map((it, at) => ({ at, left: isBackward ? [...it.records].reverse() : [...it.records] }));
  /** @param {{ left: Entry[] }} queue */
  const rank = ({ left }) => Number(left[0].timestamp_ms) * (isBackward ? -1 : 1);
  const taken = [];
  while (taken.length < limit) {
    const [first] = queues.filter((it) => it.left.length > 0).sort((a, b) => rank(a) - rank(b));
    if (!first) break;
    taken.push({ at: first.at, record: first.left.splice(0, 1)[0] });
  }
  for (const { at, left } of queues.filter((it) => it.left.length > 0)) {
    if (isBackward) pages[at].start = after(left[0].offset);
    else pages[at].next = left[0].offset;
  }
  return isBackward ? taken.reverse() : taken;
}

/** @type {(pages: Page[], params: URLSearchParams) => string} */
function whyEmpty(pages, params) {
  if (params.has("follow")) return "Waiting for records.";
  if (isFiltered(params)) return "No record in this range matches.";
  if (params.has("offset")) return `There is no committed record at offset ${params.get("offset")}.`;
  if (pages.some((it) => it.start !== it.next)) return "The records in this range were compacted or aborted.";
  if (pages.every((it) => it.first_offset === it.stable_end)) return "There are no records.";
  if (params.has("time")) return "No record has a timestamp at or after that time.";
  return params.has("before") ? "There are no older records." : "There are no newer records.";
}

/**
 * Why records are missing at either end of a log's page.
 * @type {(log: string, page: Page, asked: string | null) => string[]}
 */
function omissions(log, { first_offset: first, stable_end: end, end_offset: logEnd, next }, asked) {
  const notes = [];
  if (asked && BigInt(asked) < BigInt(first)) notes.push(`The records of ${log} before offset ${first} were trimmed.`);
  if (next === end && end !== logEnd)
    notes.push(`A transaction is open in ${log} from offset ${end}. Later records appear when it ends.`);
  return notes;
}

/**
 * How far a filter has searched.
 * @type {(pages: Page[]) => string}
 */
function searched(pages) {
  /** @type {(from: "start" | "first_offset", to: "next" | "stable_end") => string} */
  const total = (from, to) => count(pages.reduce((sum, it) => sum + Number(BigInt(it[to]) - BigInt(it[from])), 0));
  const [part, all] = [total("start", "next"), total("first_offset", "stable_end")];
  const limit = `A page ends after ${PAGE_SIZE} matches, or 64 reads of each log. Older and Newer continue.`;
  return part === all ? `Searched all ${all} offsets.` : `Searched ${part} of ${all} offsets. ${limit}`;
}

/**
 * The request for the log with this index among those shown.
 * @type {(log: string, at: number, params: URLSearchParams, followed?: Page) => URLSearchParams}
 */
function queryFor(log, at, params, followed) {
  const query = new URLSearchParams({ log });
  for (const [key, value] of params) {
    if (key === "time" || FILTERS.includes(key)) query.set(key, value);
    else if (key !== "follow" && POSITIONS.includes(key)) query.set(key, value.split("_")[at] ?? "0");
  }
  if (followed) query.set("follow", followed.next);
  return query;
}

/** @type {(attributes: import("./common.js").Attributes) => HTMLInputElement} */
const input = (attributes) => /** @type {HTMLInputElement} */ (html("input", attributes));

/** @type {(field: HTMLInputElement, action: () => void) => HTMLElement} */
function form(field, action) {
  field.required = true;
  const element = html("form", { class: "row" }, field, html("button", { "aria-label": `Go to ${field.id}` }, "Go"));
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    action();
  });
  return element;
}

/**
 * @param {string} name
 * @param {boolean} isTopic
 */
export function recordsCard(name, isTopic) {
  /** @type {Page[]} */
  let pages = [];
  /** The selection that was last requested, whether it must be requested again, and whether a reply is due. */
  let [selection, isStale, isLoading] = ["", true, false];
  let [requestCount, partitionCount, hasSkipped] = [0, 1, false];

  /** @param {import("./route.js").Changes} position */
  const restart = (position) => {
    isStale = true;
    seek(position);
  };
  /** @param {"start" | "next"} side */
  const edge = (side) => pages.map((it) => it[side]).join("_");
  const oldest = button("Oldest", () => restart({ from: 0, order: "oldest" }));
  const older = button("‹ Older", () => seek({ before: edge("start") }), { id: "older" });
  const newer = button("Newer ›", () => seek({ from: edge("next") }), { id: "newer" });
  const newest = button("Newest", () => restart({ order: undefined }));
  const follow = button(
    "Follow",
    () => seek(route().params.has("follow") ? { before: edge("next") } : { follow: 1, order: undefined }),
    { id: "follow" },
  );
  const offset = input({
    id: "offset",
    inputmode: "numeric",
    pattern: "\\s*[0-9][0-9,]*\\s*",
    size: 12,
    placeholder: "Offset",
    title: "An offset",
    "aria-label": "Offset",
  });
  const time = input({ id: "time", type: "datetime-local", step: 1, "aria-label": "Time" });
  const partition = input({ id: "partition", type: "number", min: 0, placeholder: "all" });
  partition.addEventListener("change", () => {
    // Offsets mean nothing in another partition, but a time does.
    if (partition.reportValidity())
      go({
        partition: partition.value && partition.valueAsNumber,
        from: undefined,
        before: undefined,
        offset: undefined,
      });
  });
  const offsetForm = form(offset, () => restart({ from: offset.value.replace(/\D/g, ""), order: "oldest" }));
  const filters = [
    input({ id: "key", size: 14, maxlength: 256, placeholder: "Key equals", "aria-label": "Key equals" }),
    input({ id: "text", size: 18, maxlength: 256, placeholder: "Record contains", "aria-label": "Record contains" }),
  ];
  const filterForm = html("form", { class: "row" }, ...filters, html("button", {}, "Filter"));
  filterForm.addEventListener("submit", (event) => {
    event.preventDefault();
    isStale = true;
    go({ offset: undefined, ...Object.fromEntries(filters.map((it) => [it.id, it.value])) });
  });
  const controls = html(
    "div",
    { class: "row controls" },
    ...(isTopic ? [html("label", {}, "Partition ", partition)] : []),
    html("div", { class: "row" }, oldest, older, newer, newest, follow),
    offsetForm,
    form(time, () => restart({ time: new Date(time.value).getTime(), order: "oldest" })),
    filterForm,
  );
  const range = html("span", { id: "range", class: "muted" });
  const notes = html("div", { id: "notes", class: "notes", role: "status" });
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const head = html(
    "div",
    { class: "records-head" },
    ...["Offset", `Time (${zone})`, "Key", "Value"].map((it) => html("span", {}, it)),
  );
  const list = html("div", { id: "records", class: "records" });
  const element = html(
    "section",
    { class: "card" },
    html("div", { class: "row" }, html("h2", {}, "Records"), range),
    controls,
    notes,
    head,
    list,
  );

  /** @param {string[]} texts */
  function showState(texts) {
    update(
      notes,
      texts.map((it) => html("p", {}, it)),
    );
    head.hidden = list.childElementCount === 0;
    older.ariaDisabled = String(pages.every((it) => it.start === it.first_offset));
    // The log may have grown, so the last page does not disable this.
    newer.ariaDisabled = String(pages.length === 0 || follow.ariaPressed === "true");
    const [{ first_offset: first = "", stable_end: end = "" } = {}] = pages;
    const offsets = first === end ? "" : `offsets ${first} to ${BigInt(end) - 1n}`;
    update(range, [pages.length > 1 ? "of all partitions by time, as partition:offset" : offsets]);
    element.style.setProperty("--offset", `${Math.max(4, ...pages.map((it) => it.next.length)) + 6}ch`);
  }

  /** @type {(logs: string[], replies: Page[], params: URLSearchParams, followed: Page[]) => void} */
  function show(logs, replies, params, followed) {
    const isBackward = !["from", "time", "offset"].some((it) => params.has(it));
    const items = merge(replies, isBackward, followed.length > 0 ? FOLLOWED_COUNT_MAX : PAGE_SIZE).map(
      ({ at, record }) => recordItem(logs[at], record, params.has("offset"), logs.length > 1 ? at : undefined),
    );
    if (params.has("follow") || params.get("order") !== "oldest") items.reverse();
    const texts = replies.flatMap((page, at) => {
      const query = queryFor(logs[at], at, params);
      return omissions(logs[at], page, query.get("offset") ?? query.get("from"));
    });
    pages = replies;
    const areSameLogs = pages.every((it, at) => it.log_id === followed[at]?.log_id);
    if (areSameLogs && pages.every((it, at) => it.start === followed[at].next)) {
      list.prepend(...items);
      pages.forEach((it, at) => (it.start = followed[at].start));
      for (const item of [...list.querySelectorAll("details")].slice(FOLLOWED_COUNT_MAX).reverse()) {
        pages[Number(item.dataset.page)].start = after(item.dataset.offset ?? "");
        item.remove();
      }
    } else {
      list.replaceChildren(...items);
      hasSkipped = areSameLogs;
    }
    if (isFiltered(params)) texts.push(searched(pages));
    if (hasSkipped) texts.push("Some records arrived faster than this page shows them, and were skipped.");
    showState(list.childElementCount === 0 ? [...texts, whyEmpty(pages, params)] : texts);
  }

  /** Loads what the address selects. A page that is not followed is loaded once, unless it fails or is empty. */
  async function refresh(newPartitionCount = partitionCount) {
    partitionCount = newPartitionCount;
    const { params } = route();
    const chosen = params.get("partition") ?? (partitionCount > MERGED_COUNT_MAX ? "0" : undefined);
    const numbers = chosen === undefined ? Array.from({ length: partitionCount }, (_, at) => at) : [chosen];
    const logs = isTopic ? numbers.map((it) => `${name}-${it}`) : [name];
    const isFollowing = params.has("follow");
    const wanted = JSON.stringify([logs, ...[...POSITIONS, ...FILTERS, "order"].map((it) => params.get(it))]);
    const isSame = wanted === selection;
    partition.max = String(partitionCount - 1);
    if (isSame && (isLoading || !(isStale || isFollowing))) return;
    if (!isSame) {
      partition.value = chosen ?? "";
      for (const it of filters) it.value = params.get(it.id) ?? "";
      offsetForm.hidden = logs.length > 1;
      offset.value = params.get("from") ?? params.get("offset") ?? "";
      time.value = params.has("time") ? (localTime(Number(params.get("time")))?.slice(0, 19) ?? "") : "";
      follow.ariaPressed = String(isFollowing);
      if (isFollowing) pages = [];
    }
    const followed = isFollowing ? pages : [];
    [selection, isLoading] = [wanted, true];
    const id = ++requestCount;
    const asked = logs.map((log, at) => request(`api/records?${queryFor(log, at, params, followed[at])}`, TIMEOUT_MS));
    /** @type {Page[] | Error} */
    const replies = await Promise.all(asked).catch((error) => error);
    if (id !== requestCount) return;
    isLoading = false;
    isStale = replies instanceof Error || (replies.every((it) => it.start === it.next) && !params.has("time"));
    if (!(replies instanceof Error)) return show(logs, replies, params, followed);
    if (followed.length === 0 || (replies instanceof Refused && replies.status < 429)) {
      pages = [];
      list.replaceChildren();
    }
    showState([
      `Cannot show the records: ${replies instanceof Refused ? replies.message : "the node does not answer"}.`,
    ]);
  }

  showState([]);
  return { element, refresh };
}
