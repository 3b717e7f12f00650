import { afterEach, beforeEach, expect, jest, mock, test } from "bun:test";
import { MemoryGuard } from "../../../../src/cli/commands/backup/memory-guard.ts";

const MIB = 2 ** 20;

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

test("a child is stopped once, when any limit is nearly reached", () => {
  let freeBytes = 8 * MIB;
  const stopChild = mock();
  using guard = new MemoryGuard(stopChild, [
    { limitBytes: 512 * MIB, freeBytes: () => 400 * MIB },
    { limitBytes: 64 * MIB, freeBytes: () => freeBytes },
  ]);
  jest.advanceTimersByTime(1000);
  expect([stopChild.mock.calls.length, guard.reachedLimitBytes]).toEqual([0, null]);
  freeBytes -= 1;
  jest.advanceTimersByTime(10);
  expect([stopChild.mock.calls.length, guard.reachedLimitBytes]).toEqual([1, 64 * MIB]);
  jest.advanceTimersByTime(1000);
  expect(stopChild).toHaveBeenCalledTimes(1);
});

test("a large limit has a larger reserve, because the kernel needs more of it", () => {
  using guard = new MemoryGuard(() => {}, [{ limitBytes: 4096 * MIB, freeBytes: () => 63 * MIB }]);
  jest.advanceTimersByTime(10);
  expect(guard.reachedLimitBytes).toBe(4096 * MIB);
});

test("memory is no longer measured after the child has ended", () => {
  const freeBytes = mock(() => 0);
  new MemoryGuard(() => {}, [{ limitBytes: 64 * MIB, freeBytes }])[Symbol.dispose]();
  jest.advanceTimersByTime(1000);
  expect(freeBytes).not.toHaveBeenCalled();
});
