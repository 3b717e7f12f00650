/**
 * Checks that agents put only a bounded load on the source (rule Y6), by observing the calls that arrive there. The
 * check shares no code with the agent.
 */
import { ProtoFields } from "../../base/protobuf/proto-fields.ts";
import { RPC } from "../../net/methods.ts";
import { check } from "../checks/violation.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import type { ArrivedCall } from "../world/os/host-process.ts";
import { STANDBY_AGENT_HOST } from "./follow-process.ts";
import type { StandbyChecker } from "./standby-checker.ts";

const MAX_SNAPSHOT_REQUESTS_PER_BURST = 4;
const MIN_AVERAGE_SNAPSHOT_INTERVAL_MS = 5000;
/**
 * A low estimate of a revision's size. `#checkWatch` multiplies it by the number of revisions that a new watch is
 * behind the source, and reports a violation if the result exceeds the agent's backlog limit.
 */
const MIN_WATCH_BYTES_PER_REVISION = 512;
const WATCH_FIELD_NUMBERS = { create: 1, startRevision: 3, fragment: 8 } as const;

export class SourceTrafficChecker {
  /**
   * The number of calls that running `raftkv follow` processes have made to the source. The calls of a killed one can
   * arrive seconds later.
   */
  callCount = 0;
  /** The time of each snapshot request from an agent. */
  readonly snapshotRequestTimesMs: number[] = [];
  onSnapshotRequested: () => void = () => {};
  /**
   * How many bytes the watch of each agent's process may be behind the source. An operator's commands, such as a takeover, have no entry.
   */
  readonly backlogLimitBytesByAgent: WeakMap<object, number> = new WeakMap();
  readonly #source: ClusterSite;
  /** The latest Watch call of each `raftkv follow` process. */
  readonly #lastWatchByProcess = new WeakMap<object, ArrivedCall>();
  /** For each connection, the source member's revision when the connection's first call arrived. */
  readonly #initialRevisionByConnection = new WeakMap<object, number>();

  constructor(source: ClusterSite, witness: StandbyChecker) {
    this.#source = source;
    source.network.onCallArrived = (arrived) => {
      if (arrived.callerSocket.process.host !== STANDBY_AGENT_HOST) return;
      const machine = source.machines.find(({ host }) => host === arrived.serverHost);
      if (machine === undefined) return;
      if (arrived.callerSocket.process.isAlive) this.callCount += 1;
      const present = witness.stateMachines.get(machine)?.revision ?? 0;
      const revision = this.#initialRevisionByConnection.getOrInsert(arrived.callerSocket, present);
      try {
        if (arrived.path === RPC.Watch.Watch.path) this.#checkWatch(arrived, revision);
        if (arrived.path === RPC.Maintenance.Snapshot.path) this.#checkSnapshotRate(arrived);
      } catch (error) {
        source.environment.fail(error);
      }
    };
  }

  #checkWatch(arrived: ArrivedCall, revision: number): void {
    const { callerSocket, message } = arrived;
    const { process } = callerSocket;
    const [request] = new ProtoFields(message).repeatedMessageField(WATCH_FIELD_NUMBERS.create);
    check(
      "Source is spared",
      request?.integerField(WATCH_FIELD_NUMBERS.fragment) === 0,
      () => "a watch asks for fragments",
    );
    const behind = revision - (request?.integerField(WATCH_FIELD_NUMBERS.startRevision) ?? 0);
    const isNear =
      behind * MIN_WATCH_BYTES_PER_REVISION <= (this.backlogLimitBytesByAgent.get(process) ?? Infinity);
    check("Source is spared", isNear, () => `a watch begins ${behind} revisions behind`);
    if (!callerSocket.canSend) return;
    const last = this.#lastWatchByProcess.get(process);
    const isAlone = last === undefined || last.call.isOver || !last.callerSocket.canSend;
    check("Source is spared", isAlone, () => "a process has two watches");
    this.#lastWatchByProcess.set(process, arrived);
  }

  #checkSnapshotRate({ callerSocket }: ArrivedCall): void {
    if (!this.backlogLimitBytesByAgent.has(callerSocket.process)) return;
    const nowMs = this.#source.clock.nowMs();
    const total = this.snapshotRequestTimesMs.push(nowMs);
    for (const [at, timeMs] of this.snapshotRequestTimesMs.entries()) {
      const allowed =
        MAX_SNAPSHOT_REQUESTS_PER_BURST + Math.ceil((nowMs - timeMs) / MIN_AVERAGE_SNAPSHOT_INTERVAL_MS);
      check("Source is spared", total - at <= allowed, () => {
        return `the agents ask for ${total - at} snapshots in ${Math.round(nowMs - timeMs)} ms`;
      });
    }
    this.onSnapshotRequested();
  }
}
