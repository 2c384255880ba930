// Drives the simulator page. Arguments: its URL and the server's process id.

import assert from "node:assert/strict";
import { checkThemes, screenshot, see, withPage } from "./browser.js";

const [url, pid] = process.argv.slice(2);

const node = (page, number, state = "") =>
  page.locator(`[data-cluster=raft] .node[aria-label^="Node ${number}, ${state}"]`);
const event = (page, text) => see(page, "#raft .events li", text);

async function act(page, numbers, button) {
  for (const number of numbers) await node(page, number).click();
  await page.click(button);
}

async function freePlay(page) {
  await node(page, 1, "leader, term 1").waitFor();
  await page.locator("#raft .message").first().waitFor({ state: "attached" });

  // By keyboard: pause, append, and step until the record commits.
  await page.keyboard.press("p");
  await see(page, "#play", "Play");
  await page.keyboard.press("a");
  await see(page, "#raft .appends", "r1: waiting");
  for (let steps = 0; !(await page.innerText("#raft .appends")).includes("acknowledged"); steps++) {
    assert.ok(steps < 50, "steps make progress");
    await Promise.all([page.waitForResponse("**/api/simulation"), page.keyboard.press("s")]);
  }
  await page.selectOption("#speed", "1");
  await page.click("#play");
  await page.locator("#raft .entry.committed", { hasText: "r1" }).nth(4).waitFor();

  // A minority cannot commit, and the majority elects.
  await page.click("#split");
  await see(page, "#raft .quorum", /Nodes 1, 2: no quorum.*Nodes 3, 4, 5: can elect/);
  await event(page, "Node 1 cannot reach a majority and steps down");
  await event(page, /Node [345] becomes leader in term/);
  await act(page, [1], "#append-at");
  await see(page, "#raft .appends", "r2: refused");
  await page.click("#append");
  await see(page, "#raft .appends", "r3: acknowledged");
  await screenshot(page, "sim-free");
  await page.click("#heal");
  await page.locator("#raft .entry.committed", { hasText: "r3" }).nth(4).waitFor();

  await node(page, 2).press("Enter");
  await page.locator("#kill").press("Enter");
  await node(page, 2, "down").waitFor();
  await act(page, [2], "#restart");
  await node(page, 2, "follower").waitFor();
  await page.click("#pause-leader");
  await event(page, /Paused node \d for 300 ms/);
  await event(page, /Node \d resumes/);
  await page.locator("#raft .node.leader").waitFor();
  await page.click("#kill-leader");
  await see(page, "#raft .quorum", "can elect (4 of 5)");
  await page.locator("#raft .node.leader").waitFor();

  await page.click("#reset");
  await node(page, 1, "leader, term 1").waitFor();
  await act(page, [1, 2], "#flap");
  await event(page, "Node 2's pre-vote is refused");
  await act(page, [3], "#isolate");
  await see(page, "#raft .quorum", "Node 3: no quorum (1 of 5)");
  await act(page, [3], "#isolate");
  await see(page, "#notice", "already cut off");
}

/** Plays a story, and calls `inspect` at the end of each chapter. */
async function story(page, title, inspect) {
  await page.getByRole("button", { name: title }).click();
  await page.getByRole("button", { name: title, pressed: true }).waitFor();
  await page.selectOption("#speed", "1");
  const count = Number((await page.innerText("#chapter")).split(" ")[2]);
  for (let chapter = 1; chapter <= count; chapter++) {
    await see(page, "#chapter", `${chapter} of ${count}`);
    await page.locator("#continue[aria-disabled=false]").waitFor();
    assert.equal(await page.locator("#checks .bad").count(), 0);
    await inspect[chapter]?.();
    await page.click("#continue");
  }
  await see(page, "#heading", "Free play");
}

/** Scrolls to an element, and checks that both it and every node of the Raft cluster can be touched. */
async function assertInView(page, selector) {
  // A list has no height until its first entry arrives.
  await page.locator(selector).waitFor();
  const hidden = await page.locator(selector).evaluate((target) => {
    target.scrollIntoView({ block: "end" });
    const isHidden = (element) => {
      const { x, y, width, height } = element.getBoundingClientRect();
      return !element.contains(document.elementFromPoint(x + width / 2, y + height / 2));
    };
    const nodes = [...document.querySelectorAll("[data-cluster=raft] .node")];
    const isWide = document.documentElement.scrollWidth > innerWidth;
    return { hasNodes: nodes.length > 0, isWide, hidden: [target, ...nodes].filter(isHidden).length };
  });
  assert.deepEqual(hidden, { hasNodes: true, isWide: false, hidden: 0 }, selector);
}

/** The nodes stay in view, with three clusters and with one, upright and sideways. */
async function onPhone(page) {
  const desktop = page.viewportSize();
  const sizes = [
    { width: 667, height: 375 },
    { width: 375, height: 667 },
  ];
  for (const title of ["The flapping link", "Free play"]) {
    await page.getByRole("button", { name: title }).click();
    await page.getByRole("button", { name: title, pressed: true }).waitFor();
    for (const size of sizes) {
      await page.setViewportSize(size);
      await page.locator("#stage .node").first().waitFor();
      for (const it of ["#text", "#play", "#heal", "#append-at", "#raft .events"]) await assertInView(page, it);
    }
  }
  const scrolled = await page.evaluate(() => scrollY);
  await node(page, 2).press("Enter");
  assert.equal(await page.evaluate(() => scrollY), scrolled, "selecting a node does not scroll the page");
  await page.click("#kill");
  await node(page, 2, "down").waitFor();
  await page.setViewportSize(desktop);
  await page.locator("#raft .node.down").waitFor();
}

await withPage(url, async (page) => {
  await freePlay(page);
  await story(page, "The 2/3 partition", {
    3: async () => {
      await see(page, "#bully .quorum", "Split-brain: 2 leaders");
      assert.equal(await page.locator("#raft .node.leader").count(), 1);
      await see(page, "#checks", "✓ No leader on nodes 1, 2");
      await screenshot(page, "sim-partition");
    },
    5: () => see(page, "#bully .appends", /b: stored twice.*d: acknowledged, then lost/),
  });
  await story(page, "The two-coast split", {
    3: async () => {
      await see(page, "#bully .appends", "w1: acknowledged, then lost");
      assert.doesNotMatch(await page.innerText("#raft .appends"), /lost/);
      await screenshot(page, "sim-coasts");
    },
  });
  await story(page, "The zombie leader", {
    1: () => see(page, "#raft .quorum", "Lease: near, token 1"),
    2: async () => {
      await node(page, 1, "paused leader, term 1").waitFor();
      await see(page, "#raft .quorum", "Lease: far, token 2");
    },
    3: () => event(page, "term 1 is fenced by term 2"),
    4: async () => {
      await see(page, "#raft .appends", /z1 \(token 1\): fenced.*b \(token 2\): acknowledged/);
      await screenshot(page, "sim-zombie");
    },
  });
  await story(page, "The flapping link", {
    4: async () => {
      await event(page, "Node 2's pre-vote is refused");
      await see(page, "#checks", "✓ No term above 1");
      await see(page, "#without_pre_vote .events", "Node 1 steps down");
      await screenshot(page, "sim-flapping");
    },
  });
  await onPhone(page);
  await checkThemes(page);
  process.kill(Number(pid), "SIGTERM");
  await see(page, "#lost", "Lost contact with the simulator");
});
