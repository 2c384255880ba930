// Draws one simulated cluster. All of its state comes from the server.

import { badge, html, svg, update } from "./common.js";

/**
 * @typedef {{ record: string | null, term: number | null, is_committed: boolean }} Entry
 * @typedef {{ status: string, role: string, term: number | null, leader: number | null,
 *   timer: { left_us: number, span_us: number } | null, log: Entry[] }} NodeView
 * @typedef {{ from: number, to: number, sent_us: number, kind: string, term: number | null,
 *   reply: boolean | null, is_blocked: boolean }} Message
 * @typedef {{ nodes: NodeView[], cut: number[][], flapping: number[][],
 *   sides: { nodes: number[], has_quorum: boolean }[], messages: Message[],
 *   lease: [holder: string, token: number] | null,
 *   appends: { client: string, record: string, token: number, outcome: string }[],
 *   events: { at_us: number, kind: string, text: string }[] }} ClusterView
 */

/** The clusters that a view can have, by its key. */
export const TITLES = { raft: "Ringwood (Raft)", without_pre_vote: "Raft without pre-vote", bully: "Bully election" };

const RING_RADIUS = 158;
const NODE_RADIUS = 31;
const TERM_TONES = ["warn", "blue", "violet", "good"];

/** @type {Record<string, string>} */
const ROLE_TONES = {
  follower: "blue",
  pre_candidate: "violet",
  candidate: "warn",
  leader: "good",
  paused: "plain",
  down: "bad",
};
/** @type {Record<string, string>} */
const MESSAGE_TONES = { heartbeat: "plain", append: "blue", pre_vote: "violet", vote: "warn" };
/** @type {Record<string, string>} */
const EVENT_TONES = { fault: "bad", election: "warn", leader: "good", lease: "violet", client: "blue" };
/** @type {Record<string, [tone: string, text: string]>} */
const OUTCOMES = {
  pending: ["plain", "waiting"],
  committed: ["good", "acknowledged"],
  refused: ["plain", "refused"],
  fenced: ["violet", "fenced"],
  unknown: ["warn", "unknown"],
  lost: ["bad", "acknowledged, then lost"],
  duplicated: ["bad", "stored twice"],
};

/** @param {number} micros */
export const seconds = (micros) => `${(micros / 1e6).toFixed(3)} s`;

/**
 * The numbers of the running nodes that act as leader, the highest term first.
 * @param {ClusterView} view
 */
export function leadersOf({ nodes }) {
  const numbers = nodes.flatMap((node, at) => (node.role === "leader" && node.status === "up" ? [at + 1] : []));
  return numbers.sort((a, b) => (nodes[b - 1].term ?? 0) - (nodes[a - 1].term ?? 0));
}

/** @param {Entry} entry */
function entryCell({ record, term, is_committed: isCommitted }) {
  const tone = term === null ? "plain" : TERM_TONES[term % TERM_TONES.length];
  const title = `${term === null ? "" : `term ${term}, `}${isCommitted ? "committed" : "not committed"}`;
  return html("span", { class: `entry ${tone} ${isCommitted ? "committed" : ""}`, title }, record ?? "·");
}

