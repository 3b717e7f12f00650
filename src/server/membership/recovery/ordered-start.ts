/**
 * Carries out an order at the start of a member (B9). On a platform, each way ends with pending files, for which auto-join.ts swaps the
 * record. The other members then find their cluster replaced, and join the new one.
 *
 *   order            with a platform                        without one
 *   force            the survivor forces its files          the same, and rival-forces.ts takes the place of the swap
 *   restore, empty   the first member founds a cluster      each member puts its files away, and the founders bootstrap
 */
import type { Handlers } from "../../../api/rpc-server.ts";
import { expectedError, nullIfExpected, RaftKvError } from "../../../base/errors.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import { logForced } from "../../lifecycle/facts/force-mark.ts";
import { ADVISED_BUMP } from "../../../client/health/advice.ts";
import { decideForce, type ForceIntent } from "../../lifecycle/model/force-guard.ts";
import { NO_CLUSTER, parseOrder, type Order } from "../../lifecycle/model/order.ts";
import { MAX_MEMBERS } from "../../../engine/raft/configuration.ts";
import { isMarkedDamaged, isMarkedRetired, unmarkDamaged } from "../../../engine/storage/rebuild/damage.ts";
import { forceServerStorage, type FormerCluster } from "../../../engine/storage/recovery/forced-cluster.ts";
import { restoredBeginning } from "../../../engine/storage/recovery/restored-state.ts";
import { readStoppedServer } from "../../../engine/storage/recovery/stopped-server.ts";
import { serverFiles } from "../../../engine/storage/server-files.ts";
import { closeSegments } from "../../../engine/storage/snapshot/checkpoint-loading.ts";
import type { Origin } from "../../options.ts";
import { checkDisk, type NewServer } from "../../lifecycle/steps/new-server.ts";
import { logRestored, openBackup } from "../../lifecycle/steps/restoring.ts";
import type { JoinStep } from "../../lifecycle/model/decide.ts";
import { foundAlone } from "../../lifecycle/steps/founding.ts";
import { markFiles, putAway, type Mark } from "../../lifecycle/facts/own-files.ts";
import type { AutoJoin } from "../../lifecycle/model/platform.ts";
import type { Observation, Observer } from "../../lifecycle/facts/survey.ts";
import { censusName, takeCensus, type Holder, type Presence } from "./census.ts";
import { howToOrder, remedyText } from "../../lifecycle/advice.ts";
import { RestoreReceiver } from "../../lifecycle/steps/restore-transfer.ts";
import { offerIntent } from "./rival-forces.ts";
import { LEADERLESS_MS, noEffectText, readOrder, type StandingOrder } from "./standing-order.ts";
import { objectionToOrder, silentOf, VOID } from "../../lifecycle/model/verdict.ts";

/** A member with files waits so long for the answers that its order needs. Then it runs, because they may need it for a majority. */
const PATIENCE_MS = 10_000;
/** Members that wait so are silent to each other. One must run first, so that the next can count it. */
const STAGGER_MS = 2000;
/** After a failed attempt, which may have read all data. */
const RETRY_MS = 15_000;

const EMPTY: Presence = { kind: "empty" };

interface Examined {
  /** "empty": not even a force can read the files. */
  readonly presence: Presence;
  /** Why they cannot run; null: no reason is known. */
  readonly damage: RaftKvError | null;
}

export interface Starting {
  readonly server: NewServer;
  readonly autoJoin: AutoJoin;
  readonly origin: Origin;
  readonly log: Logger;
  readonly stop: AbortSignal;
  /** Makes the member answer neither as empty nor as stopped. */
  readonly beginChange: () => Promise<void>;
  /** The same, and prepares the directory for new files. */
  readonly beginFiles: () => Promise<void>;
}

export class OrderedStart {
  /** Whether the member waits with data, so that no census may count it as empty. */
  holdsData = false;
  readonly #starting: Starting;
  readonly #observer: Observer;
  readonly #receiver: RestoreReceiver;
  readonly #startMs: number;
  #ledAtMs: number;
  #failure: { readonly text: string; readonly error: RaftKvError; readonly atMs: number } | null = null;
  /** Spares a member that waits from reading all its data in each round. */
  #damaged: (Examined & { readonly clusterId: string; readonly atMs: number }) | null = null;
  #lastText = "";

