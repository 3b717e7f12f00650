/**
 * Predicts whether the faults of a round may lose writes or keep the cluster down. It considers only the injected
 * faults, never the members' reactions.
 *
 * Example with three members: m0 is rolled back to an older copy of its files. Every write must survive, because m1 and
 * m2 are an undisturbed majority. Now suppose that m1 was also cut off, so that a write reached only m0 and m2. After
 * the rollback only m2 has that write, and m0 and m1 can elect a leader that lacks it.
 *
 * There are two exceptions for the cluster as a whole. A cluster may stay down if a majority has damage beyond values,
 * unless only state files are hit, at members whose marks are current. `file-copies.ts` and `mixed-damage.ts` never let
 * it stay down. It may lose writes if a majority has its files from before a rejoin, or if a majority has faults and
 * one member can have forgotten without a trace: it has an older copy or a clone, or a damaged log and a mark that a
 * power cut or damage has set back. The summary counts rounds after which the cluster is replaced as `beyondRepair`.
 */
import { majority } from "../../engine/raft/quorum.ts";
import type { SimMachine } from "./machine.ts";

export type FaultEffect =
  /** The member may lag behind. */
  | "disturbed"
  /** A value file is damaged. The member can repair it from any peer with an intact copy. */
  | "values"
  /**
   * A log file, a keys file or a snapshot is damaged or gone, so the member may have to rejoin. A fault in a log file
   * also has the effect "logDamaged".
   */
  | "impaired"
  /** The state file is damaged, gone or outdated. The member rebuilds it by polling all voters for their terms. */
  | "stateLost"
  | "logDamaged"
  /** The `synced-end` file, which records the last synced entry, may lag: it is damaged, or the power was cut. */
  | "markBehind"
  /** The member runs on the files that it had before its last rejoin. Only the other members can detect that. */
  | "formerIncarnation"
  /** The member runs on an older copy of its files, and cannot detect that. */
  | "rolledBack";

export class FaultEffectTracker {
  readonly #memberCount: number;
  readonly #effectsByMachine = new Map<SimMachine, ReadonlySet<FaultEffect>>();

  constructor(members: number) {
    this.#memberCount = members;
  }

  addEffects(machine: SimMachine, ...effects: readonly FaultEffect[]): void {
    this.#effectsByMachine.set(
      machine,
      new Set([...(this.#effectsByMachine.get(machine) ?? []), "disturbed", ...effects]),
    );
  }

  machineHasEffect(machine: SimMachine, effect: FaultEffect): boolean {
    return this.#effectsByMachine.get(machine)?.has(effect) === true;
  }

  get isMajorityAffectedByFaults(): boolean {
    return this.#countMembersWith("disturbed") >= majority(this.#memberCount);
  }

  /**
   * Whether the cluster is allowed to lose acknowledged writes. This is so if a member may have lost writes without
   * noticing, and could form a majority with members that never received those writes.
   */
  get mayLoseWrites(): boolean {
    const forgetful =
      this.#countMembersWith("rolledBack") + this.#countMembersWith("logDamaged", "markBehind");
    return (
      (forgetful > 0 && this.isMajorityAffectedByFaults) ||
      this.#countMembersWith("formerIncarnation") >= majority(this.#memberCount)
    );
  }

  /**
   * Whether the cluster is allowed to stay down until --force-new-cluster. Damaged members need a quorum of intact
   * members to rejoin, and too few may be left.
   */
  get isClusterAllowedToStayDown(): boolean {
    // A member that has lost only its state file need not rejoin: it can rebuild the file by asking all voters for
    // their terms. The simulator requires that rebuild to succeed only if both conditions hold:
    // - No member is "impaired".
    // - Every member that lost its state file has an up-to-date `synced-end` file.
    const canPollTerms =
      this.#countMembersWith("impaired") + this.#countMembersWith("stateLost", "markBehind") === 0;
    const unfit = [...this.#effectsByMachine.values()].filter(
      (own) => own.has("impaired") || own.has("stateLost"),
    );
    return (
      !(canPollTerms && this.#memberCount > 1) &&
      this.#memberCount - unfit.length < majority(this.#memberCount)
    );
  }

  /** Returns the number of members that suffer from all of the given fault effects. */
  #countMembersWith(...effects: readonly FaultEffect[]): number {
    return [...this.#effectsByMachine.values()].filter((own) => effects.every((effect) => own.has(effect)))
      .length;
  }
}