export class Board {
  /**
   * @param {keyof typeof TITLES} kind
   * @param {number} count The number of nodes.
   * @param {(node: number) => void} onSelect
   */
  constructor(kind, count, onSelect) {
    this.kind = kind;
    this.places = Array.from({ length: count }, (_, at) => {
      const angle = (2 * Math.PI * at) / count;
      return { x: RING_RADIUS * Math.sin(angle), y: -RING_RADIUS * Math.cos(angle) };
    });
    // The nodes' elements stay, so that they keep the keyboard focus.
    this.nodes = this.places.map(({ x, y }, at) => {
      const timer = svg("circle", { class: "timer", r: NODE_RADIUS + 5, pathLength: 1 });
      const labels = svg("g");
      const shapes = [
        svg("circle", { class: "halo", r: NODE_RADIUS + 11 }),
        svg("circle", { class: "body", r: NODE_RADIUS }),
      ];
      const group = svg(
        "g",
        { transform: `translate(${x} ${y})`, role: "button", tabindex: 0 },
        ...shapes,
        timer,
        labels,
      );
      group.addEventListener("click", () => onSelect(at + 1));
      group.addEventListener("keydown", (event) => {
        if (event.key !== "Enter" && event.key !== " ") return;
        event.preventDefault();
        onSelect(at + 1);
      });
      return { group, timer, labels };
    });
    this.links = svg("g");
    this.messages = svg("g");
    this.quorum = html("div", { class: "quorum row push", role: "status" });
    this.logs = html("div");
    this.appends = html("div", { class: "appends row" });
    this.events = html("ol", { class: "events", tabindex: 0, "aria-label": "Events, newest first" });
    const top = -RING_RADIUS - 66;
    const height = Math.max(...this.places.map(({ y }) => y)) + 66 - top;
    /** @type {(title: string, body: Element, name?: string) => HTMLElement} */
    const titled = (title, body, name = "") => html("div", { class: name }, html("h3", {}, title), body);
    this.figure = html(
      "figure",
      { "data-cluster": kind },
      html("figcaption", {}, TITLES[kind]),
      svg(
        "svg",
        { class: "ring", viewBox: `-215 ${top} 430 ${height}` },
        this.links,
        this.messages,
        ...this.nodes.map((it) => it.group),
      ),
    );
    this.header = html("header", { class: "row" }, html("h2", {}, TITLES[kind]), this.quorum);
    this.element = html(
      "section",
      { id: kind, class: "board card" },
      this.header,
      this.figure,
      html("div", { class: "data" }, titled("Logs", this.logs), titled("What clients were told", this.appends)),
      titled("Events", this.events, "history"),
    );
  }

  /**
   * @param {ClusterView} view
   * @param {Set<number>} selected
   */
  show(view, selected) {
    view.nodes.forEach((node, at) => this.showNode(node, at, selected.has(at + 1)));
    this.showLinks(view);
    this.showQuorum(view);
    const logs = view.nodes.map((node, at) =>
      html("div", { class: `log ${node.status}` }, html("b", {}, String(at + 1)), ...node.log.map(entryCell)),
    );
    update(this.logs, logs);
    const appends = view.appends.map(({ record, token, outcome }) =>
      badge(OUTCOMES[outcome][0], `${record}${token > 0 ? ` (token ${token})` : ""}: ${OUTCOMES[outcome][1]}`),
    );
    update(this.appends, appends.length > 0 ? appends : [html("span", { class: "muted" }, "No appends yet.")]);
    // Retransmitted messages are rejected one by one.
    const distinct = view.events.filter(
      (it, at) => it.text !== view.events[at - 1]?.text || it.at_us !== view.events[at - 1].at_us,
    );
    const events = distinct.map((it) =>
      html("li", { class: EVENT_TONES[it.kind] }, html("time", {}, seconds(it.at_us)), it.text),
    );
    update(
      this.events,
      events.length > 0 ? events.reverse() : [html("li", { class: "muted" }, "Node 1 leads, and all is quiet.")],
    );
  }

  /**
   * @param {NodeView} node
   * @param {number} at
   * @param {boolean} isSelected
   */
  showNode(node, at, isSelected) {
    const { group, labels } = this.nodes[at];
    const state = node.status === "up" ? node.role : node.status;
    const text = node.status === "paused" ? `paused ${node.role}` : state.replace("_", "-");
    const terms = node.term === null ? [] : [`term ${node.term}`];
    group.setAttribute("class", `node ${state} ${ROLE_TONES[state]}`);
    group.setAttribute("aria-label", [`Node ${at + 1}`, text, ...terms].join(", "));
    group.setAttribute("aria-pressed", String(isSelected));
    update(labels, [
      svg("text", { class: "name", y: -7 * terms.length }, String(at + 1)),
      ...terms.map((term) => svg("text", { class: "term", y: 13 }, term)),
      svg("text", { class: "role", y: this.places[at].y < -1 ? -53 : 53 }, text.replace("_", "-")),
    ]);
  }

