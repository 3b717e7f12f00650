/**
 * Starts a member with --auto-join. It observes (survey.ts), decides (lifecycle/model/decide.ts) and takes one step, until it has files that
 * may run. Every refusal is a wait: the member is alive and not ready, and logs what it waits for. serving-member.ts goes on from there.
 */
import { defined, unreachable } from "../../base/assert.ts";
import { expectedError, nullIfExpected, RaftKvError } from "../../base/errors.ts";
import type { Logger } from "../../base/observability/logger.ts";
import { SUPPORTED_VERSION } from "../../engine/kv/cluster-version.ts";
import { pause } from "../../engine/node/clock.ts";
import type { Member } from "../../engine/raft/entry.ts";
import { NeedsRebuildError } from "../../engine/storage/rebuild/damage.ts";
import { restoredBeginning } from "../../engine/storage/recovery/restored-state.ts";
import { withoutAdvice } from "../../engine/storage/refusal.ts";
import { listServers } from "../../engine/storage/server-files.ts";
import { planPlaceholderDb } from "../../etcd-files/member-directory.ts";
import { callOnce } from "../../net/probe.ts";
import { startWithPorts, type OpenPorts } from "../open-ports.ts";
import type { Origin, ServerOptions } from "../options.ts";
import { newProcess, startServer, type RunningServer } from "../server.ts";
import { fetchSecret } from "../shared-secret.ts";
import { bootstrap, EMPTY_ORIGIN } from "./steps/bootstrap.ts";
import { ClaimedError } from "./facts/callers.ts";
import { checkDisk, serveWaiting, type NewServer } from "./steps/new-server.ts";
import { rejoin } from "./steps/rejoin.ts";
import { logRestored, openBackup } from "./steps/restoring.ts";
import { chooseJoin, standingOf, type JoinStep } from "./model/decide.ts";
import { foundAlone, recordCluster } from "./steps/founding.ts";
import { finishPuttingAway, markFiles, ownFiles, putAway, type Mark } from "./facts/own-files.ts";
import type { AutoJoin } from "./model/platform.ts";
import { OrderedStart } from "../membership/recovery/ordered-start.ts";
import { observe, type Observation, type SeenCluster } from "./facts/survey.ts";
import { waitingText } from "../membership/waiting-text.ts";

const RETRY_MS = 1000;
const ADMIT_TIMEOUT_MS = 10_000;
const REPEAT_LOG_MS = 30_000;
/** A failed start may have left files open, so the next attempt is that of a new process. */
const RESTART_MS = 30_000;

/**
 * What other members are told: "waiting" without files, and "stopped" with files that cannot run. Both count as a loss for an order. They
 * get no status while the files are "unreadable", and while a step may be changing them, which is null.
 */
type Role = "waiting" | "stopped" | "unreadable" | null;

type JoinOptions = Omit<ServerOptions, "id" | "creation">;

/**
 * Resolves when the member runs. `origin` counts only for the first members of a new cluster. Rejects with RaftKvError: "unavailable"
 * when `options.stop` is aborted, "io" if a port cannot be opened, and NeedsRebuildError if the process must start again.
 */
export function startAutoJoin(options: JoinOptions, origin: Origin = EMPTY_ORIGIN): Promise<RunningServer> {
  return startWithPorts(options.system, (ports) => new JoiningMember(options, origin, ports).start());
}

class JoiningMember {
  readonly #options: JoinOptions;
  readonly #autoJoin: AutoJoin;
  readonly #origin: Origin;
  readonly #ports: OpenPorts;
  readonly #log: Logger;
  readonly #orders: OrderedStart;
  /** Its id is that of a founder. A member that joins gets its id from the cluster. */
  readonly #server: NewServer;
  /** The members of a cluster that has claimed this address (lifecycle/facts/callers.ts). */
  #claimants: readonly string[] = [];
  #role: Role = null;
  #logged = { why: "it is looking for its cluster", atMs: -Infinity };
  #failedStart: { readonly error: RaftKvError; readonly atMs: number } | null = null;

