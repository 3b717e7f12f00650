import { expect, test } from "bun:test";
import type { PutCommand } from "../../../src/engine/kv/commands/command.ts";
import type { ApplyResult } from "../../../src/engine/kv/state-machine.ts";
import { ExactlyOnceChecker } from "../../../src/sim/checks/applied-once.ts";

const LARGE = 1000;

interface Call {
  readonly router?: number;
  readonly call: number;
  readonly pending?: number;
}

function put({ router = 1, call, pending = 1 }: Call): PutCommand {
  const routed = { routerId: router, routerCall: call, pending };
  return { kind: "put", key: "k", value: `${router}/${call}`, request: null, routed };
}

/** Returns a write that always has the same request id. */
function write(value: string): PutCommand {
  return { kind: "put", key: "k", value, request: { clientId: 1, requestId: 1 }, routed: null };
}

/** Returns the allowed results of each call. The second value of each pair is the result that a server gave. */
function expected(
  appliedOnce: ExactlyOnceChecker,
  calls: readonly (readonly [Call, ApplyResult["kind"]])[],
): readonly string[] {
  return calls.map(([call, result]) =>
    appliedOnce.applyToModelAndGetAllowedResults(put(call), result).join(" "),
  );
}

test("C1: a call is applied once and repeated after that", () => {
  const results = expected(new ExactlyOnceChecker(LARGE), [
    [{ call: 1 }, "applied"],
    [{ call: 1 }, "repeated"],
    [{ call: 2 }, "applied"],
    [{ call: 3, pending: 3 }, "applied"],
    [{ call: 2 }, "repeated"],
  ]);
  expect(results).toEqual(["applied", "repeated", "applied", "applied", "repeated"]);
});

test("C1: a call that servers may have forgotten is repeated or expired, but not applied again", () => {
  const results = expected(new ExactlyOnceChecker(2), [
    [{ call: 2 }, "applied"],
    [{ call: 3 }, "applied"],
    [{ call: 4 }, "applied"],
    [{ call: 2 }, "expired"],
    [{ call: 1 }, "expired"],
    [{ call: 1 }, "applied"],
  ]);
  expect(results).toEqual(["applied", "applied", "applied", "repeated expired", "expired", "applied"]);
});

test("C1: a request id identifies the last write with that id", () => {
  const appliedOnce = new ExactlyOnceChecker(LARGE);
  expect(appliedOnce.applyToModelAndGetAllowedResults(write("a"), "applied")).toEqual(["applied"]);
  expect(appliedOnce.applyToModelAndGetAllowedResults(write("a"), "repeated")).toEqual(["repeated"]);
  expect(appliedOnce.applyToModelAndGetAllowedResults(write("b"), "applied")).toEqual(["applied"]);
  expect(appliedOnce.applyToModelAndGetAllowedResults(write("a"), "applied")).toEqual(["applied"]);
});
