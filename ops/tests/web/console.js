// Drives the detail pages of a node that ops/tests/cluster/web/console.rs has filled.
// Arguments: the page's URL, and the binary.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { checkPhone, see, withPage } from "./browser.js";

const [url, binary] = process.argv.slice(2);
const ringwood = (args, input) => execFileSync(binary, args.split(" "), { input, stdio: "pipe" });
const MARKUP = "<img src=x onerror=alert(1)>";
const [START_MS, LARGE] = [Date.UTC(2030, 0, 1), 2n ** 60n];

const order = (at) => ({ key: `customer-${at % 7}`, text: `{"order":${at}}`, timestamp_ms: START_MS + at * 1000 });
const records = [
  ...Array.from({ length: 60 }, (_, at) => order(at)),
  {
    ...order(60),
    text: '{"id":12345678901234567890,"a":[1.10,{}],"a":"\\",["}',
    headers: [
      ["trace", "7f"],
      [MARKUP, null],
    ],
  },
  { base64: "/wBhYg==" },
  { key: MARKUP, text: MARKUP },
  { key: "deleted", null: true, timestamp_ms: -9e15 },
  { text: "x".repeat(200_000) },
];
ringwood("append orders-1 --input json", records.map((it) => JSON.stringify(it)).join("\n"));
const others = [0.5, 1.5, 2.5].map((at) => JSON.stringify({ ...order(at), key: "guest" }));
ringwood("append orders-0 --input json", others.join("\n"));
ringwood("lease acquire jobs/nightly --holder host-a --ttl 10min");

