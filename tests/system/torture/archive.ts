/**
 * Kills real agents and members under load, and makes the archive fail. After each round it restores random revisions, and compares
 * them with the cluster's. At the end it kills everything at once, and measures what the archive lacks.
 *
 *   bun tests/system/torture/archive.ts [ROUNDS [SEED]]
 */
import { deepEqual, equal, ok } from "node:assert/strict";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { listArchivedHistories } from "../../../src/backup/archive/archive-objects.ts";
import { openArchivedState } from "../../../src/backup/archive/archived-state.ts";
import { DirectoryStore } from "../../../src/backup/objects/directory-store.ts";
import { EnvelopeStore } from "../../../src/backup/objects/envelope.ts";
import { Random } from "../../../src/base/random.ts";
import { EtcdClient } from "../../../src/client/commands/etcd-client.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { FREQUENT_SNAPSHOTS } from "../../harness/settings.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { waitFor } from "../../harness/waiting.ts";
import { Load } from "../load/load.ts";
import { print, randomSeed } from "../../harness/driver.ts";

const IDS = [0, 1, 2] as const;
const KEYS = 200;
const WRITERS = 4;
const FAULTS_PER_ROUND = 8;
const RESTORES_PER_ROUND = 3;
const MAX_LOSS_MS = 1000;

const rounds = Number(process.argv[2] ?? 30);
const seed = Number(process.argv[3] ?? randomSeed());
const random = new Random(seed);
const deployment = await Deployment.create({ settings: FREQUENT_SNAPSHOTS });
const { directory } = deployment;
const archive = join(directory, "archive");
const reading = {
  store: new EnvelopeStore(new DirectoryStore(new OsFileSystem(), archive)),
  scratchDirectory: directory,
};
const addresses = IDS.map((id) => deployment.address(id));
const clients = addresses.map((address) => new EtcdClient(address, 2000));
const agents: LoggedProcess[] = [];
/** When each revision was acknowledged. */
const acknowledged = new Map<number, number>();
const load = new Load();

print(`seed ${seed}`);
try {
  for (const id of IDS) deployment.launch(id, { peers: IDS });
  await heal();
  for (let n = 1; n <= WRITERS; n++) startWriter(new Random(seed + n));
  for (let round = 1; round <= rounds; round++) {
    const first = await revisionNow();
    for (let fault = 0; fault < FAULTS_PER_ROUND; fault++) {
      await injectFault();
      await Bun.sleep(random.int(0, 1000));
    }
    await heal();
    print(`round ${round}: revisions ${(await compare(first)).join(", ")} are equal`);
  }
  await loseEverything();
} finally {
  await load.stop();
  await deployment.close();
}
process.exit(0);

function startWriter(own: Random): void {
  load.repeat(0, async () => {
    const key = Buffer.from(`key-${own.int(1, KEYS)}`);
    const client = clientOf(own.pick(IDS));
    const call = own.chance(0.1)
      ? client.call("KV/DeleteRange", { key })
      : client.call("KV/Put", { key, value: crypto.getRandomValues(Buffer.alloc(own.int(0, 2000))) });
    const reply = await call.catch(() => Bun.sleep(20));
    if (reply) acknowledged.set(Number(reply.header.revision), performance.now());
  });
}

async function injectFault(): Promise<void> {
  const id = random.pick(IDS);
  await random.pick([
    () => deployment.kill([id]),
    () => deployment.pause(id),
    startMembers,
    startMembers,
    () => agents.shift()?.signal("SIGKILL"),
    () => agents.shift()?.signal("SIGTERM"),
    () => agents.length < 2 && startAgent(),
    () => agents.length < 2 && startAgent(),
    () => setArchiveBroken(random.chance(0.5)),
  ])();
}

/** A file in the place of the drafts makes every upload fail, also for root. */
function setArchiveBroken(isBroken: boolean): void {
  const drafts = join(archive, ".drafts");
  for (let isDone = false; !isDone;) {
    try {
      rmSync(drafts, { recursive: true, force: true });
      if (isBroken) writeFileSync(drafts, "");
      isDone = true;
    } catch (error) {
      // An agent has been quicker.
      if (!/EISDIR|ENOTEMPTY/.test(String(error))) throw error;
    }
  }
}

