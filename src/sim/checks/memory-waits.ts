/** Gives a simulated process its shares of memory, and checks that no call waits for memory for ever (rule I3). */
import { processMemoryBudget } from "../../api/rpc-server.ts";
import { memoryShares, sharesOfBudget } from "../../base/process/memory-shares.ts";
import type { MemoryBudget } from "../../net/grpc/http2/memory-budget.ts";
import type { SimEnvironment } from "../environment.ts";
import type { HostProcess } from "../world/os/host-process.ts";
import { Violation } from "./violation.ts";

const AMPLE_SHARES = sharesOfBudget(1024 ** 3);

/** Simulated loads are light, and a call ends within 7 s even without a leader. So every queue is empty much more often. */
const MAX_SECONDS_WITHOUT_EMPTY_QUEUE = 20;

const SEMAPHORES = ["requestMemory", "handlerMemorySemaphore", "gate"] as const;

/**
 * One chunk of a snapshot or a range has up to 256 KiB. A server rightly closes a connection that holds more than half of
 * its budget, and no real budget is below 16 MiB.
 */
const MIN_BUDGET_BYTES_FOR_LARGE_ANSWERS = 1_000_000;

export function hasRoomForLargeAnswers({ tinyBudgetBytes }: SimEnvironment["settings"]): boolean {
  return (tinyBudgetBytes ?? Infinity) >= MIN_BUDGET_BYTES_FOR_LARGE_ANSWERS;
}

/** A tiny budget shrinks only the shares for which calls wait. The others refuse calls, which no check would accept. */
export function giveMemoryShares(owner: HostProcess, { settings, fail }: SimEnvironment): void {
  const { tinyBudgetBytes } = settings;
  if (tinyBudgetBytes === null) return void owner.localValues.set(memoryShares, AMPLE_SHARES);
  const { trafficBytes, cacheBytes } = sharesOfBudget(tinyBudgetBytes);
  owner.localValues.set(memoryShares, { ...AMPLE_SHARES, trafficBytes, cacheBytes });
  const secondsWithWaiters = { requestMemory: 0, handlerMemorySemaphore: 0, gate: 0 };
  const checkQueues = (): void => {
    const budget = owner.localValues.get(processMemoryBudget) as MemoryBudget | undefined;
    for (const name of SEMAPHORES) {
      const waiting = budget?.[name].waitingReservationCount ?? 0;
      secondsWithWaiters[name] = waiting === 0 ? 0 : secondsWithWaiters[name] + 1;
      if (secondsWithWaiters[name] > MAX_SECONDS_WITHOUT_EMPTY_QUEUE)
        fail(new Violation("Bounded queues", `${waiting} calls at ${owner.host} keep waiting for ${name}`));
    }
    owner.setTimer(1000, checkQueues);
  };
  owner.setTimer(1000, checkQueues);
}
