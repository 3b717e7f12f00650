interface Figure {
  readonly Unit: string;
  readonly Value: number;
  readonly IsMoreBetter: boolean;
}

/** A line that scale/main.go prints. */
export interface StepResult {
  readonly Step: string;
  readonly Note: string;
  readonly Seconds: number;
  readonly LongestWait: number;
  readonly Failed: number;
  readonly Elections: number;
  readonly AnonymousMB: number;
  readonly ResidentMB: number;
  readonly OnDiskMB: number;
  /** Without figures, the result of the step is its time. */
  readonly Figures?: readonly Figure[];
}

export interface ProgramResults {
  readonly program: string;
  readonly steps: readonly StepResult[];
}

const COLUMNS: Readonly<Record<string, (step: StepResult) => number>> = {
  failed: (step) => step.Failed,
  elections: (step) => step.Elections,
  "longest wait, s": (step) => step.LongestWait,
  "anonymous MB": (step) => step.AnonymousMB,
  "resident MB": (step) => step.ResidentMB,
  "disk MB": (step) => step.OnDiskMB,
};

/**
 * Returns a table of the results, and one of their costs. Of several runs of a program, it has the medians. With two programs, a ratio
 * above 1 favours the first.
 */
export function scaleTable(results: readonly ProgramResults[]): string {
  const runsOf = Map.groupBy(results, ({ program }) => program);
  const programs = [...runsOf.keys()];
  const isPair = programs.length === 2;
  const figureRows = [["step", ...programs, ...(isPair ? ["ratio", "in single runs"] : []), ""]];
  const costRows = [[programs.join(" / "), ...Object.keys(COLUMNS)]];
  for (const [at, first] of (results[0]?.steps ?? []).entries()) {
    const steps = [...runsOf.values()].map((runs) => runs.flatMap((run) => run.steps[at] ?? []));
    for (const { Unit, IsMoreBetter } of figuresOf(first)) {
      const valueOf = (step: StepResult): number =>
        figuresOf(step).find((other) => other.Unit === Unit)?.Value ?? NaN;
      const values = steps.map((runs) => runs.map(valueOf));
      const ratios = isPair ? ratioCells(values[0] ?? [], values[1] ?? [], IsMoreBetter) : [];
      figureRows.push([first.Step, ...values.map(median).map(rounded), ...ratios, Unit]);
    }
    const costs = Object.values(COLUMNS).map((cell) => steps.map((runs) => rounded(median(runs.map(cell)))));
    costRows.push([first.Step, ...costs.map((cells) => cells.join(" / "))]);
  }
  const legend = isPair ? `A ratio above 1 means that ${programs[0]} is better.\n` : "";
  return `${aligned(figureRows)}${legend}\n${aligned(costRows)}`;
}

/** Returns the ratio of the medians, and the range of the ratios of single runs. */
function ratioCells(ones: readonly number[], others: readonly number[], isMoreBetter: boolean): string[] {
  const ratio = (one: number, other: number): number => (isMoreBetter ? one / other : other / one);
  const singles = ones.map((one, run) => ratio(one, others[run] ?? NaN));
  const range =
    singles.length > 1 ? [Math.min(...singles), Math.max(...singles)].map(ratioText).join(" to ") : "";
  return [ratioText(ratio(median(ones), median(others))), range];
}

function ratioText(ratio: number): string {
  return ratio > 0 && ratio < Infinity ? ratio.toFixed(2) : "-";
}

function median(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[values.length >> 1] ?? NaN;
}

function figuresOf({ Figures, Seconds }: StepResult): readonly Figure[] {
  return Figures ?? [{ Unit: "s", Value: Seconds, IsMoreBetter: false }];
}

function rounded(value: number): string {
  return value.toFixed(value >= 100 || Number.isInteger(value) ? 0 : 2);
}

function aligned(rows: readonly (readonly string[])[]): string {
  const width = (column: number): number => Math.max(...rows.map((row) => row[column]?.length ?? 0));
  const lines = rows.map((row) => row.map((cell, column) => cell.padEnd(width(column))).join("  "));
  return lines.map((line) => `${line.trimEnd()}\n`).join("");
}

/** A figure of RaftKV with its bound, as scale/goals.go prints it. */
export interface GoalResult {
  readonly what: string;
  readonly goal: string;
  readonly measured: string;
  readonly isMet: boolean;
}

export function goalLine({ what, goal, measured, isMet }: GoalResult): string {
  return `${isMet ? "ok  " : "MISS"}  ${what}: ${measured} (goal ${goal})\n`;
}
