// Only the signatures of raster images and PDFs lead to a preview.

import { expect, test } from "vitest";
import { previewType } from "./previewType";

test.each([
  ["\x89PNG\r\n\x1a\n\0\0", "image/png"],
  ["\xff\xd8\xff\xe0", "image/jpeg"],
  ["GIF87a", "image/gif"],
  ["GIF89a<script>", "image/gif"],
  ["RIFF\n\0\0\0WEBPVP8 ", "image/webp"],
  ["%PDF-1.7", "application/pdf"],
  ["RIFF\n\0\0\0WAVE", undefined],
  ["<svg xmlns='http://www.w3.org/2000/svg'/>", undefined],
  ["<html>%PDF-1.7", undefined],
  ["%PDF", undefined],
  ["", undefined],
])("a document that starts with %j has the preview type %s", (start, type) => {
  expect(previewType(Buffer.from(start, "latin1"))).toBe(type);
});
