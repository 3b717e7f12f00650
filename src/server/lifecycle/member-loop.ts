/**
 * Runs a member: gathers the facts, asks `decide` (model/decide.ts), and takes the step, until the member serves. serving-loop.ts then
 * keeps calling `decide`.
 */
import { assert } from "../../base/assert.ts";
import { RaftKvError, raftKvErrorOrRethrow, nullIfRaftKvError, joinSentences } from "../../base/errors.ts";
import { MIN_VOTERS_FOR_REJOIN } from "../../health/advice.ts";
import { pause } from "../../base/clock.ts";
import { ReplacedDirectoryError } from "../../engine/storage/fs/pinned-file-system.ts";
import { NeedsRestartError } from "../../base/process/needs-restart.ts";
import { type MemberFiles, openMemberFiles } from "../files.ts";
import type { ServerOptionsWithoutId, MemberComponents } from "../options.ts";
import { seedDnsCacheFromSavedIps } from "../peer-hint.ts";
import { type ServingMember, startServer } from "../server.ts";
import { StartupStepRunner } from "./act.ts";
import { leaderlessText, ignoredRecoveryOrderText, waitingText } from "./advice.ts";
import { type StartupDecision, StartupFactCollector } from "./facts/observer.ts";
import { finishSettingAside, finishSettingClaimedFilesAside } from "./facts/own-files.ts";
import { readReplicaStateFromFiles, readLocalState } from "./facts/read-local.ts";
import {
  type StartupFacts,
  type NoFiles,
  type OwnFilesState,
  type PeerState,
  requireOwnFiles,
} from "./model/facts.ts";
import {
  type BootstrapStep,
  type ManualMembershipIntent,
  prefersJoiningToBootstrapping,
} from "./model/intent.ts";
import { STATE_REPORTED_IF_FILES_UNKNOWN, stateToReportWhileWaiting } from "./model/own-peer-state.ts";
import type { StepWithSideEffects, ServeStep, WaitStep } from "./model/step.ts";
import { findNextStep, withNextStep } from "./next-step.ts";
import { applySavedRevocations } from "../revoked-certificates.ts";
import { RepeatSuppressingLog } from "./repeating-log.ts";
import { LifecycleLoopWhileServing } from "./serving-loop.ts";
import { StartingMember } from "./starting-member.ts";
import { checkFlagsAgainstFiles } from "./steps/refusing.ts";

const STEP_RETRY_DELAY_MS = 1000;
/** The poll interval when the member waits for something that takes only seconds and needs no operator. */
const FAST_POLL_INTERVAL_MS = 200;
/**
 * How often `decide` is called again while a startup action waits for other members. The action is aborted if the
 * decision has changed.
 */
const DECISION_RECHECK_INTERVAL_MS = 2000;
/** The delay before the process restarts after a failed start. A retry needs a new process, because files may still be open. */
const RESTART_AFTER_FAILED_START_MS = 30_000;

/**
 * Resolves when the member serves. Rejects with RaftKvError: "unavailable" when `options.stop` is aborted, "io" if a port cannot be opened,
 * and NeedsRestartError if the process must start again. With a manual intent, it also rejects with the reason why the member cannot start.
 */
export async function startMember(options: ServerOptionsWithoutId): Promise<ServingMember> {
  const member = new StartingMember(options);
  try {
    await applySavedRevocations(options, member.fs, () => member.getOrCreateComponents());
    return await new MemberLifecycleLoop(member).run();
  } catch (error) {
    await member.ports.close();
    throw error;
  } finally {
    member.unwatchCertificates();
  }
}

class MemberLifecycleLoop {
  readonly #member: StartingMember;
  readonly #options: ServerOptionsWithoutId;
  readonly #factCollector: StartupFactCollector;
  readonly #stepRunner: StartupStepRunner;
  readonly #log: RepeatSuppressingLog;
  /** What this process has learned about its files beyond what `readLocalState` reports. */
  #localStateOverrides: Partial<Pick<OwnFilesState, "logSummary" | "condition" | "standing">> = {};
  #failedStart: { readonly error: RaftKvError; readonly atMs: number } | null = null;
  #hasEtcdFiles: boolean;
  #hasCheckedFlagsAgainstFiles = false;
  /** The unique id of the data directory at the last decision; null if there was no directory. */
  #directoryId: string | null = null;

