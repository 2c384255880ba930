// The address holds all that a page shows, as `#/KIND/NAME?PARAMETERS`, so links and the back button work.

import { html } from "./common.js";

/**
 * A page. `show` takes the reply from `source`, and returns a problem if that is out of date.
 * @typedef {{ title: string, element: HTMLElement, source: (params: URLSearchParams) => string,
 *   show: (reply: any) => string | void, showLoss?: () => void, onNavigate?: () => void,
 *   close?: () => void }} View
 * @typedef {Record<string, string | number | undefined>} Changes
 */

/** The present address. A name with a malformed escape stays as it is. */
export function route() {
  const [, kind, name = "", query] = /^#?\/?([^/?]*)(?:\/([^?]*))?\??(.*)$/s.exec(location.hash) ?? [];
  const params = new URLSearchParams(query);
  try {
    return { kind, name: decodeURIComponent(name), params };
  } catch {
    return { kind, name, params };
  }
}

/** @type {(kind: string, name: string, changes?: Changes, params?: URLSearchParams) => string} */
export function address(kind, name, changes = {}, params = new URLSearchParams()) {
  for (const [key, value] of Object.entries(changes)) {
    if (value === undefined || value === "") params.delete(key);
    else params.set(key, String(value));
  }
  return `#/${kind}${name && `/${encodeURIComponent(name)}`}${params.size > 0 ? `?${params}` : ""}`;
}

/** @type {(kind: string, name: string, text?: string, changes?: Changes) => HTMLElement} */
export const link = (kind, name, text = name, changes = {}) => html("a", { href: address(kind, name, changes) }, text);

/**
 * Changes the present page's parameters.
 * @param {Changes} changes
 * @param {"pushState" | "replaceState"} method
 */
export function go(changes, method = "pushState") {
  const { kind, name, params } = route();
  const target = address(kind, name, changes, params);
  if (target !== location.hash) history[method](null, "", target);
  dispatchEvent(new Event("hashchange"));
}
