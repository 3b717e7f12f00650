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

const COLUMNS: Readonly<Record<string, (step: StepResult) => string | number>> = {
  failed: (step) => step.Failed,
  elections: (step) => step.Elections,
  "longest wait, s": (step) => (step.LongestWait === 0 ? "-" : step.LongestWait.toFixed(2)),
  "anonymous MB": (step) => step.AnonymousMB,
  "resident MB": (step) => step.ResidentMB,
  "disk MB": (step) => step.OnDiskMB,
};

/** Returns a table of the results, and one of their costs. With two programs, a ratio above 1 favours the first. */
export function scaleTable(results: readonly ProgramResults[]): string {
  const programs = results.map(({ program }) => program);
  const ratioTitle = programs.length === 2 ? ["ratio"] : [];
  const figureRows = [["step", ...programs, ...ratioTitle, ""]];
  const costRows = [[programs.join(" / "), ...Object.keys(COLUMNS)]];
  for (const [at, first] of (results[0]?.steps ?? []).entries()) {
    const steps = results.flatMap((result) => result.steps[at] ?? []);
    for (const { Unit, IsMoreBetter } of figuresOf(first)) {
      const values = steps.map((step) => figuresOf(step).find((other) => other.Unit === Unit)?.Value ?? NaN);
      const [one = NaN, other = NaN] = values;
      const ratio = IsMoreBetter ? one / other : other / one;
      const ratios = ratioTitle.map(() => (ratio > 0 && ratio < Infinity ? ratio.toFixed(2) : "-"));
      figureRows.push([first.Step, ...values.map(rounded), ...ratios, Unit]);
    }
    costRows.push([first.Step, ...Object.values(COLUMNS).map((cell) => steps.map(cell).join(" / "))]);
  }
  const legend = programs.length === 2 ? `A ratio above 1 means that ${programs[0]} is better.\n` : "";
  return `${aligned(figureRows)}${legend}\n${aligned(costRows)}`;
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
