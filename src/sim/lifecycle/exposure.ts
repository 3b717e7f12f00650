/** The model of what the faults of one round may cost. It looks only at the faults, and never at what the members make of them. */
import { majority } from "../../engine/raft/quorum.ts";
import type { Machine } from "./machine.ts";

export type Harm =
  /** The member may lag behind. */
  | "disturbed"
  /** Values are damaged, which any intact copy repairs. */
  | "values"
  /** Other files are damaged or gone, so the member may have to rejoin. */
  | "impaired"
  /** The state file is damaged, gone or outdated. A roll call of all voters replaces it. */
  | "stateLost"
  | "logDamaged"
  /** The mark of the log's end may be behind: it is damaged, or the power was cut. */
  | "markBehind"
  /** The member has its files from before a rejoin again. Only other members can tell. */
  | "formerIncarnation"
  /** The member has an older copy of its files, which nothing tells from the newest. */
  | "rolledBack";

export class Exposure {
  readonly #members: number;
  readonly #harms = new Map<Machine, ReadonlySet<Harm>>();

  constructor(members: number) {
    this.#members = members;
  }

  add(machine: Machine, ...harms: readonly Harm[]): void {
    this.#harms.set(machine, new Set([...(this.#harms.get(machine) ?? []), "disturbed", ...harms]));
  }

  has(machine: Machine, harm: Harm): boolean {
    return this.#harms.get(machine)?.has(harm) === true;
  }

  get isMajorityDisturbed(): boolean {
    return this.#count("disturbed") >= majority(this.#members);
  }

  /** Whether a member may have forgotten writes without a trace, and can form a majority with members that lack them. */
  get mayLoseWrites(): boolean {
    const forgetful = this.#count("rolledBack") + this.#count("logDamaged", "markBehind");
    return (
      (forgetful > 0 && this.isMajorityDisturbed) ||
      this.#count("formerIncarnation") >= majority(this.#members)
    );
  }

  /** Whether too few members have intact files to take the others back. The cluster may then wait for --force-new-cluster. */
  get mayStayDown(): boolean {
    // A roll call needs the mark of the log's end, and the files of every voter.
    const hasRollCall = this.#count("impaired") + this.#count("stateLost", "markBehind") === 0;
    const unfit = [...this.#harms.values()].filter((own) => own.has("impaired") || own.has("stateLost"));
    return !(hasRollCall && this.#members > 1) && this.#members - unfit.length < majority(this.#members);
  }

  /** Returns how many members have all these harms. */
  #count(...harms: readonly Harm[]): number {
    return [...this.#harms.values()].filter((own) => harms.every((harm) => own.has(harm))).length;
  }
}
