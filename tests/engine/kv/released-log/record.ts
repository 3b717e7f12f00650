/** `bun tests/engine/kv/released-log/record.ts COMMIT` lets the code of a release, from git history, encode and apply its logs. */
import { $ } from "bun";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { brotliCompressSync } from "node:zlib";
import { LOGS } from "./logs.ts";
import { LOCK_CLAIM_LOGS, SELF_JOINED_LOGS, VERSION_4_LOGS } from "./version-4-logs.ts";
import { VERSION_5_LOGS } from "./version-5-logs.ts";
import { fixtureOf, replay, type Recording } from "./replay.ts";

const IN_ENGINE = {
  codec: "engine/kv/commands/command-codec.ts",
  results: "engine/kv/txn/result-codec.ts",
  machine: "engine/kv/state-machine.ts",
};
const RELEASES = new Map([
  [
    "08cada9",
    {
      logs: LOGS,
      codec: "kv/command-codec.ts",
      results: "kv/transaction-codec.ts",
      machine: "kv/state-machine.ts",
    },
  ],
  ["afa4fc6c", { logs: VERSION_4_LOGS, ...IN_ENGINE }],
  ["95f98a20", { logs: SELF_JOINED_LOGS, ...IN_ENGINE }],
  ["08ae288b", { logs: LOCK_CLAIM_LOGS, ...IN_ENGINE }],
  ["9f757db6", { logs: VERSION_5_LOGS, ...IN_ENGINE }],
]);

const commit = Bun.argv[2] ?? "";
const release = RELEASES.get(commit);
if (release === undefined) throw new Error(`name one of the releases ${[...RELEASES.keys()].join(", ")}`);
const directory = await mkdtemp(`${tmpdir()}/raftkv-release-`);
try {
  await $`git archive ${commit} src proto | tar -x -C ${directory}`.cwd(`${import.meta.dir}/../../../..`);
  const { encodeCommand, decodeCommand } = await import(`${directory}/src/${release.codec}`);
  const { encodeResult } = await import(`${directory}/src/${release.results}`);
  const { KvStateMachine } = await import(`${directory}/src/${release.machine}`);
  const recordings = Object.entries(release.logs).map(([name, commands]): Recording => {
    const log = commands.map((each) =>
      typeof each === "number" ? each : encodeCommand(each).toString("base64"),
    );
    const machine = new KvStateMachine();
    // The store of release 0.1 lacks this method, which `replay` needs.
    machine.store.versionsAt ??= (range: unknown, revision: number): unknown[] =>
      Array.from(machine.store.keys(range), (key) => machine.store.at(key, revision));
    // Up to release 0.5, these methods have other names.
    machine.addToLineage ??= machine.record;
    machine.startHashing ??= (hasKeys: boolean): unknown => {
      const hashing = machine.hash(hasKeys);
      return Object.assign(hashing, { advanceAndGetHashIfDone: hashing.step });
    };
    const outcome = replay(machine, decodeCommand, log, encodeResult);
    return { name, log, outcome };
  });
  await Bun.write(fixtureOf(commit), brotliCompressSync(JSON.stringify(recordings)));
} finally {
  await rm(directory, { recursive: true });
}
