import { expect, test } from "bun:test";
import { formatUrl } from "../../../src/base/config/peers.ts";
import { readFlags } from "../../../src/cli/etcd/flags.ts";
import { recoveryOrderFromFlags } from "../../../src/cli/etcd/peers/joining-flags.ts";
import type { LocalMachine } from "../../../src/cli/etcd/peers/machine.ts";
import { discoverOwnNameAndUrls, type DiscoveredIdentity } from "../../../src/cli/etcd/peers/own-identity.ts";
import { osInterfaceUsingClusterSecret } from "../../../src/cli/etcd/secrets.ts";
import { parseRecoveryOrder } from "../../../src/server/lifecycle/model/order.ts";
import { SystemNameResolver } from "../../../src/net/dialing/system-names.ts";
import { NameServer } from "../../harness/name-server.ts";

const PATTERN = "--auto-join --initial-cluster=kv-{n}=https://kv-{n}.test:2380";
const LIST = "--auto-join --initial-cluster=";
const SRV = "--discovery-srv=test";
const IPS: Readonly<Record<string, string[]>> = {
  "a.test": ["10.0.0.1"],
  "b.test": ["10.0.0.4"],
  "10.0.0.1": ["10.0.0.1"],
};
const MACHINE: LocalMachine = {
  hostName: "kv-4.lan",
  hasAddress: (ip) => ip === "10.0.0.4",
  addressesOf: async (host) => IPS[host] ?? [],
  lookUpSrvTargets: async (service) => (service === "_etcd-server._tcp.test" ? ["b.test:1", "a.test:1"] : []),
};

async function placeOf(args: string, machine: Partial<LocalMachine> = {}): Promise<DiscoveredIdentity> {
  return discoverOwnNameAndUrls(readFlags([...args.split(" "), "--data-dir=/nonexistent"], {}), {
    ...MACHINE,
    ...machine,
  });
}

test.each([
  [PATTERN, "kv-4 https://kv-4.test:2380 https://0.0.0.0:2380 http://kv-4.test:9"],
  [`${PATTERN} --name=kv-12`, "kv-12 https://kv-12.test:2380 https://0.0.0.0:2380 http://kv-12.test:9"],
  [`${LIST}kv-{n}=http://10.0.0.1{n}:1`, "kv-4 http://10.0.0.14:1 http://10.0.0.14:1 http://10.0.0.14:9"],
  [`${LIST}a=http://a:1,kv-4=http://x:2`, "kv-4 http://x:2 http://0.0.0.0:2 http://x:9"],
  [`${LIST}a=http://a:1,b=http://10.0.0.4:1`, "b http://10.0.0.4:1 http://10.0.0.4:1 http://10.0.0.4:9"],
  [`${LIST}a=http://a:1,b=http://kv-4.test:1`, "b http://kv-4.test:1 http://0.0.0.0:1 http://kv-4.test:9"],
  [`${LIST}a=http://a.test:1`, "kv-4 http://kv-4.test:1 http://0.0.0.0:1 http://kv-4.test:9"],
  [`${LIST}a=http://10.0.0.1:1`, "kv-4 http://kv-4.lan:1 http://0.0.0.0:1 http://kv-4.lan:9"],
  [
    `${LIST}a=http://[::1]:1 --listen-peer-urls=http://[::1]:2`,
    "kv-4 http://[::1]:2 http://[::1]:2 http://[::1]:9",
  ],
  [`${SRV} --auto-join`, "kv-4 http://b.test:1 http://0.0.0.0:1 http://b.test:9"],
  [`${SRV} --name=a`, "a http://a.test:1 http://0.0.0.0:1 http://a.test:9"],
  [
    `${SRV} --listen-peer-urls=http://10.0.0.1:1`,
    "default http://a.test:1 http://10.0.0.1:1 http://a.test:9",
  ],
  [
    `${SRV} --auto-join --initial-advertise-peer-urls=http://c:1`,
    "kv-4 http://c:1 http://0.0.0.0:1 http://c:9",
  ],
])("the name and the URLs of a member with %s", async (args, expected) => {
  const { flags } = await placeOf(`${args} --listen-client-urls=http://0.0.0.0:9`);
  const urls = [
    flags["initial-advertise-peer-urls"],
    flags["listen-peer-urls"],
    flags["advertise-client-urls"],
  ];
  expect([flags.name, ...urls.map((each) => each?.map(formatUrl).join())].join(" ")).toBe(expected);
});

test("the default data directory does not follow the host name", async () => {
  const { flags } = await discoverOwnNameAndUrls(readFlags(PATTERN.split(" "), {}), MACHINE);
  expect(flags["data-dir"]).toEndWith("/default.etcd");
});

test("a pattern has three founders, and tells the ordinals of its own addresses only", async () => {
  const peers = (await placeOf(`${LIST}kv-{n}=http://V2{n}.test:238{n}`)).selfAndPeers?.peers;
  expect((await peers?.initialMembers())?.map(({ name }) => name)).toEqual(["kv-0", "kv-1", "kv-2"]);
  const addresses = [
    "v20.test:2380",
    "v211.test:23811",
    "v21.test:2382",
    "v201.test:23801",
    "v21.other:2381",
  ];
  expect(addresses.map((address) => peers?.ordinalOf(address))).toEqual([0, 11, null, null, null]);
});

