import { printable } from "../../../base/observability/printable.ts";
import { isoTimeText } from "../../../backup/archive/coverage-text.ts";
import { phaseOf } from "../../../health/standby-phase.ts";
import { costText, holdReasonOf, lagMsOf, standbyProblems } from "../../../health/standby.ts";
import { systemClock } from "../../../net/system-clock.ts";
import type { StandbyState } from "../../../net/wire/wire.ts";
import { storedNotesOf } from "../../../standby/notes.ts";
import { StandbyClient } from "../../../standby/standby-client.ts";
import { connectionOptions } from "../../shared/client-command.ts";
import { command } from "../../shared/command.ts";
import { done } from "../../shared/result.ts";
import { formerSourceReport } from "./former-source.ts";
import { standbySide } from "./sides.ts";

/** Maps each phase to the JSON field `state`, which keeps the values of release 0.4. */
const STATES = {
  loading: "loading",
  following: "following",
  held: "following",
  fenced: "takingOver",
  sealed: "takingOver",
  open: "open",
} as const;

export const followStatusCommand = command({
  name: "follow status",
  summary: "Show the phase and lag of a standby, and its cost to the source",
  details:
    "Asks the standby, with the rights of root. The exit code is 1 if it is behind, held, different or unproven, if it lacks users, or if a " +
    "takeover is unfinished. After the takeover, it calls the addresses of the source without a login, and exits with 1 if that runs again.",
  arguments: {},
  options: {},
  sharedOptions: connectionOptions(5),
  examples: ["follow status --address 10.0.1.1:2379"],
  async run(values) {
    const side = await standbySide(values);
    using standby = new StandbyClient({ standby: side, clock: systemClock, patienceMs: values.timeout });
    const state = await standby.requireState();
    const source = state.isOpen ? await formerSourceReport(state, side) : { problems: [], notes: [] };
    const { notes } = source;
    const problems = [...source.problems, ...standbyProblems(state).map(({ text }) => text)];
    const lines = [...linesOf(state), ...problems, ...notes.map((note) => `note: ${note}`)];
    return {
      ...done(lines.map((line) => printable(line)).join("\n"), { ...jsonOf(state), problems, notes }),
      exitCode: Number(problems.length > 0),
    };
  },
});

function linesOf(state: StandbyState): readonly string[] {
  const { revision, loads, isOpen } = state;
  const { source, sourceRevision, equalMs, equalRevision, loadReason, cost } = storedNotesOf(state);
  if (isOpen) return [`The cluster has taken over from ${source.join(",")}, and is no standby any more.`];
  const lagMs = lagMsOf(state);
  return [
    `source:        ${source.join(",")}`,
    `phase:         ${phaseOf(state).name}`,
    `revision:      ${revision}; the source was last seen at ${sourceRevision}`,
    `lag:           ${lagMs === null ? "unknown" : `${(lagMs / 1000).toFixed(2)} s`}`,
    `proven equal:  ${equalMs === 0 ? "not yet" : `${isoTimeText(equalMs)}, at revision ${equalRevision}`}`,
    `loads:         ${loads}${loads === 0 ? "" : `; the last because ${loadReason}`}`,
    `asked for:     ${cost ? costText(cost) : "not counted: the agent or this member runs release 0.4"}`,
  ];
}

function jsonOf(state: StandbyState): object {
  const { revision, loads, isOpen } = state;
  const { source, sourceRevision, equalMs, equalRevision, loadReason, cost, awaitsUsers, hasFrozenUsers } =
    storedNotesOf(state);
  const phase = phaseOf(state).name;
  return {
    state: STATES[phase],
    phase,
    heldBecause: holdReasonOf(state),
    source,
    revision,
    sourceRevision,
    lagMs: isOpen ? null : lagMsOf(state),
    equalRevision,
    equalAt: equalMs === 0 ? null : isoTimeText(equalMs),
    loads,
    loadReason,
    cost: cost && {
      calls: cost.calls,
      bytes: cost.bytes,
      snapshots: cost.snapshots,
      logEntries: cost.logEntries,
    },
    awaitsUsers,
    hasFrozenUsers,
  };
}
