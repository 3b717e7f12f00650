import { expect, test } from "bun:test";
import { otherSiteRefusal } from "../../src/api/http/other-sites.ts";

test.each([
  ["127.0.0.1", "localhost:8001", "http://localhost:8001", "served"],
  ["127.0.0.1", "[::1]:8001", "http://[::1]:8001", "served"],
  ["127.0.0.1", null, null, "served"],
  ["127.0.0.1", "localhost:8001", "http://localhost:3000", "refused"],
  ["127.0.0.1", "localhost:8001", "null", "refused"],
  ["127.0.0.1", "example.com:8001", null, "refused"],
  ["127.0.0.1", "127.0.0.1.example.com:8001", null, "refused"],
  ["0.0.0.0", "kv.internal:8001", null, "served"],
  ["0.0.0.0", "example.com:8001", "http://example.com:8001", "refused"],
  ["kv.internal", "kv.internal:8001", "http://kv.internal:8001", "served"],
] as const)("on %s, a request with Host %p and Origin %p is %s", (listening, host, origin, outcome) => {
  const refusal = otherSiteRefusal({ header: (name) => (name === "host" ? host : origin) }, [listening]);
  expect(refusal === null ? "served" : "refused").toBe(outcome);
});

test("a port with TLS refuses a page that was loaded from its address without TLS", () => {
  const refusals = ["https://kv:8001", "http://kv:8001"].map((origin) =>
    otherSiteRefusal({ header: (name) => (name === "host" ? "kv:8001" : origin) }, ["kv"], true),
  );
  expect(refusals).toEqual([null, "this website may not call RaftKV"]);
});
