/**
 * Serves reads and writes of etcd's clients at every server. A server that does not lead asks the leader before a read, and
 * passes writes on to it.
 *
 * A call waits for a leader as long as etcd lets it wait. A write that may have taken effect is never sent again, unless it
 * carries the ids of a frontend.
 */
import { unreachable } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { Command, CommandContent, CommandRefusal, RoutedCall } from "../../engine/kv/command.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { Answer } from "../../engine/kv/sessions.ts";
import type { CommandResult, KvStateMachine } from "../../engine/kv/state-machine.ts";
import { parseRoutedCall } from "../../engine/kv/write-ids.ts";
import { pause, type Clock } from "../../engine/node/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { NO_NEEDS, type Needs, type Rights } from "../../auth/rights.ts";
import { ANSWER_LOST, etcdError, type EtcdErrorText } from "../../net/wire/etcd-errors.ts";
import { revisionOf, type ResponseHeaders } from "./header.ts";
import { CONNECTION_LOST, ROUTED_CALL, type Caller, type LeaderCalls } from "./leader-calls.ts";
import { untilResumed } from "./resumed.ts";

const MAX_WAIT_MS = 7000;
const RETRY_MS = 20;
const STALL_RETRY_MS = 100;
/**
 * How long renewals of leases wait for others, so that one round of heartbeats confirms the leadership for all. A client that sends
 * one after the other would wait in vain.
 */
const SHARED_CONFIRMATION_MS = 25;
const SINGLE_CONFIRMATION_MS = 5;

export class StoreAccess {
  readonly #node: Node;
  readonly #leader: LeaderCalls;
  readonly #clock: Clock;
  readonly #headers: ResponseHeaders;
  readonly #rights: Rights;
  readonly #machine: Pick<KvStateMachine, "revision">;
  /** Of the writes that the leader has answered through this server. They may not be applied here yet. */
  #passedRevision: Revision = 0;
  /** How many callers wait for `#confirmation`, which has not begun yet. */
  #unconfirmed = 0;
  #confirmation: Promise<boolean> | null = null;
  #nextConfirmationMs = 0;

  constructor(
    node: Node,
    machine: Pick<KvStateMachine, "revision">,
    leader: LeaderCalls,
    headers: ResponseHeaders,
    clock: Clock,
    rights: Rights,
  ) {
    this.#rights = rights;
    this.#headers = headers;
    this.#machine = machine;
    this.#node = node;
    this.#leader = leader;
    this.#clock = clock;
  }

