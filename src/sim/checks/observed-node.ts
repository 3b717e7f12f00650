/** Checks the answers of a member's node to its peers, to its reads and to its writes, and counts those that it still owes. */
import { RaftKvError } from "../../base/errors.ts";
import type { Node } from "../../engine/node/node.ts";
import type { PeerReply, PeerRequest } from "../../engine/node/peer-message.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { AppendEntries } from "../../engine/raft/message.ts";
import type { Engine } from "../../server/engine.ts";
import type { SimEnvironment } from "../environment.ts";
import type { InvariantCheckers } from "./checks.ts";
import { termToAdoptFromRequest, type ObservedServer } from "./observers.ts";
import type { ServerViewForTimeoutChecks } from "./raft/timeouts.ts";

/** The longest delay between a read's arrival and the server starting to process it. It spans a few turns of the event loop. */
const MAX_DELAY_BEFORE_READ_STARTS_US = 1000;

export type EnvironmentWithChecks = SimEnvironment & { readonly checks: InvariantCheckers };

interface PendingCall {
  readonly kind: "put" | "get" | "change";
  readonly sinceUs: number;
}

export class NodeObserver implements ServerViewForTimeoutChecks {
  readonly id: MemberId;
  readonly #node: Node;
  readonly #server: ObservedServer;
  readonly #environment: EnvironmentWithChecks;
  /** The unanswered requests of peers, with their arrival times. */
  readonly #arrivalUsByRequest = new Map<PeerRequest, number>();
  readonly #pendingCalls = new Set<PendingCall>();

  /** Wraps methods of the engine, so that the member's own handlers call the checks. */
  constructor(
    { node, routing }: Engine,
    server: ObservedServer,
    parts: EnvironmentWithChecks,
    onVoted: () => void,
  ) {
    this.id = server.id;
    this.#node = node;
    this.#server = server;
    this.#environment = parts;
    const { checks, fail } = parts;
    const { clientResponseChecker: responses } = checks;

    const handleRequest = node.handleRequest.bind(node);
    node.handleRequest = ((request: PeerRequest) =>
      this.#observeRequest(request, () => handleRequest(request), onVoted)) as Node["handleRequest"];

    const execute = node.execute.bind(node);
    node.execute = (...given) => {
      const outcome = execute(...given);
      outcome.then(this.addPendingCall("put"), fail);
      return outcome;
    };

    const write = routing.writeRouting.write.bind(routing.writeRouting);
    routing.writeRouting.write = (command, writer) => {
      const outcome = write(command, writer);
      const checkOutcome = (ended: Awaited<typeof outcome>): void => {
        if (ended.kind === "done") responses.checkWriteAck(this.id, command, ended.result, node.appliedIndex);
      };
      outcome.then(checkOutcome).catch(fail);
      return outcome;
    };

    const read = node.awaitLinearizableRead.bind(node);
    node.awaitLinearizableRead = () => {
      const acknowledgedBefore = responses.highestIndexAckedToClients;
      const outcome = read();
      // A leader must answer all pending reads when it steps down, whereas a follower's read may keep waiting.
      const onAnswered = this.#isLeader ? this.addPendingCall("get") : null;
      const checkOutcome = ({ kind }: Awaited<typeof outcome>): void => {
        onAnswered?.();
        if (kind === "ready") responses.checkRead(this.id, acknowledgedBefore, node.appliedIndex);
      };
      outcome.then(checkOutcome).catch(fail);
      return outcome;
    };
  }

  get #isLeader(): boolean {
    return this.#node.status().role === "leader";
  }