  constructor(starting: Starting) {
    const { authenticator, system, fs, stateDirectory } = starting.server;
    this.#starting = starting;
    this.#observer = { autoJoin: starting.autoJoin, authenticator, clock: system.clock };
    this.#receiver = new RestoreReceiver(fs, stateDirectory);
    this.#startMs = system.clock.nowMs();
    this.#ledAtMs = this.#startMs;
  }

  /** What the founders bootstrap with. An ordered restore always bumps the revision. */
  get origin(): Origin {
    const { origin, autoJoin } = this.#starting;
    const isOrdered = parseOrder(autoJoin.order)?.kind === "restore";
    return isOrdered ? { ...origin, bump: origin.bump || ADVISED_BUMP } : origin;
  }

  handlers(): Partial<Handlers<"KeyValueStore">> {
    return {
      Restore: async (args, call) => {
        if (!this.#observer.authenticator.isFromServer(call))
          throw new RaftKvError("permissionDenied", "only a member's certificate may send a backup");
        await this.#receiver.receive(args);
        return {};
      },
    };
  }

  /** Returns whether an order has arrived for a start that waits with damaged files. */
  hasNewOrder({ view, own }: Observation): boolean {
    return (
      view !== null &&
      view.order !== this.#lastText &&
      parseOrder(view.order)?.clusterId === own?.clusterId &&
      own !== null
    );
  }

  /** Resolves to true if it has changed the files, and to false if `step` is to be taken. Rejects with the reason to wait. */
  async heed(seen: Observation, step: JoinStep, failedStart: RaftKvError | null): Promise<boolean> {
    const { server, autoJoin } = this.#starting;
    const { view, own, clusters } = seen;
    this.holdsData = own?.standing === "pending";
    if (seen.hasPlatform && view === null) return false;
    this.#lastText = view?.order ?? "";
    const running = own?.standing === "pending" ? null : (own ?? clusters[0]);
    const clusterId = (view?.record ?? running)?.clusterId ?? NO_CLUSTER;
    const standing = await readOrder(server, autoJoin, view, clusterId);
    if (standing.order?.kind !== "restore") await this.#receiver.expect("");
    if (clusters.some((each) => each.clusterId === clusterId && each.leader !== null)) {
      this.#ledAtMs = this.#observer.clock.nowMs();
      return false;
    }
    if (step.kind === "resume")
      return this.#withFiles(
        standing,
        { ...step.own, clusterId },
        seen,
        failedStart?.code === "corruption" ? failedStart : null,
      );
    if (step.kind === "found") return this.#inNewInstallation(standing);
    if (step.kind === "wait" && step.obstacle === "noLeader")
      return this.#withoutFiles(standing, clusterId, seen);
    // The old cluster has had a leader while these pending files were away.
    if (step.kind === "record" && step.own.replaces === clusterId && standing.whyNot === VOID)
      return this.#putAway(step.own);
    return false;
  }