await withPage(
  url,
  async (page) => {
    const shows = (first, last) =>
      page.waitForFunction((expected) => {
        const all = [...document.querySelectorAll("#records details")].map((it) => it.dataset.offset);
        return `${all[0]} ${all.at(-1)}` === expected;
      }, `${first} ${last}`);
    const open = async (offset) => {
      const item = page.locator(`[data-offset="${offset}"]`);
      await item.locator("summary").click();
      return item.locator(".record").innerText();
    };

    await page.click("nav a:text('Topics')");
    await see(page, "#topics tr", /^orders21.*KiBoff2 short of replicas$/);
    await checkPhone(page, "topics");
    await page.click("#topics a");
    await see(page, "#settings tr", /^retention.ms604800000 $/);

    // The partitions are merged by time, and paging misses no record.
    const labels = () => page.locator("#records summary > :first-child").allInnerTexts();
    await page.click("text=Oldest");
    await shows(0, 21);
    assert.deepEqual((await labels()).slice(0, 5), ["1:0", "0:0", "1:1", "0:1", "1:2"]);
    await page.click("#newer");
    await shows(22, 46);
    await page.click("#older");
    await shows(0, 21);
    await checkPhone(page, "topic-merged");
    await page.click("#follow");
    await see(page, "#records details:first-child", /^0:2/);
    ringwood("append orders-0", "live\n");
    await see(page, "#records details:first-child", /^0:3live/);
    await page.click("#follow");
    await page.waitForURL(/before=4_65$/);
    await page.fill("#partition", "1");
    await page.press("#partition", "Enter");
    await shows(64, 40);

    // Each kind of value.
    const json = '{\n  "id": 12345678901234567890,\n  "a": [\n    1.10,\n    {}\n  ],\n  "a": "\\",["\n}';
    const first = await open(60);
    assert.ok(first.includes(json) && first.includes(`trace: 7f\n${MARKUP}: null`), first);
    await see(page, "[data-offset='60'] summary", "2030-01-01 01:01:00.000customer-4");
    assert.match(await open(61), /binary, 4 B\n00000 {2}ff 00 61 62 +\.\.ab/);
    assert.ok((await open(62)).includes(MARKUP));
    assert.match(await open(63), /The value is null/);
    await checkPhone(page, "topic");
    assert.match(await open(64), /195 KiB · cut after 4 KiB/);
    await page.click("text=Show more of this record");
    await see(page, ".record", /cut after 128 KiB.*ringwood read orders-1 --from 64/s);
    await see(page, "#settings tr", /^Retention7days$/);
    await checkPhone(page, "record");

    // Paging, the back button, and a link that is opened afresh.
    await page.click("text=Newest");
    await shows(64, 40);
    await page.click("#older");
    await shows(39, 15);
    await page.click("#older");
    await shows(14, 0);
    assert.equal(await page.getAttribute("#older", "aria-disabled"), "true");
    await page.goBack();
    await shows(39, 15);
    await page.fill("#time", "2030-01-01T01:00:30");
    await page.press("#time", "Enter");
    await shows(30, 54);
    await page.reload();
    await shows(30, 54);
    await page.click("#newer");
    await shows(55, 64);
    await checkPhone(page, "log");

    // A filter applies from the present position, and is part of the address.
    await page.fill("#key", "customer-4");
    await page.press("#key", "Enter");
    await shows(60, 60);
    await see(page, "#notes", /Searched 10 of 65 offsets. Older and Newer search the rest/);
    await page.click("text=Newest");
    await page.reload();
    await shows(60, 4);
    await checkPhone(page, "log-filtered");
    await page.fill("#text", "&absent");
    await page.press("#text", "Enter");
    await see(page, "#notes", /Searched all 65 offsets.*No record in this range matches/);
    await page.fill("#key", "");
    await page.fill("#text", MARKUP);
    await page.press("#text", "Enter");
    await shows(62, 60);
    await page.fill("#text", "");
    await page.press("#text", "Enter");
    await shows(64, 40);

    ringwood("log trim orders-1 --before 5 --yes");
    await page.fill("#offset", "2");
    await page.press("#offset", "Enter");
    await shows(5, 29);
    await see(page, "#notes", "before offset 5 were trimmed");

    // Following keeps a record open, skips a burst with a note, and stops.
    await page.click("#follow");
    await shows(64, 40);
    await open(60);
    ringwood("append orders-1", "live\n");
    await shows(65, 40);
    assert.equal(await page.locator("details[open]").count(), 1);
    ringwood("append orders-1", "burst\n".repeat(1000));
    await see(page, "#notes", "were skipped");
    await see(page, "#records summary", /^1065/);
    await page.click("#follow");
    await page.waitForURL(/before=1066$/);

    await page.click("nav a:text('Consumer groups')");
    await see(page, "#consumer-groups tr", `${MARKUP}/?#%1,05601orders Empty`);
    await checkPhone(page, "groups");
    await page.click("#consumer-groups a");
    await see(page, "#partitions tr", /^orders1101,0661,056/);
    await see(page, "main", /Protocol\s*classic/);
    await checkPhone(page, "group");
    assert.equal(await page.locator("img[src=x]").count(), 0);
    await page.click("text=next to read");
    await shows(10, 34);
    await page.click("nav a:text('Leases')");
    await see(page, "#leases tr", /^jobs\/nightlyhost-a\d+10 min0$/);
    await checkPhone(page, "leases");

    await page.goto(`${url}#/logs/missing%`);
    await see(page, "#refusal", 'there is no log "missing%"');
    await page.goto(`${url}#/logs/orders-1?from=x`);
    await see(page, "#notes", "from: invalid digit");

    // No test can append 2^60 records. A unit test in scan.rs covers the node's half.
    await page.route("**/api/records*", async (route) => {
      const json = await (await route.fetch({ url: `${url}api/records?log=orders-1&from=5` })).json();
      const asked = BigInt(new URL(route.request().url()).searchParams.get("from"));
      const shift = (it) => String(BigInt(it) - 5n + asked);
      for (const key of ["start", "next", "stable_end", "end_offset"]) json[key] = shift(json[key]);
      for (const it of json.records) it.offset = shift(it.offset);
      await route.fulfill({ json });
    });
    await page.fill("#offset", String(LARGE + 1n));
    await page.press("#offset", "Enter");
    await shows(LARGE + 1n, LARGE + 25n);
    await page.click("#newer");
    await shows(LARGE + 26n, LARGE + 50n);
    await checkPhone(page, "log-large-offsets");
    await page.unrouteAll({ behavior: "wait" });
  },
  { timezoneId: "Europe/Berlin" },
);
