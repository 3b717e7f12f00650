import { expect, test } from "bun:test";
import { httpService } from "../../../src/api/http/http-service.ts";
import { crossSiteRefusal } from "../../../src/api/http/other-sites.ts";
import { createMemorySocketPair } from "../../../src/net/grpc/memory-socket.ts";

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
  const refusal = crossSiteRefusal({ header: (name) => (name === "host" ? host : origin) }, [listening]);
  expect(refusal === null ? "served" : "refused").toBe(outcome);
});

test("the refusal of a host name mentions the flag that allows it", () => {
  const refusal = crossSiteRefusal({ header: (name) => (name === "host" ? "kv:8001" : null) }, ["127.0.0.1"]);
  expect(refusal).toContain("--host-whitelist");
});

test("a port with TLS refuses a page that was loaded from its address without TLS", () => {
  const refusals = ["https://kv:8001", "http://kv:8001"].map((origin) =>
    crossSiteRefusal({ header: (name) => (name === "host" ? "kv:8001" : origin) }, ["kv"], true),
  );
  expect(refusals).toEqual([null, expect.stringContaining("this website may not call RaftKV")]);
});

test.each([
  [[], [], "localhost", "https://a.example", 403, null],
  [["https://a.example"], [], "localhost", "https://a.example", 200, "https://a.example"],
  [["https://a.example"], [], "localhost", "https://b.example", 403, null],
  [["*"], [], "localhost", "https://b.example", 200, "*"],
  [[], ["kv.example"], "KV.example:2379", null, 200, null],
  [[], ["kv.example"], "localhost:2379", null, 421, null],
  [[], ["::1"], "[::1]:2379", null, 200, null],
  [[], ["*"], "kv.example", null, 200, null],
  [[], ["*"], "kv.example", "https://a.example", 403, null],
] as const)(
  "with --cors %j and --host-whitelist %j, Host %p and Origin %p get status %d",
  async (origins, hosts, host, origin, status, allowed) => {
    const handle = httpService({
      version: "",
      listenHosts: ["127.0.0.1"],
      portRequiresTls: false,
      siteAllowlist: { origins, hosts },
      problems: () => [],
      metrics: () => [],
      serveGrpc() {},
    });
    const { server: connection } = createMemorySocketPair({});
    const header = (name: string): string | null => (name === "host" ? host : origin);
    for (const method of ["GET", "OPTIONS"]) {
      const response = await handle({
        method,
        headerNames: () => ["host", "origin"],
        target: "/version",
        header,
        body: Buffer.alloc(0),
        connection,
        responseEvents: connection,
        chargeMemory() {},
        abortUnread() {},
      });
      expect([response.status, response.headers.get("access-control-allow-origin")]).toEqual([
        status,
        allowed,
      ]);
    }
  },
);

test.each<[Record<string, string>, string | null]>([
  [{ host: "kv.example", origin: "https://kv.example", "x-forwarded-proto": "https" }, null],
  [{ host: "KV.example:8443" }, null],
  [{ host: "localhost:8001", origin: "http://localhost:8001" }, null],
  [{ host: "kv.example", origin: "http://kv.example", "x-forwarded-proto": "https" }, "may not call"],
  [{ host: "kv.example", origin: "https://other.example" }, "may not call"],
  [{ host: "kv.example", origin: "https://kv.example:8443" }, "may not call"],
  [{ host: "127.0.0.1:8001", origin: "https://kv.example" }, "must pass on the browser's Host"],
  [{ host: "other.example", origin: "http://other.example" }, "--http-hosts"],
  [{ host: "other.example", "x-forwarded-host": "kv.example", "x-forwarded-proto": "https" }, "--http-hosts"],
])("with --http-hosts kv.example, the headers %j get the refusal %p", (headers, expected) => {
  const sites = { origins: [], hosts: [], ownHosts: ["kv.example"] };
  const refusal = crossSiteRefusal({ header: (name) => headers[name] ?? null }, ["127.0.0.1"], false, sites);
  expect(refusal).toEqual(expected && expect.stringContaining(expected));
});
