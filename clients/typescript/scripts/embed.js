// Embeds the verifier's module in a script, so that it loads in Node, in browsers and through any bundler.

/// <reference types="node" />
import { readFileSync, writeFileSync } from "node:fs";

const module = readFileSync(new URL("../../python/src/bowline_ves/wasm/verifier.wasm", import.meta.url));
writeFileSync(new URL("../dist/verifier-module.js", import.meta.url), `export const BASE64 = "${module.toString("base64")}";\n`);
