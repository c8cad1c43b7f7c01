// Decides from a document's first bytes whether it can be previewed. Its name and the response's content type are ignored, and
// formats that can run scripts in the page, such as SVG and HTML, are never previewed.

/** How many bytes `previewType` needs. */
export const SIGNATURE_BYTES = 12;

/** Signatures in hexadecimal. */
const SIGNATURES: [RegExp, string][] = [
  [/^89504e470d0a1a0a/, "image/png"],
  [/^ffd8ff/, "image/jpeg"],
  [/^474946383[79]61/, "image/gif"],
  [/^52494646.{8}57454250/, "image/webp"],
  [/^255044462d/, "application/pdf"],
];

/** The media type under which the document is safe to show, if any. */
export function previewType(bytes: Uint8Array): string | undefined {
  const start = Array.from(bytes.subarray(0, SIGNATURE_BYTES), (byte) => byte.toString(16).padStart(2, "0")).join("");
  return SIGNATURES.find(([signature]) => signature.test(start))?.[1];
}
