import type { CommandContent } from "../../engine/kv/commands/command.ts";
import { singleKeyRange } from "../../engine/kv/key-range.ts";
import { NO_LEASE } from "../../engine/kv/key-version.ts";
import { check } from "../checks/violation.ts";
import type { SimServer } from "../world/server.ts";
import { areFilesValid, overwriteFile, readFileOrEmpty, segmentFilePaths } from "./file-damage.ts";
import type { HealedCluster } from "./healed-cluster.ts";

/**
 * The time allowed for a repair. It covers waiting for the next background scan for damage, the scan itself, and a
 * checkpoint.
 */
const REPAIR_TIMEOUT_US = 30_000_000;
const POLL_INTERVAL_US = 1_000_000;

/**
 * Damages values so that every member has damage, and each value is intact on only one member. Then it may run a
 * transaction that compares the values, and restart some members. All members must repair the values without an
 * operator (rules G6, G7, G11).
 */
export function damageValues(healed: HealedCluster): void {
  const { random, timeline } = healed.cluster;
  healed.beginPhase("values are damaged at all members at once: they must repair each other");
  const servers = healed.runningMemberServers;
  if (servers.length < 2) return;
  const keys = servers.map(({ id }) => `spared at ${id}`);
  for (const key of keys)
    if (!executeAtLeader(healed, { kind: "put", key, value: expectedValueFor(key) })) return;
  healed.runUntilConverged("before values are damaged");
  for (const { node } of healed.runningMembers)
    healed.runUntilSettled(
      "a request for a snapshot",
      node.maintenance.takeSnapshot().catch(() => null),
    );
  for (const [at, server] of servers.entries())
    for (const key of keys.toSpliced(at, 1)) corruptValue(healed, server, expectedValueFor(key));
  if (random.chance(0.7)) executeAtLeader(healed, comparisonTxn(keys));
  for (const server of servers.filter(() => random.chance(0.3))) {
    server.kill();
    server.start();
  }
  const endUs = timeline.nowUs + REPAIR_TIMEOUT_US + healed.maxCatchUpUs;
  while (!servers.every(hasIntactFiles)) {
    check("Damage is repaired", timeline.nowUs < endUs, () => `values stay damaged: ${healed.describe()}`);
    healed.runFor(POLL_INTERVAL_US);
  }
  healed.runUntilConverged("after values were repaired");
  for (const { server, node } of healed.runningMembers) {
    server.isDamaged = false;
    const wrong = keys.find((key) => node.get(key) !== expectedValueFor(key));
    check(
      "Damage is repaired",
      wrong === undefined,
      () => `server ${server.id} has a wrong value of ${wrong}`,
    );
  }
}

function expectedValueFor(key: string): string {
  return `<the value ${key}>`;
}

function hasIntactFiles({ disk, id, node }: SimServer): boolean {
  return node?.health.damagedValueCount === 0 && areFilesValid(disk, id);
}

function executeAtLeader(healed: HealedCluster, command: CommandContent): boolean {
  const outcome = healed.runUntilExecuted(command);
  return outcome?.kind === "done" && outcome.result.kind === "applied";
}

/** Returns a transaction that writes a key only if each of `keys` has its expected value. */
function comparisonTxn(keys: readonly string[]): CommandContent {
  const compare = keys.map(
    (key) =>
      ({
        range: singleKeyRange(key),
        field: "value",
        relation: "equal",
        operand: expectedValueFor(key),
      }) as const,
  );
  const put = { kind: "put", key: "end", value: "compared", lease: NO_LEASE, wantsFormer: false } as const;
  const operation = { kind: "transaction", compare, success: [put], failure: [] } as const;
  return { kind: "operation", operation };
}

/** Flips a bit of the value in each file that has it. */
function corruptValue({ cluster }: HealedCluster, server: SimServer, value: string): void {
  const { disk, id } = server;
  server.isDamaged = true;
  for (const path of segmentFilePaths(disk, id)) {
    const bytes = readFileOrEmpty(disk, path);
    const at = bytes.indexOf(value);
    if (at === -1) continue;
    cluster.recordTraceEvent({ subject: `server ${id}`, what: `${path} has a flipped bit at byte ${at}` });
    overwriteFile(disk, path, bytes.with(at, (bytes[at] ?? 0) ^ 1));
  }
}
