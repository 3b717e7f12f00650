/**
 * Serves clients' reads and writes at any member. A call waits for a leader as long as it would in etcd. The member
 * that received the call builds the response.
 */
import { CLIENT_ADDRESS_HEADER } from "../../auth/identity.ts";
import { unreachable } from "../../base/assert.ts";
import type {
  RemoteOrInternalCall as Origin,
  GetRequiredPermissions,
  Authorizer,
} from "../../auth/rights.ts";
import { ZeroCopyPut } from "../../engine/kv/commands/command-codec.ts";
import type { Command, CommandContent, RetryIds } from "../../engine/kv/commands/command.ts";
import type { ApplyResult } from "../../engine/kv/state-machine.ts";
import type { StoreCapacity } from "../../engine/node/maintenance/capacity.ts";
import { pause, raceTimer, type Clock } from "../../base/clock.ts";
import type { ReadReadiness } from "../../engine/node/linearizable-reads.ts";
import type { Node } from "../../engine/node/node.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import {
  grpcErrorWithReason,
  etcdError,
  FAR_BEHIND_ERROR_TEXT,
  ETCD_TEXT_BY_REFUSAL,
} from "../../net/wire/etcd-errors.ts";
import { ANSWER_LOST_ERROR, DISKS_FULL_ERROR, NOT_PROPOSED_ERROR } from "../../net/wire/write-errors.ts";
import type {
  LeaderOnlyRequestHandler,
  HooksToAvoidWaitingForApply,
} from "../../routing/writes/forward-handler.ts";
import type { WriteOutcome, WriteCaller } from "../../routing/writes/pending-writes.ts";
import type { LeaderOnlyRequestOptions } from "../../routing/writes/leader-request-routing.ts";
import type { Routing } from "../../routing/writes/routing.ts";
import { ROUTING_RETRY_DELAY_MS } from "../../routing/writes/write-routing.ts";
import type { ResponseHeaderEncoder } from "../etcd/header.ts";
import { waitUntilCaughtUpAfterRestart } from "../etcd/resumed.ts";
import { writeResponseFields } from "../../engine/kv/txn/result-codec.ts";
import type { OperationResult } from "../../engine/kv/txn/transaction.ts";
import type { AccessedKeys } from "../../net/requests/request-format.ts";
import { declarationOf } from "../../engine/kv/commands/declarations.ts";
import type { CachedResponse } from "../../engine/kv/retries/remembered-calls.ts";
import type { ByteString } from "../../base/byte-string.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import { suppliedRetryIdsOf } from "../etcd/supplied-retry-ids.ts";

const REQUEST_TIMEOUT_MS = 7000;

const FAR_BEHIND_ERROR = etcdError(FAR_BEHIND_ERROR_TEXT);

/** The parts of a client's call that StoreAccess uses. */
export interface StoreCaller extends Origin, Pick<ServerCall, "remainingMs" | "record"> {
  /** The author to record when the server writes on a client's behalf. */
  readonly author?: string;
}

export class StoreAccess {
  readonly #node: Node;
  readonly #machine: Pick<StateReader, "mayHaveEvictedCall">;
  readonly #routing: Routing;
  readonly #clock: Clock;
  readonly #headerEncoder: ResponseHeaderEncoder;
  readonly #authorizer: Authorizer;
  readonly #capacity: StoreCapacity | null;

  constructor(
    node: Node,
    machine: Pick<StateReader, "mayHaveEvictedCall">,
    routing: Routing,
    headers: ResponseHeaderEncoder,
    clock: Clock,
    rights: Authorizer,
    capacity: StoreCapacity | null = null,
  ) {
    this.#capacity = capacity;
    this.#authorizer = rights;
    this.#headerEncoder = headers;
    this.#routing = routing;
    this.#node = node;
    this.#machine = machine;
    this.#clock = clock;
  }

  /**
   * Waits until this member has applied all previously acknowledged writes, then checks the caller's permissions.
   * Rejects with GrpcError.
   */
  prepareLinearizableRead(call: StoreCaller, needs: GetRequiredPermissions): Promise<void> {
    return this.runLinearizableRead(call, needs, () => {});
  }

