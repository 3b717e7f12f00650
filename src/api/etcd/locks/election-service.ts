/** etcd's Election service. */
import { DamagedValueError } from "../../../engine/kv/damaged-values.ts";
import { frameMessage } from "../../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { ServerStream } from "../../../net/grpc/server/streaming-method.ts";
import { singleKeyRange, type KeyRange } from "../../../engine/kv/key-range.ts";
import { NO_LEASE, type Revision } from "../../../engine/kv/key-version.ts";
import { WorkBudget, type Steps } from "../../../engine/kv/steps.ts";
import type { StoreReader } from "../../../engine/kv/store/store-reader.ts";
import type { ChangeList } from "../../../engine/watch/change-list.ts";
import { RangeWatch, type WatchReceiver } from "../../../engine/watch/range-watch.ts";
import type { ChunkedMessage } from "../../../net/grpc/server/server-call.ts";
import { grpcErrorWithReason, type ErrorReason } from "../../../net/wire/etcd-errors.ts";
import { revisionInResponseHeader } from "../header.ts";
import { rejectOnLeaderLoss } from "../leader-requirement.ts";
import { toGrpcErrorIfDamagedValue } from "../damaged-value.ts";
import { runPinnedSteps, runStepsOnQueue } from "../long-range.ts";
import { type EtcdContext, requireNotStandby } from "../context.ts";
import {
  joinLockQueueAndWaitUntilFirst,
  reportAcceptanceToFrontend,
  serveCancellableUnaryCall,
} from "./queue.ts";
import { CatchUpQueue } from "../watch/catch-up-queue.ts";
import { buildLeaderResponse, electionLeaderAtRevision, type ElectionLeader } from "./leader-response.ts";
import { isInQueue } from "./queue-reads.ts";
import { buildTxnToLeaveLockQueue, commitLockQueueTransaction, hasTxnSucceeded } from "./queue-writes.ts";
import { RPC } from "../../../net/methods.ts";
import { type ServedMethod, serveStream, serveUnary } from "../../calls/pipeline.ts";
import { keyRangeOfLockOrElection } from "../../../net/requests/etcd-requests.ts";
import type { RequiredPermission } from "../../../engine/kv/auth/required-permissions.ts";

export function electionService(context: EtcdContext): readonly ServedMethod[] {
  const { headerEncoder, machine } = context;

  const campaign = serveCancellableUnaryCall(
    context,
    RPC.Election.Campaign,
    async ({ name, lease, value }, waiting) => {
      const place = await joinLockQueueAndWaitUntilFirst(context, waiting, name, lease, value);
      if (place === null) throw electionError("verdict", "session is expired");
      const leader = { name, key: place.key, rev: place.createRevision, lease: place.lease };
      return headerEncoder.encodeResponse(place.enqueuedAtRevision, "CampaignResponse", { leader });
    },
  );

  const proclaim = serveUnary(
    context,
    RPC.Election.Proclaim,
    async ({ key, rev: revision, lease, value }, call) => {
      const isLeader = {
        range: singleKeyRange(key),
        field: "createRevision",
        relation: "equal",
        operand: revision,
      } as const;
      // A request without a lease keeps the key's lease. Otherwise the key would leave the queue.
      const put = {
        kind: "put",
        key,
        value,
        lease: lease === NO_LEASE ? null : lease,
        wantsFormer: false,
      } as const;
      const transaction = { kind: "transaction", compare: [isLeader], success: [put], failure: [] } as const;
      const response = await commitLockQueueTransaction(context, call, transaction);
      if (!hasTxnSucceeded(response)) throw electionError("verdict", "not leader");
      return headerEncoder.encodeHeaderField(revisionInResponseHeader(response));
    },
  );

  const resign = serveUnary(context, RPC.Election.Resign, async ({ key, rev: revision }, call) => {
    return headerEncoder.encodeHeaderField(
      revisionInResponseHeader(
        await commitLockQueueTransaction(context, call, buildTxnToLeaveLockQueue(key, revision)),
      ),
    );
  });

  const leader = serveUnary(context, RPC.Election.Leader, async (name, call) => {
    requireNotStandby(context);
    const range = keyRangeOfLockOrElection(name);
    const { store, revision } = machine;
    function* steps(): Steps<Buffer | ChunkedMessage> {
      const found = yield* electionLeaderAtRevision(store, range, revision);
      if (found === null) throw electionError("other", "no leader");
      return yield* buildLeaderResponse(context, store, revision, found);
    }
    // Many calls can be confirmed in one turn, so even the first step waits for its own.
    const unpin = store.pin(revision);
    return runPinnedSteps(context.queue, call, steps()).finally(unpin);
  });

  return [campaign, proclaim, leader, createObserveMethod(context), resign];
}

/** Returns the Observe method, which streams each new election leader and each value that the leader proclaims. */
function createObserveMethod(context: EtcdContext): ServedMethod {
  const { authorizer } = context;
  return serveStream(context, RPC.Election.Observe, async (name, stream) => {
    const range = keyRangeOfLockOrElection(name);
    const needs = (): readonly RequiredPermission[] => [{ access: "read", range }];
    await context.access.prepareLinearizableRead(stream.call, needs);
    requireNotStandby(context);
    const holder = authorizer.check(stream.call, needs);
    reportAcceptanceToFrontend(stream.call);
    const loss = Promise.withResolvers<never>();
    const observer = new ElectionObserver(context, stream, range);
    const forget = authorizer.onPermissionsChanged(() => {
      const refusal = authorizer.permissionErrorFor(holder, needs);
      if (refusal === null) return;
      // The client has lost its permission. Close the observer at once, so that the client does not receive the changes
      // that are applied in this turn.
      observer.close();
      loss.reject(refusal);
    });
    observer.start();
    try {
      await Promise.race([stream.whenAborted(), rejectOnLeaderLoss(context, stream.call), loss.promise]);
    } finally {
      forget();
      observer.close();
    }
  });
}

