import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { Journal } from "../../../../src/api/journal/journal.ts";
import { Authenticator } from "../../../../src/auth/identity.ts";
import { MemberAddressBook } from "../../../../src/net/member-addresses.ts";
import { defaultConfig } from "../../../../src/base/config/config.ts";
import { convertedMembers } from "../../../../src/etcd-files/converted-cluster.ts";
import { openEtcdDirectory } from "../../../../src/etcd-files/data-directory.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import type { RecoveredStorage } from "../../../../src/engine/storage/storage.ts";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../../src/net/dialer.ts";
import { convertEtcdDirectory } from "../../../../src/server/lifecycle/steps/conversion.ts";
import {
  whileHoldingPort,
  type MemberSetupContext,
} from "../../../../src/server/lifecycle/steps/new-server.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { archiveOf } from "../../../etcd-files/recorded.ts";
import { etcdClusterIdOf, hexMemberIdOf } from "../../../../src/engine/storage/member-ids.ts";
import { authDigest } from "../../../../src/sim/checks/state-digest.ts";
import { accessPartsOf } from "./fake-member.ts";
import { REAL_OPERATING_SYSTEM } from "../../../../src/server/system.ts";
import { longTest } from "../../../long-test.ts";

const fs = new OsFileSystem();
/** By directory: the ids of the cluster and of the member in etcd's log. */
const recordedIds: Record<string, string[]> = {};
let [directory, basePort] = ["", 0];

beforeEach(async () => {
  [directory, basePort] = [await mkdtemp(`${tmpdir()}/conversion-`), await freePorts(3)];
  // Each member of 3.4 has its own hashes of the passwords.
  await (await archiveOf("3.4.16")).extract(directory);
});

afterEach(() => rm(directory, { recursive: true }));

/** Resolves to the server, when its directory is converted. The recorded peer URLs lead to free ports. */
async function converted(
  name: string,
  stop: AbortSignal = new AbortController().signal,
): Promise<MemberSetupContext> {
  const stateDirectory = `${directory}/${name}`;
  const etcd = await openEtcdDirectory(fs, stateDirectory);
  recordedIds[name] = [etcd.clusterId, etcd.memberId];
  const members = convertedMembers(etcd, false);
  const via = [0, 1, 2].map((id) => ({ id, address: `127.0.0.1:${basePort + id}` }));
  const id = members.serverId;
  const server = {
    fs,
    stateDirectory,
    clusterSecretPath: `${directory}/secret`,
    id,
    addresses: new MemberAddressBook(defaultConfig(), via),
    system: REAL_OPERATING_SYSTEM,
    authenticator: new Authenticator({
      dialer: ANONYMOUS_PLAINTEXT_DIALER,
      clusterSecretPath: `${directory}/secret`,
    }),
    tls: null,
    hosts: ["127.0.0.1"],
    port: basePort + id,
    ...accessPartsOf(id),
    journal: new Journal({
      ...REAL_OPERATING_SYSTEM,
      memberId: id,
      processId: name,
      log: REAL_OPERATING_SYSTEM.createLogger("server"),
    }),
  };
  await convertEtcdDirectory(server, { etcdDirectory: etcd, ...members }, stop);
  expect(server.journal.events).toMatchObject([{ kind: "converted", member: id }]);
  return server;
}

async function recoveredBy({ stateDirectory, id }: MemberSetupContext): Promise<RecoveredStorage> {
  const { storage, recovered } = await openServerStorage(fs, stateDirectory, id);
  await storage.close();
  return recovered;
}

longTest(
  "members of etcd with equal data begin with one state, also if their hashes of a password differ",
  async () => {
    const first = converted("a").then(recoveredBy);
    const others = ["b", "c"].map(async (name) => {
      const server = await converted(name);
      const recovered = await recoveredBy(server);
      const status = {
        id: server.id,
        clusterId: recovered.identity.clusterId,
      };
      await whileHoldingPort(server, () => first, { Status: async () => status });
      return recovered;
    });
    const all = await Promise.all([first, ...others]);
    expect(all.map(({ identity }) => identity.serverId)).toEqual([0, 1, 2]);
    const states = all.map(
      ({ identity, snapshot }) => `${identity.clusterId} ${snapshot && authDigest(snapshot.state.auth)}`,
    );
    expect(new Set(states).size).toBe(1);
    expect(all[1]?.snapshot?.state.auth.isEnabled).toBe(true);
    for (const [id, name] of ["a", "b", "c"].entries()) {
      const etcd = recordedIds[name];
      for (const { identity } of all)
        expect([etcdClusterIdOf(identity).toString(16), hexMemberIdOf(identity, id)]).toEqual(etcd ?? []);
    }
  },
);

test("all members refuse if one has other data, and keep etcd's files in use", async () => {
  const names = ["a", "b", "behind"];
  const firstOutcomes = new Map<string, PromiseSettledResult<unknown>>();
  const stop = new AbortController();
  // A member that has refused ends, maybe before a slower one has seen it. That one waits until it is started again.
  const supervise = async (name: string) => {
    while (firstOutcomes.size < names.length) {
      const [outcome] = await Promise.allSettled([converted(name, stop.signal)]);
      if (!firstOutcomes.has(name)) firstOutcomes.set(name, outcome);
    }
    stop.abort();
  };
  await Promise.all(names.map(supervise));
  for (const outcome of firstOutcomes.values()) {
    const message = expect.stringMatching(/has other data \(revision 1[34].*etcdctl snapshot save/);
    expect(outcome).toMatchObject({ status: "rejected", reason: { message } });
  }
  for (const name of names) expect(await readdir(`${directory}/${name}`)).toEqual(["member"]);
});

test("a member converts nothing while a voter is missing", async () => {
  await expect(converted("b", AbortSignal.abort())).rejects.toThrow("stopped before");
  expect(await readdir(`${directory}/b`)).toEqual(["member"]);
});
