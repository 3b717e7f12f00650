/** `raftkv undo` at a real etcd, where only a watch shows what other clients have deleted. */
import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE, realEtcd } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needsProgram } from "../../needs.ts";

const { longTest } = needsProgram("go");

const put = (etcd: Deployment, key: string) => etcd.call(0, "kv/put", { key: btoa(key), value: btoa("v") });
const remove = (etcd: Deployment, key: string) => etcd.call(0, "kv/deleterange", { key: btoa(key) });

/** Resolves to the exit code and output of an undo. `meanwhile` runs while the undo waits for consent. */
async function undoAtTerminal(
  etcd: Deployment,
  flags: readonly string[],
  meanwhile: () => Promise<void>,
): Promise<{ readonly exitCode: number; readonly shown: string }> {
  let shown = "";
  const closed = Promise.withResolvers<void>();
  await using undo = Bun.spawn([EXECUTABLE, "undo", ...flags, "--address", etcd.clientAddress(0)], {
    terminal: {
      data: (_, chunk) => void (shown += Buffer.from(chunk).toString()),
      exit: () => closed.resolve(),
    },
  });
  await waitFor("the question", () => shown.includes("[y/N]"));
  await meanwhile();
  undo.terminal?.write("y\r");
  await closed.promise;
  return { exitCode: await undo.exited, shown };
}

longTest.each([
  ["restores keys beside other writes", [], false, 0, ["p/a", "p/b"], "put 2 keys"],
  ["leaves a key that was deleted again", ["p/a"], false, 1, ["p/b"], "1 key left alone (changed again)"],
  ["recreates no key after a compaction", ["p/a"], true, 1, [], "2 keys left alone (perhaps deleted again"],
])("H6: at etcd, undo %s", async (_, deletedAgain, compacts, exitCode, restored, text) => {
  await using etcd = await Deployment.create({ style: "etcd", program: await realEtcd() });
  await etcd.start(0);
  for (const change of [put, remove]) for (const key of ["p/a", "p/b"]) await change(etcd, key);
  const result = await undoAtTerminal(etcd, ["--prefix", "p/", "--to", "3"], async () => {
    for (const key of deletedAgain) for (const change of [put, remove]) await change(etcd, key);
    await put(etcd, "other");
    if (compacts) await etcd.call(0, "kv/compaction", { revision: 8, physical: true });
  });
  expect(result).toEqual({ exitCode, shown: expect.stringContaining(text) });
  const { stdout } = await etcd.run("list", "p/", "--address", etcd.clientAddress(0));
  expect(stdout).toBe(restored.map((key) => `${key}\tv\n`).join(""));
});
