// The live page: polls `api/cluster`, which does the searching and paging, and shows the reply.

import { drawChart } from "./chart.js";
import { Refused, badge, byId, enable, html, onClick, request, setText, setUpTheme, update } from "./common.js";

/**
 * @template Row
 * @typedef {{ total: number, matching: number, page: number, first: number, rows: Row[] }} Table
 */
/**
 * @typedef {{ name: string, address: string, reachable: boolean, alarms: number, state: string | null,
 *   rack: string | null, gossip: string | null, leads: number, replicas: number | null,
 *   rtt_us: [string, number] | null, timeout_us: number | null, timeout_reason: string | null,
 *   version: string | null }} NodeRow
 * @typedef {{ name: string, leader: string | null, term: string | null, end_offset: string | null,
 *   lag_bytes: number | null, replicas: [string, string][] }} LogRow
 * @typedef {{ id: number, summary: string, state: string, started_at: number, logs_done: number,
 *   logs_total: number, bytes_done: number, bytes_total: number, waiting_for?: string[], by?: string | null }} Operation
 * @typedef {{ at_ms: number, log: string | null, term: number, count: number, leader: string,
 *   previous: string | null, cause: string, silence_ms: number }} Election
 * @typedef {{ at_ms: number, records_per_second: number, p50_us: number | null, p99_us: number | null }} Sample
 * @typedef {{ cluster: string, healthy: boolean, reasons: string[], reason_count: number, reachable: number,
 *   led: number, warnings: string[] }} Summary
 * @typedef {{ served_by: string, now_ms: number, age_ms: number, interval_ms: number, summary: Summary,
 *   nodes: Table<NodeRow>, logs: Table<LogRow>, is_admin: boolean, operations: Operation[], samples: Sample[],
 *   elections: Election[] }} Cluster
 */

const POLL_MS = 1000;
/** The first reply waits for a survey. */
const [FIRST_TIMEOUT_MS, TIMEOUT_MS] = [10_000, 5000];
/** A survey that is this much overdue counts as lost contact. */
const OVERDUE_MS = 15_000;
const NONE = "–";

/** @type {Record<string, string>} */
const TONES = {
  alive: "good",
  suspect: "warn",
  dead: "bad",
  left: "plain",
  follower: "plain",
  learner: "blue",
  catch_up: "warn",
  candidate: "warn",
};

/** @type {Record<string, string>} */
const TIMEOUT_REASONS = {
  floor: "minimum",
  rest: "while idle",
  unmeasured: "default",
  rtt: "from the RTT",
  heartbeat_gap: "from late heartbeats",
  stall: "from CPU stalls",
  ceiling: "maximum",
};

const selection = { nodes: "", nodes_page: 0, logs: "", logs_page: 0 };
/** @type {{ at: Date, node: string } | undefined} */
let contact;
let requestCount = 0;
let timer = 0;

/** @param {number | string} value */
const count = (value) => (typeof value === "string" ? BigInt(value) : Math.round(value)).toLocaleString("en");
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format;

/** @type {(value: number, base: number, units: string[]) => string} */
function scaled(value, base, [unit, ...larger]) {
  if (value >= base && larger.length > 0) return scaled(value / base, base, larger);
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${unit}`;
}
/** @param {number} micros */
const duration = (micros) => scaled(micros, 1000, ["µs", "ms", "s"]);
/** @param {number} bytes */
const size = (bytes) => scaled(bytes, 1024, ["B", "KiB", "MiB", "GiB", "TiB"]);

/** @param {number} millis */
function ago(millis) {
  const seconds = Math.max(0, Math.floor(millis / 1000));
  if (seconds < 60) return `${seconds} s ago`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ago`;
  return seconds < 86_400 ? `${Math.floor(seconds / 3600)} h ago` : `${Math.floor(seconds / 86_400)} d ago`;
}

/** @param {(Node | string)[]} children */
const cell = (...children) => html("td", {}, ...children);
/** @param {string} text */
const number = (text) => html("td", { class: "number" }, text);
/** @param {string} text */
const note = (text) => html("span", { class: "muted" }, ` ${text}`);

