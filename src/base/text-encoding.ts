/** Decodes a text file as a browser does: as UTF-8, unless a byte order mark names UTF-16, which Windows tools write. */
export { getBOMEncoding, legacyHookDecode as decodeTextFile } from "@exodus/bytes/encoding-lite.js";
