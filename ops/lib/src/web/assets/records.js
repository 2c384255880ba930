// The card with the records of a log, or of a topic: paged by offset or time, or followed, and filtered by key or text.
// For all partitions of a topic, the address has an offset for each.

import { html, update } from "./common.js";
import { count, localTime } from "./format.js";
import { FILTERS, Reading } from "./reading.js";
import { RecordList } from "./record-list.js";
import { go, route } from "./route.js";
import { button } from "./table.js";

/** How often a reading shows its progress. One that is quicker shows none. */
const PROGRESS_MS = 300;
/** An empty page is read again after this many times as long as it took, which bounds the load of a wide topic. */
const EMPTY_PAUSE_FACTOR = 10;
/** The parameters that select records. An address has at most one. */
const POSITIONS = ["from", "before", "time", "offset", "follow"];
const NO_POSITION = Object.fromEntries(POSITIONS.map((it) => [it, undefined]));

/** @param {import("./route.js").Changes} position */
const seek = (position) => go({ ...NO_POSITION, ...position });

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
  const list = new RecordList(name, isTopic);
  let reading = new Reading([], new URLSearchParams());
  /** What `reading` is for. An empty one makes the next refresh read again. */
  let selection = "";
  let isRunning = false;
  /** The time from which an empty page is read again. */
  let emptyUntil = 0;
  let partitionCount = 1;

  /** @param {import("./route.js").Changes} position */
  const restart = (position) => {
    selection = "";
    seek(position);
  };
  const oldest = button("Oldest", () => restart({ from: 0, order: "oldest" }));
  const older = button("‹ Older", () => seek({ before: list.edge("start") }), { id: "older" });
  const newer = button("Newer ›", () => seek({ from: list.edge("next") }), { id: "newer" });
  const newest = button("Newest", () => restart({ order: undefined }));
  const follow = button(
    "Follow",
    () => seek(route().params.has("follow") ? { before: list.edge("next") } : { follow: 1, order: undefined }),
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
    selection = "";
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
  const bar = html("progress", { "aria-label": "Progress of reading" });
  const progressText = html("span", { class: "muted" });
  const stop = button("Stop", () => reading.stop(), { id: "stop" });
  const progress = html("div", { id: "progress", class: "row", hidden: "" }, progressText, bar, stop);
  const resume = button("Continue", () => void run(), { id: "continue", hidden: "" });
  const save = button("Save as JSON", () => list.save(), { id: "save" });
  const notes = html("div", { id: "notes", class: "notes", role: "status" });
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const head = html(
    "div",
    { class: "records-head" },
    ...["Offset", `Time (${zone})`, "Key", "Value"].map((it) => html("span", {}, it)),
  );
  const actions = html("div", { class: "row push" }, progress, resume, save);
  const element = html(
    "section",
    { class: "card" },
    html("div", { class: "row" }, html("h2", {}, "Records"), range, actions),
    controls,
    notes,
    head,
    list.element,
  );

  function showList() {
    const pages = list.pages();
    update(
      notes,
      list.notes.map((it) => html("p", {}, it)),
    );
    head.hidden = list.isEmpty();
    save.ariaDisabled = String(list.isEmpty());
    older.ariaDisabled = String(pages.every((it) => it.start === it.first_offset));
    // The log may have grown, so the last page does not disable this.
    newer.ariaDisabled = String(pages.length === 0 || follow.ariaPressed === "true");
    const [{ first_offset: first = "", stable_end: end = "" } = {}] = pages;
    const offsets = first === end ? "" : `offsets ${first} to ${BigInt(end) - 1n}`;
    update(range, [reading.parts.length > 1 ? "of all partitions by time, as partition:offset" : offsets]);
    element.style.setProperty("--offset", `${Math.max(4, ...pages.map((it) => it.next.length)) + 7}ch`);
  }

  function showProgress() {
    const { parts } = reading;
    const doneCount = parts.filter((it) => it.isDone).length;
    progress.hidden = false;
    bar.setAttribute("value", String(reading.progress()));
    update(progressText, [
      parts.length > 1 ? `Read ${count(doneCount)} of ${count(parts.length)} partitions` : "Reading",
    ]);
    // New records of a followed page are added when all logs have answered, so that they are in order.
    if (reading.followed.length > 0) return;
    list.show(reading);
    showList();
  }

  async function run() {
    const own = reading;
    const startedAt = performance.now();
    const timer = setInterval(() => own === reading && showProgress(), PROGRESS_MS);
    isRunning = true;
    resume.hidden = true;
    await own.run();
    clearInterval(timer);
    if (own !== reading) return;
    isRunning = false;
    emptyUntil = performance.now() + EMPTY_PAUSE_FACTOR * (performance.now() - startedAt);
    const hadFocus = document.activeElement === stop;
    progress.hidden = true;
    resume.hidden = !own.isStopped;
    if (hadFocus) resume.focus();
    list.show(own);
    showList();
  }

  /** @param {Reading} next */
  function start(next) {
    reading.stop();
    reading = next;
    return run();
  }

  /** @type {(params: URLSearchParams, isMerged: boolean) => void} */
  function fillControls(params, isMerged) {
    partition.value = params.get("partition") ?? "";
    for (const it of filters) it.value = params.get(it.id) ?? "";
    offsetForm.hidden = isMerged;
    offset.value = params.get("from") ?? params.get("offset") ?? "";
    time.value = params.has("time") ? (localTime(Number(params.get("time")))?.slice(0, 19) ?? "") : "";
    follow.ariaPressed = String(params.has("follow"));
  }

  /** Reads what the address selects. A page that is not followed is read once, unless a log fails or it is empty. */
  async function refresh(newPartitionCount = partitionCount) {
    partitionCount = newPartitionCount;
    partition.max = String(partitionCount - 1);
    const { params } = route();
    const chosen = params.get("partition");
    const numbers = chosen === null ? Array.from({ length: partitionCount }, (_, at) => at) : [chosen];
    const logs = isTopic ? numbers.map((it) => `${name}-${it}`) : [name];
    const wanted = JSON.stringify([logs, ...[...POSITIONS, ...FILTERS, "order"].map((it) => params.get(it))]);
    if (wanted !== selection) {
      selection = wanted;
      fillControls(params, logs.length > 1);
      return start(new Reading(logs, params));
    }
    if (isRunning || reading.isStopped) return;
    if (params.has("follow")) return start(new Reading(logs, params, list.covered));
    if (reading.parts.some((it) => it.error)) return run();
    const isEmpty = list.pages().every((it) => it.start === it.next);
    if (isEmpty && !params.has("time") && performance.now() >= emptyUntil) return start(new Reading(logs, params));
  }

  showList();
  return { element, refresh, close: () => reading.stop() };
}