  /** @param {ClusterView} view */
  showLinks({ nodes, cut, flapping }) {
    /** @type {(a: number, b: number) => boolean} */
    const follows = (a, b) => nodes[a].leader === b + 1 && nodes[a].status === "up" && nodes[b].status === "up";
    const lines = this.places.flatMap((from, a) =>
      this.places.slice(0, a).map((to, b) => {
        /** @param {number[][]} links */
        const isIn = (links) => links.some(([low, high]) => low === b + 1 && high === a + 1);
        const kinds = [isIn(cut) && "cut", isIn(flapping) && "flapping", (follows(a, b) || follows(b, a)) && "follows"];
        return svg("line", {
          class: ["link", ...kinds.filter(Boolean)].join(" "),
          x1: from.x,
          y1: from.y,
          x2: to.x,
          y2: to.y,
        });
      }),
    );
    update(this.links, lines);
  }

  /** @param {ClusterView} view */
  showQuorum(view) {
    const count = view.nodes.length;
    if (this.kind === "bully") {
      const leaders = leadersOf(view).length;
      update(this.quorum, [
        leaders > 1 ? badge("bad", `Split-brain: ${leaders} leaders`) : badge("plain", "No quorum is required"),
      ]);
      return;
    }
    const sides = view.sides.map(({ nodes, has_quorum: hasQuorum }) => {
      const side = `${nodes.length === 1 ? "Node" : "Nodes"} ${nodes.join(", ")}`;
      const share = `(${nodes.length} of ${count})`;
      return hasQuorum ? badge("good", `${side}: can elect ${share}`) : badge("bad", `${side}: no quorum ${share}`);
    });
    const lease = view.lease ? [badge("violet", `Lease: ${view.lease[0]}, token ${view.lease[1]}`)] : [];
    update(this.quorum, [...lease, ...(sides.length > 0 ? sides : [badge("bad", "No node is running")])]);
  }

  /**
   * Moves the timers and messages to a time shortly before the view's own.
   * @param {ClusterView} view
   * @param {{ now: number, behind: number, latency: number, hidesMessages: boolean }} time
   */
  animate(view, { now, behind, latency, hidesMessages }) {
    view.nodes.forEach(({ timer }, at) => {
      const left = timer ? Math.min(1, (timer.left_us + behind) / timer.span_us) : 0;
      this.nodes[at].timer.setAttribute("stroke-dasharray", `${left} 1`);
    });
    const dots = view.messages.flatMap((message) => {
      const progress = (now - message.sent_us) / latency;
      if (hidesMessages || progress < 0 || progress > 1) return [];
      const [from, to] = [this.places[message.from - 1], this.places[message.to - 1]];
      const length = Math.hypot(to.x - from.x, to.y - from.y);
      const [dx, dy] = [(to.x - from.x) / length, (to.y - from.y) / length];
      // A blocked message fades out half way. Each direction keeps to its own side of the link.
      const gap = NODE_RADIUS + 16;
      const along = gap + (message.is_blocked ? Math.min(progress, 0.5) : progress) * (length - 2 * gap);
      const opacity = message.is_blocked ? Math.min(1, 2 - 2 * progress) : 1;
      const tone = message.reply === false ? "bad" : MESSAGE_TONES[message.kind];
      const transform = `translate(${from.x + dx * along - dy * 5} ${from.y + dy * along + dx * 5})`;
      const radius = message.kind === "heartbeat" ? 3.5 : message.term === null ? 5.5 : 8;
      const shapes = [svg("circle", { r: radius }), svg("text", {}, String(message.term ?? ""))];
      return [
        svg("g", { class: `message ${tone} ${message.reply === null ? "" : "hollow"}`, transform, opacity }, ...shapes),
      ];
    });
    update(this.messages, dots);
  }
}
