import { expect, test } from "bun:test";
import {
  describeFrontendToMember,
  withUrlsThatClientCanUse,
} from "../../../../src/api/etcd/cluster/reachable-urls.ts";
import { leaderFirst, SimEtcdApi, startFrontend, withCluster } from "../../../frontend/simulated-cluster.ts";

interface Situation {
  readonly headers: Readonly<Record<string, string>>;
  readonly connection?: object;
  readonly isEncrypted?: boolean;
  readonly isRefusedByMembers?: boolean;
  readonly urls?: readonly string[];
}

const LOCAL = ["http://127.0.0.1:9001", "http://127.0.0.1:9002"] as const;
const REMOTE = ["http://a:2379", "http://b:2379"] as const;

/** Returns each member's URLs, as member 1 lists them for a client of a frontend. */
function listed({
  headers,
  connection = { remoteAddress: "127.0.0.1" },
  isEncrypted = false,
  isRefusedByMembers = false,
  urls = LOCAL,
}: Situation) {
  const call = { header: (name: string) => headers[name] ?? null, connection };
  const [[, value = null] = []] = describeFrontendToMember(call as never, { port: 8001, isEncrypted });
  const members = urls.map((url, id) => ({ id, name: `m${id}`, voter: true, clientUrls: [url] }));
  return withUrlsThatClientCanUse(
    members as never,
    1,
    { header: () => value as string | null },
    isRefusedByMembers,
  ).map(({ clientUrls }) => clientUrls.join());
}

test.each<[string, Situation, readonly string[]]>([
  [
    "on the same machine",
    { headers: { ":authority": "localhost:8001" } },
    [LOCAL[0], `${LOCAL[1]},http://localhost:8001`],
  ],
  [
    "that dials this machine's own address",
    { headers: { ":authority": "10.0.0.1:8001" }, connection: { remoteAddress: "::ffff:10.0.0.1" } },
    [LOCAL[0], `${LOCAL[1]},http://10.0.0.1:8001`],
  ],
  [
    "outside a container that publishes the same port",
    { headers: { ":authority": "localhost:8001" }, connection: { remoteAddress: "172.17.0.1" } },
    ["", "http://localhost:8001"],
  ],
  [
    "behind a forwarder on the same machine",
    { headers: { ":authority": "localhost:18001" } },
    [LOCAL[0], `${LOCAL[1]},http://localhost:18001`],
  ],
  [
    "on another machine",
    { headers: { ":authority": "[fd00::1]:8001" }, connection: { remoteAddress: "fd00::2" } },
    ["", "http://[fd00::1]:8001"],
  ],
  [
    "of members with addresses",
    { headers: { ":authority": "kv:1" }, urls: REMOTE },
    [REMOTE[0], `${REMOTE[1]},http://kv:1`],
  ],
  [
    "without the certificate that members want",
    { headers: { ":authority": "kv" }, urls: REMOTE, isEncrypted: true, isRefusedByMembers: true },
    ["", "https://kv:8001"],
  ],
  [
    "of the JSON gateway",
    { headers: { ":authority": "", "x-forwarded-host": "kv" }, connection: { isInProcess: true } },
    ["", "http://kv:80"],
  ],
  [
    "that names no address",
    { headers: { ":authority": "#initially=[a b]" }, connection: { localAddress: "10.0.0.1" } },
    ["", "http://10.0.0.1:8001"],
  ],
  ["that wants the members' own URLs", { headers: { ":authority": "kv:1", "raftkv-own-urls": "1" } }, LOCAL],
])("the member list for a client %s", (_, situation, expected) => {
  expect(listed(situation)).toEqual([...expected]);
});

test("the frontend is never listed only with a learner, or with a member that has not started", () => {
  const members = [
    { id: 0, name: "", voter: false, clientUrls: [] },
    { id: 1, name: "learner", voter: false, clientUrls: ["http://a:1"] },
    { id: 2, name: "voter", voter: true, clientUrls: ["http://b:1"] },
  ];
  const adapted = withUrlsThatClientCanUse(members as never, 1, { header: () => "http://kv:1" }, false);
  expect(adapted.map(({ clientUrls }) => clientUrls)).toEqual([
    [],
    ["http://a:1"],
    ["http://b:1", "http://kv:1"],
  ]);
});

const urlsAt = async (server: { readonly address: string }): Promise<string[]> =>
  (await new SimEtcdApi(server).call("Cluster/MemberList")).members
    .flatMap(({ clientURLs }) => clientURLs)
    .toSorted();

test("only the list that comes through a frontend names it", () =>
  withCluster(async (site) => {
    const frontend = await startFrontend(site);
    const own = await urlsAt((await leaderFirst(site))[0]);
    expect(await urlsAt(frontend)).toEqual([`http://${frontend.address}`, ...own]);
  }));
