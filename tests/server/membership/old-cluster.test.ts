import { expect, test } from "bun:test";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { ClientGate } from "../../../src/server/client-gate.ts";
import type { Engine } from "../../../src/server/engine.ts";
import { refuseClientsUntilVersionIsRaised } from "../../../src/server/membership/old-cluster.ts";
import type { MemberComponents } from "../../../src/server/options.ts";

function startAt(clusterVersion: number): { clientGate: ClientGate; apply: (version: number) => void } {
  const clientGate = new ClientGate();
  const node = { clusterVersion };
  const listeners: (() => void)[] = [];
  refuseClientsUntilVersionIsRaised(
    { clientGate, log: createLogger("server") } as MemberComponents,
    { node, addAppliedListener: (listener) => void listeners.push(listener) } as Engine,
  );
  const apply = (version: number): void => {
    node.clusterVersion = version;
    for (const listener of listeners) listener();
  };
  return { clientGate, apply };
}

test("V5: a member refuses clients until it has applied cluster version 5", () => {
  const { clientGate, apply } = startAt(1);
  expect(clientGate.isClosed).toBe(true);
  apply(4);
  expect(clientGate.isClosed).toBe(true);
  apply(5);
  expect(clientGate.isClosed).toBe(false);
});

test("V5: a member that starts at cluster version 5 serves at once", () => {
  expect(startAt(5).clientGate.isClosed).toBe(false);
});