  get isReceivingSnapshot(): boolean {
    for (const { kind } of this.#arrivalUsByRequest.keys()) if (kind === "snapshotChunk") return true;
    return false;
  }

  /** Registers a call that the node has accepted. Returns the function to call once it is answered. */
  addPendingCall(kind: PendingCall["kind"]): () => void {
    const call = { kind, sinceUs: this.#environment.timeline.nowUs };
    this.#pendingCalls.add(call);
    return () => this.#pendingCalls.delete(call);
  }

  /**
   * Writes always count. A read counts only if it arrived well before `untilUs`, and the server has applied all
   * committed entries, so that the read cannot be waiting for them.
   */
  countPendingClientCalls(untilUs: number): number {
    if (this.#pendingCalls.size === 0) return 0;
    const isApplying = this.#node.appliedIndex < this.#node.status().commitIndex;
    let count = 0;
    for (const { kind, sinceUs } of this.#pendingCalls) {
      if (kind !== "get" || (!isApplying && sinceUs + MAX_DELAY_BEFORE_READ_STARTS_US < untilUs)) count += 1;
    }
    return count;
  }

  /** Leaves out entries that are stored, if their acknowledgement may wait for applying (engine/node/apply-backlog.ts). */
  countPendingAppendsAndVotes(untilUs: number): number {
    const { commitIndex, durableIndex } = this.#node.status();
    const mayBeHeld = ({ prevLogIndex, entries }: AppendEntries): boolean =>
      this.#node.appliedIndex < commitIndex &&
      entries.length > 0 &&
      prevLogIndex + entries.length <= durableIndex;
    let count = 0;
    for (const [request, sinceUs] of this.#arrivalUsByRequest) {
      const needsWrite =
        request.kind === "requestVote" || (request.kind === "appendEntries" && !mayBeHeld(request));
      if (sinceUs < untilUs && needsWrite) count += 1;
    }
    return count;
  }

  #observeRequest(
    request: PeerRequest,
    handle: () => Promise<PeerReply>,
    onVoted: () => void,
  ): Promise<PeerReply> {
    const node = this.#node;
    const { checks, fail } = this.#environment;
    const before = node.status();
    const answered = handle();
    void this.#checkReply(request, answered);
    // Report a violation directly. If it were thrown, the RPC handler would turn it into a reply.
    try {
      const after = node.status();
      if (request.kind === "timeoutNow") checks.leaderTransferChecker.onTimeoutNow(request, before, after);
      // The term check below does not apply to a leader that the member has not accepted yet. The member first verifies
      // that its log has not diverged from the leader's, and until then withholds that leader's messages from the Raft
      // core.
      const isFromLeader = request.kind === "appendEntries" || request.kind === "snapshotChunk";
      const isKeptOut = isFromLeader && !node.divergenceGuard.isFromVerifiedLeader(request);
      // Also skip `checkTermAdopted` if the member is stopping. The request itself can cause the stop, by revealing that
      // the member's files are outdated. In that case the member exits without adopting the request's term.
      if (!this.#server.isStopping && !isKeptOut)
        checks.checkTermAdopted(termToAdoptFromRequest(request), after);
      if (
        checks.timeoutChecker.recordElectionTimerResetIfAny(request, after) &&
        request.kind === "requestVote"
      )
        onVoted();
    } catch (error) {
      fail(error);
    }
    return answered;
  }

  async #checkReply(request: PeerRequest, answered: Promise<PeerReply>): Promise<void> {
    const { checks, fail, timeline } = this.#environment;
    this.#arrivalUsByRequest.set(request, timeline.nowUs);
    const hasLed = this.#isLeader;
    const termOnArrival = this.#node.currentTerm;
    const { sentRequestCount } = checks.readIndexChecker;
    try {
      const answer = await answered;
      const status = this.#node.status();
      if (request.kind === "readIndex" && "readIndex" in answer && answer.readIndex !== null)
        checks.readIndexChecker.checkMajorityConfirmedLeadership(
          // Another message of the same read from the socket may have begun a new term after the answer.
          request.asker?.term === termOnArrival ? { ...status, currentTerm: termOnArrival } : status,
          sentRequestCount,
          hasLed || this.#isLeader,
          request.asker,
        );
      checks.checkReply(this.id, request, answer, status.currentTerm);
    } catch (error) {
      // An expected error only fails the request. Any other error is a bug.
      if (!(error instanceof RaftKvError)) fail(error);
    }
    this.#arrivalUsByRequest.delete(request);
  }
}
