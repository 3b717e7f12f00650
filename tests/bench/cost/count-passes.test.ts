import { expect, test } from "bun:test";

const VALUE_BYTES = 100_000;

/** Encodes, logs and applies one put, and asks for the counts before and after that. */
const PROGRAM = `
  import { decodeForApplying, encodeCommand } from "./kv/commands/command-codec.ts";
  import { KvStateMachine } from "./kv/state-machine.ts";
  import { lineageChecksumAfter } from "./kv/state/lineage.ts";
  import { LogRecordEncoder } from "./storage/log/log-record.ts";

  const valueBytes = { bytes: Buffer.alloc(${VALUE_BYTES}, 1), start: 0, length: ${VALUE_BYTES} };
  const machine = new KvStateMachine();
  process.emit("SIGURG");
  const command = encodeCommand({ kind: "put", key: "key", valueBytes, request: null, routed: null });
  const entry = { index: 1, term: 1, payload: { kind: "command", command } };
  new LogRecordEncoder().add({ entry, wereEarlierRecordsSynced: true });
  machine.beginApply(1, decodeForApplying(command));
  lineageChecksumAfter(1, entry);
  process.emit("SIGURG");
`;

test("the engine passes over a large value no more and no less often than documented", () => {
  const { stdout } = Bun.spawnSync(
    [process.execPath, `--preload=${import.meta.dir}/count-passes.ts`, "-e", PROGRAM],
    {
      cwd: `${import.meta.dir}/../../../src/engine`,
      stderr: "inherit",
    },
  );
  const [before, after] = [...stdout.toString().matchAll(/{.*}/g)].map(([json]) => JSON.parse(json));
  const passes = Object.keys(after).map((name) => [
    name,
    Math.round((after[name] - before[name]) / VALUE_BYTES),
  ]);
  expect(Object.fromEntries(passes)).toEqual({ copied: 3, summed: 3, escaped: 1 });
});
