// Builds the console into the gateway's crate, and holds it against its budget. With `--check` it builds into a temporary folder
// and fails if the checked-in files differ.

import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import { build } from "vite";

/** Bytes as gzip: of the page with the files that it names, and of all files. */
const FIRST_LOAD_BYTES_MAX = 150_000;
const ALL_BYTES_MAX = 350_000;
const CHECKED_IN = fileURLToPath(new URL("../../crates/gateway/console", import.meta.url));

const filesOf = (folder) => new Map(readdirSync(folder).map((name) => [name, readFileSync(join(folder, name))]));

const isCheck = process.argv.includes("--check");
const outDir = isCheck ? mkdtempSync(join(tmpdir(), "bowline-console-")) : CHECKED_IN;
await build({ logLevel: "warn", build: { outDir, emptyOutDir: true } });
// Built alone, so that it shares no chunk with the page.
const worker = {
  input: fileURLToPath(new URL("../src/verify/worker.ts", import.meta.url)),
  output: { entryFileNames: "worker.js" },
};
await build({ logLevel: "warn", build: { outDir, emptyOutDir: false, license: false, rolldownOptions: worker } });
const built = filesOf(outDir);
const faults = [];

if (isCheck) {
  rmSync(outDir, { recursive: true });
  const kept = filesOf(CHECKED_IN);
  for (const name of new Set([...built.keys(), ...kept.keys()])) {
    const isSame = built.has(name) && kept.has(name) && built.get(name).equals(kept.get(name));
    if (!isSame) faults.push(`crates/gateway/console/${name} is stale: run \`cargo xtask console\``);
  }
}

const page = built.get("index.html").toString();
const sizes = [...built].map(([name, bytes]) => ({ name, packed: gzipSync(bytes, { level: 9 }).length }));
const first = sizes.filter(({ name }) => name === "index.html" || page.includes(`console/${name}`));
for (const [what, files, bytesMax] of [
  ["first load", first, FIRST_LOAD_BYTES_MAX],
  ["all files", sizes, ALL_BYTES_MAX],
]) {
  const bytes = files.reduce((sum, { packed }) => sum + packed, 0);
  console.log(`${what}: ${bytes} of ${bytesMax} bytes as gzip`);
  if (bytes > bytesMax) faults.push(`${what} is over its budget`);
}

for (const fault of faults) console.error(fault);
process.exitCode = faults.length > 0 ? 1 : 0;