/** @param {NodeRow} node */
function nodeRow(node) {
  const states = [node.reachable ? badge("good", "up") : badge("bad", "unreachable")];
  if (node.state && node.state !== "active") states.push(badge("blue", node.state));
  if (node.alarms > 0) states.push(badge("bad", node.alarms === 1 ? "1 alarm" : `${node.alarms} alarms`));
  return [
    cell(node.name),
    cell(node.address, note(node.rack ?? "")),
    cell(...states),
    cell(node.gossip ? badge(TONES[node.gossip] ?? "plain", node.gossip) : NONE),
    number(count(node.leads)),
    number(node.replicas === null ? NONE : count(node.replicas)),
    node.rtt_us ? cell(duration(node.rtt_us[1]), note(`to ${node.rtt_us[0]}`)) : cell(NONE),
    node.timeout_us
      ? cell(duration(node.timeout_us), note(TIMEOUT_REASONS[node.timeout_reason ?? ""] ?? ""))
      : cell(NONE),
    cell(node.version ?? NONE),
  ];
}

/** @param {LogRow} log */
function logRow(log) {
  const followers = log.replicas
    .filter(([, state]) => state !== "leader")
    .map(([node, state]) =>
      badge(TONES[state] ?? "bad", state === "follower" ? node : `${node} ${state.replace("_", "-")}`),
    );
  return [
    html("td", { title: log.name }, log.name),
    cell(log.leader ?? badge("bad", "no leader")),
    number(log.term === null ? NONE : count(log.term)),
    number(log.end_offset === null ? NONE : count(log.end_offset)),
    number(log.lag_bytes === null ? NONE : size(log.lag_bytes)),
    cell(...followers),
  ];
}

/**
 * @template Row
 * @param {"nodes" | "logs"} name
 * @param {Table<Row>} table
 * @param {(row: Row) => HTMLElement[]} cells
 */
function showTable(name, { total, matching, page, first, rows }, cells) {
  selection[`${name}_page`] = page;
  const range = rows.length < matching ? `${count(first + 1)}–${count(first + rows.length)} of ` : "";
  setText(`${name}-count`, `${range}${count(matching)}${matching < total ? " matching" : ""}`);
  enable(`${name}-previous`, page > 0);
  enable(`${name}-next`, first + rows.length < matching);
  const empty = total > 0 ? `No ${name} match “${selection[name]}”.` : `There are no ${name}.`;
  const lines = rows.length > 0 ? rows.map(cells) : [[html("td", { colspan: 9, class: "muted" }, empty)]];
  update(
    byId(name),
    lines.map((line) => html("tr", {}, ...line)),
  );
}

/** @type {(title: string, label: HTMLElement, detail: string, ...more: HTMLElement[]) => HTMLElement} */
function feedItem(title, label, detail, ...more) {
  label.classList.add("push");
  return html(
    "li",
    {},
    html("div", { class: "row" }, html("span", {}, title), label),
    ...more,
    html("p", { class: "muted" }, detail),
  );
}

/** @type {(operation: Operation, now: number) => HTMLElement} */
function operationItem(it, now) {
  const details = [`#${it.id}`, `started ${ago(now - it.started_at * 1000)}${it.by ? ` by ${it.by}` : ""}`];
  if (it.logs_total > 0)
    details.push(
      `${count(it.logs_done)} of ${count(it.logs_total)} logs, ${size(it.bytes_done)} of ${size(it.bytes_total)}`,
    );
  if (it.waiting_for) details.push(`waiting for ${it.waiting_for.join(", ")}`);
  const isRunning = it.state === "running";
  const bar = isRunning
    ? [html("progress", { value: it.logs_done, max: it.logs_total, "aria-label": "Logs moved" })]
    : [];
  return feedItem(it.summary, badge(isRunning ? "blue" : "plain", it.state), details.join(" · "), ...bar);
}

/** @type {(election: Election, now: number) => HTMLElement} */
function electionItem(it, now) {
  /** @type {Record<string, [tone: string, label: string, detail: string]>} */
  const causes = {
    startup: ["plain", "startup", "there was no leader yet"],
    transfer: ["blue", "transfer", `${it.previous} handed over`],
    leader_down: ["bad", "leader down", `${it.previous} refused connections`],
    timeout: ["warn", "timeout", `${it.previous} was silent for ${it.silence_ms} ms`],
    higher_term: ["warn", "higher term", `another node challenged ${it.previous}`],
    stepped_down: ["warn", "stepped down", `${it.leader} had stepped down`],
  };
  const [tone, label, detail] = causes[it.cause];
  const more = it.count > 1 ? ` and ${count(it.count - 1)} more` : ` in term ${it.term}`;
  return feedItem(
    `${it.leader} won ${it.log ?? "a deleted log"}${more}`,
    badge(tone, label),
    `${ago(now - it.at_ms)} · ${detail}`,
  );
}

/** @type {(id: string, items: HTMLElement[], empty: string) => void} */
function showFeed(id, items, empty) {
  update(byId(id), items.length > 0 ? items : [html("li", { class: "muted" }, empty)]);
}

