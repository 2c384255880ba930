// Shared by the browser tests, which ops/tests/cluster/web/pages.rs starts.
// With RINGWOOD_SCREENSHOTS=DIR they save screenshots in both themes.

import assert from "node:assert/strict";
import { chromium } from "playwright-core";

const TIMEOUT_MS = 90_000;
const FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

/** Opens `url` and runs `test`. Script errors, policy violations and requests to other hosts fail it. */
export async function withPage(url, test, options = {}) {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: FLAGS });
  const page = await browser.newPage({ viewport: { width: 1360, height: 900 }, locale: "en-GB", ...options });
  page.setDefaultTimeout(TIMEOUT_MS);
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("console", (message) => message.text().includes("Content Security Policy") && problems.push(message.text()));
  page.on("request", (request) => request.url().startsWith(url) || problems.push(request.url()));
  try {
    await page.goto(url);
    await test(page);
    assert.deepEqual(problems, []);
  } catch (error) {
    console.error(problems, await page.innerText("body"));
    throw error;
  } finally {
    await browser.close();
  }
}

/** Waits until an element that matches the selector shows the text. */
export const see = (page, selector, text) => page.locator(selector, { hasText: text }).first().waitFor();

export async function screenshot(page, name) {
  if (!process.env.RINGWOOD_SCREENSHOTS) return;
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: `${process.env.RINGWOOD_SCREENSHOTS}/${name}-${colorScheme}.png`, fullPage: true });
  }
}

/** The page must not scroll sideways on a phone. */
export async function checkPhone(page, name) {
  const before = page.viewportSize();
  await page.setViewportSize({ width: 360, height: 740 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, name);
  await screenshot(page, `${name}-phone`);
  await page.setViewportSize(before);
  await screenshot(page, name);
}

/** The theme follows the system, and then the button. */
export async function checkThemes(page) {
  const isDark = () =>
    page.evaluate(() => Number(getComputedStyle(document.body).backgroundColor.match(/\d+/)[0]) < 128);
  assert.equal(await isDark(), false);
  await page.emulateMedia({ colorScheme: "dark" });
  assert.equal(await isDark(), true);
  await page.locator("#theme").press("Enter");
  assert.equal(await isDark(), false);
}
