// Drives the console over TLS, as a user who may read log-0 but not log-1.
// Arguments: the page's URL, and the directory of certificates.

import { screenshot, see, withPage } from "./browser.js";

const [url, certs] = process.argv.slice(2);
const viewer = { origin: new URL(url).origin, certPath: `${certs}/viewer.crt`, keyPath: `${certs}/viewer.key` };

await withPage(
  url,
  async (page) => {
    await page.click("#logs a:text-is('log-0')");
    await see(page, "#records", "for readers");
    await page.goto(`${url}#/logs/log-1`);
    await see(page, "#notes", "user viewer lacks 'read' on log log-1");
    await see(page, "#replicas", "leader");
    await screenshot(page, "log-denied");
    await page.goto(`${url}#/groups/secret`);
    await see(page, "#refusal", "user viewer lacks 'read' on group secret");
    await screenshot(page, "group-denied");
    await page.click("nav a:text('Leases')");
    await see(page, "#leases", /^jobs\/ah\d+1 h0$/);
  },
  { clientCertificates: [viewer] },
);
