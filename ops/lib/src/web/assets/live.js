// The console: shows the view that the address names, and polls the node for its data.

import { Refused, byId, request, setText, setUpTheme } from "./common.js";
import { groupView, groupsView, leasesView, logView, topicView, topicsView } from "./details.js";
import { overview } from "./overview.js";
import { route } from "./route.js";

const POLL_MS = 1000;
/** A view's first reply may wait for a survey. */
const [FIRST_TIMEOUT_MS, TIMEOUT_MS] = [10_000, 5000];

/** @type {{ cluster: string, name: string } | undefined} */
let node;
let view = overview;
/** The part of the address for which `view` was made, and whether it has shown a reply. */
let [viewKey, hasData] = ["", false];
let requestCount = 0;
let timer = 0;

/** @type {(kind: string, name: string) => import("./route.js").View} */
function viewOf(kind, name) {
  if (kind === "logs" && name) return logView(name);
  if (kind === "topics") return name ? topicView(name) : topicsView();
  if (kind === "groups") return name ? groupView(name) : groupsView();
  return kind === "leases" ? leasesView() : overview;
}

function navigate() {
  const { kind, name } = route();
  if (viewKey !== `${kind}/${name}`) {
    const old = view.element;
    view.close?.();
    [view, viewKey, hasData] = [viewOf(kind, name), `${kind}/${name}`, false];
    old.replaceWith(view.element);
    showRefusal(undefined);
    setText("interval", "");
    scrollTo(0, 0);
    const section = `#/${view === overview || kind === "logs" ? "" : kind}`;
    for (const link of document.querySelectorAll("nav a"))
      link.ariaCurrent = link.getAttribute("href") === section ? "page" : null;
  } else if (hasData) view.onNavigate?.();
  void poll();
}

/** @param {string | undefined} cause Why the view cannot be shown at all. */
function showRefusal(cause) {
  byId("refusal").hidden = !cause;
  view.element.hidden = Boolean(cause);
  setText("refusal", cause ? `Cannot show this page: ${cause}.` : "");
}

/** @param {string | void} problem */
function showContact(problem) {
  byId("lost").hidden = !problem;
  document.body.classList.toggle("stale", Boolean(problem));
  if (!problem) return;
  setText("lost", `${problem}. Retrying.`);
  view.showLoss?.();
}

async function identify() {
  node = await request("api/node", TIMEOUT_MS).catch(() => node);
  setText("cluster", node?.cluster ?? "");
  setText("source", node ? `Served by ${node.name}` : "");
}

async function poll() {
  clearTimeout(timer);
  const id = ++requestCount;
  const asked = request(view.source(route().params), hasData ? TIMEOUT_MS : FIRST_TIMEOUT_MS);
  const [reply] = await Promise.all([asked.catch((error) => error), node ?? identify()]);
  // A later search or page has taken over.
  if (id !== requestCount) return;
  // A hidden page stops polling, which lets the node stop surveying.
  if (!document.hidden) timer = setTimeout(poll, POLL_MS);
  const lost = node ? `Lost contact with ${node.name}` : "No data from the node";
  if (reply instanceof Refused) {
    showRefusal(reply.status < 500 ? reply.message : undefined);
    showContact(reply.status < 500 ? undefined : `No current data: ${reply.message}`);
  } else if (reply instanceof Error) {
    showContact(`${lost}: it does not answer`);
  } else {
    hasData = true;
    showRefusal(undefined);
    const problem = view.show(reply);
    showContact(problem && `${lost}: ${problem}`);
  }
  document.title = `${view.title} · Ringwood ${node?.cluster ?? ""}`;
}

document.addEventListener("keydown", (event) => {
  const inputs = [...view.element.querySelectorAll("input")];
  const search = inputs.find((it) => it.id === "text") ?? inputs.filter((it) => it.type === "search").at(-1);
  if (event.key !== "/" || event.target instanceof HTMLInputElement || !search) return;
  event.preventDefault();
  search.focus();
});
document.addEventListener("visibilitychange", () => document.hidden || poll());
addEventListener("hashchange", navigate);
setUpTheme();
navigate();
