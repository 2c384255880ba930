// Drives the pages of topics on n1, in a cluster of n1 to n3.
// Arguments: the page's URL, the binary, and the process id of n3.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { checkPhone, screenshot, see, withPage } from "./browser.js";

const [url, binary, pid] = process.argv.slice(2);
const ringwood = (args, input) => execFileSync(binary, args.split(" "), { input, encoding: "utf8" });
const MARKUP = "<img src=x onerror=alert(1)>";
const RECORDS = "**/api/records*";
const paramsOf = (route) => new URL(route.request().url()).searchParams;

// Each partition of `wide` has one record, and a higher partition has a newer one.
ringwood("topic create wide -p 40");
ringwood("topic create single -p 6 --replicas 1");
for (let at = 0; at < 40; at++) {
  const record = { key: `user-${at}`, text: at === 37 ? MARKUP : "an order", timestamp_ms: Date.now() + at };
  ringwood(`append wide-${at} --input json`, JSON.stringify(record));
}
for (let at = 0; at < 6; at++) ringwood(`append single-${at}`, "alone\n");

const labelsOf = (partitions) => partitions.map((it) => `${it}:0`);
const descending = (from, to) => Array.from({ length: from - to + 1 }, (_, at) => from - at);

/** Waits until the elements that match the selector have exactly these texts. */
const lists = (page, selector, texts) =>
  page.waitForFunction(
    ([selector, expected]) => [...document.querySelectorAll(selector)].map((it) => it.textContent).join() === expected,
    [selector, texts.join()],
  );
const shows = (page, partitions) => lists(page, "#records summary > :first-child", labelsOf(partitions));

async function save(page) {
  const [download] = await Promise.all([page.waitForEvent("download"), page.click("#save")]);
  return { name: download.suggestedFilename(), ...JSON.parse(readFileSync(await download.path(), "utf8")) };
}

async function readsAndSearchesAllPartitions(page) {
  await page.goto(`${url}#/topics/wide`);
  await shows(page, descending(39, 15));
  await page.click("#older");
  await shows(page, descending(14, 0));
  await page.click("text=Newest");
  await shows(page, descending(39, 15));
  await page.keyboard.press("/");
  await page.keyboard.type("onerror");
  await page.keyboard.press("Enter");
  await shows(page, [37]);
  await see(page, "#notes", "Searched all 40 offsets of 40 partitions.");
}

async function savesWhatItShows(page) {
  await page.goto(`${url}#/topics/wide?key=user-37`);
  // The previous search has the same result, and stays on the page until this one starts.
  await page.reload();
  await shows(page, [37]);
  await see(page, "#notes", "Searched all");
  const { name, records, notes } = await save(page);
  assert.equal(name, "wide-records.json");
  assert.deepEqual(notes, ["Searched all 40 offsets of 40 partitions."]);
  assert.deepEqual(
    records.map((it) => [it.log, it.partition, it.offset, it.key.text, it.value.text]),
    [["wide-37", 37, "0", "user-37", MARKUP]],
  );
  assert.equal(await page.locator("img[src=x]").count(), 0);
}

async function showsProgressAndStops(page) {
  let heldCount = 0;
  await page.route(RECORDS, (route) => (/-\d$/.test(paramsOf(route).get("log")) ? route.continue() : heldCount++));
  await page.goto(`${url}#/topics/wide?text=order`);
  await see(page, "#progress", "10 of 40 partitions");
  await shows(page, descending(9, 0));
  await checkPhone(page, "topic-searching");
  await page.click("#stop");
  await see(page, "#notes", /Stopped before the end of partitions 10–39\..*Searched 10 of 10 offsets in 10 of 40/);
  const heldAtStop = heldCount;
  await page.waitForTimeout(1500);
  assert.equal(heldCount, heldAtStop, "a stopped search sends no requests");
  await screenshot(page, "topic-stopped");
  await page.unrouteAll();
  await page.click("#continue");
  await shows(page, [39, 38, ...descending(36, 14)]);
}

/** The node ends a reply after 64 fetches. Here it seems to end each after one offset. */
async function searchesBeyondOneReply(page) {
  ringwood("append plain", "needle\nhay\nhay\nhay\nneedle\n");
  await page.route(RECORDS, async (route) => {
    const json = await (await route.fetch()).json();
    if (paramsOf(route).has("from")) json.next = String(Number(json.start) + 1);
    else json.start = String(Number(json.next) - 1);
    json.records = json.records.filter((it) => it.offset === json.start);
    await route.fulfill({ json });
  });
  await page.goto(`${url}#/logs/plain?text=needle`);
  await lists(page, "#records summary > :first-child", [4, 0]);
  await see(page, "#notes", "Searched all 5 offsets.");
  await page.click("text=Oldest");
  await lists(page, "#records summary > :first-child", [0, 4]);
  await page.unrouteAll({ behavior: "wait" });
}

