/** Calls of the original API to members that have no frontend. */
import { RaftKvError } from "../../src/base/errors.ts";
import { decodeWtf8, encodeWtf8 } from "../../src/base/text.ts";
import type { WireConsistency } from "../../src/net/wire/wire.ts";
import type { Deployment } from "./deployment.ts";
import { waitFor } from "./waiting.ts";

const TIMEOUT_MS = 1000;

/** Writes to whichever of the servers is the leader, and returns its id. */
export async function putAtLeader(
  cluster: Deployment,
  ids: readonly number[],
  key: string,
  value: string,
): Promise<number> {
  const request = { key: encodeWtf8(key), value: encodeWtf8(value) };
  const { leader } = await waitFor(`one of servers ${ids.join(", ")} accepts a write`, async () => {
    for (const id of ids) {
      const reply = await cluster
        .server(id)
        .call("Put", request, TIMEOUT_MS)
        .catch(() => null);
      if (reply?.success === true) return { leader: id };
    }
    return null;
  });
  return leader;
}

/** Waits until the server can serve a linearizable read, and returns the value. */
export async function linearizableGet(cluster: Deployment, id: number, key: string): Promise<string> {
  const { value } = await waitFor(`server ${id} serves a linearizable read`, async () => ({
    value: await getOnce(cluster, id, key, "LINEARIZABLE"),
  }));
  return value;
}

/** Rejects if the server cannot serve the read. */
export async function getOnce(
  cluster: Deployment,
  id: number,
  key: string,
  consistency: WireConsistency,
): Promise<string> {
  const reply = await cluster.server(id).call("Get", { arg: encodeWtf8(key), consistency }, TIMEOUT_MS);
  if (reply.code !== "OK") throw new RaftKvError("unavailable", reply.error);
  return decodeWtf8(reply.value) ?? "";
}