  /** Waits until this member has caught up to a read index, checks the caller's permissions for `keys`, and runs `handle`. */
  catchUpAuthorizeAndRun<R>(
    call: StoreCaller,
    keys: AccessedKeys | null,
    handle: () => Promise<R>,
  ): Promise<R> {
    return this.runLinearizableRead(call, this.#authorizer.lazyPermissionsNeededForKeys(keys), handle);
  }

  /**
   * Waits until a linearizable read may be served, checks the caller's permissions, and resolves to the result of
   * `read`. Uses `then` because `await` would allocate more promises.
   */
  runLinearizableRead<R>(
    call: StoreCaller,
    needs: GetRequiredPermissions,
    read: () => R | Promise<R>,
    deadlineMs = this.#beginRaftWaitAndGetDeadline(call),
    resume?: () => Promise<ReadReadiness>,
  ): Promise<R> {
    if (this.#isTooFarBehindFor(call)) return Promise.reject(FAR_BEHIND_ERROR);
    return (resume === undefined ? this.#node.awaitLinearizableRead() : resume()).then((readiness) => {
      const { kind } = readiness;
      if (kind === "ready") {
        const fetching = this.#authorizer.untilTokenCanBeChecked(call);
        if (fetching !== null) {
          if (this.#clock.nowMs() >= deadlineMs) throw etcdError("request timed out");
          return fetching.then(() => this.runLinearizableRead(call, needs, read, deadlineMs));
        }
        call.record.raftWaitEndedAtMs = this.#clock.nowMs();
        this.#authorizer.check(call, needs);
        return read();
      }
      if (kind === "overloaded") throw etcdError("too many requests");
      if (kind === "stopping") throw etcdError("server stopped");
      if (this.#clock.nowMs() >= deadlineMs) throw etcdError("request timed out");
      if (kind === "unavailable" && readiness.resume !== undefined)
        return this.runLinearizableRead(call, needs, read, deadlineMs, readiness.resume);
      return pause(this.#clock, ROUTING_RETRY_DELAY_MS).then(() =>
        this.runLinearizableRead(call, needs, read, deadlineMs),
      );
    });
  }

  /** Resolves when a serializable (possibly stale) read may be served. Rejects if the caller lacks a permission. */
  async prepareSerializableRead(call: StoreCaller, needs: GetRequiredPermissions): Promise<void> {
    if (this.#authorizer.isMemberCatchingUp || this.#authorizer.untilTokenCanBeChecked(call) !== null)
      return this.prepareLinearizableRead(call, needs);
    if (!this.#node.hasCaughtUpAfterRestart) await this.waitForRestartCatchUp(call);
    call.record.raftWaitEndedAtMs = this.#clock.nowMs();
    call.record.raftWaitBeganAtMs ||= call.record.raftWaitEndedAtMs;
    this.#authorizer.check(call, needs);
  }

  /**
   * Resolves when this member's state is at least as new as any state that it served before its restart. Rejects with
   * GrpcError.
   */
  waitForRestartCatchUp(call: StoreCaller): Promise<void> {
    return waitUntilCaughtUpAfterRestart(this.#node, this.#clock, call);
  }

  /**
   * Registers a handler that must run on the leader. Returns a function that calls the leader's handler from any
   * member. The returned function resolves to the encoded response without its header. It rejects with GrpcError, for
   * example if the caller lacks a permission.
   */
  registerHandlerToRunOnLeader(
    path: string,
    answerer: LeaderOnlyRequestHandler,
    {
      isChange = false,
      urgency = null,
      confirmsLeadership = true,
    }: {
      readonly isChange?: boolean;
      readonly confirmsLeadership?: boolean;
      readonly urgency?: HooksToAvoidWaitingForApply | null;
    } = {},
  ): (call: StoreCaller, request: Buffer, needs: GetRequiredPermissions) => Promise<Buffer> {
    this.#routing.forwardHandler.registerHandler(path, answerer, urgency);
    if (!confirmsLeadership) this.#routing.forwardHandler.skipConfirmationOfLeadership(path);
    return async (call, request, needs) => {
      const asker: LeaderOnlyRequestOptions = {
        deadlineMs: this.#beginRaftWaitAndGetDeadline(call),
        changesState: isChange,
        hasPermission: () => this.#authorizer.allows(call, needs),
      };
      // Catch up with the leader before checking permissions, because the required permissions may depend on which keys
      // a lease has. An urgent request, such as a lease renewal, skips this wait unless its first attempt is denied.
      for (let mustCatchUp = this.#authorizer.isAuthEnabled && urgency === null; ; mustCatchUp = true) {
        if (mustCatchUp) await this.prepareLinearizableRead(call, needs);
        const named = isChange ? { ...asker, author: this.#authorizer.authorOf(call) } : asker;
        const outcome = await this.#routing.leaderOnlyRequestRouting.askLeader(path, request, named);
        if (outcome === "denied") continue;
        if (outcome === "timedOut") throw etcdError("request timed out");
        if (outcome instanceof GrpcError) throw outcome;
        call.record.raftWaitEndedAtMs = this.#clock.nowMs();
        return outcome;
      }
    };
  }

  /**
   * Proposes a command directly, without retry ids, and resolves when it is applied. Call it only on the leader.
   * Rejects with GrpcError.
   */
  async writeAsLeader(content: CommandContent): Promise<void> {
    const outcome = await this.#node.execute({ ...content, request: null, routed: null } as Command);
    if (outcome.kind === "unknown") throw etcdError("request timed out");
    if (outcome.kind !== "done") throw outcome.kind === "diskFull" ? DISKS_FULL_ERROR : NOT_PROPOSED_ERROR;
    responseOrThrow(outcome.result);
  }

  /**
   * Commits a write, and resolves to the encoded response once this member has applied it. Rejects with GrpcError, for
   * example if the caller lacks a permission.
   */
  async write(call: StoreCaller, content: CommandContent): Promise<Buffer> {
    return this.writeAndRespond(call, content, ({ revision, response }, long) =>
      this.#headerEncoder.encodeResponseWithWriter(revision, (out) =>
        long === undefined ? out.writeByteString(response) : writeResponseFields(out, long),
      ),
    );
  }

  /**
   * Commits a write, and passes its result to `respond`. May throw GrpcError.
   *
   * A small result arrives already encoded, in `answer`. A large result arrives unencoded, in `long`. `long` refers to
   * data in the store, so `respond` must read it synchronously or pin its revision.
   */
  writeAndRespond<R>(
    call: StoreCaller,
    content: CommandContent,
    respond: (answer: CachedResponse, long: OperationResult | undefined) => R | Promise<R>,
  ): Promise<R> {
    const { retryIds, userOwningRetryIds, revisionBeforeFirstTry } = suppliedRetryIdsOf(call);
    const command: Command =
      content instanceof ZeroCopyPut
        ? new ZeroCopyPut(content.key, content.valueBytes, null, retryIds)
        : ({ ...content, request: null, routed: retryIds } as Command);
    const write = new ClientWrite(this.#authorizer, call, command, (outcome) => {
      if (outcome.kind !== "done") throw errorForWriteOutcome(outcome);
      const { result } = outcome;
      return respond(responseOrThrow(result), result.kind === "applied" ? result.long : undefined);
    });
    write.userOwningRetryIds = userOwningRetryIds;
    return retryIds === null || revisionBeforeFirstTry === null
      ? this.#routeWithSpaceCheck(write)
      : this.#routeRetry(write, retryIds, revisionBeforeFirstTry);
  }

  /**
   * Routes a write to the leader and resolves to the raw outcome, for APIs other than etcd's. Rejects with GrpcError
   * only if nothing was proposed. See `WriteCaller.failsIfNotLeader` for the last parameter.
   */
  routeWrite(call: StoreCaller, command: Command, needsLeadership: boolean): Promise<AuthorizedWriteOutcome> {
    const write = new ClientWrite(this.#authorizer, call, command, (outcome) => outcome);
    write.failsIfNotLeader = needsLeadership;
    return this.#routeWithSpaceCheck(write);
  }

  /**
   * Routes a write that the client has retried. Rejects if the result of the first attempt may have been evicted from
   * the client's session, because the write could then be applied twice.
   */
  #routeRetry<R>(write: ClientWrite<R>, routed: RetryIds, sinceRevision: number): Promise<R> {
    return this.runLinearizableRead(write.call, write.getRequiredPermissions, () => {
      if (this.#machine.mayHaveEvictedCall(routed, sinceRevision)) throw ANSWER_LOST_ERROR;
      return this.#routeWithSpaceCheck(write);
    });
  }

  #routeWithSpaceCheck<R>(write: ClientWrite<R>): Promise<R> {
    const capacity = this.#capacity;
    return capacity === null || capacity.limitThatCommandWouldExceed(write.command) === null
      ? this.#write(write)
      : this.#checkCapacityThenWrite(write, capacity);
  }

  /** The member's own calls, such as the removal of a lock's key, have nowhere else to go (rule L8). */
  #isTooFarBehindFor(call: StoreCaller): boolean {
    return call.connection !== null && this.#node.followerLag.isFarBehind();
  }

  #write<R>(write: ClientWrite<R>): Promise<R> {
    // Only a write that has not been sent is refused. Failing a later one would turn a late success into an unknown outcome.
    if (this.#isTooFarBehindFor(write.call)) return Promise.reject(FAR_BEHIND_ERROR);
    write.deadlineMs = this.#beginRaftWaitAndGetDeadline(write.call);
    const { command } = write;
    return this.#authorizer.isAuthEnabled && declarationOf(command).authDependsOnLeaseKeys(command)
      ? this.#catchUpAndAttemptWrite(write)
      : this.#attemptWrite(write);
  }

  /**
   * Catches up with the leader, and then attempts the write. A lagging member may have a stale view of the users, their
   * permissions, or the keys attached to a lease.
   */
  #catchUpAndAttemptWrite<R>(write: ClientWrite<R>): Promise<R> {
    return this.runLinearizableRead(write.call, write.getRequiredPermissions, () => {
      if (!write.mayUseRetryIds(this.#authorizer.userOf(write.call))) throw etcdError("permission denied");
      return this.#attemptWrite(write);
    });
  }

  #attemptWrite<R>(write: ClientWrite<R>): Promise<R> {
    write.beginAttempt();
    return this.#routing.writeRouting.write(write.command, write).then((outcome) => {
      write.call.record.raftWaitEndedAtMs = this.#clock.nowMs();
      return outcome.kind === "denied" ? this.#catchUpAndAttemptWrite(write) : write.handleOutcome(outcome);
    });
  }

  async #checkCapacityThenWrite<R>(write: ClientWrite<R>, capacity: StoreCapacity): Promise<R> {
    // Catch up with the leader first, because the space check needs the current keys and compactions. Check permissions
    // first too, because the result of the space check can reveal whether a key exists.
    await this.prepareLinearizableRead(write.call, write.getRequiredPermissions);
    const refusal = await capacity.reclaimSpaceOrRefuseCommand(write.command);
    if (refusal === null) return this.#write(write);
    if (refusal === "quota") throw etcdError("mvcc: database space exceeded");
    throw grpcErrorWithReason("other", STATUS.resourceExhausted, `etcdserver: ${refusal.message}`);
  }

  /** Resolves when `saving` does. Rejects with GrpcError if the disk takes longer than a call may wait. */
  async awaitDiskWriteWithTimeout(saving: Promise<void>): Promise<void> {
    await raceTimer(
      this.#clock,
      REQUEST_TIMEOUT_MS,
      () => saving,
      () => Promise.reject(etcdError("request timed out")),
    );
  }

  /** Returns the call's deadline, and records that the call has begun to wait for consensus. */
  #beginRaftWaitAndGetDeadline(call: StoreCaller): number {
    // Read the clock last, so that a pause of the process cannot make the result earlier than the call's own deadline.
    const waitMs = Math.min(REQUEST_TIMEOUT_MS, call.remainingMs ?? REQUEST_TIMEOUT_MS);
    const nowMs = this.#clock.nowMs();
    if (call.record.raftWaitBeganAtMs === 0 && call.connection !== null)
      this.#node.placement.ownReport.countCall(followsLeader(call));
    call.record.raftWaitBeganAtMs ||= nowMs;
    call.record.raftWaitEndedAtMs = 0;
    return nowMs + waitMs;
  }
}