test.each([
  ["--auto-join", "needs the peers"],
  [`${PATTERN} ${SRV}`, "either --initial-cluster or --discovery-srv"],
  ["--initial-cluster=m{n}=http://m{n}:1", "needs --auto-join"],
  [`${LIST}m{n}=http://m:1`, "or one pattern"],
  [`${LIST}m=http://m{n}:1`, "or one pattern"],
  [`${LIST}m{n}=http://m{n}:1,a=http://a:1`, "or one pattern"],
  [`${LIST}a=http://a:1,b=http://a:1`, "with distinct URLs"],
  [`${LIST}a=http://10.0.0.4:1 --name=typo`, "but has a at this machine"],
  [`${LIST}a=http://10.0.0.4:1,b=http://10.0.0.4:2`, "correct --name"],
  [`${LIST}kv-4=http://0.0.0.0:1`, "cannot call http://0.0.0.0:1"],
  [`${PATTERN} --name=kv-01`, "does not match"],
  [`${PATTERN} --initial-advertise-peer-urls=https://x:1`, "must be https://kv-4.test:2380"],
  [`${PATTERN} --listen-peer-urls=http://0.0.0.0:2380`, "another scheme"],
  [`${PATTERN} --stateful-set=other`, "with the names of its pods"],
  [`${PATTERN} --survivor=kv-0`, "needs --replace-cluster"],
  [`${PATTERN} --replace-cluster=c@x`, "ID or ID@TERM"],
  [`${PATTERN} --replace-cluster=c --force-new-cluster`, "needs --survivor"],
  [`${PATTERN} --replace-cluster=c --survivor=kv-0 --restore=f`, "exclude each other"],
  ["--replace-cluster=c", "needs --auto-join"],
  [`${SRV} --initial-advertise-peer-urls=http://c:1`, "none of the SRV records"],
  [
    `${SRV} --discovery-srv-name=x`,
    "no SRV records for _etcd-server-ssl-x._tcp.test or _etcd-server-x._tcp.test",
  ],
])("%s is refused", async (args, text) => {
  await expect(placeOf(args)).rejects.toThrow(text);
});

test.each([
  [
    "--replace-cluster=c@7 --survivor=a:b+d",
    { kind: "force", lastValidTerm: 7, survivorName: "a", lostMemberNames: ["b", "d"] },
  ],
  ["--replace-cluster=c --restore=f", { kind: "restore", clusterId: "c" }],
  ["--replace-cluster=c", { kind: "empty" }],
])("%s is an order", async (args, order) => {
  expect(
    parseRecoveryOrder(recoveryOrderFromFlags((await placeOf(`${PATTERN} ${args}`)).flags)),
  ).toMatchObject(order);
});

test("a bare force counts only without --auto-join", () => {
  const environment = { ETCD_FORCE_NEW_CLUSTER: "true" };
  const { flags, ignoredFlagsByReason } = readFlags(
    ["--stateful-set=m", "--initial-cluster=m-{n}=http://m-{n}:1"],
    environment,
  );
  expect(flags).toMatchObject({ "force-new-cluster": false, "auto-join": true, "auto-rejoin": true });
  expect([...ignoredFlagsByReason]).toEqual([
    [expect.stringContaining(":force:NAME"), ["force-new-cluster"]],
  ]);
  expect(readFlags([], environment).flags["force-new-cluster"]).toBe(true);
});

test("SRV records give all members the same names and order, and a failed lookup gives none", async () => {
  const records = new Map([
    ["_etcd-server-ssl._tcp.kv.test", ["B.test:1"]],
    ["_etcd-server._tcp.kv.test", ["c.test:2", "a.test:3", "b.test:1"]],
  ]);
  using server = await NameServer.start({ records });
  const files = {
    hosts: [],
    searchDomains: ["test"],
    ndots: 5,
    usesMoreThanHostsFileAndDns: false,
    servers: [server.address],
  };
  const targetsOf: LocalMachine["lookUpSrvTargets"] = (service) =>
    new SystemNameResolver(() => files).lookUpSrvTargets(service);
  const args = "--discovery-srv=kv --name=z --initial-advertise-peer-urls=http://a.test:3";
  const peers = (await placeOf(args, { lookUpSrvTargets: targetsOf })).selfAndPeers?.peers;
  const founders = (await peers?.initialMembers())?.map(({ name, url }) => `${name}=${url}`);
  expect(founders).toEqual(["a=http://a.test:3", "b=https://b.test:1", "c=http://c.test:2"]);
  server.fail("servfail");
  const half: LocalMachine["lookUpSrvTargets"] = async (service) =>
    service.includes("ssl") ? targetsOf(service) : ["a.test:3"];
  await expect(placeOf(args, { lookUpSrvTargets: half })).rejects.toThrow("ESERVFAIL");
});

test("members that join across machines need a peer CA or a secret", async () => {
  const [plain, local, verified] = await Promise.all([
    placeOf(`${PATTERN} --peer-auto-tls`),
    placeOf(`${LIST}kv-4=http://localhost:1`),
    placeOf(`${PATTERN} --peer-trusted-ca-file=ca`),
  ]);
  expect(() => osInterfaceUsingClusterSecret(plain, {})).toThrow("ETCD_CLUSTER_SECRET");
  expect(() => osInterfaceUsingClusterSecret(plain, { ETCD_CLUSTER_SECRET: "short" })).toThrow("at least 32");
  expect(() => osInterfaceUsingClusterSecret(plain, { ETCD_CLUSTER_SECRET: "s".repeat(32) })).not.toThrow();
  for (const place of [local, verified]) expect(() => osInterfaceUsingClusterSecret(place, {})).not.toThrow();
});