  constructor(options: JoinOptions, origin: Origin, ports: OpenPorts) {
    const { system, stateDirectory, listening } = options;
    this.#options = options;
    this.#autoJoin = defined(options.autoJoin, "the member has --auto-join");
    this.#origin = origin;
    this.#ports = ports;
    this.#log = system.createLogger("server");
    const id = this.#autoJoin.peers.ordinalOf(this.#autoJoin.self.address) ?? 0;
    const process = newProcess({ ...options, id, creation: null }, () => {}, ports);
    this.#server = { ...process, ...listening, fs: system.fileSystem(), stateDirectory, id };
    this.#orders = new OrderedStart({
      server: this.#server,
      autoJoin: this.#autoJoin,
      origin,
      log: this.#log,
      stop: options.stop,
      beginChange: () => this.#answerAs(null),
      beginFiles: () => this.#beginFiles(),
    });
  }

  async start(): Promise<RunningServer> {
    const { stop, system } = this.#options;
    while (!stop.aborted) {
      const outcome = await this.#round().catch(expectedError);
      if (outcome instanceof NeedsRebuildError) throw outcome;
      if (outcome === null) continue;
      if (!(outcome instanceof RaftKvError)) return outcome;
      if (outcome instanceof ClaimedError)
        this.#claimants = outcome.claim.members.map((each) => each.address);
      if (stop.aborted) break;
      const isEmpty = (await ownFiles(this.#server).catch(expectedError)) === null;
      const mayHaveData = this.#orders.holdsData || outcome.code === "io" || outcome.code === "diskFull";
      const withFiles = mayHaveData ? "unreadable" : "stopped";
      await this.#answerAs(isEmpty ? "waiting" : withFiles);
      this.#report(withoutAdvice(outcome.message));
      await pause(system.clock, RETRY_MS);
    }
    throw new RaftKvError("unavailable", "stopped before the member had joined");
  }

  /** Takes one step. Resolves to null if the next one can follow at once, and rejects with the reason to wait. */
  async #round(): Promise<RunningServer | null> {
    await finishPuttingAway(this.#server);
    const own = await ownFiles(this.#server);
    if (own === null) await this.#answerAs("waiting");
    const seen = await this.#remember(await this.#observe(own));
    const step = chooseJoin(seen);
    if (this.#options.stop.aborted) return null;
    if (await this.#orders.heed(seen, step, this.#failedStart?.error ?? null)) {
      this.#failedStart = null;
      return null;
    }
    if (step.kind === "resume") return this.#resume(step.own);
    await this.#take(step, seen);
    return null;
  }

  async #observe(own: Mark | null): Promise<Observation> {
    const { authenticator, system } = this.#server;
    const observer = { autoJoin: this.#autoJoin, authenticator, clock: system.clock };
    const seen = await observe(observer, own, this.#claimants);
    return { ...seen, isFounder: seen.isFounder && this.#claimants.length === 0 };
  }

  /** Saves that the files were removed or replaced, because the witness may be down at the next start. */
  async #remember(seen: Observation): Promise<Observation> {
    if (seen.own === null) return seen;
    const own = { ...seen.own, standing: standingOf(seen.own, seen) };
    if (own.standing !== seen.own.standing) await markFiles(this.#server, own).catch(nullIfExpected);
    return { ...seen, own };
  }

  async #take(step: Exclude<JoinStep, { kind: "resume" }>, seen: Observation): Promise<void> {
    const { stateDirectory } = this.#options;
    switch (step.kind) {
      case "wait":
        throw new RaftKvError("unavailable", waitingText(step.obstacle, seen, stateDirectory));
      case "putAway": {
        const directory = await putAway(this.#server, step.own);
        this.#failedStart = null;
        return this.#log.warn("this member has set its files aside, and joins anew", {
          ...step.own,
          directory,
        });
      }
      case "found":
        return this.#found();
      case "record": {
        const platform = defined(this.#autoJoin.platform, "only a platform has a record");
        await recordCluster(this.#server, platform, defined(seen.view, "it has answered"), step.own);
        return this.#log.info("recorded the new cluster", { clusterId: step.own.clusterId });
      }
      case "bootstrap":
        return this.#bootstrap(seen);
      case "apply":
        return this.#apply(step.clusterId, step.leader);
      case "rejoin":
        return this.#rejoin(step.cluster, step.member);
      default:
        return unreachable(step);
    }
  }

  async #resume(own: Mark): Promise<RunningServer | null> {
    const { clock } = this.#options.system;
    if (this.#failedStart !== null) {
      const { error, atMs } = this.#failedStart;
      if (clock.nowMs() < atMs + RESTART_MS) throw error;
      throw new NeedsRebuildError(error, "the files could not be used: starting again to check them");
    }
    await this.#answerAs(null);
    const restores = this.#server.journal?.events.filter(({ kind }) => kind === "restored");
    return this.#whileChosen("resume", own, (stop) =>
      startServer({ ...this.#options, id: own.id, creation: null, stop }, this.#ports, restores).catch(
        (error: unknown) => {
          if (stop.aborted && !(error instanceof NeedsRebuildError)) return nullIfExpected(error);
          this.#failedStart = { error: expectedError(error), atMs: clock.nowMs() };
          throw error;
        },
      ),
    );
  }

  /** Runs a step that may wait for other members without end, and aborts it when the table has had another one twice in a row. */
  async #whileChosen<T>(
    kind: JoinStep["kind"],
    own: Mark | null,
    run: (stop: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const outdated = new AbortController();
    const ended = new AbortController();
    const watch = async (): Promise<void> => {
      for (let others = 0; others < 2;) {
        await pause(this.#options.system.clock, 2 * RETRY_MS);
        if (ended.signal.aborted) return;
        const seen = await this.#observe(own);
        others = chooseJoin(seen).kind === kind && !this.#orders.hasNewOrder(seen) ? 0 : others + 1;
      }
      if (!ended.signal.aborted) outdated.abort();
    };
    void watch();
    return run(AbortSignal.any([this.#options.stop, outdated.signal])).finally(() => ended.abort());
  }

  async #found(): Promise<void> {
    const { backupPath: path, archive, bump } = this.#origin;
    await this.#beginFiles();
    if (path === null) return foundAlone(this.#server, this.#autoJoin.self, null);
    await using backup = await openBackup(this.#server, archive ?? path, bump, this.#options.stop);
    await foundAlone(this.#server, this.#autoJoin.self, null, (identity) =>
      restoredBeginning(backup, identity),
    );
    logRestored(this.#server, path, backup, bump);
  }

  async #bootstrap({ wanted, address: own }: Observation): Promise<void> {
    const members = wanted.map(({ address }, id) => ({ id, address, voter: true }));
    const server = { ...this.#server, id: members.findIndex(({ address }) => address === own) };
    const cluster = { members, origin: this.#orders.origin, sharedFlags: "flags" };
    await this.#beginFiles();
    await this.#whileChosen("bootstrap", null, (stop) => bootstrap(server, cluster, stop));
  }

  async #apply(clusterId: string, leader: string): Promise<void> {
    const { name, url: peerUrl } = this.#autoJoin.self;
    await checkDisk(this.#server);
    await fetchSecret(this.#server, leader);
    const request = { clusterId, name, peerUrl };
    try {
      await callOnce(this.#server.authenticator.asServer, leader, "Admit", request, ADMIT_TIMEOUT_MS);
    } catch (error) {
      const { code, message } = expectedError(error);
      throw new RaftKvError(
        code,
        `the leader, which needs --auto-join too, has not added this member: ${message}`,
      );
    }
    this.#log.info("the leader has added this member as a learner", { clusterId });
  }

  async #rejoin({ clusterId, members }: SeenCluster, { id, voter }: Member): Promise<void> {
    if (voter) this.#log.warn("this member has no data, and will rejoin its cluster", { id });
    if (this.#origin.backupPath !== null)
      this.#log.warn("nothing was restored: with --auto-join, the data comes from the running cluster");
    await this.#beginFiles();
    await markFiles(this.#server, { clusterId, id, standing: voter ? "member" : "new" });
    await rejoin({ ...this.#server, id }, { clusterId, members: members.filter((member) => member.voter) });
  }

  async #beginFiles(): Promise<void> {
    const { fs, stateDirectory } = this.#server;
    await this.#answerAs(null);
    // The next files may have another id than those whose creation was interrupted.
    if ((await listServers(fs, stateDirectory)).length > 0)
      await putAway(this.#server, await ownFiles(this.#server));
    await checkDisk(this.#server);
    if (this.#options.hasPlaceholderDb) await planPlaceholderDb(fs, stateDirectory);
  }

  /** Rejects with RaftKvError "io" if a port cannot be opened. */
  async #answerAs(role: Role): Promise<void> {
    if (role === this.#role) return;
    const status = {
      id: this.#server.id,
      waitingAt: this.#autoJoin.self.address,
      supportedVersion: SUPPORTED_VERSION,
    };
    const handlers =
      role === null || role === "unreadable"
        ? {}
        : { ...this.#orders.handlers(), Status: async () => ({ ...status, role }) };
    await serveWaiting(this.#server, this.#ports, handlers, () =>
      role === null ? "is starting" : `waits: ${this.#logged.why}`,
    );
    this.#role = role;
  }

  #report(why: string): void {
    const atMs = this.#options.system.clock.nowMs();
    if (why === this.#logged.why && atMs < this.#logged.atMs + REPEAT_LOG_MS) return;
    this.#logged = { why, atMs };
    this.#log.warn(`this member waits: ${why}`);
  }
}
