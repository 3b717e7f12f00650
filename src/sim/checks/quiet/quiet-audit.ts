/**
 * Checks that no process holds memory, slots or entries for calls that have ended (rule I3).
 *
 * Each budget, queue and table of pending calls declares itself with `declarePendingWork`. After the random faults and
 * after each targeted fault, the watchers disconnect, and each declared count of each process must reach zero within 20
 * s. Lifecycle runs do the same after each round that the cluster survives, and their variants at their end.
 * `tests/sim/checks/pending-work.test.ts` fails for a file with a collection whose name says that its items wait,
 * unless the file declares something or is listed with a reason. Memory that is charged to a stream is audited only
 * once the stream has closed.
 */
import type { PendingWork } from "../../../base/process/pending-work.ts";
import type { HostProcess } from "../../world/os/host-process.ts";
import type { TcpNetwork } from "../../world/os/tcp-network.ts";

/** How long a count may stay above zero. The work for a call whose client has left ends within 7 s, even without a leader. */
export const QUIET_TIMEOUT_MS = 20_000;

interface ProcessWork extends PendingWork {
  readonly owner: HostProcess;
}

/**
 * Members never fall silent, because they send heartbeats and ask for each other's status. So the counts need not be
 * zero at the same moment: each must be zero at one call of `hasPassed`. A count with a leak never is.
 */
export class QuietAudit {
  #neverEmpty: readonly ProcessWork[];

  constructor(network: TcpNetwork) {
    this.#neverEmpty = network.liveProcesses
      .flatMap((owner) => owner.pendingWork.map((work) => ({ ...work, owner })))
      .filter(({ owner, what }) => !mayHoldHalfFrame(owner, what));
  }

  hasPassed(): boolean {
    this.#neverEmpty = this.#neverEmpty.filter(({ owner, count }) => owner.isAlive && count() !== 0);
    return this.#neverEmpty.length === 0;
  }

  describe(when: string): string {
    const leftovers = this.#neverEmpty.map(
      ({ owner, what, count }) => `${owner.host} has ${count()} ${what}`,
    );
    return `${when}, the clients are quiet, and for ${QUIET_TIMEOUT_MS / 1000} s ${leftovers.join(", and ")}`;
  }
}

/** A connection to a machine that has lost power rightly holds half a frame until its keepalive ends it, after minutes. */
function mayHoldHalfFrame({ sockets }: HostProcess, what: string): boolean {
  return (
    what === "bytes charged to no open stream" && sockets.values().some(({ peer }) => !peer.process.isAlive)
  );
}
