// The verifier's WebAssembly module in Base64. `scripts/embed.js` writes the implementation when the package is built.

export const BASE64: string;
