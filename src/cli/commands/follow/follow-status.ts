import { timeText } from "../../../backup/archive/coverage-text.ts";
import { lagMsOf, standbyProblems } from "../../../client/health/standby.ts";
import { systemClock } from "../../../net/system-clock.ts";
import { notesOf } from "../../../standby/claim.ts";
import { StandbyClient } from "../../../standby/standby-client.ts";
import { connectionOptions } from "../../shared/client-command.ts";
import { command } from "../../shared/command.ts";
import { done } from "../../shared/result.ts";
import { standbySide } from "./sides.ts";

export const followStatusCommand = command({
  name: "follow status",
  summary: "Show the lag of a standby, and when it was last proven equal",
  details:
    "Asks only the standby, with the rights of root. The exit code is 1 if it is behind, differs or is unproven, or if a takeover is unfinished.",
  arguments: {},
  options: {},
  sharedOptions: connectionOptions(5),
  examples: ["follow status --address 10.0.1.1:2379"],
  async run(values) {
    using standby = new StandbyClient({
      standby: await standbySide(values),
      clock: systemClock,
      patienceMs: values.timeout,
    });
    const found = await standby.require();
    const { revision, loads, isOpen } = found;
    const { source, sourceRevision, equalMs, equalRevision, loadReason, isTakingOver, isLoading } =
      notesOf(found);
    const state = isOpen
      ? "open"
      : isTakingOver
        ? "takingOver"
        : isLoading || loads === 0
          ? "loading"
          : "following";
    const lagMs = isOpen ? null : lagMsOf(found);
    const equalAt = equalMs === 0 ? null : timeText(equalMs);
    const problems = standbyProblems(found).map(({ text }) => text);
    const lines = [
      `source:        ${source.join(",")}`,
      `revision:      ${revision}; the source was last seen at ${sourceRevision}`,
      `lag:           ${lagMs === null ? "unknown" : `${(lagMs / 1000).toFixed(2)} s`}`,
      `proven equal:  ${equalAt === null ? "not yet" : `${equalAt}, at revision ${equalRevision}`}`,
      `snapshots:     ${loads}${loads === 0 ? "" : `; the last because ${loadReason}`}`,
      ...problems,
    ];
    const text = isOpen
      ? `The cluster has taken over from ${source.join(",")}, and is no standby any more.`
      : lines.join("\n");
    const json = {
      state,
      source,
      revision,
      sourceRevision,
      lagMs,
      equalRevision,
      equalAt,
      loads,
      loadReason,
      problems,
    };
    return { ...done(text, json), exitCode: Number(problems.length > 0) };
  },
});
