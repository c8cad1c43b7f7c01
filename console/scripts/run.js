// Runs a TypeScript file, which Node.js 20 can't do by itself. The file's default export is the job.

import { resolve as absolute } from "node:path";
import { runnerImport } from "vite";
import { resolve } from "../vite.config.js";

const { module } = await runnerImport(absolute(process.argv[2]), { resolve });
await module.default();
