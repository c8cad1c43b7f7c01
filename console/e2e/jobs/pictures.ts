// Takes the pictures of the README and the guides, at 1440 and at 380 pixels.

import { writeFileSync } from "node:fs";
import { button, open, openBrowser, signIn, told } from "../browser";
import { until } from "../neighbours";
import { enterPassword } from "../office";
import { setUpRefunds } from "../refunds";
import { startSite } from "../site";

export default async function (): Promise<void> {
  const [site, { page, context, close }] = await Promise.all([startSite(false), openBrowser()]);
  const devTools = await context.newCDPSession(page);
  const take = async (name: string, place: string, prepare?: () => Promise<unknown>) => {
    await open(page, place);
    await prepare?.();
    const { data } = await devTools.send("Page.captureScreenshot", { format: "webp", quality: 60 });
    writeFileSync(new URL(`../../../docs/guides/console/${name}.webp`, import.meta.url), Buffer.from(data, "base64"));
  };
  try {
    await signIn(page, site.url);
    await take("delivery", `delivery?id=${site.deliveryId}`);
    await take("conversation", "conversation?id=parcel-7");
    await take("approval", `approval?tenant_id=${site.stream.tenant_id}&id=${site.approvedId}`);
    await page.emulateMedia({ colorScheme: "dark" });
    await take("events", `events?${site.ofStream}&open=${site.eventId}`, () =>
      button(page, "Verify")
        .click()
        .then(() => told(page, /^Internally consistent/)),
    );
    await page.emulateMedia({ colorScheme: "light" });
    await until("the plots have three samples", async () => {
      await site.append([{ eventType: "meter.read" }], { ...site.stream, store_id: site.stream.tenant_id });
      return (await site.ask("health/history")).samples.length >= 3;
    });
    await take("home", "home");
    await page.setViewportSize({ width: 380, height: 900 });
    await take("home-phone", "home");
    await take("events-phone", `events?${site.ofStream}`, () => told(page, /^live$/));
    await take("delivery-phone", `delivery?id=${site.deliveryId}`);
    // Last, so that its events appear in no other picture.
    await page.setViewportSize({ width: 1440, height: 900 });
    const refunds = await setUpRefunds(site);
    try {
      const { id } = await refunds.start("o-17", 140, "awaiting_approval");
      await take("story", `story?id=${id}`, async () => {
        await refunds.approve(id);
        await told(page, "8. delivery.succeeded");
        await told(page, /^Idle$/);
      });
      const request = await refunds.requestPayment();
      await open(page, `person?organization=${site.stream.tenant_id}`);
      await enterPassword(page, "fay");
      await told(page, "pay_supplier by billing-agent");
      await take("card", `approval?id=${request}`);
    } finally {
      refunds.stop();
    }
  } finally {
    await close();
    site.stop();
  }
}
