// The build and the tests. The console is one script and one style sheet with fixed names: the node adds their hashes, and a
// page that has lost its node needs no further file. Only the verifier is loaded on demand.

import { fileURLToPath } from "node:url";

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));

export const resolve = {
  alias: [
    { find: /^bowline-ves$/, replacement: path("../clients/typescript/src/index.ts") },
    { find: /^bowline-ves\/(.*)$/, replacement: path("../clients/typescript/src/$1.ts") },
  ],
  // The client's sources take their packages from here.
  dedupe: ["@noble/ed25519", "@noble/hashes"],
};

export default {
  root: path("."),
  resolve,
  build: {
    target: ["chrome123", "firefox120", "safari17.5"],
    cssCodeSplit: false,
    modulePreload: false,
    license: { fileName: "licences.txt" },
    rolldownOptions: {
      // The worker fetches the verifier instead of using the copy that the client embeds.
      external: [/verifier-module/],
      input: path("src/main.tsx"),
      output: { entryFileNames: "main.js", assetFileNames: "console[extname]" },
    },
  },
  test: {
    cache: false,
    projects: [
      { extends: true, test: { name: "unit", include: ["src/**/*.test.{ts,tsx}"], isolate: false, testTimeout: 60_000 } },
      { extends: true, test: { name: "e2e", include: ["e2e/*.test.ts"], testTimeout: 240_000, hookTimeout: 240_000 } },
    ],
  },
};
