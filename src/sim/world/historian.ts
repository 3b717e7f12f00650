import { GrpcError } from "../../net/grpc/status.ts";
import { check } from "../checks/violation.ts";
import type { DirectClient } from "./direct-client.ts";
import { compact, get, valueOf } from "./etcd-messages.ts";

const MAX_PAUSE_US = 200_000;
const COMPACTIONS = 0.1;

/** Reads keys at old revisions, and compacts now and then. */
export async function readHistory(client: DirectClient): Promise<void> {
  const { random, settings, checks } = client.cluster;
  const { changes } = checks.stateMachine;
  while (await client.sleep(random.int(1, MAX_PAUSE_US))) {
    // Some revisions before the compacted one, too.
    const revision = random.int(Math.max(1, changes.compactedRevision - 2), changes.revision);
    if (random.chance(COMPACTIONS)) {
      await client.call(compact(revision), { revision });
      continue;
    }
    const key = `k${random.int(1, settings.keys)}`;
    const answer = await client.call(get(key, revision), { key, revision });
    if (answer instanceof GrpcError) {
      const { message } = answer;
      const isRight = message.endsWith("compacted") && revision < changes.compactedRevision;
      check("Revisions", isRight || !message.includes("required revision"), () => {
        return `revision ${revision}: ${message}; ${changes.compactedRevision} is compacted, and ${changes.revision} the latest`;
      });
    } else if (answer !== null) {
      const [value, expected] = [valueOf(answer), changes.valueAt(key, revision)];
      check("Revisions", value === expected, () => {
        return `${key} reads as ${value} at revision ${revision}, and was ${expected}`;
      });
    }
  }
}
