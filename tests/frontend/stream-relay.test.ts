import { expect, test } from "bun:test";
import type { LeaderStreamRelay } from "../../src/frontend/leader-streams.ts";
import { RelayedLeaseKeepAlives } from "../../src/frontend/relayed-renewals.ts";
import { relayStream } from "../../src/frontend/stream-relay.ts";
import type { ServerCall } from "../../src/net/grpc/server/server-call.ts";
import { waitFor } from "../harness/waiting.ts";
import { CallRecord } from "../../src/net/grpc/server/call-record.ts";

test("I4: the frontend keeps no further requests of a client that does not read its answers", async () => {
  const end = Promise.withResolvers<{ done: true }>();
  const upstream = {
    call: { send() {} },
    waitUntilDrained: async () => {},
    [Symbol.asyncIterator]: () => ({ next: () => end.promise }),
  };
  const leaders = {
    currentCluster: { authenticator: { recordTokenUse() {} } },
    relayToLeader: (_client: object, _path: string, relay: (next: object) => Promise<void>) =>
      relay(upstream),
  };
  const call = {
    record: new CallRecord(),
    isDrained: false,
    remainingMs: null,
    markHandlerRunning() {},
    chargeMemory() {},
    memory: { holdForStreamingHandler() {} },
    replenishWindow() {},
    end() {},
  };
  const renewals = new RelayedLeaseKeepAlives();
  const handler = relayStream(
    leaders as unknown as LeaderStreamRelay,
    "/",
    () => renewals,
  )(call as unknown as ServerCall);
  for (let n = 0; n < 3; n += 1) handler.onMessage(Buffer.alloc(0));
  await new Promise((resolve) => setImmediate(resolve));
  expect(renewals.prepareRequestsForResume()).toHaveLength(0);
  call.isDrained = true;
  handler.onDrained();
  await waitFor("the requests are passed on", () => renewals.prepareRequestsForResume().length === 3);
  end.resolve({ done: true });
});
