// The simulator page: sends the user's commands to the server, which runs the cluster, and paces the clock.

import { Board, TITLES, leadersOf, seconds } from "./board.js";
import { Refused, badge, byId, enable, html, onClick, request, setText, setUpTheme, update } from "./common.js";

/**
 * @typedef {import("./board.js").ClusterView} ClusterView
 * @typedef {{ now_us: number, latency_us: number, is_skipping: boolean, raft: ClusterView,
 *   without_pre_vote: ClusterView | null, bully: ClusterView | null,
 *   story: { chapter: number, is_waiting: boolean, checks: [string, boolean][] } | null }} View
 * @typedef {{ scenario: string, title: string, chapters: [heading: string, text: string][] }} Story
 */

/** Real time that one request covers. Frames in between are interpolated. */
const TICK_MS = 50;
const STEP_MS = 250;
const TIMEOUT_MS = 30_000;
/** By default a message takes about this long to cross. */
const FLIGHT_MS = 225;
const FREE_PLAY =
  "The nodes run Ringwood's Raft and storage code, in virtual time. Kill the leader or partition the network, " +
  "then append: only a side with a majority can elect a leader and commit. Or follow one of the stories above.";

const speed = /** @type {HTMLSelectElement} */ (byId("speed"));
const size = /** @type {HTMLSelectElement} */ (byId("size"));
/** A phone, upright or on its side. */
const smallScreen = matchMedia("(width < 700px), (height < 500px)");

/** @type {Story[]} */
let stories = [];
/** @type {Story | undefined} */
let story;
/** @type {string | undefined} */
let session;
/** @type {View | undefined} */
let view;
/** @type {Board[]} */
let boards = [];
/** @type {Set<number>} */
const selected = new Set();
let isPlaying = !matchMedia("(prefers-reduced-motion: reduce)").matches;
/** The drawn time moves from `from` to the view's time, between two real times. */
let motion = { from: 0, start: 0, end: 0 };
/** @type {{ drawn?: number, view?: View }} */
let lastFrame = {};
let queue = Promise.resolve();
let pendingCount = 0;

/**
 * Sends a command after all earlier ones.
 * @param {unknown} command
 * @param {(view: View) => void} [onReply]
 */
function send(command, onReply) {
  pendingCount += 1;
  queue = queue.then(async () => {
    try {
      const reply = await request("api/simulation", TIMEOUT_MS, { session, command });
      onReply?.(reply.view);
      ({ session, view } = reply);
      byId("lost").hidden = true;
    } catch (error) {
      const isAction = typeof command === "object" && command !== null && "act" in command;
      if (error instanceof Refused && isAction) setText("notice", `Not possible: ${error.message}.`);
      else showFailure(error);
    }
    pendingCount -= 1;
    show();
  });
}

/** @param {unknown} error */
function showFailure(error) {
  isPlaying = false;
  byId("lost").hidden = false;
  const lost = "Lost contact with the simulator. Start 'ringwood sim --web' on this address, then reset.";
  setText("lost", error instanceof Refused ? `Stopped: ${error.message}.` : lost);
}

/** @type {(command: unknown, millis: number) => void} */
function advance(command, millis) {
  send(command, () => {
    const start = performance.now();
    motion = { from: drawnTime(start), start, end: start + millis };
  });
}

/** @param {number} now */
function drawnTime(now) {
  const part = now >= motion.end ? 1 : Math.max(0, now - motion.start) / (motion.end - motion.start);
  return motion.from + part * ((view?.now_us ?? 0) - motion.from);
}

/** @param {unknown[]} actions */
function act(...actions) {
  setText("notice", "");
  selected.clear();
  for (const action of actions) send({ act: action });
}

function start() {
  const chosen = stories.find((it) => `#${it.scenario}` === location.hash);
  if (!byId("lost").hidden) isPlaying = true;
  send(chosen ? { story: chosen.scenario } : { nodes: Number(size.value) }, (first) => {
    story = chosen;
    selected.clear();
    setText("notice", "");
    motion = { from: 0, start: 0, end: 0 };
    if (first.latency_us !== (view?.latency_us ?? 5000)) speed.value = String((FLIGHT_MS * 1000) / first.latency_us);
    boards = /** @type {Board["kind"][]} */ (Object.keys(TITLES))
      .filter((kind) => first[kind])
      .map((kind) => new Board(kind, first.raft.nodes.length, select));
    byId("boards").replaceChildren(...boards.map((it) => it.element));
    byId("boards").classList.toggle("pair", boards.length > 1);
    byId("boards").classList.toggle("trio", boards.length > 2);
    placeFigures();
  });
}

/** On a small screen, the nodes are drawn in a strip that does not scroll with the page. */
function placeFigures() {
  byId("stage").replaceChildren(...(smallScreen.matches ? boards.map((it) => it.figure) : []));
  if (!smallScreen.matches) for (const board of boards) board.header.after(board.figure);
}

/** @param {number} node */
function select(node) {
  if (!selected.delete(node)) selected.add(node);
  show();
}

/** @param {string} status */
const selectedIn = (status) => [...selected].filter((node) => view?.raft.nodes[node - 1].status === status);

