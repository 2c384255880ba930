// The first page: health, charts, nodes, logs, operations and elections.

import { drawChart } from "./chart.js";
import { badge, byId, html, setText, update } from "./common.js";
import { NONE, ago, compact, count, duration, size } from "./format.js";
import { LOG_COLUMNS, cell, listCard, logRow, note, number } from "./table.js";

/**
 * @typedef {{ name: string, address: string, reachable: boolean, alarms: number, state: string | null,
 *   rack: string | null, gossip: string | null, leads: number, replicas: number | null,
 *   rtt_us: [string, number] | null, timeout_us: number | null, timeout_reason: string | null,
 *   version: string | null, disk: { available: number, size: number } | null, is_nearly_full: boolean }} NodeRow
 * @typedef {import("./table.js").LogRow} LogRow
 * @typedef {{ id: number, summary: string, state: string, started_at: number, logs_done: number,
 *   logs_total: number, bytes_done: number, bytes_total: number, waiting_for?: string[], by?: string | null }} Operation
 * @typedef {{ at_ms: number, log: string | null, term: number, count: number, leader: string,
 *   previous: string | null, cause: string, silence_ms: number }} Election
 * @typedef {{ at_ms: number, records_per_second: number, p50_us: number | null, p99_us: number | null }} Sample
 * @typedef {{ cluster: string, healthy: boolean, reasons: string[], reason_count: number, reachable: number,
 *   led: number, warnings: string[] }} Summary
 * @typedef {{ served_by: string, now_ms: number, age_ms: number, interval_ms: number, summary: Summary,
 *   nodes: import("./table.js").Table<NodeRow>, logs: import("./table.js").Table<LogRow>, is_admin: boolean,
 *   operations: Operation[], samples: Sample[], elections: Election[] }} Cluster
 */

/** A survey that is this much overdue counts as lost contact. */
const OVERDUE_MS = 15_000;

/** @type {Record<string, string>} */
const GOSSIP_TONES = { alive: "good", suspect: "warn", dead: "bad" };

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

const nodes = listCard(
  "Nodes",
  "Name, address or rack",
  {
    Node: "name",
    Address: "address",
    State: "reachable",
    Gossip: "gossip",
    "#Leads": "leads",
    "#Replicas": "replicas",
    "Free disk": "disk.available",
    "Slowest RTT": "rtt_us.1",
    "Election timeout": "timeout_us",
    Version: "version",
  },
  { search: "nodes", page: "nodes_page", sort: "nodes_sort" },
);
const logs = listCard("Logs", "Name or leader", LOG_COLUMNS, { search: "logs", page: "logs_page", sort: "logs_sort" });
byId("nodes-card").replaceWith(nodes.element);
byId("logs-card").replaceWith(logs.element);
/** @type {Date | undefined} */
let takenAt;

/** @param {NodeRow} node */
function nodeRow(node) {
  const states = [node.reachable ? badge("good", "up") : badge("bad", "unreachable")];
  if (node.state && node.state !== "active") states.push(badge("blue", node.state));
  if (node.alarms > 0) states.push(badge("bad", node.alarms === 1 ? "1 alarm" : `${node.alarms} alarms`));
  return [
    cell(node.name),
    cell(node.address, note(node.rack ?? "")),
    cell(...states),
    cell(node.gossip ? badge(GOSSIP_TONES[node.gossip] ?? "plain", node.gossip) : NONE),
    number(count(node.leads)),
    number(count(node.replicas)),
    node.disk
      ? cell(
          node.is_nearly_full ? badge("bad", size(node.disk.available)) : size(node.disk.available),
          note(`of ${size(node.disk.size)}`),
        )
      : cell(NONE),
    node.rtt_us ? cell(duration(node.rtt_us[1]), note(`to ${node.rtt_us[0]}`)) : cell(NONE),
    node.timeout_us
      ? cell(duration(node.timeout_us), note(TIMEOUT_REASONS[node.timeout_reason ?? ""] ?? ""))
      : cell(NONE),
    cell(node.version ?? NONE),
  ];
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
  overview.title = verdict;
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
  setText("interval", `, every ${Math.ceil(cluster.interval_ms / 1000)} s`);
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
  nodes.show(cluster.nodes, nodeRow);
  logs.show(cluster.logs, logRow);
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

/** @type {import("./route.js").View} */
export const overview = {
  title: "Overview",
  element: byId("overview"),
  source: (params) => `api/cluster?${params}`,
  /** @param {Cluster} cluster */
  show(cluster) {
    takenAt = new Date(Date.now() - cluster.age_ms);
    show(cluster);
    return cluster.age_ms > cluster.interval_ms + OVERDUE_MS ? "its survey of the cluster is overdue" : undefined;
  },
  showLoss: () =>
    showVerdict("plain", "Unknown", takenAt ? [`The data below is from ${takenAt.toLocaleTimeString()}.`] : []),
};
