/** Applies a log and describes what came of it. `record.ts` runs this with the code of a release, and the test with today's. */
import { hash } from "node:crypto";
import { MIN_VERSION_FOR_LINEAGE } from "../../../../src/engine/kv/cluster-version.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import type { ApplyResult, KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import type { RangeOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { encodeResult } from "../../../../src/engine/kv/txn/result-codec.ts";
import { scan } from "../scan.ts";

export function fixtureOf(commit: string): string {
  return `${import.meta.dir}/${commit}.json.br`;
}

/** An encoded entry in base64, or a number of entries that only push older ones out of the retry window. */
export type Step = string | number;

export interface Recording {
  readonly name: string;
  readonly log: readonly Step[];
  readonly outcome: Outcome;
}

interface Outcome {
  readonly results: readonly string[];
  readonly state: readonly string[];
}

export const ALL_KEYS: RangeOperation = {
  kind: "range",
  range: { start: "\0", end: null },
  revision: 0,
  limit: 0,
  order: "none",
  sortBy: "key",
  countOnly: false,
  serializable: false,
  keysOnly: false,
  minModRevision: 0,
  maxModRevision: 0,
  minCreateRevision: 0,
  maxCreateRevision: 0,
};

export function replay(
  machine: KvStateMachine,
  decode: (bytes: Buffer) => Command,
  log: readonly Step[],
  encode: typeof encodeResult = encodeResult,
): Outcome {
  const results: string[] = [];
  for (const step of log) {
    if (typeof step === "number") fill(machine, step);
    else {
      const index = machine.appliedIndex + 1;
      const command = Buffer.from(step, "base64");
      results.push(describe(machine.apply(index, decode(command)), encode));
      if (hasLineage(machine))
        machine.addToLineage({ index, term: 1, payload: { kind: "command", command } });
    }
  }
  return {
    results,
    state: [...stateOf(machine), ...(hasLineage(machine) ? comparedByMembers(machine) : [])],
  };
}

function hasLineage({ clusterInfo }: KvStateMachine): boolean {
  return clusterInfo.version >= MIN_VERSION_FOR_LINEAGE;
}

/** Members of two releases raise an alarm if any of this differs. The hashes cover stamps, sessions, limits and archives. */
function* comparedByMembers(machine: KvStateMachine): Generator<string, void> {
  yield `lineage ${machine.lineage.checksum}`;
  for (const hasKeys of [true, false]) {
    const hashing = machine.startHashing(hasKeys);
    let digest = hashing.advanceAndGetHashIfDone();
    while (digest === null) digest = hashing.advanceAndGetHashIfDone();
    hashing.release();
    yield `hash ${digest}`;
  }
}

function fill(machine: KvStateMachine, count: number): void {
  for (let filled = 0; filled < count; filled++) {
    const index = machine.appliedIndex + 1;
    const request = { clientId: 9999, requestId: index };
    machine.apply(index, {
      kind: "compact",
      revision: 0,
      request,
      routed: { routerId: 9999, routerCall: index, pending: 1 },
    });
  }
}

function describe(result: ApplyResult, encode: typeof encodeResult): string {
  if (result.kind === "expired") return result.kind;
  const answer = result.kind === "refused" ? result.why : result.answer;
  if (answer === null || typeof answer === "string") return `${result.kind} ${answer}`;
  const long = result.kind === "applied" ? result.long : undefined;
  const response = long === undefined ? answer.response : encode(long).toString("latin1");
  return `${result.kind} at ${answer.revision}: ${short(response)}`;
}

function* stateOf(machine: KvStateMachine): Generator<string, void> {
  const { store, auth, clusterInfo } = machine;
  for (let revision = 1; revision <= machine.revision + 1; revision++) {
    if (revision > store.revision) yield `${revision}: futureRevision`;
    else if (revision < store.compactedRevision) yield `${revision}: compacted`;
    else {
      const found: string[] = [];
      scan(store, ALL_KEYS.range, revision, ({ key, value, createRevision, modRevision, version, lease }) => {
        found.push(
          `${revision}: ${[key, short(value), createRevision, modRevision, version, lease].join(" ")}`,
        );
      });
      yield* found;
    }
  }
  for (const { id, ttlSeconds } of store.leases.all()) yield `lease ${id} ${ttlSeconds}`;
  yield `auth ${auth.revision} ${auth.isEnabled}`;
  for (const [name, { roles, passwordHash }] of auth.users)
    yield `user ${name} ${passwordHash} ${roles.join()}`;
  for (const role of auth.roles) yield `role ${JSON.stringify(role)}`;
  for (const { member, type } of clusterInfo.alarms) yield `alarm ${member} ${type}`;
}

function short(text: string): string {
  return `${text.length} bytes ${hash("sha256", text).slice(0, 12)}`;
}
