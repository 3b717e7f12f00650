/** `bun tests/engine/kv/released-log/record.ts` lets the code of the release 08cada9, from git history, encode and apply logs.ts. */
import { $ } from "bun";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { brotliCompressSync } from "node:zlib";
import { LOGS } from "./logs.ts";
import { FIXTURE, replay, type Recording } from "./replay.ts";

const directory = await mkdtemp(`${tmpdir()}/raftkv-release-`);
try {
  await $`git archive 08cada9 src/kv src/base | tar -x -C ${directory}`.cwd(`${import.meta.dir}/../../../..`);
  const { encodeCommand, decodeCommand } = await import(`${directory}/src/kv/command-codec.ts`);
  const { KvStateMachine } = await import(`${directory}/src/kv/state-machine.ts`);
  const recordings = Object.entries(LOGS).map(([name, commands]): Recording => {
    const log = commands.map((each) =>
      typeof each === "number" ? each : encodeCommand(each).toString("base64"),
    );
    const outcome = replay(new KvStateMachine(), decodeCommand, log);
    return { name, log, outcome };
  });
  await Bun.write(FIXTURE, brotliCompressSync(JSON.stringify(recordings)));
} finally {
  await rm(directory, { recursive: true });
}
