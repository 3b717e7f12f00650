import type { Problem } from "../../health/problems.ts";
import { problemColour } from "./health.ts";

export function ProblemList({ problems }: { readonly problems: readonly Problem[] }) {
  return problems.length === 0 ? null : (
    <section class="stack problems" aria-label="Problems">
      {problems.map((problem) => (
        <p key={problem.text} class={`notice ${problemColour(problem)}`}>
          {problem.text}
        </p>
      ))}
    </section>
  );
}