  constructor(member: StartingMember) {
    const { options } = member;
    this.#member = member;
    this.#options = options;
    this.#factCollector = new StartupFactCollector(
      options,
      () => member.getOrCreateComponents(),
      member.callingClusterTracker,
    );
    this.#stepRunner = new StartupStepRunner(member);
    this.#log = new RepeatSuppressingLog(options.system.createLogger("server"), options.system.clock);
    this.#hasEtcdFiles = options.pendingEtcdConversion !== null;
  }

  async run(): Promise<ServingMember> {
    while (!this.#options.stop.aborted) {
      let decision: StartupDecision | null = null;
      try {
        decision = await this.#decide();
        const running = this.#options.stop.aborted ? null : await this.#runStep(decision);
        if (running !== null) return running;
      } catch (error) {
        await this.#handleFailedStep(decision, raftKvErrorOrRethrow(error));
      }
    }
    throw new RaftKvError("unavailable", "stopped before the member had started");
  }

  /**
   * Decides the next step. A decision holds only for the directory that it was made for, and the member's volume may be
   * mounted at any moment. A mount during the survey repeats the decision, and a mount during the step fails the step.
   */
  async #decide(): Promise<StartupDecision> {
    const readDirectoryId = (): string | null => this.#member.fs.uniqueFileIdOf(this.#options.stateDirectory);
    for (;;) {
      this.#member.bindToCurrentDirectory();
      const directoryId = readDirectoryId();
      if (directoryId !== this.#directoryId) {
        this.#localStateOverrides = {};
        this.#hasCheckedFlagsAgainstFiles = false;
      }
      this.#directoryId = directoryId;
      const decision = await this.#readFilesAndDecide();
      if (readDirectoryId() === directoryId) return decision;
    }
  }

  async #readFilesAndDecide(): Promise<StartupDecision> {
    if (this.#hasEtcdFiles) return this.#factCollector.decide({ kind: "etcd" });
    const local = await this.#readLocalState();
    const { intent } = this.#options;
    if (local.kind === "files" && !this.#hasCheckedFlagsAgainstFiles && !this.#stepRunner.hasCreatedFiles) {
      await seedDnsCacheFromSavedIps(this.#member.getOrCreateComponents(local.id));
      if (intent.kind === "manual")
        await checkFlagsAgainstFiles(this.#member.dependenciesForStartupStep(local.id), intent, local);
      this.#hasCheckedFlagsAgainstFiles = true;
    }
    // Open the ports and report an empty directory first, because other starting members may be surveying this one at
    // the same time.
    if (intent.kind === "automatic" && local.kind === "empty")
      await this.#startAnsweringPeerSurveys({ kind: "empty" });
    return this.#factCollector.decide(local);
  }

  async #readLocalState(): Promise<NoFiles | OwnFilesState> {
    const { intent, stateDirectory } = this.#options;
    const location = { fs: this.#member.fs, stateDirectory };
    if (intent.kind === "automatic") await finishSettingAside(location);
    else await finishSettingClaimedFilesAside(location, intent.id);
    const local = await readLocalState(location, intent);
    return local.kind === "files" ? { ...local, ...this.#localStateOverrides } : local;
  }

  /** Carries out a decision. Resolves to the running server if the member now serves, and to null otherwise. */
  async #runStep({ step, facts }: StartupDecision): Promise<ServingMember | null> {
    assert(step.kind !== "survey", "the observer takes the surveys");
    await this.#stepRunner.deleteStaleUploadedBackup(facts);
    if (step.kind === "serve") return this.#serve(requireOwnFiles(facts), step, facts);
    if (step.kind === "wait") await this.#wait(step, facts);
    else if (step.kind === "examine") await this.#loadLogSummary(requireOwnFiles(facts));
    else if (step.kind === "bootstrap") await this.#bootstrap(step, facts);
    else await this.#runAction(step, facts);
    return null;
  }

  async #runAction(step: Exclude<StepWithSideEffects, BootstrapStep>, facts: StartupFacts): Promise<void> {
    await this.#stepRunner.run(step, facts);
    if (step.kind === "convert") this.#hasEtcdFiles = false;
    // The "giveUp" step writes `standing` to disk, which may fail if the disk is full. So keep the value in memory too.
    if (step.kind === "giveUp") this.#localStateOverrides = { standing: step.standing };
    else if (step.kind !== "refuseOrder") {
      this.#localStateOverrides = {};
      this.#failedStart = null;
    }
  }

  async #loadLogSummary(local: OwnFilesState): Promise<void> {
    this.#localStateOverrides = {
      ...this.#localStateOverrides,
      logSummary: await readReplicaStateFromFiles(this.#member.dependenciesForStartupStep(), local),
    };
  }

  async #wait(step: WaitStep, facts: StartupFacts): Promise<void> {
    const why = waitingText(step, facts, this.#options.stateDirectory, this.#failedStart?.error ?? null);
    const isShort = step.waitReason === "listening" || step.waitReason === "searching";
    await this.#startAnsweringPeerSurveys(stateToReportWhileWaiting(facts, step), why);
    if (!isShort) this.#log.warn(`this member waits: ${why}`);
    await pause(this.#options.system.clock, isShort ? FAST_POLL_INTERVAL_MS : STEP_RETRY_DELAY_MS);
  }

  async #startAnsweringPeerSurveys(peerState: PeerState, why?: string): Promise<void> {
    await this.#member.startAnsweringPeerSurveys(peerState, this.#stepRunner.handlersForRestoreRpc(), why);
    this.#factCollector.markStartupWaitBegun();
  }

  /**
   * Bootstraps a cluster. If an existing cluster contacts this member meanwhile, the bootstrap pauses until `decide`
   * confirms that it should continue.
   */
  async #bootstrap(step: BootstrapStep, facts: StartupFacts): Promise<void> {
    const { callingClusterTracker } = this.#member;
    let weighedCalls = callingClusterTracker.recordedCallCount;
    const isStillChosen = async (): Promise<boolean> => {
      const { recordedCallCount } = callingClusterTracker;
      if (!prefersJoiningToBootstrapping(facts.intent)) return true;
      if ((await this.#factCollector.decide(facts.local)).step.kind !== "bootstrap") return false;
      weighedCalls = recordedCallCount;
      return true;
    };
    await this.#runUntilDecisionChanges(isStillChosen, (stop) =>
      this.#stepRunner.bootstrap(step, stop, () => callingClusterTracker.recordedCallCount !== weighedCalls),
    );
  }

  async #serve(local: OwnFilesState, step: ServeStep, facts: StartupFacts): Promise<ServingMember | null> {
    const { clock } = this.#options.system;
    if (this.#failedStart !== null) {
      const { error, atMs } = this.#failedStart;
      if (clock.nowMs() < atMs + RESTART_AFTER_FAILED_START_MS) throw error;
      throw new NeedsRestartError(
        "the files could not be used: starting again to check them",
        error.message,
        { cause: error },
      );
    }
    if (step.advice !== null) this.#log.warn(ignoredRecoveryOrderText(step.advice, facts));
    this.#member.stopReportingFileStateToPeers();
    const process = this.#member.getOrCreateComponents(local.id);
    try {
      const files = await this.#openMemberFiles(process, local);
      this.#localStateOverrides = {};
      return (
        files &&
        (await startServer(process, files, (parts) => new LifecycleLoopWhileServing(process, local, parts)))
      );
    } catch (cause) {
      const error = raftKvErrorOrRethrow(cause);
      this.#failedStart = { error, atMs: clock.nowMs() };
      this.#localStateOverrides = error.code === "corruption" ? { condition: "beyondRepair" } : {};
      this.#member.discardComponentsOfFailedStart();
      throw error;
    }
  }

  /**
   * Opens the files, and repairs them first if they are damaged. The repair may have to wait for peers. Resolves to
   * null if `decide` chooses another step during that wait.
   */
  #openMemberFiles(process: MemberComponents, local: OwnFilesState): Promise<MemberFiles | null> {
    let repairing: OwnFilesState | null = null;
    const isStillChosen = async (): Promise<boolean> => {
      if (repairing === null || this.#options.intent.kind === "manual") return true;
      const { step, facts } = await this.#factCollector.decide(repairing);
      if (step.kind === "serve" && step.advice !== null) this.#log.warn(leaderlessText(step.advice, facts));
      if (step.kind !== "examine") return step.kind === "serve";
      const log = await readReplicaStateFromFiles(this.#member.dependenciesForStartupStep(), repairing).catch(
        nullIfRaftKvError,
      );
      repairing = { ...repairing, logSummary: log ?? "unread" };
      return true;
    };
    const onWaiting = (): void => {
      repairing ??= { ...local, logSummary: "unread", startupPhase: "repairing" };
    };
    return this.#runUntilDecisionChanges(isStillChosen, (stop) =>
      openMemberFiles({ ...process, options: { ...process.options, stop } }, local.condition, onWaiting),
    );
  }

  /**
   * Runs a step that may wait for peers indefinitely. Aborts it and resolves to null if `isStillChosen` is false twice
   * in a row.
   */
  async #runUntilDecisionChanges<T>(
    isStillChosen: () => Promise<boolean>,
    run: (stop: AbortSignal) => Promise<T>,
  ): Promise<T | null> {
    const outdated = new AbortController();
    const ended = new AbortController();
    const watch = async (): Promise<void> => {
      for (let others = 0; others < 2; others = (await isStillChosen()) ? 0 : others + 1) {
        await pause(this.#options.system.clock, DECISION_RECHECK_INTERVAL_MS);
        if (ended.signal.aborted) return;
      }
      outdated.abort();
    };
    void watch();
    try {
      return await run(AbortSignal.any([this.#options.stop, outdated.signal]));
    } catch (error) {
      if (outdated.signal.aborted) return nullIfRaftKvError(error);
      throw error;
    } finally {
      ended.abort();
    }
  }

  /**
   * Logs a failed step and waits before the retry, or rethrows if the member must exit. `decision` is null if the
   * directory was unreadable.
   */
  async #handleFailedStep(decision: StartupDecision | null, error: RaftKvError): Promise<void> {
    const { intent, stop, system } = this.#options;
    if (error instanceof NeedsRestartError || stop.aborted || this.#hasEtcdFiles) throw error;
    const isAboutFiles =
      intent.kind === "manual" || decision?.step.kind === "serve" || decision?.step.kind === "refuse";
    const mayRetry =
      intent.kind === "automatic" || (await this.#decideWhetherToRetryStart(intent, error, decision));
    const nextStep = isAboutFiles ? await findNextStep(this.#member.getOrCreateComponents(), error) : null;
    if (!mayRetry) throw withNextStep(error, nextStep);
    const local = await this.#readLocalState().catch(nullIfRaftKvError);
    const why =
      error instanceof ReplacedDirectoryError
        ? "the data directory was replaced, for example by a mount, and will be read again"
        : joinSentences(error.problem, nextStep);
    await this.#startAnsweringPeerSurveys(
      decision && local
        ? stateToReportWhileWaiting({ ...decision.facts, local }, null)
        : STATE_REPORTED_IF_FILES_UNKNOWN,
      why,
    );
    this.#log.warn(intent.kind === "manual" ? `waiting to rejoin: ${why}` : `this member waits: ${why}`);
    await pause(system.clock, STEP_RETRY_DELAY_MS);
  }

  /**
   * Resolves to whether an empty or claimed member should retry its failed start. That depends on the step that failed:
   * - A join is retried, because the cluster may accept the member later.
   * - A rejoin is retried if the cluster has at least `MIN_VOTERS_FOR_REJOIN` voters.
   * - For any other step, such as a bootstrap, the start is retried only if `decide` now chooses a different step. That
   *   can happen if the member's cluster has just become reachable.
   */
  async #decideWhetherToRetryStart(
    intent: ManualMembershipIntent,
    error: RaftKvError,
    failed: StartupDecision | null,
  ): Promise<boolean> {
    if (failed?.step.kind === "rejoin" && failed.facts.local.kind === "files")
      return error.code === "failedPrecondition";
    if (!intent.rejoinsIfListedByCluster || failed?.facts.local.kind !== "empty") return false;
    // The member's volume was mounted late. The next attempt finds its files.
    if (error instanceof ReplacedDirectoryError) return true;
    if (error.code !== "failedPrecondition") return false;
    if (failed.step.kind === "join") return true;
    if (failed.step.kind === "rejoin") return failed.step.members.length >= MIN_VOTERS_FOR_REJOIN;
    return (await this.#decide()).step.kind !== failed.step.kind;
  }
}