/** @param {View} view */
function showNarration({ story: position }) {
  const chapter = position && story?.chapters[position.chapter];
  const count = story?.chapters.length ?? 0;
  setText("chapter", chapter ? `${position.chapter + 1} of ${count} · ` : "");
  setText("heading", chapter ? chapter[0] : "Free play");
  setText("text", chapter ? chapter[1] : FREE_PLAY);
  byId("continue").hidden = !chapter;
  byId("size-label").hidden = Boolean(story);
  enable("continue", Boolean(position?.is_waiting));
  setText("continue", position?.chapter === count - 1 ? "Explore from here" : "Next");
  update(
    byId("checks"),
    (position?.checks ?? []).map(([text, held]) => badge(held ? "good" : "bad", `${held ? "✓" : "✗"} ${text}`)),
  );
  [undefined, ...stories].forEach((it, at) =>
    byId("stories").children[at].setAttribute("aria-pressed", String(it === story)),
  );
}

function show() {
  setText("play", isPlaying ? "Pause" : "Play");
  if (!view) return;
  showNarration(view);
  for (const board of boards) board.show(view[board.kind] ?? view.raft, selected);
  byId("skipping").hidden = !view.is_skipping || !isPlaying || Boolean(view.story?.is_waiting);
  const numbers = [...selected].sort();
  setText("selection", numbers.length > 0 ? `Selected: ${numbers.join(", ")}` : "Click nodes to select them:");
  const hasLeader = leadersOf(view.raft).length > 0;
  enable("step", !view.story?.is_waiting);
  enable("kill-leader", hasLeader);
  enable("pause-leader", hasLeader);
  enable("heal", view.raft.cut.length + view.raft.flapping.length > 0);
  enable("kill", selectedIn("down").length < selected.size);
  enable("restart", selectedIn("down").length > 0);
  enable("pause", selectedIn("up").length > 0);
  enable("isolate", selected.size > 0 && selected.size < view.raft.nodes.length);
  enable("flap", selected.size === 2);
  enable("append-at", selected.size === 1);
}

/** @param {number} now */
function frame(now) {
  requestAnimationFrame(frame);
  if (!view) return;
  // The next request leaves a little early, so that the motion does not stall.
  if (isPlaying && pendingCount === 0 && !view.story?.is_waiting && now >= motion.start + TICK_MS * 0.9) {
    advance({ advance_us: Math.round((TICK_MS * 1000) / Number(speed.value)) }, TICK_MS * 1.3);
  }
  const drawn = drawnTime(now);
  if (drawn === lastFrame.drawn && view === lastFrame.view) return;
  lastFrame = { drawn, view };
  setText("clock", seconds(drawn));
  const time = { now: drawn, behind: view.now_us - drawn, latency: view.latency_us, hidesMessages: view.is_skipping };
  for (const board of boards) board.animate(view[board.kind] ?? view.raft, time);
}

/** Cuts off the leader and the nodes after it, as many as still form a minority. */
function split() {
  if (!view) return;
  const count = view.raft.nodes.length;
  const first = leadersOf(view.raft)[0] ?? 1;
  act({ partition: Array.from({ length: Math.floor((count - 1) / 2) }, (_, at) => ((first - 1 + at) % count) + 1) });
}

onClick("play", () => {
  isPlaying = !isPlaying;
  show();
});
onClick("step", () => {
  isPlaying = false;
  advance("step", STEP_MS);
});
onClick("reset", start);
onClick("continue", () => {
  isPlaying = true;
  act("continue");
});
onClick("append", () => act("append"));
onClick("kill-leader", () => act("kill_leader"));
onClick("pause-leader", () => act("pause_leader"));
onClick("split", split);
onClick("heal", () => act("heal"));
onClick("kill", () => act(...[...selectedIn("up"), ...selectedIn("paused")].map((node) => ({ kill: node }))));
onClick("restart", () => act(...selectedIn("down").map((node) => ({ restart: node }))));
onClick("pause", () => act(...selectedIn("up").map((node) => ({ pause: node }))));
onClick("isolate", () => act({ partition: [...selected] }));
onClick("flap", () => act({ flap: [...selected] }));
onClick("append-at", () => act({ append_at: [...selected][0] }));
size.addEventListener("change", start);
smallScreen.addEventListener("change", placeFigures);
addEventListener("hashchange", start);
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target instanceof HTMLSelectElement) return;
  for (const button of document.querySelectorAll("button")) {
    if (button.getAttribute("aria-keyshortcuts") === event.key.toLowerCase()) button.click();
  }
});
setUpTheme();

try {
  stories = await request("api/stories", TIMEOUT_MS);
  for (const { scenario, title } of [{ scenario: "", title: "Free play" }, ...stories]) {
    const button = html("button", { type: "button" }, title);
    button.addEventListener("click", () =>
      location.hash.slice(1) === scenario ? start() : (location.hash = scenario),
    );
    byId("stories").append(button);
  }
  start();
  requestAnimationFrame(frame);
} catch (error) {
  showFailure(error);
}
