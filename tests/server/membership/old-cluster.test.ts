import { expect, test } from "bun:test";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { ClientRefusals } from "../../../src/server/access/client-refusals.ts";
import type { Engine } from "../../../src/server/engine.ts";
import { refuseClientsUntilVersionIsRaised } from "../../../src/server/membership/old-cluster.ts";
import type { MemberComponents } from "../../../src/server/options.ts";

function startAt(clusterVersion: number): {
  clientRefusals: ClientRefusals;
  apply: (version: number) => void;
} {
  const clientRefusals = new ClientRefusals();
  const node = { clusterVersion };
  const listeners: (() => void)[] = [];
  refuseClientsUntilVersionIsRaised(
    { clientRefusals, log: createLogger("server") } as MemberComponents,
    { node, addAppliedListener: (listener) => void listeners.push(listener) } as Engine,
  );
  const apply = (version: number): void => {
    node.clusterVersion = version;
    for (const listener of listeners) listener();
  };
  return { clientRefusals, apply };
}

test("V5: a member refuses clients until it has applied cluster version 5", () => {
  const { clientRefusals, apply } = startAt(1);
  expect(clientRefusals.isRefusing).toBe(true);
  apply(4);
  expect(clientRefusals.isRefusing).toBe(true);
  apply(5);
  expect(clientRefusals.isRefusing).toBe(false);
});

test("V5: a member that starts at cluster version 5 serves at once", () => {
  expect(startAt(5).clientRefusals.isRefusing).toBe(false);
});
