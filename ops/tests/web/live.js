// Drives the console of n1, in a cluster of n1 to n3 with a joining n4.
// Arguments: the page's URL, the binary, and the process ids of n1 to n3.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { checkPhone, checkThemes, screenshot, see, withPage } from "./browser.js";

const [url, binary, ...pids] = process.argv.slice(2);
const ringwood = (args) => execFileSync(binary, args.split(" "), { encoding: "utf8" });
const signal = (node, name) => process.kill(Number(pids[node - 1]), name);
const MARKUP = "<img src=x onerror=alert(1)>";

await withPage(url, async (page) => {
  await see(page, "#verdict", /^Healthy$/);
  await see(page, "#nodes tr", /^n2.*up.*alive.*iB of .*(µs|ms) to n\d/);

  // The charts show real traffic.
  const load = spawn(binary, ["append", "orders"], { stdio: ["pipe", "ignore", "inherit"] });
  const feeder = setInterval(() => load.stdin.write("an order\n".repeat(40)), 20);
  try {
    await see(page, "#rate", /^[1-9]/);
    await see(page, "#p99", /\d (µs|ms|s)/);
    assert.equal((await page.locator(".chart .curve").count()) >= 3, true);
    if (process.env.RINGWOOD_SCREENSHOTS) await page.waitForTimeout(60_000);
    await checkPhone(page, "live");
  } finally {
    clearInterval(feeder);
    load.stdin.end();
  }

  // Paging and searching by keyboard.
  await see(page, "#logs-count", "1–16 of 40");
  await page.locator("#logs-next").press("Enter");
  await see(page, "#logs-count", "17–32 of 40");
  await page.keyboard.press("/");
  await page.keyboard.type("ORD");
  await see(page, "#logs-count", "1 matching");
  await see(page, "#logs tr", /^ordersn\d.*\d [KM]iB/);
  await page.fill("#logs-search", MARKUP);
  await see(page, "#logs", `No logs match “${MARKUP}”`);
  await page.fill("#logs-search", "");

  // Text from the cluster stays text.
  await page.route("**/api/cluster*", async (route) => {
    const json = await (await route.fetch()).json();
    json.summary = { ...json.summary, healthy: false, reasons: [MARKUP] };
    json.nodes.rows[0].rack = json.logs.rows[0].name = json.elections[0].leader = MARKUP;
    const progress = { logs_done: 3, logs_total: 12, bytes_done: 1024, bytes_total: 4096 };
    json.operations = [{ id: 9, summary: MARKUP, state: "running", started_at: 0, ...progress }];
    await route.fulfill({ json });
  });
  for (const id of ["#reasons", "#nodes", "#logs", "#operations", "#elections"]) await see(page, id, MARKUP);
  assert.equal(await page.locator("progress").evaluate((bar) => bar.position), 0.25);
  assert.equal(await page.locator("img[src=x]").count(), 0);
  await page.unrouteAll({ behavior: "wait" });

  ringwood("member add n4 --yes --wait --timeout 120s");
  await see(page, "#operations li", /n4.*done.*(\d+) of \1 logs/);

  // A failover shows its cause, also if another node wins.
  const logs = JSON.parse(ringwood("log list -o json")).logs;
  ringwood(`leader transfer ${logs.find((log) => JSON.stringify(log).includes('"n3"')).name} --to n3 --yes`);
  signal(3, "SIGKILL");
  await see(page, "#verdict", "Unhealthy");
  await see(page, "#reasons", "n3 is unreachable");
  await see(page, "#nodes tr:first-child", /^n3.*unreachable.*dead/);
  await see(page, "#elections li", /n\d won .*(n3 refused connections|n3 was silent|challenged n3)/);
  await screenshot(page, "live-unhealthy");

  // The page notices a frozen node, and recovers with it.
  signal(1, "SIGSTOP");
  try {
    await see(page, "#lost", "Lost contact with n1");
    await see(page, "#verdict", "Unknown");
    await screenshot(page, "live-lost");
  } finally {
    signal(1, "SIGCONT");
  }
  await page.locator("#lost").waitFor({ state: "hidden" });
  await checkThemes(page);
});