/** @type {(tone: string, verdict: string, reasons: string[]) => void} */
function showVerdict(tone, verdict, reasons) {
  byId("health").className = `card ${tone}`;
  setText("verdict", verdict);
  update(
    byId("reasons"),
    reasons.map((reason) => html("li", {}, reason)),
  );
  document.title = `${verdict} · Ringwood ${byId("cluster").textContent}`;
}

/** @param {Sample[]} samples */
function showCharts(samples) {
  /** @type {(tone: string, field: keyof Sample) => import("./chart.js").Series} */
  const series = (tone, field) => ({ tone, points: samples.map((it) => [it.at_ms, it[field]]) });
  drawChart(byId("throughput"), [series("good", "records_per_second")], compact, "Measuring…");
  drawChart(byId("latency"), [series("violet", "p99_us"), series("blue", "p50_us")], duration, "No recent appends");
  const last = samples.at(-1);
  setText("rate", last ? count(last.records_per_second) : NONE);
  setText("p99", last?.p99_us ? duration(last.p99_us) : NONE);
}

/** @param {Cluster} cluster */
function show(cluster) {
  const { summary, now_ms: now } = cluster;
  setText("cluster", summary.cluster);
  setText("source", `Served by ${cluster.served_by}, every ${Math.ceil(cluster.interval_ms / 1000)} s`);
  const hidden = summary.reason_count - summary.reasons.length;
  const reasons =
    hidden > 0
      ? [...summary.reasons, `and ${count(hidden)} more; 'ringwood status -o json' lists all`]
      : summary.reasons;
  const warnings = summary.warnings.map((it) => `Warning: ${it}`);
  if (summary.healthy)
    showVerdict("good", "Healthy", ["Every log has a leader, and every replica is following.", ...warnings]);
  else showVerdict("bad", "Unhealthy", [...reasons, ...warnings]);
  setText("reachable", `${count(summary.reachable)} / ${count(cluster.nodes.total)}`);
  setText("led", `${count(summary.led)} / ${count(cluster.logs.total)}`);
  showCharts(cluster.samples);
  showTable("nodes", cluster.nodes, nodeRow);
  showTable("logs", cluster.logs, logRow);
  const operations = cluster.operations.map((it) => operationItem(it, now));
  showFeed(
    "operations",
    operations,
    cluster.is_admin ? "No operations." : "None is running. Only administrators see past ones.",
  );
  showFeed(
    "elections",
    cluster.elections.map((it) => electionItem(it, now)),
    "No elections.",
  );
}

/** @param {string | undefined} problem */
function showContact(problem) {
  byId("lost").hidden = !problem;
  document.body.classList.toggle("stale", Boolean(problem));
  if (!problem) return;
  const subject = contact ? `Lost contact with ${contact.node}` : "No data from the node";
  setText("lost", `${subject}: ${problem}. Retrying.`);
  showVerdict("plain", "Unknown", contact ? [`The data below is from ${contact.at.toLocaleTimeString()}.`] : []);
}

async function poll() {
  clearTimeout(timer);
  const id = ++requestCount;
  const query = new URLSearchParams(Object.entries(selection).map(([name, value]) => [name, String(value)]));
  /** @type {Cluster | Error} */
  const reply = await request(`api/cluster?${query}`, contact ? TIMEOUT_MS : FIRST_TIMEOUT_MS).catch((error) => error);
  // A later search has taken over.
  if (id !== requestCount) return;
  // A hidden page stops polling, which lets the node stop surveying.
  if (!document.hidden) timer = setTimeout(poll, POLL_MS);
  if (reply instanceof Error) {
    showContact(reply instanceof Refused ? reply.message : "it does not answer");
    return;
  }
  contact = { at: new Date(Date.now() - reply.age_ms), node: reply.served_by };
  show(reply);
  showContact(reply.age_ms > reply.interval_ms + OVERDUE_MS ? "its survey of the cluster is overdue" : undefined);
}

for (const name of /** @type {const} */ (["nodes", "logs"])) {
  /** @param {number} page */
  const turnTo = (page) => {
    selection[`${name}_page`] = Math.max(0, page);
    void poll();
  };
  const search = /** @type {HTMLInputElement} */ (byId(`${name}-search`));
  search.addEventListener("input", () => {
    selection[name] = search.value;
    turnTo(0);
  });
  onClick(`${name}-previous`, () => turnTo(selection[`${name}_page`] - 1));
  onClick(`${name}-next`, () => turnTo(selection[`${name}_page`] + 1));
}
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  byId("logs-search").focus();
});
document.addEventListener("visibilitychange", () => document.hidden || poll());
setUpTheme();
void poll();
