// A record's key, value or header as JSON, text or hexadecimal digits.

import { html } from "./common.js";

/** @typedef {{ size: number, shown: number, text?: string, hex?: string }} Field */

const TOKEN = /"(?:[^"\\]|\\.)*"(\s*:)?|\{\s*\}|\[\s*\]|[[\]{},]|[^\s[\]{},"]+/g;
/** Deeper levels are not indented further, since the spaces would grow with the square of the size. */
const DEPTH_MAX = 16;
const HEX_LINE = /.{1,32}/g;

/** @param {string} digits */
const spaced = (digits) => digits.replace(/..(?!$)/g, "$& ");

/** @param {Field | null} field */
export const oneLine = (field) => (field === null ? "null" : (field.text ?? `0x${field.hex}`));

/** @param {Field} field */
export function kindOf({ text, size, shown }) {
  if (text === undefined) return "binary";
  if (shown < size || !/^\s*[[{]/.test(text)) return "text";
  try {
    JSON.parse(text);
    return "JSON";
  } catch {
    return "text";
  }
}

/**
 * Indents valid JSON token by token. Parsing it would round large numbers and drop repeated keys.
 * @param {string} text
 */
function indented(text) {
  const block = html("pre", { tabindex: 0 });
  let depth = 0;
  const lineBreak = () => `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  for (const [token, colon] of text.matchAll(TOKEN)) {
    if (token === "{" || token === "[") {
      depth++;
      block.append(token + lineBreak());
    } else if (token === "}" || token === "]") {
      depth--;
      block.append(lineBreak() + token);
    } else if (token === ",") block.append(token + lineBreak());
    else if (colon) block.append(html("span", { class: "blue" }, token.slice(0, -colon.length)), ": ");
    else block.append(html("span", { class: token.startsWith('"') ? "good" : "violet" }, token));
  }
  return block;
}

/**
 * Lines of 16 bytes: their position, their digits, and those that are printable ASCII.
 * @param {string} hex
 */
function dump(hex) {
  const lines = (hex.match(HEX_LINE) ?? []).map((digits, at) => {
    const ascii = digits.replace(/../g, (it) =>
      it >= "20" && it < "7f" ? String.fromCharCode(parseInt(it, 16)) : ".",
    );
    return `${(at * 16).toString(16).padStart(5, "0")}  ${spaced(digits).padEnd(47)}  ${ascii}`;
  });
  return html("pre", { class: "hex", tabindex: 0 }, lines.join("\n"));
}

/** @param {Field} field */
export function block(field) {
  if (field.text === undefined) return dump(field.hex ?? "");
  return kindOf(field) === "JSON" ? indented(field.text) : html("pre", { tabindex: 0 }, field.text);
}
