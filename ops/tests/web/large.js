// Drives the console of a node with 10,000 logs. Argument: its URL.

import assert from "node:assert/strict";
import { screenshot, see, withPage } from "./browser.js";

await withPage(process.argv[2], async (page) => {
  await see(page, "#logs-count", "1–16 of 10,000");
  await page.fill("#logs-search", "log-9998");
  await see(page, "#logs-count", "1 matching");
  await see(page, "#logs tr", /^log-9998n1/);

  // The back button returns to the search. These logs also form a topic.
  await page.click("#logs a");
  await see(page, "#notes", "There are no records.");
  await page.click(".heading a");
  await see(page, "#partitions-count", "1–25 of 10,000");
  await page.click("#partitions-next");
  await see(page, "#partitions tr", /^log-25n1/);
  assert.ok((await page.locator("*").count()) < 1000);
  await screenshot(page, "topic-large");
  await page.evaluate(() => history.go(-3));
  await see(page, "#logs-count", "1 matching");
  assert.equal(await page.inputValue("#logs-search"), "log-9998");
  await page.fill("#logs-search", "");

  // No test can run 1,000 nodes. A unit test in page.rs covers the server's half.
  await page.route("**/api/cluster*", async (route) => {
    const json = await (await route.fetch()).json();
    const number = Number(new URL(route.request().url()).searchParams.get("nodes_page"));
    const rows = Array.from({ length: 10 }, (_, at) => ({
      ...json.nodes.rows[0],
      name: `node-${number * 10 + at + 1}`,
    }));
    json.nodes = { total: 1000, matching: 1000, page: number, first: number * 10, rows };
    const reasons = rows.slice(2).map(({ name }) => `${name} is unreachable: timed out`);
    json.summary = { ...json.summary, healthy: false, reachable: 700, reasons, reason_count: 300 };
    await route.fulfill({ json });
  });
  await see(page, "#reasons", "and 292 more");
  await page.click("#nodes-next");
  await see(page, "#nodes-count", "11–20 of 1,000");
  assert.ok((await page.locator("*").count()) < 1000);
  await screenshot(page, "live-large");
  await page.unrouteAll({ behavior: "wait" });
});
