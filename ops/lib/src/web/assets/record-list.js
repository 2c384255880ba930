// The records that a page shows, the offsets that they cover, and the file that saves them.

import { Refused, html } from "./common.js";
import { notesOn } from "./notes.js";
import { FOLLOWED_COUNT_MAX, Reading, after } from "./reading.js";
import { recordItem } from "./record.js";

/**
 * @typedef {import("./reading.js").Entry} Entry
 * @typedef {import("./reading.js").Found} Found
 * @typedef {import("./reading.js").Page} Page
 */

/** The browser needs a file's URL until its download has begun. */
const FILE_LIFETIME_MS = 60_000;

export class RecordList {
  element = html("div", { id: "records", class: "records" });
  /** @type {string[]} */
  notes = [];
  /**
   * For each log, the offsets whose records are in the list. Undefined for a log that has not answered.
   * @type {(Page | undefined)[]}
   */
  covered = [];
  #reading = new Reading([], new URLSearchParams());
  /**
   * In the order of the list.
   * @type {Found[]}
   */
  #shown = [];
  /**
   * What the list had before the present reading of a followed page.
   * @type {Found[]}
   */
  #earlier = [];
  #hasSkipped = false;
  /**
   * A record keeps its element, and so stays open while others arrive.
   * @type {WeakMap<Entry, HTMLElement>}
   */
  #items = new WeakMap();

  /**
   * @param {string} name
   * @param {boolean} isTopic
   */
  constructor(name, isTopic) {
    this.name = name;
    this.isTopic = isTopic;
  }

  isEmpty() {
    return this.#shown.length === 0;
  }

  pages() {
    return this.covered.filter((it) => it !== undefined);
  }

  /**
   * The position in the address of the next page on one side. A log that has not answered keeps its position.
   * @param {"start" | "next"} side
   */
  edge(side) {
    return this.#reading.parts.map((it) => this.covered[it.at]?.[side] ?? it.position).join("_");
  }

  /**
   * Shows what a reading has found so far.
   * @param {Reading} reading
   */
  show(reading) {
    const { parts, params, followed } = reading;
    if (reading !== this.#reading) this.#earlier = this.#shown;
    this.#reading = reading;
    this.covered = parts.map((it) => it.page && { ...it.page, records: [] });
    this.#shown = [...reading.found];
    if (params.has("follow") || params.get("order") !== "oldest") this.#shown.reverse();
    if (followed.length > 0) this.#keepEarlier();
    else this.#hasSkipped = false;
    this.notes = notesOn(reading, this.pages(), this.isEmpty());
    if (this.#hasSkipped) this.notes.push("Some records arrived faster than this page shows them, and were skipped.");
    this.#draw();
  }

  /** Downloads the list. The notes go with it, because they say what it lacks. */
  save() {
    const records = this.#shown.map(({ part, record }) => {
      const partition = this.isTopic ? Number(part.log.slice(this.name.length + 1)) : undefined;
      return { log: part.log, partition, ...record };
    });
    const isComplete = this.#reading.parts.every((it) => it.isDone);
    const saved = { schema: "ringwood.console-records/v1", is_complete: isComplete, notes: this.notes, records };
    const href = URL.createObjectURL(new Blob([`${JSON.stringify(saved, null, 2)}\n`], { type: "application/json" }));
    html("a", { href, download: `${this.name.replace(/^\.|[^\w.-]/g, "_")}-records.json` }).click();
    setTimeout(() => URL.revokeObjectURL(href), FILE_LIFETIME_MS);
  }

  /** Keeps the earlier records of a followed page below the new ones, unless there is a gap between them. */
  #keepEarlier() {
    const { parts, followed } = this.#reading;
    let hasGap = false;
    let isForfeit = false;
    for (const { at, page, error } of parts) {
      const old = followed[at];
      if (!old) continue;
      // The log is gone, or the user has lost the right to read it.
      if (error instanceof Refused && error.status < 500) isForfeit = true;
      else if (!page) this.covered[at] = { ...old, start: old.next };
      else if (page.log_id !== old.log_id) isForfeit = true;
      else if (page.start !== old.next) hasGap = true;
    }
    if (hasGap || isForfeit) {
      this.#hasSkipped = hasGap;
      return;
    }
    this.covered = this.covered.map((it, at) => it && { ...it, start: followed[at]?.start ?? it.start });
    this.#shown.push(...this.#earlier);
    for (const { part, record } of this.#shown.splice(FOLLOWED_COUNT_MAX).reverse()) {
      const page = this.covered[part.at];
      if (page) page.start = after(record.offset);
    }
  }

  /** Leaves the elements that stay in their places, so that they keep the focus and selected text. */
  #draw() {
    const { parts, params } = this.#reading;
    const items = this.#shown.map(({ part, record }) => {
      const partition = parts.length > 1 ? part.at : undefined;
      const item = this.#items.get(record) ?? recordItem(part.log, record, params.has("offset"), partition);
      this.#items.set(record, item);
      return item;
    });
    for (const child of [...this.element.children]) {
      if (!items.some((it) => it === child)) child.remove();
    }
    items.forEach((item, at) => {
      const present = this.element.children[at] ?? null;
      if (present !== item) this.element.insertBefore(item, present);
    });
  }
}