/** A frontend sends its calls to the leader, and so does a client of the original API. */
function followsLeader(call: StoreCaller): boolean {
  return call.header(CLIENT_ADDRESS_HEADER) !== null || call.header(":path")?.startsWith("/raft.") === true;
}

export type AuthorizedWriteOutcome = Exclude<WriteOutcome, { readonly kind: "denied" }>;

type OutcomeHandler<R> = (outcome: AuthorizedWriteOutcome) => R | Promise<R>;

/** A client's write, through all its attempts. An attempt is denied if the caller's identity changes after its start. */
class ClientWrite<R> implements WriteCaller {
  readonly call: StoreCaller;
  readonly command: Command;
  readonly getRequiredPermissions: GetRequiredPermissions;
  readonly handleOutcome: OutcomeHandler<R>;
  failsIfNotLeader = false;
  /** The only user who may use the write's retry ids, or "" for any user. */
  userOwningRetryIds: ByteString = "";
  deadlineMs = 0;
  author = "";
  readonly #authorizer: Authorizer;
  #user = "";

  constructor(rights: Authorizer, call: StoreCaller, command: Command, handleOutcome: OutcomeHandler<R>) {
    this.#authorizer = rights;
    this.call = call;
    this.command = command;
    this.getRequiredPermissions = rights.lazyPermissionsNeededForCommand(command);
    this.handleOutcome = handleOutcome;
  }