class ElectionObserver implements WatchReceiver {
  readonly #context: EtcdContext;
  readonly #stream: ServerStream;
  readonly #range: KeyRange;
  readonly #catchUpQueue: CatchUpQueue;
  #watch: RangeWatch | null = null;
  /** The most recent election leader that was sent to the client. */
  #leader: ElectionLeader | null = null;
  /** Resolves when all changes so far have been sent to the client. null if none is pending. */
  #pendingSend: Promise<void> | null = null;
  #isClosed = false;

  constructor(context: EtcdContext, stream: ServerStream, range: KeyRange) {
    this.#context = context;
    this.#stream = stream;
    this.#range = range;
    this.#catchUpQueue = new CatchUpQueue(stream.call, (job) => this.#runWhenDrained(job));
  }

  /** Sends the current election leader, then watches for changes. */
  start(): void {
    const { watchHub } = this.#context;
    const { store } = watchHub;
    this.#runStepsWithRevisionPinned(
      store,
      store.revision,
      this.#sendElectionLeaderIfChanged(store, store.revision),
    );
    if (this.#isClosed) return;
    this.#watch = new RangeWatch(watchHub, this.#range, store.revision + 1, this);
    this.#watch.start();
  }

  close(): void {
    this.#isClosed = true;
    this.#watch?.close();
  }

  get isDrained(): boolean {
    return this.#pendingSend === null && this.#stream.call.isDrained;
  }

  get maxBatchBytes(): number {
    return this.#catchUpQueue.maxBatchBytes;
  }

  whenDrained(action: () => void): void {
    if (this.#watch !== null) this.#catchUpQueue.add(this.#watch, action);
  }

  #runWhenDrained(action: () => void): void {
    // The promise rejects if the client has disconnected. That also closes the watch, so the error is ignored.
    Promise.resolve(this.#pendingSend)
      .then(() => this.#stream.waitUntilDrained())
      .then(
        () => this.#context.queue.add({ run: action }),
        () => {},
      );
  }

  sendToClient(changes: ChangeList): void {
    this.#runStepsWithRevisionPinned(changes.store, changes.firstRevision, this.#sendLeaderChanges(changes));
  }

  onCaughtUp(): void {}

  /**
   * Called when a compaction has removed changes that a slow client had not read yet. Starts again from the current
   * election leader.
   */
  onCompacted(): void {
    this.#runWhenDrained(() => (this.#isClosed ? undefined : this.start()));
  }

  /**
   * Runs the first step of `work` at once, which usually completes it. Further steps run in later turns with `revision`
   * pinned.
   */
  #runStepsWithRevisionPinned(store: StoreReader, revision: Revision, work: Steps<void>): void {
    const steps = this.#failCallOnError(work);
    if (steps.next().done === true) return;
    const unpin = store.pin(revision);
    const { queue } = this.#context;
    this.#pendingSend = queue
      .run(() => {})
      .then(() => runStepsOnQueue(queue, null, steps))
      .finally(() => {
        unpin();
        this.#pendingSend = null;
      });
  }

  *#failCallOnError(steps: Steps<void>): Steps<void> {
    try {
      yield* steps;
    } catch (error) {
      if (!(error instanceof DamagedValueError || error instanceof GrpcError)) throw error;
      this.close();
      this.#stream.call.fail(error instanceof GrpcError ? error : toGrpcErrorIfDamagedValue(error));
    }
  }

  /**
   * Sends the client the changes of the election's leader. While there is a leader, changes to other keys are skipped,
   * because those keys are only waiting candidates.
   */
  *#sendLeaderChanges(changes: ChangeList): Steps<void> {
    const { store } = changes;
    const pace = new WorkBudget(store.maxKeysPerStep);
    let told = 0;
    for (const change of changes) {
      if (this.#isClosed) return;
      const { key, modRevision } = change;
      if (
        modRevision > told &&
        (this.#leader === null ? isInQueue(this.#range, change) : key === this.#leader.key)
      ) {
        told = modRevision;
        yield* this.#sendElectionLeaderIfChanged(store, modRevision);
        if (pace.chargeAndCheckExhausted(pace.keysPerStep / 4)) yield;
      } else if (pace.chargeAndCheckExhausted(1)) yield;
    }
  }

  *#sendElectionLeaderIfChanged(store: StoreReader, revision: Revision): Steps<void> {
    const [known, leader] = [this.#leader, yield* electionLeaderAtRevision(store, this.#range, revision)];
    this.#leader = leader;
    if (leader === null || this.#isClosed) return;
    if (leader.key === known?.key && leader.modRevision === known.modRevision) return;
    const response = yield* buildLeaderResponse(this.#context, store, revision, leader);
    if ("chunks" in response) this.#stream.call.sendChunked(response);
    else if (!this.#isClosed) this.#stream.call.send(frameMessage(response));
  }
}

function electionError(reason: ErrorReason, why: string): GrpcError {
  return grpcErrorWithReason(reason, STATUS.unknown, `election: ${why}`);
}
