// Helpers of both pages. Text enters the document only as text nodes, never as markup.

/** @typedef {Record<string, string | number>} Attributes */
/** @typedef {Node | string} Child */

/**
 * @template {Element} T
 * @param {T} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/** @type {(tag: string, attributes?: Attributes, ...children: Child[]) => HTMLElement} */
export const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes?: Attributes, ...children: Child[]) => SVGElement} */
export const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @type {(tone: string, text: string) => HTMLElement} */
export const badge = (tone, text) => html("span", { class: `badge ${tone}` }, text);

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no element ${id}`);
  return element;
}

/**
 * Replaces only the children that differ, so that selections survive and screen readers stay quiet.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function update(parent, children) {
  children.forEach((child, at) => {
    const node = typeof child === "string" ? new Text(child) : child;
    const old = parent.childNodes[at];
    if (!old) parent.append(node);
    else if (!old.isEqualNode(node)) old.replaceWith(node);
  });
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/** @type {(id: string, text: string) => void} */
export const setText = (id, text) => update(byId(id), [text]);

/** @type {(id: string, enabled: boolean) => void} */
export const enable = (id, enabled) => byId(id).setAttribute("aria-disabled", String(!enabled));

/**
 * @param {string} id
 * @param {() => unknown} action
 */
export function onClick(id, action) {
  const button = byId(id);
  button.addEventListener("click", () => button.ariaDisabled === "true" || action());
}

/** An error reply, as opposed to no reply. */
export class Refused extends Error {
  /**
   * @param {string} message
   * @param {number} status
   */
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/**
 * @param {string} url
 * @param {number} timeoutMs
 * @param {unknown} [body]
 * @param {AbortSignal} [stop]
 */
export async function request(url, timeoutMs, body, stop) {
  const timeout = AbortSignal.timeout(timeoutMs);
  const signal = stop ? AbortSignal.any([timeout, stop]) : timeout;
  const post = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
  const response = await fetch(url, { signal, ...(body ? post : {}) });
  if (!response.ok) throw new Refused((await response.text()).trim(), response.status);
  return response.json();
}

/** The theme follows the system until the button is used. */
export function setUpTheme() {
  const { dataset } = document.documentElement;
  try {
    dataset.theme = localStorage.getItem("ringwood-theme") ?? "";
  } catch {
    // Storage is blocked, so the choice lasts until a reload.
  }
  onClick("theme", () => {
    const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
    dataset.theme = isDark ? "light" : "dark";
    localStorage.setItem("ringwood-theme", dataset.theme);
  });
}
