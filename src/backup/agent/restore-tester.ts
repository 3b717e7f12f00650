/** Schedules the agent's test restores (archive/test-restore.ts), and keeps the last result. */
import { RaftKvError } from "../../base/errors.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { ConditionVariable } from "./condition.ts";

/**
 * After a successful test restore, the tester rests for this many times the test's duration, but at most for the test
 * interval. Even the test of a new base snapshot waits until the rest is over.
 */
const COOLDOWN_TO_RUNTIME_RATIO = 10;
const FIRST_RETRY_DELAY_MS = 1000;
const MAX_RETRY_DELAY_MS = 60_000;
/**
 * A test restore is reported as overdue once the test interval, the cooldown and this extra time have all passed since
 * the last successful test began.
 */
const MAX_TEST_RESTORE_LATENESS_MS = 1_800_000;

export interface RestoreTesterDependencies {
  /** Runs a test restore from a base snapshot. Resolves to the damage found, or null. */
  readonly runTestRestore: (baseName: string) => Promise<string | null>;
  readonly testRestoreIntervalMs: number;
  readonly log: Logger;
}

/** The archive under test. */
interface RestoreTesterCallbacks {
  /**
   * Waits until the archive has a hash of the cluster's state that covers the entries uploaded so far. A test restore
   * compares its result with that hash. Resolves to the name of the newest base snapshot, or to null if the agent ends.
   */
  waitForTestableBase(): Promise<string | null>;
  requestNewBase(): void;
}

export class RestoreTester {
  /** The damage that the last test restore found, or null. */
  damageFoundByLastTest: string | null = null;
  /** When the last successful test restore began. */
  lastPassedAtMs: number | null = null;
  readonly #dependencies: RestoreTesterDependencies;
  readonly #condition: ConditionVariable;
  /** Why the last test restore could not run. */
  #whyLastTestCouldNotRun: string | null = null;
  #isTestRequested = false;
  /** When an object was last seen to be altered or unreadable. */
  #damageSuspectedAtMs = -Infinity;
  #consecutiveFailures = 0;
  #cooldownAfterTestMs = 0;

  constructor(parts: RestoreTesterDependencies, condition: ConditionVariable) {
    this.#dependencies = parts;
    this.#condition = condition;
  }

  get hasResult(): boolean {
    return (this.lastPassedAtMs ?? this.damageFoundByLastTest ?? this.#whyLastTestCouldNotRun) !== null;
  }

  /**
   * The archive's current problem, as text that completes the sentence "The archive …". Null if the last test restore
   * passed, no object has been damaged since, and the next test is not overdue.
   */
  get archiveProblemText(): string | null {
    if (this.damageFoundByLastTest !== null) return `cannot be restored: ${this.damageFoundByLastTest}`;
    if (this.#whyLastTestCouldNotRun !== null) return `could not be proven: ${this.#whyLastTestCouldNotRun}`;
    if (this.needsRetest)
      return "has objects that were lost or altered, or do not open, and is not proven again yet";
    if (this.lastPassedAtMs === null) return "is not proven yet";
    return this.#condition.clock.nowMs() >
      this.lastPassedAtMs +
        this.#dependencies.testRestoreIntervalMs +
        this.#cooldownAfterTestMs +
        MAX_TEST_RESTORE_LATENESS_MS
      ? "is overdue for a proof"
      : null;
  }

  get needsRetest(): boolean {
    return this.#damageSuspectedAtMs > (this.lastPassedAtMs ?? -Infinity);
  }

  /** Invalidates the last test restore, and requests another at once. */
  invalidateLastTest(): void {
    this.#damageSuspectedAtMs = this.#condition.clock.nowMs();
    this.requestTest();
  }

  requestTest(): void {
    this.#isTestRequested = true;
    this.#condition.notifyAll();
  }

  /** Runs test restores until the backup ends. */
  async run(subject: RestoreTesterCallbacks): Promise<void> {
    const condition = this.#condition;
    for (
      let base = await subject.waitForTestableBase();
      base !== null;
      base = await subject.waitForTestableBase()
    ) {
      this.#isTestRequested = false;
      const startMs = condition.clock.nowMs();
      await this.#testRestore(base, startMs);
      this.#consecutiveFailures = this.lastPassedAtMs === startMs ? 0 : this.#consecutiveFailures + 1;
      // Store a new base snapshot only after 1, 2, 4, … failures. A new base does not always help, for example if the
      // agent lacks permission to read the archive.
      if (this.damageFoundByLastTest !== null && Number.isInteger(Math.log2(this.#consecutiveFailures)))
        subject.requestNewBase();
      condition.notifyAll();
      const { testRestoreIntervalMs } = this.#dependencies;
      this.#cooldownAfterTestMs = COOLDOWN_TO_RUNTIME_RATIO * (condition.clock.nowMs() - startMs);
      const restMs = Math.min(testRestoreIntervalMs, this.#cooldownAfterTestMs);
      if (this.#consecutiveFailures === 0) await condition.until(() => this.needsRetest, restMs);
      const retryMs = Math.max(
        restMs,
        Math.min(MAX_RETRY_DELAY_MS, FIRST_RETRY_DELAY_MS * this.#consecutiveFailures),
      );
      await condition.until(
        () => this.#isTestRequested,
        this.#consecutiveFailures === 0 ? testRestoreIntervalMs - restMs : retryMs,
      );
    }
  }

  async #testRestore(base: string, startMs: number): Promise<void> {
    const { runTestRestore, log } = this.#dependencies;
    const before = this.archiveProblemText;
    try {
      const damage = await runTestRestore(base);
      if (this.damageFoundByLastTest === null && damage !== null) this.#consecutiveFailures = 0;
      [this.damageFoundByLastTest, this.#whyLastTestCouldNotRun] = [damage, null];
      if (damage === null) this.lastPassedAtMs = startMs;
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      this.#whyLastTestCouldNotRun = error.message;
    }
    if (this.#condition.isClosed()) return;
    if (this.archiveProblemText === null) log.info("the archive is proven", { base });
    else if (this.archiveProblemText !== before)
      log.error("the proof has failed", { why: `the archive ${this.archiveProblemText}` });
  }
}