function startAgent(): void {
  const command = [EXECUTABLE, "backup", "run", archive, "--address", addresses.join()];
  agents.push(deployment.spawn("agent", command));
}

async function startMembers(): Promise<void> {
  for (const id of IDS) {
    deployment.resume(id);
    if (deployment.pids(id).length === 0) deployment.launch(id);
  }
}

/** Ends all faults, and waits until the archive has what was acknowledged before. */
async function heal(): Promise<void> {
  await startMembers();
  setArchiveBroken(false);
  if (agents.length === 0) startAgent();
  const revision = await revisionNow();
  await waitFor("the archive has caught up", async () => (await lastArchived()) >= revision);
}

async function lastArchived(): Promise<number> {
  return (await listArchivedHistories(reading.store))[0]?.spans.at(-1)?.last.revision ?? 0;
}

async function revisionNow(): Promise<number> {
  const { header } = await waitFor("a read", () => clientOf(0).call("KV/Range", { key: Buffer.from("x") }));
  return Number(header.revision);
}

/** Resolves to the revisions from `first` on that it has compared. */
async function compare(first: number): Promise<readonly number[]> {
  const spans =
    (await listArchivedHistories(reading.store))[0]?.spans.filter(({ last }) => last.revision >= first) ?? [];
  const compared: number[] = [];
  while (compared.length < RESTORES_PER_ROUND) {
    const span = spans[random.int(0, spans.length - 1)];
    ok(span !== undefined);
    const revision = random.int(Math.max(first, span.first.revision), span.last.revision);
    const range = { key: Buffer.from("key-"), range_end: Buffer.from("key."), revision };
    const { kvs } = await waitFor("the cluster's keys", () => clientOf(0).call("KV/Range", range));
    await using restored = await openArchivedState(reading, null, { kind: "revision", revision });
    const { stateMachine } = restored.replay;
    deepEqual([stateMachine.revision, stateMachine.keyCount], [revision, kvs.length]);
    for (const kv of kvs) {
      const { createRevision, modRevision, version, value } = stateMachine.store.get(kv.key.toString()) ?? {};
      deepEqual(
        [createRevision, modRevision, version, value],
        [
          Number(kv.create_revision),
          Number(kv.mod_revision),
          Number(kv.version),
          kv.value.toString("latin1"),
        ],
      );
    }
    compared.push(revision);
  }
  return compared;
}

async function loseEverything(): Promise<void> {
  await Bun.sleep(random.int(2000, 3000));
  const pids = IDS.flatMap((id) => deployment.pids(id));
  const endMs = performance.now();
  for (const agent of agents) agent.signal("SIGKILL");
  for (const pid of pids) process.kill(pid, "SIGKILL");
  await load.stop();
  const last = await lastArchived();
  const lost = [...acknowledged].filter(([revision]) => revision > last);
  const lossMs = Math.round(endMs - Math.min(endMs, ...lost.map(([, atMs]) => atMs)));
  print(`all is lost: the archive lacks ${lost.length} acknowledged writes, those of the last ${lossMs} ms`);
  ok(lossMs <= MAX_LOSS_MS);
  const verify = Bun.spawn([EXECUTABLE, "backup", "verify", archive, "--json"]);
  const [{ problems, gaps }] = JSON.parse(await verify.stdout.text()).clusters;
  deepEqual(problems, []);
  // Members that are killed forget the log that they have kept.
  const log = await Bun.file(join(directory, "agent.log")).text();
  equal(gaps.length > 0 && !log.includes("the archive has a gap"), false, JSON.stringify(gaps));
  ok(!log.includes("because of a bug"), log);
  print(`the hashes are the cluster's; gaps, which the agents have reported: ${gaps.length}`);
}

function clientOf(id: number): EtcdClient {
  return clients[id] as EtcdClient;
}
