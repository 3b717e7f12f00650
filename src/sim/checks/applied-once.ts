/**
 * Checks that every write is applied once, however often it is sent (rule C1). The result of each write is predicted
 * from the log alone: a repeated write must have no effect, and "expired" is allowed only when a server may have
 * forgotten the call. Unlike the servers, this model forgets nothing.
 *
 * Example with a retry window of 3: calls 1 to 5 of a frontend took effect, but their responses were lost. The servers
 * must remember calls 3 to 5, so a retry of call 4 must be "repeated". A retry of call 2 may be either "repeated" or
 * "expired".
 */
import { nativePutsOf, type Command, type RetryIds } from "../../engine/kv/commands/command.ts";
import type { ApplyResult } from "../../engine/kv/state-machine.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { describeCommand } from "./raft/log-matching.ts";
import { check } from "./violation.ts";

type ApplyResultKind = ApplyResult["kind"];

interface FrontendSessionModel {
  /** For each call that took effect, maps its `routerCall` to its position among the applied calls of all frontends. */
  readonly applyOrderByCall: Map<number, number>;
  /** The lowest call number that the frontend may still retry. */
  lowestPendingCall: number;
}

interface AllowedOutcomes {
  readonly resultsIfDeduplicated: readonly ApplyResultKind[];
  readonly mayTakeEffect: boolean;
}

export class ExactlyOnceChecker {
  readonly #maxCallsInRetryWindow: number;
  readonly #sessionsByFrontend = new Map<number, FrontendSessionModel>();
  /** The last write under each pair (clientId, requestId). */
  readonly #lastWriteByRequest = new Map<string, string>();
  #appliedCallCount = 0;
  /** The entry that wrote each value. Clients never write a value twice. */
  readonly #logIndexByValue = new Map<string, LogIndex>();

  /** `retryWindow` is how many calls the servers remember. */
  constructor(retryWindow: number) {
    this.#maxCallsInRetryWindow = retryWindow;
  }

  /** Returns the index of the log entry that wrote `value`, or undefined if no entry did. */
  indexOfEntryThatWrote(value: string): LogIndex | undefined {
    return this.#logIndexByValue.get(value);
  }

  /** Checks the result of the command at `index`. Called once per command, in log order, when it is first applied. */
  checkApplied(index: LogIndex, command: Command, { kind }: ApplyResult): void {
    // The state machine remembers a refused command's retry ids (`routed`), as it does for an applied command. So if
    // the frontend resends the call, the command must not run again.
    const result = kind === "refused" ? "applied" : kind;
    // It does not remember a refused command's client request id (`request`). So if the client tries again in a new
    // call, the write must not be dropped as a duplicate.
    const allowed = this.applyToModelAndGetAllowedResults(
      kind === "refused" ? { ...command, request: null } : command,
      result,
    );
    check("Applied once", allowed.includes(result), () => {
      return `entry ${index} (${describeCommand(command)}) was ${result}, not ${allowed.join(" or ")}`;
    });
    if (kind !== "applied") return;
    for (const { key, value } of nativePutsOf(command)) {
      const earlier = this.#logIndexByValue.get(value);
      check("Applied once", earlier === undefined, () => {
        return `entry ${index} writes ${key} = ${value} again, as entry ${earlier} did`;
      });
      this.#logIndexByValue.set(value, index);
    }
  }

  /**
   * Returns the results that are allowed for the next command in the log, and updates the model. If several are
   * allowed, the model follows `result`, which is what the server actually returned.
   */
  applyToModelAndGetAllowedResults(command: Command, result: ApplyResultKind): readonly ApplyResultKind[] {
    const { kind, request, routed } = command;
    if (routed !== null) {
      const { resultsIfDeduplicated, mayTakeEffect } = this.#allowedOutcomes(routed);
      if (!mayTakeEffect || resultsIfDeduplicated.includes(result)) return resultsIfDeduplicated;
      this.#recordAppliedCall(routed);
    }
    if (request === null) return ["applied"];
    const pair = `${request.clientId}/${request.requestId}`;
    const deleted =
      command.kind === "operation" && command.operation.kind === "delete"
        ? command.operation.range.start
        : null;
    const write = JSON.stringify([
      kind,
      deleted,
      ...nativePutsOf(command).map(({ key, value }) => [key, value]),
    ]);
    if (this.#lastWriteByRequest.get(pair) === write) return ["repeated"];
    this.#lastWriteByRequest.set(pair, write);
    return ["applied"];
  }

  #allowedOutcomes({ routerId, routerCall }: RetryIds): AllowedOutcomes {
    const { applyOrderByCall, lowestPendingCall } = this.#sessionsByFrontend.get(routerId) ?? {
      applyOrderByCall: new Map(),
      lowestPendingCall: 0,
    };
    const order = applyOrderByCall.get(routerCall);
    if (routerCall < lowestPendingCall) return { resultsIfDeduplicated: ["repeated"], mayTakeEffect: false };
    if (order !== undefined) {
      const refusals: ApplyResultKind[] = this.#mayHaveLeftRetryWindow(order)
        ? ["repeated", "expired"]
        : ["repeated"];
      return { resultsIfDeduplicated: refusals, mayTakeEffect: false };
    }
    const later =
      this.#mayHaveLeftRetryWindow(1) &&
      [...applyOrderByCall].some(([call, at]) => call > routerCall && this.#mayHaveLeftRetryWindow(at));
    return { resultsIfDeduplicated: later ? ["expired"] : [], mayTakeEffect: true };
  }

  /** Returns whether a call may have left the servers' retry window. `order` is its position among all applied calls. */
  #mayHaveLeftRetryWindow(order: number): boolean {
    return this.#appliedCallCount - order >= this.#maxCallsInRetryWindow;
  }

  #recordAppliedCall({ routerId, routerCall, pending }: RetryIds): void {
    this.#appliedCallCount += 1;
    const frontend = this.#sessionsByFrontend.getOrInsert(routerId, {
      applyOrderByCall: new Map(),
      lowestPendingCall: pending,
    });
    frontend.lowestPendingCall = Math.max(frontend.lowestPendingCall, pending);
    frontend.applyOrderByCall.set(routerCall, this.#appliedCallCount);
  }
}
