import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  readResolverConfig,
  applySearchDomains,
  type ResolverConfig,
} from "../../../src/net/dialing/name-files.ts";
import { SystemNameResolver } from "../../../src/net/dialing/system-names.ts";
import { NameServer } from "../../harness/name-server.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const POD = "m0.raftkv.ns.svc.cluster.local";
const start = () => NameServer.start({ records: new Map([[POD, ["127.0.0.2", "127.0.0.3"]]]) });

function namesAt(servers: readonly NameServer[], files: Partial<ResolverConfig> = {}): SystemNameResolver {
  const usual = { hosts: [], searchDomains: [], ndots: 1, usesMoreThanHostsFileAndDns: false };
  return new SystemNameResolver(() => ({
    ...usual,
    servers: servers.map(({ address }) => address),
    ...files,
  }));
}

function filesOf(texts: Record<string, string>, environment = {}): ResolverConfig {
  const directory = mkdtempSync(join(tmpdir(), "raftkv-etc-"));
  for (const [name, text] of Object.entries(texts)) writeFileSync(join(directory, name), text);
  const files = readResolverConfig(directory, environment);
  rmSync(directory, { recursive: true });
  return files;
}

test("N1: the files in /etc are read as the C library reads them", () => {
  const texts = {
    hosts: "# comment\r\n10.0.0.1\tM0.Example. m0 # m1\r\nnonsense m2\n::1 six",
    "resolv.conf":
      "domain old\nnameserver 10.0.0.53\n;nameserver 10.0.0.54\nsearch a. b .\noptions edns0 ndots:5",
    "nsswitch.conf": "hosts: files mdns4_minimal [NOTFOUND=return] dns",
  };
  expect(filesOf(texts)).toEqual({
    hosts: [
      { address: "10.0.0.1", names: ["m0.example", "m0"] },
      { address: "::1", names: ["six"] },
    ],
    servers: ["10.0.0.53"],
    searchDomains: ["a", "b"],
    ndots: 5,
    usesMoreThanHostsFileAndDns: true,
  });
  expect(filesOf(texts, { LOCALDOMAIN: "c", RES_OPTIONS: "ndots:2" })).toMatchObject({
    searchDomains: ["c"],
    ndots: 2,
  });
  expect(filesOf({})).toMatchObject({
    hosts: [],
    servers: ["127.0.0.1"],
    ndots: 1,
    usesMoreThanHostsFileAndDns: false,
  });
});

test.each([
  ["m", ["m.a.", "m.b.", "m."]],
  ["m.x", ["m.x.", "m.x.a.", "m.x.b."]],
  ["m.", ["m."]],
])("N1: %s is searched as %j", (name, names) => {
  expect(applySearchDomains(name, filesOf({ "resolv.conf": "search a b" }))).toEqual(names);
});

test("N1: the hosts file comes first, and search domains are tried in order", async () => {
  using server = await start();
  server.records.set("six.test", ["::1"]);
  const hosts = [{ address: "127.0.0.9", names: ["listed"] }];
  const names = namesAt([server], { hosts, searchDomains: ["other", "ns.svc.cluster.local"], ndots: 5 });
  expect([await names.lookUp("Listed."), await names.lookUp("127.1")]).toEqual([
    ["127.0.0.9"],
    ["127.0.0.1"],
  ]);
  expect([await names.reverseLookUp("127.0.0.9"), server.queries]).toEqual([["listed"], []]);
  expect(await names.lookUp("m0.raftkv")).toEqual(["127.0.0.2", "127.0.0.3"]);
  expect(await names.lookUp("six.test")).toEqual(["::1"]);
  expect(await names.lookUp("m9.raftkv")).toBe("the name does not exist");
  expect(await names.reverseLookUp("127.0.0.3")).toEqual([POD]);
  server.records.set(POD, ["127.0.0.4"]);
  expect(await names.lookUp(POD)).toEqual(["127.0.0.4"]);
});

test.each(["silent", "servfail"] as const)(
  "N1: the second name server answers if the first is %s",
  async (fault) => {
    using first = await start();
    using second = await start();
    first.fail(fault);
    expect(await namesAt([first, second]).lookUp(POD)).toEqual(["127.0.0.2", "127.0.0.3"]);
  },
);

longTest(
  "N1: a second name server that lacks a private name does not overrule a slow first one",
  async () => {
    using first = await start();
    using second = await NameServer.start();
    first.fail({ delayMs: 400 });
    expect(await namesAt([first, second]).lookUp(POD)).toEqual(["127.0.0.2", "127.0.0.3"]);
  },
);

test("N1: a failing name server is named", async () => {
  using server = await start();
  server.fail("servfail");
  expect(await namesAt([server]).lookUp(POD)).toBe(`ESERVFAIL from the name server ${server.address}`);
});

longTest(
  "N1: lookups that hang hold up no file operation, and end when the name server returns",
  async () => {
    using server = await start();
    server.fail("silent");
    const lookups = Array.from({ length: 16 }, () => namesAt([server]).lookUp(POD));
    await waitFor("all have asked", () => server.queries.length >= 32);
    expect(await Promise.race([...lookups, Bun.file(import.meta.path).text()])).toStartWith("import");
    server.heal();
    for (const found of await Promise.all(lookups)) expect(found).toEqual(["127.0.0.2", "127.0.0.3"]);
  },
);
