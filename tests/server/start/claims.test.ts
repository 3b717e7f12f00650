import { expect, test } from "bun:test";
import type { CallContext } from "../../../src/api/rpc-server.ts";
import { initialConfiguration } from "../../../src/engine/raft/configuration.ts";
import { ClaimedError, ClaimListener } from "../../../src/server/start/claims.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

test.each([[[]], [[1]], [[0, 2]]])(
  "P19: a claim of member 1 that lists the members %j is refused",
  async (ids) => {
    const listener = new ClaimListener(new VirtualClock());
    const claim = (members: readonly number[]) =>
      listener
        .handlers()
        .Claim({ clusterId: "c", id: 1, members: initialConfiguration(members) }, {} as CallContext);
    await expect(claim(ids)).rejects.toThrow("a claim lists the claimed member and its sender");
    expect(() => listener.refuseClaimed()).not.toThrow();
    await claim([0, 1]);
    expect(() => listener.refuseClaimed()).toThrow(ClaimedError);
  },
);
