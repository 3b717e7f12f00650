import { expect, test } from "bun:test";
import { RetryIdAllocator, formatCallIds, parseCallIds } from "../../../src/routing/writes/call-ids.ts";

test("C1: a call is pending until it and all calls before it are answered", () => {
  const ids = new RetryIdAllocator(7);
  const next = () => formatCallIds(ids.next());
  const finish = (routerCall: number, routerId = 7) => ids.markFinished({ routerId, routerCall, pending: 1 });
  expect([next(), next(), next()]).toEqual(["7/1/1", "7/2/1", "7/3/1"]);
  finish(2);
  finish(1, 8);
  expect(next()).toBe("7/4/1");
  finish(1);
  expect(next()).toBe("7/5/3");
  for (const number of [5, 4, 3]) finish(number);
  expect(parseCallIds(next())).toEqual({ routerId: 7, routerCall: 6, pending: 6 });
});
