/** A careless lock holder for sdk.ts: it ignores the lock's signal, and writes until its guard is refused. It ends with its stdin. */
import { hasCode } from "../../../src/client/core/errors.ts";
import { connect } from "../../../src/client/sdk/index.ts";

void Bun.stdin.text().then(() => process.exit(0));
const kv = await connect({ endpoints: process.argv.slice(2), timeoutMs: Infinity });
for (;;) {
  await using lock = await kv.lock("lock", { ttl: 3 });
  process.stdout.write("held\n");
  try {
    for (; ; await Bun.sleep(20)) await kv.put("guarded", String(lock.fencingToken), { guard: lock.guard });
  } catch (error) {
    if (!hasCode(error, "lockLost")) throw error;
  }
}
