import { RaftKvError } from "../../../base/errors.ts";
import { serverIdReader } from "../../../base/config/value-reader.ts";
import { decodeWtf8 } from "../../../base/text.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { option } from "../../shared/command.ts";
import { successResult } from "../../shared/result.ts";
import {
  fetchAndFormatMemberDetails,
  memberSelectorReader,
  resolveServerId,
} from "../../shared/named-member.ts";

export const transferLeadershipCommand = defineClientCommand({
  name: "transfer-leadership",
  summary: "Make another server the leader",
  details:
    "Clients are served without a pause, unlike after a failure. A server that is stopped with SIGTERM transfers its " +
    "leadership by itself.",
  options: {
    to: option(
      "ID",
      memberSelectorReader,
      "The new leader: its id, name or id of etcdctl. If not given, the server with the most complete log",
    ),
  },
  defaultTimeoutSeconds: 10,
  examples: ["transfer-leadership", "transfer-leadership --to 2"],
  async run({ to: given, frontend }) {
    const to = given === null ? null : await resolveServerId(frontend, given);
    const { value } = await frontend.call("TransferLeadership", to === null ? {} : { to });
    const leaderId = serverIdReader.read(decodeWtf8(value) ?? "");
    const leader = leaderId === null ? "another server" : `server ${leaderId}`;
    if (to !== null && leaderId !== to) {
      throw new RaftKvError("failedPrecondition", `${leader} became the leader, not server ${to}: try again`);
    }
    const { text, json } = await fetchAndFormatMemberDetails(frontend, leaderId);
    return successResult(`${leader} is the leader now${text}`, { ok: true, leaderId, ...json });
  },
});
