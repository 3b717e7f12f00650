import { escapeUnprintable } from "../../../base/observability/printable.ts";
import { isoTimeText } from "../../../backup/archive/coverage-text.ts";
import { standbyPhaseOf } from "../../../health/standby-phase.ts";
import {
  formatLoadOnSource,
  replicationHaltReason,
  standbyLagMs,
  standbyProblems,
} from "../../../health/standby.ts";
import { systemClock } from "../../../net/system-clock.ts";
import type { StandbyState } from "../../../net/wire/wire.ts";
import { storedNotesOrDefaults } from "../../../standby/notes.ts";
import { StandbyClient } from "../../../standby/standby-client.ts";
import { defineCommand } from "../../shared/command.ts";
import { verdictResult } from "../../shared/result.ts";
import { probeFormerSourceAddresses } from "./former-source.ts";
import { standbyLinkOptionsFromFlags } from "./sides.ts";
import { connectionOptions } from "../../shared/connection/connection-options.ts";

export const followStatusCommand = defineCommand({
  name: "follow status",
  summary: "Show the phase and lag of a standby, and its cost to the source",
  details:
    "Asks the standby, with the rights of root. The exit code is 1 if it is behind, held, different or unproven, if it lacks users, or if a " +
    "takeover is unfinished. After the takeover, it calls the addresses of the source without a login, and exits with 1 if that runs again.",
  arguments: {},
  options: {},
  sharedOptions: connectionOptions(5),
  examples: ["follow status --address 10.0.1.1:9001"],
  async run(values) {
    const side = await standbyLinkOptionsFromFlags(values);
    using standby = new StandbyClient({ standby: side, clock: systemClock, retryTimeoutMs: values.timeout });
    const state = await standby.fetchStandbyStateOrFail();
    const source = state.isOpen ? await probeFormerSourceAddresses(state, side) : { problems: [], notes: [] };
    const { notes } = source;
    const problems = [...source.problems, ...standbyProblems(state).map(({ text }) => text)];
    const lines = [...standbyStatusLines(state), ...problems, ...notes.map((note) => `note: ${note}`)];
    return verdictResult(problems.length === 0, lines.map((line) => escapeUnprintable(line)).join("\n"), {
      ...standbyStatusJson(state),
      problems,
      notes,
    });
  },
});

function standbyStatusLines(state: StandbyState): readonly string[] {
  const { revision, loads, isOpen } = state;
  const { source, sourceRevision, equalMs, equalRevision, loadReason, cost } = storedNotesOrDefaults(state);
  if (isOpen) return [`The cluster has taken over from ${source.join(",")}, and is no standby any more.`];
  const lagMs = standbyLagMs(state);
  return [
    `source:        ${source.join(",")}`,
    `phase:         ${standbyPhaseOf(state).name}`,
    `revision:      ${revision}; the source was last seen at ${sourceRevision}`,
    `lag:           ${lagMs === null ? "unknown" : `${(lagMs / 1000).toFixed(2)} s`}`,
    `proven equal:  ${equalMs === 0 ? "not yet" : `${isoTimeText(equalMs)}, at revision ${equalRevision}`}`,
    `loads:         ${loads}${loads === 0 ? "" : `; the last because ${loadReason}`}`,
    `asked for:     ${cost ? formatLoadOnSource(cost) : "not counted yet"}`,
  ];
}

function standbyStatusJson(state: StandbyState): object {
  const { revision, loads, isOpen } = state;
  const { source, sourceRevision, equalMs, equalRevision, loadReason, cost, awaitsUsers, hasFrozenUsers } =
    storedNotesOrDefaults(state);
  return {
    phase: standbyPhaseOf(state).name,
    heldBecause: replicationHaltReason(state),
    source,
    revision,
    sourceRevision,
    lagMs: isOpen ? null : standbyLagMs(state),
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
