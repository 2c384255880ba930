// The sentences above a list of records: what is missing from it, and why.

import { Refused } from "./common.js";
import { count } from "./format.js";
import { FILTERS, PAGE_SIZE, distance } from "./reading.js";

/**
 * @typedef {import("./reading.js").Page} Page
 * @typedef {import("./reading.js").Part} Part
 * @typedef {import("./reading.js").Reading} Reading
 */

const OMISSION_COUNT_MAX = 4;

/** @param {URLSearchParams} params */
const isFiltered = (params) => FILTERS.some((it) => params.has(it));

/**
 * For example "partitions 3, 7–9".
 * @param {Part[]} parts In ascending order.
 */
function partitions(parts) {
  /** @type {{ first: number, last: number }[]} */
  const runs = [];
  for (const { at } of parts) {
    const run = runs.at(-1);
    if (run?.last === at - 1) run.last = at;
    else runs.push({ first: at, last: at });
  }
  const texts = runs.map(({ first, last }) => (first === last ? first : `${first}–${last}`));
  return `${parts.length === 1 ? "partition" : "partitions"} ${texts.join(", ")}`;
}

/**
 * One sentence for each cause.
 * @param {Part[]} parts
 */
function failures(parts) {
  /** @type {Map<string, { cause: string, failed: Part[] }>} */
  const groups = new Map();
  for (const part of parts.filter((it) => it.error)) {
    const message = part.error instanceof Refused ? part.error.message : "the node does not answer";
    const cause = message.replace(`cannot read ${part.log}: `, "");
    const key = cause.replaceAll(part.log, "");
    const group = groups.get(key) ?? { cause, failed: [] };
    group.failed.push(part);
    groups.set(key, group);
  }
  return [...groups.values()].map(({ cause, failed }) =>
    parts.length > 1 ? `Cannot read ${partitions(failed)}: ${cause}.` : `Cannot show the records: ${cause}.`,
  );
}

/**
 * Why records are missing at either end of the logs' pages.
 * @param {Reading} reading
 */
function omissions({ parts, isBackward }) {
  const notes = [];
  for (const { log, position, page } of parts) {
    if (!page) continue;
    if (!isBackward && position && BigInt(position) < BigInt(page.first_offset))
      notes.push(`The records of ${log} before offset ${page.first_offset} were trimmed.`);
    if (page.next === page.stable_end && page.stable_end !== page.end_offset)
      notes.push(`A transaction is open in ${log} from offset ${page.stable_end}. Later records appear when it ends.`);
  }
  if (notes.length <= OMISSION_COUNT_MAX) return notes;
  const shown = notes.slice(0, OMISSION_COUNT_MAX - 1);
  return [
    ...shown,
    `There are ${count(notes.length - shown.length)} more such notes. Select a partition to see its own.`,
  ];
}

/**
 * How far a filter has searched.
 * @type {(reading: Reading, pages: Page[]) => string}
 */
function searched({ parts, found }, pages) {
  const read = pages.reduce((sum, it) => sum + distance(it.start, it.next), 0);
  const all = pages.reduce((sum, it) => sum + distance(it.first_offset, it.stable_end), 0);
  if (pages.length === parts.length && read >= all)
    return `Searched all ${count(read)} offsets${parts.length > 1 ? ` of ${count(parts.length)} partitions` : ""}.`;
  const scope = parts.length > 1 ? ` in ${count(pages.length)} of ${count(parts.length)} partitions` : "";
  const limit = found.length >= PAGE_SIZE ? ` A page ends after ${PAGE_SIZE} matches.` : "";
  const more = read < all && parts.every((it) => it.isDone) ? " Older and Newer search the rest." : "";
  return `Searched ${count(read)} of ${count(all)} offsets${scope}.${limit}${more}`;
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
 * @param {Reading} reading
 * @param {Page[]} pages What the list covers, of the logs that have answered.
 * @param {boolean} isEmpty Whether the list has no record.
 */
export function notesOn(reading, pages, isEmpty) {
  const { parts, params } = reading;
  const notes = failures(parts);
  const unfinished = parts.filter((it) => !it.isDone && !it.error);
  if (reading.isStopped && unfinished.length > 0)
    notes.push(`Stopped before the end of ${parts.length > 1 ? partitions(unfinished) : "the log"}.`);
  notes.push(...omissions(reading));
  if (isFiltered(params) && pages.length > 0) notes.push(searched(reading, pages));
  // A log that has not answered may have records.
  if (isEmpty && parts.every((it) => it.isDone)) notes.push(whyEmpty(pages, params));
  return notes;
}
