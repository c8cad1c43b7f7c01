// Writes the API's types from the description of a node with all subsystems.

import { writeFileSync } from "node:fs";
import { documentsOf, GENERATED, typesOf } from "../openapi";
import { startSite } from "../site";

export default async function (): Promise<void> {
  const site = await startSite(false);
  try {
    for (const [name, document] of await documentsOf(site)) writeFileSync(new URL(name, GENERATED), await typesOf(document));
  } finally {
    site.stop();
  }
}
