/** What `raftkv check` must know of a member's recent past, although the member works now (client/health/incidents.ts). */
import type { Journal } from "../../api/journal/journal.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { System } from "../system.ts";
import type { ClaimArgs, Vitals } from "../../../proto/raft.ts";

const DAY_MS = 86_400_000;
/** A running cluster repeats its claim every five seconds. */
const CLAIM_LASTS_MS = 15_000;

const UNDONE_TEXTS = {
  flag: "was started with --restore, but rejoined the running cluster: nothing was restored",
  retired: "was started with files from before a rejoin, and set them aside: nothing was restored from them",
} as const;

type UndoneCause = keyof typeof UNDONE_TEXTS;

export class Incidents {
  /** See Vitals. null: the member has no --auto-join. */
  recoveryAdvice: string | null = null;
  /** See Vitals. "": there is none. */
  refusedOrder = "";
  forceMark = "";
  readonly #journal: Journal;
  readonly #system: Pick<System, "clock" | "timeOfDay">;
  /** Times of day, since the last clean stop. */
  #crashesMs: readonly number[] = [];
  #undone: { readonly cause: UndoneCause; readonly atMs: number } | null = null;
  #claim: { readonly claimedBy: string; readonly claimedAt: string; readonly atMs: number } | null = null;

  constructor(journal: Journal, system: Pick<System, "clock" | "timeOfDay">) {
    this.#journal = journal;
    this.#system = system;
  }

  /** Call it when the journal has the earlier runs. */
  countCrashes(id: MemberId): void {
    const own = this.#journal.events.filter(({ member }) => member === id);
    this.#crashesMs = own
      .slice(own.findLastIndex(({ kind }) => kind === "stopped") + 1)
      .filter(({ kind }) => kind === "crashed" || kind === "failed")
      .map(({ timeMs }) => timeMs);
  }

  /** Records that the member has the data of the others, and not what the operator has given it. */
  restoreUndone(cause: UndoneCause): void {
    this.#undone = { cause, atMs: this.#system.clock.nowMs() };
    this.#journal.record({ kind: "restoreUndone", cause, text: UNDONE_TEXTS[cause] });
  }

  /** Records that another cluster lists a member at the address of this one. */
  claimed({ clusterId, id, members }: ClaimArgs): void {
    const others = members.filter((member) => member.id !== id);
    const claimedAt = others.map(({ address }) => address).join();
    this.#claim = { claimedBy: clusterId, claimedAt, atMs: this.#system.clock.nowMs() };
  }

  get vitals(): Partial<Vitals> {
    const { clock, timeOfDay } = this.#system;
    const crashes = this.#crashesMs.filter((timeMs) => Math.abs(timeOfDay() - timeMs) < DAY_MS).length;
    const { cause, atMs: undoneMs = 0 } = this.#undone ?? {};
    const { atMs: claimedMs, ...claim } = this.#claim ?? { atMs: -Infinity };
    return {
      ...(this.recoveryAdvice !== null && { recoveryAdvice: this.recoveryAdvice }),
      ...(this.refusedOrder !== "" && { refusedOrder: this.refusedOrder }),
      ...(this.forceMark !== "" && { forceMark: this.forceMark }),
      ...(crashes > 0 && { crashes }),
      ...(cause === "flag" && { ignoresRestore: true }),
      ...(cause === "retired" && clock.nowMs() - undoneMs < DAY_MS && { hadRetiredFiles: true }),
      ...(clock.nowMs() - claimedMs < CLAIM_LASTS_MS && claim),
    };
  }
}