  beginAttempt(): void {
    this.#user = this.#authorizer.userOf(this.call);
    this.author = this.call.author ?? this.#authorizer.authorOf(this.call, this.#user);
  }

  hasPermission(): boolean {
    const rights = this.#authorizer;
    return (
      this.mayUseRetryIds(this.#user) &&
      rights.allows(this.call, this.getRequiredPermissions) &&
      (this.command.kind === "auth" || rights.callStillBelongsToUser(this.call, this.#user))
    );
  }

  mayUseRetryIds(user: ByteString): boolean {
    return (
      this.userOwningRetryIds === "" || this.userOwningRetryIds === user || !this.#authorizer.isAuthEnabled
    );
  }
}

export function errorForWriteOutcome(
  outcome: Exclude<AuthorizedWriteOutcome, { readonly kind: "done" }>,
): GrpcError {
  switch (outcome.kind) {
    case "unknown":
      // A frontend can still learn the outcome by retrying with the same retry ids. It retries after this plain
      // timeout, whereas ANSWER_LOST_ERROR would make it give up.
      return etcdError("request timed out");
    case "timedOut":
      if (outcome.refusal === "overloaded") return etcdError("too many requests");
      if (outcome.refusal === "diskStalled") return etcdError("request timed out");
      return NOT_PROPOSED_ERROR;
    case "overloaded":
      return etcdError("too many requests");
    case "overQuota":
      return grpcErrorWithReason("other", STATUS.resourceExhausted, `etcdserver: ${outcome.error}`);
    case "diskFull":
      return outcome.isOfLeader ? DISKS_FULL_ERROR : etcdError("mvcc: database space exceeded");
    case "stopping":
      return etcdError("server stopped");
    default:
      return unreachable(outcome);
  }
}

function responseOrThrow(result: ApplyResult): CachedResponse {
  switch (result.kind) {
    case "applied":
    case "repeated":
      if (typeof result.answer === "string") throw etcdError(ETCD_TEXT_BY_REFUSAL[result.answer]);
      if (result.answer !== null) return result.answer;
      throw ANSWER_LOST_ERROR;
    case "expired":
      throw ANSWER_LOST_ERROR;
    case "refused":
      throw etcdError(ETCD_TEXT_BY_REFUSAL[result.why]);
    default:
      return unreachable(result);
  }
}
