// Runs the verifier off the page's thread. Each request has a port for its progress and result.

import { type Policy, type Report, runVerifier } from "bowline-ves/verifier";

export interface VerifyRequest {
  files: File[];
  policy: Policy;
}

export type VerifyResponse = { percent: number } | { report: Report } | { problem: string };

const CHUNK_BYTES = 1 << 20;

const compile = (): Promise<WebAssembly.Module> => WebAssembly.compileStreaming(fetch("verifier.wasm"));
// Loaded at once, so that a page that loses its node can still verify files. A request repeats a failed attempt.
let module = compile();
module.catch(() => {});

addEventListener("message", async ({ data: { files, policy }, ports: [port] }: MessageEvent<VerifyRequest>) => {
  const respond = (response: VerifyResponse): void => port?.postMessage(response);
  async function* chunks(file: File): AsyncGenerator<Uint8Array> {
    for (let start = 0; start < file.size; start += CHUNK_BYTES) {
      if (start > 0) respond({ percent: Math.floor((100 * start) / file.size) });
      yield new Uint8Array(await file.slice(start, start + CHUNK_BYTES).arrayBuffer());
    }
  }
  try {
    module = module.catch(compile);
    const named = files.map((file) => [file.name, chunks(file)] as const);
    respond({ report: await runVerifier(await module, named, policy) });
  } catch (error) {
    respond({ problem: String(error) });
  }
});
