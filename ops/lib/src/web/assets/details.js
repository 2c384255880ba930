// The pages of logs, topics, consumer groups and leases.

import { badge, html, update } from "./common.js";
import { NONE, count, duration, size } from "./format.js";
import { recordsCard } from "./records.js";
import { link } from "./route.js";
import { LOG_COLUMNS, cell, listCard, logRow, nameCell, note, number, stateBadge, tableCard } from "./table.js";

/**
 * @template Row
 * @typedef {import("./table.js").Table<Row>} Table
 */
/**
 * @typedef {import("./route.js").View} View
 * @typedef {{ leader: string | null, term: string | null, end_offset: string | null, size_bytes: string | null,
 *   replicas: { node: string, role: string, state: string, lag_bytes: string | null }[], topic: string | null,
 *   settings: [string, string][] }} Log
 * @typedef {{ name: string, partition_count: number, led: number, replica_count: number, is_compacted: boolean,
 *   size_bytes: string | null, under_replicated: number, state: string }} Topic
 * @typedef {{ name: string, members: number, topics: string[], topic_count: number, partition_count: number,
 *   lag: string | null, state: string, protocol: string }} Group
 * @typedef {{ topic: string, partition: number, member: string | null, committed: string | null,
 *   end_offset: string | null, lag: string | null, host: string | null }} Position
 * @typedef {{ name: string, holder: string, token: string, ttl_ms: number, waiting: number }} Lease
 */

const SETTING_COLUMNS = { Setting: "", Value: "" };

/**
 * Only the table's parameters go to the node. The offsets of a wide topic would not fit in a request.
 * @type {(path: string, name?: string) => View["source"]}
 */
const source = (path, name) => (params) => {
  const query = new URLSearchParams([...params].filter(([key]) => ["search", "page", "sort"].includes(key)));
  if (name) query.set("name", name);
  return `api/${path}?${query}`;
};

/** @param {Topic} topic */
function topicBadge({ state, partition_count: partitionCount, led, under_replicated: shortCount }) {
  if (state === "offline") return badge("bad", `${count(partitionCount - led)} without a leader`);
  if (state === "degraded") return badge("warn", `${count(shortCount)} short of replicas`);
  return badge("good", state);
}

/** @param {{ element: HTMLElement }[]} cards */
const sideBySide = (...cards) => html("div", { class: "columns" }, ...cards.map((it) => it.element));

/**
 * The card at the top of a page.
 * @param {string} kind
 * @param {string} name
 */
function heading(kind, name) {
  const [context, list] = [html("p", { class: "muted" }, kind), html("dl", { id: "facts", class: "facts" })];
  return {
    element: html("section", { class: "card heading" }, html("div", {}, context, html("h2", {}, name)), list),
    /** @type {(facts: Record<string, string | Node>, ...related: (string | Node)[]) => void} */
    show(facts, ...related) {
      update(context, [kind, ...related]);
      update(
        list,
        Object.entries(facts).map(([label, value]) => html("div", {}, html("dt", {}, label), html("dd", {}, value))),
      );
    },
  };
}

/** @type {(name: string) => View} */
export function logView(name) {
  const [top, records] = [heading("Log", name), recordsCard(name, false)];
  const replicas = tableCard("Replicas", { Node: "node", Role: "role", State: "state", "#Lag": "lag_bytes" });
  const settings = tableCard("Settings", SETTING_COLUMNS);
  return {
    title: name,
    element: html("main", {}, top.element, records.element, sideBySide(replicas, settings)),
    source: source("log", name),
    onNavigate: records.refresh,
    close: records.close,
    /** @param {Log} log */
    show(log) {
      const leader = log.leader ?? badge("bad", "no leader");
      top.show(
        { Size: size(log.size_bytes), "End offset": count(log.end_offset), Leader: leader, Term: count(log.term) },
        ...(log.topic === null ? [] : [" · a partition of topic ", link("topics", log.topic)]),
      );
      replicas.show(
        log.replicas.map((it) => [
          cell(it.node),
          cell(it.role),
          cell(stateBadge(it.state)),
          number(size(it.lag_bytes)),
        ]),
      );
      settings.show(log.settings.map(([label, value]) => [cell(label), cell(value)]));
      void records.refresh();
    },
  };
}

