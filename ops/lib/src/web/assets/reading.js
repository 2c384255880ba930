// Reads one page of records from any number of logs. The node answers for one log at a time, and searches only
// a limited range for each request, so a reading takes many requests. It keeps only the records of the page.

import { Refused, request } from "./common.js";

/**
 * @typedef {import("./value.js").Field} Field
 * @typedef {{ offset: string, timestamp_ms: string | null, key: Field | null, value: Field | null,
 *   headers: [Field, Field | null][], header_count: number }} Entry
 * A page holds all matching records from `start` to before `next`.
 * @typedef {{ log_id: number, first_offset: string, stable_end: string, end_offset: string, start: string,
 *   next: string, records: Entry[] }} Page
 * One log's share of a reading. `at` is its index, and `position` its offset in the address, or empty.
 * @typedef {{ log: string, at: number, position: string, isDone: boolean, page?: Page, error?: Error }} Part
 * @typedef {{ part: Part, record: Entry }} Found
 */

export const PAGE_SIZE = 25;
export const FOLLOWED_COUNT_MAX = 100;
export const FILTERS = ["key", "text"];
const TIMEOUT_MS = 12_000;
/** The node reads for four requests at once. One is left for other pages. */
const REQUEST_COUNT_MAX = 3;
const BUSY_STATUS = 429;

/** @param {string} offset */
export const after = (offset) => String(BigInt(offset) + 1n);

/** @type {(from: string, to: string) => number} */
export const distance = (from, to) => Number(BigInt(to) - BigInt(from));

export class Reading {
  /**
   * The records of the page, oldest first.
   * @type {Found[]}
   */
  found = [];
  isStopped = false;
  #aborter = new AbortController();

  /**
   * @param {string[]} logs
   * @param {URLSearchParams} params The address. It lists an offset for each log, and an empty one means no limit.
   * @param {(Page | undefined)[]} followed For each log, the page after which to go on.
   */
  constructor(logs, params, followed = []) {
    this.params = params;
    this.followed = followed;
    this.isBackward = !["from", "time", "offset"].some((it) => params.has(it));
    this.positionName = ["from", "before", "offset"].find((it) => params.has(it));
    const positions = this.positionName ? params.get(this.positionName)?.split("_") : undefined;
    /** @type {Part[]} */
    this.parts = logs.map((log, at) => ({ log, at, position: positions ? (positions[at] ?? "0") : "", isDone: false }));
  }

  /** Reads the logs that are not done, in turns. Each ends as done or with an error, unless `stop` is called. */
  async run() {
    this.isStopped = false;
    this.#aborter = new AbortController();
    const { signal } = this.#aborter;
    const waiting = this.parts.filter((it) => !it.isDone);
    const work = async () => {
      for (let part = waiting.shift(); part && !signal.aborted; part = waiting.shift()) {
        if (part.isDone) continue;
        /** @type {Page | Error} */
        const reply = await request(`api/records?${this.#query(part)}`, TIMEOUT_MS, undefined, signal).catch(
          (error) => error,
        );
        // Other logs may have filled the page meanwhile.
        if (signal.aborted || part.isDone) continue;
        if (reply instanceof Refused && reply.status === BUSY_STATUS) {
          waiting.push(part);
        } else if (reply instanceof Error) {
          part.error = reply;
        } else {
          this.#add(part, reply);
          if (!part.isDone) waiting.push(part);
        }
      }
    };
    await Promise.all(Array.from({ length: REQUEST_COUNT_MAX }, work));
  }

  stop() {
    this.isStopped = true;
    this.#aborter.abort();
  }

  /** The share of the work that is behind, from 0 to 1. */
  progress() {
    /** @param {Part} part */
    const share = ({ isDone, page }) => {
      if (isDone) return 1;
      if (!page) return 0;
      const read = distance(page.start, page.next);
      return read / (read + this.#countLeft(page));
    };
    return this.parts.reduce((sum, it) => sum + share(it), 0) / this.parts.length;
  }

  /**
   * The offsets between a page and the end of its log, in the direction of reading.
   * @param {Page} page
   */
  #countLeft(page) {
    return this.isBackward ? distance(page.first_offset, page.start) : distance(page.next, page.stable_end);
  }

  /** @param {Part} part */
  #query({ log, at, position, page }) {
    const query = new URLSearchParams({ log });
    for (const [key, value] of this.params) {
      if (FILTERS.includes(key) || (key === "time" && !page)) query.set(key, value);
    }
    const followed = this.followed[at];
    if (followed) query.set("follow", followed.next);
    else if (page && this.isBackward) query.set("before", page.start);
    else if (page) query.set("from", page.next);
    else if (this.positionName && position) query.set(this.positionName, position);
    else if (this.positionName && !this.isBackward) query.set(this.positionName, "0");
    return query;
  }

  /**
   * @param {Part} part
   * @param {Page} reply
   */
  #add(part, reply) {
    const old = part.page;
    part.error = undefined;
    if (old && old.log_id !== reply.log_id) {
      // The log was recreated, so its earlier offsets mean nothing.
      part.page = undefined;
      this.#merge(part);
      return;
    }
    const page = old ? this.#join(old, reply) : reply;
    part.page = page;
    const isAtEnd = this.#countLeft(page) <= 0 || reply.start === reply.next;
    const takesOneReply = this.params.has("follow") || this.params.has("offset");
    part.isDone = takesOneReply || isAtEnd || page.records.length >= PAGE_SIZE;
    this.#merge(part);
  }

  /**
   * The result keeps the log's end from the first reply, so that a search of a growing log ends.
   * @param {Page} old
   * @param {Page} reply
   * @returns {Page}
   */
  #join(old, reply) {
    if (!this.isBackward) return { ...old, next: reply.next, records: [...old.records, ...reply.records] };
    const records = [...reply.records, ...old.records];
    return { ...old, first_offset: reply.first_offset, start: reply.start, records };
  }

  /**
   * Fills the page by timestamp, with each log's records in their order. A log that has more than fit is narrowed
   * to those that do, and is done.
   * @param {Part} changed
   */
  #merge(changed) {
    const limit = this.followed.length > 0 ? FOLLOWED_COUNT_MAX : PAGE_SIZE;
    const holders = [...new Set([changed, ...this.found.map((it) => it.part)])];
    const queues = holders.map((part) => ({ part, left: [...(part.page?.records ?? [])] }));
    if (this.isBackward) queues.forEach((it) => it.left.reverse());
    /** @param {{ left: Entry[] }} queue */
    const rank = ({ left }) => Number(left[0].timestamp_ms) * (this.isBackward ? -1 : 1);
    const found = [];
    while (found.length < limit) {
      const [first] = queues
        .filter((it) => it.left.length > 0)
        .sort((a, b) => rank(a) - rank(b) || a.part.at - b.part.at);
      if (!first) break;
      found.push({ part: first.part, record: first.left.splice(0, 1)[0] });
    }
    for (const { part, left } of queues) {
      if (!part.page || left.length === 0) continue;
      if (this.isBackward) part.page.start = after(left[0].offset);
      else part.page.next = left[0].offset;
      part.page.records = part.page.records.filter((it) => !left.includes(it));
      part.isDone = true;
      part.error = undefined;
    }
    this.found = this.isBackward ? found.reverse() : found;
  }
}
