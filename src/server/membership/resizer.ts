/**
 * What a running member with --auto-join does besides serving. As the leader, it keeps the record and resizes the cluster. It starts
 * again when its files may no longer run, so that auto-join.ts decides what becomes of them.
 */
import { reserveId } from "../../api/configuration-change.ts";
import type { Members } from "../../api/members.ts";
import { expectedError, nullIfExpected, RaftKvError } from "../../base/errors.ts";
import { MIN_VOTERS } from "../../client/health/advice.ts";
import { pause } from "../../engine/node/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { memberOf, votersOf } from "../../engine/raft/configuration.ts";
import { NeedsRebuildError } from "../../engine/storage/rebuild/damage.ts";
import { probeAll } from "../../net/probe.ts";
import type { MemberFiles } from "../files.ts";
import type { ServerProcess } from "../options.ts";
import { standingOf } from "../lifecycle/model/decide.ts";
import { markFiles, markOf, type Mark, type Place } from "../lifecycle/facts/own-files.ts";
import type { AutoJoin, PlatformView } from "../lifecycle/model/platform.ts";
import { OrderWatch } from "./recovery/order-watch.ts";
import { isSurplus, isUnwanted, mayOpen, nextResize, type SizedMember, type WantedSize } from "./resizing.ts";
import { askPeers, firstPeers, readInTime, type Observer, type SeenCluster } from "../lifecycle/facts/survey.ts";

const POLL_MS = 2000;
/** While the member joins or leaves. */
const BUSY_POLL_MS = 500;
const STATUS_TIMEOUT_MS = 1000;
/** Kubernetes kills a pod 30 s after SIGTERM. */
const STAY_MS = 20_000;
/** A removed member learns of no further commit. So it gets this time to see the size, and to answer its calls in flight. */
const DRAIN_MS = 3000;
/** Under load, a learner is always a little behind. The core checks its pace before the promotion (M5). */
const LAG_ENTRIES = 4096;

/** Only the record tells a lone voter from an old copy whose peers are silent. But a single member must start without its platform, too. */
const RECORD_PATIENCE_MS = 20_000;

const ADVICE_MS = 20_000;

const TOO_FEW_VOTERS =
  "a new cluster refuses clients until three members vote. If a pod cannot start because its node is lost, delete its volume claim " +
  "and the pod. To serve from this member alone, scale to 1";
const NEW = "this member serves when it has joined, and a new cluster when it has its voters";
const LEAVING = "this member is leaving its cluster";

export class ServingMember {
  readonly #server: ServerProcess;
  readonly #observer: Observer;
  readonly #place: Place;
  readonly #node: Node;
  readonly #members: Members;
  readonly #formerClusters: readonly string[];
  readonly #orders: OrderWatch;
  #own: Mark;
  /** Each opens the gate for clients; null: it is not closed for that reason. */
  #endNew: (() => void) | null = null;
  #endLeaving: (() => void) | null = null;
  /** The last one that could be read. */
  #size: { readonly wanted: number; readonly sinceMs: number } | null = null;
  #isPlatformDown = false;
  #adviseAtMs: number | null = null;

  constructor(server: ServerProcess, autoJoin: AutoJoin, files: MemberFiles, node: Node, members: Members) {
    const { authenticator, system, options } = server;
    this.#server = server;
    this.#observer = { autoJoin, authenticator, clock: system.clock };
    this.#place = { fs: files.fs, stateDirectory: options.stateDirectory };
    this.#node = node;
    this.#members = members;
    this.#orders = new OrderWatch(server, this.#observer, this.#place, node);
    this.#formerClusters = files.identity.formerClusters ?? [];
    this.#own = { clusterId: files.identity.clusterId, id: options.id, standing: "member" };
  }