  async #withFiles(
    standing: StandingOrder,
    own: Mark,
    seen: Observation,
    knownDamage: RaftKvError | null,
  ): Promise<boolean> {
    const { order, view, autoJoin } = standing;
    if (own.clusterId === "" || (order === null && knownDamage === null)) return false;
    const examined = await this.#examine(own, knownDamage).catch(expectedError);
    if (examined instanceof RaftKvError) {
      this.#starting.log.warn("the files cannot be read for an order", { reason: examined.message });
      return false;
    }
    const { presence, damage } = examined;
    const name = censusName(autoJoin, seen.wanted, autoJoin.self.address);
    const acts =
      order?.kind === "force" ? order.survivor === name && presence.kind === "holder" : view === null;
    if (order !== null && acts) return this.#act(standing, order, own, presence);
    if (damage === null) return false;
    // For an order, files that cannot run count as lost. They are set aside, and never deleted.
    return this.#withoutFiles(standing, own.clusterId, seen, order === null ? presence : EMPTY).catch(
      (error: unknown) => {
        const retry = "To try a repair again, restart this member without an order";
        throw waiting(
          `${expectedError(error).message} (Its files are damaged: ${damage.message}. ${retry}.)`,
        );
      },
    );
  }

  /** Rejects with RaftKvError if the files cannot be read for another reason than damage. */
  async #examine(own: Mark, knownDamage: RaftKvError | null): Promise<Examined> {
    const { clock } = this.#observer;
    if (this.#damaged?.clusterId === own.clusterId && clock.nowMs() < this.#damaged.atMs + RETRY_MS)
      return this.#damaged;
    const holder = await this.#readHolder(own).catch(expectedError);
    if (holder instanceof RaftKvError && holder.code !== "corruption" && knownDamage === null) throw holder;
    const examined: Examined =
      holder instanceof RaftKvError
        ? { presence: EMPTY, damage: knownDamage ?? holder }
        : { presence: knownDamage === null ? holder : { ...holder, votesAs: null }, damage: knownDamage };
    this.#damaged = examined.damage && { ...examined, clusterId: own.clusterId, atMs: clock.nowMs() };
    return examined;
  }

  /** Forces the own files, or puts them away. */
  async #act(standing: StandingOrder, order: Order, own: Mark, presence: Presence): Promise<boolean> {
    const { view } = standing;
    const { log, server, origin, stop } = this.#starting;
    this.holdsData = presence.kind === "holder";
    const objection = await takeCensus(this.#observer, view, order.clusterId, presence).then(
      (census) => objectionToOrder(order, census, view !== null),
      (error: unknown) => ({ why: expectedError(error).message, isSilence: true }),
    );
    if (objection !== null) {
      const text = noEffectText(standing, objection.why);
      if (
        objection.isSilence &&
        this.#observer.clock.nowMs() < this.#startMs + PATIENCE_MS + STAGGER_MS * (own.id % MAX_MEMBERS)
      )
        throw waiting(text);
      log.warn(text);
      return false;
    }
    return this.#attempt(standing, async () => {
      if (order.kind === "force") return this.#force(own, view !== null);
      if (origin.backupPath !== null) {
        const readable = await openBackup(server, origin.archive ?? origin.backupPath, origin.bump, stop);
        await readable[Symbol.asyncDispose]();
      }
      await this.#putAway(own);
    });
  }

  async #readHolder({ id }: Mark): Promise<Holder> {
    const { fs, stateDirectory } = this.#starting.server;
    const { files, hardState, last, lostEnd, configurations, segments } = await readStoppedServer(
      fs,
      stateDirectory,
      id,
      true,
    );
    await closeSegments(segments);
    const isIntact = lostEnd === null && !isMarkedDamaged(fs, files) && !isMarkedRetired(fs, files);
    const votesAs = isIntact && hardState.abstainsUntil === null ? id : null;
    const members = configurations[0] ?? [];
    return { kind: "holder", votesAs, hasLeader: false, term: hardState.currentTerm, last, members };
  }

  async #force({ id }: Mark, hasPlatform: boolean): Promise<void> {
    const server = { ...this.#starting.server, id };
    const { fs, stateDirectory, system } = server;
    const clusterId = system.randomId();
    const check = async (former: FormerCluster): Promise<void> => {
      const intent: ForceIntent = { id, last: former.last, state: "asking" };
      if (!hasPlatform) await offerIntent(server, former, intent);
      const objection = await decideForce(server, former, intent);
      if (objection !== null) throw waiting(objection);
      if (hasPlatform)
        await markFiles(server, { clusterId, id, standing: "pending", replaces: former.clusterId });
    };
    await this.#starting.beginChange();
    const forced = await forceServerStorage(fs, stateDirectory, id, { clusterId, bump: ADVISED_BUMP, check });
    await unmarkDamaged(fs, serverFiles(stateDirectory, id));
    logForced(this.#starting.log, forced, clusterId, "The other members join by themselves");
  }

  /** An empty cluster must not take the place of a restore that was meant. */
  async #inNewInstallation(standing: StandingOrder): Promise<boolean> {
    const { order, text, whyNot } = standing;
    if (order?.kind === "restore") return this.#found(standing, order);
    if (text === "" || (parseOrder(text)?.kind ?? "restore") !== "restore") return false;
    const how = howToOrder(standing, { kind: "restore", clusterId: NO_CLUSTER, term: null });
    throw waiting(
      `${noEffectText(standing, whyNot)} To restore the backup, ${how}. To begin empty, remove the order`,
    );
  }

  async #withoutFiles(
    standing: StandingOrder,
    clusterId: string,
    { ordinal }: Observation,
    own: Presence = EMPTY,
  ): Promise<boolean> {
    const { order, view, text } = standing;
    if (order === null && this.#observer.clock.nowMs() < this.#ledAtMs + LEADERLESS_MS) return false;
    const census = await takeCensus(this.#observer, view, clusterId, own);
    const objection = order && objectionToOrder(order, census, view !== null);
    if (order !== null && objection === null) {
      if (order.kind !== "force" && view !== null && ordinal === 0) return this.#found(standing, order);
      const actor = order.kind === "force" ? order.survivor : census[0]?.name;
      throw waiting(`the order ${text} is being carried out: see the log of ${actor}`);
    }
    if (order?.kind === "force" && objection?.isSilence && silentOf(census).includes(order.survivor))
      throw waiting(
        `the order ${text} waits for ${order.survivor}, which starts again to carry it out: see its log`,
      );
    const noEffect = noEffectText(standing, objection?.why ?? standing.whyNot);
    const advice = `${noEffect} ${remedyText(standing, clusterId, census)}`.trim();
    if (advice === "") return false;
    throw waiting(`cluster ${clusterId} has no leader. ${advice}`);
  }

  async #found(standing: StandingOrder, order: Order): Promise<boolean> {
    const { server, autoJoin, origin, stop, log } = this.#starting;
    const replaces = order.clusterId === NO_CLUSTER ? null : order.clusterId;
    if (order.kind === "restore" && origin.backupPath === null) await this.#requireBackup(standing);
    return this.#attempt(standing, async () => {
      await this.#starting.beginFiles();
      if (order.kind === "empty") {
        await foundAlone(server, autoJoin.self, replaces);
        return log.warn("began an empty cluster, as ordered", { replaces });
      }
      const path = origin.backupPath ?? this.#receiver.path;
      const bump = origin.bump || ADVISED_BUMP;
      await using backup = await openBackup(server, origin.archive ?? path, bump, stop);
      await foundAlone(server, autoJoin.self, replaces, (identity) => restoredBeginning(backup, identity));
      logRestored(server, path, backup, bump);
    }).finally(() => this.#receiver.expect("").catch(nullIfExpected));
  }

  async #requireBackup({ text, autoJoin }: StandingOrder): Promise<void> {
    this.#repeatFailure(text);
    await checkDisk(this.#starting.server);
    await this.#receiver.expect(text);
    if (this.#receiver.isComplete) return;
    const send = `raftkv snapshot restore ARCHIVE --to ${autoJoin.self.address} --order ${text} --tls DIRECTORY`;
    throw waiting(
      `the backup has not arrived yet. The chart sends it: see the log of the container "restore", in the backup pod or in a Job. Without the chart, run "${send}"`,
    );
  }

  async #putAway(own: Mark): Promise<true> {
    const directory = await putAway(this.#starting.server, own);
    this.#starting.log.warn("this member has set its files aside", { clusterId: own.clusterId, directory });
    return true;
  }

  async #attempt({ text }: StandingOrder, act: () => Promise<void>): Promise<true> {
    this.#repeatFailure(text);
    try {
      await act();
      return true;
    } catch (cause) {
      const error = waiting(
        `the order ${text} has failed, and is tried again: ${expectedError(cause).message}`,
      );
      this.#failure = { text, error, atMs: this.#observer.clock.nowMs() };
      throw error;
    }
  }

  #repeatFailure(text: string): void {
    const failure = this.#failure;
    if (failure?.text === text && this.#observer.clock.nowMs() < failure.atMs + RETRY_MS) throw failure.error;
  }
}

function waiting(why: string): RaftKvError {
  return new RaftKvError("unavailable", why);
}