/** @type {() => View} */
export function topicsView() {
  const list = listCard("Topics", "Name", {
    Topic: "name",
    "#Partitions": "partition_count",
    "#Replicas": "replica_count",
    "#Size": "size_bytes",
    Compaction: "is_compacted",
    State: "state",
  });
  /** @param {Topic} it */
  const row = (it) => [
    nameCell("topics", it.name),
    number(count(it.partition_count)),
    number(count(it.replica_count)),
    number(size(it.size_bytes)),
    cell(it.is_compacted ? "on" : "off"),
    cell(topicBadge(it)),
  ];
  return {
    title: "Topics",
    element: html("main", {}, list.element),
    source: source("topics"),
    show: (reply) => list.show(reply, row),
  };
}

/** @type {(name: string) => View} */
export function topicView(name) {
  const [top, records] = [heading("Topic", name), recordsCard(name, true)];
  const partitions = listCard("Partitions", "Log or leader", LOG_COLUMNS);
  const settings = tableCard("Settings", SETTING_COLUMNS);
  return {
    title: name,
    element: html("main", {}, top.element, records.element, sideBySide(partitions, settings)),
    source: source("topic", name),
    onNavigate: records.refresh,
    close: records.close,
    /** @param {Topic & { settings: [string, string, boolean][], partitions: Table<import("./table.js").LogRow> }} topic */
    show(topic) {
      top.show(
        {
          Size: size(topic.size_bytes),
          "Partitions with a leader": `${count(topic.led)} / ${count(topic.partition_count)}`,
          Replicas: count(topic.replica_count),
          State: topicBadge(topic),
        },
        " · ",
        link("groups", "", "its consumer groups", { search: name }),
      );
      partitions.show(topic.partitions, logRow);
      settings.show(
        topic.settings.map(([key, value, isDefault]) => [cell(key), cell(value, note(isDefault ? "default" : ""))]),
      );
      void records.refresh(topic.partition_count);
    },
  };
}

/** @type {() => View} */
export function groupsView() {
  const list = listCard("Consumer groups", "Group or topic", {
    Group: "name",
    "#Lag": "lag",
    "#Members": "members",
    "#Partitions": "partition_count",
    Topics: "topics.0",
    State: "state",
  });
  /** @param {Group} it */
  const row = (it) => [
    nameCell("groups", it.name),
    number(count(it.lag)),
    number(count(it.members)),
    number(count(it.partition_count)),
    cell(
      ...it.topics.flatMap((topic) => [", ", link("topics", topic)]).slice(1),
      note(it.topic_count > it.topics.length ? `and ${count(it.topic_count - it.topics.length)} more` : ""),
    ),
    cell(it.state),
  ];
  return {
    title: "Consumer groups",
    element: html("main", {}, list.element),
    source: source("groups"),
    show: (reply) => list.show(reply, row),
  };
}

/** @type {(name: string) => View} */
export function groupView(name) {
  const top = heading("Consumer group", name);
  const list = listCard("Partitions", "Topic, member or host", {
    Topic: "topic",
    "#Partition": "partition",
    "#Committed": "committed",
    "#End offset": "end_offset",
    "#Lag": "lag",
    Member: "member",
    Host: "host",
    Records: "",
  });
  /** @param {Position} it */
  const row = (it) => [
    nameCell("topics", it.topic),
    number(String(it.partition)),
    number(count(it.committed)),
    number(count(it.end_offset)),
    number(count(it.lag)),
    cell(it.member ?? NONE),
    cell(it.host ?? NONE),
    cell(
      link("topics", it.topic, "next to read", { partition: it.partition, from: it.committed ?? 0, order: "oldest" }),
    ),
  ];
  return {
    title: name,
    element: html("main", {}, top.element, list.element),
    source: source("group", name),
    /** @param {Group & { partitions: Table<Position> }} group */
    show(group) {
      top.show({
        "Lag in records": count(group.lag),
        Members: count(group.members),
        Topics: count(group.topic_count),
        State: group.state,
        Protocol: group.protocol,
      });
      list.show(group.partitions, row);
    },
  };
}

/** @type {() => View} */
export function leasesView() {
  const list = listCard("Leases", "Lease or holder", {
    Lease: "name",
    Holder: "holder",
    "#Fencing token": "token",
    "#TTL": "ttl_ms",
    "#Waiting": "waiting",
  });
  /** @param {Lease} it */
  const row = (it) => [
    html("td", { title: it.name }, it.name),
    cell(it.holder),
    number(it.token),
    number(duration(it.ttl_ms * 1000)),
    number(count(it.waiting)),
  ];
  return {
    title: "Leases",
    element: html("main", {}, list.element),
    source: source("leases"),
    show: (reply) => list.show(reply, row),
  };
}