  /**
   * Resolves when this server has applied everything that was acknowledged before. Rejects with GrpcError, also if the caller lacks a
   * right.
   */
  async ready(call: Caller, needs: Needs): Promise<void> {
    const deadlineMs = this.#deadlineOf(call);
    for (;;) {
      const readiness = await this.#node.read();
      if (readiness.kind === "ready") {
        this.#rights.check(call, needs);
        return;
      }
      if (readiness.kind === "overloaded") throw etcdError("too many requests");
      if (readiness.kind === "stopping") throw etcdError("server stopped");
      if (this.#clock.nowMs() >= deadlineMs) throw etcdError("request timed out");
      await pause(this.#clock, RETRY_MS);
    }
  }

  /** Resolves when this server has applied what its clients have written, or cannot. Rejects if the caller lacks a right. */
  async local(call: Caller, needs: Needs): Promise<void> {
    if (this.#rights.isCatchingUp) return this.ready(call, needs);
    if (!this.#node.hasResumed) await this.resumed(call);
    await this.hasOwnWrites();
    this.#rights.check(call, needs);
  }

  /** Resolves when this server has every state that it has served before its start. Rejects with GrpcError. */
  resumed(call: Caller): Promise<void> {
    return untilResumed(this.#node, this.#clock, call);
  }

  /** As `local`, for callers that check the rights themselves. */
  async hasOwnWrites(): Promise<void> {
    if (this.#machine.revision < this.#passedRevision) await this.#node.read();
  }

  /**
   * Resolves to null if this server leads, and has just confirmed it. Otherwise the leader gets the request, more than once
   * if a connection is lost, and this resolves to its response. A change is sent `once`: a second attempt could be refused
   * because the first has taken effect (C8). Rejects with GrpcError, also if the caller lacks a right.
   */
  async atLeader(
    call: Caller,
    path: string,
    request: Buffer,
    needs: Needs,
    { once = false } = {},
  ): Promise<Buffer | null> {
    const deadlineMs = this.#deadlineOf(call);
    for (;;) {
      const { role, leaderId } = this.#node.status();
      if (role === "leader") {
        if (await this.#confirmLeadership()) {
          this.#rights.check(call, needs);
          return null;
        }
      } else {
        const response = await this.#leader.pass(call, leaderId, path, request).catch((error: unknown) => {
          if (once || error !== CONNECTION_LOST) throw error;
          return null;
        });
        if (response !== null) return response;
      }
      if (this.#clock.nowMs() >= deadlineMs) throw etcdError("request timed out");
      await pause(this.#clock, RETRY_MS);
    }
  }

  /**
   * Resolves to the response when the command has taken effect. If another server leads, it gets the request, which must
   * mean the same command. Rejects with GrpcError, also if the caller lacks a right.
   */
  async write(call: Caller, path: string, request: Buffer, content: CommandContent): Promise<Buffer> {
    const routed = routedCallOf(call);
    const command = { ...content, request: null, routed } as Command;
    const deadlineMs = this.#deadlineOf(call);
    for (;;) {
      // It first applies what was acknowledged before its term: rights, too.
      if (this.#rights.isNewLeader) await this.ready(call, NO_NEEDS);
      this.#rights.checkWrite(call, content);
      const outcome = await this.#node.put(command);
      switch (outcome.kind) {
        case "done": {
          const { revision, response } = answerOf(outcome.result);
          return this.#headers.response(revision, (out) => out.byteString(response));
        }
        case "notLeader":
        case "transferring": {
          const to = outcome.kind === "notLeader" ? outcome.leaderId : outcome.to;
          const response = await this.#leader.pass(call, to, path, request);
          if (response === null) break;
          this.#passedRevision = Math.max(this.#passedRevision, revisionOf(response));
          return response;
        }
        case "overloaded":
          throw etcdError("too many requests");
        case "diskStalled":
          if (this.#clock.nowMs() >= deadlineMs) throw etcdError("request timed out");
          await pause(this.#clock, STALL_RETRY_MS);
          continue;
        case "diskFull":
          throw etcdError("mvcc: database space exceeded");
        case "stopping":
          throw etcdError("server stopped");
        case "unknown":
          // Not ANSWER_LOST: a frontend can still learn the outcome, by sending the same ids again.
          throw etcdError("request timed out");
        default:
          return unreachable(outcome);
      }
      if (this.#clock.nowMs() >= deadlineMs) {
        throw new GrpcError(STATUS.deadlineExceeded, "context deadline exceeded");
      }
      await pause(this.#clock, RETRY_MS);
    }
  }

  /** Resolves when `saving` does. Rejects with GrpcError if the disk takes longer than a call may wait. */
  async saved(saving: Promise<void>): Promise<void> {
    const late = Promise.withResolvers<never>();
    const timer = this.#clock.setTimer(MAX_WAIT_MS, () => late.reject(etcdError("request timed out")));
    await Promise.race([saving, late.promise]).finally(() => timer.cancel());
  }

  #confirmLeadership(): Promise<boolean> {
    this.#unconfirmed += 1;
    this.#confirmation ??= pause(this.#clock, this.#nextConfirmationMs - this.#clock.nowMs()).then(() => {
      const pauseMs = this.#unconfirmed > 1 ? SHARED_CONFIRMATION_MS : SINGLE_CONFIRMATION_MS;
      this.#nextConfirmationMs = this.#clock.nowMs() + pauseMs;
      this.#unconfirmed = 0;
      this.#confirmation = null;
      return this.#node.confirmLeadership();
    });
    return this.#confirmation;
  }

  #deadlineOf({ remainingMs }: Caller): number {
    return this.#clock.nowMs() + Math.min(MAX_WAIT_MS, remainingMs ?? MAX_WAIT_MS);
  }
}

function answerOf(result: CommandResult): Answer {
  switch (result.kind) {
    case "applied":
    case "repeated":
      if (typeof result.answer === "string") throw etcdError(REFUSALS[result.answer]);
      if (result.answer !== null) return result.answer;
      throw ANSWER_LOST;
    case "expired":
      throw ANSWER_LOST;
    case "refused":
      throw etcdError(REFUSALS[result.why]);
    default:
      return unreachable(result);
  }
}

export const REFUSALS: Readonly<Record<CommandRefusal, EtcdErrorText>> = {
  leaseNotFound: "requested lease not found",
  leaseExists: "lease already exists",
  corrupt: "corrupt cluster",
  noSpace: "mvcc: database space exceeded",
  keyNotFound: "key not found",
  compacted: "mvcc: required revision has been compacted",
  futureRevision: "mvcc: required revision is a future revision",
  resultTooLarge: "request is too large",
  userExists: "user name already exists",
  userNotFound: "user name not found",
  roleExists: "role name already exists",
  roleNotFound: "role name not found",
  roleNotGranted: "role is not granted to the user",
  permissionNotGranted: "permission is not granted to the role",
  rootUserMissing: "root user does not exist",
  rootRoleMissing: "root user does not have root role",
  rootNeeded: "invalid auth management",
};

function routedCallOf(call: Caller): RoutedCall | null {
  const value = call.header(ROUTED_CALL);
  if (value === null) return null;
  const [routerId = 0, routerCall = 0, routerPending = 0] = value.split("/").map(Number);
  try {
    return parseRoutedCall({ routerId, routerCall, routerPending });
  } catch (error) {
    if (error instanceof RaftKvError) throw new GrpcError(STATUS.invalidArgument, error.message);
    throw error;
  }
}
