/** Delivers requests from peers to a server process, and checks that server's replies. */
import { RaftKvError } from "../../base/errors.ts";
import type { PeerReply, PeerRequest } from "../../engine/node/peer-message.ts";
import { termToAdoptFromRequest } from "../checks/observers.ts";
import type { Node } from "../../engine/node/node.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { InvariantCheckers } from "../checks/checks.ts";
import type { SimEnvironment } from "../environment.ts";

interface ReceivingServer {
  readonly id: MemberId;
  readonly node: Node | null;
  readonly isStopping: boolean;
}

type EnvironmentWithChecks = SimEnvironment & { readonly checks: InvariantCheckers };

export class PeerRequestHandler {
  readonly #server: ReceivingServer;
  readonly #environment: EnvironmentWithChecks;
  readonly #onVoted: () => void;
  /** The unanswered requests, with their arrival times. */
  readonly #arrivalUsByRequest = new Map<PeerRequest, number>();

  constructor(server: ReceivingServer, parts: EnvironmentWithChecks, onVoted: () => void) {
    this.#onVoted = onVoted;
    this.#server = server;
    this.#environment = parts;
  }

  get #isLeader(): boolean {
    return this.#server.node?.status().role === "leader";
  }
  get hasPendingSnapshotChunk(): boolean {
    for (const { kind } of this.#arrivalUsByRequest.keys()) if (kind === "snapshotChunk") return true;
    return false;
  }

  /** Returns the number of AppendEntries and RequestVote requests that arrived before `untilUs` and are still unanswered. */
  countPendingAppendsAndVotes(untilUs: number): number {
    let count = 0;
    for (const [{ kind }, sinceUs] of this.#arrivalUsByRequest) {
      if (sinceUs < untilUs && (kind === "appendEntries" || kind === "requestVote")) count += 1;
    }
    return count;
  }

  handle(request: PeerRequest, reply: (reply: PeerReply | null) => void): void {
    const { node } = this.#server;
    if (node === null) return reply(null);
    const { checks } = this.#environment;
    const before = request.kind === "timeoutNow" ? node.status() : null;
    const answered = node.handleRequest(request);
    // Attach a rejection handler now. If a check below throws, nothing awaits this promise, and an unhandled rejection
    // would crash the simulator's worker process.
    answered.catch(() => {});
    const after = node.status();
    if (request.kind === "timeoutNow" && before !== null)
      checks.leaderTransferChecker.onTimeoutNow(request, before, after);
    // The term check below does not apply to a leader that the member has not accepted yet. The member first verifies
    // that its log has not diverged from the leader's, and until then withholds that leader's messages from the Raft
    // core.
    const isFromLeader = request.kind === "appendEntries" || request.kind === "snapshotChunk";
    const isKeptOut = isFromLeader && !node.divergenceGuard.isFromVerifiedLeader(request);
    // Also skip `checkTermAdopted` if the member is stopping. The request itself can cause the stop, by revealing that
    // the member's files are outdated. In that case the member exits without adopting the request's term.
    const isEnding = this.#server.isStopping || this.#server.node !== node;
    if (!isEnding && !isKeptOut) checks.checkTermAdopted(termToAdoptFromRequest(request), after);
    const hasVoted =
      checks.timeoutChecker.recordElectionTimerResetIfAny(request, after) && request.kind === "requestVote";
    if (hasVoted) this.#onVoted();
    void this.#checkAndSendReply(request, answered, reply);
  }

  async #checkAndSendReply(
    request: PeerRequest,
    answered: Promise<PeerReply>,
    reply: (reply: PeerReply | null) => void,
  ): Promise<void> {
    const { checks, fail } = this.#environment;
    const requests = this.#arrivalUsByRequest;
    requests.set(request, this.#environment.timeline.nowUs);
    const hasLed = this.#isLeader;
    const { sentRequestCount } = checks.readIndexChecker;
    try {
      const answer = await answered;
      const status = this.#server.node?.status();
      if (request.kind === "readIndex" && "readIndex" in answer && answer.readIndex !== null && status)
        checks.readIndexChecker.checkMajorityConfirmedLeadership(
          status,
          sentRequestCount,
          hasLed || this.#isLeader,
          request.asker,
        );
      checks.checkReply(this.#server.id, request, answer, status?.currentTerm ?? 0);
      reply(answer);
    } catch (error) {
      // Treat an expected error like a lost request. Any other error is a bug.
      if (error instanceof RaftKvError) reply(null);
      else fail(error);
    }
    requests.delete(request);
  }
}
