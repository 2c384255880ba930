// Numbers and times as text. Numbers that can exceed 2^53 arrive as strings, and unknown ones as null.

export const NONE = "–";

/** @param {number | string | null} value */
export const count = (value) =>
  value === null ? NONE : (typeof value === "string" ? BigInt(value) : Math.round(value)).toLocaleString("en");
export const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format;

/** @type {(value: number, base: number, units: string[]) => string} */
function scaled(value, base, [unit, ...larger]) {
  if (value >= base && larger.length > 0) return scaled(value / base, base, larger);
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${unit}`;
}
/** @param {number} micros */
export const duration = (micros) =>
  micros < 60e6 ? scaled(micros, 1000, ["µs", "ms", "s"]) : scaled(micros / 60e6, 60, ["min", "h"]);
/** @param {number | string | null} bytes */
export const size = (bytes) => (bytes === null ? NONE : scaled(Number(bytes), 1024, ["B", "KiB", "MiB", "GiB", "TiB"]));

/** @param {number} millis */
export function ago(millis) {
  const seconds = Math.max(0, Math.floor(millis / 1000));
  if (seconds < 60) return `${seconds} s ago`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ago`;
  return seconds < 86_400 ? `${Math.floor(seconds / 3600)} h ago` : `${Math.floor(seconds / 86_400)} d ago`;
}

/**
 * A time in the browser's zone, as a `datetime-local` input takes it. Undefined if no date is that far off.
 * @param {number} millis
 */
export function localTime(millis) {
  const shifted = new Date(millis - new Date(millis).getTimezoneOffset() * 60_000);
  return Number.isNaN(shifted.getTime()) ? undefined : shifted.toISOString().slice(0, -1);
}
