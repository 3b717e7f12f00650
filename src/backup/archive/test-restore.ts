/** The agent's test restore: restores one base and the log after it, and compares the state with a member's hash (rule K6). */
import { RaftKvError } from "../../base/errors.ts";
import { readArchivedHistory, type ReadableObjectStore } from "./archive-objects.ts";
import { replayTo } from "./archived-state.ts";
import { parseObjectName } from "./layout.ts";
import type { DamageByObjectName } from "./log-reading.ts";
import type { ArchiveReadContext } from "./replay.ts";

/**
 * Restores the base `baseName` and the log after it. Resolves to null on success, or to a message that says what is
 * wrong with the archive. Rejects with RaftKvError if the test itself could not run.
 */
export async function findDamageByTestRestore(
  readContext: ArchiveReadContext,
  baseName: string,
): Promise<string | null> {
  const base = parseObjectName(baseName);
  if (base?.kind !== "base")
    throw new RaftKvError("invalidArgument", `${baseName} is not the name of a base`);
  const store: ReadableObjectStore = {
    location: readContext.store.location,
    get: (name, unpackWhen) => readContext.store.get(name, unpackWhen),
    list: async (prefix) =>
      (await readContext.store.list(prefix)).filter(
        ({ name }) => name === baseName || !name.includes("/base/"),
      ),
  };
  const history = await readArchivedHistory(store, base.clusterId, base.branch);
  const index = history.spans[0]?.last.index;
  if (index === undefined) return `${baseName} is missing`;
  const damaged: DamageByObjectName = new Map();
  try {
    await using replay = await replayTo(
      { ...readContext, store },
      history,
      { kind: "entry", index },
      damaged,
    );
    return replay.lastIndexVerifiedByHash > 0
      ? null
      : ([...damaged.values()].at(-1) ?? "it has no hash of the restored state");
  } catch (error) {
    if (!(error instanceof RaftKvError) || (error.code !== "corruption" && damaged.size === 0)) throw error;
    return [...damaged.values()][0] ?? error.message;
  }
}
