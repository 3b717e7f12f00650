import type { DirectClient } from "./direct-client.ts";
import { operate, write } from "./judged-calls.ts";
import { RandomOperations } from "./random-operations.ts";

const MAX_PAUSE_US = 200_000;
const COMPACTIONS = 0.1;

/** Reads keys at old revisions, and compacts now and then. */
export async function readHistory(client: DirectClient): Promise<void> {
  const { random } = client.cluster;
  const operations = new RandomOperations(client.cluster);
  while (await client.sleep(random.int(1, MAX_PAUSE_US))) {
    const revision = operations.revision();
    if (random.chance(COMPACTIONS)) await write(client, { kind: "compact", revision });
    else await operate(client, { ...operations.range(), revision });
  }
}