async function recoversFromRefusals(page) {
  const isRefused = (route) => /-(20|3[789])$/.test(paramsOf(route).get("log"));
  await page.route(RECORDS, (route) =>
    isRefused(route) ? route.fulfill({ status: 503, body: MARKUP }) : route.continue(),
  );
  await page.goto(`${url}#/topics/wide?follow=1`);
  await see(page, "#notes", `Cannot read partitions 20, 37–39: ${MARKUP}.`);
  ringwood("append wide-2", "live\n");
  await see(page, "#records details:first-child", /^2:1.*live/);
  await page.goto(`${url}#/topics/wide?key=user-37`);
  await see(page, "#notes", /Cannot read partitions 20, 37–39.*in 36 of 40 partitions/);
  assert.equal(await page.locator("img[src=x]").count(), 0);
  await page.unrouteAll({ behavior: "wait" });
  await shows(page, [37]);
  await see(page, "#notes", /^Searched all/);
}

async function sortsWholeTables(page) {
  const heading = (table, name) => page.locator(`table[aria-label='${table}'] th`, { hasText: name });
  await page.goto(`${url}#/topics/wide?page=1`);
  await see(page, "#partitions-count", "26–40 of 40");
  await heading("Partitions", "End offset").getByRole("button").click();
  await see(page, "#partitions tr:first-child", /^wide-2n/);
  await heading("Partitions", "Log").getByRole("button").press("Enter");
  await see(page, "#partitions tr:nth-child(11)", /^wide-10n/);
  await heading("Partitions", "Log").getByRole("button").press("Enter");
  await page.reload();
  await see(page, "#partitions tr:first-child", /^wide-39n/);
  assert.equal(await heading("Partitions", "Log").getAttribute("aria-sort"), "descending");

  await page.goto(`${url}#/topics`);
  await heading("Topics", "Partitions").getByRole("button").click();
  await lists(page, "#topics td:first-child", ["wide", "single"]);
  await page.goto(`${url}#/?nodes_sort=-name&logs_sort=-end_offset`);
  await lists(page, "#nodes td:first-child", ["n3", "n2", "n1"]);
  await see(page, "#logs tr:first-child", /^plain/);
  await page.goto(`${url}#/logs/plain?sort=-node`);
  await lists(page, "#replicas td:first-child", ["n3", "n2", "n1"]);
}

async function showsWhatADeadNodeTakesAway(page) {
  await page.goto(`${url}#/topics`);
  await lists(page, "#topics .good", ["available", "available"]);
  const { logs } = JSON.parse(ringwood("status -o json"));
  const isLost = (at) => logs.find((it) => it.name === `single-${at}`).leader === "n3";
  const lost = [0, 1, 2, 3, 4, 5].filter(isLost);
  assert.ok(lost.length > 0 && lost.length < 6, `n3 has partitions ${lost}`);
  process.kill(Number(pid), "SIGKILL");
  await lists(page, "#topics .badge", [`${lost.length} without a leader`, "40 short of replicas"]);
  assert.equal(await page.locator("#topics .good").count(), 0);
  await checkPhone(page, "topics-degraded");
  await page.click("#topics a:text('wide')");
  await see(page, "#facts .warn", "40 short of replicas");

  await page.goto(`${url}#/topics/single?text=alone`);
  await see(page, "#notes", new RegExp(`Cannot read partitions? ${lost[0]}\\b.*in ${6 - lost.length} of 6 partitions`));
  await checkPhone(page, "topic-partial");
  const { records, notes } = await save(page);
  assert.deepEqual([...records.map((it) => it.partition), ...lost].sort(), [0, 1, 2, 3, 4, 5]);
  assert.match(notes[0], /^Cannot read partition/);
}

await withPage(url, async (page) => {
  await readsAndSearchesAllPartitions(page);
  await savesWhatItShows(page);
  await showsProgressAndStops(page);
  await searchesBeyondOneReply(page);
  await recoversFromRefusals(page);
  await sortsWholeTables(page);
  await showsWhatADeadNodeTakesAway(page);
});