  /** Closes the gate of a new member. Call it before the node starts. Rejects with NeedsRebuildError if it must not. */
  async prepare(): Promise<void> {
    const { gate } = this.#server;
    this.#own = await markOf(this.#place, this.#own.clusterId, this.#own.id);
    if (this.#own.standing === "new") this.#endNew = gate.close(NEW);
    gate.servesAsLearner = this.#observer.autoJoin.platform !== null;
    if (await this.#isOutdated(await this.#awaitView(), MIN_VOTERS))
      throw new NeedsRebuildError(
        new RaftKvError("failedPrecondition", await this.retire("outdated")),
        "starting again to rejoin",
      );
  }

  /** Resolves to null at once, unless this member would lead alone on a platform. */
  async #awaitView(): Promise<PlatformView | null> {
    const { autoJoin, clock } = this.#observer;
    if (autoJoin.platform === null || !this.#isAlone()) return null;
    for (
      const endMs = clock.nowMs() + RECORD_PATIENCE_MS;
      clock.nowMs() < endMs;
      await pause(clock, BUSY_POLL_MS)
    ) {
      const view = await this.#readView();
      if (view !== null) return view;
      if (this.#server.options.stop.aborted)
        throw new RaftKvError("unavailable", "stopped before the record was read");
    }
    this.#server.log.warn(
      "the only voter starts without the record, which would show if its files are an old copy",
    );
    return null;
  }

  #isAlone(): boolean {
    const { abstains, configuration } = this.#node.status();
    const voters = configuration.filter(({ voter }) => voter);
    return !abstains && voters.length === 1 && voters[0]?.id === this.#own.id;
  }

  /**
   * Resolves to whether the files are a copy from before the cluster grew, with which this member would lead alone. Two voters at a
   * peer prove nothing: a leader sends that entry before its own disk has it.
   */
  async #isOutdated(view: PlatformView | null, size: number): Promise<boolean> {
    if (!this.#isAlone()) return false;
    if (this.#grownAt(view) > this.#node.status().configurationIndex) return true;
    const { statuses } = await askPeers(this.#observer, null, this.#contacts(size));
    const { configurationIndex } = this.#node.status();
    return (
      this.#isAlone() &&
      statuses.some(
        (other) =>
          other.clusterId === this.#own.clusterId &&
          other.configurationIndex > configurationIndex &&
          votersOf(other.members).length >= MIN_VOTERS,
      )
    );
  }

  /** Resolves to why the process must start again, or to null when `stop` is aborted. */
  async run(stop: AbortSignal): Promise<string | null> {
    while (!stop.aborted) {
      const why = await this.#round().catch(nullIfExpected);
      if (why !== null && !stop.aborted) return why;
      const isBusy = this.#own.standing === "new" || this.#endLeaving !== null;
      await pause(this.#observer.clock, isBusy ? BUSY_POLL_MS : POLL_MS);
    }
    return null;
  }

  /** Refuses clients for good, and keeps the files from running again. Resolves to the reason. */
  async retire(standing: "removed" | "replaced" | "outdated"): Promise<string> {
    const why = {
      removed: "this member has been removed from its cluster",
      replaced: `cluster ${this.#own.clusterId} has been replaced`,
      outdated: "the files of this member are a copy from the time when it was the only voter",
    }[standing];
    this.#server.gate.close(why);
    this.#own = { ...this.#own, standing };
    await markFiles(this.#place, this.#own).catch(nullIfExpected);
    return why;
  }

  /**
   * Resolves when the member may stop after SIGTERM. One that the size leaves out goes on voting until the cluster has shrunk, because
   * the removals may need it for their majority. `drain` sends its clients to other members.
   */
  async stayForRemoval(drain: () => Promise<void>): Promise<void> {
    const { clock } = this.#observer;
    const { log, gate } = this.#server;
    const endMs = clock.nowMs() + STAY_MS;
    await this.#readView();
    if (!this.#isNeeded()) return;
    log.info("the wanted size has fallen: this member votes until the cluster has shrunk");
    await drain();
    this.#endLeaving ??= gate.close(LEAVING);
    for (; clock.nowMs() < endMs; await pause(clock, BUSY_POLL_MS)) {
      if (this.#own.standing === "removed" || !this.#isNeeded()) return;
    }
    log.warn("this member stops before its removal. If the others have no leader then, scale back");
  }

  #isNeeded(): boolean {
    const size = this.#size?.wanted ?? null;
    const { peers, self } = this.#observer.autoJoin;
    const { configurationIndex, commitIndex } = this.#node.status();
    if (!isUnwanted({ ordinal: peers.ordinalOf(self.address) }, size)) return false;
    return configurationIndex > commitIndex || this.#listed().some((member) => isSurplus(member, size));
  }

  /** Resolves to why the process must start again; null if it need not. */
  async #round(): Promise<string | null> {
    const view = await this.#readView();
    const clusters = this.#node.status().leaderId === null ? await this.#askOthers(view) : [];
    const standing = standingOf(this.#own, { view, clusters });
    if (standing === "removed" || standing === "replaced") return this.retire(standing);
    if (view?.record && view.record.clusterId !== this.#own.clusterId)
      return `the record names cluster ${view.record.clusterId}, not ${this.#own.clusterId}`;
    if (await this.#isOutdated(view, view?.wantedSize ?? 0)) return this.retire("outdated");
    if (this.#node.status().role === "leader") {
      if (view?.record === null) await this.#restoreRecord().catch(nullIfExpected);
      if (this.#grownAt(view) === 0) await this.#recordGrowth(view).catch(nullIfExpected);
      while (await this.#resize());
    }
    await this.#updateGate(this.#sizeOf(view));
    return this.#orders.round(view, this.#own.clusterId);
  }

  async #askOthers(view: PlatformView | null): Promise<readonly SeenCluster[]> {
    return (await askPeers(this.#observer, this.#own, this.#contacts(view?.wantedSize ?? 0))).clusters;
  }

  /** The members that old files list may all be gone, so the first names of the pattern are asked, too. */
  #contacts(size: number): readonly string[] {
    return [...this.#members.list(), ...firstPeers(this.#observer.autoJoin, size)].map(
      ({ address }) => address,
    );
  }

  /** Resolves to null if there is no platform, or it does not answer. */
  async #readView(): Promise<PlatformView | null> {
    const { autoJoin, clock } = this.#observer;
    const answer = autoJoin.platform && (await readInTime(autoJoin.platform, clock).catch(expectedError));
    const view = answer instanceof RaftKvError ? null : answer;
    const wanted = this.#sizeOf(view);
    if (answer instanceof RaftKvError && !this.#isPlatformDown)
      this.#server.log.warn("the wanted size cannot be read, so the cluster keeps its members", {
        reason: answer.message,
      });
    this.#isPlatformDown = wanted === null;
    if (wanted === null || wanted === this.#size?.wanted) return view;
    this.#size = { wanted, sinceMs: clock.nowMs() };
    if (this.#listed().some((member) => isUnwanted(member, wanted) && !isSurplus(member, wanted)))
      this.#server.log.warn("a cluster never shrinks below three voters: scale back to 3", { wanted });
    return view;
  }

  #sizeOf(view: PlatformView | null): WantedSize {
    return this.#observer.autoJoin.platform === null ? Infinity : (view?.wantedSize ?? null);
  }

  /** Only a majority shows that these files are the cluster, and not a volume that was left behind. */
  async #restoreRecord(): Promise<void> {
    const { clusterId } = this.#own;
    if ((await this.#node.read()).kind !== "ready") return;
    if (await this.#observer.autoJoin.platform?.swap(null, { clusterId, replaced: this.#formerClusters }))
      this.#server.log.info("recorded the running cluster", { clusterId });
  }

  #grownAt(view: PlatformView | null): number {
    return view?.record?.clusterId === this.#own.clusterId ? (view.record.grownAt ?? 0) : 0;
  }

  /**
   * Resolves to whether the record shows that the cluster has several voters (M11). The second one is committed only when the disk of
   * the first has that entry, so the record never stops a true lone voter.
   */
  async #recordGrowth(view: PlatformView | null): Promise<boolean> {
    const { platform } = this.#observer.autoJoin;
    const { configuration, configurationIndex: grownAt, commitIndex } = this.#node.status();
    if (platform === null || this.#grownAt(view) >= grownAt) return true;
    if (view?.record?.clusterId !== this.#own.clusterId) return false;
    if (votersOf(configuration).length < 2 || grownAt > commitIndex) return false;
    return platform.swap(view.record, { ...view.record, grownAt });
  }

  async #updateGate(size: WantedSize): Promise<void> {
    const self = this.#listed().find(({ id }) => id === this.#own.id);
    if (self === undefined) return;
    if (isSurplus(self, size)) {
      this.#endLeaving ??= this.#server.gate.close(LEAVING);
      return;
    }
    this.#endLeaving?.();
    this.#endLeaving = null;
    const { configuration, configurationIndex, commitIndex, abstains } = this.#node.status();
    if (this.#own.standing !== "new" || abstains || configurationIndex > commitIndex) return;
    if (!mayOpen(self.voter, votersOf(configuration).length, size)) return this.#adviseOnVoters();
    this.#own = { ...this.#own, standing: "member" };
    await markFiles(this.#place, this.#own).catch(nullIfExpected);
    this.#endNew?.();
  }

  #adviseOnVoters(): void {
    const nowMs = this.#observer.clock.nowMs();
    this.#adviseAtMs ??= nowMs + ADVICE_MS;
    if (nowMs < this.#adviseAtMs || this.#node.status().role !== "leader") return;
    this.#adviseAtMs = nowMs + ADVICE_MS;
    this.#server.log.warn(TOO_FEW_VOTERS, { joined: this.#members.list().map(({ address }) => address) });
  }

  /** Makes the next change, and resolves to whether it has. */
  async #resize(): Promise<boolean> {
    const { id, role, configuration, configurationIndex, commitIndex } = this.#node.status();
    const listed = this.#listed();
    // Spares the calls below if nothing would change even when all members have caught up.
    if (role !== "leader" || nextResize(listed, id, this.#size?.wanted ?? null) === null) return false;
    const statuses = await probeAll(this.#server, configuration, this.#own.clusterId, STATUS_TIMEOUT_MS);
    const unstarted = this.#members.unstarted();
    const members = Array.from(listed, (member, at) => {
      const status = statuses[at];
      const keepsUp =
        status?.abstains === false && !status.diskFull && status.lastLogIndex + LAG_ENTRIES >= commitIndex;
      return {
        ...member,
        isCaughtUp: member.id === id || (keepsUp && memberOf(unstarted, member.id) === null),
      };
    });
    const view = await this.#readView();
    const change = nextResize(members, id, this.#sizeOf(view));
    // From three voters on, the others can acknowledge writes without the first.
    const addsThird = change?.kind === "promote" && votersOf(configuration).length === 2;
    if (addsThird && !(await this.#recordGrowth(view))) return false;
    if (change === null || this.#node.status().configurationIndex !== configurationIndex) return false;
    const isDraining = this.#observer.clock.nowMs() < (this.#size?.sinceMs ?? 0) + DRAIN_MS;
    if (change.kind === "remove" && isDraining) return false;
    if (change.kind === "remove") reserveId({ node: this.#node }, change.id);
    const outcome = await (change.kind === "transfer"
      ? this.#node.transferLeadership(change.id)
      : this.#node.changeConfiguration({ kind: change.kind, id: change.id }));
    const fields = { change: change.kind, id: change.id, outcome };
    this.#server.log.info(outcome.kind === "done" ? "resizing the cluster" : "resizing has to wait", fields);
    return outcome.kind === "done";
  }

  /** Returns the members in the order of the configuration, as if all had caught up. */
  #listed(): readonly SizedMember[] {
    const { peers, platform } = this.#observer.autoJoin;
    return this.#members.list().map(({ id, address, voter, isSelfJoined = false }) => {
      const ordinal = platform === null ? null : peers.ordinalOf(address);
      return { id, ordinal, voter, isSelfJoined: isSelfJoined || ordinal !== null, isCaughtUp: true };
    });
  }
}

/** Resolves to why the leader of a cluster adds no member at `address`; null if it does. Rejects if the platform does not answer. */
export async function whyUnwanted(
  { options: { autoJoin }, system }: ServerProcess,
  clusterId: string,
  address: string,
): Promise<string | null> {
  if (autoJoin === null) return 'it runs without --auto-join: add the member with "etcdctl member add"';
  if (autoJoin.platform === null) return null;
  const { wantedSize, record } = await readInTime(autoJoin.platform, system.clock);
  if (record?.clusterId !== clusterId) return `the record does not name cluster ${clusterId}`;
  const isWanted = (autoJoin.peers.ordinalOf(address) ?? Infinity) < wantedSize;
  return isWanted ? null : `${address} is not among the ${wantedSize} wanted members`;
}
